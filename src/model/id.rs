//! Identifiers: partitions, epochs, tips, sources, and the partition-key values by which rows are partitioned.
//!
//! Invariant: the same key value gives the same bytes, and so the same partition, on every platform and version.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::key_bytes::KeyBytes;

/// One of the cluster's `partitions`. mq, gates, kv and slaves all partition rows in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u16);

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of a task's assignment: a fencing token. A higher epoch fences a lower one.
pub type Epoch = u64;

/// The last write to a partition in a tier: its writer's epoch and its number. Log position and fencing token in one.
///
/// Each write names the tip that it builds on, and the tier refuses it if the tip is another (design I5). Ordered by
/// epoch first. `Tip::default()` is the tip before the first write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tip {
    pub epoch: Epoch,
    pub number: u64,
}

impl Tip {
    pub fn new(epoch: Epoch, number: u64) -> Self {
        Self { epoch, number }
    }
}

impl fmt::Display for Tip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.number)
    }
}

/// Where changes come from: a stream of one table, or one request. Positions of a source are totally ordered.
///
/// `kind` says what the batches of a source are. Stored maps are in the order of this type, so neither the variants nor
/// the names of streams may change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SourceId {
    /// A stream with a name (`push/orders`, `orders-db/shop.orders`) and an incarnation, which grows whenever its log
    /// starts from scratch. The upper half of a captured stream's incarnation is its [`generation`].
    Stream { name: Arc<str>, incarnation: u64 },
    /// One ingest request with an `Idempotency-Key`: xxh3-128 of table and key. It has one span per partition.
    Request(u128),
}

