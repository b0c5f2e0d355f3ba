//! Makes tiles of the answers to their queries. Pure.
//!
//! Invariant: a window without rows is zero only if nothing may be missing from it. No change can be computed from a value
//! in doubt.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;

use crate::comparison::{self, Compared};
use crate::definition::{Tile, TileKind};
use crate::document::{
    Cohort, FigureSet, FunnelStep, GroupsSet, SeriesSet, ShownColumn, ShownGroup, ShownRow, TileContent, TileDocument,
    TileProblem,
};
use crate::names::{Unnamed, column_label};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::queries::cohort_months;
use crate::tile_quality::{DoubtKind, TileQuality};
use crate::top_groups;
use crate::values::{amount_text, text_of, too_large, whole_number};
use holdfast_query::measures::Measure;
use holdfast_query::measures::source::{MeasureSource, SourceCurrency};
use holdfast_query::{QueryError, text};

pub struct TileAnswer {
    pub rows: RecordBatch,
    pub quality: TileQuality,
    /// It is the answer to `top_groups::query`.
    pub has_only_top_groups: bool,
}

pub struct TileMaker<'a> {
    pub period: &'a Period,
    pub catalog: &'a Catalog,
    pub language: &'a str,
    pub answers: &'a [Result<TileAnswer, QueryError>],
    pub problem: &'a dyn Fn(QueryError) -> TileProblem,
}

