//! Parses binary log events: the common header, and the parts of a body that capture needs. Pure.
//!
//! Formats: the "Replication Protocol" documentation of MySQL and of MariaDB.
//!
//! Invariant: any bytes are parsed to a value or to `Truncated`, never to a panic.

use thiserror::Error;

/// Event types, by their number in the header.
pub mod kind {
    pub const QUERY: u8 = 2;
    pub const STOP: u8 = 3;
    pub const ROTATE: u8 = 4;
    pub const INTVAR: u8 = 5;
    pub const RAND: u8 = 13;
    pub const USER_VAR: u8 = 14;
    pub const FORMAT_DESCRIPTION: u8 = 15;
    pub const XID: u8 = 16;
    pub const BEGIN_LOAD_QUERY: u8 = 17;
    pub const EXECUTE_LOAD_QUERY: u8 = 18;
    pub const TABLE_MAP: u8 = 19;
    pub const WRITE_ROWS_V1: u8 = 23;
    pub const UPDATE_ROWS_V1: u8 = 24;
    pub const DELETE_ROWS_V1: u8 = 25;
    pub const INCIDENT: u8 = 26;
    pub const HEARTBEAT: u8 = 27;
    pub const ROWS_QUERY: u8 = 29;
    pub const WRITE_ROWS: u8 = 30;
    pub const UPDATE_ROWS: u8 = 31;
    pub const DELETE_ROWS: u8 = 32;
    pub const GTID: u8 = 33;
    pub const ANONYMOUS_GTID: u8 = 34;
    pub const PREVIOUS_GTIDS: u8 = 35;
    pub const TRANSACTION_CONTEXT: u8 = 36;
    pub const VIEW_CHANGE: u8 = 37;
    pub const XA_PREPARE: u8 = 38;
    pub const PARTIAL_UPDATE_ROWS: u8 = 39;
    pub const TRANSACTION_PAYLOAD: u8 = 40;
    pub const HEARTBEAT_V2: u8 = 41;
    pub const GTID_TAGGED: u8 = 42;
    pub const MARIA_ANNOTATE_ROWS: u8 = 160;
    pub const MARIA_CHECKPOINT: u8 = 161;
    pub const MARIA_GTID: u8 = 162;
    pub const MARIA_GTID_LIST: u8 = 163;
    pub const MARIA_START_ENCRYPTION: u8 = 164;
    pub const MARIA_QUERY_COMPRESSED: u8 = 165;
    pub const MARIA_ROWS_COMPRESSED_FIRST: u8 = 166;
    pub const MARIA_ROWS_COMPRESSED_LAST: u8 = 171;
}

/// A reader that does not know an event with this flag may skip it.
const IGNORABLE: u16 = 0x80;
/// Length of the header, which is the same for all events.
const HEADER_BYTES: u32 = 19;

/// An event without its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BinlogEvent<'a> {
    pub kind: u8,
    /// When the statement started, by the server's clock: seconds since the Unix epoch.
    pub timestamp: u32,
    /// Id of the server on which the event originated.
    pub server: u32,
    /// Includes header and checksum.
    pub size: u32,
    /// End offset in the log file, the lower 32 bits only. Zero for events that the server made up for this connection.
    pub end: u32,
    pub flags: u16,
    pub body: &'a [u8],
}

impl BinlogEvent<'_> {
    /// Is it known to say nothing about rows, or does it say so itself?
    pub fn is_ignorable(&self) -> bool {
        self.flags & IGNORABLE != 0
            || matches!(
                self.kind,
                kind::STOP
                    | kind::INTVAR
                    | kind::RAND
                    | kind::USER_VAR
                    | kind::FORMAT_DESCRIPTION
                    | kind::ROWS_QUERY
                    | kind::PREVIOUS_GTIDS
                    | kind::TRANSACTION_CONTEXT
                    | kind::VIEW_CHANGE
                    | kind::MARIA_ANNOTATE_ROWS
                    | kind::MARIA_CHECKPOINT
                    | kind::MARIA_GTID_LIST
                    | kind::MARIA_START_ENCRYPTION
            )
    }

    /// The event's size within a compressed payload, which has no checksums.
    pub fn bare_size(&self) -> u64 {
        u64::from(HEADER_BYTES) + self.body.len() as u64
    }
}