/// What the batches of a source are. A chunk may hold batches of every kind.
///
/// Code that treats kinds differently matches this, so that a new kind is a compile error wherever it matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind<'a> {
    /// Changes of one table, read from a database's log. The capture can read them again.
    Captured { stream: &'a str },
    /// Rows of a captured table with the opposite weights: they cancel what was counted of an abandoned incarnation of
    /// `stream`.
    Retraction { stream: &'a str },
    /// Rows of one table that a gate took in and numbered.
    Pushed { table: &'a str, incarnation: u64 },
    /// Rows of one ingest request with an `Idempotency-Key`.
    Request,
    /// No rows: the span is the offsets of mq that the chunk stands for. An offset that mq forgot before a gate could
    /// read it shows as a gap.
    MqOffsets,
    /// No rows: a gate sends these ahead of rows that only kv will hold. A missing one shows that kv lost such rows.
    LossMarker { epoch: Epoch },
    /// No rows and no span of its own: says how many changes of a captured stream are missing (see `gap_note`).
    GapNote { stream: &'a str, incarnation: u64 },
    /// Changes of a maintained view (see `view_batch`). Its task makes up for any that are lost.
    View,
}

/// The name of mq's offsets.
const MQ: &str = "mq";
/// Before the table of pushed rows. Without a table, which cannot be, it names loss markers.
const PUSHED: &str = "push/";
/// Before the stream that a gap note is about. No stream's name begins so.
const GAP_NOTE: &str = "/shed/";
/// Before the table of a maintained view. No other stream's name begins so.
const VIEW: &str = "/view/";
/// Behind the stream whose rows are retracted.
const RETRACTION: &str = "/taken-back";

/// The generation of a captured stream's incarnation. With a higher one the table begins from scratch: its rows were read again,
/// and what older generations have brought, or still bring, does not count.
pub fn generation(incarnation: u64) -> u32 {
    (incarnation >> 32) as u32
}

/// The incarnation as it is in a generation.
pub fn in_generation(generation: u32, incarnation: u64) -> u64 {
    u64::from(generation) << 32 | incarnation & u64::from(u32::MAX)
}

impl SourceId {
    pub fn kind(&self) -> BatchKind<'_> {
        let Self::Stream { name, incarnation } = self else { return BatchKind::Request };
        let incarnation = *incarnation;
        if &**name == MQ && incarnation == 0 {
            BatchKind::MqOffsets
        } else if let Some(table) = name.strip_prefix(PUSHED) {
            match table {
                "" => BatchKind::LossMarker { epoch: incarnation },
                table => BatchKind::Pushed { table, incarnation },
            }
        } else if let Some(stream) = name.strip_prefix(GAP_NOTE) {
            BatchKind::GapNote { stream, incarnation }
        } else if name.starts_with(VIEW) {
            BatchKind::View
        } else if let Some(stream) = name.strip_suffix(RETRACTION) {
            BatchKind::Retraction { stream }
        } else {
            BatchKind::Captured { stream: name }
        }
    }

    /// The stream that gates give to pushed rows of `table` in one incarnation of a partition's sequencer.
    pub fn push(table: &str, incarnation: u64) -> Self {
        Self::Stream { name: format!("{PUSHED}{table}").into(), incarnation }
    }

    /// The loss markers of the gate with this epoch.
    pub fn loss_marker(epoch: Epoch) -> Self {
        Self::push("", epoch)
    }

    /// A partition's batches in mq as a source of their own, whose positions are the offsets.
    pub fn mq() -> Self {
        Self::Stream { name: MQ.into(), incarnation: 0 }
    }

    /// The source whose rows cancel those of a captured `stream`.
    pub fn retraction(stream: &str, incarnation: u64) -> Self {
        Self::Stream { name: format!("{stream}{RETRACTION}").into(), incarnation }
    }

    pub fn view(table: &str) -> Self {
        Self::Stream { name: format!("{VIEW}{table}").into(), incarnation: 0 }
    }

    pub fn is_view(&self) -> bool {
        self.kind() == BatchKind::View
    }

    /// The source of gap notes about `stream`.
    pub fn gap_note(stream: &str, incarnation: u64) -> Self {
        Self::Stream { name: format!("{GAP_NOTE}{stream}").into(), incarnation }
    }

    /// The captured stream whose rows these are, or whose rows they cancel, and the generation.
    pub fn captured(&self) -> Option<(&str, u32)> {
        match (self, self.kind()) {
            (
                Self::Stream { incarnation, .. },
                BatchKind::Captured { stream } | BatchKind::Retraction { stream } | BatchKind::GapNote { stream, .. },
            ) => Some((stream, generation(*incarnation))),
            _ => None,
        }
    }

    /// Did gates give it its positions, rather than a database's log or mq?
    pub fn is_pushed(&self) -> bool {
        match self.kind() {
            BatchKind::Pushed { .. } | BatchKind::Request | BatchKind::LossMarker { .. } => true,
            BatchKind::Captured { .. }
            | BatchKind::Retraction { .. }
            | BatchKind::MqOffsets
            | BatchKind::GapNote { .. }
            | BatchKind::View => false,
        }
    }

    pub fn is_mq(&self) -> bool {
        self.kind() == BatchKind::MqOffsets
    }

    /// The source of a request that named itself by `key`; the same key on another table is another request.
    pub fn request(table: &str, key: &str) -> Self {
        let mut hasher = xxhash_rust::xxh3::Xxh3::new();
        hasher.update(&(table.len() as u64).to_le_bytes());
        hasher.update(table.as_bytes());
        hasher.update(key.as_bytes());
        Self::Request(hasher.digest128())
    }
}

impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream { name, incarnation } => write!(f, "{name}#{incarnation}"),
            Self::Request(id) => write!(f, "request:{id:032x}"),
        }
    }
}

/// A value of the partition key (a merchant) in its canonical bytes: a tag, then an int as eight big-endian bytes with
/// the sign bit flipped (so that byte order is number order), or a text as UTF-8.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(KeyBytes);

const INT_TAG: u8 = 1;
const TEXT_TAG: u8 = 2;

/// A partition-key value as people write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyValue<'a> {
    Int(i64),
    Text(&'a str),
}

impl Key {
    #[inline]
    pub fn int(value: i64) -> Self {
        Self(KeyBytes::new(&int_key(value)))
    }

    pub fn text(value: &str) -> Self {
        let mut bytes = Vec::with_capacity(value.len() + 1);
        bytes.push(TEXT_TAG);
        bytes.extend_from_slice(value.as_bytes());
        Self(KeyBytes::new(&bytes))
    }

    /// The keys that a person may mean: tables may have the same merchant as a text and as a number.
    pub fn readings(written: &str) -> Vec<Self> {
        [Self::text(written)].into_iter().chain(written.trim().parse().ok().map(Self::int)).collect()
    }

