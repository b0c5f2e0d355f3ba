use std::collections::BTreeMap;
use std::sync::Mutex;

use holdfast_model::cluster_record::MasterDecisions;
use holdfast_model::task::{NodeProfile, NodeStanding, Role};
use holdfast_model::units::Millis;
use holdfast_net::control::{ClusterState, Directory, FromMaster};
use holdfast_net::link::{Fingerprint, Identity, LinkState, Listening};
use holdfast_net::memory::MemoryNet;
use holdfast_net::service::Services;
use holdfast_net::settings::Settings as NetSettings;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tempfile::TempDir;

use super::*;

const SOON: Duration = Duration::from_secs(20);
const PARTITIONS: u16 = 6;

async fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let begun = instant();
    while !is_so() {
        assert!(begun.elapsed() < SOON, "never: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn identity(name: &str) -> Identity {
    let me = Peer { name: name.into(), roles: vec![], addresses: Vec::new(), boot: 1 };
    Identity {
        cluster: "shop".into(),
        secret: "secret".into(),
        accepted_secret: None,
        shared_settings: Fingerprint::default(),
        me,
    }
}

fn address(number: u8) -> String {
    format!("m{number}:1")
}

struct Running {
    master: Option<RunningMaster>,
    _listening: Listening,
    _net: Arc<dyn Net>,
}

/// Masters m1, m2, … on one memory network, each with a folder that outlives it.
struct Test {
    net: MemoryNet,
    folders: BTreeMap<u8, TempDir>,
    first: Vec<String>,
    running: BTreeMap<u8, Running>,
    compares_with_tiers: bool,
}

impl Test {
    async fn new(count: u8) -> Self {
        Self::with(count, false).await
    }

    async fn with(count: u8, compares_with_tiers: bool) -> Self {
        let first = (1..=count).map(address).collect();
        let (net, folders, running) = (MemoryNet::default(), BTreeMap::new(), BTreeMap::new());
        let mut test = Self { net, folders, first, running, compares_with_tiers };
        for number in 1..=count {
            test.start(number).await;
        }
        test
    }

    async fn start(&mut self, number: u8) {
        let services = Arc::new(Services::default());
        let name = format!("m{number}");
        let net = self.net.node(identity(&name), NetSettings::for_tests(), services.clone());
        let folder = self.folders.entry(number).or_insert_with(|| tempfile::tempdir().expect("a folder"));
        let retry = Backoff { first: Millis(5), most: Millis(10) };
        let (webhook, format, signing) = Default::default();
        let alerts = AlertSettings { webhook, format, timeout: Millis(100), attempts: 1, retry, waiting: 1, signing };
        let parts = MasterParts {
            is_store_a_task: false,
            settings: Settings::for_tests(),
            alerts,
            scale_out: ScaleOutSettings { command: vec![], factor: 1, timeout: Millis(100) },
            cluster: "shop".into(),
            folder: folder.path().to_owned(),
            name: NodeName::new(&name),
            me: address(number),
            masters: self.first.clone(),
            partitions: PARTITIONS,
            manual: Default::default(),
            sources: vec![],
            definitions: NewDefinitions::default(),
            is_file_edited: false,
            compares_with_tiers: self.compares_with_tiers,
            net: net.clone(),
            clock: Clock::System,
            metrics: Metrics::default(),
        };
        let master = RunningMaster::start(parts).await.expect("it starts");
        services.set(master.handlers().into_iter().collect());
        let listening = net.listen(&address(number)).await.expect("free");
        self.running.insert(number, Running { master: Some(master), _listening: listening, _net: net });
    }

    /// Stops the master without a handover, as `kill -9` would.
    async fn kill(&mut self, number: u8) {
        let mut running = self.running.remove(&number).expect("it runs");
        let master = running.master.take().expect("it runs");
        drop(running);
        let _ = master.stop.send(());
        master.task.await.expect("no panic");
    }

    async fn stop(&mut self, number: u8) {
        let mut running = self.running.remove(&number).expect("it runs");
        running.master.take().expect("it runs").stop().await;
    }

    fn view(&self, number: u8) -> MasterReport {
        self.running[&number].master.as_ref().expect("it runs").report.borrow().clone()
    }

    fn active(&self) -> Option<u8> {
        let active: Vec<u8> = self.running.keys().copied().filter(|it| self.view(*it).is_active).collect();
        active.into_iter().max_by_key(|number| self.view(*number).term)
    }

    async fn until_active(&self) -> u8 {
        eventually("a master is active", || self.active().is_some()).await;
        self.active().expect("just seen")
    }

    async fn ask(&self, number: u8, what: MasterRequest) -> MasterReply {
        self.running[&number].master.as_ref().expect("it runs").handle().ask(what).await
    }

    async fn state(&self) -> ClusterState {
        let active = self.until_active().await;
        match self.ask(active, MasterRequest::State { history_after_ms: 0 }).await {
            MasterReply::State(state) => *state,
            other => panic!("a state, not {other:?}"),
        }
    }
}

/// A node as masters see it: it registers, sends heartbeats to the active master, and releases tasks when it is asked.
struct Node {
    newest: Mutex<Directory>,
    links: Mutex<Vec<Arc<dyn Link>>>,
    name: NodeName,
    knows_active: Mutex<bool>,
}

struct NodeDoor(Arc<Node>);

impl Handler for NodeDoor {
    fn call<'a>(&'a self, _: &'a Peer, service: u16, _: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(std::future::ready(Err(CallRefusal::no_such_service(service))))
    }

    fn receive<'a>(&'a self, _: &'a Peer, _: u16, body: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match codec::decode("message of a master", &body).expect("as it was sent") {
                FromMaster::Directory(directory) => {
                    let mut newest = lock(&self.0.newest);
                    if directory.version > newest.version {
                        *newest = Directory::clone(&directory);
                    }
                }
                FromMaster::Release { task, epoch } => {
                    self.0.say(&FromNode::Released { node: self.0.name.clone(), boot: 5, task, epoch });
                }
                FromMaster::Leadership { is_active, .. } => *lock(&self.0.knows_active) |= is_active,
                FromMaster::Order { .. } | FromMaster::Fitness { .. } | FromMaster::ClockVote { .. } => {}
            }
        })
    }
}

