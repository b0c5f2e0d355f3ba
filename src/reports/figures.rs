//! One measure's values in an answer, by group, span and window. Pure.
//!
//! Invariant: a window without rows has a value only if nothing may be missing from it. No change can be computed from a value in doubt.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use holdfast_model::collation::Collation;
use holdfast_query::QueryError;
use holdfast_query::measures::Measure;

use crate::comparison::{self, CURRENCY_COLUMN, Compared};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::queries::TileAnswer;
use crate::request::MeasureRequest;
use crate::tile_quality::{DoubtKind, TileQuality};
use crate::values::{GroupValue, amount, whole_number};

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey {
    pub groups: Vec<Option<GroupValue>>,
    /// Only of a measure whose currencies are shown apart.
    pub currency: Option<GroupValue>,
}

/// A span, or a window of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub span: usize,
    /// Its start.
    pub window: Option<i64>,
}

impl Slot {
    pub fn whole(span: usize) -> Self {
        Self { span, window: None }
    }

    pub fn window(span: usize, start_us: i64) -> Self {
        Self { span, window: Some(start_us) }
    }
}

/// The rows of an answer that has a measure, and the measure's place in its request.
pub struct MeasureRows {
    pub request: MeasureRequest,
    pub answer: TileAnswer,
    pub place: usize,
}

pub struct Figures {
    pub measure: Measure,
    pub quality: TileQuality,
    period: Period,
    /// Of the windows of each span.
    starts: [Vec<i64>; 2],
    /// Only for slots with rows. `None`: it lacks a rate, or is no number.
    found: BTreeMap<GroupKey, BTreeMap<Slot, Option<i128>>>,
    /// For the other slots. A sum of no sales is zero; their average is nothing.
    without_rows: Option<i128>,
}

pub fn key_of(own: &MeasureRows, row: usize, collation: Collation) -> GroupKey {
    let MeasureRows { request, answer, place } = own;
    let value = |column: usize| GroupValue::of(&answer.rows, column, row, collation);
    let first =
        comparison::key_column(request.measures.len(), &request.scope.period) + usize::from(request.is_by_window);
    GroupKey {
        groups: (first..first + request.groups.len()).map(value).collect(),
        currency: request.measures[*place].apart_by().and_then(|_| value(CURRENCY_COLUMN)),
    }
}

impl Figures {
    pub fn read(own: &MeasureRows, collation: Collation) -> Result<Self, QueryError> {
        let MeasureRows { request, answer, place } = own;
        let sets = comparison::read(&answer.rows, &request.measures[*place], *place, &request.scope.period)?;
        Self::of_groups(own, sets.iter().flat_map(|(_, groups)| groups), collation)
    }

    /// `groups`: some of those that `comparison::read` gives.
    pub fn of_groups<'a>(
        own: &MeasureRows,
        groups: impl Iterator<Item = &'a Compared>,
        collation: Collation,
    ) -> Result<Self, QueryError> {
        let MeasureRows { request, answer: TileAnswer { rows, quality, .. }, place } = own;
        let period = &request.scope.period;
        let measure = &request.measures[*place];
        let starts =
            [BEFORE, AFTER].map(|span| if request.is_by_window { period.window_starts(span) } else { Vec::new() });
        let mut all = Self {
            measure: measure.clone(),
            quality: quality.clone(),
            period: period.clone(),
            starts,
            found: BTreeMap::new(),
            without_rows: measure.formula.without_rows().and_then(|value| amount(&value, 0).ok()?),
        };
        for hours in period.unclear_hours(measure, request.is_by_window) {
            all.quality.add(DoubtKind::Clocks, hours);
        }
        let first_key = comparison::key_column(request.measures.len(), period);
        let spans = if request.is_by_window { &[BEFORE, AFTER][..] } else { &[BEFORE, AFTER, WHOLE] };
        let mut found = BTreeMap::<_, BTreeMap<_, _>>::new();
        for group in groups.filter(|group| spans.iter().any(|span| group.has_rows[*span])) {
            let slots = found.entry(key_of(own, group.row, collation)).or_default();
            let window = request.is_by_window.then(|| whole_number(rows.column(first_key), group.row)).flatten();
            for &span in spans.iter().filter(|span| group.has_rows[**span]) {
                let slot = Slot { span, window: window.map(|key| period.start_of(key, span)) };
                if group.lacks_rate[span] {
                    all.quality.add(DoubtKind::NoRate, all.times(slot));
                }
                if slots.insert(slot, group.values[span]).is_some() {
                    return Err(QueryError::Value("two groups differ only by a collation; give the column one".into()));
                }
            }
        }
        Ok(Self { found, ..all })
    }

    pub fn times(&self, slot: Slot) -> Range<i64> {
        let whole = self.period.instants(slot.span);
        let Some(start) = slot.window else { return whole };
        let starts = &self.starts[slot.span];
        start..starts.get(starts.partition_point(|it| *it <= start)).map_or(whole.end, |next| *next)
    }

    /// The groups and slots that have rows.
    pub fn filled(&self) -> impl Iterator<Item = (&GroupKey, Slot)> {
        self.found.iter().flat_map(|(key, slots)| slots.keys().map(move |slot| (key, *slot)))
    }

    pub fn keys(&self) -> impl Iterator<Item = &GroupKey> {
        self.found.keys()
    }

    /// Without groups: one for each currency, and at least one.
    pub fn currencies(&self) -> Vec<GroupKey> {
        if self.found.is_empty() { vec![GroupKey::default()] } else { self.keys().cloned().collect() }
    }

    pub fn currency(&self, key: &GroupKey) -> Option<String> {
        match self.measure.apart_by() {
            Some(_) => key.currency.as_ref().map(|it| it.text.clone()),
            None => self.measure.sole_currency(),
        }
    }

    /// What has been counted, which may be too little.
    pub fn shown(&self, key: &GroupKey, slot: Slot) -> Option<i128> {
        let times = self.times(slot);
        let is_future = slot.window.is_some() && times.start > self.period.now_us;
        match self.found.get(key).and_then(|slots| slots.get(&slot)) {
            _ if !self.period.knows(&self.measure, &times) => None,
            Some(value) => *value,
            None => self.without_rows.filter(|_| !is_future && !self.quality.may_lack(&times)),
        }
    }

    /// For a change.
    pub fn certain(&self, key: &GroupKey, slot: Slot) -> Option<i128> {
        self.shown(key, slot).filter(|_| !self.quality.may_lack(&self.times(slot)))
    }
}

/// Of a span's windows. By its own clocks, a row may be in an hour that the answer's clocks skip.
pub fn window_starts(all: &[Figures], span: usize) -> Vec<i64> {
    let filled = all.iter().flat_map(Figures::filled).filter(|(_, slot)| slot.span == span);
    let starts = filled.filter_map(|(_, slot)| slot.window).chain(all[0].starts[span].iter().copied());
    Vec::from_iter(starts.collect::<BTreeSet<_>>())
}
