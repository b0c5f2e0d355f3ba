//! Runs the node agent: connections to the masters, their messages, heartbeats, and the tasks that they assign.
//!
//! Invariant: one loop takes all inputs in order from a bounded queue. Slow work (making a report, releasing a task)
//! runs beside it, and its outcome comes back as an input.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::clock_standing::{ClockStanding, ClockVote};
use holdfast_model::codec;
use holdfast_model::format::version::{ClusterVersion, VersionOffer};
use holdfast_model::report::{CLOCK_OFF_MAX_MS, CLOCKS_AGREE_MS, NodeReport, TierReport};
use holdfast_model::task::{NodeName, NodeProfile, SourceOrder};
use holdfast_model::units::Millis;
use holdfast_net::control::{ClockReading, Directory, FromMaster, FromNode, MasterReply, MasterRequest};
use holdfast_net::error::{CallRefusal, CallRefusalKind, NetError};
use holdfast_net::link::{Handler, Link, LinkState, Net, Peer};
use holdfast_net::service;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::locks::lock;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, error, info, warn};

use super::clock_votes::ClockVotes;
use super::node_agent::{AgentTiming, Effect, Input, NodeAgent};
use super::task_run::{ReleaseReason, TaskRun};

/// Runs the tasks that masters assign to this node. Calls do not wait, and take effect in their order.
pub trait Tasks: Send + Sync {
    /// The masters' newest word. Comes before the tasks in it are run.
    fn follow(&self, _directory: &Directory) {}

    /// Replaces an earlier run of the same task that is still ending.
    fn run(&self, run: TaskRun);

    /// An operator's command to a source whose capture has stopped on an error.
    fn order(&self, run: &TaskRun, order: SourceOrder);

    /// Resolves once this run has published and saved everything it can; a later run of the task is left alone. If the
    /// task is lost during a handover, this is called a second time.
    fn release(&self, run: TaskRun, reason: ReleaseReason) -> BoxFuture<'static, ()>;
}

/// Makes this process's report.
pub type Reporter = Arc<dyn Fn() -> BoxFuture<'static, NodeReport> + Send + Sync>;

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// `[master] node_heartbeat`.
    pub heartbeat: Millis,
    /// At least twice the masters' timeout for a handover.
    pub reclaim: Millis,
}

/// What a member works with.
pub struct MemberParts {
    pub profile: NodeProfile,
    /// host:port, as configured.
    pub masters: Vec<String>,
    pub settings: Settings,
    /// `[cluster] version`.
    pub configured_version: Option<ClusterVersion>,
    pub net: Arc<dyn Net>,
    pub tasks: Arc<dyn Tasks>,
    pub reporter: Reporter,
    /// Until it is true, the masters get only requests, and nothing makes the node a member.
    pub may_join: watch::Receiver<bool>,
    pub clock: Clock,
}

/// Inputs that may wait.
const QUEUE: usize = 1_024;
const REPORT_INTERVAL: Millis = Millis(1_000);
/// An offer may be lost. It is repeated seldom, since masters of 0.3.0 log each one as a message that they cannot decode.
const OFFER_INTERVAL_MS: i64 = 30_000;
/// After so many votes in a row that confirm nothing, the log says so. A vote comes with each report.
const OPEN_VOTES_MAX: u32 = 60;
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Between attempts of one request.
const REQUEST_BACKOFF: Backoff = Backoff { first: Millis(20), most: Millis(200) };
/// For one master's answer, so that another one can still be asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// This node as a member of the cluster, until it is dropped.
pub struct Member {
    inputs: mpsc::Sender<Input>,
    directory: watch::Receiver<Arc<Directory>>,
    updates: watch::Receiver<ClusterUpdates>,
    links: Links,
    running: JoinHandle<()>,
}

/// What the rest of the node learns from the agent beside the directory.
#[derive(Debug, Clone, Default)]
struct ClusterUpdates {
    /// The active master's address.
    active: Option<String>,
    is_safe_to_exit: bool,
    is_displaced: bool,
    trouble: Option<String>,
    is_ahead_of_clock: bool,
}

