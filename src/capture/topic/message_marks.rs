//! Tells a topic from a later one of its name where brokers have no ids: a message that was read must still be at its offset. Pure.
//!
//! Invariant: the message that is checked was read before the last check, so it is of the first topic even if later ones are not.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::decode::TopicMessage;
use super::fetched::TopicExtent;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageMark {
    pub partition: i32,
    pub offset: u64,
    /// Of its time, key and value.
    digest: u64,
}

impl MessageMark {
    fn of(message: &TopicMessage) -> Self {
        let mut digest = message.at_ms.cast_unsigned();
        for part in [&message.key, &message.value] {
            digest = xxh3_64_with_seed(part.as_deref().unwrap_or_default(), digest);
        }
        Self { partition: message.partition, offset: message.offset, digest }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageMarks {
    checked: Option<MessageMark>,
    /// It is checked next, since retention and compaction take new messages last.
    last: Option<MessageMark>,
}

impl MessageMarks {
    pub fn add(&mut self, message: &TopicMessage) {
        self.last = Some(MessageMark::of(message));
        self.checked = self.checked.or(self.last);
    }

    /// The message that `check` needs.
    pub fn wanted(&self, extent: &TopicExtent) -> Option<MessageMark> {
        let mark = self.checked?;
        let (low, end) = *extent.offsets.get(&mark.partition)?;
        (low..end).contains(&mark.offset).then_some(mark)
    }

    /// False: it is another topic. `found`: its first message from the wanted one's offset on.
    pub fn check(&mut self, extent: &TopicExtent, found: Option<&TopicMessage>) -> bool {
        let Some(mark) = self.checked else { return true };
        let is_same = match found {
            Some(found) if found.offset == mark.offset => MessageMark::of(found) == mark,
            Some(_) => extent.cleanup.compacts_after_ms.is_some(),
            // A topic never loses a partition. Offsets that are gone or have gone back are reported by themselves.
            None => extent.offsets.contains_key(&mark.partition),
        };
        let is_there =
            |last: &MessageMark| extent.offsets.get(&last.partition).is_some_and(|(_, end)| last.offset < *end);
        self.last = self.last.filter(|last| is_same && extent.id == 0 && is_there(last));
        self.checked = self.last;
        is_same
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(offset: u64, value: &str) -> TopicMessage {
        TopicMessage { offset, value: Some(value.into()), ..TopicMessage::default() }
    }

    fn extent(low: u64) -> TopicExtent {
        TopicExtent { offsets: [(0, (low, 9))].into(), ..TopicExtent::default() }
    }

    #[test]
    fn messages_that_were_read_from_the_new_topic_do_not_vouch_for_it() {
        let mut marks = MessageMarks::default();
        marks.add(&message(1, "old"));
        marks.add(&message(2, "old"));
        assert!(marks.check(&extent(0), Some(&message(1, "old"))));
        marks.add(&message(3, "new"));
        assert_eq!(marks.wanted(&extent(0)).map(|mark| mark.offset), Some(2));
        assert!(!marks.check(&extent(0), Some(&message(2, "new"))));
        assert_eq!(marks, MessageMarks::default());
    }

    #[test]
    fn only_retention_and_compaction_may_take_the_message() {
        let mut marks = MessageMarks::default();
        marks.add(&message(1, "old"));
        assert_eq!(marks.wanted(&extent(2)), None);
        assert!(marks.check(&extent(2), None));
        let mut compacted = extent(0);
        compacted.cleanup.compacts_after_ms = Some(0);
        assert!(marks.check(&compacted, Some(&message(2, "later"))));
        assert!(!marks.check(&extent(0), Some(&message(2, "later"))));
    }
}
