//! Finds what is wrong with the cluster, since when, and what to do about it. Pure.
//!
//! Invariant: a healthy cluster has no complaints. Their number does not grow with the number of nodes or partitions. One
//! is bad only if users notice it. What operators do on purpose is a note, as long as users notice nothing.

use std::collections::BTreeMap;

use holdfast_model::incident::{IncidentKind, NO_MASTER, NO_STORE, OLD_ANSWERS, UNFIT_NODES};
use holdfast_model::mode::Mode;
use holdfast_model::report::TaskState;

use super::root_cause::{self, Subject};
use super::user_view::{of_unknown_age, old};
use super::view::{
    ClusterView, Complaint, Level, NodeState, NodeView, Rates, TaskKind, TaskView, TierView, to_rfc3339,
};
use crate::format::{capital, count, duration, list};

/// A sentence lists this many names, and the number of the others.
pub(super) const NAMES_MOST: usize = 5;
/// Incidents with a complaint of their own.
const INCIDENTS_MOST: usize = 5;
/// Nodes report once a second. For so long, a new node or a new owner is no cause for a complaint.
pub const SETTLING_MS: i64 = 3_000;
/// A complaint is made if the backlog in mq takes longer than this.
const BEHIND_SECONDS: f64 = 10.0;
/// Fewer changes than this are no backlog, however slowly they are processed.
const BEHIND_CHANGES: u64 = 1_000;

/// What is wrong, and what happens on purpose.
#[derive(Debug, Default)]
pub struct Findings {
    /// The worst cause first, each before what follows from it.
    pub complaints: Vec<Complaint>,
    pub notes: Vec<Complaint>,
}

/// Needs the view's `answers` and `intake`.
pub fn findings(view: &ClusterView) -> Findings {
    let is_noticed = view.answers.level(view).max(view.intake.level(view)) == Level::Bad;
    let mut found = Found { view, is_noticed, complaints: Vec::new(), notes: Vec::new() };
    found.masters();
    found.store();
    view.tiers.iter().filter(|tier| !tier.absent).for_each(|tier| found.tier(tier));
    found.owners();
    found.nodes();
    found.tasks();
    found.gaps();
    found.inexact_answers();
    found.refused_rows();
    found.backlog();
    found.old_answers();
    found.incidents();
    found.own_phase();
    Findings { complaints: root_cause::in_order(found.complaints), notes: found.notes }
}

pub(super) struct Found<'a> {
    pub view: &'a ClusterView,
    /// Users notice: answers are not exact or old, or rows are refused.
    pub is_noticed: bool,
    complaints: Vec<(Subject, Complaint)>,
    notes: Vec<Complaint>,
}

