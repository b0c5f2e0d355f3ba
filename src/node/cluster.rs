//! The cluster's state as this node shows it: from the active master, or without one from what this node knows itself.
//!
//! Invariant: every node answers within seconds, and the answer names its source.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use holdfast_admin::ports::MasterControl;
use holdfast_admin::readiness::Readiness;
use holdfast_admin::status::upgrade::UpgradeState;
use holdfast_admin::status::view::ClusterView;
use holdfast_admin::status::view_builder::ViewContext;
use holdfast_config::Config;
use holdfast_master::alerts::no_master::{MasterContact, NoMasterAlarm, is_reporter};
use holdfast_master::alerts::plain_incident::PlainIncident;
use holdfast_master::alerts::webhook_service::Webhook;
use holdfast_member::member_service::Member;
use holdfast_model::format::version::{ClusterVersion, UpgradeWait};
use holdfast_model::mode::TierStanding;
use holdfast_model::task::NodeName;
use holdfast_net::control::{ClusterState, Directory, MasterReply, MasterRequest, MasterStatus, NodeStatus, Sample};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use tracing::{info, warn};

use super::external::External;
use super::observe::Observer;

/// For the active master's answer. An election takes less.
const STATE_TIMEOUT: Duration = Duration::from_millis(1_500);
const MASTER_CHECK: Duration = Duration::from_secs(1);
/// For an operator's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The cluster's history, kept on each node: a new active master knows nothing from before its election.
#[derive(Debug, Default)]
pub struct Past(VecDeque<Sample>);

const SAMPLES_MAX: usize = 600;
const AGE_MAX_MS: i64 = 600_000;
/// Clocks may differ by so much. Samples from further in the future are dropped: they would keep newer ones out.
const AHEAD_MAX_MS: i64 = 5_000;

impl Past {
    /// The time of the newest sample, Unix milliseconds.
    fn known_ms(&mut self, now_ms: i64) -> i64 {
        self.0.retain(|sample| (now_ms - AGE_MAX_MS..=now_ms + AHEAD_MAX_MS).contains(&sample.at_ms));
        self.0.back().map_or(0, |sample| sample.at_ms)
    }

    /// Adds samples, and returns all.
    fn with(&mut self, newer: &[Sample]) -> Vec<Sample> {
        for sample in newer {
            // Requests run in parallel, so another one may have added the same sample.
            if self.0.back().is_none_or(|last| last.at_ms < sample.at_ms) {
                self.0.push_back(*sample);
            }
        }
        self.0.drain(..self.0.len().saturating_sub(SAMPLES_MAX));
        self.0.iter().copied().collect()
    }
}

/// Makes the cluster's view for people.
pub struct ClusterKnowledge {
    pub me: NodeName,
    pub build: &'static str,
    pub config: Config,
    pub member: Arc<Member>,
    pub observer: Arc<Observer>,
    pub services: Vec<Arc<External>>,
    pub readiness: Readiness,
    pub clock: Clock,
    /// Since when no active master has answered, Unix milliseconds.
    pub alone_since_ms: Mutex<Option<i64>>,
    pub past: Mutex<Past>,
    pub no_master: Mutex<NoMasterAlarm>,
}

impl ClusterKnowledge {
    /// Reports that no master is active, for as long as the node runs.
    pub async fn watch_masters(self: Arc<Self>, is_master: bool) {
        let webhook = Webhook::start(&self.config.alert_settings(), &self.config.cluster.name);
        loop {
            tokio::time::sleep(MASTER_CHECK).await;
            let contact = match (self.member.has_active_master(), self.member.not_connected()) {
                (true, _) => MasterContact::Active,
                (false, None) => MasterContact::Standbys,
                (false, Some(_)) => MasterContact::None,
            };
            let is_reporter = is_reporter(&self.me, is_master, contact, &self.member.directory().borrow());
            let due = lock(&self.no_master).check(self.clock.now_ms(), &self.me, contact, is_reporter);
            let Some(incident) = due else { continue };
            match incident.closed_ms {
                None => warn!(subject = incident.subject, text = incident.text, "incident opened"),
                Some(_) => info!(subject = incident.subject, "incident closed"),
            }
            webhook.notify(PlainIncident::of(&incident, None));
        }
    }

