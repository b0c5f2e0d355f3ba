//! A sink in another process: hot or cache.
//!
//! Invariant: a read is one request, so its record and blocks are of one moment. A write is refused or done as a whole, and
//! it is chained, so one that arrives late does no harm.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use holdfast_model::id::PartitionId;
use holdfast_net::envelope::Message;

use super::client::RemoteStore;
use super::request::TierCall;
use crate::cache::{AnswerCache, AnswerChanges, AnswerId, EncodedAnswers};
use crate::{Sink, SinkHead, SinkName, SinkQuery, SinkRead, SinkWrite, TierFuture};

pub struct RemoteSink {
    store: Arc<RemoteStore>,
    name: SinkName,
    tier: &'static str,
}

impl RemoteSink {
    pub fn hot(store: &Arc<RemoteStore>) -> Self {
        Self { store: store.clone(), name: SinkName::Hot, tier: "hot" }
    }

    pub fn cache(store: &Arc<RemoteStore>) -> Self {
        Self { store: store.clone(), name: SinkName::Cache, tier: "cache" }
    }
}

impl Sink for RemoteSink {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.store.call(self.tier, partition, TierCall::SinkHead(self.name), Vec::new()).boxed()
    }

    fn write(&self, partition: PartitionId, mut write: SinkWrite) -> TierFuture<'_, ()> {
        let mut rows = Vec::with_capacity(write.blocks.len());
        let patches = std::mem::take(&mut write.patches);
        let call = match patches.is_empty() {
            true => TierCall::SinkWrite(self.name, write.split(&mut rows)),
            false => TierCall::SinkPatch(self.name, write.split(&mut rows), patches),
        };
        self.store.call(self.tier, partition, call, rows).boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.store.call(self.tier, partition, TierCall::SinkRead(self.name, query), Vec::new()).boxed()
    }
}

impl AnswerCache for RemoteSink {
    fn answers(&self, partition: PartitionId, id: AnswerId) -> TierFuture<'_, Option<EncodedAnswers>> {
        let found = self.store.call::<Option<Bytes>>(self.tier, partition, TierCall::Answers(id), Vec::new());
        found.map_ok(|found| found.map(EncodedAnswers)).boxed()
    }

    fn answer_ids(&self, partition: PartitionId) -> TierFuture<'_, Vec<AnswerId>> {
        self.store.call(self.tier, partition, TierCall::AnswerIds, Vec::new()).boxed()
    }

    fn change_answers(&self, partition: PartitionId, changes: AnswerChanges) -> TierFuture<'_, ()> {
        self.store.call(self.tier, partition, TierCall::ChangeAnswers(changes), Vec::new()).boxed()
    }
}
