//! Passes gates' watermarks on to the cache for the idle partitions of a process, without waking their owners.
//!
//! Invariant: it is a shortcut. Whatever does not fit a partition's rest goes to the owner, and an owner takes its watermark back
//! before it does anything else.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use holdfast_model::id::PartitionId;
use holdfast_net::control::Directory;
use holdfast_net::peers::DirectoryWatch;
use holdfast_rpc::message::CaughtUp;
use holdfast_runtime::locks::lock;
use holdfast_tiers::Sink;

use crate::partition::rest::OwnerRest;

/// What one owner shares with `IdlePartitions`.
#[derive(Default)]
pub struct SharedRest(Mutex<RestState>);

#[derive(Default)]
struct RestState {
    /// With the directory of the owner's last step. A later one may have news for its record, such as a deleted key.
    posted: Option<(OwnerRest, Arc<Directory>)>,
    watermark_ms: Option<i64>,
}

impl SharedRest {
    pub fn post(&self, rest: OwnerRest, directory: Arc<Directory>) {
        lock(&self.0).posted = Some((rest, directory));
    }

    pub fn withdraw(&self) {
        lock(&self.0).posted = None;
    }

    /// The latest that the cache has got in the owner's place.
    pub fn take_watermark_ms(&self) -> Option<i64> {
        lock(&self.0).watermark_ms.take()
    }
}

#[derive(Default)]
pub struct IdlePartitions(Mutex<HashMap<PartitionId, Weak<SharedRest>>>);

impl IdlePartitions {
    /// For a new owner, in place of the former one's.
    pub fn register(&self, partition: PartitionId) -> Arc<SharedRest> {
        let rest = Arc::default();
        lock(&self.0).insert(partition, Arc::downgrade(&rest));
        rest
    }

    /// False: the owner must get this message.
    pub fn renew(&self, cache: &dyn Sink, directories: &DirectoryWatch, message: CaughtUp) -> bool {
        let CaughtUp { partition, tip, at_ms } = message;
        let Some(shared) = lock(&self.0).get(&partition).and_then(Weak::upgrade) else { return false };
        // Held until the cache has it, so that the owner's next record is not older.
        let mut state = lock(&shared.0);
        let is_renewed = state.posted.as_ref().is_some_and(|(rest, directory)| {
            Arc::ptr_eq(directory, &directories.borrow())
                && rest.as_of_ms(tip, at_ms).is_some_and(|as_of_ms| cache.renew(partition, rest.cache, as_of_ms))
        });
        state.watermark_ms = state.watermark_ms.max(is_renewed.then_some(at_ms));
        is_renewed
    }
}
