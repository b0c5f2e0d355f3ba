//! Rows offered from one node to gates of others, which move, die and are out of reach.

use std::sync::OnceLock;

use actix::Actor;
use bytes::Bytes;
use holdfast_model::catalog::Catalog;
use holdfast_model::position::Position;
use holdfast_model::schema::TableConfig;
use holdfast_model::task::{Assignment, NodeName, NodeProfile, NodeStanding};
use holdfast_model::token::RowPlace;
use holdfast_model::window::Calendar;
use holdfast_net::control::Directory;
use holdfast_net::link::{Fingerprint, Identity, Listening, Net, Peer};
use holdfast_net::memory::MemoryNet;
use holdfast_net::peers::Peers;
use holdfast_net::service::Services;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::mq::memory::MemoryMq;
use tokio::sync::watch;

use super::super::gate_actor::GateParts;
use super::*;
use crate::partition::events::{Durability, IngestError};
use crate::partition::load_shedder::LoadShedder;
use crate::settings::Settings;

const HERE: PartitionId = PartitionId(0);

fn catalog(columns: &str) -> Arc<Catalog> {
    let table: TableConfig = toml::from_str(&format!(
        r#"
        name = "orders"
        key = ["order_id"]
        partition_by = "merchant_id"
        time = "paid_at"
        columns = {{ order_id = "int", merchant_id = "int", {columns} paid_at = "timestamp" }}
        "#
    ))
    .expect("a table");
    Arc::new(Catalog::new(&[table], &[], Calendar::utc()).expect("a catalog"))
}

fn identity(name: &str) -> Identity {
    let me = Peer { name: name.into(), roles: Vec::new(), addresses: Vec::new(), boot: 1 };
    Identity {
        cluster: "shop".into(),
        secret: b"secret".to_vec(),
        accepted_secret: None,
        shared_settings: Fingerprint::default(),
        me,
    }
}

fn directory(version: u64, owner: Option<&str>) -> Arc<Directory> {
    let node = |name: &str| {
        let (listen, roles) = (Some(format!("{name}:1")), Default::default());
        let name = NodeName::new(name);
        (NodeProfile { name, boot: 1, roles, listen, http: None, host: None, weight: 100 }, NodeStanding::Alive)
    };
    let assignment = Assignment { owner: owner.map(NodeName::new), standby: None, epoch: version };
    let tasks = vec![(Task::Gate(HERE), assignment)];
    Arc::new(Directory { version, nodes: ["a", "b", "c"].map(node).into(), tasks, ..Directory::default() })
}

/// Node a takes rows in; b has the partition's gate, and c gets it later.
struct Stage {
    net: MemoryNet,
    mq: Arc<MemoryMq>,
    offers: IngestRouter,
    directories: watch::Sender<Arc<Directory>>,
    peers: Arc<Peers>,
    gates: [Arc<OnceLock<Addr<GateActor>>>; 2],
    parts: GateParts,
    _nodes: Vec<(Arc<dyn Net>, Listening)>,
}

