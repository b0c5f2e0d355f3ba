//! Tells a log from another one with the same file names, as after a restore or a reset. Pure.
//!
//! A server only appends to a file, and begins a new one when it starts. So a file that was created at the same time, and is
//! not shorter, has the same events and the same predecessors.
//!
//! Invariant: the identity covers every place that was read.

use serde::{Deserialize, Serialize};

use super::event::{BinlogEvent, kind};
use crate::position::LogPlace;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIdentity {
    /// The furthest place that is known.
    pub end: LogPlace,
    /// When its file was created, Unix seconds.
    pub created_s: u32,
}

/// What the first event of a file says.
#[derive(Debug, Clone, Copy)]
pub struct FileHeader {
    pub created_s: u32,
    /// The server began the file when it started. It says so only to those who read it from its beginning.
    pub is_after_start: bool,
}

impl FileHeader {
    pub fn of(event: &BinlogEvent<'_>) -> Option<Self> {
        let started = event.body.get(52..56).filter(|_| event.kind == kind::FORMAT_DESCRIPTION)?;
        Some(Self { created_s: event.timestamp, is_after_start: started != [0; 4] })
    }
}
