//! Finds the place in a server's log that follows the transactions read from another server. Pure.
//!
//! Invariant: a place is found only if exactly those transactions precede it. A server that lacks some of them, or has
//! them in another order, is refused.

use super::event::{BinlogEvent, Truncated, kind};
use super::gtid::{self, GtidComparison, GtidSet};
use super::log::ARTIFICIAL;
use super::rotation::rotated;
use super::table_mapping::damaged;
use crate::blocking_error::BlockingError;
use crate::position::{LogName, LogPlace};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupResult {
    /// The file starts after some of the transactions: search the previous file.
    InEarlierFile,
    /// Exactly the transactions that were read precede this place.
    Found(LogPlace),
}

/// Searches a log from the start of one of its files.
pub struct GtidLookup {
    log: LogName,
    /// The transactions that were read from the other server.
    read: GtidSet,
    /// The transactions before `place` in this log. `None` until the file's first events have listed them.
    here: Option<GtidSet>,
    place: LogPlace,
    /// The log's end when the search began.
    end: LogPlace,
}

impl GtidLookup {
    /// Feed the file's events to `read`, from the first one on.
    pub fn new(log: LogName, read: GtidSet, file: u32, end: LogPlace) -> Self {
        Self { log, read, here: None, place: LogPlace::new(file, 4), end }
    }

    /// `None`: more events are needed.
    pub fn read(&mut self, event: &BinlogEvent<'_>) -> Result<Option<LookupResult>, BlockingError> {
        let short = |short: Truncated| damaged(event.kind, short).at(self.place);
        if event.kind == kind::ROTATE {
            self.place = rotated(&self.log, self.place, event).map_err(|error| error.at(self.place))?;
            return self.check_log_end();
        }
        if event.end == 0 || event.flags & ARTIFICIAL != 0 {
            return Ok(None);
        }
        let start = self.place;
        let gtid = match event.kind {
            // A heartbeat means that the server has sent everything it has.
            kind::HEARTBEAT | kind::HEARTBEAT_V2 if self.here.is_none() => return Err(unnamed().at(start)),
            kind::HEARTBEAT | kind::HEARTBEAT_V2 => return Ok(None),
            kind::MARIA_GTID_LIST => {
                return self.file_begins(event, Some(gtid::maria_gtid_list(event.body).map_err(short)?));
            }
            kind::PREVIOUS_GTIDS => return self.file_begins(event, gtid::mysql_gtid_set(event.body).map_err(short)?),
            kind::MARIA_GTID => Some(gtid::maria_gtid(event.body, event.server).map_err(short)?),
            kind::GTID => Some(gtid::mysql_gtid(event.body).map_err(short)?),
            kind::ANONYMOUS_GTID | kind::GTID_TAGGED => return Err(unnamed().at(start)),
            _ => None,
        };
        self.place = start.advanced_to(event.end);
        let Some(gtid) = gtid else { return self.check_log_end() };
        let Some(here) = &mut self.here else { return Err(unnamed().at(start)) };
        if self.read.contains(gtid) {
            here.add(gtid);
            return self.check_log_end();
        }
        match here.compare(&self.read) {
            GtidComparison::Covers => Ok(Some(LookupResult::Found(start))),
            GtidComparison::Diverged => Err(self.diverged().at(start)),
            GtidComparison::Lacks => {
                let reason = format!(
                    "the server's log has the transaction {gtid}, which was not read, before some of those that were \
                        ({}): it has them in another order, or lacks them",
                    self.read
                );
                Err(BlockingError::lost_log(reason).at(start))
            }
        }
    }

    fn file_begins(
        &mut self,
        event: &BinlogEvent<'_>,
        before: Option<GtidSet>,
    ) -> Result<Option<LookupResult>, BlockingError> {
        let before = before.ok_or_else(|| unnamed().at(self.place))?;
        self.place = self.place.advanced_to(event.end);
        // Later files continue where the previous one ended.
        if self.here.is_none() {
            if !self.read.contains_all(&before) {
                return Ok(Some(LookupResult::InEarlierFile));
            }
            self.here = Some(before);
        }
        self.check_log_end()
    }

    /// At the log's end no missing transaction can follow any more.
    fn check_log_end(&self) -> Result<Option<LookupResult>, BlockingError> {
        let Some(here) = self.here.as_ref().filter(|_| self.place >= self.end) else { return Ok(None) };
        match here.compare(&self.read) {
            GtidComparison::Covers => Ok(Some(LookupResult::Found(self.place))),
            GtidComparison::Diverged => Err(self.diverged()),
            GtidComparison::Lacks => {
                let reason = format!(
                    "the server lacks transactions that were read: it has {here} up to the end of {}, and {} were read",
                    self.log.file(self.place.file),
                    self.read
                );
                Err(BlockingError::lost_log(reason))
            }
        }
    }

    fn diverged(&self) -> BlockingError {
        let reason = format!(
            "the server's history has diverged: it has other transactions in the place of some of {}",
            self.read
        );
        BlockingError::lost_log(reason)
    }
}

fn unnamed() -> BlockingError {
    let reason = "the server's log has transactions without a GTID, or with a tagged one";
    BlockingError::lost_log(reason)
}

#[cfg(test)]
#[path = "gtid_lookup_tests.rs"]
mod tests;