async fn stage(publish_timeout: Millis) -> Stage {
    let (net, mq, kv) = (MemoryNet::default(), Arc::new(MemoryMq::new(1)), Arc::new(MemoryKv::new(1)));
    let parts = GateParts {
        partition: HERE,
        epoch: 2,
        mq: mq.clone(),
        kv,
        owners: Arc::new(()),
        receipts: Arc::new(()),
        settings: Arc::new(Settings::for_tests()),
        shedding: LoadShedder::shared(Settings::for_tests().shedding_limits()),
        idle: Arc::default(),
        clock: Clock::System,
        metrics: Metrics::default(),
    };
    let gates: [Arc<OnceLock<_>>; 2] = [Arc::new(GateActor::new(parts.clone()).start().into()), Arc::default()];
    let mut nodes = Vec::new();
    for (name, gate) in [("b", &gates[0]), ("c", &gates[1])] {
        let services = Arc::new(Services::default());
        let gate = gate.clone();
        let gates: GateLookup =
            Arc::new(move |partition| gate.get().filter(|gate| partition == HERE && gate.connected()).cloned());
        let service = handler(catalog("").into(), gates);
        services.set([(service::INGEST, service)].into());
        let node = net.node(identity(name), holdfast_net::settings::Settings::for_tests(), services);
        let listening = node.listen(&format!("{name}:1")).await.expect("free");
        nodes.push((node, listening));
    }
    let (directories, newest) = watch::channel(directory(1, Some("b")));
    let own = net.node(identity("a"), holdfast_net::settings::Settings::for_tests(), Arc::new(Services::default()));
    let peers = Peers::new(own, 8);
    let router = TaskRouter { me: NodeName::new("a"), directories: newest, peers: peers.clone() };
    let here: GateLookup = Arc::new(|_| None);
    let offers = IngestRouter::new(here, Some(RemoteGates { router, body_bytes: 4 << 20 }), publish_timeout);
    Stage { net, mq, offers, directories, peers, gates, parts, _nodes: nodes }
}

fn rows(key: Option<&str>, rows: u32) -> IngestRequest {
    let table = catalog("").table("orders").expect("it was just made").clone();
    let body = Bytes::from_static(b"rows");
    IngestRequest { table, key: key.map(Into::into), body, rows, weighted: false, replaces: false, hours: Some((1, 2)) }
}

impl Stage {
    /// Gives the partition to c, whose gate fences that of b.
    fn move_on(&self) {
        self.gates[1].get_or_init(|| GateActor::new(GateParts { epoch: 3, ..self.parts.clone() }).start());
        self.directories.send_replace(directory(2, Some("c")));
    }

    async fn batches(&self) -> Vec<holdfast_model::batch::Batch> {
        let read = self.mq.read(HERE, 0, usize::MAX).await.expect("mq is up");
        read.batches.into_iter().map(|(_, batch)| batch).filter(|batch| batch.header.rows > 0).collect()
    }
}

#[actix::test]
async fn rows_come_to_the_gate_of_another_node_as_they_were_taken_in() {
    let stage = stage(Millis(5_000)).await;
    let first = stage.offers.ingest(HERE, &rows(None, 3)).await.expect("it is taken");
    assert_eq!((first.rows, first.duplicate, first.durability), (3, false, Durability::Mq));
    assert_eq!(first.last.position, Position(3));
    for duplicate in [false, true] {
        let last = RowPlace::in_request("orders", "k", 4);
        let ack = IngestAck { rows: 4, duplicate, durability: Durability::Mq, last };
        assert_eq!(stage.offers.ingest(HERE, &rows(Some("k"), 4)).await, Ok(ack));
    }
    let refused = stage.offers.ingest(HERE, &rows(Some("k"), 5)).await;
    assert_eq!(refused, Err(IngestRpcError::Refused(IngestError::KeyReused)));
    let batches = stage.batches().await;
    assert_eq!(batches.iter().map(|batch| batch.header.rows).collect::<Vec<_>>(), [3, 4]);
    assert!(batches.iter().all(|batch| &batch.body[..] == b"rows" && batch.header.hours == Some((1, 2))));
}

#[actix::test]
async fn rows_follow_a_partition_that_moves() {
    let stage = stage(Millis(5_000)).await;
    let key = Some("moving");
    stage.offers.ingest(HERE, &rows(None, 1)).await.expect("b has it");
    let gate = stage.gates[0].get().expect("it was started");
    gate.send(super::super::gate_actor::StopGate { is_replaced: false }).await.expect("it lives");
    let first = rows(None, 2);
    let (unkeyed, keyed) = (stage.offers.ingest(HERE, &first), rows(key, 3));
    let moved = async {
        tokio::time::sleep(Duration::from_millis(60)).await;
        stage.move_on();
    };
    let (unkeyed, keyed, ()) = futures::join!(unkeyed, stage.offers.ingest(HERE, &keyed), moved);
    assert!(unkeyed.is_ok() && keyed.is_ok(), "{unkeyed:?} {keyed:?}");
    let mut counts: Vec<u32> = stage.batches().await.iter().map(|batch| batch.header.rows).collect();
    counts.sort_unstable();
    assert_eq!(counts, [1, 2, 3]);
}