/// An event has fewer bytes than its content needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the event is shorter than its content")]
pub struct Truncated;

#[derive(Debug, Clone, Copy)]
pub struct ByteReader<'a>(pub &'a [u8]);

impl<'a> ByteReader<'a> {
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Truncated> {
        let (head, rest) = self.0.split_at_checked(count).ok_or(Truncated)?;
        self.0 = rest;
        Ok(head)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Truncated> {
        let (head, rest) = self.0.split_first_chunk().ok_or(Truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, Truncated> {
        Ok(self.array::<1>()?[0])
    }

    /// Little-endian, 1–8 bytes.
    #[inline]
    pub fn uint(&mut self, bytes: usize) -> Result<u64, Truncated> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Big-endian, 0–8 bytes.
    #[inline]
    pub fn uint_big(&mut self, bytes: usize) -> Result<u64, Truncated> {
        Ok(self.take(bytes)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// A length-encoded integer.
    pub fn length(&mut self) -> Result<u64, Truncated> {
        match self.u8()? {
            252 => self.uint(2),
            253 => self.uint(3),
            254 => self.uint(8),
            255 => Err(Truncated),
            value => Ok(u64::from(value)),
        }
    }

    /// A length-encoded count of items of at least one byte each.
    pub fn count(&mut self) -> Result<usize, Truncated> {
        usize::try_from(self.length()?).map_err(|_| Truncated)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Names the log's next file, and the offset where the stream continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotate<'a> {
    pub offset: u64,
    pub file: &'a [u8],
}

pub fn rotate(body: &[u8]) -> Result<Rotate<'_>, Truncated> {
    let mut input = ByteReader(body);
    let offset = input.uint(8)?;
    Ok(Rotate { offset, file: input.0 })
}

/// A statement that is logged as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementEvent<'a> {
    /// The database in use.
    pub database: &'a [u8],
    /// In the client's character set.
    pub text: &'a [u8],
    /// The settings of the client's session.
    pub variables: &'a [u8],
    /// It is logged all the same if it has changed something.
    pub has_failed: bool,
}

pub fn query(body: &[u8]) -> Result<StatementEvent<'_>, Truncated> {
    let mut input = ByteReader(body);
    // Thread id and duration.
    input.take(8)?;
    let database = usize::from(input.u8()?);
    let has_failed = input.uint(2)? != 0;
    let length = input.uint(2)? as usize;
    let variables = input.take(length)?;
    let database = input.take(database)?;
    input.take(1)?;
    Ok(StatementEvent { database, text: input.0, variables, has_failed })
}

/// MariaDB's GTID event precedes each transaction. Is this one an XA transaction that is only prepared?
pub fn maria_gtid_is_prepared(body: &[u8]) -> Result<bool, Truncated> {
    const PREPARED_XA: u8 = 64;
    let mut input = ByteReader(body);
    // Sequence number and domain id.
    input.take(12)?;
    Ok(input.u8()? & PREPARED_XA != 0)
}

/// The end of an XA transaction's first phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct XaPrepare {
    /// `xa commit … one phase`
    pub is_committed: bool,
    pub name: XaName,
}

/// The name of an XA transaction: format, global and branch part.
pub type XaName = (u32, Vec<u8>, Vec<u8>);

pub fn xa_prepare(body: &[u8]) -> Result<XaPrepare, Truncated> {
    let mut input = ByteReader(body);
    let is_committed = input.u8()? != 0;
    let (format, global, branch) = (input.uint(4)? as u32, input.uint(4)? as usize, input.uint(4)? as usize);
    Ok(XaPrepare { is_committed, name: (format, input.take(global)?.to_vec(), input.take(branch)?.to_vec()) })
}

/// The uncompressed size of the events in a compressed payload.
pub fn payload_size(body: &[u8]) -> Result<u64, Truncated> {
    const END: u64 = 0;
    const SIZE: u64 = 1;
    const COMPRESSION: u64 = 2;
    const UNCOMPRESSED_SIZE: u64 = 3;
    const NOT_COMPRESSED: u64 = 255;
    let mut input = ByteReader(body);
    let (mut size, mut uncompressed, mut compression) = (None, None, None);
    loop {
        let field = input.length()?;
        if field == END {
            break;
        }
        let length = input.count()?;
        let mut value = ByteReader(input.take(length)?);
        match field {
            SIZE => size = Some(value.length()?),
            COMPRESSION => compression = Some(value.length()?),
            UNCOMPRESSED_SIZE => uncompressed = Some(value.length()?),
            _ => {}
        }
    }
    let whole = if compression == Some(NOT_COMPRESSED) { size } else { uncompressed };
    whole.ok_or(Truncated)
}

/// What precedes the rows in a rows event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowsHeader<'a> {
    pub table_id: u64,
    pub columns: usize,
    /// One bit for each column: is it in the rows? Updates have a second bitmap, for the rows after the change.
    pub present: &'a [u8],
    pub present_after: Option<&'a [u8]>,
    /// May rows after the change have json values in parts?
    pub is_partial: bool,
    pub rows: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Insert,
    Update,
    Delete,
}

pub fn action(of: u8) -> Option<Action> {
    match of {
        kind::WRITE_ROWS_V1 | kind::WRITE_ROWS => Some(Action::Insert),
        kind::UPDATE_ROWS_V1 | kind::UPDATE_ROWS | kind::PARTIAL_UPDATE_ROWS => Some(Action::Update),
        kind::DELETE_ROWS_V1 | kind::DELETE_ROWS => Some(Action::Delete),
        _ => None,
    }
}

/// Of a rows event. With `foreign_key_checks = 0` nothing cascades.
pub fn checks_foreign_keys(body: &[u8]) -> bool {
    body.get(6).is_some_and(|flags| flags & 2 == 0)
}

/// Is it the last rows event of its statement?
pub fn ends_statement(body: &[u8]) -> bool {
    body.get(6).is_some_and(|flags| flags & 1 != 0)
}

pub fn rows(event_kind: u8, body: &[u8]) -> Result<RowsHeader<'_>, Truncated> {
    let mut input = ByteReader(body);
    let table_id = input.uint(6)?;
    // Flags.
    input.take(2)?;
    if event_kind >= kind::WRITE_ROWS {
        let extra = input.uint(2)? as usize;
        input.take(extra.checked_sub(2).ok_or(Truncated)?)?;
    }
    let columns = input.count()?;
    let bitmap = columns.div_ceil(8);
    let present = input.take(bitmap)?;
    let present_after = match action(event_kind) {
        Some(Action::Update) => Some(input.take(bitmap)?),
        _ => None,
    };
    let is_partial = event_kind == kind::PARTIAL_UPDATE_ROWS;
    Ok(RowsHeader { table_id, columns, present, present_after, is_partial, rows: input.0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn integers_are_read_in_both_orders_and_in_every_length() {
        let mut input = ByteReader(&[1, 2, 3, 252, 1, 2, 253, 1, 0, 1, 7]);
        assert_eq!((input.uint(2), ByteReader(input.0).uint_big(1)), (Ok(0x0201), Ok(3)));
        input.take(1).expect("a byte");
        assert_eq!(
            (input.length(), input.length(), input.length(), input.length()),
            (Ok(513), Ok(65_537), Ok(7), Err(Truncated))
        );
    }

    #[test]
    fn the_size_of_a_compressed_payload_is_found_among_its_fields() {
        let body = [2, 1, 0, 3, 3, 252, 0, 4, 1, 1, 99, 0, 0xaa];
        assert_eq!(payload_size(&body), Ok(1_024));
        assert_eq!(payload_size(&[2, 1, 255, 1, 1, 5, 0]), Err(Truncated), "255 is no length-encoded number");
        assert_eq!(payload_size(&[2, 3, 252, 255, 0, 1, 1, 5, 0]), Ok(5), "not compressed");
        assert_eq!(payload_size(&[2, 1, 0]), Err(Truncated));
    }

    proptest! {
        #[test]
        fn no_bytes_panic(body in prop::collection::vec(any::<u8>(), 0..60), kind in 23u8..33) {
            let _ = (rotate(&body), query(&body), maria_gtid_is_prepared(&body), payload_size(&body), rows(kind, &body));
        }
    }
}
