//! The parameters of a run: limits, sizes, rates and possible faults. A seed chooses them, a story changes them.
//!
//! Invariant: a run depends on nothing but its plan and its seed.

use std::sync::{Arc, LazyLock};

use holdfast::config::{Config, Layers, Loaded};
use holdfast::model::catalog::Catalog;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::runtime::backoff::Backoff;
use holdfast::tiers::guard::breaker;
use holdfast::{gate, master, query, slave};

use crate::control::trouble::CONTROL_FAULTS;
use crate::faults::{FAULTS, Fault};
use crate::random::Random;
use crate::shop;

#[derive(Debug, Clone)]
pub struct Plan {
    pub gate: Arc<gate::settings::Settings>,
    pub slave: slave::settings::Settings,
    pub query: query::settings::Settings,
    pub breaker: breaker::Settings,
    pub cache_bytes: usize,
    /// kv's limit for the chunks of one partition; 0: none.
    pub kv_bytes: usize,
    /// Greatest error of a node's clock, in both directions.
    pub clock_off_ms: i64,
    /// Nodes tell the masters their clocks, and which tiers they reach.
    pub reports_fitness: bool,
    /// How long faults happen.
    pub trouble_ms: i64,
    /// Possible faults, and the mean time between two.
    pub faults: Vec<Fault>,
    pub fault_every_ms: i64,
    /// Messages out of 1,000 that are lost, doubled or late.
    pub unsteady_permille: u64,
    /// Percentage of queries that skip the cache.
    pub skip_cache_percent: u64,
    /// Percentage of reads of hot that its limit refuses.
    pub hot_full_percent: u64,
    /// All pushes to slaves are lost.
    pub pushes_lost: bool,
    /// Mean times between clients' requests, steps of capture, and queries.
    pub push_every_ms: i64,
    pub capture_every_ms: i64,
    pub ask_every_ms: i64,
    /// Percentage of requests with an idempotency key.
    pub keyed_percent: u64,
    /// Percentage of requests whose rows replace others.
    pub replaces_percent: u64,
    /// The table is defined as captured, and its database has transactions.
    pub has_transactions: bool,
    /// Set if masters assign the tasks.
    pub masters: Option<master::settings::Settings>,
    /// Everything must be exact this soon after the faults have ended.
    pub restored_within_ms: i64,
}

/// Idempotency keys that a partition may remember: fewer than arrive during an outage, and more than arrive before a
/// client's last try.
pub const FEW_KEYS: usize = 24;

/// One in this many seeds has masters, since they cost time. The others use `assigner`.
pub const SEEDS_PER_CONTROL: u64 = 2;

static SHIPPED: LazyLock<Config> =
    LazyLock::new(|| Loaded::new(Layers::new(None, [])).expect("the shipped configuration").config);

impl Plan {
    /// The default times, some of them shorter, so that everything happens within seconds.
    pub fn calm() -> Self {
        let config = SHIPPED.clone();
        let retry = Backoff { first: Millis(50), most: Millis(2_000) };
        let gate = gate::settings::Settings {
            in_flight: 12,
            backlog_batches: 150,
            holes: 16,
            skipped_offsets: 8,
            retry_first: retry.first,
            retry_most: retry.most,
            direct_wait: Millis(1_500),
            ..config.gate
        };
        let slave = slave::settings::Settings {
            emit_bytes: ByteSize(2_500),
            cold_interval: Millis(1_500),
            archive_memory: ByteSize(4_000),
            spool_bytes: ByteSize(0),
            archive_grace: Millis(15_000),
            standby_memory: ByteSize(0),
            snapshot_interval: Millis(4_000),
            snapshot_pause_most: Millis(8_000),
            kv_read_bytes: ByteSize(3_000),
            kv_read_memory: ByteSize(24_000),
            missing_most: 2,
            retry,
            ..config.slave
        };
        Self {
            gate: Arc::new(gate),
            slave,
            query: query::settings::Settings { block_memory: ByteSize(64 << 20), ..config.query },
            breaker: config.breaker,
            cache_bytes: 1 << 20,
            kv_bytes: 0,
            clock_off_ms: 0,
            reports_fitness: false,
            trouble_ms: 15_000,
            faults: Vec::new(),
            fault_every_ms: 1_000,
            unsteady_permille: 0,
            push_every_ms: 450,
            capture_every_ms: 450,
            ask_every_ms: 350,
            skip_cache_percent: 10,
            hot_full_percent: 0,
            pushes_lost: false,
            keyed_percent: 50,
            replaces_percent: 50,
            has_transactions: false,
            masters: None,
            restored_within_ms: 15_000,
        }
    }

