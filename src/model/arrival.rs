//! When pushed rows came. Of two rows with one key and one version, the later one counts. Pure.
//!
//! Format: the body of a batch whose rows replace others ends with the arrival of its first row, in Unix nanoseconds (i64 le); each
//! further change came one later. Zero: the gate has not said it yet.
//!
//! Invariant: an arrival is given once and travels with the batch. So all owners agree which row is the latest, in whatever order they
//! count.

use bytes::{BufMut, Bytes, BytesMut};

/// Unix nanoseconds.
pub type Arrival = i64;

const BYTES: usize = size_of::<Arrival>();

/// The body of rows that replace others. `as_of`: the time that their sender gave.
pub fn with_arrival(mut rows: Vec<u8>, as_of: Option<Arrival>) -> Bytes {
    rows.extend_from_slice(&as_of.unwrap_or(0).to_le_bytes());
    rows.into()
}

/// The encoded rows of such a body, and the arrival of the first.
pub fn split(body: &Bytes) -> Option<(Bytes, Arrival)> {
    let (rows, arrival) = body.split_last_chunk::<BYTES>()?;
    Some((body.slice(..rows.len()), Arrival::from_le_bytes(*arrival)))
}

/// Sets the arrival, unless the sender gave one.
pub fn stamped(body: Bytes, arrival: Arrival) -> Bytes {
    match split(&body) {
        Some((rows, 0)) => {
            let length = rows.len();
            drop(rows);
            let mut bytes = BytesMut::from(body);
            bytes.truncate(length);
            bytes.put_i64_le(arrival);
            bytes.freeze()
        }
        _ => body,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_gives_the_arrival_that_the_sender_left_open() {
        let stamp = |as_of| split(&stamped(with_arrival(b"rows".to_vec(), as_of), 7));
        assert_eq!(stamp(None), Some((Bytes::from_static(b"rows"), 7)));
        assert_eq!(stamp(Some(3)), Some((Bytes::from_static(b"rows"), 3)));
        assert_eq!(split(&Bytes::from_static(b"short")), None);
    }
}
