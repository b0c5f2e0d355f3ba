//! Encodes the rows that a request has for one partition. Pure.
//!
//! Invariant: the same rows have the same digest, whenever they are sent and as of whatever time.

use bytes::Bytes;
use holdfast_model::arrival::{Arrival, Turn, with_arrival};
use holdfast_model::footer::Footer;
use holdfast_model::id::PartitionId;
use holdfast_model::receipt::{BodyDigest, RowsDigest};
use holdfast_model::rows::{Compression, encode_rows, without_old_rows};

use crate::parse::partitioned_rows::PartitionRows;

/// A partition's rows, encoded.
pub struct EncodedPart {
    pub partition: PartitionId,
    pub changes: u64,
    pub rows: u32,
    pub weighted: bool,
    pub replaces: bool,
    pub hours: Option<(i32, i32)>,
    pub digest: Option<RowsDigest>,
    pub body: Bytes,
}

/// What stands behind the rows of each part of a request.
#[derive(Debug, Clone, Copy)]
pub struct PartEncoding {
    pub replaces: bool,
    /// If the sender says it.
    pub as_of: Option<Arrival>,
    pub turn: Option<Turn>,
    /// The schema of rows that need a digest.
    pub digested: Option<u64>,
    /// Of the request of such rows.
    pub body_digest: Option<BodyDigest>,
}

impl PartEncoding {
    pub fn encode(self, part: &PartitionRows) -> EncodedPart {
        let mut rows = encode_rows(&part.rows, Compression::Lz4);
        let digest = self.digested.map(|schema| RowsDigest::of(schema, &rows));
        Footer { digest, body_digest: self.body_digest, turn: self.turn }.append_to(&mut rows);
        EncodedPart {
            partition: part.partition,
            changes: part.changes,
            rows: without_old_rows(&part.rows) as u32,
            weighted: part.weighted,
            replaces: self.replaces,
            hours: part.hours,
            digest,
            body: if self.replaces { with_arrival(rows, self.as_of) } else { rows.into() },
        }
    }
}
