//! Reads a table's messages into batches, and notes in its progress what they show. Pure.
//!
//! Invariant: each message is counted, or noted as unreadable, or is known not to concern the table. A lane's spans have no holes.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::batch::{Batch, BatchTime};
use holdfast_model::id::{PartitionId, SourceId, in_generation};
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{Compression, encode_rows, without_old_rows};
use holdfast_model::topic_gap::TopicGap;
use holdfast_model::zone::Tz;
use xxhash_rust::xxh3::xxh3_64;

use super::decode::json::{RawJson, RawObject};
use super::decode::value::ColumnValue;
use super::decode::{DecodedMessage, MessageChange, MessageDecoder, MessageFormat, MessagePart, TopicMessage};
use super::entry::TopicEntry;
use super::kept_owners::{EarlierOwner, MessageOrigin, OwnerLookup};
use super::keyed_rows::{ChangeFault, ChangeReader, RowRules, unknown_old_value};
use super::progress::{TableProgress, TopicProgress, UnreadableMessage};
use super::snapshots::MessagePlace;
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::column_conversion::{ColumnConversion, UsedColumn};
use crate::rows::row_buffer::{PartitionBuffer, RowBuffer};

pub struct TopicReader {
    pub rules: RowRules,
    pub progress: TableProgress,
    pub decoder: MessageDecoder,
    /// The compacted topics. True: reading is so late that a skipped offset may have been a message.
    pub compacted: BTreeMap<String, bool>,
    /// Since they were last taken.
    pub changes: u64,
    pub faults: Vec<String>,
    /// The primary key, as one of the messages has it.
    pub key_names: Vec<String>,
    /// What was read since then is of no use.
    pub index_failure: Option<anyhow::Error>,
    entries: Vec<TopicEntry>,
    partitions: u16,
    /// Values are converted already.
    used: Vec<UsedColumn>,
    lanes: BTreeMap<(String, i32), LaneRows>,
}

struct LaneRows {
    buffer: RowBuffer,
    /// By partition.
    sent_to: Vec<Position>,
}

impl TopicReader {
    pub fn new(rules: RowRules, entries: Vec<TopicEntry>, progress: TableProgress, partitions: u16) -> Self {
        let used =
            vec![UsedColumn { index: 0, conversion: ColumnConversion::Utf8, schema: None }; rules.table.columns.len()];
        let (decoder, compacted, faults, key_names, lanes) = Default::default();
        Self {
            rules,
            progress,
            decoder,
            compacted,
            changes: 0,
            faults,
            key_names,
            index_failure: None,
            entries,
            partitions,
            used,
            lanes,
        }
    }

    /// `owners`: if its rules keep them.
    pub fn read(&mut self, message: &TopicMessage, owners: Option<&mut dyn OwnerLookup>) {
        let mut topic = std::mem::take(self.progress.topic(&message.topic));
        let lane = topic.lanes.entry(message.partition).or_default();
        if message.offset >= lane.next {
            // Transaction markers leave holes, too. A needless recount is the price.
            let is_late = self.compacted.get(&message.topic).copied().filter(|_| message.offset > lane.next);
            topic.is_overtaken |= is_late == Some(true) && !lane.columns.is_empty();
            lane.reach(message.offset, message.at_ms);
            // Compaction removes all earlier messages of a key, so nothing was counted that a tombstone would remove.
            let is_row_unread = !self.progress.was_read && (lane.columns.is_empty() || is_late.is_some());
            if let Err(fault) = self.decode(&mut topic, message, is_row_unread, owners) {
                self.note(&mut topic, message, fault.into());
            }
            topic.lanes.entry(message.partition).or_default().next += 1;
        }
        *self.progress.topic(&message.topic) = topic;
    }

    /// The consumer has passed offsets without messages.
    pub fn skip_to(&mut self, name: &str, partition: i32, offset: u64) {
        let Some(topic) = self.progress.topics.get_mut(name) else { return };
        if let Some(lane) = topic.lanes.get_mut(&partition).filter(|lane| lane.next < offset) {
            topic.is_overtaken |= self.compacted.get(name) == Some(&true) && !lane.columns.is_empty();
            lane.next = offset;
        }
    }

