//! Starts and stops the master of this process, and passes on what other nodes send to it.
//!
//! Invariant: a master's id belongs to its folder. An empty folder gets an id from the list of the first masters, or by
//! an invitation from the active master. A folder that has lost its state gets a new id by invitation only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::executor::block_on;
use futures::future::BoxFuture;
use holdfast_model::codec;
use holdfast_model::definition_set::NewDefinitions;
use holdfast_model::mode::Tier;
use holdfast_model::task::NodeName;
use holdfast_net::control::{FromNode, MasterReply, MasterRequest};
use holdfast_net::link::{CallRefusal, CallRefusalKind, Handler, Link, Net, Peer};
use holdfast_net::service;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::durable;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::TierError;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::{info, warn};

use super::alerts::scale_out_service::{ScaleOut, ScaleOutSettings};
use super::alerts::webhook_service::{AlertSettings, Webhook};
use super::catalog::ClusterCatalog;
use super::group_service::{GroupLoop, GroupParts, MasterEvent};
use super::raft::journal::{Journal, JournalRecord, Stored};
use super::raft::sled::SledJournal;
use super::raft::wire::MasterId;
use super::scheduler::controller::ControllerConfig;
use super::scheduler::sessions_service::SessionLinks;
use super::settings::Settings;

/// Events that may wait for the master. Beyond that flow control slows the senders down.
const QUEUE: usize = 1_024;
/// For another master to become active before this one stops.
const STEP_ASIDE_TIMEOUT: Duration = Duration::from_millis(1_500);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// For an invited node to be reached, and to answer.
const INVITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a master cannot start.
#[derive(Debug, Error)]
pub enum MasterError {
    #[error(transparent)]
    Journal(#[from] TierError),
    #[error("cannot use the master's folder {}: {source}", folder.display())]
    Folder { folder: PathBuf, source: std::io::Error },
    #[error("the system has no source of randomness: {0}")]
    Random(getrandom::Error),
}

/// What a master works with.
pub struct MasterParts {
    pub settings: Settings,
    pub alerts: AlertSettings,
    pub scale_out: ScaleOutSettings,
    /// The cluster's name, for notifications.
    pub cluster: String,
    /// For the master's data alone.
    pub folder: PathBuf,
    /// The node that the master runs on.
    pub name: NodeName,
    /// This process's address, as in `masters`.
    pub me: String,
    /// The addresses of the first masters, the same on all of them. If `me` is not among them, this master waits to be
    /// added.
    pub masters: Vec<String>,
    pub partitions: u16,
    /// Names of the captured sources.
    pub sources: Vec<Arc<str>>,
    pub is_store_a_task: bool,
    /// Tiers whose mode only operators change.
    pub manual: BTreeSet<Tier>,
    pub definitions: NewDefinitions,
    pub is_file_edited: bool,
    /// The node compares the catalog with the tiers when the group starts, and then sends `MasterRequest::Recover`.
    pub compares_with_tiers: bool,
    pub net: Arc<dyn Net>,
    pub clock: Clock,
    pub metrics: Metrics,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MasterReport {
    /// `None`: this master waits to be added to a group.
    pub id: Option<MasterId>,
    pub term: u64,
    pub is_active: bool,
    /// The active master's address, if it is known.
    pub active: Option<String>,
    pub incidents_open: usize,
    pub voters: usize,
    /// Log index of the last command in the catalog.
    pub index: u64,
    /// This master has stopped, or is about to.
    pub is_over: bool,
    /// It has nothing of a group's log.
    pub is_blank: bool,
}

/// A call from the active master to a node that is to become one, on service RAFT. The answer is the id that the node
/// has as a master from then on.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Invitation {
    pub id: MasterId,
}

pub struct RunningMaster {
    endpoints: Endpoints,
    report: watch::Receiver<MasterReport>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// What the handlers share.
#[derive(Clone)]
struct Endpoints {
    sessions: Arc<SessionLinks>,
    events: mpsc::Sender<MasterEvent>,
}

/// For other tasks of the master's node.
#[derive(Clone)]
pub struct MasterHandle {
    endpoints: Endpoints,
    report: watch::Receiver<MasterReport>,
}

impl MasterHandle {
    /// Asks this master, whether or not it is active.
    pub async fn ask(&self, request: MasterRequest) -> MasterReply {
        ask(&self.endpoints, request).await.unwrap_or(MasterReply::Unknown)
    }

    pub fn report(&self) -> watch::Receiver<MasterReport> {
        self.report.clone()
    }

    /// A master that has never had a log waits for an invitation from now on. `false`: this one has a log.
    pub async fn leave_if_blank(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        self.endpoints.events.send(MasterEvent::LeaveIfBlank { reply }).await.is_ok() && answer.await.unwrap_or(false)
    }

