//! Faults, chosen by the seed, and their repair.
//!
//! Invariant: every fault is repaired when the trouble ends. Faults are counted by kind.

use std::collections::BTreeMap;

use holdfast::model::applied::Applied;
use holdfast::model::batch::Chunk;
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::Span;
use holdfast::query::quality::Quality;
use holdfast::slave::partition::phase::PartitionPhase;

use crate::assigner::{Kind, Task};
use crate::calls::{TIERS, Tier};
use crate::capture::CAPTURE_NODE;
use crate::checkers::Violation;
use crate::control::trouble::CONTROL_FAULTS;
use crate::event::Event;
use crate::query_client::QUERY_NODE;
use crate::shop;
use crate::world::{Link, NodeId, Role, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    // Chosen at random times.
    Crash,
    Stop,
    Slow,
    ClockJump,
    Reassign,
    MqDown,
    KvDown,
    /// kv is down for longer, and the bypass begins.
    KvBypassed,
    /// kv is bypassed although it works.
    KvDrilled,
    HotDown,
    CacheDown,
    ColdDown,
    SeveralDown,
    TierSlow,
    /// A node's calls do not reach a tier.
    Cut,
    /// A tier's replies do not reach a node.
    CutBack,
    KvLostWrites,
    KvEmptied,
    SnapshotLost,
    SnapshotTorn,
    HotLostWrites,
    HotEmptied,
    CacheEmptied,
    ColdEmptied,
    // Of the control plane: masters, nodes and their connections.
    WireBroken,
    /// Some nodes cannot reach the others, in either direction.
    Apart,
    /// The same, in one direction.
    Deaf,
    ActiveCrash,
    ActiveStop,
    MastersCrash,
    SlowDisk,
    /// An operator drains a node.
    Drain,
    /// A node stops cleanly, and starts again.
    Leave,
    /// An operator changes what is counted.
    Define,
    // Of single messages.
    RequestLost,
    RequestLate,
    AnswerLost,
    InFlightLost,
    PushLost,
    PushDoubled,
    PushDelayed,
    OfferLost,
    OfferAnswerLost,
    /// Lost because one node cannot reach the other.
    Unreached,
}

/// Faults to choose from; repeated ones are more frequent.
pub const FAULTS: &[Fault] = &[
    Fault::Crash,
    Fault::Crash,
    Fault::Crash,
    Fault::Stop,
    Fault::Stop,
    Fault::Slow,
    Fault::ClockJump,
    Fault::Reassign,
    Fault::Reassign,
    Fault::MqDown,
    Fault::KvDown,
    Fault::KvBypassed,
    Fault::KvBypassed,
    Fault::KvDrilled,
    Fault::HotDown,
    Fault::CacheDown,
    Fault::ColdDown,
    Fault::SeveralDown,
    Fault::TierSlow,
    Fault::Cut,
    Fault::CutBack,
    Fault::KvLostWrites,
    Fault::KvLostWrites,
    Fault::KvEmptied,
    Fault::SnapshotLost,
    Fault::SnapshotTorn,
    Fault::HotLostWrites,
    Fault::HotLostWrites,
    Fault::HotEmptied,
    Fault::CacheEmptied,
    Fault::ColdEmptied,
];

/// What happened in a run.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub faults: BTreeMap<Fault, u64>,
    pub answers: u64,
    pub exact: u64,
    /// Answers without `as_of`.
    pub unknown: u64,
    /// Queries that only hot could answer, refused because of its limit.
    pub turned_away: u64,
    pub served_by: BTreeMap<&'static str, u64>,
    pub accepted: u64,
    pub duplicates: u64,
    pub refused: u64,
    pub copies: u64,
    pub voids: u64,
    /// Batches that kv got before mq.
    pub direct_appends: u64,
    pub shed: u64,
    pub shed_captured: u64,
    /// Stated numbers of missing changes that were compared with the truth.
    pub numbers: u64,
    pub cut_emissions: u64,
    /// Files made of results that leave memory, and reads of such results.
    pub closed_days: u64,
    pub late_blocks: u64,
    /// Reads of the archive for extremes.
    pub refills: u64,
    pub removed_files: u64,
    pub mq_trims: u64,
    /// Partitions that state a permanent gap at the end.
    pub stated: u64,
    // Of the control plane.
    pub elections: u64,
    pub restores: u64,
    pub handovers: u64,
    pub releases: u64,
    pub clean_exits: u64,
    pub moves: u64,
    /// Calls that circuit breakers refused, and how often a breaker closed again.
    pub refusals: u64,
    pub returns: u64,
}

