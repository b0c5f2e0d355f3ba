//! The gates of this process: what their supervisor needs to know of them.
//!
//! Invariant: a partition has at most one gate here that accepts rows, and every request finds the one that is alive.

use std::sync::Arc;

use actix::{Addr, MailboxError};
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_rpc::message::{DirectAppend, PartitionOwners};
use holdfast_rpc::push_service::LocalPartition;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::{Metrics, PartitionLabel};
use holdfast_runtime::posted_report::PostedReport;
use holdfast_runtime::supervisor_service::{LocalTasks, PartitionTask, Supervision, Supervisor};
use holdfast_tiers::OwnerReads;
use holdfast_tiers::kv::Kv;
use holdfast_tiers::mq::Mq;

use super::gate_actor::{GateActor, GateParts, GateReport, ObserveGate, StopGate};
use super::idle_gates_service::{IdleGates, SharedProbes};
use super::ingest_service::GateLookup;
use crate::partition::load_shedder::{LoadShedder, SharedLoadShedder};
use crate::settings::Settings;

/// What all gates of a process work with.
#[derive(Clone)]
pub struct GatesParts {
    pub mq: Arc<dyn Mq>,
    pub kv: Arc<dyn Kv>,
    pub owners: Arc<dyn PartitionOwners>,
    pub receipts: Arc<dyn OwnerReads>,
    pub settings: Arc<Settings>,
    /// Shared by all gates.
    pub threads: u16,
    /// Between a gate's crash and its restart.
    pub restart: Backoff,
    pub clock: Clock,
    pub metrics: Metrics,
}

pub type LocalGates = LocalTasks<GateActor>;

pub fn lookup(gates: &LocalGates) -> GateLookup {
    let gates = gates.clone();
    Arc::new(move |partition| gates.find(partition))
}

/// The same for captures, whose batches mq refuses.
pub fn direct_appends(gates: &LocalGates) -> LocalPartition<DirectAppend> {
    let gates = gates.clone();
    Arc::new(move |partition| gates.find(partition).map(Addr::recipient))
}

/// The task of committing a partition's rows to kv.
pub struct GateTask {
    parts: GatesParts,
    shedding: SharedLoadShedder,
    idle: Arc<IdleGates>,
}

impl GateTask {
    pub fn supervise(parts: GatesParts, gates: LocalGates) -> Arc<Supervisor<Self>> {
        let shedding = LoadShedder::shared(parts.settings.shedding_limits());
        let supervision =
            Supervision { threads: parts.threads, restart: parts.restart, metrics: parts.metrics.clone() };
        let idle = Arc::<IdleGates>::default();
        let GatesParts { mq, owners, clock, .. } = parts.clone();
        let probes = SharedProbes { gates: Arc::downgrade(&idle), mq, owners, clock };
        tokio::spawn(probes.run(parts.settings.heartbeat.duration()));
        Supervisor::start(Self { parts, shedding, idle }, supervision, gates)
    }
}

impl PartitionTask for GateTask {
    type Actor = GateActor;
    type Report = GateReport;

    const NAME: &'static str = "gate";

    fn actor(&self, partition: PartitionId, epoch: Epoch, _thread: usize) -> GateActor {
        let GatesParts { mq, kv, owners, receipts, settings, clock, metrics, .. } = self.parts.clone();
        let shedding = self.shedding.clone();
        let idle = self.idle.clone();
        GateActor::new(GateParts {
            partition,
            epoch,
            mq,
            kv,
            owners,
            receipts,
            settings,
            shedding,
            idle,
            clock,
            metrics,
        })
    }

    fn stop(gate: Addr<GateActor>, is_replaced: bool) -> BoxFuture<'static, Result<(), MailboxError>> {
        gate.send(StopGate { is_replaced }).boxed()
    }

    fn observe(gate: Addr<GateActor>) -> BoxFuture<'static, Result<GateReport, MailboxError>> {
        gate.send(ObserveGate).boxed()
    }

    fn posted(gate: &GateActor) -> PostedReport<GateReport> {
        gate.posted.clone()
    }

    fn released(&self, partition: PartitionId) {
        // The partition's next owner exports its lag.
        self.parts.metrics.mq_lag_changes.remove(&PartitionLabel { partition: partition.0 });
    }
}

#[cfg(test)]
#[path = "gates_service_tests.rs"]
mod tests;
