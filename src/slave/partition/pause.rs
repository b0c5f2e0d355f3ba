//! Why counting waits. Pure.
//!
//! Invariant: no row is given up for lack of room. Chunks wait in kv, and then batches in mq (design I9).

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
    /// An emission waits for the rows that changes of an append-only table take back.
    CheckingRetractions,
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
            Self::WritingFiles
            | Self::ReadingStates
            | Self::CheckingRetractions
            | Self::ClosingDays
            | Self::LookingUpKeys => None,
        }
    }
}
