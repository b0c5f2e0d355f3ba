//! Assembles a read of the Redis cache from one or more pieces.
//!
//! Invariant: the read reports every day on which Redis may have evicted a block that is not older than the record's
//! `base`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ::redis::Value;
use bytes::Bytes;
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::days::Days;
use holdfast_model::id::{Key, Tip};
use holdfast_model::patch::{self, BlockPatch};
use holdfast_model::quality::Record;

use crate::redis::reply::{ReplyList, parse_tip};
use crate::{SinkQuery, SinkRead};

/// The script stops after the day that exceeds this size, so that Redis can serve others before the next piece.
const PIECE_BYTES: usize = 8 << 20;

/// A query in the form that the script expects.
pub struct CacheQuery {
    table: MetricTableId,
    /// Sorted and unique; `None` means all.
    keys: Option<Vec<Key>>,
}

impl CacheQuery {
    pub fn new(query: &SinkQuery) -> Self {
        let keys = query.keys.clone().map(|mut keys| {
            keys.sort_unstable();
            keys.dedup();
            keys
        });
        Self { table: query.table, keys }
    }

    /// `field_from`: where in a group's key its field in `days` begins, counted from one.
    pub fn args(&self, field_from: usize) -> Vec<Bytes> {
        let which = if self.keys.is_some() { "some" } else { "all" };
        let mut args: Vec<Bytes> = [field_from, PIECE_BYTES].map(|number| number.to_string().into()).into();
        args.push(Bytes::from_static(which.as_bytes()));
        args.extend(self.keys.iter().flatten().map(|key| Bytes::copy_from_slice(key.as_bytes())));
        args
    }
}

/// The pieces that have been read so far.
#[derive(Debug)]
pub struct CachePieces {
    /// `None` before the first piece.
    tip: Option<Tip>,
    record: Option<Record>,
    /// Days up to this one were dropped from the list of days; with the newest version among their blocks.
    floor: Option<(Day, Tip)>,
    /// Sorted by day.
    groups: Vec<Group>,
    /// All pieces have the same tip.
    pub is_consistent: bool,
}

impl Default for CachePieces {
    fn default() -> Self {
        Self { tip: None, record: None, floor: None, groups: Vec::new(), is_consistent: true }
    }
}

/// The blocks of one day.
#[derive(Debug)]
struct Group {
    day: Day,
    /// The newest version among evicted blocks, if there are any.
    lost: Option<Tip>,
    /// At least one of the requested keys is missing.
    is_partial: bool,
    blocks: Vec<(BlockKey, StoredBlock)>,
}

impl CachePieces {
    /// Takes the tip and the fields of `days`. Returns the days that the query asks for, in their order.
    pub fn begin(&mut self, query: &SinkQuery, found: Value) -> Result<Vec<Day>, CodecError> {
        let mut found = ReplyList::from_value(found)?;
        self.tip = Some(found.tip()?);
        let mut fields = found.list()?;
        let mut days = Vec::with_capacity(fields.len());
        while fields.len() > 0 {
            let (table, day) = parse_day_field(&fields.text()?)?;
            days.extend((table == query.table && query.days.contains(&day)).then_some(day));
        }
        days.sort_unstable();
        Ok(days)
    }

    /// Adds the script's reply. Returns the day where the next piece begins, if there is one.
    pub fn add(&mut self, asked: &CacheQuery, piece: Value) -> Result<Option<Day>, CodecError> {
        let mut piece = ReplyList::from_value(piece)?;
        let is_untouched = piece.len() == 0;
        let tip = if is_untouched { Tip::default() } else { piece.tip()? };
        self.is_consistent = self.tip.is_none_or(|before| before == tip);
        self.tip = Some(tip);
        if is_untouched {
            return Ok(None);
        }
        let record = piece.bytes()?;
        self.record = record.map(|record| codec::decode("record", &record)).transpose()?;
        self.floor = match (piece.number()?, piece.text()?) {
            (Some(day), newest) if !newest.is_empty() => Some((day, parse_tip(&newest)?)),
            _ => None,
        };
        let rest = piece.number()?;
        let mut groups = piece.list()?;
        while groups.len() > 0 {
            self.groups.push(Group::read(asked, groups.list()?)?);
        }
        Ok(rest)
    }