    fn decode(
        &mut self,
        topic: &mut TopicProgress,
        message: &TopicMessage,
        is_row_unread: bool,
        owners: Option<&mut dyn OwnerLookup>,
    ) -> Result<(), String> {
        let lane = topic.lanes.entry(message.partition).or_default();
        let (key_hash, deleted_key) = (xxh3_64(message.key.as_deref().unwrap_or_default()), lane.deleted_key.take());
        let key_part = message.key.as_ref().and_then(|key| self.decoder.part(key).ok());
        let key = key_part.as_ref().and_then(|part| self.key_fields(part)).unwrap_or_default();
        let value = message.value.as_ref().map(|value| self.decoder.part(value));
        let decoded = match &value {
            Some(Err(reason)) => Err(reason.clone()),
            Some(Ok(value)) if value.json != "null" => self.decoder.decode(self.rules.format, value),
            _ if deleted_key == Some(key_hash) => return Ok(()),
            _ => match self.tombstone(&key, key_part.as_ref()) {
                Err(_) if is_row_unread => return Ok(()),
                decoded => decoded,
            },
        };
        let known = decoded.as_ref().ok();
        lane.deleted_key = known.filter(|it| matches!(it.changes[..], [MessageChange::Delete(_)])).map(|_| key_hash);
        if known.is_some_and(|it| !self.concerns(&message.topic, it)) {
            return Ok(());
        }
        let made_us = known.and_then(|it| it.made_us).unwrap_or(lane.highest_ms * 1_000);
        let place = MessagePlace { made_us, partition: message.partition, offset: message.offset };
        lane.is_past_floor |= topic.floor.is_none_or(|floor| match floor.partition == place.partition {
            true => floor.offset <= place.offset,
            false => floor.made_us <= place.made_us,
        });
        if lane.is_past_floor {
            let decoded = decoded?;
            if let Some(position) = decoded.position {
                lane.repeats.add(position);
            }
            mark(topic, place, &decoded)?;
            if self.changes == 0 {
                self.key_names = decoded.key_names(&key);
            }
            self.count(topic, message, &decoded, &key, owners);
        }
        Ok(())
    }

    /// A key that is no object is the value of the table's only key column.
    fn key_fields<'a>(&self, part: &'a MessagePart<'_>) -> Option<RawObject<'a>> {
        let table = &self.rules.table;
        RawObject::parse(&part.json).ok().or_else(|| match table.key[..] {
            [only] => Some(RawObject(vec![(table.columns[only].name.clone().into(), RawJson::parse(&part.json)?)])),
            _ => None,
        })
    }

    fn tombstone<'a>(&self, key: &RawObject<'a>, part: Option<&MessagePart<'_>>) -> Result<DecodedMessage<'a>, String> {
        let table = &self.rules.table;
        let is_needed = |at: &usize| !self.rules.keeps_owners || *at != table.partition_by;
        let mut needed = table.row_key().filter(is_needed).map(|at| &table.columns[at]);
        if let Some(column) = needed.find(|column| key.0.iter().all(|(name, _)| column.fits(name).is_none())) {
            return Err(format!(
                "it is a tombstone without a delete before it, and its key has no '{}'; if Debezium unwraps it, set \
                 delete.tombstone.handling.mode=rewrite",
                column.name
            ));
        }
        if self.entries.iter().any(|entry| entry.tables.is_some()) {
            return Err("it is a tombstone without a delete before it, and names no table".into());
        }
        let types = part.map(|part| part.types.clone()).unwrap_or_default();
        Ok(DecodedMessage { changes: vec![MessageChange::Delete(key.clone())], types, ..DecodedMessage::default() })
    }

    fn concerns(&self, topic: &str, decoded: &DecodedMessage<'_>) -> bool {
        self.entries.iter().filter(|entry| entry.topic == topic).any(|entry| {
            // The message of a statement has only one of its tables.
            let statement = entry.tables.as_ref().zip(decoded.statement.as_ref());
            entry.takes(decoded.table.as_ref()) || statement.is_some_and(|(tables, sql)| tables.may_be_named_in(sql))
        })
    }

