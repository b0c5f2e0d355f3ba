//! Tells results that are older than the deletion of a key which they may have. Fallbacks and recent reads can be that old. Pure.
//!
//! Invariant: a query that names only other keys is not concerned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use holdfast_model::id::{Key, PartitionId};

use crate::quality::PartitionEvidence;

/// The partition keys that operators have deleted so far.
pub type DeletedKeys = Arc<dyn Fn() -> Arc<BTreeSet<Key>> + Send + Sync>;

/// It knows of none until it follows them.
#[derive(Default)]
pub struct KnownDeletions(OnceLock<FollowedKeys>);

struct FollowedKeys {
    deleted: DeletedKeys,
    partitions: u16,
}

/// For each partition, how many deleted keys its records must count.
#[derive(Default)]
pub struct DueDeletions(BTreeMap<PartitionId, u32>);

impl KnownDeletions {
    pub fn follow(&self, deleted: DeletedKeys, partitions: u16) {
        self.0.get_or_init(|| FollowedKeys { deleted, partitions });
    }

    /// `keys`: those that a query reads; `None` for all.
    pub fn due_for(&self, keys: Option<&[Key]>) -> DueDeletions {
        let mut due = DueDeletions::default();
        let Some(FollowedKeys { deleted, partitions }) = self.0.get() else { return due };
        let deleted = deleted();
        if keys.is_none_or(|keys| keys.iter().any(|key| deleted.contains(key))) {
            deleted.iter().for_each(|key| *due.0.entry(key.partition(*partitions)).or_default() += 1);
        }
        due
    }
}

impl DueDeletions {
    pub fn are_lacking_in(&self, evidence: &PartitionEvidence) -> bool {
        let record = evidence.record.as_ref().filter(|record| record.cluster_version.has_sections());
        record.zip(self.0.get(&evidence.partition)).is_some_and(|(record, due)| record.deleted_keys < *due)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::format::version::ClusterVersion;
    use holdfast_model::quality::Record;

    use super::*;

    #[test]
    fn i1_results_from_before_a_deletion_are_known_to_queries_that_may_read_its_key() {
        let known = KnownDeletions::default();
        known.follow(Arc::new(|| Arc::new([Key::int(7), Key::int(8)].into())), 1);
        let lacks = |keys: Option<&[Key]>, deleted_keys| {
            let record = Record { deleted_keys, cluster_version: ClusterVersion::SECTIONS, ..Record::default() };
            let evidence = PartitionEvidence {
                partition: PartitionId(0),
                served_by: None,
                record: Some(record.into()),
                caveat: None,
            };
            known.due_for(keys).are_lacking_in(&evidence)
        };
        assert!(lacks(None, 1) && lacks(Some(&[Key::int(1), Key::int(8)]), 1));
        assert!(!lacks(None, 2) && !lacks(Some(&[Key::int(1)]), 0));
    }
}