impl Node {
    async fn start(test: &Test, name: &str, masters: u8) -> Arc<Self> {
        let node = Arc::new(Self {
            newest: Mutex::default(),
            links: Mutex::default(),
            name: NodeName::new(name),
            knows_active: Mutex::default(),
        });
        let services = Arc::new(Services::default());
        let door: Arc<dyn Handler> = Arc::new(NodeDoor(node.clone()));
        services.set([(service::NODE, door)].into());
        let net = test.net.node(identity(name), NetSettings::for_tests(), services);
        *lock(&node.links) = (1..=masters).map(|number| net.dial(&address(number))).collect();
        let beating = Arc::downgrade(&node);
        tokio::spawn(async move {
            // The network lives as long as its node.
            let _net = net;
            while let Some(node) = beating.upgrade() {
                node.beat();
                drop(node);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        node
    }

    /// Sends to all masters; those that are not active ignore it.
    fn say(&self, message: &FromNode) {
        let body: Bytes = codec::encode(message).into();
        lock(&self.links).iter().for_each(|link| drop(link.send(service::CONTROL, body.clone())));
    }

    fn beat(&self) {
        let newest = self.directory();
        let is_known = newest.nodes.iter().any(|(profile, _)| profile.name == self.name);
        if !is_known {
            let roles = [Role::Gate, Role::Slave].into();
            let name = self.name.clone();
            let profile = NodeProfile { name, boot: 5, roles, listen: None, http: None, host: None, weight: 100 };
            self.say(&FromNode::Hello { profile });
        }
        let node = self.name.clone();
        self.say(&FromNode::Heartbeat { node, boot: 5, directory: newest.version, report: None });
    }

    fn directory(&self) -> Directory {
        lock(&self.newest).clone()
    }

    fn owned(&self) -> usize {
        self.directory().tasks.iter().filter(|(_, it)| it.owner.as_ref() == Some(&self.name)).count()
    }
}

#[tokio::test]
async fn a_single_master_is_active_at_once_and_remembers() {
    let mut test = Test::new(1).await;
    test.until_active().await;
    let node = Node::start(&test, "n1", 1).await;
    eventually("it has all tasks", || node.owned() == 2 * usize::from(PARTITIONS)).await;
    let before = node.directory();
    test.kill(1).await;
    test.start(1).await;
    let state = test.state().await;
    assert_eq!(state.tasks, before.tasks, "restored from disk, with the same epochs");
    let down: Vec<_> = lock(&node.links).iter().map(|link| link.state()).collect();
    for mut state in down {
        state.wait_for(|state| matches!(state, LinkState::Up { .. })).await.expect("it comes back");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(node.directory().tasks, before.tasks, "nothing moves because the master was away");
    test.stop(1).await;
}

#[tokio::test]
async fn a_node_that_has_missed_the_active_masters_standing_gets_it_again() {
    let mut test = Test::new(1).await;
    test.until_active().await;
    let node = Node::start(&test, "n1", 1).await;
    for _ in 0..3 {
        eventually("it is told", || std::mem::take(&mut *lock(&node.knows_active))).await;
    }
    test.stop(1).await;
}

#[tokio::test]
async fn three_masters_elect_one_and_its_loss_changes_no_assignment() {
    let mut test = Test::new(3).await;
    let active = test.until_active().await;
    let (one, other) = (Node::start(&test, "n1", 3).await, Node::start(&test, "n2", 3).await);
    let share = usize::from(PARTITIONS);
    eventually("both have their share", || one.owned() == share && other.owned() == share).await;
    let before = one.directory().tasks;

    test.kill(active).await;
    let next = test.until_active().await;
    assert_ne!(next, active);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let state = test.state().await;
    assert_eq!(state.tasks, before);
    assert!(state.nodes.iter().all(|node| node.state == NodeStanding::Alive));

    // Without a majority nothing is decided, and nothing is lost.
    test.kill(next).await;
    let last = *test.running.keys().next().expect("one is left");
    eventually("it does not take itself for the active one", || !test.view(last).is_active).await;
    let answer = test.ask(last, MasterRequest::Drain { node: NodeName::new("n1"), draining: true }).await;
    assert!(matches!(answer, MasterReply::NotActive { .. } | MasterReply::Unknown), "{answer:?}");
    test.start(active).await;
    let state = test.state().await;
    assert_eq!(state.tasks, before);
}

#[tokio::test]
async fn a_drain_goes_through_and_a_master_that_stops_hands_over_first() {
    let mut test = Test::new(3).await;
    let active = test.until_active().await;
    let (one, other) = (Node::start(&test, "n1", 3).await, Node::start(&test, "n2", 3).await);
    let share = usize::from(PARTITIONS);
    eventually("both have their share", || one.owned() == share && other.owned() == share).await;
    assert_eq!(
        test.ask(active, MasterRequest::Drain { node: one.name.clone(), draining: true }).await,
        MasterReply::Done
    );
    eventually("all is the other's", || one.owned() == 0 && other.owned() == 2 * share).await;
    let standby = *test.running.keys().find(|number| **number != active).expect("two of them");
    eventually("it knows", || test.view(standby).active == Some(address(active))).await;
    let ask = MasterRequest::Drain { node: one.name.clone(), draining: false };
    assert_eq!(test.ask(standby, ask).await, MasterReply::NotActive { active: Some(address(active)) });
    let view = test.running[&active].master.as_ref().expect("it runs").report();
    test.stop(active).await;
    let next = view.borrow().active.clone();
    assert!(next.is_some_and(|next| next != address(active)), "nobody waited for the silence of the one that stopped");
    test.until_active().await;
}

#[tokio::test]
async fn masters_are_added_and_removed_while_they_run() {
    let mut test = Test::new(1).await;
    let active = test.until_active().await;
    let node = Node::start(&test, "n1", 1).await;
    eventually("it has a directory", || node.owned() > 0).await;
    test.start(2).await;
    assert_eq!(test.view(2).id, None);
    let nowhere = test.ask(active, MasterRequest::AddMaster { address: "m9:1".into() }).await;
    assert!(matches!(nowhere, MasterReply::Refused { .. }), "{nowhere:?}");
    assert_eq!(test.ask(active, MasterRequest::AddMaster { address: address(2) }).await, MasterReply::Done);
    assert!(test.view(2).id.is_some_and(|id| id > 1_000));
    eventually("nodes hear of it", || node.directory().masters == [address(1), address(2)]).await;
    // It votes, and knows its number after a restart.
    test.kill(2).await;
    test.start(2).await;
    assert_eq!(test.state().await.masters.iter().filter(|it| it.votes).count(), 2);
    let begun = instant();
    loop {
        let active = test.until_active().await;
        let answer = test.ask(active, MasterRequest::RemoveMaster { address: address(2) }).await;
        if answer == MasterReply::Done {
            break;
        }
        assert!(begun.elapsed() < SOON, "{answer:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eventually("one is left", || test.active().is_some_and(|it| test.view(it).voters == 1)).await;
}

#[tokio::test]
async fn a_master_whose_disk_was_lost_is_removed_started_again_and_added() {
    let mut test = Test::new(3).await;
    let active = test.until_active().await;
    let lost = (1..=3).find(|number| *number != active).expect("a standby");
    test.kill(lost).await;
    test.folders.remove(&lost);
    let add = || MasterRequest::AddMaster { address: address(lost) };
    // The other master may not be reachable yet.
    let begun = instant();
    loop {
        match test.ask(active, MasterRequest::RemoveMaster { address: address(lost) }).await {
            MasterReply::Done => break,
            answer => assert!(begun.elapsed() < SOON, "{answer:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Its configuration lists it as one of the first masters.

    test.start(lost).await;
    let refused = test.ask(active, add()).await;
    assert!(matches!(&refused, MasterReply::Refused { reason } if reason.contains("try again")), "{refused:?}");
    eventually("it has given up its id", || test.view(lost).id.is_none()).await;
    assert_eq!(test.ask(active, add()).await, MasterReply::Done);
    assert!(test.view(lost).id.is_some_and(|id| id > 1_000));
}

#[tokio::test]
async fn i5_masters_that_start_assign_nothing_until_they_know_the_tiers_and_then_go_on_behind_them() {
    let test = Test::with(1, true).await;
    let active = test.until_active().await;
    let node = Node::start(&test, "n1", 1).await;
    // It has outlived masters with a longer log.
    lock(&node.newest).version = 1_000_000;
    while test.state().await.nodes.is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let MasterReply::Decisions { decisions, awaits_tiers } = test.ask(active, MasterRequest::Decisions).await else {
        panic!("it is active");
    };
    assert!(awaits_tiers && *decisions == MasterDecisions::default(), "{decisions:?}");
    let found = Box::new(MasterDecisions { last_epoch: 77, ..MasterDecisions::default() });
    assert_eq!(test.ask(active, MasterRequest::Recover(Some(found))).await, MasterReply::Done);
    eventually("it has all tasks", || node.owned() == 2 * usize::from(PARTITIONS)).await;
    assert!(node.directory().tasks.iter().all(|(_, now)| now.epoch > 77) && node.directory().definitions.is_some());
}