    fn count<'a>(
        &mut self,
        topic: &mut TopicProgress,
        message: &TopicMessage,
        decoded: &DecodedMessage<'a>,
        key: &RawObject<'a>,
        mut owners: Option<&mut dyn OwnerLookup>,
    ) {
        let mut rows = Vec::new();
        let table = origin_of(decoded).unwrap_or_default() ^ decoded.producer.unwrap_or_default();
        let origin = MessageOrigin { topic: topic.number, partition: message.partition, table };
        for (change, number) in decoded.changes.iter().zip(1..) {
            let (rules, lane) = (&self.rules, topic.lanes.entry(message.partition).or_default());
            let position = if rules.table.key.is_empty() { lane.position() } else { lane.moment() }.plus(number);
            let (types, may_invent) = (&*decoded.types, decoded.may_invent);
            let mut reader = ChangeReader { rules, types, key, may_invent, seen: &mut lane.columns };
            let mut is_owner_unsure = false;
            let mut read = Ok(());
            match owners.as_mut().and_then(|owners| Some((owners, reader.kept_key(change)?))) {
                Some((owners, row)) => {
                    let mut count = |earlier| {
                        is_owner_unsure = matches!(earlier, EarlierOwner::Unknown | EarlierOwner::Disputed);
                        read = reader.read_kept(change, &row, earlier, &mut rows);
                        // A row stays where it was counted, unless its next message is to replace this one.
                        !rows.is_empty() || !matches!(read, Err(ChangeFault { row: None, .. }))
                    };
                    if let Err(error) =
                        owners.replace(&row, matches!(change, MessageChange::Delete(_)), origin, &mut count)
                    {
                        return self.index_failure = Some(error);
                    }
                }
                None => read = reader.read(change, &mut rows),
            }
            let out = self.lanes.entry((message.topic.clone(), message.partition));
            let out = out.or_insert_with(|| LaneRows::new(rules, self.partitions, lane.published()));
            for (weight, values) in rows.drain(..) {
                let unreadable = topic.unreadable.len();
                if weight.abs() == 1 && unreadable > 0 {
                    let replaced = (message.partition, Some(rules.row_hash(&values)));
                    topic.unreadable.retain(|it| (it.partition, it.row) != replaced);
                }
                if values[rules.table.partition_by] != ColumnValue::NULL {
                    let cells: Vec<_> = values.iter().map(ColumnValue::cell).collect();
                    out.buffer.push(&self.used, &cells, weight, position).expect("each value fits its column");
                } else if topic.unreadable.len() == unreadable {
                    // Null may stand for an unknown merchant. It is believed only if the row's last message had none.
                    read = Err(unknown_old_value(&rules.table.columns[rules.table.partition_by]).into());
                }
            }
            match read {
                Ok(()) => self.changes += 1,
                Err(ChangeFault { reason, row: None }) if is_owner_unsure => {
                    let TopicMessage { partition, offset, .. } = *message;
                    topic.unknown_owner.get_or_insert(UnreadableMessage { partition, offset, reason, row: None });
                }
                Err(fault) => self.note(topic, message, fault),
            }
        }
    }

    fn note(&mut self, topic: &mut TopicProgress, message: &TopicMessage, ChangeFault { reason, row }: ChangeFault) {
        let TopicMessage { partition, offset, .. } = *message;
        let named = format!("topic {}, partition {partition}, offset {offset}: {reason}", message.topic);
        self.faults.extend(topic.add_unreadable(UnreadableMessage { partition, offset, reason, row }).then_some(named));
    }

    /// A column that no row has had, though there were rows.
    pub fn absent_column(&self) -> Option<String> {
        let lanes = self.progress.topics.values().flat_map(|topic| topic.lanes.values());
        let seen: BTreeSet<_> = lanes.flat_map(|lane| &lane.columns).collect();
        let mut columns = self.rules.table.columns.iter().enumerate().filter(|_| !seen.is_empty());
        let (_, absent) = columns.find(|(at, column)| !column.dropped && !column.added && !seen.contains(at))?;
        Some(format!("no message has the column '{}'; name its field in `from`, or drop it", absent.name))
    }

    /// What the table lacks, with the remedies.
    pub fn gaps(&self, needs_start: bool) -> Vec<(TopicGap, String)> {
        let mut gaps = Vec::new();
        for (name, topic) in &self.progress.topics {
            gaps.extend(
                topic.gaps(needs_start).into_iter().map(|(gap, what)| (gap, format!("the topic {name} {what}"))),
            );
        }
        let obstacle = self.progress.topics.iter().find(|(_, topic)| !topic.can_recount());
        if let Some(((name, _), (_, what))) = obstacle.zip(gaps.last_mut()) {
            *what += &format!(". `reread` removes no rows until the topic {name} has a whole snapshot again");
        }
        if gaps.is_empty() && self.progress.was_read && self.rules.format != MessageFormat::Json {
            gaps.extend(self.absent_column().map(|what| (TopicGap::Unreadable, what)));
        }
        gaps
    }

    // --- batches ---

    /// Memory of the rows that are not cut yet.
    pub fn uncut_bytes(&self) -> usize {
        self.lanes.values().map(|lane| lane.buffer.size().bytes).sum()
    }

    /// The rows that were read. With `all`, partitions without rows get an empty batch, so that a checkpoint can follow.
    pub fn cut(&mut self, all: bool) -> Vec<OutgoingBatch> {
        let mut spans = Vec::new();
        for (name, topic) in &mut self.progress.topics {
            for (number, lane) in topic.lanes.iter_mut().filter(|(_, lane)| lane.position() > lane.published()) {
                let out = self.lanes.entry((name.clone(), *number));
                let out = out.or_insert_with(|| LaneRows::new(&self.rules, self.partitions, lane.published()));
                let (mut parts, to) = (out.buffer.cut().into_iter().peekable(), lane.position());
                for (sent_to, partition) in out.sent_to.iter_mut().zip((0..).map(PartitionId)) {
                    let rows = parts.next_if(|part| part.partition == partition);
                    if rows.is_some() || all && *sent_to < to {
                        let span = Span::new(std::mem::replace(sent_to, to), to);
                        spans.push((lane_stream(topic.number, *number), partition, span, rows));
                    }
                }
                if all {
                    lane.mark_published();
                }
            }
        }
        spans.into_iter().map(|(stream, partition, span, rows)| self.batch(stream, partition, span, rows)).collect()
    }

    /// The last position of each lane, which has no row. A partition that lacks earlier ones then has a gap.
    pub fn lane_ends(&self) -> Vec<OutgoingBatch> {
        let mut batches = Vec::new();
        for topic in self.progress.topics.values() {
            for (number, lane) in topic.lanes.iter().filter(|(_, lane)| lane.published() > Position::ZERO) {
                let span = Span::new(Position(lane.published().0 - 1), lane.published());
                batches.extend(self.empty_batches(lane_stream(topic.number, *number), span, BatchTime::Unknown));
            }
        }
        batches
    }

    /// One for each partition.
    pub fn empty_batches(&self, stream: u64, span: Span, time: BatchTime) -> Vec<OutgoingBatch> {
        let mut empty = self.batch(stream, PartitionId(0), span, None);
        empty.batch.header.time = time;
        (0..self.partitions).map(|it| OutgoingBatch { partition: PartitionId(it), ..empty.clone() }).collect()
    }

    fn batch(&self, stream: u64, partition: PartitionId, span: Span, rows: Option<PartitionBuffer>) -> OutgoingBatch {
        let (table, incarnation) = (&self.rules.table, in_generation(self.progress.generation, stream));
        let source = SourceId::Stream { name: self.progress.stream.as_str().into(), incarnation };
        let Batch { mut header, mut body } = Batch::without_rows(source, span, BatchTime::Unknown);
        (header.table, header.schema) = (table.name.clone(), table.upsert_fingerprint.unwrap_or(table.fingerprint));
        if let Some(PartitionBuffer { rows, .. }) = rows {
            (header.rows, header.weighted, header.positioned) = (without_old_rows(&rows) as u32, true, true);
            body = encode_rows(&rows, Compression::Lz4).into();
        }
        OutgoingBatch { table: 0, partition, changes: header.rows, batch: Batch { header, body } }
    }
}

