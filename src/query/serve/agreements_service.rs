//! When each captured table last agreed with its database, as far as this node has heard.
//!
//! Invariant: a table that is not captured has no such time, and its queries take no lock for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;
use holdfast_runtime::locks::lock;

use super::query_service::QueryService;

/// Unix milliseconds, by a table's first name.
#[derive(Debug, Default)]
pub struct Agreements(Mutex<BTreeMap<Arc<str>, i64>>);

impl Agreements {
    /// The oldest time of those tables that are captured. `None` is the least: one that was never verified is enough.
    pub fn of_all(&self, catalog: &Catalog, tables: &[Arc<Table>]) -> Option<i64> {
        let captured = tables.iter().filter(|table| catalog.stream(&table.name).is_some());
        captured.map(|table| lock(&self.0).get(&table.name).copied()).min().flatten()
    }
}

impl QueryService {
    /// `table`: its present name.
    pub fn agreed(&self, table: &str, at_ms: i64) {
        if let Some(table) = self.present.now().table(table) {
            lock(&self.agreements.0).insert(table.name.clone(), at_ms);
        }
    }
}
