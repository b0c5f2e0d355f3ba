//! A gate of one node pushes to partitions on another node, with real actors on both sides.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::applied::Applied;
use holdfast_model::batch::{BatchTime, Chunk};
use holdfast_model::id::{PartitionId, SourceId, Tip};
use holdfast_model::position::{Position, Span};
use holdfast_model::task::{Assignment, NodeName, NodeProfile, NodeStanding, Task};
use holdfast_model::units::Millis;
use holdfast_net::control;
use holdfast_net::link::{Fingerprint, Handler, Identity, Net, Peer};
use holdfast_net::memory::MemoryNet;
use holdfast_net::peers::{Peers, TaskRouter};
use holdfast_net::service::{self, Services};
use holdfast_rpc::message::PartitionOwners;
use holdfast_rpc::push_service::{ClusterOwners, LocalOwners, PushService};
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::kv::{Append, Kv};
use tokio::sync::watch;

use super::sample::{self, Change};
use super::serve::partitions_service::{ComputeTask, LocalPartitions, SlaveParts};
use super::settings::Settings;

const PARTITION: PartitionId = PartitionId(0);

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

fn owners(local: &LocalPartitions) -> LocalOwners {
    let (pushes, idles) = (local.clone(), local.clone());
    LocalOwners {
        renew: Arc::new(|_| false),
        push: Arc::new(move |partition| pushes.find(partition).map(Addr::recipient)),
        trims: Arc::new(|_| None),
        idle: Arc::new(move |partition| idles.find(partition).map(Addr::recipient)),
        budget: ByteBudget::new(1 << 20),
    }
}

/// Partition 0 belongs to node b.
fn directory_of_masters() -> Arc<control::Directory> {
    let (name, listen) = (NodeName::new("b"), Some("b:1".to_owned()));
    let profile = NodeProfile { name, boot: 1, roles: Default::default(), listen, http: None, host: None, weight: 100 };
    let assignment = Assignment { owner: Some(NodeName::new("b")), standby: None, epoch: 1 };
    let (nodes, tasks) = (vec![(profile, NodeStanding::Alive)], vec![(Task::Compute(PARTITION), assignment)]);
    Arc::new(control::Directory { version: 1, nodes, tasks, ..Default::default() })
}

/// Chunks as a gate would make them, with their appends to kv.
fn chunks(count: u64) -> Vec<(Chunk, Append)> {
    let (catalog, source, mut applied) = (sample::catalog(), SourceId::push("orders", 1), Applied::default());
    let chunk = |number: u64| {
        let changes = [Change::simple(1, 100), Change::simple(2, 200)];
        let from = (number - 1) * 2;
        let mut batch = sample::batch(&catalog, &source, from, &changes);
        let at_ms = Clock::System.now_ms();
        batch.header.time = BatchTime::watermark(at_ms);
        applied.add(&source, Span::new(Position(from.into()), Position(u128::from(from) + 2)), 0);
        let previous = if number == 1 { Tip::default() } else { Tip::new(1, number - 1) };
        let chunk = Chunk { id: Tip::new(1, number), previous, at_ms, batches: vec![batch] };
        let append =
            Append { chunk: chunk.clone(), offset: number, applied: applied.delta([&source]), forget: Vec::new() };
        (chunk, append)
    };
    (1..=count).map(chunk).collect()
}

#[actix_rt::test]
async fn chunks_pushed_from_another_node_are_counted_before_kv_is_polled() {
    let (net, kv, local) = (MemoryNet::default(), Arc::new(MemoryKv::new(1)), LocalPartitions::default());
    let slave = ComputeTask::supervise(
        SlaveParts {
            standbys: Arc::default(),
            idle: Arc::default(),
            first_rows: sample::masters_without_rows(),
            kv: kv.clone(),
            hot: Arc::new(MemoryHot::new(1)),
            cache: Arc::new(MemoryCache::new(1, 1 << 20)),
            files: sample::file_places(Arc::new(ParquetStore::in_memory(1, &sample::catalog()))),
            partitions: 1,
            catalog: sample::catalog().into(),
            // Only pushes can be as fast as this test.
            settings: Settings { kv_poll: Millis(3_600_000), ..Settings::for_tests() },
            clock: Clock::System,
            metrics: Metrics::default(),
            directories: tokio::sync::watch::channel(Arc::default()).1,
        },
        local.clone(),
    );
    slave.assign(PARTITION, ActorEpoch::from_number(1));
    let services = Arc::new(Services::default());
    let service: Arc<dyn Handler> = Arc::new(PushService { local: owners(&local) });
    services.set([(service::PUSH, service)].into());
    let there = net.node(identity("b"), holdfast_net::settings::Settings::for_tests(), services);
    let _listening = there.listen("b:1").await.expect("free");
    let own: Arc<dyn Net> =
        net.node(identity("a"), holdfast_net::settings::Settings::for_tests(), Arc::new(Services::default()));
    let peers = Peers::new(own, 8);
    let link = peers.link_to("b:1").expect("room");
    link.state().wait_for(|state| state.peer().is_some()).await.expect("the link lives");
    let (_sender, directories) = watch::channel(directory_of_masters());
    let gate_side = ClusterOwners {
        local: owners(&LocalPartitions::default()),
        router: TaskRouter { me: NodeName::new("a"), directories, peers },
    };
    let counted = async || match slave.observe().await.running.first() {
        Some(partition) if !partition.behind => partition.rows_applied,
        _ => 0,
    };
    let until = async |rows: u64| {
        let wait = async {
            while counted().await < rows {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), wait).await.expect("in time");
    };
    for (number, (chunk, append)) in (1..).zip(chunks(20)) {
        kv.append(PARTITION, append).await.expect("kv is up");
        // One push is lost. The next one shows the gap.
        if number != 7 {
            assert!(gate_side.push(PARTITION, chunk));
        }
        if number > 1 && number != 7 {
            until(number * 2).await;
        }
    }
    assert_eq!(counted().await, 40);
}
