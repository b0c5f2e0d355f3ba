//! Which rows a request with an idempotency key has brought to a partition. A gate that skips a request because kv knows its key
//! sends this in its place, so that the owner can compare. Pure.
//!
//! Format of that note: a batch of the request without rows and with an empty span. Its body is the digest (u64 le) and the number of
//! rows (u32 le).
//!
//! Invariant: a note counts nothing and covers no position, so earlier releases pass over it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::arrival;
use crate::batch::{Batch, BatchHeader, BatchTime};
use crate::footer::Footer;
use crate::id::SourceId;
use crate::position::{Position, Span};
use crate::receipt::RowsDigest;

/// Stored in snapshots as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestRows {
    pub source: SourceId,
    pub table: Arc<str>,
    /// As in the batch's header.
    pub hours: Option<(i32, i32)>,
    pub rows: u32,
    pub digest: RowsDigest,
    /// Unix milliseconds.
    pub created_ms: i64,
}

impl RequestRows {
    /// Of a request's batch, or of its note. `None` for all others, and for requests of releases without digests.
    pub fn of_batch(batch: &Batch) -> Option<Self> {
        let BatchHeader { source, table, schema, rows, time, hours, .. } = &batch.header;
        if !matches!(source, SourceId::Request(_)) {
            return None;
        }
        let (digest, rows) = match rows {
            0 => {
                let (digest, rows) = batch.body.split_first_chunk()?;
                (RowsDigest(u64::from_le_bytes(*digest)), u32::from_le_bytes(rows.try_into().ok()?))
            }
            rows => (digest_in(&batch.body, *schema)?, *rows),
        };
        let created_ms = time.created_ms()?;
        Some(Self { source: source.clone(), table: table.clone(), hours: *hours, rows, digest, created_ms })
    }

    /// The note that stands for a batch that is skipped.
    pub fn note_of(batch: &Batch) -> Option<Batch> {
        let Self { rows, digest, created_ms, .. } = Self::of_batch(batch)?;
        let span = Span::new(Position::ZERO, Position::ZERO);
        let header = BatchHeader { span, rows: 0, time: BatchTime::Created(created_ms), ..batch.header.clone() };
        Some(Batch { header, body: [&digest.0.to_le_bytes()[..], &rows.to_le_bytes()[..]].concat().into() })
    }
}

/// A header does not say whether an arrival follows the footer. But a digest names its schema.
fn digest_in(body: &Bytes, schema: u64) -> Option<RowsDigest> {
    let at_end = |body: &Bytes| Footer::split(body).1.digest.filter(|it| it.is_comparable(RowsDigest::of(schema, &[])));
    arrival::split(body).and_then(|(rows, _)| at_end(&rows)).or_else(|| at_end(body))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, RecordBatch};

    use super::*;
    use crate::arrival::{Turn, with_arrival};
    use crate::rows::{Compression, encode_rows};

    #[test]
    fn a_note_says_the_same_as_its_batch_with_or_without_an_arrival() {
        let rows = RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from(vec![1, 2])) as _)]).expect("a column");
        let mut body = encode_rows(&rows, Compression::Lz4);
        let digest = RowsDigest::of(9, &body);
        Footer { digest: Some(digest), turn: Some(Turn::at(1_800_000_000_000, 7)) }.append_to(&mut body);
        let span = Span::new(Position::ZERO, Position(2));
        let empty = Batch::without_rows(SourceId::Request(7), span, BatchTime::watermark(5));
        let header = BatchHeader { schema: 9, rows: 2, ..empty.header };
        for body in [with_arrival(body.clone(), Some(3)), body.into()] {
            let batch = Batch { header: header.clone(), body };
            let found = RequestRows::of_batch(&batch).expect("it has a digest");
            assert_eq!((found.digest, found.rows, found.created_ms), (digest, 2, 5));
            let note = RequestRows::note_of(&batch).expect("it has a digest");
            assert!(note.header.span.is_empty());
            assert_eq!(RequestRows::of_batch(&note), Some(found));
        }
    }
}