impl LaneRows {
    fn new(rules: &RowRules, partitions: u16, published: Position) -> Self {
        Self {
            buffer: RowBuffer::new(rules.table.clone(), partitions, Tz::UTC),
            sent_to: vec![published; partitions.into()],
        }
    }
}

fn origin_of(decoded: &DecodedMessage<'_>) -> Option<u64> {
    decoded.table.as_ref().map(|name| xxh3_64([name.database.as_str(), ".", name.table.as_str()].concat().as_bytes()))
}

/// Notes what a message says of its whole table.
fn mark(topic: &mut TopicProgress, place: MessagePlace, decoded: &DecodedMessage<'_>) -> Result<(), &'static str> {
    if decoded.statement.is_some() {
        return Err("a statement has dropped, renamed or exchanged the table or a part of it");
    }
    let origin = origin_of(decoded);
    if let Some(origin) = origin {
        topic.has_several_origins |= *topic.origin.get_or_insert(origin) != origin;
    }
    if let Some(producer) = decoded.producer {
        topic.producers.add(producer, place.made_us);
    }
    if decoded.truncates && topic.floor.is_none_or(|it| (it.partition, it.offset) != (place.partition, place.offset)) {
        topic.truncated = Some(place);
        topic.origins.add_truncate(origin.unwrap_or_default(), place);
        return Err("the table was truncated; a topic with several partitions or tables needs a new snapshot");
    }
    if decoded.snapshot.is_some() || !decoded.changes.is_empty() {
        topic.snapshots.add(place, decoded.snapshot);
        topic.origins.add(origin.unwrap_or_default(), place, decoded.snapshot);
    }
    Ok(())
}

/// The lower half of a lane's incarnation.
fn lane_stream(topic: u16, partition: i32) -> u64 {
    u64::from(topic) << 16 | partition as u64
}