impl Tally {
    pub fn hit(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub fn answered(&mut self, quality: &Quality) {
        self.answers += 1;
        self.exact += u64::from(quality.exact);
        self.unknown += u64::from(quality.as_of_ms.is_none());
        for by in &quality.served_by {
            *self.served_by.entry(by.as_str()).or_default() += 1;
        }
    }

    pub fn add(&mut self, other: &Self) {
        other.faults.iter().for_each(|(fault, times)| *self.faults.entry(*fault).or_default() += times);
        other.served_by.iter().for_each(|(by, times)| *self.served_by.entry(by).or_default() += times);
        self.answers += other.answers;
        self.exact += other.exact;
        self.unknown += other.unknown;
        self.turned_away += other.turned_away;
        self.accepted += other.accepted;
        self.duplicates += other.duplicates;
        self.refused += other.refused;
        self.copies += other.copies;
        self.voids += other.voids;
        self.direct_appends += other.direct_appends;
        self.shed += other.shed;
        self.shed_captured += other.shed_captured;
        self.numbers += other.numbers;
        self.cut_emissions += other.cut_emissions;
        self.closed_days += other.closed_days;
        self.removed_files += other.removed_files;
        self.late_blocks += other.late_blocks;
        self.refills += other.refills;
        self.mq_trims += other.mq_trims;
        self.stated += other.stated;
        self.elections += other.elections;
        self.restores += other.restores;
        self.handovers += other.handovers;
        self.releases += other.releases;
        self.clean_exits += other.clean_exits;
        self.moves += other.moves;
        self.refusals += other.refusals;
        self.returns += other.returns;
    }
}

/// The end of a fault.
#[derive(Debug, Clone, Copy)]
pub enum Repair {
    Start(NodeId),
    Quicken(NodeId),
    Raise(Tier),
    QuickenTier(Tier),
    Join(NodeId, Tier),
}

impl World {
    pub fn fault(&mut self) {
        if !self.trouble || self.plan.faults.is_empty() {
            return;
        }
        let next_ms = self.about(self.plan.fault_every_ms);
        self.after(next_ms, Event::Fault);
        let fault = *self.random.pick(&self.plan.faults);
        self.make(fault);
    }

    pub fn make(&mut self, fault: Fault) {
        self.log(|| format!("fault {fault:?}"));
        let partition = *self.random.pick(&[PartitionId(0), PartitionId(1)]);
        if self.has_effect(fault, partition) {
            self.tally.hit(fault);
        }
        let node = self.random.below(self.nodes.len());
        let tier = *self.random.pick(&TIERS);
        match fault {
            Fault::Crash => self.crash(node),
            Fault::Stop => self.stop(node),
            Fault::Slow => {
                self.nodes[node].slowness = self.random.between(10, 100);
                let until_ms = self.random.between(300, 3_000);
                self.after(until_ms, Event::Repair(Repair::Quicken(node)));
            }
            Fault::ClockJump => {
                let most_ms = self.plan.clock_off_ms;
                self.nodes[node].clock_off_ms = self.random.between(-most_ms, most_ms);
            }
            Fault::Reassign => {
                let kind = *self.random.pick(&[Kind::Gate, Kind::Slave]);
                self.reassign(Task { kind, partition });
            }
            Fault::MqDown => self.stop_tier(Tier::Mq),
            Fault::KvDown => self.stop_tier(Tier::Kv),
            Fault::KvBypassed => {
                let (from_ms, for_ms) = (self.random.between(100, 1_500), self.random.between(1_500, 8_000));
                self.tiers.set_up(Tier::Kv, false);
                self.after(from_ms, Event::Bypass(true));
                self.after(for_ms, Event::Repair(Repair::Raise(Tier::Kv)));
                let back_ms = for_ms + self.random.between(0, 1_500);
                self.after(back_ms, Event::Bypass(false));
            }
            Fault::KvDrilled => {
                let for_ms = self.random.between(100, 4_000);
                self.bypass(true);
                self.after(for_ms, Event::Bypass(false));
            }
            Fault::HotDown => self.stop_tier(Tier::Hot),
            Fault::CacheDown => self.stop_tier(Tier::Cache),
            Fault::ColdDown => self.stop_tier(Tier::Cold),
            Fault::SeveralDown => {
                let chosen = 1 + self.random.below(31);
                TIERS
                    .into_iter()
                    .filter(|tier| chosen & (1 << *tier as usize) != 0)
                    .for_each(|tier| self.stop_tier(tier));
            }
            Fault::TierSlow => {
                self.tiers.slowness[tier as usize] = self.random.between(10, 200);
                let until_ms = self.random.between(300, 3_000);
                self.after(until_ms, Event::Repair(Repair::QuickenTier(tier)));
            }
            Fault::Cut | Fault::CutBack => {
                let link = if fault == Fault::Cut { Link::Cut } else { Link::CutBack };
                self.nodes[node].links[tier as usize] = link;
                let until_ms = self.random.between(300, 4_000);
                self.after(until_ms, Event::Repair(Repair::Join(node, tier)));
            }
            fault if CONTROL_FAULTS.contains(&fault) => self.make_control(fault),
            _ => self.lose(fault, partition),
        }
    }

