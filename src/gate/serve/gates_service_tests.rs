//! Gates that are assigned and taken away, on memory tiers.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::units::Millis;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::mq::memory::MemoryMq;

use super::*;
use crate::parse::row_reader::tests::table;
use crate::partition::events::{IngestError, IngestRequest};

const BACKOFF: Backoff = Backoff { first: Millis(2), most: Millis(20) };
const HERE: PartitionId = PartitionId(1);

struct Stage {
    mq: Arc<MemoryMq>,
    kv: Arc<MemoryKv>,
    gates: Arc<Supervisor<GateTask>>,
    local: LocalGates,
}

fn stage() -> Stage {
    let (mq, kv, local) = (Arc::new(MemoryMq::new(2)), Arc::new(MemoryKv::new(2)), LocalGates::default());
    let parts = GatesParts {
        mq: mq.clone(),
        kv: kv.clone(),
        owners: Arc::new(()),
        receipts: Arc::new(()),
        settings: Arc::new(Settings::for_tests()),
        threads: 2,
        restart: BACKOFF,
        clock: Clock::System,
        metrics: Metrics::default(),
    };
    Stage { mq, kv, gates: GateTask::supervise(parts, local.clone()), local }
}

fn offer(rows: u32) -> IngestRequest {
    IngestRequest {
        table: table(),
        key: None,
        body: Bytes::from_static(b"rows"),
        rows,
        weighted: false,
        replaces: false,
        hours: None,
    }
}

impl Stage {
    fn assign(&self, epoch: Epoch) {
        self.gates.assign(HERE, ActorEpoch::from_number(epoch));
    }

    fn unassign(&self, epoch: Epoch) -> BoxFuture<'static, ()> {
        self.gates.unassign(HERE, ActorEpoch::from_number(epoch), false)
    }

    fn gate(&self) -> Addr<GateActor> {
        self.local.find(HERE).expect("it lives")
    }

    async fn kv_offset(&self) -> u64 {
        self.kv.head(HERE).await.expect("kv is up").offset
    }

    async fn mq_end(&self) -> u64 {
        self.mq.read(HERE, 0, 1).await.expect("mq is up").end
    }
}

#[actix::test]
async fn a_gate_that_is_handed_over_answers_what_it_took_and_takes_nothing_more() {
    let stage = stage();
    stage.assign(1_000_000);
    let gate = stage.gate();
    let offers = join_all((1..=20).map(|rows| gate.send(offer(rows))));
    let (answers, ()) = futures::join!(offers, stage.unassign(1_000_000));
    let answers: Vec<_> = answers.into_iter().map(|answer| answer.expect("it answers before it ends")).collect();
    let taken = answers.iter().filter(|answer| answer.is_ok()).count();
    assert!(answers.iter().all(|answer| answer.is_ok() || *answer == Err(IngestError::Draining)), "{answers:?}");
    assert_eq!(stage.mq_end().await, taken as u64, "what was answered is in mq, and nothing else");
    assert!(stage.local.find(HERE).is_none());
    let late = gate.send(offer(1)).await;
    assert!(!matches!(late, Ok(Ok(_))), "{late:?}");
    // The next gate continues from there.

    stage.assign(2_000_000);
    stage.gate().send(offer(7)).await.expect("it lives").expect("mq is up");
    while stage.kv_offset().await < taken as u64 + 1 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let head = stage.kv.head(HERE).await.expect("kv is up");
    assert!(head.tip.epoch == 2_000_000 && head.applied.is_gapless());
}

#[actix::test]
async fn a_gate_waits_for_mq_before_it_ends_and_refuses_in_the_meantime() {
    let stage = stage();
    stage.assign(1_000_000);
    stage.kv.set_up(false);
    let gate = stage.gate();
    gate.send(offer(1)).await.expect("it lives").expect("mq is up");
    gate.send(StopGate { is_replaced: false }).await.expect("kv's failure holds up nobody: mq has all");
    while gate.connected() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(stage.mq_end().await, 1);
}

#[actix::test]
async fn only_the_gate_of_the_epoch_that_is_named_is_taken_away() {
    let stage = stage();
    stage.assign(1_000_000);
    let first = stage.gate();
    stage.assign(2_000_000);
    stage.unassign(1_000_000).await;
    stage.gate().send(offer(1)).await.expect("it lives").expect("the later one is left alone");
    while first.connected() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let report = stage.gates.observe().await;
    assert_eq!(report.running.iter().map(|gate| (gate.partition, gate.epoch)).collect::<Vec<_>>(), [(HERE, 2_000_000)]);
    stage.gates.stop().await;
    assert!(stage.local.find(HERE).is_none());
}

#[actix::test]
async fn a_gate_at_rest_is_observed_without_a_message_and_never_as_it_was_earlier() {
    let stage = stage();
    stage.assign(1_000_000);
    for rows in 1..=3 {
        let rests = async {
            while stage.gates.observe().now_or_never().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), rests).await.expect("it posts its report");
        stage.gate().send(offer(1)).await.expect("it lives").expect("mq is up");
        assert!(stage.gates.observe().await.running.iter().all(|report| report.counted.accepted_rows == rows));
    }
}
