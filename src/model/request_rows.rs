//! Which rows a request with an idempotency key has brought to a partition. A gate that skips a request because kv knows its key
//! sends this in its place, so that the owner can compare. Pure.
//!
//! Format of that note: a batch of the request without rows and with an empty span. Its body is the digest (u64 le), the number of
//! rows (u32 le), and the digest of the request's body (u32 le) if there is one.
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
use crate::receipt::{BodyDigest, RowsDigest};

/// Stored in snapshots as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestRows {
    pub source: SourceId,
    pub table: Arc<str>,
    /// As in the batch's header.
    pub hours: Option<(i32, i32)>,
    pub rows: u32,
    pub digest: RowsDigest,
    pub body_digest: Option<BodyDigest>,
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
        let (rows, footer) = match rows {
            0 => read_note(&batch.body)?,
            rows => (*rows, footer_in(&batch.body, *schema)?),
        };
        Some(Self {
            source: source.clone(),
            table: table.clone(),
            hours: *hours,
            rows,
            digest: footer.digest?,
            body_digest: footer.body_digest,
            created_ms: time.created_ms()?,
        })
    }

    /// `schema`: as in the header of the request's batch.
    pub fn into_note(self, schema: u64) -> Batch {
        let mut body = self.digest.0.to_le_bytes().to_vec();
        body.extend(self.rows.to_le_bytes());
        body.extend(self.body_digest.into_iter().flat_map(|digest| digest.0.to_le_bytes()));
        let span = Span::new(Position::ZERO, Position::ZERO);
        let empty = Batch::without_rows(self.source, span, BatchTime::Created(self.created_ms));
        let header = BatchHeader { table: self.table, schema, hours: self.hours, ..empty.header };
        Batch { header, body: body.into() }
    }

    /// Is it certain that both have the same rows?
    pub fn equals(&self, other: &Self) -> bool {
        let is_same = match self.digest.is_comparable(other.digest) {
            true => self.digest == other.digest,
            false => self.body_digest.is_some() && self.body_digest == other.body_digest,
        };
        is_same && self.table == other.table
    }
}

fn read_note(body: &[u8]) -> Option<(u32, Footer)> {
    let (digest, rest) = body.split_first_chunk()?;
    let (rows, rest) = rest.split_first_chunk()?;
    let digest = Some(RowsDigest(u64::from_le_bytes(*digest)));
    let body_digest = rest.first_chunk().map(|bytes| BodyDigest(u32::from_le_bytes(*bytes)));
    Some((u32::from_le_bytes(*rows), Footer { digest, body_digest, turn: None }))
}

/// The footer with a digest. A header does not say whether an arrival follows it, but a digest names its schema.
pub fn footer_in(body: &Bytes, schema: u64) -> Option<Footer> {
    let is_it = |footer: &Footer| footer.digest.is_some_and(|it| it.is_comparable(RowsDigest::of(schema, &[])));
    let at_end = |body: &Bytes| Some(Footer::split(body).1).filter(is_it);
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
        let body_digest = Some(BodyDigest(4));
        Footer { digest: Some(digest), body_digest, turn: Some(Turn::at(1_800_000_000_000, 7)) }.append_to(&mut body);
        let span = Span::new(Position::ZERO, Position(2));
        let empty = Batch::without_rows(SourceId::Request(7), span, BatchTime::watermark(5));
        let header = BatchHeader { schema: 9, rows: 2, ..empty.header };
        for body in [with_arrival(body.clone(), Some(3)), body.into()] {
            let batch = Batch { header: header.clone(), body };
            let found = RequestRows::of_batch(&batch).expect("it has a digest");
            assert_eq!((found.digest, found.body_digest, found.rows, found.created_ms), (digest, body_digest, 2, 5));
            let note = found.clone().into_note(9);
            assert!(note.header.span.is_empty());
            assert_eq!(RequestRows::of_batch(&note), Some(found));
        }
    }
}
