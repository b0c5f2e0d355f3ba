//! Compares a large table in *segments*, which are ranges of its key. Progress is saved between them.
//!
//! Each segment has a position of its own. That is enough, since a difference stays the same whatever the log brings later.
//!
//! Invariant: the segments' ranges have each key once, and both sides of one have the same range.

use std::time::Duration;

use holdfast_model::id::SourceId;
use holdfast_runtime::clock::timer_instant;

use super::chunked_snapshot_service::{ChunkConsumer, ChunkedSnapshot, ChunkedTable, ChunksRead};
use crate::blocking_error::SnapshotFailure;
use crate::checkpoint::pending::ChunkProgress;
use crate::chunks::key_bound::KeyBound;
use crate::compare::comparison_service::TableComparison;

/// Each segment reads all counted rows. So the database's side goes on for at least so many times as long.
const WORK_FACTOR: u32 = 4;

pub enum SegmentEnd {
    Table,
    Key(KeyBound),
    /// Its difference must not be used. The next segment begins at the first key, and has all rows.
    Unusable,
}

pub struct ComparedSegment<'a> {
    pub table: ChunkedTable<'a>,
    /// It has the counted side from `start.next` on.
    pub comparison: &'a TableComparison,
    /// That of the log's changes.
    pub id: &'a SourceId,
    pub start: ChunkProgress,
    /// For the counted side. `None`: the segment has to reach the table's end.
    pub took: Option<Duration>,
}

impl ComparedSegment<'_> {
    /// The consumer adds the rows to the comparison.
    pub async fn add_database(self, consumer: &mut dyn ChunkConsumer) -> Result<SegmentEnd, SnapshotFailure> {
        let Self { table, comparison, id, start, took } = self;
        let ChunkedTable { parts, captured, .. } = table;
        let name = &captured.table.name;
        // An archived row is told from a moved one by rows of any key.
        let is_divided = !captured.table.history.archives() && !parts.known.get(name).needs_one_segment;
        let earliest = took.filter(|_| is_divided).map(|took| timer_instant() + took * WORK_FACTOR);
        let is_first = start.next.is_none();
        let is_unusable = || !is_first && comparison.has_unreadable();
        let may_stop = |rows: u64, next: &KeyBound| {
            let is_due = rows >= parts.settings.compare_rows && earliest.is_some_and(|it| it <= timer_instant());
            // The database would have to order each counted row's text.
            is_unusable() || is_due && !next.has_text() && !comparison.has_unreadable()
        };
        let tap = table.tap(start.taken_back_to);
        let snapshot = ChunkedSnapshot::resume(table, consumer, tap, id, start, None).await?;
        let ChunksRead { labels, next } = snapshot.read(&may_stop).await?;
        parts.known.change(name, |table| table.confirm_labels(labels));
        match next {
            _ if is_unusable() => {
                parts.known.change(name, |table| table.needs_one_segment = true);
                Ok(SegmentEnd::Unusable)
            }
            Some(next) => Ok(comparison.end_at(&next).await.map(|()| SegmentEnd::Key(next))?),
            None => {
                parts.known.change(name, |table| table.needs_one_segment = false);
                Ok(SegmentEnd::Table)
            }
        }
    }
}
