//! A compressed transaction that is being read: the driver unpacks it, and delivers its events one by one. Pure.
//!
//! Invariant: the driver drops what it cannot unpack, and reports no error. It shows by an event that belongs to no
//! transaction, or by a wrong size.

use super::event::{BinlogEvent, kind};
use crate::position::LogPlace;

#[derive(Debug, Clone, Copy)]
pub struct Payload {
    pub start: LogPlace,
    pub end: LogPlace,
    /// Size of the events that have not arrived yet.
    pub bytes_left: u64,
    pub rows: u32,
}

impl Payload {
    /// The payload once this event was read. `None`: the event does not belong to it.
    pub fn after(self, event: &BinlogEvent<'_>) -> Option<Self> {
        let is_outside = matches!(
            event.kind,
            kind::GTID
                | kind::ANONYMOUS_GTID
                | kind::GTID_TAGGED
                | kind::ROTATE
                | kind::HEARTBEAT
                | kind::HEARTBEAT_V2
                | kind::STOP
                | kind::FORMAT_DESCRIPTION
                | kind::PREVIOUS_GTIDS
                | kind::TRANSACTION_PAYLOAD
        );
        let bytes_left = self.bytes_left.checked_sub(event.bare_size()).filter(|_| !is_outside)?;
        Some(Self { bytes_left, ..self })
    }
}
