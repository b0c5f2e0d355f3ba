//! Counts the rows that a view leaves out: those that it cannot compute, those without an owner, and those that its metrics
//! lack for want of a time. Pure.
//!
//! Invariant: the counts are sums of weights, so they end with the rows that cause them. Each kind has at most one for each owner.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Int64Type;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, PartitionId};
use serde::{Deserialize, Serialize};

/// Rows without a time are common, and each batch repeats its doubts. With more owners in a partition, the doubt is about all.
const MOST_UNTIMED_OWNERS: usize = 64;

type OwnerCounts = BTreeMap<Key, i64>;

/// `None`: it is null.
fn owner_of(owners: &ArrayRef, row: usize) -> Option<Key> {
    owners.is_valid(row).then(|| match owners.as_primitive_opt::<Int64Type>() {
        Some(ints) => Key::int(ints.value(row)),
        None => Key::text(owners.as_string::<i32>().value(row)),
    })
}

fn count(counts: &mut OwnerCounts, owner: Key, weight: i64) {
    let sum = counts.entry(owner.clone()).or_default();
    *sum += weight;
    if *sum == 0 {
        counts.remove(&owner);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOutRows {
    tainted: OwnerCounts,
    /// They may be anybody's.
    tainted_of_all: i64,
    pub without_owner: i64,
    without_time: BTreeMap<PartitionId, OwnerCounts>,
    /// Why a row has failed last.
    pub failure: Option<String>,
}

impl LeftOutRows {
    /// `owners`: the batch's column that says whose rows they are, if it has one.
    pub fn add_tainted(&mut self, owners: Option<&ArrayRef>, row: usize, weight: i64) {
        match owners.and_then(|owners| owner_of(owners, row)) {
            Some(owner) => count(&mut self.tainted, owner, weight),
            None => self.tainted_of_all += weight,
        }
    }

    pub fn add_without_time(&mut self, owners: &ArrayRef, row: usize, weight: i64, partitions: u16) {
        let Some(owner) = owner_of(owners, row) else { return };
        let partition = owner.partition(partitions);
        let counts = self.without_time.entry(partition).or_default();
        count(counts, owner, weight);
        if counts.is_empty() {
            self.without_time.remove(&partition);
        }
    }

    /// Its rows are in no answer.
    pub fn forget(&mut self, owner: &Key) {
        self.tainted.remove(owner);
        self.without_time.retain(|_, counts| {
            counts.remove(owner);
            !counts.is_empty()
        });
    }

    pub fn tainted_rows(&self) -> u64 {
        self.tainted.values().chain([&self.tainted_of_all]).map(|sum| sum.unsigned_abs()).sum()
    }

    pub fn doubts(&self, view: &str, partition: PartitionId, partitions: u16) -> impl Iterator<Item = Doubt> + use<> {
        // Each partition says it, so that it comes with the very batch in which a row loses its owner.
        let of_totals =
            (self.without_owner != 0).then(|| Doubt::new(DoubtCode::ViewRowsWithoutOwner, view).only_of_totals());
        let of_all_days = self.without_time.get(&partition).map(|counts| {
            let doubt = Doubt::new(DoubtCode::ViewRowsWithoutTime, view);
            if counts.len() <= MOST_UNTIMED_OWNERS { doubt.only_of(counts.keys()) } else { doubt }
        });
        self.uncomputable(view, partition, partitions).into_iter().chain(of_totals).chain(of_all_days)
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
