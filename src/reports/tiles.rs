//! Makes tiles of the answers to their queries. Pure.
//!
//! Invariant: a tile has the doubts of every answer that it is made of.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use arrow::array::{ArrayRef, RecordBatch};
use holdfast_model::catalog::Catalog;
use holdfast_model::collation::Collation;
use holdfast_query::{QueryError, text};

use crate::comparison::{self, Compared};
use crate::document::{
    Cohort, FigureSet, FunnelStep, GroupsSet, PageDocument, PeriodDocument, ShownColumn, ShownGoal, ShownGroup,
    TileContent, TileDocument,
};
use crate::figures::{self, Figures, GroupKey, MeasureRows, Slot};
use crate::names::{Unnamed, column_label};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::queries::{QueryPlace, TileAnswer, TileQuery, cohort_months};
use crate::rows::{self, RowList};
use crate::series::{self, SplitSeries};
use crate::table::{self, MeasureTable};
use crate::tile::{ScopedTile, TileGoal, TileKind};
use crate::tile_quality::TileQuality;
use crate::top_groups;
use crate::values::{amount_text, text_of, too_large, whole_number};

pub struct TileMaker<'a> {
    pub catalog: &'a Catalog,
    pub language: &'a str,
    pub timezone: &'a str,
    pub queries: &'a [TileQuery],
    /// Of a table.
    pub most_rows: usize,
}

