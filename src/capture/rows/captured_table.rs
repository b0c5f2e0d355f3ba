//! The `[[table]]`s of a source, and which tables of the database bring their rows. Pure.
//!
//! Invariant: the name of a `[[table]]`'s stream never changes while its first entry in `tables` and its `where` stay the same.

use std::sync::Arc;

use holdfast_model::schema::Table;
use xxhash_rust::xxh3::xxh3_64;

use super::shard::SourceShard;
use super::table_names::{NameCase, TableName, TablePattern};

/// A `[[table]]`, and the tables of the database that bring its rows.
#[derive(Debug, Clone, PartialEq)]
pub struct CapturedTable {
    pub table: Arc<Table>,
    /// In the order of `tables`.
    pub patterns: Vec<TablePattern>,
    /// Its `parent`, if the same source captures that.
    pub parent: Option<Arc<CapturedTable>>,
    /// If other sources bring rows, too.
    pub shard: Option<SourceShard>,
}

impl CapturedTable {
    /// The name of the rows' stream, after that of the source. Another `where` gives another one, so answers say that it was not read yet.
    pub fn stream(&self) -> String {
        let filter = self.table.filter.as_ref().map(|it| format!(" where {:016x}", xxh3_64(it.meaning().as_bytes())));
        self.patterns[0].text.clone() + &filter.unwrap_or_default()
    }

    pub fn ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(self.parent.as_deref(), |table| table.parent.as_deref())
    }

    /// May it have rows that this source cannot give again? Then it must not begin from scratch.
    pub fn keeps_other_rows(&self) -> bool {
        self.table.history.outlives_source() || self.table.source_column().is_some()
    }

    pub fn is_one_table(&self) -> bool {
        self.patterns[0].is_exact() && self.patterns[1..].iter().all(|pattern| pattern.is_excluded)
    }

    pub fn has(&self, name: &TableName, case: NameCase) -> bool {
        TablePattern::choose(&self.patterns, name, case)
    }
}
