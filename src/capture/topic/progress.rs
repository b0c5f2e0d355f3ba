//! How far a table's topics were read, and what is missing of them. The checkpoint has it as JSON. Pure.
//!
//! Invariant: a lane's position never decreases within a generation. A gap ends only when its rows are replaced, or by an order.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::arrival::Moment;
use holdfast_model::position::Position;
use holdfast_model::topic_gap::TopicGap;
use serde::{Deserialize, Serialize};

use super::fetched::TopicExtent;
use super::message_marks::MessageMarks;
use super::origins::TopicOrigins;
use super::producers::TopicProducers;
use super::repeats::ConnectorRepeats;
use super::snapshots::{MessagePlace, SnapshotMarks};
use crate::checkpoint::TableGeneration;

/// For a change's number in its message. `MOST_CHANGES` is below the highest one.
const CHANGE_BITS: u32 = 17;
/// Of a topic. Further messages are only counted.
const MOST_NAMED: usize = 64;
const NEW_SNAPSHOT: &str = "have the connector take a new snapshot (Debezium: a blocking one, since an incremental one \
    marks neither its start nor its end), and then order `reread`";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableProgress {
    pub stream: String,
    /// Those of `tables`.
    pub entries: BTreeSet<String>,
    pub generation: u32,
    /// The digest of its `RowRules`.
    pub rules: u64,
    /// It has rows from elsewhere, so nothing is read until an operator gives those up.
    pub has_other_rows: bool,
    /// The index of its kept merchants has every row that is counted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_all_owners: bool,
    /// The topics' ends were reached since the last start from their beginning.
    pub was_read: bool,
    /// When that was last so, Unix milliseconds.
    pub read_ms: i64,
    pub topics: BTreeMap<String, TopicProgress>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicProgress {
    /// Tells its lanes' streams from those of the table's other topics.
    pub number: u16,
    id: u64,
    /// They stand in for an id.
    pub marks: MessageMarks,
    pub lanes: BTreeMap<i32, LaneProgress>,
    pub snapshots: SnapshotMarks,
    /// A hash of the database's table, if there is only one.
    pub origin: Option<u64>,
    pub has_several_origins: bool,
    pub origins: TopicOrigins,
    pub producers: TopicProducers,
    pub truncated: Option<MessagePlace>,
    /// Earlier messages do not count: this one begins a snapshot, or has emptied the table.
    pub floor: Option<MessagePlace>,
    /// The first loss.
    pub lost: Option<String>,
    /// Its first messages were gone before it was first read.
    lacks_start: bool,
    /// Compaction may have removed deletes and moves that were not read.
    pub is_overtaken: bool,
    /// Rows without a key were counted by earlier rules, and nothing can replace them.
    is_outdated: bool,
    pub unreadable: Vec<UnreadableMessage>,
    /// The first change whose earlier merchant was not kept. Reading it again does not end that: the kept merchants are later ones by then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_owner: Option<UnreadableMessage>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UnreadableMessage {
    pub partition: i32,
    pub offset: u64,
    pub reason: String,
    /// A later message for this row takes its place.
    pub row: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LaneProgress {
    /// Grows whenever `next` goes back.
    round: u32,
    pub next: u64,
    /// The round and offset up to which all partitions have its batches.
    published: (u32, u64),
    /// The highest timestamp so far.
    pub highest_ms: i64,
    /// The same where an earlier round ended, which may have seen messages that are gone.
    earlier: (u64, i64),
    /// The first offset that retention has left, and since when that is known.
    low: (u64, i64),
    pub is_past_floor: bool,
    /// A hash of the last message's key, if that was a delete.
    pub deleted_key: Option<u64>,
    /// The columns that its rows have had.
    pub columns: BTreeSet<usize>,
    /// Unreadable messages that are not named: the first offset, and their number.
    unnamed: Option<(u64, u64)>,
    pub repeats: ConnectorRepeats,
}

fn position((round, offset): (u32, u64)) -> Position {
    Position(u128::from(round) << 88 | u128::from(offset) << CHANGE_BITS)
}

impl LaneProgress {
    /// Before the changes of the message at `next`.
    pub fn position(&self) -> Position {
        position((self.round, self.next))
    }

    pub fn published(&self) -> Position {
        position(self.published)
    }

    pub fn mark_published(&mut self) {
        self.published = (self.round, self.next);
    }

    /// Goes to a message. Timestamps order the lanes among each other, since keys move when partitions are added.
    pub fn reach(&mut self, offset: u64, at_ms: i64) {
        let earlier_ms = if offset >= self.earlier.0 { self.earlier.1 } else { 0 };
        (self.next, self.highest_ms) = (offset, self.highest_ms.max(earlier_ms).max(at_ms.min(1 << 42)));
    }

    /// As `position`, but for upserts. A message that is read again replaces itself.
    pub fn moment(&self) -> Position {
        let as_of = self.highest_ms * 1_000_000 + i64::from(self.round);
        Moment { as_of, turn: (self.next << CHANGE_BITS) as i64 }.to_position()
    }
}

impl TopicProgress {
    /// Takes in what the brokers say. True: the consumer has to go to other offsets.
    pub fn observe(&mut self, extent: &TopicExtent, now_ms: i64) -> bool {
        let is_new = self.lanes.is_empty();
        let mut has_moved = self.id != 0 && extent.id != 0 && self.id != extent.id;
        if has_moved {
            self.note_created_again();
        }
        self.id = if extent.id == 0 { self.id } else { extent.id };
        for (partition, &(low, end)) in &extent.offsets {
            has_moved |= !self.lanes.contains_key(partition);
            let lane = self.lanes.entry(*partition).or_default();
            if extent.cleanup.deletes && lane.low.0 != low {
                lane.low = (low, now_ms);
            }
            if lane.next > end {
                self.lost
                    .get_or_insert(format!("went back from offset {} to {end} in partition {partition}", lane.next));
                (lane.round, lane.next, has_moved) = (lane.round + 1, end, true);
            } else if lane.next < low {
                let lost = format!("has lost the offsets {} to {} of partition {partition}", lane.next, low - 1);
                match extent.cleanup.deletes {
                    true if is_new => self.lacks_start = true,
                    true => _ = self.lost.get_or_insert(lost),
                    false => self.is_overtaken |= lane.next > 0,
                }
                (lane.next, has_moved) = (low, true);
            }
        }
        has_moved
    }

    /// The new topic is read from its start. What the former one had beyond the offsets that were read is lost.
    pub fn note_created_again(&mut self) {
        (self.floor, self.truncated) = (None, None);
        self.marks = MessageMarks::default();
        self.lost.get_or_insert_with(|| "was deleted and created again".into());
        self.snapshots.restart();
        self.origins = TopicOrigins::default();
        for lane in self.lanes.values_mut() {
            (lane.round, lane.next, lane.low, lane.earlier.0) = (lane.round + 1, 0, (0, 0), 0);
            lane.repeats = ConnectorRepeats::default();
        }
    }

    /// False: it is only counted.
    pub fn add_unreadable(&mut self, message: UnreadableMessage) -> bool {
        self.unreadable.retain(|it| it.row.is_none() || (it.partition, it.row) != (message.partition, message.row));
        let has_room = self.unreadable.len() < MOST_NAMED;
        match has_room {
            true => self.unreadable.push(message),
            false => self.lanes.entry(message.partition).or_default().unnamed.get_or_insert((message.offset, 0)).1 += 1,
        }
        has_room
    }

    /// The latest message from which on the topic has the whole table.
    fn newest_floor(&self) -> Option<MessagePlace> {
        let is_one_lane = self.lanes.len() == 1;
        // Nothing orders a truncate among the messages of other lanes.
        let truncated = self.truncated.filter(|_| is_one_lane && !self.producers.are_several());
        let newest = match self.has_several_origins {
            true => self.origins.snapshot_start(&self.snapshots, is_one_lane),
            false => self.snapshots.start(is_one_lane).max(truncated),
        };
        newest.filter(|_| !self.producers.are_shards()).max(self.floor)
    }

    /// Only its own producer can begin a table's snapshot again.
    fn has_restarted_snapshot(&self) -> bool {
        self.snapshots.is_restarted() && !self.producers.are_several() && !self.has_several_origins
    }

    fn has_another_snapshot(&self) -> bool {
        let is_routed = self.has_several_origins && !self.producers.are_several();
        self.snapshots.is_repeated() && !(is_routed && self.origins.have_one_snapshot(&self.snapshots))
    }

    /// Does it have all that a count from scratch needs?
    pub fn can_recount(&self) -> bool {
        self.has_all_from(self.newest_floor())
    }

    /// Has retention left all messages from there on?
    fn has_all_from(&self, floor: Option<MessagePlace>) -> bool {
        self.lanes.iter().all(|(partition, LaneProgress { low: (low, since_ms), .. })| match floor {
            _ if *low == 0 => true,
            Some(floor) if floor.partition == *partition => *low <= floor.offset,
            Some(floor) => *since_ms < floor.made_us / 1_000,
            None => false,
        })
    }

    fn restart(&mut self, floor: Option<MessagePlace>) {
        let Self { number, id, mut lanes, mut snapshots, mut producers, .. } = std::mem::take(self);
        snapshots.restart();
        producers.restart();
        lanes.values_mut().for_each(|it| *it = LaneProgress { next: it.low.0, low: it.low, ..LaneProgress::default() });
        *self = Self { number, id, lanes, snapshots, producers, floor, ..Self::default() };
    }

    fn rewind(&mut self) {
        for (partition, lane) in &mut self.lanes {
            let LaneProgress { round, published, low, .. } = *lane;
            let earlier = (lane.next.max(lane.earlier.0), lane.highest_ms.max(lane.earlier.1));
            let unnamed = lane.unnamed.filter(|(first, _)| *first < low.0);
            *lane =
                LaneProgress { round: round + 1, next: low.0, published, low, earlier, unnamed, ..Default::default() };
            self.unreadable.retain(|it| it.partition != *partition || it.offset < low.0);
        }
    }

    pub fn is_repeating(&self) -> bool {
        self.lanes.values().any(|lane| lane.repeats.is_repeating())
    }

    /// `needs_start`: its first messages belong to the table.
    pub fn gaps(&self, needs_start: bool) -> Vec<(TopicGap, String)> {
        let start = "had lost its first messages before it was read; set snapshot = false to do without them, or";
        let snapshot = "has another snapshot, which omits deleted rows. Order `reread` if it has the whole table: then \
            earlier messages no longer count. Order `pass` if it only adds rows";
        let lost = [
            self.lost.as_ref().map(|what| format!("{what}; {NEW_SNAPSHOT}")),
            (self.lacks_start && needs_start).then(|| format!("{start} {NEW_SNAPSHOT}")),
            self.is_overtaken.then(|| format!("may have been compacted before it was read; {NEW_SNAPSHOT}")),
        ];
        let mut gaps: Vec<_> = lost.into_iter().flatten().map(|what| (TopicGap::Lost, what)).collect();
        let unnamed = self.lanes.values().filter_map(|lane| lane.unnamed).map(|(_, count)| count);
        if let count @ 1.. = unnamed.sum::<u64>() + self.unreadable.len() as u64 {
            let name = |it: &UnreadableMessage| {
                format!(", first in partition {} at offset {}: {}", it.partition, it.offset, it.reason)
            };
            let first = self.unreadable.first().map(name).unwrap_or_default();
            let what = format!(
                "has changes that cannot be counted ({count}){first}. `reread` tries again, and `pass` does without them"
            );
            gaps.push((TopicGap::Unreadable, what));
        }
        if let Some(UnreadableMessage { partition, offset, reason, .. }) = &self.unknown_owner {
            let what = format!(
                "has changes that cannot be counted, first in partition {partition} at offset {offset}: {reason}. To count them, \
                 {NEW_SNAPSHOT}. Plain and unwrapped messages mark no snapshot, so delete their topic first, if no other consumer needs it. `pass` leaves the rows as they are"
            );
            gaps.push((TopicGap::Unreadable, what));
        }
        let outdated = "cannot be read again with the new settings: messages are gone, and rows without a key cannot be \
                        replaced. `pass` leaves the earlier rows as they are";
        gaps.extend(self.is_outdated.then(|| (TopicGap::Unreadable, outdated.to_owned())));
        gaps.extend(self.has_another_snapshot().then(|| (TopicGap::Snapshot, snapshot.to_owned())));
        let repeats = "has a connector that repeats earlier changes. That ends when it has caught up, or with `pass`";
        gaps.extend(self.is_repeating().then(|| (TopicGap::Repeating, repeats.to_owned())));
        gaps
    }
}

impl TableProgress {
    pub fn topic(&mut self, name: &str) -> &mut TopicProgress {
        if !self.topics.contains_key(name) {
            let number = self.topics.len() as u16;
            self.topics.insert(name.to_owned(), TopicProgress { number, ..TopicProgress::default() });
        }
        self.topics.get_mut(name).expect("it is there now")
    }

    /// Counts from scratch if the topics have the whole table. Otherwise their messages replace only their own rows.
    pub fn reread(&mut self, has_key: bool, now_ms: i64) {
        if std::mem::take(&mut self.has_other_rows) {
            self.topics.clear();
        }
        if !self.recount(TopicProgress::newest_floor, now_ms) && has_key {
            self.rewind();
        }
    }

    /// Reads the messages again if these rules are new. Rows whose messages are gone stay as they are.
    pub fn use_rules(&mut self, rules: u64, has_key: bool, now_ms: i64) {
        let is_new = std::mem::replace(&mut self.rules, rules) != rules && !self.has_other_rows;
        if is_new && !(self.is_whole(has_key) && self.recount(|topic| topic.floor, now_ms)) {
            match has_key {
                true => self.rewind(),
                false => self.topics.values_mut().for_each(|topic| topic.is_outdated = true),
            }
        }
    }

    /// Counts from scratch if that ends a gap, and loses nothing.
    pub fn heal(&mut self, has_key: bool, now_ms: i64) {
        let floor = |it: &TopicProgress| if it.has_restarted_snapshot() { it.newest_floor() } else { it.floor };
        let helps = self.topics.values().any(|it| it.is_overtaken || floor(it) != it.floor);
        if helps && self.is_whole(has_key) {
            self.recount(floor, now_ms);
        }
    }

    /// The operator does without the unreadable messages, takes snapshots as additions, and expects no more repeats.
    pub fn pass(&mut self) {
        for topic in self.topics.values_mut() {
            topic.unreadable.clear();
            topic.unknown_owner = None;
            for lane in topic.lanes.values_mut() {
                lane.unnamed = None;
                lane.repeats.pass();
            }
            (topic.truncated, topic.is_outdated) = (None, false);
            if topic.snapshots.is_repeated() {
                topic.producers.pass();
            }
            topic.snapshots.pass();
        }
    }

    fn is_whole(&self, has_key: bool) -> bool {
        self.topics.values().all(|topic| topic.lost.is_none() && (has_key || !topic.is_overtaken))
    }

    fn recount(&mut self, floor: impl Fn(&TopicProgress) -> Option<MessagePlace>, now_ms: i64) -> bool {
        let is_possible = self.topics.values().all(|topic| topic.has_all_from(floor(topic)));
        if is_possible {
            self.topics.values_mut().for_each(|topic| topic.restart(floor(topic)));
            self.generation = TableGeneration { number: self.generation, readings: 0 }.anew(now_ms).number;
            (self.was_read, self.read_ms) = (false, 0);
        }
        is_possible
    }

    fn rewind(&mut self) {
        self.topics.values_mut().for_each(TopicProgress::rewind);
        self.was_read = false;
    }
}
