//! What one read of Kafka's topics brings.
//!
//! Invariant: no position is reached without the messages before it.

use super::decode::TopicMessage;

/// Topic, partition and offset.
pub type LaneOffsets = Vec<(String, i32, u64)>;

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
