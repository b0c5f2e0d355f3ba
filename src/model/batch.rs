//! Batches of weighted rows, as mq and kv hold them, and chunks: the entries of a partition's log in kv.
//!
//! Invariant: a body is encoded once, where it is made, and never rewritten. A reader that has counted part of the span
//! filters the rows by position. Gates read headers only. A chunk names its predecessor, so a lost or replaced chunk is
//! noticed (design §5). In Kafka's words: a batch is a record batch, its span the offsets that it covers in its source.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{max, min};
use arrow::datatypes::{Date32Type, TimestampMicrosecondType};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::id::{SourceId, Tip};
use super::position::Span;

/// Everything about a batch but its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchHeader {
    pub source: SourceId,
    /// All changes of this source in this partition within the span are in the batch.
    pub span: Span,
    pub table: Arc<str>,
    /// Fingerprint of the table's columns; a body is only decoded with the schema that it was encoded with.
    pub schema: u64,
    /// Rows in the body. Zero is a heartbeat: it only moves the span.
    pub rows: u32,
    /// Bodies without a weight column hold rows of weight +1.
    pub weighted: bool,
    /// Bodies without a position column hold one row per position: `from + 1, from + 2, …, to`.
    pub positioned: bool,
    pub time: BatchTime,
    /// First and last hour touched (hours since the Unix epoch, UTC), `None` without a timed row.
    pub hours: Option<(i32, i32)>,
}

/// What a batch says of the time, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "i64", into = "i64")]
pub enum BatchTime {
    Unknown,
    /// When the batch was made. Older changes of its source may still follow.
    Created(i64),
    /// Every change that the source had before this time is in this batch or an earlier one.
    Watermark(i64),
}

/// The stored form is one number: a watermark is above zero, a creation time is negated, zero is unknown.
impl From<i64> for BatchTime {
    fn from(stored: i64) -> Self {
        match stored {
            0 => Self::Unknown,
            1.. => Self::Watermark(stored),
            _ => Self::Created(stored.saturating_neg()),
        }
    }
}

impl From<BatchTime> for i64 {
    fn from(time: BatchTime) -> Self {
        match time {
            BatchTime::Unknown => 0,
            BatchTime::Created(at_ms) => -at_ms,
            BatchTime::Watermark(at_ms) => at_ms,
        }
    }
}

impl BatchTime {
    /// A watermark; unknown for a source that has not read its log's time yet (0).
    pub fn watermark(at_ms: i64) -> Self {
        if at_ms > 0 { Self::Watermark(at_ms) } else { Self::Unknown }
    }

    pub fn watermark_ms(self) -> Option<i64> {
        match self {
            Self::Watermark(at_ms) => Some(at_ms),
            Self::Created(_) | Self::Unknown => None,
        }
    }

    /// When the batch was made.
    pub fn created_ms(self) -> Option<i64> {
        match self {
            Self::Watermark(at_ms) | Self::Created(at_ms) => Some(at_ms),
            Self::Unknown => None,
        }
    }
}

impl BatchHeader {
    /// Older changes of the source may follow: the time only says when the batch was made.
    pub fn strip_watermark(&mut self) {
        self.time = self.time.created_ms().map_or(BatchTime::Unknown, BatchTime::Created);
    }

    /// The time by which `Applied` forgets old requests. A request keeps it in whatever chunk it reaches kv; `chunk_ms` is when
    /// this chunk was made.
    pub fn seen_ms(&self, chunk_ms: i64) -> i64 {
        match (&self.source, self.time.created_ms()) {
            (SourceId::Request(_), Some(created_ms)) => created_ms.min(chunk_ms),
            (SourceId::Request(_), None) | (SourceId::Stream { .. }, _) => chunk_ms,
        }
    }
}

const HOUR_US: i64 = 3_600_000_000;
/// A local day begins at most this much before the UTC day, in any time zone.
const EASTMOST_HOURS: i32 = 14;

/// First and last hour in which rows with these times may count. A date stands for midnight in the cluster's time zone.
pub fn hours(times: &ArrayRef) -> Option<(i32, i32)> {
    if let Some(times) = times.as_primitive_opt::<TimestampMicrosecondType>() {
        let hour = |us: i64| us.div_euclid(HOUR_US) as i32;
        return Some((hour(min(times)?), hour(max(times)?)));
    }
    let days = times.as_primitive::<Date32Type>();
    let hour = |day: i32| day.saturating_mul(24);
    Some((hour(min(days)?).saturating_sub(EASTMOST_HOURS), hour(max(days)?).saturating_add(23)))
}

/// A header with the Arrow body that it describes; see `rows` for the body's form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub header: BatchHeader,
    pub body: Bytes,
}

impl Batch {
    /// Only covers its span of the source.
    pub fn without_rows(source: SourceId, span: Span, time: BatchTime) -> Self {
        let table = "".into();
        let header = BatchHeader {
            source,
            span,
            table,
            schema: 0,
            rows: 0,
            weighted: false,
            positioned: false,
            time,
            hours: None,
        };
        Self { header, body: Bytes::new() }
    }

