//! What metric tables still lack that were defined after rows had been counted. Pure.
//!
//! New rows count in them at once. Rows counted before come from the archive, file after file, in any order, since a metric is a sum.
//!
//! Invariant: each file is counted once in each table that lacks it. Until all are, the table's answers are not exact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::block::{Day, MetricTableId};
use holdfast_tiers::archive::MadeFile;
use serde::{Deserialize, Serialize};

use super::ArchivedFile;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backfill(BTreeMap<MetricTableId, MissingHistory>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingHistory {
    /// Files whose rows are not in the table yet, with their number of rows.
    files: BTreeMap<Arc<str>, u32>,
    /// Of all files, at the beginning.
    rows: u64,
    /// The archive may lack rows of earlier days.
    pub complete_from: Day,
    /// Rows that cannot be decoded, or over which an earlier release could not compute the metric, and why.
    pub rejected: Option<(u64, String)>,
}

impl Default for MissingHistory {
    fn default() -> Self {
        Self { files: BTreeMap::new(), rows: 0, complete_from: Day::MIN, rejected: None }
    }
}

impl MissingHistory {
    /// The rows that are counted, and all. `None`: everything that the archive has is counted.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let left: u64 = self.files.values().map(|rows| u64::from(*rows)).sum();
        (!self.files.is_empty()).then(|| (self.rows.saturating_sub(left), self.rows))
    }

    pub fn percent(&self) -> Option<u64> {
        self.progress().map(|(counted, all)| counted * 100 / all.max(1))
    }

    fn is_whole(&self) -> bool {
        self.files.is_empty() && self.complete_from == Day::MIN && self.rejected.is_none()
    }
}

impl Backfill {
    pub fn begin<'a>(
        &mut self,
        table: MetricTableId,
        files: impl Iterator<Item = &'a ArchivedFile>,
        complete_from: Day,
    ) {
        let files: BTreeMap<_, _> = files.map(|file| (file.name.clone(), file.content.rows)).collect();
        let rows = files.values().map(|rows| u64::from(*rows)).sum();
        let missing = MissingHistory { files, rows, complete_from, rejected: None };
        if !missing.is_whole() {
            self.0.insert(table, missing);
        }
    }

    pub fn retain(&mut self, is_defined: impl Fn(MetricTableId) -> bool) {
        self.0.retain(|table, _| is_defined(*table));
    }

    /// All rows of these tables come again.
    pub fn begin_anew(&mut self, tables: &[MetricTableId]) {
        self.0.retain(|table, _| !tables.contains(table));
    }

    pub fn missing(&self, table: MetricTableId) -> Option<&MissingHistory> {
        self.0.get(&table)
    }

    pub fn is_building(&self, table: MetricTableId) -> bool {
        self.missing(table).is_some_and(|missing| !missing.files.is_empty())
    }

    /// The files to read.
    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.values().flat_map(|missing| missing.files.keys())
    }

    /// Do all tables have all rows?
    pub fn is_complete(&self) -> bool {
        self.0.is_empty()
    }

    pub fn needs(&self, file: &str) -> bool {
        self.0.values().any(|missing| missing.files.contains_key(file))
    }

    /// The tables that lack this file. It counts as done from now on.
    pub fn take(&mut self, file: &str) -> BTreeSet<MetricTableId> {
        let lacked =
            self.0.iter_mut().filter_map(|(table, missing)| missing.files.remove(file).map(|_| *table)).collect();
        self.0.retain(|_, missing| !missing.is_whole());
        lacked
    }

    pub fn replace_file(&mut self, name: &str, new: Option<&MadeFile>) {
        for missing in self.0.values_mut() {
            let new = missing.files.remove(name).and(new);
            missing.files.extend(new.map(|new| (new.name.clone(), new.content.rows)));
        }
        self.0.retain(|_, missing| !missing.is_whole());
    }

    /// Rows of the archive before this day cannot be had.
    pub fn lack_before(&mut self, tables: &BTreeSet<MetricTableId>, day: Day) {
        for table in tables {
            let missing = self.0.entry(*table).or_default();
            missing.complete_from = missing.complete_from.max(day);
        }
    }

    pub fn reject(&mut self, table: MetricTableId, rows: u64, reason: &str) {
        let missing = self.0.entry(table).or_default();
        missing.rejected.get_or_insert_with(|| (0, reason.to_owned())).0 += rows;
    }
}
