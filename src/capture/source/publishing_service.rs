//! Publishes a source's batches to mq, many at a time, and retries each until mq has it.
//!
//! Invariant: the number and bytes of batches in flight are bounded. Batches are handed to mq in their order. A failed
//! one is published again until mq acknowledges it; mq may then hold its span twice, and it counts once. A gate's
//! answer is no acknowledgement.

use std::sync::Arc;

use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_model::position::Span;
use holdfast_rpc::message::DirectGates;
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_tiers::mq::{Mq, Offset};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::delivery_service::{Delivery, DirectPath, MemoryPermit, MqHealth};
use crate::rows::batch_cutter::OutgoingBatch;
use crate::settings::Settings;

/// A batch that mq has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AckedBatch {
    pub table: usize,
    pub partition: PartitionId,
    pub span: Span,
    pub offset: Offset,
}

/// The batches of one source in flight. Dropping it abandons those that mq does not have.
pub struct BatchPublisher {
    settings: Arc<Settings>,
    slots: Arc<Semaphore>,
    memory: ByteBudget,
    mq_health: Arc<MqHealth>,
    /// The way to gates while mq is down, if the source has one.
    direct_path: Option<DirectPath>,
    /// `None`: a gate has the batch, and memory had no room to keep it for mq.
    in_flight: JoinSet<Option<AckedBatch>>,
    must_reread: bool,
}

impl BatchPublisher {
    pub fn new(mq: Arc<dyn Mq>, settings: Arc<Settings>) -> Self {
        Self {
            slots: Arc::new(Semaphore::new(settings.in_flight.max(1))),
            memory: ByteBudget::new(settings.in_flight_bytes.bytes()),
            mq_health: Arc::new(MqHealth::new(mq)),
            direct_path: None,
            in_flight: JoinSet::new(),
            must_reread: false,
            settings,
        }
    }

    /// Sends batches to these gates while mq refuses them.
    pub fn with_gates(self, gates: Arc<dyn DirectGates>) -> Self {
        let direct_path = Some(DirectPath::new(gates, self.settings.in_flight_bytes.bytes()));
        Self { direct_path, ..self }
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub fn is_mq_down(&self) -> bool {
        self.mq_health.is_down()
    }

    /// Do batches wait for `allow_direct_path`?
    pub fn wants_direct_path(&self) -> bool {
        self.is_mq_down() && self.direct_path.as_ref().is_some_and(|passage| !passage.is_allowed())
    }

    /// Opens the direct path. The checkpoint must record it first, so that the next owner knows that gates may have
    /// rows that mq lacks.
    pub fn allow_direct_path(&self) {
        if let Some(passage) = &self.direct_path {
            passage.allow(true);
        }
    }

    /// If mq has everything that gates were given, closes the direct path until it is allowed again. Returns whether mq
    /// has it all.
    pub fn close_direct_path_if_clean(&self) -> bool {
        self.direct_path.as_ref().is_none_or(DirectPath::close_if_clean)
    }

    /// Does mq lack batches that gates have and that are no longer in memory? Only reading the log again brings them to
    /// mq.
    pub fn must_reread(&self) -> bool {
        self.must_reread
    }

    /// Does memory hold batches that gates have and mq has not?
    pub fn is_retaining(&self) -> bool {
        self.direct_path.as_ref().is_some_and(DirectPath::is_retaining)
    }

    /// Waits for room, then publishes a batch.
    pub async fn publish(&mut self, outgoing: OutgoingBatch) {
        let permit = self.reserve(&outgoing.batch).await;
        self.send(outgoing, permit);
    }

    pub async fn publish_all(&mut self, batches: Vec<OutgoingBatch>) {
        for batch in batches {
            self.publish(batch).await;
        }
        // Collect acknowledgements; whoever needs them publishes one by one.
        while let Some(Some(_)) = futures::FutureExt::now_or_never(self.next_acked()) {}
    }

    /// Resolves when there is room for a batch. Cancel-safe.
    pub async fn reserve(&self, batch: &Batch) -> MemoryPermit {
        let closed = "neither slots nor memory are ever closed";
        let slot = self.slots.clone().acquire_owned().await.expect(closed);
        let memory = self.memory.reserve(batch.size()).await.expect(closed);
        MemoryPermit { _slot: Some(slot), memory }
    }

    /// Publishes a batch for which room is reserved.
    pub fn send(&mut self, outgoing: OutgoingBatch, permit: MemoryPermit) {
        let OutgoingBatch { table, partition, batch, changes } = outgoing;
        let delivery = Delivery {
            turn: self.direct_path.as_mut().map(|passage| passage.next_turn(partition)),
            mq_health: self.mq_health.clone(),
            backoff: self.settings.retry(),
            partition,
            batch,
            changes,
            memory: permit,
        };
        // Call it here and not in the task: the order of calls is the order in mq.
        let first = delivery.try_mq();
        let span = delivery.batch.header.span;
        self.in_flight.spawn(async move {
            let offset = delivery.run(first).await?;
            Some(AckedBatch { table, partition, span, offset })
        });
    }

    /// The next batch that mq acknowledges; `None` if none is in flight. Cancel-safe.
    pub async fn next_acked(&mut self) -> Option<AckedBatch> {
        loop {
            let acked = self.in_flight.join_next().await?;
            match acked.expect("publishing neither panics nor is aborted") {
                Some(acknowledged) => return Some(acknowledged),
                None => self.must_reread = true,
            }
        }
    }

    /// Waits until mq has everything.
    pub async fn drain(&mut self) {
        while self.next_acked().await.is_some() {}
    }
}

#[cfg(test)]
#[path = "publishing_service_tests.rs"]
mod tests;
