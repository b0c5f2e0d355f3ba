//! The `[query]` section of the configuration: the limits that keep queries bounded.
//!
//! Invariant: no key has a default here. Defaults exist only in the shipped configuration.

use holdfast_model::collation::Collation;
use holdfast_model::units::{ByteSize, Millis};
use serde::{Deserialize, Serialize};

use crate::memory_pool::PoolLimits;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How queries compare texts. Planners find it in the catalog.
    pub collation: Collation,
    /// The longest SQL text. A longer one is refused unread.
    pub sql_limit: ByteSize,
    /// The most names, keywords and signs in a text; literals and commas do not count. Limits the size of the syntax
    /// tree.
    pub tokens_limit: usize,
    /// How deep parentheses and expressions may nest. Limits the stack.
    pub nesting_limit: usize,
    /// The most rows of an answer. A larger answer is an error; it is never truncated.
    pub rows_limit: usize,
    /// The most bytes of blocks that one query may read.
    pub scan_limit: ByteSize,
    /// Memory for the joins, groups, sorts and windows of one query beyond a single table.
    pub work_memory: ByteSize,
    /// For each maintained view that this node keeps current.
    pub view_memory: ByteSize,
    /// Queries of one client that hold much of `work_memory` at the same time. Others wait.
    pub work_in_flight: usize,
    /// The longest time that one query or dashboard may take.
    pub deadline: Millis,
    /// Memory for plans: by exact text, and by text without literals.
    pub plan_memory: ByteSize,
    /// Memory for decoded blocks and recent reads.
    pub block_memory: ByteSize,
    /// Memory for decoded columns of archived rows.
    pub rows_memory: ByteSize,
    /// Memory for answers that clients have not read yet. Further large answers are refused.
    pub unread_memory: ByteSize,
    /// How long a read is reused from local memory.
    pub local_max_age: Millis,
    /// The same while the cache is down, so that hot gets few equal reads.
    pub uncached_max_age: Millis,
    /// If the cache's record is older than this, hot is asked, too.
    pub stale_after: Millis,
    /// How often a read is repeated if it meets an emission in progress.
    pub settle_tries: u32,
    /// The pause before each repetition.
    pub settle_pause: Millis,
    /// A query over at least this many blocks runs on a thread of its own, not on an HTTP worker.
    pub offload_blocks: usize,
    /// Queries that one client may send per second, on average.
    pub rate: u32,
    /// Queries that one client may send at once after a pause.
    pub burst: u32,
    /// Queries of one client in flight at the same time.
    pub client_in_flight: u32,
    /// Expensive queries of one token that run at the same time. Its others wait. 0: one for two cores.
    pub client_expensive_in_flight: usize,
    /// Queries of all clients in flight at the same time.
    pub in_flight: u32,
    /// How many clients are distinguished. Further ones share one allowance.
    pub clients: usize,
    /// Queries of one client per second that may read from hot, on average, if the cache lacks their data.
    pub hot_rate: u32,
    /// The same, at once after a pause.
    pub hot_burst: u32,
    /// Queries of one client that read from hot at the same time.
    pub hot_client_in_flight: u32,
    /// Queries of all clients that read from hot at the same time.
    pub hot_in_flight: u32,
    /// A query over all partition keys and more days than this is broad: it is answered from cold.
    pub broad_days: u32,
    /// Broad queries that run at the same time. Others wait.
    pub broad_in_flight: usize,
    /// Queries whose answers are precomputed, for when cold is unavailable. 0: none.
    pub ahead_questions: usize,
    /// Memory for these answers, in the cache tier.
    pub ahead_memory: ByteSize,
    /// They are computed again when they are this old.
    pub ahead_refresh: Millis,
    /// Computing them takes this part of the time at most.
    pub ahead_percent: u8,
    /// Timeout for the partition's owner to answer from memory, if no sink has the data.
    pub state_deadline: Millis,
    /// The same if a sink has part of the data: an incomplete answer is better than a late one.
    pub state_patience: Millis,
    /// The percentage of the cache's answers that are compared with what hot or the owner would answer.
    pub compare_percent: u8,
    /// The most entries of the query log. Without any, nothing is logged.
    pub log_entries: usize,
    /// Open subscriptions of all clients.
    pub subscriptions: usize,
    /// Those of one client.
    pub client_subscriptions: usize,
    /// For large queries. Filled in from `[node] memory`. `None`: no limit.
    #[serde(skip)]
    pub pool: Option<PoolLimits>,
}

#[cfg(test)]
impl Settings {
    /// Small, short limits for tests.
    pub fn for_tests() -> Self {
        Self {
            collation: Collation::Bytes,
            sql_limit: ByteSize(64 << 10),
            tokens_limit: 2_000,
            nesting_limit: 40,
            rows_limit: 10_000,
            scan_limit: ByteSize(64 << 20),
            work_memory: ByteSize(64 << 20),
            view_memory: ByteSize(64 << 20),
            work_in_flight: 2,
            deadline: Millis(5_000),
            plan_memory: ByteSize(1 << 20),
            block_memory: ByteSize(16 << 20),
            rows_memory: ByteSize(16 << 20),
            unread_memory: ByteSize(64 << 20),
            local_max_age: Millis(0),
            uncached_max_age: Millis(0),
            stale_after: Millis(3_000),
            settle_tries: 3,
            settle_pause: Millis(1),
            offload_blocks: 64,
            rate: 1_000_000,
            burst: 1_000_000,
            client_in_flight: 100,
            client_expensive_in_flight: 1,
            in_flight: 100,
            clients: 100,
            hot_rate: 1_000_000,
            hot_burst: 1_000_000,
            hot_client_in_flight: 100,
            hot_in_flight: 100,
            broad_days: 8,
            broad_in_flight: 2,
            ahead_questions: 100,
            ahead_memory: ByteSize(1 << 20),
            ahead_refresh: Millis(3_600_000),
            ahead_percent: 50,
            state_deadline: Millis(1_000),
            state_patience: Millis(50),
            compare_percent: 0,
            log_entries: 100,
            subscriptions: 100,
            client_subscriptions: 100,
            pool: None,
        }
    }
}