    /// Bytes that this batch takes in a tier, without the tier's own overhead.
    pub fn size(&self) -> usize {
        self.body.len() + 128
    }

    /// Format: version, header length (u32 le), header (bincode), body, CRC-32.
    pub fn encode(&self) -> Vec<u8> {
        let header = codec::to_bytes(&self.header);
        let mut bytes = Vec::with_capacity(header.len() + self.body.len() + 9);
        bytes.push(codec::VERSION);
        bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(&self.body);
        codec::seal(&mut bytes);
        bytes
    }

    /// The inverse of `encode`; the body shares `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (header, body) = split_frame("batch", bytes)?;
        Ok(Self { header: codec::from_bytes("batch header", &header)?, body })
    }
}

/// Batches appended to kv as one entry of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub id: Tip,
    pub previous: Tip,
    /// When the gate made it, Unix milliseconds. Retention goes by it.
    pub at_ms: i64,
    pub batches: Vec<Batch>,
}

#[derive(Serialize, Deserialize)]
struct ChunkHeader {
    id: Tip,
    previous: Tip,
    at_ms: i64,
    batches: Vec<(BatchHeader, u32)>,
}

impl Chunk {
    pub fn rows(&self) -> usize {
        self.batches.iter().map(|batch| batch.header.rows as usize).sum()
    }

    pub fn size(&self) -> usize {
        self.batches.iter().map(Batch::size).sum()
    }

    /// The entries that say which offsets of mq the chunk stands for.
    pub fn mq_offsets(&self) -> impl DoubleEndedIterator<Item = &BatchHeader> {
        self.batches.iter().map(|batch| &batch.header).filter(|header| header.source.is_mq())
    }

    /// Does it have batches that came on the direct path, so that mq cannot bring them again? A chunk has the batches of mq first, then
    /// their offsets, then all others.
    pub fn has_direct_batches(&self) -> bool {
        self.batches.last().is_some_and(|batch| !batch.header.source.is_mq())
    }

    /// Every batch of mq before this offset is in this chunk or an earlier one; `None`: the chunk does not say.
    pub fn offset(&self) -> Option<u64> {
        Some(self.mq_offsets().next_back()?.span.to.0 as u64)
    }

    /// Format: version, header length (u32 le), header with all batch headers and body lengths, bodies, CRC-32.
    pub fn encode(&self) -> Vec<u8> {
        let header = codec::to_bytes(&ChunkHeader {
            id: self.id,
            previous: self.previous,
            at_ms: self.at_ms,
            batches: self.batches.iter().map(|batch| (batch.header.clone(), batch.body.len() as u32)).collect(),
        });
        let bodies: usize = self.batches.iter().map(|batch| batch.body.len()).sum();
        let mut bytes = Vec::with_capacity(header.len() + bodies + 9);
        bytes.push(codec::VERSION);
        bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&header);
        for batch in &self.batches {
            bytes.extend_from_slice(&batch.body);
        }
        codec::seal(&mut bytes);
        bytes
    }

    /// The inverse of `encode`; bodies share `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (header, mut rest) = split_frame("chunk", bytes)?;
        let header: ChunkHeader = codec::from_bytes("chunk header", &header)?;
        let mut batches = Vec::with_capacity(header.batches.len());
        for (header, len) in header.batches {
            if len as usize > rest.len() {
                return Err(CodecError::malformed("chunk", "bodies are shorter than the header says"));
            }
            batches.push(Batch { header, body: rest.split_to(len as usize) });
        }
        if !rest.is_empty() {
            return Err(CodecError::malformed("chunk", "bodies are longer than the header says"));
        }
        Ok(Self { id: header.id, previous: header.previous, at_ms: header.at_ms, batches })
    }
}

/// Checks a frame and splits it into its header and the bodies.
fn split_frame(what: &'static str, bytes: &Bytes) -> Result<(Bytes, Bytes), CodecError> {
    let body = codec::unseal(what, bytes)?;
    let truncated = CodecError::Truncated { what, len: bytes.len() };
    let Some((prefix, _)) = body.split_first_chunk::<5>() else {
        return Err(truncated);
    };
    if prefix[0] != codec::VERSION {
        return Err(CodecError::Version { what, found: prefix[0] });
    }
    let len = u32::from_le_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    if body.len() - 5 < len {
        return Err(truncated);
    }
    Ok((bytes.slice(5..5 + len), bytes.slice(5 + len..body.len())))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Date32Array, TimestampMicrosecondArray};

    use super::*;

    #[test]
    fn the_hours_of_a_batch_hold_its_days_in_every_zone() {
        let days: ArrayRef = Arc::new(Date32Array::from(vec![Some(101), None, Some(100)]));
        assert_eq!(hours(&days), Some((100 * 24 - 14, 101 * 24 + 23)));
        let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![-1, 2 * HOUR_US]));
        assert_eq!(hours(&times), Some((-1, 2)));
    }
}
