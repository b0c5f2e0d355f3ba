//! What one read of Kafka's topics brings, and one look at them.
//!
//! Invariant: no position is reached without the messages before it.

use std::collections::BTreeMap;

use super::decode::TopicMessage;

/// Topic, partition and offset.
pub type LaneOffsets = Vec<(String, i32, u64)>;

/// What the brokers say of a topic.
#[derive(Debug, Clone, Default)]
pub struct TopicExtent {
    /// 0: these brokers have no ids.
    pub id: u64,
    /// By partition: the first offset, and the next one to be written.
    pub offsets: BTreeMap<i32, (u64, u64)>,
    pub cleanup: TopicCleanup,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TopicCleanup {
    pub deletes: bool,
    /// Messages of this age may be compacted.
    pub compacts_after_ms: Option<i64>,
}

#[derive(Default)]
pub struct FetchedMessages {
    pub messages: Vec<TopicMessage>,
    /// Behind these messages, and behind the markers and aborted messages that follow them.
    pub reached: LaneOffsets,
    /// A lane's offset does not exist.
    pub is_out_of_range: bool,
    /// A new leader lacks messages that were read.
    pub is_truncated: bool,
    /// Why a topic cannot be read any more, though Kafka answers.
    pub absent: Option<String>,
}
