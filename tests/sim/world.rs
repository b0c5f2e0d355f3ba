//! The simulated cluster: nodes that run production state machines, memory tiers, and messages between them, in virtual
//! time.
//!
//! Invariant: events are handled one at a time. The seed alone decides what happens.

use hashbrown::HashMap;
use holdfast::gate::partition::events::CallerId;
use holdfast::gate::partition::load_shedder::SharedLoadShedder;
use holdfast::gate::partition::{self, PartitionGate};
use holdfast::model::batch::Batch;
use holdfast::model::first_rows::FirstRowsByPartition;
use holdfast::model::id::PartitionId;
use holdfast::model::position::Span;
use holdfast::slave::partition::Partition;
use holdfast::tiers::stand_in::store::StandInStore;

use crate::assigner::{Assigner, Kind, Task};
use crate::bugs::Bug;
use crate::bypass::{Decision, stand_in_store};
use crate::calls::{ActorId, TIERS};
use crate::capture::Capture;
use crate::checkers::{Checked, Checkers, Violation};
use crate::clients::{Clients, DeliveryId};
use crate::control::{Control, MASTERS};
use crate::event::{Event, Queue};
use crate::faults::Tally;
use crate::plan::Plan;
use crate::query_client::QueryClient;
use crate::random::Random;
use crate::shop;
use crate::tier_guards::TierGuard;
use crate::tiers::Tiers;
use crate::tokens::Tokens;
use crate::transactions::Transactions;
use crate::truth::Truth;

pub type NodeId = usize;

/// An interval that never ends within a run.
pub const NEVER_MS: i64 = 1 << 40;

/// 2026-11-22T12:00:00Z
pub const START_MS: i64 = 1_795_348_800_000;

/// A process.
#[derive(Debug)]
pub struct Node {
    pub kind: Kind,
    pub is_up: bool,
    pub stopped_until_ms: i64,
    pub slowness: i64,
    pub clock_off_ms: i64,
    /// Connection to each tier.
    pub links: [Link; TIERS.len()],
    /// The last decision about kv's bypass that it knows, and its stand-in store.
    pub bypass: Decision,
    pub stand_in: StandInStore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Good,
    Cut,
    /// Calls arrive, but their replies are lost.
    CutBack,
}

/// A production state machine in a process.
pub struct Actor {
    pub node: NodeId,
    pub partition: PartitionId,
    pub role: Role,
    /// Calls without a reply yet.
    pub under_way: usize,
    /// When the last batch sent to mq arrives.
    pub published_ms: i64,
    steps: u64,
}

pub enum Role {
    Gate(Box<PartitionGate>),
    Slave {
        core: Box<Partition>,
        /// When the timer fires, by the node's clock.
        timer_ms: Option<i64>,
    },
    /// The query client and capture have their state in `World`, since there is one of each.
    Other,
}

