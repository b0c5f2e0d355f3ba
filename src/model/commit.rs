//! Commits of a source's database: how capture marks them for a partition, and how a record says which of them it shows. Pure.
//!
//! A *commit marker* stands behind the rows of a batch whose span ends between two transactions. It is a digest of how far each stream of
//! the source was published to the partition. An owner with the same digest has no part of a later transaction, and lacks only what its
//! gaps say.
//!
//! Invariant: positions are compared only within one timeline. Earlier releases ignore markers, and what records say of commits.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::batch::Batch;
use crate::catalog::Catalog;
use crate::id::SourceId;
use crate::position::{Position, Span};
use crate::quality::Record;
use crate::rows::split_message;

/// A digest of a source's streams, in any order, each with the position that it has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitMarker(u64);

impl CommitMarker {
    pub fn new<'a>(streams: impl IntoIterator<Item = (&'a SourceId, Position)>) -> Self {
        let digest = |(source, position): (&SourceId, Position)| match source {
            SourceId::Stream { name, incarnation } => {
                xxh3_64_with_seed(&position.0.to_le_bytes(), xxh3_64_with_seed(name.as_bytes(), *incarnation))
            }
            SourceId::Request(_) => 0,
        };
        Self(streams.into_iter().map(digest).fold(0, u64::wrapping_add))
    }

    pub fn of(Batch { header, body }: &Batch) -> Option<Self> {
        header.source.captured()?;
        let mut rest = &body[..];
        if let Ok((message, _, buffers_at)) = split_message(body) {
            rest = rest[buffers_at..].get(usize::try_from(message.bodyLength()).ok()?..)?;
        }
        Some(Self(u64::from_le_bytes(rest.try_into().ok()?)))
    }

    /// `last`: a partition's last batch up to the commit.
    pub fn put_behind(self, last: &mut Batch) {
        let mut body = Vec::from(std::mem::take(&mut last.body));
        body.extend(self.0.to_le_bytes());
        last.body = body.into();
    }
}

/// Stands for the incarnations of all streams of a source. A failover, or a table that is read again, begins another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineId(pub(crate) u64);

impl TimelineId {
    pub fn new<'a>(streams: impl IntoIterator<Item = &'a SourceId>) -> Self {
        Self(CommitMarker::new(streams.into_iter().map(|source| (source, Position::ZERO))).0)
    }
}

/// A position between two transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub timeline: TimelineId,
    pub position: Position,
    /// All that the database had committed by then lies before it, Unix milliseconds.
    pub as_of_ms: i64,
}

/// The commits of one source that a partition's state shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownCommits {
    /// The last one that is counted.
    pub reached: Commit,
    /// The state is that of each commit from here to `reached`. `None`: it has later rows, perhaps a part of a transaction.
    pub whole_from: Option<Position>,
}

impl ShownCommits {
    /// What two states have in common. `None`: their positions cannot be compared.
    pub fn shared_with(self, other: Self) -> Option<Self> {
        let reached = std::cmp::min_by_key(self.reached, other.reached, |commit| commit.position);
        let from = self.whole_from.zip(other.whole_from).map(|(own, more)| own.max(more));
        let shared = Self { reached, whole_from: from.filter(|from| *from <= reached.position) };
        (self.reached.timeline == other.reached.timeline).then_some(shared)
    }

    /// From the first commit that it shows to the last.
    pub fn span(self) -> Span {
        Span { from: self.whole_from.unwrap_or(self.reached.position), to: self.reached.position }
    }

    pub fn of(record: &Record, source: &str) -> Option<Self> {
        record.commits.iter().find(|commits| *commits.source == *source).map(|commits| commits.shown)
    }

    /// The same for one of the source's tables. A maintained view shows only the commit of its last step.
    pub fn of_table(record: &Record, source: &str, table: &str) -> Option<Self> {
        record.view(table).map_or_else(|| Self::of(record, source), |view| view.commit.map(Self::only))
    }

    pub fn only(commit: Commit) -> Self {
        Self { reached: commit, whole_from: Some(commit.position) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceCommits {
    pub source: Arc<str>,
    pub shown: ShownCommits,
}

impl Catalog {
    /// The source whose commits a table follows. `None`: it is pushed, is from a topic, or has several.
    pub fn only_source(&self, table: &str) -> Option<&str> {
        if let Some(view) = self.maintained_view(table) {
            let mut sources = view.inputs.iter().map(|input| self.only_source(&input.name));
            return sources.next()?.filter(|first| sources.all(|other| other == Some(first)));
        }
        let mut sources = self.sources(table);
        sources.next().filter(|first| sources.all(|other| other == *first) && !self.is_from_topic(table))
    }
}