impl TileMaker<'_> {
    /// `places`: as `TileQueries` has them.
    pub fn tile(&self, tile: &Tile, places: &[(usize, usize)]) -> TileDocument {
        let (quality, content) = self.content(&tile.kind, places).unwrap_or_else(|error| {
            (TileQuality::unavailable(), TileContent::Failed { problem: (self.problem)(error) })
        });
        let (kind, measure, by) = match &tile.kind {
            TileKind::Figure(measure) => ("figure", Some(&measure.name), None),
            TileKind::Refused { name, .. } => ("figure", Some(name), None),
            TileKind::Series(measure) => ("series", Some(&measure.name), None),
            TileKind::Groups { measure, by, is_ranking, .. } => {
                (if *is_ranking { "ranking" } else { "breakdown" }, Some(&measure.name), Some(self.column(by, None)))
            }
            TileKind::Funnel(_) => ("funnel", None, None),
            TileKind::Cohorts(measure) => ("cohorts", Some(&measure.name), None),
            TileKind::Rows { .. } => ("rows", None, None),
        };
        let title = tile.title.as_ref().and_then(|title| title.pick(self.language)).map(str::to_owned);
        TileDocument { kind, title, measure: measure.cloned(), by, quality, content }
    }

    fn column(&self, name: &str, format: Option<&'static str>) -> ShownColumn {
        ShownColumn { name: name.to_owned(), label: column_label(name, self.catalog, self.language), format }
    }

    fn content(&self, kind: &TileKind, places: &[(usize, usize)]) -> Result<(TileQuality, TileContent), QueryError> {
        if let TileKind::Refused { reason, .. } = kind {
            return Err(QueryError::Value(reason.clone()));
        }
        let answer = |(query, _): &(usize, usize)| self.answers[*query].as_ref().map_err(Clone::clone);
        let first = answer(&places[0])?;
        let TileAnswer { rows, quality, .. } = first;
        let mut quality = quality.clone();
        let content = match kind {
            TileKind::Series(measure) => self.series(measure, rows, &mut quality)?,
            TileKind::Groups { measure, limit, .. } => self.groups(measure, first, *limit, &mut quality)?,
            TileKind::Cohorts(_) => self.cohorts(rows),
            TileKind::Rows { source, columns, limit } => self.rows(source, columns, *limit, rows),
            TileKind::Funnel(measures) => {
                let mut steps = Vec::new();
                for (measure, place) in measures.iter().zip(places) {
                    let TileAnswer { rows, quality: own, .. } = answer(place)?;
                    quality.merge(own);
                    let sets = self.figure(measure, rows, place.1, &mut quality)?.into_iter();
                    steps.extend(sets.map(|it| FunnelStep {
                        measure: measure.name.clone(),
                        currency: it.currency,
                        value: it.value,
                    }));
                }
                TileContent::Funnel { steps }
            }
            _ => TileContent::Figure { sets: self.figure(&kind.measures()[0], rows, places[0].1, &mut quality)? },
        };
        Ok((quality, content))
    }

    /// For each span. `None`: the group has no rows.
    fn values(&self, measure: &Measure, group: Option<&Compared>, quality: &TileQuality) -> [Option<String>; 3] {
        [BEFORE, AFTER, WHOLE].map(|span| {
            let (is_in_doubt, group) =
                (quality.may_lack(&self.period.instants(span)), group.filter(|it| it.has_rows[span]));
            match group {
                _ if !self.period.knows(measure, &self.period.instants(span)) => None,
                _ if is_in_doubt && (span != WHOLE || group.is_none()) => None,
                Some(group) => group.values[span].map(amount_text),
                None => without_rows(measure),
            }
        })
    }

    fn figure(
        &self,
        measure: &Measure,
        rows: &RecordBatch,
        place: usize,
        quality: &mut TileQuality,
    ) -> Result<Vec<FigureSet>, QueryError> {
        let set = |(currency, groups): (Option<String>, Vec<Compared>)| {
            groups.iter().for_each(|group| quality.add_lacking_rates(group.lacks_rate, self.period));
            let [previous, compared, value] = self.values(measure, groups.first(), quality);
            FigureSet { currency, value, compared, previous }
        };
        Ok(comparison::read(rows, measure, place, self.period)?.into_iter().map(set).collect())
    }

    fn groups(
        &self,
        measure: &Measure,
        answer: &TileAnswer,
        limit: usize,
        quality: &mut TileQuality,
    ) -> Result<TileContent, QueryError> {
        let rows = &answer.rows;
        let keys = rows.column(comparison::key_column(1, self.period));
        let mut sets = Vec::new();
        for (currency, mut groups) in comparison::read(rows, measure, 0, self.period)? {
            let any_row = groups.first().filter(|_| answer.has_only_top_groups);
            let all = any_row.map(|group| top_groups::read(rows, group.row)).transpose()?;
            all.iter().for_each(|all| quality.add_lacking_rates(all.lacks_rate, self.period));
            groups.iter().for_each(|group| quality.add_lacking_rates(group.lacks_rate, self.period));
            groups.retain(|it| it.has_rows[WHOLE] && (it.values[WHOLE] != Some(0) || !measure.formula.is_linear()));
            groups.sort_by_cached_key(|it| (Reverse(it.values[WHOLE]), text_of(keys, it.row)));
            let (listed, others) = groups.split_at(limit.min(groups.len()));
            let sum = |groups: &[Compared]| {
                let values = groups.iter().map(|it| it.values[WHOLE]).collect::<Option<Vec<_>>>();
                let values = values.filter(|_| measure.formula.adds_up());
                values.map(|it| it.into_iter().try_fold(0, i128::checked_add).ok_or_else(too_large)).transpose()
            };
            let shown = |group: &Compared| {
                let [previous, compared, amount] = self.values(measure, Some(group), quality);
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

    fn series(
        &self,
        measure: &Measure,
        rows: &RecordBatch,
        quality: &mut TileQuality,
    ) -> Result<TileContent, QueryError> {
        let period = self.period.uncut();
        let sets = comparison::read(rows, measure, 0, &period)?;
        let windows = rows.column(comparison::key_column(1, &period));
        let by_start = |groups: &'_ [Compared], span: usize| -> BTreeMap<i64, Compared> {
            let start = |group: &Compared| Some(period.start_of(whole_number(windows, group.row)?, span));
            groups.iter().filter(|it| it.has_rows[span]).filter_map(|it| Some((start(it)?, it.clone()))).collect()
        };
        // By its own clocks, a row may be in an hour that the cluster's clocks skip.
        let starts = [BEFORE, AFTER].map(|span| {
            let found = sets.iter().flat_map(|(_, groups)| by_start(groups, span).into_keys());
            Vec::from_iter(found.chain(period.window_starts(span)).collect::<BTreeSet<_>>())
        });
        let mut shown = Vec::new();
        for (currency, groups) in &sets {
            let [previous, values] = [BEFORE, AFTER].map(|span| {
                let (found, ends) =
                    (by_start(groups, span), starts[span][1..].iter().copied().chain([period.instants(span).end]));
                let value = |(start, end): (&i64, i64)| match found.get(start) {
                    _ if !period.knows(measure, &(*start..end)) => None,
                    Some(group) if group.lacks_rate[span] => {
                        quality.add(DoubtKind::NoRate, *start..end);
                        None
                    }
                    Some(group) => group.values[span].map(amount_text),
                    None => {
                        without_rows(measure).filter(|_| *start <= period.now_us && !quality.may_lack(&(*start..end)))
                    }
                };
                starts[span].iter().zip(ends).map(value).collect()
            });
            shown.push(SeriesSet { currency: currency.clone(), values, previous });
        }
        let [previous_times, times] =
            starts.map(|starts| starts.into_iter().map(|start| period.window_name(start)).collect());
        Ok(TileContent::Series { times, previous_times, sets: shown })
    }

    /// From the first month that has anyone.
    fn cohorts(&self, rows: &RecordBatch) -> TileContent {
        let cell = |row| {
            Some(([0, 1].map(|column| whole_number(rows.column(column), row)), whole_number(rows.column(2), row)?))
        };
        let (members, months): (BTreeMap<_, _>, _) =
            ((0..rows.num_rows()).filter_map(cell).collect(), cohort_months(self.period));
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

    fn rows(&self, source: &MeasureSource, names: &[String], limit: usize, rows: &RecordBatch) -> TileContent {
        let own_currency = self.catalog.money().currency.clone().filter(|_| source.currency == SourceCurrency::None);
        let column = |(place, name): (usize, &String)| {
            let kind = source.schema.index_of(name).map(|column| source.columns[column]);
            let has_names = self
                .catalog
                .presentation()
                .dimension(name)
                .is_some_and(|it| it.names.is_some() || !it.values.is_empty());
            let format = match rows.column(place).data_type() {
                _ if has_names || name == "id" || name.ends_with("_id") => "text",
                DataType::Timestamp(..) => "time",
                DataType::Date32 => "day",
                DataType::Utf8 | DataType::Boolean => "text",
                _ if kind.as_ref().is_ok_and(|kind| kind.is_money()) => "money",
                _ => "number",
            };
            self.column(name, Some(format))
        };
        let row = |row: usize| ShownRow {
            cells: (0..names.len()).map(|place| text_of(rows.column(place), row)).collect(),
            currency: rows
                .columns()
                .get(names.len())
                .map_or_else(|| own_currency.clone(), |column| text_of(column, row)),
        };
        let (columns, count) = (names.iter().enumerate().map(column).collect(), rows.num_rows());
        TileContent::Rows { columns, rows: (0..count.min(limit)).map(row).collect(), more: count > limit }
    }
}

/// A sum of no sales is zero; their average is nothing.
fn without_rows(measure: &Measure) -> Option<String> {
    measure.formula.is_linear().then(|| "0".to_owned())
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
        (TileContent::Rows { columns, rows, .. }, _) => {
            let columns = &*columns;
            let cells = rows.iter_mut().flat_map(|row| row.cells.iter_mut().zip(columns));
            cells
                .filter_map(|(label, column)| Some(Unnamed { column: &column.name, value: label.clone()?, label }))
                .collect()
        }
        _ => Vec::new(),
    }
}
