//! How many rows each table leaves out for lack of an owner, as far as this node has heard.
//!
//! Invariant: only an answer over all keys of a table that inherits takes a lock for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use holdfast_model::catalog::Catalog;
use holdfast_model::report::RowsWithoutOwner;
use holdfast_runtime::locks::lock;

use crate::subscriptions::Reads;

/// By the name of the source.
#[derive(Debug, Default)]
pub struct HeardRowsWithoutOwner(Mutex<BTreeMap<Arc<str>, RowsWithoutOwner>>);

impl HeardRowsWithoutOwner {
    pub fn hear(&self, source: &Arc<str>, counts: RowsWithoutOwner) {
        lock(&self.0).insert(source.clone(), counts);
    }

    /// Of the tables that were read for all keys.
    pub(crate) fn of(&self, reads: &Reads, catalog: &Catalog) -> u64 {
        let mut counted = BTreeSet::new();
        let mut rows = 0;
        for table in reads.tables_of_all_keys().filter(|table| table.inherits()) {
            if !counted.insert(&table.name) {
                continue;
            }
            let heard = lock(&self.0);
            let of_source = |source: &str| heard.get(source)?.get(&*table.present_name).copied();
            rows += catalog.sources(&table.name).filter_map(of_source).sum::<u64>();
        }
        rows
    }
}
