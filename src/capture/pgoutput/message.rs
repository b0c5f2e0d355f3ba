//! Takes apart what the server sends: frames, and in them version 1 of pgoutput's protocol, with values as text. Pure.
//!
//! Invariant: any bytes give a message or `None`. Nothing is allocated for a length that they only claim.

use serde::{Deserialize, Serialize};

use super::lsn::Lsn;

/// A frame begins with its tag and its length.
pub const FRAME_HEADER: usize = 5;
/// The server's times count from the year 2000.
const YEAR_2000_S: i64 = 946_684_800;

/// Bytes that are not read yet.
#[derive(Debug, Clone, Copy)]
pub struct WireBytes<'a>(pub &'a [u8]);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitRecord {
    /// Where it begins.
    pub lsn: Lsn,
    pub time_us: i64,
    pub xid: u32,
}

#[derive(Debug)]
pub enum WalMessage<'a> {
    /// All commits below this were sent.
    Keepalive(Lsn),
    Begin(CommitRecord),
    Commit {
        end: Lsn,
    },
    /// Comes before a table's first row in each connection, and again at any time.
    Relation {
        oid: u32,
        body: WireBytes<'a>,
    },
    Row {
        oid: u32,
        verb: RowVerb,
        tuples: WireBytes<'a>,
    },
    Truncate {
        oids: WireBytes<'a>,
    },
    /// A type's name or a transaction's origin.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowVerb {
    Insert,
    Update,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TupleValue<'a> {
    Null,
    /// It is stored out of line (TOAST), and the update has not touched it.
    Unchanged,
    Text(&'a [u8]),
}

/// A table as it was when the following rows were written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentRelation {
    pub schema: String,
    pub name: String,
    /// Each with the oid of its type.
    pub columns: Vec<(String, u32)>,
    /// The indexes of those in its replica identity. An update that changes one has their old values.
    pub identity: Vec<usize>,
}

impl CommitRecord {
    pub fn unix_seconds(self) -> u32 {
        u32::try_from(self.time_us / 1_000_000 + YEAR_2000_S).unwrap_or(0)
    }
}

impl<'a> WireBytes<'a> {
    #[inline]
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    #[inline]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.array().map(u64::from_be_bytes).map(Lsn)
    }

    /// It ends with a zero.
    pub fn text(&mut self) -> Option<String> {
        let length = self.0.iter().position(|byte| *byte == 0)?;
        Some(String::from_utf8_lossy(&self.take(length + 1)?[..length]).into_owned())
    }

    /// Its tag and body. If it is incomplete, nothing is taken.
    #[inline]
    pub fn frame(&mut self) -> Option<(u8, Self)> {
        let mut rest = *self;
        let (tag, length) = (rest.u8()?, rest.u32()?);
        let body = rest.take(length.checked_sub(4)? as usize)?;
        *self = rest;
        Some((tag, Self(body)))
    }

    /// The length of the frames that have arrived whole.
    pub fn whole_frames(self) -> usize {
        let mut rest = self;
        while rest.frame().is_some() {}
        self.0.len() - rest.0.len()
    }

    /// The next value of a query's row.
    #[inline]
    pub fn field(&mut self) -> Option<Option<&'a [u8]>> {
        match self.u32()? {
            u32::MAX => Some(None),
            length => self.take(length as usize).map(Some),
        }
    }

    /// The next value of a logged row.
    #[inline]
    pub fn value(&mut self) -> Option<TupleValue<'a>> {
        match self.u8()? {
            b't' => self.field()?.map(TupleValue::Text),
            b'n' => Some(TupleValue::Null),
            b'u' => Some(TupleValue::Unchanged),
            _ => None,
        }
    }
}

impl<'a> WalMessage<'a> {
    /// From the body of a `CopyData` frame.
    #[inline]
    pub fn parse(mut body: WireBytes<'a>) -> Option<Self> {
        match body.u8()? {
            b'k' => return body.lsn().map(Self::Keepalive),
            // Two LSNs and a time. Those of rows repeat and go backwards.
            b'w' => body.take(24)?,
            _ => return None,
        };
        Some(match body.u8()? {
            b'I' => Self::Row { oid: body.u32()?, verb: RowVerb::Insert, tuples: body },
            b'U' => Self::Row { oid: body.u32()?, verb: RowVerb::Update, tuples: body },
            b'D' => Self::Row { oid: body.u32()?, verb: RowVerb::Delete, tuples: body },
            b'B' => {
                let (lsn, time_us) = (body.lsn()?, i64::from_be_bytes(body.array()?));
                Self::Begin(CommitRecord { lsn, time_us, xid: body.u32()? })
            }
            // Behind flags and the commit's own LSN.
            b'C' => Self::Commit { end: body.take(9).and_then(|_| body.lsn())? },
            b'R' => Self::Relation { oid: body.u32()?, body },
            // Behind their number and options.
            b'T' => Self::Truncate { oids: WireBytes(body.0.get(5..)?) },
            b'Y' | b'O' => Self::Other,
            _ => return None,
        })
    }
}

impl SentRelation {
    pub fn parse(mut body: WireBytes<'_>) -> Option<Self> {
        let (schema, name, _identity, count) = (body.text()?, body.text()?, body.u8()?, body.u16()?);
        let (mut columns, mut identity) = (Vec::new(), Vec::new());
        for index in 0..usize::from(count) {
            let flags = body.u8()?;
            let name = body.text()?;
            let type_oid = body.u32()?;
            let _modifier = body.u32()?;
            columns.push((name, type_oid));
            identity.extend((flags & 1 == 1).then_some(index));
        }
        Some(Self { schema, name, columns, identity })
    }
}

/// Tells the server how far its log has arrived, and up to where it may be removed. Without `saved`, no shutdown waits for us.
pub fn status_update(received: Lsn, saved: Option<Lsn>, now_ms: i64) -> Vec<u8> {
    let (saved, now_us) = (saved.unwrap_or_default().0, (now_ms - YEAR_2000_S * 1_000) * 1_000);
    [b"r", [received.0, saved, saved, now_us as u64].map(u64::to_be_bytes).as_flattened(), &[0]].concat()
}