#[actix::test]
async fn rows_that_are_in_the_mailbox_when_a_gate_ends_may_go_to_the_next_one() {
    let stage = stage(Millis(5_000)).await;
    let gate = stage.gates[0].get().expect("it was started").clone();
    gate.try_send(super::super::gate_actor::StopGate { is_replaced: true }).expect("there is room");
    let gates: GateLookup = Arc::new(move |_| Some(gate.clone()));
    // The second time, the gate has ended before.
    for _ in 0..2 {
        let failed = ingest_here(&gates, HERE, rows(None, 1)).await;
        assert!(matches!(failed, Err(IngestRpcError::NotRouted(_))), "{failed:?}");
    }
    assert!(stage.batches().await.is_empty());
}

#[actix::test]
async fn when_a_gate_is_lost_midway_only_rows_with_a_key_are_offered_again() {
    let stage = stage(Millis(5_000)).await;
    stage.offers.ingest(HERE, &rows(None, 1)).await.expect("b has it");
    // mq takes the rows, and does not say so.
    stage.net.cut("b", "a");
    let (keyed, unkeyed) = (rows(Some("k"), 3), rows(None, 2));
    let (keyed, unkeyed) = (stage.offers.ingest(HERE, &keyed), stage.offers.ingest(HERE, &unkeyed));
    let killed = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        stage.move_on();
        stage.net.break_off("a", "b");
    };
    let (keyed, unkeyed, ()) = futures::join!(keyed, unkeyed, killed);
    assert_eq!(keyed.map(|accepted| accepted.rows), Ok(3));
    assert!(
        matches!(&unkeyed, Err(failure @ IngestRpcError::ConnectionLost(_)) if !failure.is_refusal()),
        "{unkeyed:?}"
    );
    let unkeyed_batches = stage.batches().await.iter().filter(|batch| batch.header.rows == 2).count();
    assert!(unkeyed_batches <= 1);
}

#[actix::test]
async fn who_cannot_be_reached_in_time_has_taken_nothing() {
    let stage = stage(Millis(300)).await;
    for owner in [None, Some("a"), Some("nobody")] {
        stage.directories.send_replace(directory(2, owner));
        let failed = stage.offers.ingest(HERE, &rows(Some("k"), 1)).await;
        assert!(
            matches!(&failed, Err(failure @ IngestRpcError::NotRouted(_)) if failure.is_refusal()),
            "{owner:?}: {failed:?}"
        );
    }
    assert!(stage.batches().await.is_empty());
    assert!(stage.offers.most_bytes(HERE).is_some_and(|most| most < 4 << 20));
}

#[actix::test]
async fn a_node_with_another_table_of_that_name_takes_nothing() {
    let stage = stage(Millis(2_000)).await;
    let table = catalog("status = \"text\",").table("orders").expect("it was just made").clone();
    let failed = stage.offers.ingest(HERE, &IngestRequest { table, ..rows(None, 1) }).await;
    assert!(matches!(failed, Err(IngestRpcError::Invalid(_))), "{failed:?}");
    let link = stage.peers.link_to("b:1").expect("room");
    let malformed = link.call(service::INGEST, Bytes::from_static(b"no offer"), Duration::from_secs(5)).await;
    assert!(matches!(malformed, Err(NetError::Refused { refusal, .. }) if refusal.kind == CallRefusalKind::Malformed));
    assert!(stage.batches().await.is_empty());
}