    /// Takes bytes that `as_bytes` gave; `None` if they are not a key.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let key = Self(KeyBytes::new(bytes));
        let well_formed = match key.0.first() {
            Some(&INT_TAG) => key.0.len() == 9,
            Some(&TEXT_TAG) => std::str::from_utf8(&key.0[1..]).is_ok(),
            _ => false,
        };
        well_formed.then_some(key)
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn value(&self) -> KeyValue<'_> {
        match self.0[0] {
            INT_TAG => {
                let bytes: [u8; 8] = self.0[1..].try_into().expect("an int key has eight bytes");
                KeyValue::Int((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
            }
            _ => KeyValue::Text(std::str::from_utf8(&self.0[1..]).expect("a text key was UTF-8 when it was made")),
        }
    }

    pub fn partition(&self, partitions: u16) -> PartitionId {
        partition_of_bytes(&self.0, partitions)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value() {
            KeyValue::Int(value) => value.fmt(f),
            KeyValue::Text(value) => value.fmt(f),
        }
    }
}

#[inline]
fn int_key(value: i64) -> [u8; 9] {
    let mut bytes = [INT_TAG; 9];
    bytes[1..].copy_from_slice(&((value as u64) ^ (1 << 63)).to_be_bytes());
    bytes
}

#[inline]
fn partition_of_bytes(bytes: &[u8], partitions: u16) -> PartitionId {
    PartitionId((xxh3_64(bytes) % u64::from(partitions)) as u16)
}

/// The partition of an int key, without making the key.
pub fn partition_of_int(value: i64, partitions: u16) -> PartitionId {
    partition_of_bytes(&int_key(value), partitions)
}

/// The same for many. All keys are made first: a hash of bytes that were just written waits for them.
pub fn partitions_of_ints(values: &[i64], partitions: u16) -> Vec<PartitionId> {
    let keys: Vec<_> = values.iter().map(|value| int_key(*value)).collect();
    keys.iter().map(|key| partition_of_bytes(key, partitions)).collect()
}

/// The partition of a text key; `scratch` saves an allocation for each row.
pub fn partition_of_text(value: &str, partitions: u16, scratch: &mut Vec<u8>) -> PartitionId {
    scratch.clear();
    scratch.push(TEXT_TAG);
    scratch.extend_from_slice(value.as_bytes());
    partition_of_bytes(scratch, partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_partition_of_a_key_never_changes_between_versions() {
        let ints: Vec<u16> = [0, 1, -1, 42, i64::MIN, i64::MAX].iter().map(|v| partition_of_int(*v, 64).0).collect();
        let texts: Vec<u16> = ["", "a", "UA", "größe"].iter().map(|v| Key::text(v).partition(64).0).collect();
        assert_eq!((ints, texts), (vec![25, 62, 60, 10, 0, 12], vec![63, 46, 26, 48]));
    }

    #[test]
    fn a_key_gives_back_its_value_and_its_bytes() {
        for value in [0, 1, -1, i64::MIN, i64::MAX] {
            assert_eq!(Key::int(value).value(), KeyValue::Int(value));
            assert_eq!(Key::from_bytes(Key::int(value).as_bytes()), Some(Key::int(value)));
        }
        assert_eq!(Key::text("größe").value(), KeyValue::Text("größe"));
        assert!(Key::int(-5) < Key::int(3));
        assert_eq!(Key::from_bytes(&[INT_TAG, 0]), None);
        assert_eq!(Key::from_bytes(&[TEXT_TAG, 0xff]), None);
    }

    #[test]
    fn each_source_tells_its_kind_by_its_name() {
        let captured = SourceId::Stream { name: "shop/shop.orders".into(), incarnation: 3 };
        assert_eq!(captured.kind(), BatchKind::Captured { stream: "shop/shop.orders" });
        assert_eq!(
            SourceId::retraction("shop/shop.orders", 3).kind(),
            BatchKind::Retraction { stream: "shop/shop.orders" }
        );
        let note = BatchKind::GapNote { stream: "shop/shop.orders", incarnation: 3 };
        assert_eq!(SourceId::gap_note("shop/shop.orders", 3).kind(), note);
        assert_eq!(SourceId::push("orders", 7).kind(), BatchKind::Pushed { table: "orders", incarnation: 7 });
        assert_eq!(SourceId::push("mq", 0).kind(), BatchKind::Pushed { table: "mq", incarnation: 0 });
        assert_eq!(SourceId::loss_marker(7).kind(), BatchKind::LossMarker { epoch: 7 });
        assert_eq!(SourceId::request("orders", "a").kind(), BatchKind::Request);
        assert_eq!(SourceId::mq().kind(), BatchKind::MqOffsets);
    }

    #[test]
    fn a_partition_is_the_same_with_and_without_making_the_key() {
        assert_eq!(partition_of_int(77, 64), Key::int(77).partition(64));
        assert_eq!(partition_of_text("abc", 64, &mut Vec::new()), Key::text("abc").partition(64));
    }
}
