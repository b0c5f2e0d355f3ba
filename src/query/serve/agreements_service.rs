//! When each captured table last agreed with its database, and whose lag is hidden, as far as this node has heard.
//!
//! Invariant: a table that is not captured has no such time, and its queries take no lock for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;
use holdfast_runtime::locks::lock;

use super::query_service::QueryService;

/// Tables have their first names here.
#[derive(Debug, Default)]
pub struct Agreements {
    agreed_ms: Mutex<BTreeMap<Arc<str>, i64>>,
    hidden_lag: Mutex<BTreeSet<Arc<str>>>,
    /// Saves queries that lock.
    has_hidden_lag: AtomicBool,
}

impl Agreements {
    /// The oldest time of those tables that are captured. `None` is the least: one that was never verified is enough.
    pub fn of_all(&self, catalog: &Catalog, tables: &[Arc<Table>]) -> Option<i64> {
        let captured = tables.iter().filter(|table| catalog.stream(&table.name).is_some());
        captured.map(|table| lock(&self.agreed_ms).get(&table.name).copied()).min().flatten()
    }

    /// Does one of them come from a replica whose lag cannot be read?
    pub fn is_lag_hidden(&self, tables: &[Arc<Table>]) -> bool {
        self.has_hidden_lag.load(Ordering::Relaxed)
            && tables.iter().any(|table| lock(&self.hidden_lag).contains(&table.name))
    }
}

impl QueryService {
    /// `table`: its present name.
    pub fn agreed(&self, table: &str, at_ms: i64) {
        if let Some(table) = self.present.now().table(table) {
            lock(&self.agreements.agreed_ms).insert(table.name.clone(), at_ms);
        }
    }

    /// `tables`: all whose lag is hidden, by their present names.
    pub fn set_hidden_lag<'a>(&self, tables: impl Iterator<Item = &'a String>) {
        let catalog = self.present.now();
        let names: BTreeSet<_> = tables.filter_map(|name| Some(catalog.table(name)?.name.clone())).collect();
        self.agreements.has_hidden_lag.store(!names.is_empty(), Ordering::Relaxed);
        *lock(&self.agreements.hidden_lag) = names;
    }
}