/// By address.
type Links = Arc<Mutex<BTreeMap<String, Arc<dyn Link>>>>;

/// Receives the masters' messages. Made before the member is: connections need a handler first.
pub struct Mailbox {
    inputs: mpsc::Sender<Input>,
    /// Taken by the member when it starts.
    queue: Mutex<Option<mpsc::Receiver<Input>>>,
    directory: watch::Sender<Arc<Directory>>,
}

impl Default for Mailbox {
    fn default() -> Self {
        let (inputs, queue) = mpsc::channel(QUEUE);
        Self { inputs, queue: Mutex::new(Some(queue)), directory: watch::Sender::default() }
    }
}

impl Mailbox {
    /// As [`Member::directory`], for parts that are made before the member.
    pub fn directory(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.subscribe()
    }
}

/// Service `NODE`.
impl Handler for Mailbox {
    fn call<'a>(&'a self, _peer: &'a Peer, service: u16, _body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(std::future::ready(Err(CallRefusal::no_such_service(service))))
    }

    fn receive<'a>(&'a self, peer: &'a Peer, _service: u16, body: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match codec::decode::<FromMaster>("a master's message", &body) {
                Ok(message) => {
                    let from = NodeName::new(&peer.name);
                    // Fails only when the member has ended.
                    let _ = self.inputs.send(Input::Heard { from, message }).await;
                }
                Err(error) => warn!(peer = peer.name, %error, "cannot decode a master's message"),
            }
        })
    }
}

impl Member {
    /// To be called within a tokio runtime, once for each mailbox.
    pub fn start(mailbox: &Mailbox, parts: MemberParts) -> Self {
        let queue = lock(&mailbox.queue).take().expect("a mailbox has one member");
        let timing = AgentTiming { report_ms: REPORT_INTERVAL.as_i64(), reclaim_ms: parts.settings.reclaim.as_i64() };
        let agent = NodeAgent::new(parts.profile.clone(), &parts.masters, timing);
        let (updates, updated) = watch::channel(ClusterUpdates::default());
        let links = Links::default();
        let masters: BTreeSet<String> = parts.masters.iter().cloned().collect();
        let agent_loop = AgentLoop {
            offered_ms: 0,
            votes: ClockVotes::default(),
            has_vote: false,
            open_votes: 0,
            agent,
            parts,
            inputs: mailbox.inputs.clone(),
            links: links.clone(),
            directory: mailbox.directory.clone(),
            updates,
        };
        agent_loop.dial(&masters);
        let running = tokio::spawn(agent_loop.run(queue));
        let (inputs, directory) = (mailbox.inputs.clone(), mailbox.directory());
        Self { inputs, directory, updates: updated, links, running }
    }

    /// The newest directory; before the first one, an empty directory of version zero.
    pub fn directory(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.clone()
    }

    /// Resolves if another process has taken this node's name; this one runs no task any more.
    pub async fn displaced(&self) {
        self.until(|now| now.is_displaced).await;
    }

    /// Resolves if this process began far ahead of its machine's clock, which is right now, and other nodes do its work.
    pub async fn ahead_of_clock(&self) {
        self.until(|now| now.is_ahead_of_clock).await;
    }

    async fn until(&self, is_so: fn(&ClusterUpdates) -> bool) {
        let mut updates = self.updates.clone();
        if updates.wait_for(is_so).await.is_err() {
            std::future::pending().await
        }
    }

    /// Has the masters move this node's tasks to others. `false`: some are still here at the deadline.
    pub async fn leave(&self, deadline: Duration) -> bool {
        let mut updates = self.updates.clone();
        let left = async {
            self.inputs.send(Input::Leave).await.is_ok()
                && updates.wait_for(|now| now.is_safe_to_exit || now.is_displaced).await.is_ok()
        };
        timeout(deadline, left).await.unwrap_or(false)
    }