    /// A run with many faults, chosen by the seed.
    pub fn of_seed(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x91a7);
        let mut plan = Self::calm();
        plan.clock_off_ms = if random.percent(40) { random.between(50, 2_000) } else { 0 };
        plan.unsteady_permille = *random.pick(&[0, 10, 40]);
        plan.fault_every_ms = *random.pick(&[300, 800, 1_600]);
        plan.cache_bytes = *random.pick(&[1 << 20, 1 << 20, 16 << 10, 6 << 10]);
        plan.keyed_percent = *random.pick(&[20, 50, 100]);
        plan.hot_full_percent = *random.pick(&[0, 0, 10]);
        plan.query.local_max_age = Millis(*random.pick(&[0, 300, 1_000, 1_000]));
        plan.slave.hour_store = ByteSize(*random.pick(&[1 << 20, 1 << 20, 6 << 10]));
        plan.faults = FAULTS.to_vec();
        let (direct_rate, direct_burst) = *random.pick(&[(2, 4), (10, 10), (1_000, 1_000)]);
        let direct_memory = ByteSize(*random.pick(&[0, 5_000, 1 << 20]));
        let gate = (*plan.gate).clone();
        plan.gate = Arc::new(gate::settings::Settings { direct_rate, direct_burst, direct_memory, ..gate });
        match random.below(4) {
            // Trimmed batches cannot be read again: kv must lose only what mq or the copy of its snapshot still has.
            0 => {
                plan.trim_early();
                plan.kv_bytes = *random.pick(&[0, 12_000, 6_000]);
            }
            1 => plan.query.stale_after = Millis(300),
            _ => {}
        }
        let keys_remembered = *random.pick(&[FEW_KEYS, plan.gate.keys_remembered]);
        plan.gate = Arc::new(gate::settings::Settings { keys_remembered, ..(*plan.gate).clone() });
        plan.slave.remember_requests_most = 2 * keys_remembered;
        // The latest rows of keys are in cold, and nowhere else.
        match random.percent(50) {
            true => plan.faults.retain(|fault| *fault != Fault::ColdEmptied),
            false => plan.replaces_percent = 0,
        }
        // The same holds for results of days that have left memory.
        if !plan.faults.contains(&Fault::ColdEmptied) && random.percent(70) {
            (plan.slave.open_days, plan.slave.archive_memory) = (0, ByteSize(*random.pick(&[600, 1_500, 4_000])));
            plan.slave.spool_bytes = ByteSize(*random.pick(&[0, 5_000, 1 << 20]));
        }
        if seed % 11 < 5 {
            plan.slave.candidates = 1;
        }
        if seed % 5 < 2 {
            plan.slave.standby_memory = ByteSize(1 << 30);
        }
        if seed % 7 < 4 {
            plan.slave.patch_rows = 2;
        }
        if seed % 3 == 1 {
            plan.slave.key_filter_memory = ByteSize(200);
        }
        if seed.is_multiple_of(SEEDS_PER_CONTROL) {
            plan.give_masters();
        }
        plan
    }

    /// The definitions, unless masters change them.
    pub fn catalog(&self) -> Arc<Catalog> {
        if self.has_transactions { shop::captured_catalog() } else { shop::catalog() }
    }

    /// Masters assign the tasks, and can fail, too.
    pub fn give_masters(&mut self) {
        let shipped = SHIPPED.master.clone();
        // Makes snapshots of the catalog frequent.
        self.masters = Some(master::settings::Settings { compact_entries: 30, keep_entries: 8, ..shipped });
        if !self.faults.is_empty() {
            self.faults.retain(|fault| *fault != Fault::Reassign);
            self.faults.extend_from_slice(CONTROL_FAULTS);
        }
        self.restored_within_ms = 25_000;
    }

    /// Tiers trim early what they need not keep.
    pub fn trim_early(&mut self) {
        let gate = gate::settings::Settings { mq_keep: Millis(8_000), ..(*self.gate).clone() };
        self.gate = Arc::new(gate);
        self.slave.kv_keep = Millis(3_000);
        self.slave.snapshot_interval = Millis(1_500);
        // Nodes' clocks decide what is old enough to be trimmed.
        self.clock_off_ms = self.clock_off_ms.min(400);
    }
}