impl TileMaker<'_> {
    /// All but its numbers.
    pub fn pending(&self, scoped: &ScopedTile) -> TileDocument {
        let ScopedTile { index, tile, scope, unfiltered } = scoped;
        let mut measures: Vec<_> = tile.kind.measures().iter().map(|it| it.name.clone()).collect();
        let first = measures.first().cloned();
        let (kind, measure) = match &tile.kind {
            TileKind::Figure { .. } => ("figure", first),
            TileKind::Refused { name, .. } => ("figure", Some(name.clone())),
            TileKind::Series { .. } => ("series", first),
            TileKind::Groups { is_ranking: true, .. } => ("ranking", first),
            TileKind::Groups { .. } => ("breakdown", first),
            TileKind::Table { .. } => ("table", None),
            TileKind::Funnel(_) => ("funnel", None),
            TileKind::Cohorts { .. } => ("cohorts", first),
            TileKind::Rows { .. } => ("rows", None),
            TileKind::Section => ("section", None),
        };
        if !matches!(tile.kind, TileKind::Series { .. } | TileKind::Table { .. }) {
            measures.clear();
        }
        let column = |name: &str| ShownColumn {
            name: name.to_owned(),
            label: column_label(name, self.catalog, self.language),
            format: None,
        };
        TileDocument {
            kind,
            index: *index,
            title: tile.title.as_ref().and_then(|title| title.pick(self.language)).map(str::to_owned),
            measure,
            measures,
            by: tile.kind.by().map(column),
            unfiltered: unfiltered.clone(),
            span: tile.span.as_ref().map(|_| PeriodDocument::of(&scope.period, self.timezone, true)),
            page: tile.kind.page().map(|it| PageDocument {
                offset: it.offset,
                limit: it.limit,
                order: it.order.clone(),
            }),
            quality: TileQuality::unavailable(),
            content: TileContent::Pending { pending: true },
        }
    }

    /// `places`: as `TileQueries` gives them. `answers`: one for each.
    pub fn content(
        &self,
        scoped: &ScopedTile,
        places: &[QueryPlace],
        answers: &[TileAnswer],
    ) -> Result<(TileQuality, TileContent), QueryError> {
        let period = &scoped.scope.period;
        let kind = &scoped.tile.kind;
        let mut quality = answers.first().map_or_else(TileQuality::of_nothing, |answer| answer.quality.clone());
        let of_measure = |(place, answer): (&QueryPlace, &TileAnswer)| {
            let request = self.queries[place.query].request()?.clone();
            Some(MeasureRows { request, answer: answer.clone(), place: place.measure })
        };
        let measured: Vec<_> = places.iter().zip(answers).filter_map(of_measure).collect();
        let content = match kind {
            TileKind::Refused { reason, .. } => return Err(QueryError::Value(reason.clone())),
            TileKind::Section => TileContent::Section {},
            TileKind::Groups { limit, .. } => self.groups(&measured[0], *limit, &mut quality)?,
            TileKind::Cohorts { .. } => Self::cohorts(&answers[0].rows, period),
            TileKind::Rows { source, columns, page } => {
                let list = RowList {
                    source,
                    columns,
                    currency: None,
                    offset: page.offset,
                    limit: page.limit,
                    catalog: self.catalog,
                };
                let rows = &answers[0].rows;
                let columns = list.shown_columns(rows, self.language);
                TileContent::Rows { columns, rows: list.shown_rows(rows), more: rows.num_rows() > page.limit }
            }
            _ => {
                let all = measured.iter().map(|own| Figures::read(own, self.catalog.collation()));
                let all = all.collect::<Result<Vec<_>, _>>()?;
                all.iter().for_each(|figures| quality.merge(&figures.quality));
                self.of_figures(kind, &all, period)?
            }
        };
        Ok((quality, content))
    }

    fn of_figures(&self, kind: &TileKind, all: &[Figures], period: &Period) -> Result<TileContent, QueryError> {
        Ok(match kind {
            TileKind::Series { measures, lines } => {
                let (own, split) = all.split_at(measures.len());
                let split =
                    lines.as_ref().map(|it| SplitSeries { totals: &split[0], windows: &split[1], limit: it.limit });
                series::content(own, split.as_ref(), period)
            }
            TileKind::Table { by, page, .. } => {
                let table = MeasureTable { figures: all, period, is_by_window: false, has_groups: by.is_some() };
                let rows = table::with_sole_currencies_joined(table.rows(self.most_rows)?);
                let row_count = rows.len();
                let order = kind.order().ok().flatten();
                let rows = table.page(rows, order.as_slice(), page.offset..page.offset + page.limit);
                TileContent::Table { rows, row_count }
            }
            TileKind::Figure { goal, .. } => {
                let goal_of = |goal: &TileGoal, key: &GroupKey| match goal {
                    TileGoal::Amount(amount) => Some(amount.clone()),
                    TileGoal::Measure(_) => all[1].certain(key, Slot::whole(WHOLE)).map(amount_text),
                    TileGoal::Unknown => None,
                };
                let set = |key: &GroupKey| FigureSet {
                    goal: goal.as_ref().map(|goal| ShownGoal { goal: goal_of(goal, key) }),
                    ..figure_set(&all[0], key)
                };
                TileContent::Figure { sets: all[0].currencies().iter().map(set).collect() }
            }
            _ => {
                let step = |figures: &Figures| {
                    let FigureSet { currency, value, .. } = figure_set(figures, &GroupKey::default());
                    FunnelStep { measure: figures.measure.name.clone(), currency, value }
                };
                TileContent::Funnel { steps: all.iter().map(step).collect() }
            }
        })
    }

    fn groups(&self, own: &MeasureRows, limit: usize, quality: &mut TileQuality) -> Result<TileContent, QueryError> {
        let MeasureRows { answer, request, .. } = own;
        let measure = &request.measures[0];
        let period = &request.scope.period;
        let rows = &answer.rows;
        let keys = rows.column(comparison::key_column(1, period));
        let is_linear = measure.formula.is_linear();
        let is_ranked = |it: &Compared| it.has_rows[WHOLE] && (it.values[WHOLE] != Some(0) || !is_linear);
        let mut by_currency = comparison::read(rows, measure, 0, period)?;
        for (_, groups) in &mut by_currency {
            put_largest_first(groups, limit, is_ranked, keys);
        }
        // A merchant may have thousands of groups, of which a tile shows ten. Any may have a doubt, or a twin by its collation.
        let may_have_twins = self.catalog.collation() != Collation::Bytes
            || rows.schema_ref().fields().iter().any(|field| Collation::of_field(field).is_some());
        let needed = by_currency.iter().flat_map(|(_, groups)| {
            let is_needed =
                move |place: usize| place < limit || may_have_twins || groups[place].lacks_rate.contains(&true);
            (0..groups.len()).filter(move |place| is_needed(*place)).map(|place| &groups[place])
        });
        let figures = Figures::of_groups(own, needed, self.catalog.collation())?;
        quality.merge(&figures.quality);
        let mut sets = Vec::new();
        for (currency, mut groups) in by_currency {
            let any_row = groups.first().filter(|_| answer.has_only_top_groups);
            let all = any_row.map(|group| top_groups::read(rows, group.row)).transpose()?;
            all.iter().for_each(|all| quality.add_lacking_rates(all.lacks_rate, period));
            groups.retain(is_ranked);
            let (listed, others) = groups.split_at(limit.min(groups.len()));
            let sum = |groups: &[Compared]| {
                let values = groups.iter().map(|it| it.values[WHOLE]).collect::<Option<Vec<_>>>();
                let values = values.filter(|_| measure.formula.adds_up());
                values.map(|it| it.into_iter().try_fold(0, i128::checked_add).ok_or_else(too_large)).transpose()
            };
            let shown = |group: &Compared| {
                let key = figures::key_of(own, group.row, self.catalog.collation());
                let FigureSet { value: amount, compared, previous, .. } = figure_set(&figures, &key);
                ShownGroup { value: text_of(keys, group.row), label: None, amount, compared, previous }
            };
            let (more, rest, total) = match all {
                None => (others.len(), sum(others)?, sum(&groups)?),
                Some(all) => {
                    let total = all.total.filter(|_| measure.formula.adds_up());
                    let rest = total.zip(sum(listed)?).and_then(|(total, listed)| total.checked_sub(listed));
                    (all.count.saturating_sub(listed.len()), rest, total)
                }
            };
            let groups = listed.iter().map(shown).collect();
            sets.push(GroupsSet { currency, groups, more, rest: rest.map(amount_text), total: total.map(amount_text) });
        }
        Ok(TileContent::Groups { sets })
    }

    /// From the first month that has anyone.
    fn cohorts(rows: &RecordBatch, period: &Period) -> TileContent {
        let cell = |row| {
            Some(([0, 1].map(|column| whole_number(rows.column(column), row)), whole_number(rows.column(2), row)?))
        };
        let (members, months): (BTreeMap<_, _>, _) =
            ((0..rows.num_rows()).filter_map(cell).collect(), cohort_months(period));
        let cohort = |(place, first): (usize, &i32)| {
            let count =
                |month: &i32| members.get(&[first, month].map(|day| Some(i64::from(*day)))).unwrap_or(&0).to_string();
            let month = text::day(*first).chars().take("2026-11".len()).collect();
            Cohort { month, size: count(first), returned: months[place + 1..].iter().map(count).collect() }
        };
        TileContent::Cohorts {
            cohorts: months.iter().enumerate().map(cohort).skip_while(|it| it.size == "0").collect(),
        }
    }
}

