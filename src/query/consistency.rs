//! Whether all reads of an answer show one commit of one database. Pure.
//!
//! Invariant: only the records of the reads decide that, whichever commit the query has asked for (design I18).

use holdfast_model::commit::ShownCommits;
use holdfast_model::id::PartitionId;
use xxhash_rust::xxh3::xxh3_64;

use crate::quality::PartitionEvidence;

/// What some reads have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    NothingRead,
    Known {
        /// The hash of its name.
        source: u64,
        commits: ShownCommits,
        /// `None`: several.
        partition: Option<PartitionId>,
    },
    /// A read names no commit, or one of another timeline.
    Unknown,
    /// A table is pushed, or the tables have several sources.
    NoSingleSource,
}

impl Consistency {
    /// `source`: the only one of the table that was read.
    pub fn of(read: &PartitionEvidence, source: Option<&str>, table: &str) -> Self {
        let Some(source) = source else { return Self::NoSingleSource };
        match read.record.as_ref().and_then(|record| ShownCommits::of_table(record, source, table)) {
            Some(commits) => {
                Self::Known { source: xxh3_64(source.as_bytes()), commits, partition: Some(read.partition) }
            }
            None => Self::Unknown,
        }
    }

    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::NothingRead, one) | (one, Self::NothingRead) => one,
            (Self::NoSingleSource, _) | (_, Self::NoSingleSource) => Self::NoSingleSource,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Known { source, .. }, Self::Known { source: theirs, .. }) if source != theirs => {
                Self::NoSingleSource
            }
            (Self::Known { source, commits, partition }, Self::Known { commits: more, partition: theirs, .. }) => {
                let partition = partition.filter(|_| partition == theirs);
                commits.shared_with(more).map_or(Self::Unknown, |commits| Self::Known { source, commits, partition })
            }
        }
    }

    /// Why the reads are not of one commit. `None`: they are.
    pub fn obstacle(self) -> Option<&'static str> {
        match self {
            Self::NothingRead | Self::Known { commits: ShownCommits { whole_from: Some(_), .. }, .. } => None,
            Self::Known { .. } => Some(
                "its partitions cannot show one commit: an owner or cold is unavailable or behind, or a large transaction is being \
                 counted. Try again",
            ),
            Self::Unknown => Some(
                "a partition knows no current commit of the source: a table is being read, the source has stopped, or a node is \
                 starting or not upgraded. See `holdfast status`",
            ),
            Self::NoSingleSource => Some(
                "it reads pushed tables, topics, or tables of several sources, which share no commit. Require 'exact' instead",
            ),
        }
    }
}