    pub async fn view(&self) -> ClusterView {
        let history_after_ms = lock(&self.past).known_ms(self.clock.now_ms());
        let mut state = match self.member.ask(&MasterRequest::State { history_after_ms }, STATE_TIMEOUT).await {
            MasterReply::State(state) => {
                *lock(&self.alone_since_ms) = None;
                *state
            }
            _ => self.own_state().await,
        };
        state.history = lock(&self.past).with(&state.history);
        let upgrade = self.upgrade(&state).await;
        let now_ms = self.clock.now_ms();
        let alone_since_ms = state.active.is_none().then(|| *lock(&self.alone_since_ms).get_or_insert(now_ms));
        let no_master_since_ms = lock(&self.no_master).open().map(|open| open.opened_ms).or(alone_since_ms);
        let restored = self.member.directory().borrow().push_history.restored;
        let about = ViewContext {
            name: self.config.cluster.name.clone(),
            version: self.build.to_owned(),
            timezone: self.config.cluster.timezone.clone(),
            partitions: self.config.cluster.partitions,
            now_ms,
            node: self.me.clone(),
            phase: self.readiness.phase(),
            no_master_since_ms,
            restored_ms: restored.map(|restored| restored.at_ms),
            upgrade,
            manual: self.config.tiers.manual(),
            adding_tables: {
                let directory = self.member.directory().borrow().clone();
                let adding = directory.adding_tables.iter().flatten().filter(|table| !self.config.captures(table));
                adding.map(|table| table.to_string()).collect()
            },
        };
        let mut view = ClusterView::of(&state, about);
        view.redundancy.add_services(self.services.iter().map(|service| service.redundancy()).collect());
        view
    }

    async fn upgrade(&self, state: &ClusterState) -> UpgradeState {
        let version = self.member.directory().borrow().cluster_version;
        let mut upgrade = UpgradeState { version, configured: self.config.cluster.version, wait: None };
        if let Some(active) = state.active.as_ref().filter(|_| version < ClusterVersion::NEWEST) {
            upgrade.wait = match self.member.ask(&MasterRequest::Upgrade, STATE_TIMEOUT).await {
                MasterReply::Upgrade(wait) => wait,
                MasterReply::Unsupported => Some(UpgradeWait::Behind(vec![active.to_string()])),
                _ => None,
            };
        }
        upgrade
    }

    /// The last directory and this node's own report. Other nodes' reports go to the masters only.
    async fn own_state(&self) -> ClusterState {
        let report = Arc::new(self.observer.report().await);
        let directory: Arc<Directory> = self.member.directory().borrow().clone();
        let at_ms = self.clock.now_ms();
        let node = |(profile, state): &(_, _)| {
            let profile: &holdfast_model::task::NodeProfile = profile;
            let is_me = profile.name == self.me;
            NodeStatus {
                profile: profile.clone(),
                state: *state,
                since_ms: report.started_ms,
                heard_ms: is_me.then_some(at_ms),
                report: is_me.then(|| report.clone()),
            }
        };
        let tier = |(tier, mode): &(_, _)| (*tier, TierStanding { mode: *mode, ..TierStanding::default() });
        let master = |(address, id): (&String, u64)| MasterStatus {
            id,
            address: address.clone(),
            node: None,
            is_active: false,
            votes: true,
            reachable: false,
        };
        ClusterState {
            at_ms,
            active: None,
            term: directory.term,
            version: directory.version,
            nodes: directory.nodes.iter().map(node).collect(),
            tasks: directory.tasks.clone(),
            tiers: directory.modes.iter().map(tier).collect(),
            masters: directory.masters.iter().zip(1..).map(master).collect(),
            incidents: lock(&self.no_master).open().cloned().into_iter().collect(),
            history: Vec::new(),
        }
    }
}

/// Sends operators' requests to the active master.
pub struct OperatorRequests(pub Arc<Member>);

impl MasterControl for OperatorRequests {
    fn ask(&self, request: MasterRequest) -> BoxFuture<'static, MasterReply> {
        let member = self.0.clone();
        async move {
            let reply = member.ask(&request, REQUEST_TIMEOUT).await;
            if matches!(reply, MasterReply::Unsupported)
                && let MasterReply::State(state) =
                    member.ask(&MasterRequest::State { history_after_ms: i64::MAX }, STATE_TIMEOUT).await
                && let Some(active) = state.active
            {
                return MasterReply::Refused {
                    reason: format!("this needs an upgrade of {active}, the active master"),
                };
            }
            reply
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_past_outlasts_the_master_that_knew_it_and_stays_bounded() {
        let mut past = Past::default();
        let samples = |times: std::ops::Range<i64>| -> Vec<Sample> {
            times.map(|at| Sample { at_ms: at * 1_000, ..Sample::default() }).collect()
        };
        assert_eq!((past.known_ms(9_000), past.with(&samples(1..9)).len()), (0, 8));
        // Two asked at once, and another master knows little.
        assert_eq!((past.known_ms(9_000), past.with(&samples(7..11)).len(), past.with(&[]).len()), (8_000, 10, 10));
        assert_eq!(past.with(&samples(11..2_000)).len(), SAMPLES_MAX);
        assert_eq!(past.known_ms(1_500_000), 1_505_000, "the clock was set back");
        assert_eq!(past.known_ms(9_000_000), 0, "hours later nothing of it is of use");
    }
}