    pub fn take_record(&mut self) -> Option<Record> {
        self.record.take()
    }

    pub fn finish(self, days: &RangeInclusive<Day>) -> SinkRead {
        let base = self.record.as_ref().map_or(Tip::default(), |record| record.base);
        let matters = |lost: Tip| lost >= base;
        let mut absent = Days::default();
        if let Some((floor, newest)) = self.floor
            && matters(newest)
        {
            let named = self.groups.iter().map(|group| group.day).filter(|day| *day <= floor);
            absent.add_others(&(*days.start()..=floor.min(*days.end())), named);
        }
        let mut blocks = Vec::with_capacity(self.groups.iter().map(|group| group.blocks.len()).sum());
        for group in self.groups {
            if group.is_partial && group.lost.is_some_and(matters) {
                absent.add(group.day..=group.day);
            }
            blocks.extend(group.blocks.into_iter().filter(|(_, block)| block.version >= base));
        }
        blocks.sort_unstable_by(|(one, _), (two, _)| one.cmp(two));
        SinkRead { record: self.record.map(Arc::new), blocks, absent }
    }
}

impl Group {
    fn read(asked: &CacheQuery, mut found: ReplyList) -> Result<Self, CodecError> {
        let day = found.number()?.ok_or_else(|| CodecError::malformed("day", "there is none"))?;
        let (newest, lost) = parse_entry(&found.text()?)?;
        let is_there = found.number::<u8>()? == Some(1);
        let mut values = found.list()?;
        let mut group = Self { day, lost, is_partial: asked.keys.is_none(), blocks: Vec::new() };
        if !is_there {
            // Redis has evicted the whole group.
            group.lost = group.lost.max(Some(newest));
            group.is_partial = asked.keys.as_ref().is_none_or(|keys| !keys.is_empty());
            return Ok(group);
        }
        let mut add = |key, block| group.blocks.push((BlockKey { table: asked.table, day, key }, block));
        match &asked.keys {
            None => {
                while values.len() > 0 {
                    let key = Key::from_bytes(&values.bytes()?.unwrap_or_default());
                    let key = key.ok_or_else(|| CodecError::malformed("block key", "not a partition key"))?;
                    add(key, read_block(&values.bytes()?.unwrap_or_default(), &mut values)?);
                }
            }
            Some(keys) => {
                let mut missing = false;
                for key in keys {
                    match values.bytes()? {
                        Some(value) => add(key.clone(), read_block(&value, &mut values)?),
                        None => missing = true,
                    }
                }
                group.is_partial = missing;
            }
        }
        Ok(group)
    }
}

/// `value` is a block, or says how many of the next values are a block and its patches.
fn read_block(value: &Bytes, next: &mut ReplyList) -> Result<StoredBlock, CodecError> {
    let parts = value.strip_prefix(b"P").and_then(|count| str::from_utf8(count).ok()?.parse::<usize>().ok());
    let Some(parts) = parts else { return StoredBlock::decode(value) };
    let block = StoredBlock::decode(&next.bytes()?.unwrap_or_default())?;
    let patches = (1..parts).map(|_| BlockPatch::decode(&next.bytes()?.unwrap_or_default()));
    patch::apply(block, &patches.collect::<Result<Vec<_>, _>>()?)
}

/// Parses a field of `days`: `TABLE:DAY`.
fn parse_day_field(field: &str) -> Result<(MetricTableId, Day), CodecError> {
    let parts = field.split_once(':');
    let parsed = parts.and_then(|(table, day)| Some((u64::from_str_radix(table, 16).ok()?, day.parse().ok()?)));
    let (table, day) = parsed.ok_or_else(|| CodecError::malformed("field of days", format!("{field:?}")))?;
    Ok((MetricTableId(table), day))
}

/// Parses a value of `days`: the newest version that the group ever had, and the newest one that was lost.
fn parse_entry(entry: &str) -> Result<(Tip, Option<Tip>), CodecError> {
    let (newest, lost) = entry.split_once(' ').unwrap_or((entry, ""));
    let lost = if lost.is_empty() { None } else { Some(parse_tip(lost)?) };
    Ok((parse_tip(newest)?, lost))
}
