//! The KV tier of another process.
//!
//! Invariant: a call returns what kv returned there, or `Unavailable`. Appends are chained and snapshots of one client are
//! numbered, so a request that arrives late changes nothing.

use std::sync::Arc;

use futures::FutureExt;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_net::envelope::Message;

use super::client::RemoteStore;
use super::request::TierCall;
use crate::TierFuture;
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};

const TIER: &str = "kv";

pub struct RemoteKv {
    store: Arc<RemoteStore>,
}

impl RemoteKv {
    pub fn new(store: &Arc<RemoteStore>) -> Self {
        Self { store: store.clone() }
    }
}

impl Kv for RemoteKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.store.call(TIER, partition, TierCall::KvHead, Vec::new()).boxed()
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.store.call(TIER, partition, TierCall::KvTip, Vec::new()).boxed()
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        let mut rows = Vec::with_capacity(append.chunk.batches.len());
        let call = TierCall::KvAppend(append.split(&mut rows));
        self.store.call(TIER, partition, call, rows).boxed()
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        let call = TierCall::KvChunks { after, max_bytes: max_bytes as u64 };
        self.store.call(TIER, partition, call, Vec::new()).boxed()
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        let Snapshot { epoch, state } = snapshot;
        let (instance, number) = (self.store.instance(), self.store.next_write());
        let call = TierCall::KvPutSnapshot { epoch, bytes: state.len() as u64, instance, number };
        self.store.call(TIER, partition, call, vec![state]).boxed()
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.store.call(TIER, partition, TierCall::KvSnapshot, Vec::new()).boxed()
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.store.call(TIER, partition, TierCall::KvTrim { through, before_ms }, Vec::new()).boxed()
    }
}