pub struct World {
    pub plan: Plan,
    pub bug: Option<Bug>,
    pub random: Random,
    pub now_ms: i64,
    events: Queue,
    pub nodes: Vec<Node>,
    /// By node and tier.
    pub tier_guards: Vec<[TierGuard; TIERS.len()]>,
    pub load_shedders: HashMap<NodeId, SharedLoadShedder>,
    pub actors: HashMap<ActorId, Actor>,
    actors_ever: ActorId,
    pub tiers: Tiers,
    pub truth: Truth,
    pub checkers: Checkers,
    /// Assigns tasks in worlds without masters.
    pub assigner: Assigner,
    pub control: Option<Control>,
    pub clients: Clients,
    pub tokens: Tokens,
    pub transactions: Transactions,
    pub capture: Capture,
    pub query_client: QueryClient,
    pub tally: Tally,
    /// Faults happen, and sources make changes.
    pub trouble: bool,
    /// Whether kv is bypassed.
    pub decided: Decision,
    /// Actors that wait for new batches, with the next offset.
    pub awaiting: HashMap<PartitionId, Vec<(ActorId, u64)>>,
    /// Batches that gates committed to kv since their last acknowledgement.
    pub unacknowledged: HashMap<ActorId, Vec<Batch>>,
    /// As the masters keep them.
    pub first_rows: FirstRowsByPartition,
    pub ingest_requests: HashMap<(ActorId, CallerId), DeliveryId>,
    pub direct_requests: HashMap<(ActorId, CallerId), Span>,
    pub callers_ever: CallerId,
    pub broken: Option<Violation>,
    trace: u64,
    pub is_verbose: bool,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub trace: u64,
    pub simulated_ms: i64,
    pub tally: Tally,
    pub restored_after_ms: i64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self::with_plan(seed, Plan::of_seed(seed))
    }

    pub fn with_plan(seed: u64, plan: Plan) -> Self {
        let mut random = Random::new(seed);
        let mut kinds = vec![Kind::Gate, Kind::Gate, Kind::Slave, Kind::Slave, Kind::Slave, Kind::Query, Kind::Capture];
        if plan.masters.is_some() {
            kinds.extend(MASTERS.map(|_| Kind::Master));
        }
        let node = |kind| Node {
            kind,
            is_up: true,
            stopped_until_ms: i64::MIN,
            slowness: 1,
            links: [Link::Good; TIERS.len()],
            bypass: Decision::default(),
            stand_in: stand_in_store(plan.slave.hour_store.bytes()),
            clock_off_ms: random.between(-plan.clock_off_ms, plan.clock_off_ms),
        };
        let nodes: Vec<Node> = kinds.into_iter().map(node).collect();
        let tiers = Tiers::new(
            plan.cache_bytes,
            plan.gate.read_bytes.bytes(),
            plan.slave.kv_read_bytes.bytes(),
            plan.slave.spool_bytes.0,
        );
        tiers.kv.set_limit(plan.kv_bytes);
        let mut world = Self {
            bug: None,
            now_ms: START_MS,
            events: Queue::default(),
            tier_guards: nodes.iter().map(|_| [(); TIERS.len()].map(|()| TierGuard::new(plan.breaker, 0))).collect(),
            nodes,
            load_shedders: HashMap::new(),
            actors: HashMap::new(),
            actors_ever: 0,
            tiers,
            truth: Truth::new(),
            checkers: Checkers::new(2 * plan.clock_off_ms),
            assigner: Assigner::default(),
            control: plan.masters.clone().map(Control::new),
            clients: Clients::default(),
            tokens: Tokens::default(),
            transactions: Transactions::default(),
            capture: Capture::new(),
            query_client: QueryClient::new(&plan.query),
            tally: Tally::default(),
            trouble: true,
            decided: Decision::default(),
            awaiting: HashMap::new(),
            unacknowledged: HashMap::new(),
            first_rows: FirstRowsByPartition::new(),
            ingest_requests: HashMap::new(),
            direct_requests: HashMap::new(),
            callers_ever: 0,
            broken: None,
            trace: seed,
            is_verbose: false,
            random,
            plan,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.start_tier_guards(node));
        self.query_client.actor = self.new_actor(5, PartitionId(0), Role::Other);
        self.capture.actor = self.new_actor(6, PartitionId(0), Role::Other);
        if self.has_masters() {
            self.begin_control();
        } else {
            let tasks =
                shop::partitions().flat_map(|partition| [Kind::Gate, Kind::Slave].map(|kind| Task { kind, partition }));
            tasks.for_each(|task| self.assign(task));
        }
        if self.plan.push_every_ms < NEVER_MS {
            self.after(1, Event::PushRows);
        }
        if self.plan.capture_every_ms < NEVER_MS {
            self.after(1, Event::Capture);
        }
        self.after(1, Event::Ask);
        self.after(self.plan.fault_every_ms, Event::Fault);
    }

    // --- time ---

    pub fn after(&mut self, delay_ms: i64, event: Event) {
        let tie = (self.random.next() >> 33) as u32 + 1;
        self.events.push(self.now_ms + delay_ms.max(0), tie, event);
    }

    /// Adds an event that keeps its order among those of the same time.
    pub fn in_order(&mut self, at_ms: i64, event: Event) {
        self.events.push(at_ms, 0, event);
    }

    /// A random time with this mean.
    pub fn about(&mut self, mean_ms: i64) -> i64 {
        self.random.between(1, 2 * mean_ms.max(1) - 1)
    }

    /// Runs with faults, then until everything is exact again.
    pub fn run(&mut self) -> Result<Outcome, Violation> {
        self.run_for(self.plan.trouble_ms)?;
        self.settle()
    }

    pub fn run_for(&mut self, span_ms: i64) -> Result<(), Violation> {
        self.run_until(self.now_ms + span_ms)
    }

    /// Ends the faults, and runs until everything is exact again.
    pub fn settle(&mut self) -> Result<Outcome, Violation> {
        let trouble_until_ms = self.now_ms;
        self.end_trouble();
        // Twice in a row, because clients' last retries may come in between.
        let mut times = 0;
        while times < 2 {
            if self.now_ms >= trouble_until_ms + self.plan.restored_within_ms {
                return Err(self.not_restored());
            }
            self.run_for(250)?;
            times = if self.is_restored() { times + 1 } else { 0 };
        }
        let restored_after_ms = self.now_ms - trouble_until_ms;
        let simulated_ms = self.now_ms - START_MS;
        let tally = Tally { numbers: self.checkers.numbers, ..self.tally.clone() };
        Ok(Outcome { trace: self.trace, simulated_ms, tally, restored_after_ms })
    }

    fn run_until(&mut self, until_ms: i64) -> Result<(), Violation> {
        while let Some((at_ms, event)) = self.events.pop(until_ms) {
            self.now_ms = self.now_ms.max(at_ms);
            self.handle(event);
            if let Some(violation) = self.broken.take() {
                return Err(violation);
            }
        }
        self.now_ms = self.now_ms.max(until_ms);
        Ok(())
    }

    fn handle(&mut self, event: Event) {
        if let Some(actor) = event.addressee() {
            let Some(Actor { node, .. }) = self.actors.get(&actor) else { return };
            let stopped_until_ms = self.nodes[*node].stopped_until_ms;
            if stopped_until_ms > self.now_ms {
                return self.meet_stopped(stopped_until_ms, event);
            }
        }
        self.trace_event(event.number());
        match event {
            Event::Arrive { call, life, fate, turn } => self.arrive(*call, life, fate, turn),
            Event::Reply { to, reply, of_kv } => self.replied(to, *reply, of_kv),
            Event::Heartbeat { to } => self.send_heartbeat(to),
            Event::Retry { to } => {
                self.step_gate(to, partition::Input::Committer(holdfast::gate::partition::committer::Input::Retry))
            }
            Event::ReadMq { call, .. } => self.send(*call),
            Event::Wake { to, at_ms } => self.wake(to, at_ms),
            Event::Stop { to } => self.step_slave(to, holdfast::slave::partition::events::Input::Stop),
            Event::Push { to, chunk } => self.pushed(to, *chunk),
            Event::CaughtUp { to, tip, at_ms } => {
                self.step_slave(to, holdfast::slave::partition::events::Input::CaughtUp { tip, at_ms })
            }
            Event::Ingest { to, delivery, offer } => self.request_arrived(to, delivery, *offer),
            Event::DirectBatch { to, batch } => self.direct_batch(to, *batch),
            Event::Answer { delivery, answer } => self.answered(delivery, answer),
            Event::PushRows => self.shop(),
            Event::Deliver { request, part, is_retry } => self.deliver(request, part, is_retry),
            Event::Capture => self.capture_tick(),
            Event::Ask => self.ask(),
            Event::AskAgain { query } => self.ask_again(query),
            Event::AskOwner { owner, query, asked, since_cold } => self.owner_asked(owner, query, &asked, since_cold),
            Event::Fault => self.fault(),
            Event::Repair(repair) => self.repair(repair),
            Event::Detect(node) => self.detect(node),
            Event::CheckTier { node, tier, turn } => self.look_at_tier(node, tier, turn),
            Event::ProbeReply { node, tier, turn, life, question } => {
                self.probe_answered((node, tier, turn), life, question)
            }
            Event::Bypass(is_bypassed) => self.bypass(is_bypassed && self.trouble),
            Event::Bypassed { node, decision } => self.learn_of_bypass(node, decision),
            Event::Control(event) => self.handle_control(event),
        }
    }

    /// A paused process receives events when it goes on. Pushes may be lost, because its mailbox is limited.
    fn meet_stopped(&mut self, until_ms: i64, event: Event) {
        if matches!(event, Event::Push { .. } | Event::CaughtUp { .. }) && self.random.percent(50) {
            return;
        }
        self.in_order(until_ms, event);
    }

    // --- nodes and actors ---

    pub fn new_actor(&mut self, node: NodeId, partition: PartitionId, role: Role) -> ActorId {
        self.actors_ever += 1;
        let actor = Actor { node, partition, role, under_way: 0, published_ms: 0, steps: 0 };
        self.actors.insert(self.actors_ever, actor);
        self.actors_ever
    }

    /// The time by a node's clock.
    pub fn clock_ms(&self, node: NodeId) -> i64 {
        self.now_ms + self.nodes[node].clock_off_ms
    }

    /// Counts an actor's steps. True for some of them, when its limits are checked.
    pub fn is_inspected(&mut self, id: ActorId) -> bool {
        let actor = self.actors.get_mut(&id).expect("it has just made a step");
        actor.steps += 1;
        actor.steps.is_multiple_of(16)
    }

    // --- checks and trace ---

    pub fn check(&mut self, checked: Checked) {
        if let Err(violation) = checked
            && self.broken.is_none()
        {
            self.log(|| format!("BROKEN {violation:?}"));
            self.broken = Some(violation);
        }
    }

    /// Adds a number to the trace. Two runs are the same if their traces are.
    pub fn trace_event(&mut self, what: u64) {
        let mixed = (self.trace ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.now_ms as u64;
        self.trace = mixed.rotate_left(29);
    }

    pub fn log(&self, text: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{:>7} ms  {}", self.now_ms - START_MS, text());
        }
    }
}
