//! What is not kept: days beyond a metric's `keep_days`, and partition keys whose data an operator has deleted. Pure.
//!
//! Rows may come for them at any time: late ones, or the deletes that follow in the source. They are taken away again before anybody sees
//! them.
//!
//! Invariant: no block that leaves the fold has anything of it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::metric::MetricTable;
use holdfast_model::window::Calendar;

/// By metric table: something of the days before this one was removed.
pub type RemovedDays = BTreeMap<MetricTableId, Day>;

#[derive(Debug, Default)]
pub struct Removals {
    /// The day to which `first_days` belong.
    today: Option<Day>,
    /// By metric table, the first day that is kept.
    first_days: HashMap<MetricTableId, Day>,
    keys: Arc<BTreeSet<Key>>,
    /// Their partition keys are something else than `keys`.
    without_owner: BTreeSet<MetricTableId>,
    removed: RemovedDays,
    /// Grows whenever something else is not to be kept.
    version: u64,
}

impl Removals {
    /// For a restored state, from which this was removed.
    pub fn after(removed: RemovedDays) -> Self {
        Self { removed, ..Self::default() }
    }

    pub fn removed(&self) -> &RemovedDays {
        &self.removed
    }

    /// These tables are computed from the rows again, with the days that they had lost.
    pub fn forget_removed(&mut self, tables: &[MetricTableId]) {
        self.removed.retain(|table, _| !tables.contains(table));
    }

    /// `today`: `None` if no confirmed clock gives it; then all days are kept. False: nothing has changed.
    pub fn set<'a>(
        &mut self,
        today: Option<Day>,
        keys: &Arc<BTreeSet<Key>>,
        tables: impl Iterator<Item = &'a MetricTable>,
    ) -> bool {
        let has_keys = Arc::ptr_eq(&self.keys, keys) || self.keys == *keys;
        if self.today == today && has_keys {
            return false;
        }
        (self.today, self.keys) = (today, keys.clone());
        self.version += 1;
        let tables: Vec<&MetricTable> = tables.collect();
        self.without_owner = tables.iter().filter(|it| !it.metric.table.has_owner()).map(|it| it.id).collect();
        let kept = tables.iter().filter_map(|table| Some((table.id, table.first_stored_day(today?)?)));
        self.first_days = kept.collect();
        !self.is_empty()
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn keys(&self) -> &Arc<BTreeSet<Key>> {
        &self.keys
    }

    /// `None`: the table keeps all days.
    pub fn first_day(&self, table: MetricTableId) -> Option<Day> {
        self.first_days.get(&table).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.first_days.is_empty() && self.keys.is_empty()
    }

    pub fn includes(&self, table: MetricTableId, day: Day, key: &Key) -> bool {
        self.is_deleted(table, key) || self.is_too_old(table, day)
    }

    fn is_deleted(&self, table: MetricTableId, key: &Key) -> bool {
        self.keys.contains(key) && !self.without_owner.contains(&table)
    }

    fn is_too_old(&self, table: MetricTableId, day: Day) -> bool {
        self.first_day(table).is_some_and(|first| day < first)
    }

    /// As `includes`, for a block that is removed now.
    pub fn remove(&mut self, table: MetricTableId, day: Day, key: &Key) -> bool {
        if self.is_too_old(table, day) {
            let before = self.removed.entry(table).or_insert(Day::MIN);
            *before = day.saturating_add(1).max(*before);
            return true;
        }
        self.is_deleted(table, key)
    }

    /// What a record says of the days that this table has lost.
    pub fn missing(&self, table: &MetricTable, calendar: &Calendar) -> Option<Doubt> {
        let before_ms = calendar.day_start(*self.removed.get(&table.id)?).div_euclid(1_000);
        let mut missing = Doubt::expired(&table.name, before_ms);
        if self.removed_too_early(table).is_some() {
            missing.code = DoubtCode::RemovedEarlier;
        }
        Some(missing)
    }

    /// The day before which something was removed, if the table is to have it by now.
    fn removed_too_early(&self, table: &MetricTable) -> Option<Day> {
        let before = *self.removed.get(&table.id)?;
        let first = table.first_kept_day(self.today?).unwrap_or(Day::MIN);
        (before > first).then_some(before)
    }
}

#[cfg(test)]
#[path = "removals_tests.rs"]
mod tests;