    /// Whether the fault changes anything in this run.
    fn has_effect(&self, fault: Fault, partition: PartitionId) -> bool {
        match fault {
            Fault::ClockJump => self.plan.clock_off_ms > 0,
            Fault::KvEmptied => self.may_be_emptied(partition),
            _ => true,
        }
    }

    /// A single fault must not destroy changes that exist nowhere else.
    fn may_be_emptied(&self, partition: PartitionId) -> bool {
        let may_lose_cold = self.plan.faults.contains(&Fault::ColdEmptied);
        let copied = if may_lose_cold { Applied::default() } else { self.tiers.copied(partition).0 };
        self.truth.is_kept(partition, &self.tiers.head(partition).applied, &copied, self.young_ms())
    }

    /// Faults that lose a tier's data.
    fn lose(&mut self, fault: Fault, partition: PartitionId) {
        let count = 1 + self.random.below(6);
        let tier = match fault {
            Fault::KvLostWrites => {
                self.tiers.kv.lose_last_writes(partition, count.min(self.young_chunks(partition)));
                Tier::Kv
            }
            Fault::KvEmptied => {
                if !self.may_be_emptied(partition) {
                    return;
                }
                self.tiers.kv.clear(partition);
                Tier::Kv
            }
            Fault::SnapshotLost => {
                self.tiers.kv.lose_snapshot(partition);
                Tier::Kv
            }
            Fault::SnapshotTorn => {
                self.tiers.kv.tear_snapshot(partition);
                Tier::Kv
            }
            Fault::HotLostWrites => {
                self.tiers.hot.lose_last_writes(partition, count);
                Tier::Hot
            }
            Fault::HotEmptied => {
                self.tiers.hot.clear(partition);
                Tier::Hot
            }
            Fault::CacheEmptied => {
                self.tiers.cache.clear(partition);
                Tier::Cache
            }
            Fault::ColdEmptied => {
                self.tiers.empty_cold();
                shop::partitions().for_each(|partition| self.checkers.lost(&self.tiers, Tier::Cold, partition));
                return;
            }
            other => panic!("{other:?} happens to messages"),
        };
        self.checkers.lost(&self.tiers, tier, partition);
    }

    /// mq keeps all batches since then for some time.
    fn young_ms(&self) -> i64 {
        self.now_ms - self.plan.gate.mq_keep.as_i64() / 2 + 2 * self.plan.clock_off_ms
    }

    /// How many chunks a failover may lose: only those that mq still has, which keeps batches for a limited time after
    /// kv has them.
    fn young_chunks(&self, partition: PartitionId) -> usize {
        let young_ms = self.young_ms();
        let may_go = |chunk: &&Chunk| chunk.at_ms >= young_ms && self.truth.is_replayable(partition, &chunk.batches);
        self.tiers.chunks(partition).iter().rev().take_while(may_go).count()
    }

    pub fn stop_tier(&mut self, tier: Tier) {
        self.tiers.set_up(tier, false);
        let until_ms = self.random.between(100, 4_000);
        self.after(until_ms, Event::Repair(Repair::Raise(tier)));
        if tier == Tier::Mq {
            self.break_waits();
        }
    }

    pub fn crash(&mut self, node: NodeId) {
        if !self.nodes[node].is_up {
            return;
        }
        self.log(|| format!("node {node} crashes"));
        self.nodes[node].is_up = false;
        self.nodes[node].stand_in.clear();
        self.nodes[node].stopped_until_ms = i64::MIN;
        for id in self.actors_on(node) {
            self.end_actor(id);
        }
        if self.has_masters() {
            self.end_process(node);
        }
        let detected_ms = self.random.between(100, 1_500);
        let back_ms = self.random.between(100, 4_000);
        self.after(detected_ms, Event::Detect(node));
        self.after(back_ms, Event::Repair(Repair::Start(node)));
    }

    /// Pauses a process without its notice. It may be declared lost.
    pub fn stop(&mut self, node: NodeId) {
        let for_ms = self.random.between(100, 4_000);
        self.nodes[node].stopped_until_ms = self.now_ms + for_ms;
        if self.has_masters() {
            self.close_all_if_silent(node);
        }
        if for_ms > 500 && self.random.percent(60) {
            let detected_ms = self.random.between(500, 1_500);
            self.after(detected_ms, Event::Detect(node));
        }
    }

