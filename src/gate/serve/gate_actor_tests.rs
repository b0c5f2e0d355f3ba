//! The gate on memory tiers: what it acknowledges is in mq, and comes to kv.

use std::sync::Mutex;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_model::batch::{BatchHeader, BatchTime};
use holdfast_model::id::SourceId;
use holdfast_model::position::{Position, Span};
use holdfast_model::token::RowPlace;
use holdfast_rpc::message::PushChunk;
use holdfast_rpc::push_service::LocalOwners;
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_tiers::kv::ChunkRead;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::mq::memory::MemoryMq;
use tokio::time::{sleep, timeout};

use super::*;
use crate::parse::row_reader::tests::table;
use crate::partition::load_shedder::LoadShedder;

const HERE: PartitionId = PartitionId(0);

/// Stands for the partition's owner.
#[derive(Default)]
struct Owner {
    heard: Arc<Mutex<Heard>>,
}

#[derive(Default)]
struct Heard {
    rows: usize,
    idle: Option<CaughtUp>,
}

impl Actor for Owner {
    type Context = Context<Self>;
}

impl Handler<PushChunk> for Owner {
    type Result = ();

    fn handle(&mut self, push: PushChunk, _: &mut Context<Self>) {
        self.heard.lock().expect("no panic while it was held").rows += push.chunk.rows();
    }
}

impl Handler<CaughtUp> for Owner {
    type Result = ();

    fn handle(&mut self, idle: CaughtUp, _: &mut Context<Self>) {
        self.heard.lock().expect("no panic while it was held").idle = Some(idle);
    }
}

/// Cold storage has four batches.
impl Handler<LimitTrim> for Owner {
    type Result = Offset;

    fn handle(&mut self, request: LimitTrim, _: &mut Context<Self>) -> Offset {
        request.wanted.min(4)
    }
}

struct Stage {
    mq: Arc<MemoryMq>,
    kv: Arc<MemoryKv>,
    heard: Arc<Mutex<Heard>>,
    parts: GateParts,
}

impl Stage {
    fn new() -> Self {
        let (mq, kv) = (Arc::new(MemoryMq::new(1)), Arc::new(MemoryKv::new(1)));
        let heard = Arc::<Mutex<Heard>>::default();
        let owner = Owner { heard: heard.clone() }.start();
        let trims = owner.clone().recipient();
        let (push, idle) = (owner.clone().recipient(), owner.recipient());
        let parts = GateParts {
            partition: HERE,
            epoch: 1,
            mq: mq.clone(),
            kv: kv.clone(),
            receipts: Arc::new(()),
            owners: Arc::new(LocalOwners {
                push: Arc::new(move |_| Some(push.clone())),
                trims: Arc::new(move |_| Some(trims.clone())),
                idle: Arc::new(move |_| Some(idle.clone())),
                renew: Arc::new(|_| false),
                budget: ByteBudget::new(1 << 20),
            }),
            settings: Arc::new(Settings::for_tests()),
            shedding: LoadShedder::shared(Settings::for_tests().shedding_limits()),
            idle: Arc::default(),
            clock: Clock::System,
            metrics: Metrics::default(),
        };
        Self { mq, kv, heard, parts }
    }

    fn start(&self, epoch: Epoch) -> Addr<GateActor> {
        GateActor::new(GateParts { epoch, ..self.parts.clone() }).start()
    }

    /// Rows of all chunks in kv.
    async fn kv_rows(&self) -> usize {
        match self.kv.chunks(HERE, Tip::default(), usize::MAX).await {
            Ok(ChunkRead::Next(chunks)) => chunks.iter().map(Chunk::rows).sum(),
            _ => 0,
        }
    }

    async fn until_kv_has(&self, rows: usize) {
        until(async || self.kv_rows().await == rows).await;
    }
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(Duration::from_secs(10), wait).await.expect("it happens in time");
}

fn offer(key: Option<&str>, rows: u32) -> IngestRequest {
    IngestRequest {
        table: table(),
        key: key.map(Into::into),
        body: Bytes::from_static(b"rows"),
        rows,
        weighted: false,
        replaces: false,
        hours: None,
    }
}

