//! An answer's quality as a merchant is told it: which times are in doubt, and of what kind the doubt is. Pure.
//!
//! Invariant: it is exact only if the answer is, and otherwise has at least one doubt. It has no name of a table, tier or node.

use std::hash::{Hash, Hasher};
use std::ops::Range;

use chrono::{DateTime, NaiveDate};
use holdfast_model::block::Day;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::window::{Calendar, DAY_US};
use serde::{Serialize, Serializer};
use utoipa::ToSchema;

use crate::period::Period;
use holdfast_query::quality::Quality;
use holdfast_query::subscriptions::DELAYED_MS;
use holdfast_query::text::rfc3339_ms;

pub const ALL_TIME: Range<i64> = i64::MIN..i64::MAX;

/// How good a tile is.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct TileQuality {
    pub exact: bool,
    /// Every change up to then is counted.
    #[serde(serialize_with = "time")]
    #[schema(value_type = Option<String>)]
    pub as_of: i64,
    /// `as_of` is too long ago.
    pub delayed: bool,
    /// A tier is not in normal use. That alone makes no number wrong.
    pub fallback: bool,
    pub doubts: Vec<TileDoubt>,
}

/// The times whose numbers are not exact. Null is an open end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, ToSchema)]
#[schema(as = Doubt)]
pub struct TileDoubt {
    pub kind: DoubtKind,
    #[serde(serialize_with = "time")]
    #[schema(value_type = Option<String>)]
    pub from: i64,
    #[serde(serialize_with = "time")]
    #[schema(value_type = Option<String>)]
    pub to: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DoubtKind {
    Missing,
    Building,
    Unavailable,
    NotKept,
    NoRate,
    /// Amounts in different currencies are added up.
    Currencies,
    /// The numbers are right, but the names of their groups may be out of date.
    Names,
    /// Its days go by other clocks than the document's.
    Clocks,
    /// A measure's definition can be read in two ways.
    Ambiguous,
    /// A table or a view may differ from the query that it was made from.
    Unconfirmed,
}

fn time<S: Serializer>(at_us: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    (ALL_TIME.start < *at_us && *at_us < ALL_TIME.end).then(|| rfc3339_ms(at_us / 1_000)).serialize(serializer)
}

/// A later `as_of` alone is no change.
impl Hash for TileQuality {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.exact, self.delayed, self.fallback, &self.doubts).hash(state);
    }
}

pub fn parse_day(text: &str) -> Option<Day> {
    let date = NaiveDate::parse_from_str(text, "%Y-%m-%d").ok().filter(|_| text.len() == "2026-11-22".len())?;
    Day::try_from((date - DateTime::UNIX_EPOCH.date_naive()).num_days()).ok()
}

impl TileQuality {
    pub fn unavailable() -> Self {
        let doubts = vec![TileDoubt { kind: DoubtKind::Unavailable, from: ALL_TIME.start, to: ALL_TIME.end }];
        Self { exact: false, as_of: ALL_TIME.start, delayed: false, fallback: false, doubts }
    }

    /// Of what needs no data.
    pub fn of_nothing() -> Self {
        Self { exact: true, doubts: Vec::new(), ..Self::unavailable() }
    }