/// Only the first `limit` are in order afterwards. Those that are not ranked come last. Equal values go by their `keys`.
fn put_largest_first(groups: &mut [Compared], limit: usize, is_ranked: impl Fn(&Compared) -> bool, keys: &ArrayRef) {
    let rank = |it: &Compared| Reverse((is_ranked(it), it.values[WHOLE]));
    groups.sort_unstable_by_key(rank);
    let Some(last) = groups[..limit.min(groups.len())].last().map(rank) else { return };
    let contenders = groups.partition_point(|it| rank(it) <= last);
    groups[..contenders].sort_by_cached_key(|it| (rank(it), text_of(keys, it.row)));
}

fn figure_set(figures: &Figures, key: &GroupKey) -> FigureSet {
    let [previous, compared] = [BEFORE, AFTER].map(|span| figures.certain(key, Slot::whole(span)).map(amount_text));
    let value = figures.shown(key, Slot::whole(WHOLE)).map(amount_text);
    FigureSet { currency: figures.currency(key), value, compared, previous, goal: None }
}

/// The values in a tile that may have a name.
pub fn unnamed(tile: &mut TileDocument) -> Vec<Unnamed<'_>> {
    match (&mut tile.content, &tile.by) {
        (TileContent::Groups { sets }, Some(by)) => {
            let groups = sets.iter_mut().flat_map(|set| &mut set.groups);
            groups
                .filter_map(|it| Some(Unnamed { column: &by.name, value: it.value.clone()?, label: &mut it.label }))
                .collect()
        }
        (TileContent::Series { sets, .. }, Some(by)) => {
            let lines = sets.iter_mut().flat_map(|set| &mut set.lines);
            lines
                .filter_map(|it| Some(Unnamed { column: &by.name, value: it.value.clone()?, label: &mut it.label }))
                .collect()
        }
        (TileContent::Table { rows, .. }, by) => table::unnamed(rows, by.as_slice()),
        (TileContent::Rows { columns, rows, .. }, _) => rows::unnamed(rows, columns),
        _ => Vec::new(),
    }
}