async fn send(gate: &Addr<GateActor>, offer: IngestRequest) -> Result<IngestAck, IngestError> {
    gate.send(offer).await.expect("the gate lives")
}

/// The acknowledgement of a request with the key `a`.
fn keyed(rows: u32, durability: Durability) -> IngestAck {
    IngestAck { rows, duplicate: false, durability, last: RowPlace::in_request("orders", "a", rows) }
}

async fn observe(gate: &Addr<GateActor>) -> GateReport {
    gate.send(ObserveGate).await.expect("the gate lives")
}

#[actix::test]
async fn offered_rows_come_to_kv_and_the_owner_who_then_hears_that_all_is_quiet() {
    let stage = Stage::new();
    let gate = stage.start(1);
    let before_ms = Clock::System.now_ms();
    let answers = join_all((1..=20).map(|rows| send(&gate, offer(None, rows)))).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(IngestAck { duplicate: false, .. }))), "{answers:?}");
    stage.until_kv_has(210).await;
    let report = observe(&gate).await;
    assert_eq!((report.counted.accepted_rows, report.counted.committed_rows, report.applied_sources), (210, 210, 2));
    let head = stage.kv.head(HERE).await.expect("kv is up");
    let source = SourceId::push("orders", 1);
    assert_eq!(head.applied.get(&source).expect("the source").high(), Position(210));
    until(async || {
        let heard = stage.heard.lock().expect("no panic while it was held");
        heard.rows == 210 && heard.idle.is_some_and(|idle| idle.tip == head.tip && idle.at_ms >= before_ms)
    })
    .await;
    assert_eq!((observe(&gate).await.state, observe(&gate).await.mq_lag_batches), ("drained", 0));
    assert!(stage.parts.metrics.encode().contains("changes_ingested_total{source=\"push\"} 210"));
}

#[actix::test]
async fn i3_a_keyed_request_counts_once_also_under_a_later_gate() {
    let stage = Stage::new();
    let first = stage.start(1);
    let answers = join_all([send(&first, offer(Some("a"), 5)), send(&first, offer(Some("a"), 5))]).await;
    assert_eq!(answers.iter().filter(|answer| matches!(answer, Ok(IngestAck { duplicate: true, .. }))).count(), 1);
    assert_eq!(send(&first, offer(Some("a"), 6)).await, Err(IngestError::KeyReused));
    stage.until_kv_has(5).await;
    let second = stage.start(2);
    until(async || observe(&second).await.state == "drained").await;
    assert_eq!(send(&second, offer(Some("a"), 5)).await, Ok(IngestAck { duplicate: true, ..keyed(5, Durability::Mq) }));
    assert_eq!(stage.kv_rows().await, 5);
}

#[actix::test]
async fn i2_i7_what_mq_does_not_take_is_in_kv_before_it_is_acknowledged_and_leaves_no_gap() {
    let stage = Stage::new();
    let gate = stage.start(1);
    send(&gate, offer(None, 3)).await.expect("mq is up");
    stage.mq.set_up(false);
    let last = RowPlace { source: SourceId::push("orders", 1), position: Position(7) };
    assert_eq!(send(&gate, offer(None, 4)).await, Ok(IngestAck { last, ..keyed(4, Durability::Kv) }));
    assert_eq!(send(&gate, offer(Some("a"), 4)).await, Ok(keyed(4, Durability::Kv)));
    assert_eq!(stage.kv_rows().await, 11);
    stage.mq.set_up(true);
    let by_mq = async || send(&gate, offer(None, 1)).await.is_ok_and(|taken| taken.durability == Durability::Mq);
    until(by_mq).await;
    let repeated = IngestAck { duplicate: true, ..keyed(4, Durability::Mq) };
    assert_eq!(send(&gate, offer(Some("a"), 4)).await, Ok(repeated));
    until(async || stage.kv.head(HERE).await.is_ok_and(|head| head.applied.is_gapless())).await;
}