    /// Lets another master become active, if there is one.
    pub async fn step_aside(&self) {
        // Fails only if the master has ended.
        let _ = self.endpoints.events.send(MasterEvent::StepAside).await;
    }
}

impl RunningMaster {
    /// Opens the folder and joins the group. The handlers must be registered before this node listens.
    pub async fn start(parts: MasterParts) -> Result<Self, MasterError> {
        let MasterParts { settings, alerts, cluster, folder, name, me, masters, partitions, .. } = parts;
        let MasterParts { sources, manual, definitions, is_file_edited, compares_with_tiers, .. } = parts;
        let MasterParts { net, clock, metrics, scale_out, .. } = parts;
        let life = getrandom::u64().map_err(MasterError::Random)?;
        let cache_bytes = settings.page_cache.bytes();
        let lost_state_file = folder.join(LOST_STATE_FILE);
        let opening = spawn_blocking(move || open(&folder, partitions, cache_bytes, &me, &masters));
        let opened =
            opening.await.map_err(|panic| TierError::Unavailable { tier: "master", reason: panic.to_string() });
        let (journal, stored) = opened??;
        let (events, queue) = mpsc::channel(QUEUE);
        let (report, reports) = watch::channel(MasterReport::default());
        let (stop, stopped) = oneshot::channel();
        let endpoints = Endpoints { sessions: SessionLinks::new(events.clone()), events: events.clone() };
        let webhook = Webhook::start(&alerts, &cluster);
        let slave_factor = if scale_out.command.is_empty() { 1 } else { scale_out.factor };
        let config = ControllerConfig {
            settings,
            me: name,
            partitions,
            sources,
            manual,
            definitions,
            is_file_edited,
            slave_factor,
            is_store_a_task: parts.is_store_a_task,
        };
        let sessions = endpoints.sessions.clone();
        let journal: Arc<dyn Journal> = Arc::new(journal);
        let group = GroupLoop::new(GroupParts {
            config,
            journal,
            stored,
            lost_state_file,
            life,
            compares_with_tiers,
            net,
            sessions,
            events,
            report,
            webhook,
            scale_out: ScaleOut::new(scale_out),
            clock,
            metrics,
        });
        let task = tokio::spawn(group.run(queue, stopped));
        Ok(Self { endpoints, report: reports, stop, task })
    }

    /// By service, for the node's `Services`.
    pub fn handlers(&self) -> Vec<(u16, Arc<dyn Handler>)> {
        let raft: Arc<dyn Handler> = Arc::new(RaftEndpoint(self.endpoints.clone()));
        let control: Arc<dyn Handler> = Arc::new(ControlEndpoint(self.endpoints.clone()));
        vec![(service::RAFT, raft), (service::CONTROL, control)]
    }

    pub fn report(&self) -> watch::Receiver<MasterReport> {
        self.report.clone()
    }

    pub fn handle(&self) -> MasterHandle {
        MasterHandle { endpoints: self.endpoints.clone(), report: self.report.clone() }
    }

