//! Gives the gates of a process that have just had rows one watermark, from one timer. That keeps answers fresh between the rows of a
//! light load, and wakes no gate that has nothing else to do.
//!
//! Invariant: the time is taken before any gate's rest is looked at, and mq is read after that. So a watermark says what the gate's own
//! probe would have said (design I1).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use actix::{Message, WeakRecipient};
use futures::future::join_all;
use holdfast_model::id::PartitionId;
use holdfast_rpc::message::{CaughtUp, PartitionOwners};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::mq::Mq;
use tokio::time::sleep;

use crate::partition::committer::idle::GateRest;

/// After pushed rows, mq is probed so many times a heartbeat, and so many times in all.
const PROBES_PER_HEARTBEAT: u32 = 5;
const PROBES_AFTER_ROWS: u32 = 50;

/// Has a gate probe mq itself, or do first what else is due.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct ProbeNow;

/// A gate empties it before each step.
pub type PostedRest = Arc<Mutex<Option<GateRest>>>;

#[derive(Clone)]
struct RecentGate {
    gate: WeakRecipient<ProbeNow>,
    rest: PostedRest,
    probes_left: u32,
}

#[derive(Default)]
pub struct IdleGates(Mutex<BTreeMap<PartitionId, RecentGate>>);

impl IdleGates {
    pub fn had_rows(&self, partition: PartitionId, gate: WeakRecipient<ProbeNow>, rest: PostedRest) {
        lock(&self.0).insert(partition, RecentGate { gate, rest, probes_left: PROBES_AFTER_ROWS });
    }

    fn next_round(&self) -> Vec<(PartitionId, RecentGate)> {
        let mut gates = lock(&self.0);
        gates.retain(|_, gate| gate.probes_left > 0);
        gates.values_mut().for_each(|gate| gate.probes_left -= 1);
        gates.iter().map(|(partition, gate)| (*partition, gate.clone())).collect()
    }
}

pub struct SharedProbes {
    pub gates: Weak<IdleGates>,
    pub mq: Arc<dyn Mq>,
    pub owners: Arc<dyn PartitionOwners>,
    pub clock: Clock,
}

impl SharedProbes {
    /// Ends once the gates are gone.
    pub async fn run(self, heartbeat: Duration) {
        let mut last_ms = i64::MIN;
        while let Some(round) = self.gates.upgrade().map(|gates| gates.next_round()) {
            let at_ms = self.clock.now_ms().min(self.mq.confirmed_ms());
            // A log in a bucket is confirmed less often, and the same watermark again is no news.
            if std::mem::replace(&mut last_ms, at_ms) != at_ms {
                join_all(round.into_iter().map(|(partition, gate)| self.probe(partition, gate, at_ms))).await;
            }
            sleep(heartbeat / PROBES_PER_HEARTBEAT).await;
        }
    }

    async fn probe(&self, partition: PartitionId, gate: RecentGate, at_ms: i64) {
        let rest = lock(&gate.rest).filter(|rest| self.clock.now_ms() < rest.until_ms);
        if let Some(GateRest { tip, offset, .. }) = rest
            && let Ok(read) = self.mq.read(partition, offset, 1).await
            && read.batches.is_empty()
            && read.end == offset
        {
            self.owners.caught_up(CaughtUp { partition, tip, at_ms });
        } else if let Some(gate) = gate.gate.upgrade() {
            // A gate with a full mailbox is not idle.
            let _ = gate.try_send(ProbeNow);
        }
    }
}

#[cfg(test)]
mod tests {
    use actix::{Actor, Context, Handler};
    use futures::future::BoxFuture;
    use holdfast_model::batch::{Batch, Chunk};
    use holdfast_model::id::{SourceId, Tip};
    use holdfast_model::position::{Position, Span};
    use holdfast_rpc::message::LimitTrim;
    use holdfast_tiers::mq::Offset;
    use holdfast_tiers::mq::memory::MemoryMq;

    use super::*;

    const HERE: PartitionId = PartitionId(0);

    #[derive(Default)]
    struct Owner(Mutex<Vec<i64>>);

    impl PartitionOwners for Owner {
        fn push(&self, _: PartitionId, _: Chunk) -> bool {
            true
        }

        fn caught_up(&self, message: CaughtUp) {
            lock(&self.0).push(message.at_ms);
        }

        fn limit_trim(&self, _: LimitTrim) -> BoxFuture<'_, Offset> {
            Box::pin(async { 0 })
        }
    }

    struct Gate(Arc<Mutex<u32>>);

    impl Actor for Gate {
        type Context = Context<Self>;
    }

    impl Handler<ProbeNow> for Gate {
        type Result = ();

        fn handle(&mut self, _: ProbeNow, _: &mut Context<Self>) {
            *lock(&self.0) += 1;
        }
    }

    #[actix::test]
    async fn i1_only_a_resting_gate_with_a_checked_head_and_nothing_in_mq_is_spoken_for() {
        let mq = Arc::new(MemoryMq::new(1));
        let owner = Arc::new(Owner::default());
        let wakes = Arc::default();
        let gate = Gate(Arc::clone(&wakes)).start();
        let probes = SharedProbes { gates: Weak::new(), mq: mq.clone(), owners: owner.clone(), clock: Clock::System };
        let probe = |at_ms, rest| {
            let rest = Arc::new(Mutex::new(rest));
            probes.probe(HERE, RecentGate { gate: gate.downgrade().recipient(), rest, probes_left: 1 }, at_ms)
        };
        let rest = GateRest { tip: Tip::new(1, 1), offset: 0, until_ms: i64::MAX };
        probe(1, Some(rest)).await;
        probe(2, None).await;
        probe(3, Some(GateRest { until_ms: 1, ..rest })).await;
        probe(4, Some(GateRest { offset: 1, ..rest })).await;
        let batch = Batch::without_rows(SourceId::push("orders", 1), Span::new(Position(0), Position(1)), 0.into());
        mq.publish(HERE, batch).await.expect("it works");
        probe(5, Some(rest)).await;
        gate.send(ProbeNow).await.expect("it runs");
        assert_eq!((lock(&owner.0).clone(), *lock(&wakes) - 1), (vec![1], 4));
    }
}