    /// Is a master connected that says it is active?
    pub fn has_active_master(&self) -> bool {
        self.updates.borrow().active.is_some()
    }

    /// Why clients should use other nodes, as the active master says.
    pub fn trouble(&self) -> Option<String> {
        let updates = self.updates.borrow();
        updates.trouble.clone().filter(|_| updates.active.is_some())
    }

    /// Why no master can be reached, if none can.
    pub fn not_connected(&self) -> Option<String> {
        let links = lock(&self.links);
        let why = |(address, link): (&String, &Arc<dyn Link>)| match &*link.state().borrow() {
            LinkState::Up { .. } => None,
            LinkState::Down { reason, .. } => Some(format!("{address}: {reason}")),
        };
        let reasons: Option<Vec<String>> = links.iter().map(why).collect();
        reasons.map(|reasons| format!("no master accepts this node; retrying. {}", reasons.join("; ")))
    }

    /// Sends this node's view of the tiers to the active master at once, not only with the next report.
    pub async fn tiers_are(&self, tiers: Vec<TierReport>) {
        // Fails only when the member has ended.
        let _ = self.inputs.send(Input::TiersAre(tiers)).await;
    }

    /// Sends a request to the active master and retries until the deadline, also with other masters.
    pub async fn ask(&self, request: &MasterRequest, deadline: Duration) -> MasterReply {
        let started = instant();
        let body = Bytes::from(codec::encode(request));
        let (mut attempts, mut hint, mut outcome) = (0_u32, None, MasterReply::NotActive { active: None });
        loop {
            let left = deadline.saturating_sub(started.elapsed());
            if let Some(link) = self.link_to_ask(hint.take(), attempts as usize) {
                // The answer comes once the new master has caught up; a retry before that would be refused.
                let is_slow = matches!(request, MasterRequest::AddMaster { .. });
                let within = if is_slow { left } else { left.min(ATTEMPT_TIMEOUT) };
                match link.call(service::CONTROL, body.clone(), within).await {
                    Ok(answer) => match codec::decode::<MasterReply>("a master's answer", &answer) {
                        Ok(MasterReply::NotActive { active }) => hint = active,
                        Ok(answer) => return answer,
                        Err(error) => {
                            warn!(%error, "cannot decode a master's answer");
                            return MasterReply::Unknown;
                        }
                    },
                    // No retry: the capture may have stopped on another error by now, which the command was not meant
                    // for.
                    Err(NetError::Lost { .. } | NetError::Timeout { .. })
                        if matches!(request, MasterRequest::OrderSource { .. }) =>
                    {
                        return MasterReply::Unknown;
                    }
                    // It may have been carried out; all other requests are safe to repeat.
                    Err(NetError::Lost { .. } | NetError::Timeout { .. }) => outcome = MasterReply::Unknown,
                    Err(NetError::Refused { refusal, .. }) if refusal.kind == CallRefusalKind::Malformed => {
                        return MasterReply::Unsupported;
                    }
                    Err(error) => debug!(%error, "a request did not reach a master"),
                }
            }
            attempts += 1;
            let pause = REQUEST_BACKOFF.delay(attempts).duration();
            if started.elapsed() + pause >= deadline {
                return outcome;
            }
            sleep(pause).await;
        }
    }

    /// The link to the master in the hint, else to the active one as far as known, else to the connected ones in turn.
    fn link_to_ask(&self, hint: Option<String>, attempts: usize) -> Option<Arc<dyn Link>> {
        let links = lock(&self.links);
        let preferred = hint.or_else(|| self.updates.borrow().active.clone());
        let connected = |link: &&Arc<dyn Link>| link.state().borrow().peer().is_some();
        let link = preferred.and_then(|address| links.get(&address)).filter(connected);
        link.cloned().or_else(|| {
            let others: Vec<_> = links.values().filter(connected).collect();
            others.get(attempts % others.len().max(1)).map(|link| (*link).clone())
        })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.running.abort();
    }
}