    /// Lets another master become active first, if there is one. Everything is written when this resolves.
    pub async fn stop(mut self) {
        let (is_active, voters) = {
            let report = self.report.borrow();
            (report.is_active, report.voters)
        };
        if is_active && voters > 1 && self.endpoints.events.send(MasterEvent::StepAside).await.is_ok() {
            // Waits for the next active master: it may need this one's vote, and a majority for its first entry.
            let stepped_aside =
                self.report.wait_for(|report| (!report.is_active && report.active.is_some()) || report.is_over);
            if timeout(STEP_ASIDE_TIMEOUT, stepped_aside).await.is_err() {
                warn!("no other master has become active; this one stops anyway");
            }
        }
        let _ = self.stop.send(());
        if timeout(STOP_TIMEOUT, self.task).await.is_err() {
            warn!("the master did not end in time");
        }
    }
}

/// Exists in the master's folder once its disk has lost its Raft state.
const LOST_STATE_FILE: &str = "forgot";

/// Opens the journal. Returns the stored state, or the state of a first start.
fn open(
    folder: &Path,
    partitions: u16,
    cache_bytes: usize,
    me: &str,
    masters: &[String],
) -> Result<(SledJournal, Option<Stored>), MasterError> {
    let unusable = |source| MasterError::Folder { folder: folder.to_owned(), source };
    let log = folder.join("log");
    let has_lost_state = folder.join(LOST_STATE_FILE).exists();
    // This cannot delete the state of a later invitation: the file is removed once that state is durable.
    if has_lost_state && log.exists() {
        std::fs::remove_dir_all(&log).map_err(unusable)?;
    }
    durable::create_dir(folder).map_err(unusable)?;
    let journal = SledJournal::open(&log, partitions, cache_bytes)?;
    if let Some(mut stored) = journal.load()? {
        let damaged = |source| TierError::Damaged { tier: "master", place: log.display().to_string(), source };
        if stored.move_alone(me).map_err(damaged)? {
            block_on(journal.write(&JournalRecord::Whole(stored.clone())))?;
        }
        return Ok((journal, Some(stored)));
    }
    let first: BTreeMap<MasterId, String> = (1..).zip(masters.iter().cloned()).collect();
    let own = first.iter().find(|(_, address)| *address == me).map(|(id, _)| *id);
    let Some(id) = own.filter(|_| !has_lost_state) else {
        info!(me, "this master waits to be added to a group");
        return Ok((journal, None));
    };
    let stored = Stored::bootstrap(id, &first, ClusterCatalog::default().encode());
    block_on(journal.write(&JournalRecord::Whole(stored.clone())))?;
    Ok((journal, Some(stored)))
}

/// Asks the node at `address` to become a master. Returns the id that it has then.
pub async fn invite(net: Arc<dyn Net>, address: &str, invitation: Invitation) -> Result<MasterId, String> {
    let link = net.dial(address);
    let mut state = link.state();
    let up = timeout(INVITE_TIMEOUT, state.wait_for(|state| state.peer().is_some())).await.is_ok_and(|up| up.is_ok());
    if !up {
        return Err(format!("{address} cannot be reached; start a node with the role master there first"));
    }
    let answer = link.call(service::RAFT, codec::encode(&invitation).into(), INVITE_TIMEOUT).await;
    link.close("the invitation was answered");
    let answer = answer.map_err(|error| error.to_string())?;
    codec::decode::<Result<MasterId, String>>("answer", &answer).map_err(|error| error.to_string())?
}

async fn ask(endpoints: &Endpoints, request: MasterRequest) -> Option<MasterReply> {
    let (reply, answer) = oneshot::channel();
    endpoints.events.send(MasterEvent::Asked { request, reply }).await.ok()?;
    answer.await.ok()
}

fn malformed(error: codec::CodecError) -> CallRefusal {
    CallRefusal::new(CallRefusalKind::Malformed, error.to_string())
}

/// Service RAFT.
struct RaftEndpoint(Endpoints);

impl Handler for RaftEndpoint {
    fn call<'a>(&'a self, _: &'a Peer, _: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(async move {
            let invitation: Invitation = codec::decode("invitation", &body).map_err(malformed)?;
            let (reply, answer) = oneshot::channel();
            let gone = || CallRefusal::new(CallRefusalKind::Failed, "this master has stopped");
            self.0.events.send(MasterEvent::Invitation { invitation, reply }).await.map_err(|_| gone())?;
            let answer = answer.await.map_err(|_| gone())?;
            Ok(codec::encode(&answer).into())
        })
    }

    fn receive<'a>(&'a self, peer: &'a Peer, _: u16, message: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let session = self.0.sessions.of(peer);
            // Fails only if the master has stopped.
            let _ = self.0.events.send(MasterEvent::Raft { session, message }).await;
        })
    }
}

/// Service CONTROL.
struct ControlEndpoint(Endpoints);

impl Handler for ControlEndpoint {
    fn call<'a>(&'a self, _: &'a Peer, _: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(async move {
            let request: MasterRequest = codec::decode("request to a master", &body).map_err(malformed)?;
            // If the master stops before it answers, it may have carried out the request or not.
            let answer = ask(&self.0, request).await.unwrap_or(MasterReply::Unknown);
            Ok(codec::encode(&answer).into())
        })
    }

    fn receive<'a>(&'a self, peer: &'a Peer, _: u16, body: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let message: FromNode = match codec::decode("a node's message", &body) {
                Ok(message) => message,
                Err(error) => return warn!(peer = peer.name, %error, "cannot decode a node's message"),
            };
            let (FromNode::Hello { profile: holdfast_model::task::NodeProfile { name: node, .. } }
            | FromNode::Heartbeat { node, .. }
            | FromNode::Tiers { node, .. }
            | FromNode::Released { node, .. }
            | FromNode::Clock { node, .. }
            | FromNode::Version { node, .. }
            | FromNode::Leaving { node, .. }) = &message;
            if *node.0 != *peer.name {
                return warn!(peer = peer.name, %node, "refused a message that a node sent in another node's name");
            }
            if let Some(session) = self.0.sessions.of(peer) {
                let _ = self.0.events.send(MasterEvent::Heard { session, message }).await;
            }
        })
    }

    fn connected(&self, link: Arc<dyn Link>) {
        self.0.sessions.connected(link);
    }
}

#[cfg(test)]
#[path = "master_service_tests.rs"]
mod tests;
