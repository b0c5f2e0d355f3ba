//! The memory that the results of all partitions of a process need together, and which metric stops if that is too much. Pure.
//!
//! Invariant: only the metric that needs the most is stopped, and only where it needs no less than on average (design I6).

use std::collections::BTreeMap;

use holdfast_model::block::MetricTableId;
use holdfast_model::id::{Epoch, PartitionId};

/// Bytes by metric, which its first table stands for.
pub type MetricSizes = BTreeMap<MetricTableId, usize>;

#[derive(Debug)]
pub struct ResultMemory {
    limit: usize,
    owners: BTreeMap<(PartitionId, Epoch), MetricSizes>,
    /// Of all owners. Each reports several times a second, and there may be a thousand.
    bytes: usize,
}

impl ResultMemory {
    pub fn new(limit: usize) -> Self {
        Self { limit, owners: BTreeMap::new(), bytes: 0 }
    }

    /// Gives the metric that this owner must stop.
    pub fn report(&mut self, owner: (PartitionId, Epoch), sizes: MetricSizes) -> Option<MetricTableId> {
        self.forget(owner);
        self.bytes += sizes.values().sum::<usize>();
        self.owners.insert(owner, sizes);
        if self.bytes <= self.limit {
            return None;
        }
        let mut sums: BTreeMap<MetricTableId, (usize, usize)> = BTreeMap::new();
        for (metric, bytes) in self.owners.values().flatten() {
            let (sum, owners) = sums.entry(*metric).or_default();
            (*sum, *owners) = (*sum + bytes, *owners + 1);
        }
        let (largest, (sum, owners)) = sums.into_iter().max_by_key(|(_, (sum, _))| *sum)?;
        let own = self.owners.get_mut(&owner).filter(|own| own.get(&largest).is_some_and(|own| own * owners >= sum))?;
        self.bytes -= own.remove(&largest)?;
        Some(largest)
    }

    pub fn forget(&mut self, owner: (PartitionId, Epoch)) {
        self.bytes -= self.owners.remove(&owner).map_or(0, |sizes| sizes.values().sum());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_above_the_limit_the_largest_metric_stops_where_it_is_large() {
        let (small, large, mut memory) = (MetricTableId(1), MetricTableId(2), ResultMemory::new(100));
        let mut report =
            |partition, bytes| memory.report((PartitionId(partition), 1), [(small, 20), (large, bytes)].into());
        assert_eq!([report(0, 5), report(1, 55)], [None, None]);
        assert_eq!([report(0, 6), report(1, 55)], [None, Some(large)]);
        assert_eq!(report(0, 6), None, "there is room again");
    }
}
