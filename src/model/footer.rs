//! What a gate notes behind the rows of a pushed batch. Pure.
//!
//! Format: the digest, the first turn and the line, 8 bytes each (le); zero stands for none. Only the arrival may follow.
//! The digest of the request's body may stand before them, in 8 bytes (le).
//!
//! Invariant: a body need not have a footer, and its rows decode with it as without.

use bytes::Bytes;

use super::arrival::Turn;
use super::receipt::{BodyDigest, RowsDigest};
use super::rows::split_message;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footer {
    /// Of a request with an idempotency key.
    pub digest: Option<RowsDigest>,
    /// Of the same. Releases up to 0.3.0 wrote none.
    pub body_digest: Option<BodyDigest>,
    /// Of rows whose sender has said as of when they are.
    pub turn: Option<Turn>,
}

const BYTES: usize = 24;

impl Footer {
    pub fn append_to(self, rows: &mut Vec<u8>) {
        if self != Self::default() {
            rows.extend(self.body_digest.into_iter().flat_map(|digest| u64::from(digest.0).to_le_bytes()));
            let Turn { first, line } = self.turn.unwrap_or(Turn { first: 0, line: 0 });
            let digest = self.digest.map_or(0, |digest| digest.0.cast_signed());
            rows.extend([digest, first, line].into_iter().flat_map(i64::to_le_bytes));
        }
    }

    /// The rows alone, and their footer. `body`: without an arrival.
    pub fn split(body: &Bytes) -> (Bytes, Self) {
        let rows_end =
            split_message(body).ok().map(|(message, _, at)| at.saturating_add(message.bodyLength() as usize));
        let Some(at) = body.len().checked_sub(BYTES).filter(|at| rows_end.is_some_and(|end| end <= *at)) else {
            return (body.clone(), Self::default());
        };
        let (numbers, _) = body[at..].as_chunks();
        let [digest, first, line] = [0, 1, 2].map(|field| i64::from_le_bytes(numbers[field]));
        let digest = (digest != 0).then_some(RowsDigest(digest.cast_unsigned()));
        let before = at.checked_sub(size_of::<u64>()).filter(|before| rows_end == Some(*before));
        let body_digest = before.and_then(|before| body[before..].first_chunk().copied().map(u32::from_le_bytes));
        let turn = (first > 0).then_some(Turn { first, line });
        (body.slice(..before.unwrap_or(at)), Self { digest, body_digest: body_digest.map(BodyDigest), turn })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{RecordBatch, StringArray};

    use super::*;
    use crate::rows::{Compression, decode_rows, encode_rows};

    #[test]
    fn rows_are_read_with_a_footer_as_without() {
        let names = Arc::new(StringArray::from(vec![Some("a"), None, Some("ccc")]));
        let rows = RecordBatch::try_from_iter([("name", names as _)]).expect("one column");
        let encoded = encode_rows(&rows, Compression::Lz4);
        let (digest, turn) = (Some(RowsDigest(u64::MAX)), Some(Turn::at(1_800_000_000_000, 7)));
        let body_digest = Some(BodyDigest(7));
        for footer in [
            Footer::default(),
            Footer { digest, ..Footer::default() },
            Footer { turn, ..Footer::default() },
            Footer { digest, body_digest: None, turn },
            Footer { digest, body_digest, turn },
        ] {
            let mut body = encoded.clone();
            footer.append_to(&mut body);
            let body = Bytes::from(body);
            assert_eq!(Footer::split(&body), (encoded.clone().into(), footer));
            assert_eq!(decode_rows(&rows.schema(), &body), Ok(rows.clone()), "as earlier releases read it");
        }
    }
}
