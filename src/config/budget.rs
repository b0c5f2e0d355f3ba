//! `[node] memory`, and the limits that follow from it. Pure.
//!
//! Each limit is a share of the budget, up to its value in `tuning.toml`. The shares add up to more than the whole, since no node fills
//! all at once: some are for other tiers, or for an outage. Large queries get only what the others leave.
//! `tests/checks/memory.py` measures what they take together.
//!
//! Invariant: only defaults change. A limit that is set stays as it is.

use holdfast_model::units::ByteSize;
use toml::{Table, Value};

/// What a load takes whatever the budget is: the program, its threads, the stores' own buffers, and a few requests.
const FIXED_BYTES: u64 = 320 << 20;
pub const LEAST_BUDGET: ByteSize = ByteSize(384 << 20);
/// Of the machine. The kernel needs the rest, for its sockets and files.
const DEFAULT_PERCENT: u64 = 90;
/// Limits are whole multiples of this, so that they are easy to read.
const STEP_BYTES: u64 = 64 << 10;

/// Each limit, and what the budget is divided by for it.
const SHARES: &[(&str, u64)] = &[
    // Caches.
    ("tiers.mq.page_cache", 128),
    ("tiers.kv.page_cache", 128),
    ("tiers.hot.page_cache", 64),
    ("tiers.hot.mysql.row_memory", 32),
    ("tiers.cache.memory_limit", 32),
    ("tiers.cold.memory", 32),
    ("query.rows_memory", 16),
    ("query.block_memory", 64),
    ("query.ahead_memory", 64),
    ("query.plan_memory", 256),
    ("mysql.limits.translation_memory", 256),
    ("http.jwt.verified_memory", 128),
    ("slave.standby_memory", 8),
    ("master.page_cache", 512),
    // Rows on their way.
    ("gate.ingest_memory", 16),
    ("gate.push_memory", 64),
    ("capture.in_flight_bytes", 32),
    ("slave.kv_read_memory", 64),
    ("slave.hour_store", 16),
    ("tiers.remote.publish_memory", 16),
    ("tiers.mq.kafka.publish_memory", 16),
    ("store.long_memory", 8),
    // For each partition.
    ("slave.archive_memory", 4096),
    ("slave.kv_read_bytes", 4096),
    ("slave.emit_bytes", 2048),
    ("gate.read_bytes", 4096),
    ("gate.chunk_bytes", 4096),
    ("slave.key_filter_memory", 256),
    ("gate.direct_memory", 2048),
    // These refuse a request that needs more, so they shrink last.
    ("gate.request_memory", 8),
    ("capture.join_memory", 4),
    ("query.view_memory", 6),
    ("query.scan_limit", 8),
    ("query.work_memory", 6),
    ("query.unread_memory", 8),
    ("tiers.hot.mysql.read_limit", 8),
];

/// Numbers of large queries that run at once. Each needs `BYTES_PER_QUERY` of the budget.
const LARGE_QUERIES: [&str; 2] = ["query.work_in_flight", "query.broad_in_flight"];
const BYTES_PER_QUERY: u64 = 1 << 30;

/// What one process may use.
#[derive(Debug, Clone, Copy)]
pub struct MemoryBudget(u64);

impl MemoryBudget {
    /// `given`: all layers, merged. `None`: no valid budget is set, and the machine's memory is unknown.
    pub fn of(given: &Table, machine_bytes: Option<u64>) -> Option<Self> {
        let of_machine = |bytes: u64| whole_mib(bytes / 100 * DEFAULT_PERCENT).max(LEAST_BUDGET.0);
        match size_at(given, "node.memory")? {
            0 => machine_bytes.map(of_machine).map(Self),
            bytes => Some(Self(bytes)),
        }
    }

    /// Lowers the defaults to their shares.
    pub fn apply(self, defaults: &mut Table, given: &Table) {
        let text = |bytes| Value::String(ByteSize(bytes).to_string());
        for (key, divisor) in SHARES {
            let most = size_at(defaults, key).expect("tuning.toml has a size there");
            *default_at(defaults, key) = text(self.share(key, *divisor, given).min(most));
        }
        for key in LARGE_QUERIES {
            let count = default_at(defaults, key);
            let most = count.as_integer().expect("tuning.toml has a number there");
            *count = Value::Integer((self.0.div_ceil(BYTES_PER_QUERY) as i64).min(most));
        }
        *default_at(defaults, "slave.results_memory") = text(results_share(self.size()).0);
    }

    fn share(self, key: &str, divisor: u64, given: &Table) -> u64 {
        let least = match key {
            // The largest batch must fit.
            "tiers.mq.kafka.publish_memory" => size_at(given, "tiers.mq.kafka.batch_bytes"),
            _ => None,
        };
        (self.0 / divisor / STEP_BYTES * STEP_BYTES).max(least.unwrap_or(STEP_BYTES))
    }

    /// Is no limit above its share? One that an operator has raised is not taken from the others, so the process may exceed the budget.
    pub fn has_room_for(self, limits: &Table) -> bool {
        let fits = |key, share| size_at(limits, key).is_none_or(|limit| limit <= share);
        fits("slave.results_memory", results_share(self.size()).0)
            && SHARES.iter().all(|(key, divisor)| fits(key, self.share(key, *divisor, limits)))
    }

    pub fn size(self) -> ByteSize {
        ByteSize(self.0)
    }
}

/// Results have no largest value. By default they get half of a large machine.
pub fn results_share(budget: ByteSize) -> ByteSize {
    ByteSize(whole_mib(budget.0.saturating_sub(FIXED_BYTES) / 16 * 9))
}

fn whole_mib(bytes: u64) -> u64 {
    bytes >> 20 << 20
}

fn size_at(table: &Table, key: &str) -> Option<u64> {
    match key.split_once('.') {
        Some((section, rest)) => size_at(table.get(section)?.as_table()?, rest),
        None => table.get(key)?.as_str()?.parse().ok().map(|ByteSize(bytes)| bytes),
    }
}

fn default_at<'a>(defaults: &'a mut Table, key: &str) -> &'a mut Value {
    let (section, rest) = key.split_once('.').expect("a key is in a section");
    rest.split('.').fold(&mut defaults[section], |value, step| &mut value[step])
}
