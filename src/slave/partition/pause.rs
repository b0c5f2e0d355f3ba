//! Why counting waits. The part of `partition` that decides it.
//!
//! Invariant: no row is given up for lack of room. Chunks wait in kv, and then batches in mq (design I9).

use super::Partition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseReason {
    /// Rows, or the latest rows of keys, wait for their file.
    WritingFiles,
    /// The same, and neither the store nor the slave's disk takes it.
    NoRoomForFiles,
    /// Too many changes wait for files that cannot be read.
    TooMuchDeferred,
    /// An emission waits for the earlier states of closed days. More chunks could bring more such changes.
    ReadingStates,
    /// History comes faster than its days leave memory.
    ClosingDays,
    /// Chunks wait for the latest rows of their keys.
    LookingUpKeys,
}

impl PauseReason {
    /// `None`: it ends within moments.
    pub fn trouble(self) -> Option<&'static str> {
        match self {
            Self::NoRoomForFiles => Some(
                "counting waits: neither cold nor the slave's disk takes files. kv and mq keep the rows; bring cold back, or free disk \
                 space and raise [slave] spool_bytes",
            ),
            Self::TooMuchDeferred => Some(
                "counting waits: too many updates wait for files in cold. kv and mq keep the rows; bring cold back, or raise [slave] \
                 archive_memory",
            ),
            Self::WritingFiles | Self::ReadingStates | Self::ClosingDays | Self::LookingUpKeys => None,
        }
    }
}

impl Partition {
    /// Is there memory for more rows that wait for their files?
    pub(super) fn has_room_for_rows(&self) -> bool {
        let limits = self.archive_limits();
        !self.state.archive.is_full(limits) && !self.state.key_index.is_full(limits.bytes)
    }

    /// `None`: chunks may be counted.
    pub(super) fn pause(&self) -> Option<PauseReason> {
        let (state, limits) = (&self.state, self.archive_limits());
        if !self.has_room_for_rows() {
            let is_failing = state.archive.is_failing() || state.key_index.is_failing();
            return Some(if is_failing { PauseReason::NoRoomForFiles } else { PauseReason::WritingFiles });
        }
        let others = [
            (
                state.key_index.has_too_many_deferred(limits.bytes) || state.closed.is_full(),
                PauseReason::TooMuchDeferred,
            ),
            (state.closed.holds_counting(), PauseReason::ReadingStates),
            (self.closing.holds_counting, PauseReason::ClosingDays),
            (self.waiting.is_some(), PauseReason::LookingUpKeys),
        ];
        others.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
