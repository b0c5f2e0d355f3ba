//! Where a log continues when one of its files ends. Pure.
//!
//! Invariant: a log goes forward, within the same series of files.

use super::event::{self, BinlogEvent};
use super::table_mapping::damaged;
use crate::blocking_error::BlockingError;
use crate::position::{LogName, LogPlace, MAX_OFFSET};

const CHECKSUM_BYTES: usize = 4;

/// Where the log `log`, read up to `place`, continues according to a rotate event.
pub fn rotated(log: &LogName, place: LogPlace, event: &BinlogEvent<'_>) -> Result<LogPlace, BlockingError> {
    let rotate = event::rotate(event.body).map_err(|short| damaged(event.kind, short))?;
    // The first event of a stream arrives before the driver knows that events have checksums, so its checksum is still
    // attached.
    let expected = log.file(place.file);
    let is_opening = rotate.file.strip_prefix(expected.as_bytes()).is_some_and(|rest| rest.len() == CHECKSUM_BYTES);
    let name = if is_opening { expected.into() } else { String::from_utf8_lossy(rotate.file) };
    let remedy = "the url seems to lead to another server, or the log was reset";
    let (found, file) = LogName::parse(&name).map_err(|error| BlockingError::unreadable(error.to_string(), remedy))?;
    let next = LogPlace::new(file, rotate.offset.max(4));
    if found != *log || next < place || next.offset > MAX_OFFSET {
        let reason = format!("the log continues in {name} at {}, after {}", next.offset, log.file(place.file));
        return Err(BlockingError::unreadable(reason, remedy));
    }
    Ok(next)
}
