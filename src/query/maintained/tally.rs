//! Counts the rows that a view leaves out: those that it cannot compute, and those without an owner. Pure.
//!
//! Invariant: the counts are sums of weights, so they end with the rows that cause them. There is at most one for each owner.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Int64Type;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, PartitionId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOutRows {
    tainted: BTreeMap<Key, i64>,
    /// They may be anybody's.
    tainted_of_all: i64,
    pub without_owner: i64,
    /// Why a row has failed last.
    pub failure: Option<String>,
}

impl LeftOutRows {
    /// `owners`: the batch's column that says whose rows they are, if it has one.
    pub fn add_tainted(&mut self, owners: Option<&ArrayRef>, row: usize, weight: i64) {
        let key = |owners: &ArrayRef| match owners.as_primitive_opt::<Int64Type>() {
            Some(ints) => Key::int(ints.value(row)),
            None => Key::text(owners.as_string::<i32>().value(row)),
        };
        let Some(owner) = owners.filter(|owners| owners.is_valid(row)).map(key) else {
            self.tainted_of_all += weight;
            return;
        };
        let sum = self.tainted.entry(owner.clone()).or_default();
        *sum += weight;
        if *sum == 0 {
            self.tainted.remove(&owner);
        }
    }

    /// Its rows are in no answer.
    pub fn forget(&mut self, owner: &Key) {
        self.tainted.remove(owner);
    }

    pub fn tainted_rows(&self) -> u64 {
        self.tainted.values().chain([&self.tainted_of_all]).map(|sum| sum.unsigned_abs()).sum()
    }

    pub fn doubts(&self, view: &str, partition: PartitionId, partitions: u16) -> impl Iterator<Item = Doubt> + use<> {
        // Each partition says it, so that it comes with the very batch in which a row loses its owner.
        let of_totals =
            (self.without_owner != 0).then(|| Doubt::new(DoubtCode::ViewRowsWithoutOwner, view).only_of_totals());
        self.uncomputable(view, partition, partitions).into_iter().chain(of_totals)
    }

    fn uncomputable(&self, view: &str, partition: PartitionId, partitions: u16) -> Option<Doubt> {
        let doubt = || Doubt::new(DoubtCode::ViewUncomputable, view);
        if self.tainted_of_all != 0 {
            return Some(doubt());
        }
        let owners: Vec<&Key> = self.tainted.keys().filter(|key| key.partition(partitions) == partition).collect();
        (!owners.is_empty()).then(|| doubt().only_of(owners))
    }
}