    /// `has_own_clocks`: a row may be in a window that is a day away from its time.
    pub fn of(quality: &Quality, calendar: &Calendar, has_own_clocks: bool) -> Self {
        let mut own = Self {
            exact: quality.exact,
            as_of: quality.as_of_ms.map_or(ALL_TIME.start, |ms| ms.saturating_mul(1_000)),
            delayed: quality.age_ms.is_some_and(|age_ms| age_ms > DELAYED_MS),
            fallback: quality.modes != Default::default(),
            doubts: Vec::new(),
        };
        let beside = if has_own_clocks { 2 * DAY_US } else { 0 };
        let instant =
            |text: &Option<String>| Some(DateTime::parse_from_rfc3339(text.as_deref()?).ok()?.timestamp_micros());
        for gap in &quality.missing {
            let from = instant(&gap.from).map_or(ALL_TIME.start, |from| from - beside);
            own.add(
                kind_of(gap.code, DoubtKind::Missing),
                from..instant(&gap.to).map_or(ALL_TIME.end, |to| to + beside),
            );
        }
        let start = |day: &Option<String>, later: Day| Some(calendar.day_start(parse_day(day.as_deref()?)? + later));
        for part in &quality.unavailable {
            let times =
                start(&part.first_day, 0).unwrap_or(ALL_TIME.start)..start(&part.last_day, 1).unwrap_or(ALL_TIME.end);
            own.add(kind_of(part.code, DoubtKind::Unavailable), times);
        }
        if quality.affects_all_times {
            for TileDoubt { kind, .. } in own.doubts.clone() {
                own.add(kind, ALL_TIME);
            }
        }
        if quality.missing_more + quality.unavailable_more > 0 || !quality.exact && own.doubts.is_empty() {
            own.add(DoubtKind::Missing, ALL_TIME);
        }
        own
    }

    /// Of the answer that gave the names of a tile's ids.
    pub fn of_names(quality: &Quality, calendar: &Calendar) -> Self {
        let mut own = Self { doubts: Vec::new(), ..Self::of(quality, calendar, false) };
        if !quality.exact {
            own.add(DoubtKind::Names, ALL_TIME);
        }
        own
    }

    /// Doubts of one kind that touch become one.
    pub fn add(&mut self, kind: DoubtKind, times: Range<i64>) {
        let touching = self.doubts.extract_if(.., |it| it.kind == kind && it.from <= times.end && times.start <= it.to);
        let (from, to) = touching.fold((times.start, times.end), |(from, to), it| (from.min(it.from), to.max(it.to)));
        self.doubts.push(TileDoubt { kind, from, to });
        self.doubts.sort_unstable();
        self.exact = false;
    }

    pub fn add_lacking_rates(&mut self, lacks_rate: [bool; 3], period: &Period) {
        period
            .distinct_spans()
            .filter(|span| lacks_rate[*span])
            .for_each(|span| self.add(DoubtKind::NoRate, period.instants(span)));
    }

    /// With at most about so many doubts: if there are more, those of one kind become one.
    pub fn within(&self, most: usize) -> Self {
        let mut own = self.clone();
        for alike in self.doubts.chunk_by(|one, other| one.kind == other.kind).filter(|_| self.doubts.len() > most) {
            own.add(alike[0].kind, alike[0].from..alike[alike.len() - 1].to);
        }
        own
    }

    pub fn merge(&mut self, other: &Self) {
        self.as_of = self.as_of.min(other.as_of);
        (self.delayed, self.fallback) = (self.delayed || other.delayed, self.fallback || other.fallback);
        other.doubts.iter().for_each(|doubt| self.add(doubt.kind, doubt.from..doubt.to));
    }

    /// May rows of these times be missing?
    pub fn may_lack(&self, times: &Range<i64>) -> bool {
        self.doubts.iter().any(|it| {
            matches!(it.kind, DoubtKind::Missing | DoubtKind::Building | DoubtKind::Unavailable | DoubtKind::NotKept)
                && it.from < times.end
                && times.start < it.to
        })
    }
}

fn kind_of(code: DoubtCode, otherwise: DoubtKind) -> DoubtKind {
    match code {
        DoubtCode::Backfilling | DoubtCode::ZoneRecount => DoubtKind::Building,
        DoubtCode::Expired | DoubtCode::RemovedEarlier => DoubtKind::NotKept,
        DoubtCode::NoExchangeRate => DoubtKind::NoRate,
        DoubtCode::AddedCurrencies => DoubtKind::Currencies,
        DoubtCode::Unconfirmed => DoubtKind::Unconfirmed,
        _ => otherwise,
    }
}