#[actix::test]
async fn captured_batches_come_to_kv_and_their_sender_hears_of_it() {
    let stage = Stage::new();
    let gate = stage.start(1);
    stage.mq.set_up(false);
    let source = SourceId::Stream { name: "db/shop.orders".into(), incarnation: 1 };
    let header = BatchHeader {
        source: source.clone(),
        span: Span::new(Position(0), Position(9)),
        table: "orders".into(),
        schema: 1,
        rows: 3,
        weighted: true,
        positioned: true,
        time: BatchTime::watermark(5),
        hours: None,
    };
    let batch = Batch { header, body: Bytes::from_static(b"rows") };
    for _ in 0..2 {
        assert_eq!(
            gate.send(DirectAppend { partition: HERE, batch: batch.clone(), changes: 3 })
                .await
                .expect("the gate lives"),
            DirectAppendOutcome::Committed
        );
    }
    let head = stage.kv.head(HERE).await.expect("kv is up");
    assert_eq!((stage.kv_rows().await, head.applied.get(&source).expect("it is counted").high()), (3, Position(9)));
}

#[actix::test]
async fn i4_what_was_taken_while_kv_was_away_comes_to_kv_when_it_returns_or_went_back() {
    let stage = Stage::new();
    let gate = stage.start(1);
    send(&gate, offer(None, 1)).await.expect("mq is up");
    stage.until_kv_has(1).await;
    stage.kv.set_up(false);
    for _ in 0..10 {
        send(&gate, offer(None, 2)).await.expect("mq is up");
    }
    stage.kv.set_up(true);
    stage.until_kv_has(21).await;
    stage.kv.lose_last_writes(HERE, 1);
    assert!(stage.kv_rows().await < 21);
    stage.until_kv_has(21).await;
    let head = stage.kv.head(HERE).await.expect("kv is up");
    assert!(
        head.applied.get(&SourceId::push("orders", 1)).expect("the source").admit(Span::new(Position(0), Position(21)))
            == holdfast_model::applied::NewPart::None
    );
}

#[actix::test]
async fn i5_an_older_gate_is_fenced_and_takes_nothing_more() {
    let stage = Stage::new();
    let old = stage.start(1);
    send(&old, offer(None, 1)).await.expect("mq is up");
    stage.until_kv_has(1).await;
    let new = stage.start(2);
    send(&new, offer(None, 2)).await.expect("mq is up");
    stage.until_kv_has(3).await;
    until(async || observe(&old).await.state == "fenced").await;
    assert_eq!(send(&old, offer(None, 1)).await, Err(IngestError::Fenced));
    send(&new, offer(None, 4)).await.expect("mq is up");
    stage.until_kv_has(7).await;
}

#[actix::test]
async fn i6_a_backlog_in_mq_is_limited() {
    let mut stage = Stage::new();
    stage.parts.settings = Arc::new(Settings { backlog_batches: 3, ..Settings::for_tests() });
    stage.kv.set_up(false);
    let gate = stage.start(1);
    for _ in 0..3 {
        send(&gate, offer(None, 1)).await.expect("there is room");
    }
    assert_eq!(send(&gate, offer(None, 1)).await, Err(IngestError::Backlog { batches: 3 }));
    stage.kv.set_up(true);
    stage.until_kv_has(3).await;
    until(async || send(&gate, offer(None, 1)).await.is_ok()).await;
}

#[actix::test]
async fn i6_what_kv_has_had_for_long_enough_is_trimmed_from_mq() {
    let mut stage = Stage::new();
    let keep = holdfast_model::units::Millis(40);
    stage.parts.settings = Arc::new(Settings { mq_keep: keep, ..Settings::for_tests() });
    let gate = stage.start(1);
    for _ in 0..5 {
        send(&gate, offer(None, 1)).await.expect("mq is up");
    }
    until(async || stage.mq.read(HERE, 0, 1).await.is_ok_and(|read| read.low == 4)).await;
    send(&gate, offer(None, 1)).await.expect("mq is up");
    stage.until_kv_has(6).await;
}