struct AgentLoop {
    agent: NodeAgent,
    parts: MemberParts,
    inputs: mpsc::Sender<Input>,
    links: Links,
    directory: watch::Sender<Arc<Directory>>,
    updates: watch::Sender<ClusterUpdates>,
    /// When the last `VersionOffer` was sent.
    offered_ms: i64,
    votes: ClockVotes,
    /// A vote has come since the last `Fitness`.
    has_vote: bool,
    /// In a row, after which the clock was unconfirmed.
    open_votes: u32,
}

impl AgentLoop {
    async fn run(mut self, mut queue: mpsc::Receiver<Input>) {
        let mut ticks = interval(self.parts.settings.heartbeat.duration());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let input = tokio::select! {
                // Heartbeats go first, so that a full queue does not delay them.
                biased;
                _ = ticks.tick() => Input::Tick,
                Ok(()) = self.parts.may_join.changed() => Input::Tick,
                input = queue.recv() => match input {
                    Some(input) => input,
                    None => return,
                },
            };
            for effect in self.agent.step(self.parts.clock.now_ms(), input) {
                self.carry_out(effect);
            }
            let active = self.agent.active();
            self.updates.send_if_modified(|updates| {
                let is_new = updates.active.as_deref() != active;
                updates.active = active.map(str::to_owned);
                is_new
            });
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Send { .. } if !*self.parts.may_join.borrow() => {}
            Effect::Send { to, message } => self.send(&to, message),
            Effect::ClockVote { read_ms, vote } => self.count_vote(read_ms, vote),
            Effect::Fitness { confirmed_ms, trouble } => {
                let clock = &self.parts.clock;
                confirmed_ms.into_iter().for_each(|at_ms| clock.confirm(at_ms));
                // In this order, a pause between the two does not look like being ahead.
                let (now_ms, machine_ms) = (clock.now_ms(), clock.machine_ms());
                let is_right = confirmed_ms.is_some_and(|at_ms| (machine_ms - at_ms).abs() <= CLOCKS_AGREE_MS);
                if !std::mem::take(&mut self.has_vote) {
                    // A master of 0.3.0 says only whether the machine's clock is right.
                    clock.set_vote(is_right.then_some(machine_ms), false);
                }
                let is_ahead = is_right && trouble.is_some() && now_ms - machine_ms > CLOCK_OFF_MAX_MS;
                self.updates.send_modify(|updates| (updates.trouble, updates.is_ahead_of_clock) = (trouble, is_ahead));
            }
            Effect::MakeReport => {
                // Without an answer to `MakeReport` the node would never report again, so a panic counts as a failure.
                let report = AssertUnwindSafe((self.parts.reporter)()).catch_unwind();
                self.send_later(async move {
                    let report = timeout(REPORT_TIMEOUT, report).await;
                    Input::Reported(report.ok().and_then(Result::ok).map(Box::new))
                });
            }
            Effect::DirectoryIs(directory) => {
                debug!(version = directory.version, term = directory.term, "following a new directory");
                self.directory.send_replace(directory.clone());
                self.parts.tasks.follow(&directory);
            }
            Effect::Release(run, reason) => {
                debug!(task = %run.task, epoch = run.epoch, ?reason, "releasing a task");
                let released = self.parts.tasks.release(run.clone(), reason);
                self.send_later(async move {
                    // In a task of its own: after a panic the run must still count as ended.
                    let _ = tokio::spawn(released).await;
                    Input::Ended(run)
                });
            }
            Effect::Superseded(run) => {
                debug!(task = %run.task, epoch = run.epoch, "another node got a task before its handover was complete");
                tokio::spawn(self.parts.tasks.release(run, ReleaseReason::Lost));
            }
            Effect::Order(run, order) => {
                info!(task = %run.task, ?order, "carrying out an operator's command");
                self.parts.tasks.order(&run, order);
            }
            Effect::Run(run) => {
                debug!(task = %run.task, epoch = run.epoch, attempt = run.attempt, "starting a task");
                self.parts.tasks.run(run);
            }
            Effect::Dial(masters) => self.dial(&masters),
            Effect::SafeToExit => self.updates.send_modify(|updates| updates.is_safe_to_exit = true),
            Effect::Displaced { boot } => {
                let node = &self.parts.profile.name;
                error!(%node, boot, "another process runs under this node's name; this one shuts down. Give each node a unique name");
                self.updates.send_modify(|updates| updates.is_displaced = true);
            }
        }
    }

    fn count_vote(&mut self, read_ms: i64, vote: ClockVote) {
        let clock = &self.parts.clock;
        let now_ms = clock.now_ms();
        if let Some(counted) = self.votes.count(now_ms, read_ms, vote, clock.standing(now_ms)) {
            clock.set_vote(counted.cluster_ms, counted.is_accused);
        }
        self.has_vote = true;
        let is_open = clock.standing(now_ms) == ClockStanding::Unconfirmed;
        self.open_votes = if is_open { self.open_votes.saturating_add(1) } else { 0 };
        if self.open_votes == OPEN_VOTES_MAX {
            warn!(
                "no other node confirms this one's clock, so it removes no expired days. Start another node, or remove \
                 those that will not return: holdfast node-forget NAME"
            );
        }
    }

    fn offer_before(&mut self, message: &FromNode) -> Option<FromNode> {
        let now_ms = self.parts.clock.now_ms();
        let is_repeated = self.agent.directory().cluster_version < ClusterVersion::NEWEST
            && (now_ms - self.offered_ms).abs() >= OFFER_INTERVAL_MS;
        if !is_repeated && !matches!(message, FromNode::Hello { .. }) {
            return None;
        }
        self.offered_ms = now_ms;
        let offer = VersionOffer { reads: ClusterVersion::NEWEST, configured: self.parts.configured_version };
        Some(FromNode::Version { node: self.parts.profile.name.clone(), boot: self.parts.profile.boot, offer })
    }

    fn send(&mut self, to: &str, message: FromNode) {
        let Some(link) = lock(&self.links).get(to).cloned() else { return };
        let offer = self.offer_before(&message);
        let MemberParts { profile, clock, .. } = &self.parts;
        let needs_clock = matches!(message, FromNode::Hello { .. } | FromNode::Heartbeat { report: Some(_), .. });
        let reading = ClockReading { machine_ms: clock.machine_ms(), process_ms: clock.now_ms() };
        let clock = needs_clock.then(|| FromNode::Clock { node: profile.name.clone(), boot: profile.boot, reading });
        for message in offer.into_iter().chain(clock).chain([message]) {
            // A lost message is repeated with the next heartbeat or on the next connection.
            if let Err(error) = link.send(service::CONTROL, codec::encode(&message).into()) {
                debug!(%error, "cannot send a message to a master");
            }
        }
    }

    /// Feeds the future's input to the agent once it is there.
    fn send_later(&self, input: impl Future<Output = Input> + Send + 'static) {
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let input = input.await;
            // Fails only when the member has ended.
            let _ = inputs.send(input).await;
        });
    }

    fn dial(&self, masters: &BTreeSet<String>) {
        let mut links = lock(&self.links);
        links.retain(|address, _| masters.contains(address));
        for address in masters {
            links.entry(address.clone()).or_insert_with(|| {
                let link = self.parts.net.dial(address);
                tokio::spawn(watch_link(address.clone(), link.state(), self.inputs.clone()));
                link
            });
        }
    }
}

/// Reports the link's changes until the link is dropped.
async fn watch_link(address: String, mut state: watch::Receiver<LinkState>, inputs: mpsc::Sender<Input>) {
    loop {
        let input = match &*state.borrow_and_update() {
            LinkState::Up { peer, connection } => {
                Input::Up { address: address.clone(), peer: NodeName::new(&peer.name), connection: *connection }
            }
            LinkState::Down { .. } => Input::Down { address: address.clone() },
        };
        if inputs.send(input).await.is_err() || state.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
#[path = "member_service_tests.rs"]
mod tests;
