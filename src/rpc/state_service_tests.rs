//! Queries to owners in this process and another, with real actors behind their mailboxes.

use std::time::Duration;

use actix::{Actor, Context, Handler as Handles, ResponseFuture};
use bytes::Bytes;
use holdfast_model::block::{BlockKey, MetricTableId, StoredBlock};
use holdfast_model::id::Key;
use holdfast_model::task::{Assignment, NodeName, NodeProfile, NodeStanding};
use holdfast_net::control::Directory;
use holdfast_net::fixture_tests::identity;
use holdfast_net::link::{Listening, Net};
use holdfast_net::memory::MemoryNet;
use holdfast_net::peers::Peers;
use holdfast_net::service::Services;
use holdfast_net::settings::Settings;
use tokio::sync::watch;
use tokio::time::sleep;

use super::*;

const HERE: PartitionId = PartitionId(0);
const THERE: PartitionId = PartitionId(1);

/// Stands for an owner: has one block of what is asked for, nothing of table 404, and takes its time for table 9.
struct Owner;

impl Actor for Owner {
    type Context = Context<Self>;
}

impl Handles<ReadState> for Owner {
    type Result = ResponseFuture<Result<SinkRead, TierError>>;

    fn handle(&mut self, read: ReadState, _: &mut Context<Self>) -> Self::Result {
        Box::pin(async move {
            let SinkQuery { table, days, .. } = read.query;
            match table.0 {
                404 => return Err(unavailable("it has not caught up yet")),
                9 => sleep(Duration::from_secs(60)).await,
                _ => {}
            }
            let key = BlockKey { table, day: *days.start(), key: Key::int(read.partition.0.into()) };
            let block = StoredBlock { version: Default::default(), rows: Bytes::from_static(b"rows") };
            Ok(SinkRead { blocks: vec![(key, block)], ..SinkRead::default() })
        })
    }
}

fn owner_of(partition: PartitionId) -> LocalStates {
    let owner = Owner.start().recipient();
    LocalStates::new(
        Arc::new(move |asked| (asked == partition).then(|| owner.clone())),
        Arc::new(|_| None),
        Arc::new(|_| None),
        Arc::new(|_| None),
        Arc::new(|_| None),
        Arc::new(|_| None),
        2,
    )
}

fn profile(name: &str) -> (NodeProfile, NodeStanding) {
    let (name, listen) = (NodeName::new(name), Some(format!("{name}:1")));
    let roles = Default::default();
    (NodeProfile { name, boot: 1, roles, listen, http: None, host: None, weight: 100 }, NodeStanding::Alive)
}

/// Node a owns `HERE`, node b `THERE`.
async fn cluster() -> (ClusterStates, (Listening, watch::Sender<Arc<Directory>>, Arc<dyn Net>)) {
    let owned = |name| Assignment { owner: Some(NodeName::new(name)), standby: None, epoch: 1 };
    let tasks = vec![(Task::Compute(HERE), owned("a")), (Task::Compute(THERE), owned("b"))];
    let directory = Directory { version: 1, nodes: vec![profile("a"), profile("b")], tasks, ..Directory::default() };
    let (net, services) = (MemoryNet::default(), Arc::new(Services::default()));
    let service = handler(owner_of(THERE));
    services.set([(service::OWNER_READS, service)].into());
    let other = net.node(identity("b"), Settings::for_tests(), services);
    let listening = other.listen("b:1").await.expect("free");
    let peers = Peers::new(net.node(identity("a"), Settings::for_tests(), Arc::new(Services::default())), 8);
    let (sender, directories) = watch::channel(Arc::new(directory));
    let router = TaskRouter { me: NodeName::new("a"), directories, peers };
    (ClusterStates { local: owner_of(HERE), router, deadline: Millis(1000) }, (listening, sender, other))
}

fn query(table: u64) -> SinkQuery {
    SinkQuery { table: MetricTableId(table), keys: None, days: 3..=4 }
}

#[actix_rt::test]
async fn an_owner_answers_wherever_it_lives_and_says_why_if_it_cannot() {
    let (states, _parts) = cluster().await;
    for partition in [HERE, THERE] {
        // The first query to a node is answered, too, although nothing has connected to it before.
        let read = states.read(partition, query(1), None).await.expect("an answer");
        assert_eq!(read.blocks[0].0.key, Key::int(partition.0.into()));
        let refused = states.read(partition, query(404), None).await.expect_err("it has nothing to say");
        assert_eq!(refused, unavailable("it has not caught up yet"));
    }
    assert!(
        states
            .read(PartitionId(7), query(1), None)
            .await
            .is_err_and(|error| error.to_string().contains("no node owns it"))
    );
}

#[actix_rt::test]
async fn i6_few_are_answered_at_once_and_nobody_waits_beyond_the_deadline() {
    let (states, _parts) = cluster().await;
    // Gives up long before the slow ones do: it cannot get a place that they leave.
    let hasty = ClusterStates { local: states.local.clone(), router: states.router.clone(), deadline: Millis(100) };
    for partition in [HERE, THERE] {
        let slow = futures::future::join_all((0..2).map(|_| states.read(partition, query(9), None)));
        let late = hasty.read(partition, query(1), None);
        let (slow, late) = futures::future::join(slow, late).await;
        assert!(slow.iter().all(Result::is_err), "{slow:?}");
        assert!(late.is_err(), "{late:?}");
        assert!(states.read(partition, query(1), None).await.is_ok(), "their places are free again");
    }
}