impl Found<'_> {
    pub fn add(
        &mut self,
        subject: Subject,
        level: Level,
        what: String,
        since: Option<String>,
        advice: impl Into<String>,
    ) {
        self.complaints.push((subject, Complaint { level, what, since, advice: advice.into(), follows_from: None }));
    }

    pub fn note(&mut self, what: String, since: Option<String>, advice: impl Into<String>) {
        self.notes.push(Complaint { level: Level::Good, what, since, advice: advice.into(), follows_from: None });
    }

    /// When an open incident began.
    pub fn opened(&self, kind: IncidentKind, subject: &str) -> Option<String> {
        let mut open = self.view.incidents.iter().filter(|incident| incident.closed.is_none());
        let found = open.find(|incident| incident.kind == kind && incident.subject == subject);
        found.map(|incident| incident.opened.clone())
    }

    fn masters(&mut self) {
        let (here, away): (Vec<_>, Vec<_>) = self.view.masters.iter().partition(|it| it.reachable || it.active);
        let addresses: Vec<String> = away.iter().map(|master| master.address.clone()).collect();
        let names = list(&addresses, NAMES_MOST);
        if self.view.active_master.is_none() {
            let away = if names.is_empty() { String::new() } else { format!(" Not reachable from here: {names}.") };
            let advice = format!(
                "Queries are answered and rows are counted as before, but lost nodes are not replaced and modes do not \
                 change. The masters elect a new one by themselves; if that takes long, start the missing masters again.{away} \
                 Until then this page knows only {}.",
                self.view.answered_by
            );
            return self.add(
                Subject::Apart,
                Level::Bad,
                "No active master".to_owned(),
                self.view.no_master_since.clone(),
                advice,
            );
        }
        if !away.is_empty() {
            let voters = self.view.masters.iter().filter(|it| it.votes).count();
            let spare = here.iter().filter(|it| it.votes).count().saturating_sub(voters / 2 + 1);
            let left = match spare {
                0 => "no other may fail, or tasks can no longer be reassigned".to_owned(),
                spare => format!("{spare} more may fail"),
            };
            let what = format!("{} of {} masters not reachable", away.len(), here.len() + away.len());
            let since = self.opened(IncidentKind::Other, "masters");
            self.add(
                Subject::Apart,
                Level::Warn,
                what,
                since,
                format!("Start {names} again; if it runs, check its disk and its log. Until then {left}."),
            );
        }
    }

    fn owners(&mut self) {
        let view = self.view;
        let of = |kind: TaskKind| -> Vec<String> {
            let is_it = |task: &&TaskView| task.owner.is_none() && task.kind == kind && !view.is_moving(task);
            view.tasks.iter().filter(is_it).map(subject).collect()
        };
        for (kind, role, subject) in [
            (TaskKind::Compute, "slave", "computations"),
            (TaskKind::Gate, "gate", "gates"),
            (TaskKind::Capture, "capture", "other tasks"),
            (TaskKind::Archive, "slave", "other tasks"),
            (TaskKind::Analyse, "query", "other tasks"),
            (TaskKind::View, "query", "other tasks"),
            (TaskKind::Store, "store", "stores"),
        ] {
            let unowned = of(kind);
            if !unowned.is_empty() {
                let what = match kind {
                    TaskKind::Compute => format!("Nobody computes {}", partitions(&unowned)),
                    TaskKind::Gate => format!("No gate for {}", partitions(&unowned)),
                    _ => format!("No node for {} of {}", kind.name(), list(&unowned, NAMES_MOST)),
                };
                let advice = format!("Start a node with the role {role}: holdfast node --role {role} --join …");
                self.add(Subject::Moving, Level::Warn, what, self.opened(IncidentKind::Unowned, subject), advice);
            }
        }
    }

    fn nodes(&mut self) {
        let of = |is_it: &dyn Fn(&NodeView) -> bool| -> Vec<&NodeView> {
            self.view.nodes.iter().filter(|node| is_it(node)).collect()
        };
        let lends = |node: &NodeView| !self.view.is_store_a_task() && node.roles.iter().any(|role| role == "store");
        let is_lost = |node: &NodeView| node.state == NodeState::Lost;
        let (stores, lost) =
            (of(&|node| is_lost(node) && lends(node)), of(&|node| is_lost(node) && !lends(node) && !node.stopped));
        let notes = [
            (of(&|node| node.stopped), "was stopped", "If it will not come back: holdfast node-forget NAME"),
            (of(&|node| node.state == NodeState::Draining), "is leaving", "Its tasks move to other nodes first."),
            (
                of(&|node| node.state == NodeState::Suspect),
                "is not connected",
                "If it does not return in a moment, other nodes take over its tasks.",
            ),
        ];
        if let Some(since) = stores.iter().map(|node| node.since.clone()).min() {
            let names = names(&stores);
            let advice = format!(
                "It serves the embedded tiers to all other nodes. Start it again with its data folder: holdfast node --role store --name {names}"
            );
            self.add(Subject::Store, Level::Warn, format!("Node {names} is lost"), Some(since), advice);
        }
        if let Some(since) = lost.iter().map(|node| node.since.clone()).min() {
            let names = names(&lost);
            let (what, again) = match lost.len() {
                1 => (
                    format!("Node {names} is lost"),
                    format!("Start it again, or, if it will not come back: holdfast node-forget {names}"),
                ),
                many => (
                    format!("{many} nodes are lost: {names}"),
                    "Start them again, or remove each: holdfast node-forget NAME".to_owned(),
                ),
            };
            let works =
                |node: &&NodeView| node.roles.iter().any(|role| ["gate", "slave", "capture"].contains(&role.as_str()));
            let is_taken_over = self.view.tasks.iter().all(|task| task.owner.is_some());
            let others = if is_taken_over && lost.iter().any(works) { "Other nodes do its work. " } else { "" };
            self.add(Subject::Node, Level::Warn, what, Some(since), format!("{others}{again}"));
        }
        for (nodes, words, advice) in notes {
            if let Some(since) = nodes.iter().map(|node| node.since.clone()).min() {
                let names = names(&nodes);
                self.note(format!("{names} {words}"), Some(since), advice.replace("NAME", &names));
            }
        }
        let has_master = self.view.active_master.is_some();
        let is_settled = |since: &str| self.view.age_ms(since).is_none_or(|age_ms| age_ms > SETTLING_MS);
        let quiet =
            |node: &&NodeView| has_master && node.state == NodeState::Alive && !node.reports && is_settled(&node.since);
        let names: Vec<String> = self.view.nodes.iter().filter(quiet).map(|node| node.name.clone()).collect();
        if !names.is_empty() {
            let what = format!("No report from {}", list(&names, NAMES_MOST));
            let advice = "Connected, but without a report of their state; check their logs if it continues.";
            self.add(Subject::Node, Level::Warn, what, None, advice);
        }
    }

    fn tasks(&mut self) {
        for ((kind, state), _) in self.view.task_counts() {
            // Without an active master no reports arrive here.
            if state == TaskState::Running || state == TaskState::Silent && self.view.active_master.is_none() {
                continue;
            }
            let is_it = |task: &&TaskView| {
                task.kind == kind && task.state == state && task.owner.is_some() && !self.is_explained(task)
            };
            let of: Vec<&TaskView> = self.view.tasks.iter().filter(is_it).collect();
            let Some(first) = of.first() else { continue };
            let subjects: Vec<String> = of.iter().map(|task| subject(task)).collect();
            let what = format!("{} is {} {}", capital(kind.name()), state.name(), affected(kind, &subjects));
            let node = first.owner.as_deref().unwrap_or("its node");
            let advice = match state {
                TaskState::Failing if kind == TaskKind::Capture => format!(
                    "A lost connection is restored by itself. Otherwise fix the reported cause, then run `holdfast \
                     source {} retry`, or `pass` if the reason offers that.",
                    subjects[0]
                ),
                TaskState::Failing => {
                    format!("It continues by itself once the cause is gone. The log of {node} says more.")
                }
                TaskState::Catching if kind == TaskKind::Capture => {
                    "It goes on by itself. A table's answers are not exact until it is read.".to_owned()
                }
                TaskState::Catching => "It reads what it missed; answers get older meanwhile.".to_owned(),
                TaskState::Fenced => {
                    "A newer owner has taken over. If this continues, another cluster may use the same services."
                        .to_owned()
                }
                _ => format!("It is busy or about to move; if it continues, check the log of {node}."),
            };
            let about = if state == TaskState::Failing { Subject::Failing } else { Subject::Moving };
            self.add(about, Level::Warn, what, since(&of), reasons(kind, &of) + &advice);
        }
    }

    /// The task is only being moved, or fails because of a tier that has its own complaint.
    fn is_explained(&self, task: &TaskView) -> bool {
        match task.state {
            // An owner that does not start its task for longer is worth a complaint.
            TaskState::Catching => task
                .since
                .as_ref()
                .is_none_or(|since| self.view.age_ms(since).is_some_and(|age_ms| age_ms <= SETTLING_MS)),
            TaskState::Failing => {
                let is_away = |tier: &&TierView| tier.mode != Mode::Normal || !tier.troubled_nodes.is_empty();
                let mut away = self.view.tiers.iter().filter(is_away);
                task.failing_tier.is_some_and(|failing| away.any(|tier| tier.tier == failing.name()))
            }
            _ => false,
        }
    }

    fn gaps(&mut self) {
        let with_gaps: Vec<String> = self.view.tasks.iter().filter(|task| task.gaps > 0).map(subject).collect();
        if !with_gaps.is_empty() {
            let what = format!("Changes are missing {}", affected(TaskKind::Compute, &with_gaps));
            let reason =
                |task: &TaskView| Some(format!("In partition {}, {}. ", subject(task), task.inexact.as_ref()?));
            let reason = self.view.tasks.iter().filter(|task| task.gaps > 0).find_map(reason);
            let advice = "Answers that need them say that they are not exact. Gaps close only if a source or a tier still has the \
                          changes. Rows that a metric cannot compute stay missing; the log of their slave names them.";
            self.add(
                Subject::Apart,
                Level::Bad,
                what,
                self.opened(IncidentKind::Gap, "partitions"),
                reason.unwrap_or_default() + advice,
            );
        }
    }

    /// Answers that are not exact for other reasons than gaps.
    fn inexact_answers(&mut self) {
        let inexact = |task: &&TaskView| {
            task.kind == TaskKind::Compute
                && task.state == TaskState::Running
                && task.gaps == 0
                && task.inexact.is_some()
        };
        let inexact: Vec<&TaskView> = self.view.tasks.iter().filter(inexact).collect();
        if let Some(why) = inexact.first().and_then(|task| task.inexact.clone()) {
            let subjects: Vec<String> = inexact.iter().map(|task| subject(task)).collect();
            let what = format!("Answers are not exact {}", affected(TaskKind::Compute, &subjects));
            self.add(
                Subject::Apart,
                Level::Bad,
                what,
                since(&inexact),
                format!("Reason in partition {}: {why}.", subjects[0]),
            );
        }
    }

    fn refused_rows(&mut self) {
        let intake = &self.view.intake;
        if intake.taken == Some(false) {
            let refuses =
                |task: &&TaskView| task.kind == TaskKind::Gate && task.kept_in.is_none() && task.owner.is_some();
            let why = self.view.tasks.iter().filter(refuses).map(|task| &task.detail).find(|detail| !detail.is_empty());
            let why = why.map(|why| format!("Reason: {why}. ")).unwrap_or_default();
            let advice = format!("{why}Nothing of a refused request is counted: send it again later.");
            let what = match intake.refusing_partitions {
                all if all == usize::from(self.view.partitions) => "Rows are refused".to_owned(),
                some => format!("Rows are refused in {some} of {} partitions", self.view.partitions),
            };
            self.add(Subject::Symptom, Level::Bad, what, intake.since.clone(), advice);
        }
    }

    fn backlog(&mut self) {
        let lag = self.view.freshness.lag;
        if let Some(seconds) = seconds_behind(lag, self.view.rates) {
            let samples = self.view.history.iter().rev();
            let earlier = samples.take_while(|sample| seconds_behind(sample.freshness.lag, sample.rates).is_some());
            let since = earlier.last().map(|sample| to_rfc3339(sample.at_ms));
            let what = format!("Gates are behind: {} changes wait in mq", count(lag as f64));
            let work = duration(seconds * 1e3);
            let advice =
                format!("That is about {work} of work. More nodes with the roles gate and slave help at once.");
            self.add(Subject::Symptom, Level::Warn, what, since, advice);
        }
    }

    fn old_answers(&mut self) {
        let among = |tasks: &[&TaskView]| {
            affected(TaskKind::Compute, &tasks.iter().map(|task| subject(task)).collect::<Vec<_>>())
        };
        let (old, unknown) = (old(self.view), of_unknown_age(self.view));
        let age = |task: &TaskView| self.view.age_ms(task.as_of.as_deref()?);
        if let Some(oldest) = old.iter().max_by_key(|task| age(task)) {
            let by = duration(age(oldest).unwrap_or_default() as f64);
            let what = format!("Results are up to {by} old {}", among(&old));
            let owner = oldest.owner.as_deref().unwrap_or("nobody");
            let advice = format!(
                "Partition {} is the oldest. Check the load of its owner {owner}, and whether sources are behind.",
                subject(oldest)
            );
            self.add(Subject::Symptom, Level::Bad, what, oldest.as_of.clone(), advice);
        }
        if !unknown.is_empty() {
            let what = format!("The age of results is not known {}", among(&unknown));
            let advice =
                "It is known once a partition has an owner, and has heard from its gate and from every source.";
            self.add(Subject::Symptom, Level::Bad, what, since(&unknown), advice);
        }
    }

    /// Open incidents that no other complaint covers.
    fn incidents(&mut self) {
        let has = |is_it: &dyn Fn(&TaskView) -> bool| self.view.tasks.iter().any(is_it);
        let has_gaps = has(&|task| task.gaps > 0);
        let fails = has(&|task| matches!(task.state, TaskState::Failing | TaskState::Fenced));
        let open = self.view.incidents.iter().filter(|incident| incident.closed.is_none());
        let own: Vec<_> = open
            .filter(|incident| match (incident.kind, incident.subject.as_str()) {
                (IncidentKind::Gap, _) => !has_gaps,
                (IncidentKind::Other, "masters" | NO_MASTER | NO_STORE | OLD_ANSWERS) => false,
                (IncidentKind::Other, "failing tasks") => !fails,
                (IncidentKind::Unavailable | IncidentKind::Other, _) => true,
                _ => false,
            })
            .collect();
        for incident in own.iter().take(INCIDENTS_MOST) {
            let is_noticed = matches!(incident.kind, IncidentKind::Gap | IncidentKind::Unavailable);
            let level = if is_noticed { Level::Bad } else { Level::Warn };
            let what = format!("{}: {}", incident.subject, incident.text);
            self.add(
                if incident.subject == UNFIT_NODES { Subject::Node } else { Subject::Symptom },
                level,
                what,
                Some(incident.opened.clone()),
                "The incident closes by itself when its cause is gone.",
            );
        }
        if own.len() > INCIDENTS_MOST {
            let what = format!("{} more incidents are open", own.len() - INCIDENTS_MOST);
            self.add(Subject::Symptom, Level::Warn, what, None, "They are in the list of incidents.");
        }
    }

    fn own_phase(&mut self) {
        if !self.view.ready {
            let own = self.view.nodes.iter().find(|node| node.name == self.view.answered_by);
            let state = own.map_or("starting", |node| node.state.name());
            let what = format!("Not ready: node {} is {state}", self.view.answered_by);
            self.add(
                Subject::Apart,
                Level::Warn,
                what,
                None,
                "Until it is ready, /readyz tells load balancers to avoid it.",
            );
        }
    }
}

