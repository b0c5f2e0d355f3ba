//! Goes on with results that were cut by other rules of time zones. Pure.
//!
//! Invariant: a metric that has days which the rules in use cut otherwise is counted again from the archive. If that would cost it history
//! (design I9), it keeps its results, and says that those days are not exact. So it does of days whose rows may have been misread.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::Table;

use super::AggregateState;
use crate::fold::other_times::keeps_misread_times;
use crate::fold::zone_ledger::{EarlierRules, ZoneDoubt, depends_on};

impl AggregateState {
    /// For a state that was just restored, and has begun the `new` tables. `today`: when it was saved. True if blocks have changed
    /// their names, or are gone.
    pub fn follow_rules(
        &mut self,
        catalog: &Catalog,
        earlier: &EarlierRules<'_>,
        new: &[MetricTableId],
        today: Day,
    ) -> bool {
        let tables: Vec<_> = catalog.counted_tables().map(|it| &**it).filter(|it| !new.contains(&it.id)).collect();
        self.fold.zones.go_on(earlier, tables.iter().copied());
        self.fold.zones.other_times.retain(|name| catalog.tables().iter().any(|table| *table.name == *name));
        if self.rows == 0 {
            return false;
        }
        self.follow_rules_of_tables(catalog, earlier, new, today);
        let mut in_memory: BTreeMap<MetricTableId, BTreeSet<Day>> = BTreeMap::new();
        self.fold.blocks().for_each(|block| _ = in_memory.entry(block.table).or_default().insert(block.day));
        let mut has_changed = false;
        for tables in tables.chunk_by(|one, next| Arc::ptr_eq(&one.metric, &next.metric)) {
            let held = |days_of: &dyn Fn(&MetricTable) -> Vec<RangeInclusive<Day>>| {
                let days = tables.iter().flat_map(|table| days_of(table).into_iter().map(move |days| (*table, days)));
                let held = |(table, days): (&MetricTable, _)| {
                    Some((table.id, self.held_days(table, in_memory.get(&table.id), days, today)?))
                };
                days.filter_map(held).collect::<Vec<_>>()
            };
            let (first, has_failed) = (tables[0], self.fold.uncomputed.has_more_than(tables[0].id, None));
            let has_rows = tables.iter().all(|table| self.has_rows_of(table, today));
            let is_unsure = has_rows && earlier.are_unsure_of(&first.metric, has_failed);
            let miscut = if is_unsure { Vec::new() } else { held(&|table| earlier.other_days(table)) };
            let misread = match keeps_misread_times(catalog, &first.metric.table.name) {
                true => held(&|table| earlier.misread_days(table, &self.fold.zones.other_times)),
                false => Vec::new(),
            };
            misread.into_iter().for_each(|(table, days)| self.fold.zones.add(table, ZoneDoubt::Misread, days));
            if !is_unsure && miscut.is_empty() {
                continue;
            }
            has_changed = true;
            if has_rows {
                self.compute_again(catalog, first.id);
                self.fold.zones.recounted.extend(tables.iter().map(|table| table.id));
            } else {
                miscut.into_iter().for_each(|(table, days)| self.fold.zones.add(table, ZoneDoubt::Miscut, days));
            }
        }
        has_changed
    }

    /// Tables remember the misread days of the columns that no metric has read, until they get `new` metrics.
    fn follow_rules_of_tables(
        &mut self,
        catalog: &Catalog,
        earlier: &EarlierRules<'_>,
        new: &[MetricTableId],
        today: Day,
    ) {
        let mut stored = std::mem::take(&mut self.fold.zones.misread_tables);
        for table in catalog.tables().iter().filter(|table| keeps_misread_times(catalog, &table.name)) {
            let metrics = || catalog.counted_tables().filter(|metric| metric.metric.table.name == table.name);
            let is_unread = |at| !metrics().any(|it| !new.contains(&it.id) && depends_on(&it.metric, at));
            let mut found = earlier.days_with_misread_columns(table, &self.fold.zones.other_times, is_unread);
            if is_unread(table.time) {
                found.extend(self.misread_row_days(catalog, table, earlier, today));
            }
            let mut misread = stored.remove(&table.name).unwrap_or_default();
            found.into_iter().for_each(|days| misread.add(days));
            let heirs: Vec<_> = metrics().filter(|metric| new.contains(&metric.id)).collect();
            for metric in &heirs {
                for (first, last) in misread.ranges() {
                    self.fold.zones.add(metric.id, ZoneDoubt::Misread, metric.window.first_day(first)..=last);
                }
            }
            if heirs.is_empty() && !misread.is_empty() {
                self.fold.zones.misread_tables.insert(table.name.clone(), misread);
            }
        }
    }

    /// Only those that may have rows. Later rows will be read by the rules in use.
    fn misread_row_days(
        &self,
        catalog: &Catalog,
        table: &Table,
        earlier: &EarlierRules<'_>,
        today: Day,
    ) -> Vec<RangeInclusive<Day>> {
        let changed = earlier.misread_row_days(table);
        if changed.is_empty() {
            return changed;
        }
        let mut misread = Vec::new();
        for held in self.archive.row_days(table, catalog.calendar()) {
            let last = if held.last == Day::MAX { today } else { held.last };
            // By the rules in use, a row may be of the day before or after.
            let held = held.first.saturating_sub(1)..=last.saturating_add(1);
            misread.extend(changed.iter().map(|days| *days.start().max(held.start())..=*days.end().min(held.end())));
        }
        misread
    }

    /// `days`, up to the last of them of which the table may have results; later ones will be cut by the rules in use. `None`: it has none.
    fn held_days(
        &self,
        table: &MetricTable,
        in_memory: Option<&BTreeSet<Day>>,
        days: RangeInclusive<Day>,
        today: Day,
    ) -> Option<RangeInclusive<Day>> {
        let in_memory = in_memory.and_then(|held| held.range(days.clone()).next_back()).copied();
        let closed = self.closed.has_days(table.id, &days).then(|| today.clamp(*days.start(), *days.end()));
        // By the rules in use, its last rows may be of the next day.
        Some(*days.start()..=(in_memory.max(closed)? + 1).min(*days.end()))
    }

    /// Does the archive have the rows of all days that the table has?
    fn has_rows_of(&self, table: &MetricTable, today: Day) -> bool {
        let lacked = self.backfill.missing(table.id).map(|history| history.complete_from);
        let removed = self.fold.removals.removed().get(&table.id).copied();
        let first = lacked.max(removed).max(table.first_stored_day(today));
        self.archive.complete_from(&table.metric.table.name) <= first.unwrap_or(Day::MIN)
    }
}

#[cfg(test)]
#[path = "zone_changes_tests.rs"]
mod tests;
