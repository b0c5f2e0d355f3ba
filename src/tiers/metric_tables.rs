//! What an adapter keeps for each metric table, while definitions come and go.
//!
//! Invariant: the tables of the present definitions and of those before are here: some owners may still write by the latter.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use holdfast_model::block::MetricTableId;
use holdfast_runtime::locks::{read, write};

/// By id.
pub type ById<T> = BTreeMap<MetricTableId, T>;

pub struct MetricTables<T>(RwLock<Known<T>>);

struct Known<T> {
    all: Arc<ById<T>>,
    present: ById<T>,
}

impl<T: Clone> MetricTables<T> {
    pub fn new(tables: impl IntoIterator<Item = (MetricTableId, T)>) -> Self {
        let present: ById<T> = tables.into_iter().collect();
        Self(RwLock::new(Known { all: Arc::new(present.clone()), present }))
    }

    pub fn define(&self, tables: impl IntoIterator<Item = (MetricTableId, T)>) {
        let present: ById<T> = tables.into_iter().collect();
        let mut known = write(&self.0);
        let mut all = std::mem::replace(&mut known.present, present.clone());
        all.extend(present);
        known.all = Arc::new(all);
    }

    pub fn get(&self, id: MetricTableId) -> Option<T> {
        read(&self.0).all.get(&id).cloned()
    }

    /// Without those of the definitions before.
    pub fn present(&self) -> Vec<T> {
        read(&self.0).present.values().cloned().collect()
    }

    pub fn all(&self) -> Arc<ById<T>> {
        read(&self.0).all.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_known_until_the_definitions_after_the_next_ones() {
        let table = |id| (MetricTableId(id), id);
        let tables = MetricTables::new([table(1), table(2)]);
        tables.define([table(2), table(3)]);
        assert!([1, 2, 3].iter().all(|id| tables.get(MetricTableId(*id)) == Some(*id)));
        tables.define([table(3)]);
        assert_eq!(tables.all().values().copied().collect::<Vec<_>>(), [2, 3]);
    }
}