/// What these tasks say of themselves, each reason once.
fn reasons(kind: TaskKind, tasks: &[&TaskView]) -> String {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| !task.detail.is_empty()) {
        by_reason.entry(&task.detail).or_default().push(subject(task));
    }
    let said = |(reason, subjects): (&&str, &Vec<String>)| match by_reason.len() {
        1 => format!("Reason: {reason}. "),
        _ => format!("Reason {}: {reason}. ", affected(kind, subjects)),
    };
    let more = by_reason.len().checked_sub(NAMES_MOST).filter(|more| *more > 0);
    let more = more.map(|more| format!("{more} more reasons: holdfast status --partitions. "));
    by_reason.iter().take(NAMES_MOST).map(said).chain(more).collect()
}

/// Since when the first of these tasks has been in its state.
fn since(tasks: &[&TaskView]) -> Option<String> {
    tasks.iter().filter_map(|task| task.since.clone()).min()
}

/// How long the backlog in mq takes, if that is worth a complaint.
pub(super) fn seconds_behind(lag: u64, rates: Rates) -> Option<f64> {
    let seconds = lag as f64 / rates.changes_applied.max(1.0);
    (lag >= BEHIND_CHANGES && seconds > BEHIND_SECONDS).then_some(seconds)
}

fn names(nodes: &[&NodeView]) -> String {
    let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
    list(&names, NAMES_MOST)
}

fn subject(task: &TaskView) -> String {
    match (task.partition, &task.subject) {
        (Some(partition), _) => partition.to_string(),
        (None, subject) => subject.clone().unwrap_or_default(),
    }
}

fn affected(kind: TaskKind, subjects: &[String]) -> String {
    match kind {
        TaskKind::Gate | TaskKind::Compute => format!("in {}", partitions(subjects)),
        _ => format!("for {}", list(subjects, NAMES_MOST)),
    }
}

fn partitions(subjects: &[String]) -> String {
    let names = list(subjects, NAMES_MOST);
    match subjects.len() {
        1 => format!("partition {names}"),
        len if len > NAMES_MOST => format!("{len} partitions ({names})"),
        _ => format!("partitions {names}"),
    }
}
