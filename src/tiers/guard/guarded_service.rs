//! The tiers' adapters behind their guards.
//!
//! Invariant: calls reach the adapter in the order in which they were made; probes change nothing in the tier and cost it
//! little.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::batch::Batch;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{PartitionId, Tip};

use super::guard_service::{Probe, Prober, TierGuard};
use crate::cache::{AnswerCache, AnswerChanges, AnswerId, EncodedAnswers};
use crate::cold::{Cold, ColdQuery, ColdRead, PartitionFiles};
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::mq::{Mq, MqRead, Offset};
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

/// An adapter behind its guard.
pub struct Guarded<T: ?Sized> {
    adapter: Arc<T>,
    guard: Arc<TierGuard>,
    /// `None`: this process does not use the tier, so it need not know the tier's condition.
    _prober: Option<Prober>,
}

/// The number of partitions that are probed in turn; `None`: the tier is not probed.
pub type ProbeScope = Option<u16>;

impl<T: ?Sized> Guarded<T> {
    fn new(adapter: &Arc<T>, guard: &Arc<TierGuard>, scope: ProbeScope, probe: Probe) -> Self {
        let prober = scope.map(|partitions| guard.start_probing(partitions, probe));
        Self { adapter: adapter.clone(), guard: guard.clone(), _prober: prober }
    }
}

pub fn mq(adapter: &Arc<dyn Mq>, guard: &Arc<TierGuard>, scope: ProbeScope) -> Arc<dyn Mq> {
    let mq = adapter.clone();
    // Reads beyond the end of any log, where there is nothing.
    let probe: Probe = Arc::new(move |partition| {
        let mq = mq.clone();
        async move { mq.read(partition, Offset::MAX, 0).await.map(drop) }.boxed()
    });
    Arc::new(Guarded::new(adapter, guard, scope, probe))
}

pub fn kv(adapter: &Arc<dyn Kv>, guard: &Arc<TierGuard>, scope: ProbeScope) -> Arc<dyn Kv> {
    let kv = adapter.clone();
    // Asks for what follows a chunk that no chain has.
    let probe: Probe = Arc::new(move |partition| {
        let kv = kv.clone();
        async move { kv.chunks(partition, Tip::new(u64::MAX, u64::MAX), 0).await.map(drop) }.boxed()
    });
    Arc::new(Guarded::new(adapter, guard, scope, probe))
}

/// `table`: any one that exists. The probe is a read, not `Sink::head`, at which adapters may forget what they remember.
pub fn sink(adapter: &Arc<dyn Sink>, guard: &Arc<TierGuard>, scope: ProbeScope, table: MetricTableId) -> Arc<dyn Sink> {
    let sink = adapter.clone();
    let probe: Probe = Arc::new(move |partition| {
        let (sink, nothing) = (sink.clone(), SinkQuery::record_only(table));
        async move { sink.read(partition, nothing).await.map(drop) }.boxed()
    });
    Arc::new(Guarded::new(adapter, guard, scope, probe))
}

/// `guard`: the cache's, whose sink does the probing.
pub fn answers(adapter: &Arc<dyn AnswerCache>, guard: &Arc<TierGuard>) -> Arc<dyn AnswerCache> {
    Arc::new(Guarded { adapter: adapter.clone(), guard: guard.clone(), _prober: None })
}

pub fn cold(adapter: &Arc<dyn Cold>, guard: &Arc<TierGuard>, scope: ProbeScope) -> Arc<dyn Cold> {
    let cold = adapter.clone();
    // Asks for a file that is not there. A read of results needs a listing, which costs a bucket twelve times as much.
    let probe: Probe = Arc::new(move |partition| {
        let cold = cold.clone();
        async move { cold.file(partition, "probe".into()).await.map(drop) }.boxed()
    });
    Arc::new(Guarded::new(adapter, guard, scope, probe))
}

impl Mq for Guarded<dyn Mq> {
    /// Waits as long as the adapter does, even if the tier is refused meanwhile: the sender's next step depends on the outcome.
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        let call = match self.guard.admit() {
            Ok(call) => call,
            Err(_) if self.adapter.awaits_next_store() && self.guard.is_refused_for_failures() => {
                return self.adapter.publish(partition, batch);
            }
            Err(error) => return std::future::ready(Err(error)).boxed(),
        };
        let (published, guard) = (self.adapter.publish(partition, batch), self.guard.clone());
        async move {
            let outcome = published.await;
            guard.ended(call, &outcome);
            outcome
        }
        .boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        self.guard.call(|| self.adapter.read(partition, from, max_bytes))
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        self.guard.wait(|| self.adapter.wait_for_offset(partition, from))
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.trim(partition, before))
    }

    fn confirmed_ms(&self) -> i64 {
        self.adapter.confirmed_ms()
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.guard.returned(seen)
    }
}

