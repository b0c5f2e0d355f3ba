//! What metrics lack of the rows that a partition has counted. Pure.
//!
//! Invariant: a changed metric is not ready while it lacks what the earlier one has (design I9).

use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::metric::MetricTable;
use holdfast_model::staged_copy::StagedCopy;

use super::AggregateState;

#[derive(Clone, Copy)]
pub struct MetricGaps<'a> {
    pub state: &'a AggregateState,
    pub catalog: &'a Catalog,
}

impl<'a> MetricGaps<'a> {
    /// All hours before this day. `Day::MAX`: nobody knows which.
    pub fn hours_before(self, day: Day) -> Option<(i64, i64)> {
        (day < Day::MAX).then(|| (0, self.catalog.calendar().day_start(day).div_euclid(1_000)))
    }

    /// What queries over a table's rows lack, besides the gaps of the record.
    pub fn archive_gaps(self, table: &str) -> Vec<Doubt> {
        let mut gaps = self.state.fold.zones.misread_rows(table, self.catalog);
        let complete_from = self.state.archive.complete_from(table);
        if complete_from > Day::MIN {
            gaps.push(Doubt::new(DoubtCode::RowsNotArchived, table).during(self.hours_before(complete_from)));
        }
        gaps
    }

    /// What the maintained views lack, and so their metrics.
    pub fn view_gaps(self) -> impl Iterator<Item = Doubt> {
        self.catalog.tables().iter().filter(|table| table.is_of_view()).flat_map(move |table| {
            let (name, archive) = (&table.name, &self.state.archive);
            // The task cannot know what these days hold, so it changes them no more.
            let lost = (archive.complete_from(name) > archive.first_day(name)).then(|| self.archive_gaps(name));
            self.state.views.doubts(table).into_iter().chain(lost.unwrap_or_default())
        })
    }

    /// Does it lack rows that are on their way?
    pub fn is_building(self, table: &MetricTable) -> bool {
        self.state.backfill.is_building(table.id) || self.state.views.is_being_computed(&table.metric.table)
    }

    /// What the metrics in force lack of the rows that the partition has counted.
    pub fn missing_history(self) -> impl Iterator<Item = Doubt> {
        let miscut = |table| self.state.fold.zones.missing(table, self.catalog);
        self.catalog
            .metric_tables()
            .iter()
            .flat_map(move |table| [self.missing_history_of(table), miscut(table)].concat())
    }

    /// The table has all rows of the days that it keeps from this one on.
    pub fn complete_from(self, table: &MetricTable) -> Day {
        let from = self.state.backfill.missing(table.id).map_or(Day::MIN, |history| history.complete_from);
        if self.state.fold.removals.first_day(table.id).is_some_and(|first| from <= first) { Day::MIN } else { from }
    }

    /// The table's history begins with this day: it lacks earlier ones, or has removed them.
    fn has_days_from(self, table: &MetricTable) -> Day {
        let removals = &self.state.fold.removals;
        let kept_from = removals.first_day(table.id).max(removals.removed().get(&table.id).copied());
        self.complete_from(table).max(kept_from.unwrap_or(Day::MIN))
    }

    pub fn missing_history_of(self, table: &MetricTable) -> Vec<Doubt> {
        let mut missing = self.state.fold.uncomputed.missing(table, self.catalog.calendar());
        missing.extend(self.state.refills.missing(table, self.catalog.calendar()));
        let doubt = |code| Doubt::new(code, &table.name);
        if self.state.fold.is_stopped(table.id) {
            missing.push(doubt(DoubtCode::MetricStopped));
        }
        if self.complete_from(table) > Day::MIN {
            missing.push(doubt(DoubtCode::MetricLacksHistory).during(self.hours_before(self.complete_from(table))));
        }
        let history = self.state.backfill.missing(table.id);
        if let Some(history) = history {
            if let Some(percent) = history.percent() {
                let is_recounted = self.state.fold.zones.recounted.contains(&table.id);
                let code = if is_recounted { DoubtCode::ZoneRecount } else { DoubtCode::Backfilling };
                missing.push(doubt(code).with_detail(percent));
            }
            if let Some((rows, reason)) = &history.rejected {
                missing.push(doubt(DoubtCode::UncomputableHistory).lacking(*rows).with_detail(reason));
            }
        }
        // The record may outlive this definition, and the next one may keep these days.
        let from = history.map(|it| it.complete_from).filter(|from| *from > self.complete_from(table));
        missing.extend(from.and_then(|day| self.hours_before(day)).map(|(_, ms)| Doubt::expired(&table.name, ms)));
        missing
    }

    /// Why a table of a changed metric must not take the place of the earlier definition, though it has read all rows.
    pub fn lacks_more(self, staged: &MetricTable) -> Option<&'static str> {
        let namesakes = self.catalog.metric_tables().iter().filter(|it| it.metric.name == staged.metric.name);
        let earlier = namesakes.max_by_key(|it| it.window == staged.window);
        match earlier.filter(|earlier| !self.state.fold.is_stopped(earlier.id))? {
            _ if self.state.fold.is_stopped(staged.id) => Some("needs too much memory"),
            earlier if self.complete_from(staged) > self.has_days_from(earlier) => {
                Some("lacks days whose rows the archive does not have")
            }
            earlier if self.state.fold.uncomputed.has_more_than(staged.id, Some(earlier.id)) => {
                Some("cannot be computed over some rows; the slave's log says why")
            }
            _ => None,
        }
    }

    /// The staged tables that may take effect.
    pub fn ready_tables(self) -> impl Iterator<Item = &'a Arc<MetricTable>> {
        self.catalog.staged_tables().iter().filter(move |table| {
            let is_computed = !self.is_building(table) && !self.state.fold.is_stopped(table.id);
            is_computed && self.lacks_more(table).is_none()
        })
    }

    /// What cold's record says of its copy of this staged table.
    pub fn staged_copy(self, table: &MetricTable) -> StagedCopy {
        let mut missing = self.missing_history_of(table);
        missing.extend(self.state.fold.zones.missing(table, self.catalog));
        missing.extend(self.state.fold.removals.missing(table, self.catalog.calendar()));
        StagedCopy { table: table.id, missing }
    }
}
