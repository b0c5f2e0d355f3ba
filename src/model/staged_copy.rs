//! Cold's copy of a changed metric that is not in force yet. It answers after the switch while the partition has no owner. Pure.
//!
//! Invariant: cold has a copy only under a record that names it, and then with every block as of that record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::block::MetricTableId;
use crate::catalog::Catalog;
use crate::doubt::Doubt;
use crate::metric::MetricTable;
use crate::quality::Record;

/// What a record says of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedCopy {
    /// The metric table that it is a copy of.
    pub table: MetricTableId,
    /// Apart from the record's own, since the definition in force has the same name.
    pub missing: Vec<Doubt>,
}

/// The table under which cold keeps the copy of `table`.
pub fn id_of(table: MetricTableId) -> MetricTableId {
    MetricTableId(xxh3_64_with_seed(b"staged", table.0))
}

/// All tables that cold may have. A copy has a folder of its own, or other tools would add up two definitions.
pub fn cold_tables(catalog: &Catalog) -> impl Iterator<Item = Arc<MetricTable>> {
    let copy = |table: &Arc<MetricTable>| {
        let name = format!("{}.staged", table.name).into();
        Arc::new(MetricTable { id: id_of(table.id), name, ..MetricTable::clone(table) })
    };
    catalog.metric_tables().iter().cloned().chain(catalog.counted_tables().map(copy))
}

impl Record {
    pub fn staged_copy(&self, table: MetricTableId) -> Option<&StagedCopy> {
        self.staged_copies.iter().find(|copy| copy.table == table)
    }

    /// Is this one of cold's tables a copy that the record names?
    pub fn is_staged_copy(&self, id: MetricTableId) -> bool {
        self.staged_copies.iter().any(|copy| id_of(copy.table) == id)
    }

    /// The record for an answer from this copy.
    pub fn with_doubts_of(&self, copy: &StagedCopy) -> Self {
        Self { missing: [&self.missing[..], &copy.missing].concat(), ..self.clone() }
    }
}