    pub fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Start(node) => self.start(node),
            Repair::Quicken(node) => self.nodes[node].slowness = 1,
            Repair::Raise(tier) => self.tiers.set_up(tier, true),
            Repair::QuickenTier(tier) => self.tiers.slowness[tier as usize] = 1,
            Repair::Join(node, tier) => self.nodes[node].links[tier as usize] = Link::Good,
        }
    }

    fn start(&mut self, node: NodeId) {
        if std::mem::replace(&mut self.nodes[node].is_up, true) {
            return;
        }
        self.start_tier_guards(node);
        match node {
            QUERY_NODE => {
                let actor = self.new_actor(node, PartitionId(0), Role::Other);
                self.query_client.begin(actor, &self.plan.query);
            }
            CAPTURE_NODE => self.restart_capture(),
            _ if self.has_masters() => self.start_process(node),
            // Gets its tasks back if no other node has taken them.
            _ => self.detect(node),
        }
    }

    /// Ends and repairs all faults. Replaced owners that still run go on running.
    pub fn end_trouble(&mut self) {
        self.log(|| "trouble ends".into());
        self.trouble = false;
        self.tiers.heal();
        self.bypass(false);
        if self.has_masters() {
            return self.end_control_trouble();
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].slowness = 1;
            self.nodes[node].links = [Link::Good; TIERS.len()];
            self.nodes[node].stopped_until_ms = i64::MIN;
            self.start(node);
        }
        for kind in [Kind::Gate, Kind::Slave] {
            for partition in shop::partitions() {
                if self.owner(Task { kind, partition }).is_none() {
                    self.assign(Task { kind, partition });
                }
            }
        }
    }

    /// Whether every answer is exact again, or states a permanent gap.
    pub fn is_restored(&mut self) -> bool {
        if !self.is_captured() || self.unsettled().is_some() {
            return false;
        }
        shop::partitions().all(|partition| {
            self.checkers.is_restored(&self.tiers, &self.truth, partition) || self.states_permanent_gap(partition)
        })
    }

    /// Whether the owner states a permanent gap, for changes that were trimmed and not saved.
    fn states_permanent_gap(&mut self, partition: PartitionId) -> bool {
        let owner = self.owner(Task { kind: Kind::Slave, partition });
        let Some(Role::Slave { core, .. }) = owner.and_then(|id| self.actors.get(&id)).map(|actor| &actor.role) else {
            return false;
        };
        let (trims, report) = (self.plan.slave.kv_keep.as_i64() < self.plan.trouble_ms, core.report());
        // The copy in cold goes on where kv does, unless cold was away when it was due.
        let may_lack = self.tiers.copied(partition).1 < self.tiers.head(partition).oldest_previous;
        let is_lacking = may_lack && report.lacks.is_some_and(|lacks| !lacks.contains("may still come"));
        let has_nothing =
            |(source, span): (&SourceId, Span)| !source.is_mq() && self.truth.has_nothing(partition, source, span);
        // A gate's refused rows leave a gap. kv or the beginning of mq would show that nothing belongs there.
        let is_void = core.applied().gaps().all(has_nothing) && self.tally.faults.contains_key(&Fault::KvEmptied);
        let is_gone = is_lacking || report.inexact.is_some_and(|flaw| flaw.contains("kv had let go of it"));
        let is_stated = self.checkers.is_stated(&self.tiers, partition);
        let states = (trims && is_gone || is_void) && is_stated && *core.phase() == PartitionPhase::Counting;
        self.tally.stated += u64::from(states);
        states
    }

    pub fn not_restored(&self) -> Violation {
        let mut text = format!("captured: {}, unsettled: {:?}", self.is_captured(), self.unsettled());
        for partition in shop::partitions() {
            let owner = self.owner(Task { kind: Kind::Slave, partition });
            if let Some(Role::Slave { core, .. }) = owner.and_then(|id| self.actors.get(&id)).map(|actor| &actor.role) {
                let gaps: Vec<_> = core.applied().gaps().collect();
                let under_way = owner.and_then(|id| self.actors.get(&id)).map_or(0, |actor| actor.under_way);
                text += &format!(
                    "\npartition {partition}: {:?}\n  gaps {gaps:?}, {under_way} calls under way",
                    core.report()
                );
            }
            let gate = self.owner(Task { kind: Kind::Gate, partition });
            if let Some(Role::Gate(core)) = gate.and_then(|id| self.actors.get(&id)).map(|actor| &actor.role) {
                text += &format!("\n  {:?}", core.report());
            }
        }
        Violation { rule: "I4", text }
    }
}