impl Kv for Guarded<dyn Kv> {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.guard.call(|| self.adapter.head(partition))
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.guard.call(|| self.adapter.tip(partition))
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.append(partition, append))
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.guard.call(|| self.adapter.chunks(partition, after, max_bytes))
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.put_snapshot(partition, snapshot))
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.guard.call(|| self.adapter.snapshot(partition))
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.trim(partition, through, before_ms))
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.guard.returned(seen)
    }
}

impl Sink for Guarded<dyn Sink> {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.guard.call(|| self.adapter.head(partition))
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.write(partition, write))
    }

    /// Only queries read sinks, and they have other places to read from.
    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.guard.call_with_fallback(move || self.adapter.read(partition, query))
    }

    fn check_definitions(&self, catalog: Arc<Catalog>) -> BoxFuture<'_, Result<(), String>> {
        self.adapter.check_definitions(catalog)
    }

    fn renew(&self, partition: PartitionId, tip: Tip, as_of_ms: i64) -> bool {
        self.guard.is_in_use() && self.adapter.renew(partition, tip, as_of_ms)
    }

    fn partition_capacity(&self) -> Option<usize> {
        self.adapter.partition_capacity()
    }

    fn define(&self, catalog: &Catalog) {
        self.adapter.define(catalog);
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.guard.returned(seen)
    }
}

impl AnswerCache for Guarded<dyn AnswerCache> {
    fn answers(&self, partition: PartitionId, id: AnswerId) -> TierFuture<'_, Option<EncodedAnswers>> {
        self.guard.call_with_fallback(move || self.adapter.answers(partition, id))
    }

    fn answer_ids(&self, partition: PartitionId) -> TierFuture<'_, Vec<AnswerId>> {
        self.guard.call(|| self.adapter.answer_ids(partition))
    }

    fn change_answers(&self, partition: PartitionId, changes: AnswerChanges) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.change_answers(partition, changes))
    }
}

impl Guarded<dyn Cold> {
    /// They are read first, and outside of the guard: what they give says nothing of the store. Not in an operator's drill, which is
    /// to show the worst case.
    fn usable_copies(&self) -> Option<Arc<dyn Cold>> {
        self.adapter.copies().filter(|_| self.guard.is_in_use() || self.guard.is_refused_for_failures())
    }
}

impl Cold for Guarded<dyn Cold> {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.guard.call(|| self.adapter.head(partition))
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.guard.call(|| self.adapter.write(partition, write))
    }

    fn read(&self, partition: PartitionId, query: ColdQuery) -> TierFuture<'_, ColdRead> {
        async move {
            if let Some(copies) = self.usable_copies()
                && let Ok(read) = copies.read(partition, query.clone()).await
            {
                return Ok(read);
            }
            self.guard.call_with_fallback(|| self.adapter.read(partition, query)).await
        }
        .boxed()
    }

    fn file_or_copy(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        async move {
            if let Some(copies) = self.usable_copies()
                && let Ok(copy) = copies.file_or_copy(partition, name.clone()).await
            {
                return Ok(copy);
            }
            self.guard.call(|| self.adapter.file_or_copy(partition, name)).await
        }
        .boxed()
    }

    fn define(&self, catalog: &Catalog) {
        self.adapter.define(catalog);
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.guard.returned(seen)
    }
}

impl PartitionFiles for Guarded<dyn Cold> {
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()> {
        async move {
            let stored = self.guard.call(|| self.adapter.put_file(partition, name.clone(), bytes.clone())).await;
            if let (Err(TierError::Unavailable { .. }), Some(copies)) = (&stored, self.usable_copies()) {
                // It fails, too, and leaves a copy.
                let _ = copies.put_file(partition, name, bytes).await;
            }
            stored
        }
        .boxed()
    }

    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        self.guard.call(move || self.adapter.file(partition, name))
    }

    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        self.guard.call(move || self.adapter.file_part(partition, name, part))
    }

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        self.guard.call(move || self.adapter.remove_files(partition, names))
    }

    /// A new owner asks, which can do without.
    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        self.guard.call_with_fallback(move || self.adapter.files(partition, folder))
    }
}
