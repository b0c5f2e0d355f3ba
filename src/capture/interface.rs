//! What `source/` needs of a database: its tables, their rows at a position, and its log from a position on.
//!
//! Invariant: a replay gives each change the position that it had. A log that may be another one is an error, never followed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;

use crate::binlog::unsure_labels::ShownLabel;
use crate::blocking_error::{BlockingError, WorkError};
use crate::cascade::parent_deletes::ParentDelete;
use crate::cascade::rule::KeyActions;
use crate::checkpoint::pending::ChangedPart;
use crate::checkpoint::{DefinedTable, LogCheckpoint, Resume, TableReading};
use crate::chunks::key_bound::{KeyBound, KeyCollation, OrderedColumn};
use crate::chunks::seen_changes::{CommittedIds, SeenCommits};
use crate::compare::skipped_writes::SkippedWrites;
use crate::join::key_match::KeyMatch;
use crate::join::purge::DeleteTimes;
use crate::kept::layout::RowKey;
use crate::kept::old_rows::KeyedChange;
use crate::log_owner::LogOwner;
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::notable::NotableRows;
use crate::rows::row_buffer::{PartitionBuffer, RowBuffer};
use crate::rows::rows_part::RowsPart;
use crate::rows::table_names::{NameCase, TableName};

pub type Work<'a, T> = BoxFuture<'a, Result<T, WorkError>>;

/// All that the primary had committed by this time (Unix milliseconds) lies before this place.
pub type LogEndMark = (i64, LogPlace);

/// It is awaited only where it matters.
pub type Published<'a> = BoxFuture<'a, PublishedEnd>;

/// The furthest position that any owner has published.
#[derive(Debug, Clone, Copy)]
pub struct PublishedEnd {
    pub position: Position,
    /// If not, later rows may be counted that mq does not show.
    pub is_certain: bool,
}

pub trait ChangeSource: Send + Sync {
    /// Fails unless the server is set up for capture.
    fn connect(&self) -> Work<'_, Box<dyn SourceSession>>;

    /// For `doctor`: the server's kind and version, and advice. With `may_lock`, writers may wait for a moment.
    fn check<'a>(&'a self, tables: &'a [CapturedTable], may_lock: bool) -> Work<'a, (String, Vec<String>)>;

    /// Might `changed_part` find one for this `[[table]]`?
    fn knows_parts(&self, _resume: &Resume, _table: &str) -> bool {
        false
    }

    /// `None`: the server keeps nothing for its readers.
    fn retained_log(&self) -> Work<'_, Option<RetainedLog>> {
        Box::pin(async { Ok(None) })
    }

    /// Removes what the server keeps for a source that was dropped.
    fn remove(&self) -> Work<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// The log that a server keeps because the source has not released it.
pub struct RetainedLog {
    pub bytes: u64,
    pub warning: Option<String>,
}

/// How closely a table is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FitFor {
    /// The log has the columns as they were then, so today's do not matter.
    Following,
    /// It may have been dropped.
    ReadingAgain,
    FirstReading,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotPurpose {
    /// Its rows may be read, and the log may begin at its place.
    Reading,
    /// It runs beside the log, and must not hold up a migration.
    Verification,
    /// No row is read, and the log comes from an earlier place. So it need not wait for open transactions.
    Definitions,
}

/// Why a part of a table is looked for.
#[derive(Clone, Copy)]
pub struct PartCause<'a> {
    /// As the `BlockingError` names them.
    pub relations: &'a [u32],
    /// The tenants that were parked so far.
    pub parked: &'a BTreeSet<String>,
    /// A former owner may have published changes beyond the checkpoint, and of relations that the checkpoint does not know.
    pub may_be_ahead: bool,
}

/// A connection to one server. The defaults are for a primary that hides no table, and whose log goes on nowhere else.
pub trait SourceSession: Send + Sync {
    /// Tells it from other servers.
    fn server(&self) -> String;

    fn name_case(&self) -> NameCase;

    /// Its rows may be older than the primary's.
    fn is_replica(&self) -> bool {
        false
    }

    /// `Blocked`: the table cannot be captured.
    fn inspect<'a>(&'a mut self, table: &'a CapturedTable, purpose: FitFor) -> Work<'a, KeyActions>;

    /// How the server compares the keys by which the table inherits from its parent.
    fn key_match<'a>(&'a mut self, table: &'a CapturedTable) -> Work<'a, KeyMatch>;

    /// For each of the texts, whether `bound` is less, equal or greater in an index with this collation.
    fn compare_texts<'a>(
        &'a mut self,
        collation: &'a KeyCollation,
        bound: &'a str,
        texts: &'a [String],
    ) -> Work<'a, Vec<Ordering>>;

    /// The key by which the table's rows have to be kept, since the log lacks its old rows. Only for a table that fits.
    fn kept_key<'a>(&'a mut self, _table: &'a CapturedTable, _purpose: FitFor) -> Work<'a, Option<RowKey>> {
        Box::pin(async { Ok(None) })
    }

    /// `Blocked`: one of them may exist, and the user cannot read it.
    fn check_readable<'a>(&'a mut self, _tables: &'a BTreeSet<TableName>) -> Work<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Fails unless the log that was read goes on here. No `SourceLog` may be open.
    fn check_log<'a>(&'a mut self, from: &'a Resume, published: Published<'a>) -> Work<'a, ()>;

    /// Fails if it lacks changes that its primary had by then.
    fn check_current(&mut self, _at_ms: i64, _is_promoted: bool) -> Work<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn log_end<'a>(&'a mut self, tables: &'a [CapturedTable]) -> Work<'a, Resume>;

    /// The place in this log that follows what was read from another server, with today's definitions.
    fn find<'a>(&'a mut self, _read: &'a Resume, _tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async { Err(BlockingError::lost_log("the url leads to another server").into()) })
    }

    /// Goes on at `place` with today's definitions, since a part of the log is skipped.
    fn skip<'a>(&'a mut self, _from: Resume, _place: LogPlace, _tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async { Err(BlockingError::lost_log("no single part of this log can be skipped").into()) })
    }

    fn snapshot(
        self: Box<Self>,
        tables: Vec<CapturedTable>,
        purpose: SnapshotPurpose,
    ) -> Work<'static, Box<dyn SourceSnapshot>>;

    /// Finds the rows that may have changed since `resume` without the log showing it, and lets `resume` go on past that.
    /// `None`: it may be any. No `SourceLog` may be open.
    fn changed_part<'a>(
        &'a mut self,
        _table: &'a CapturedTable,
        _cause: PartCause<'a>,
        _resume: &'a mut Resume,
    ) -> Work<'a, Option<ChangedPart>> {
        Box::pin(async { Ok(None) })
    }

    /// Only while the table's log is followed. The chunks may lack the rows outside of `part`.
    fn chunks(self: Box<Self>, table: CapturedTable, part: Option<RowsPart>) -> Work<'static, Box<dyn SourceChunks>>;

    /// Changes up to `at.position` are left out.
    fn log(&self, at: &LogCheckpoint, tables: Vec<FollowedTable>) -> Result<Box<dyn SourceLog>, BlockingError>;
}

/// The rows of some tables at one place of the log.
pub trait SourceSnapshot: Send {
    fn place(&self) -> LogPlace;

    /// Where the log goes on. No `SourceLog` may be open.
    fn resume(&mut self) -> Work<'_, Resume>;

    /// `table`: its index. With `must_count`, the server has to confirm the number of rows.
    fn read<'a>(&'a mut self, table: usize, sink: &'a mut dyn SnapshotSink, must_count: bool) -> Work<'a, ()>;

    /// Names a table that the log's follower knows otherwise, or that only one of the two knows. A follower that watches the
    /// catalog finds that by itself.
    fn differs_from<'a>(&'a mut self, _table: usize, _followed: &'a [DefinedTable]) -> Work<'a, Option<TableName>> {
        Box::pin(async { Ok(None) })
    }

    /// The labels with a question mark that the rows of this table had.
    fn confirmed_labels(&self, _table: usize) -> BTreeSet<ShownLabel> {
        BTreeSet::new()
    }

    fn end(self: Box<Self>) -> Work<'static, ()>;
}

pub struct ChunkStart {
    pub seen: SeenCommits,
    /// The `[[table]]`'s columns by which it can be read in ranges. If there are none, one chunk has all rows.
    pub order: Vec<OrderedColumn>,
    /// Of the whole table, by the server's statistics.
    pub estimated_rows: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct ChunkRange {
    pub order: Vec<OrderedColumn>,
    /// The lowest key.
    pub from: Option<KeyBound>,
    /// With one, the rows come in the order of their keys, unless the chunk has a `chosen_end`.
    pub limit: Option<u64>,
}

/// Reads one `[[table]]` in transactions that follow each other. It is of no use after an error.
pub trait SourceChunks: Send {
    /// Before the first chunk. Waits for open transactions whose changes of the table the log may leave out.
    fn await_writers(&mut self) -> Work<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn begin(&mut self) -> Work<'_, ChunkStart>;

    /// Ends the transaction, too. Gives a place behind all commits that it has seen.
    fn read<'a>(&'a mut self, range: &'a ChunkRange, sink: &'a mut dyn SnapshotSink) -> Work<'a, LogPlace>;

    /// The key before which the last chunk ends, if the source has chosen one. That chunk has fewer rows than its limit, in any order.
    fn chosen_end(&self) -> Option<KeyBound> {
        None
    }

    /// Once the log has passed that place. Fails unless the server has run ever since, because a crash may take back commits that the
    /// chunk has seen. Names a table as `SourceSnapshot::differs_from` does.
    fn confirm<'a>(&'a mut self, followed: &'a [DefinedTable]) -> Work<'a, Option<TableName>>;

    /// The labels with a question mark that rows have had since the last call.
    fn take_confirmed_labels(&mut self) -> BTreeSet<ShownLabel> {
        BTreeSet::new()
    }
}

pub trait SnapshotSink: Send {
    /// True: it is time to flush.
    fn push(&mut self, table: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool;

    fn flush(&mut self) -> Work<'_, ()>;
}

pub struct FollowedTable {
    pub captured: CapturedTable,
    pub buffer: RowBuffer,
    pub reading: TableReading,
    pub is_parked: bool,
}

impl FollowedTable {
    /// Does a comparison decide which of its rows are archived?
    pub fn needs_skipped_writes(&self) -> bool {
        self.captured.table.history.archives() && self.reading.is_being_compared()
    }
}

/// What the log shows of a `[[table]]`'s tables at the place up to which it was read.
pub struct LoggedTables {
    pub defined: Vec<DefinedTable>,
    pub undefined: BTreeSet<TableName>,
}

/// The changes up to a position, and what was noticed beside them.
#[derive(Default)]
pub struct CutChanges {
    pub to: Position,
    /// `to` lies between two transactions.
    pub is_commit: bool,
    /// By table.
    pub rows: Vec<Vec<PartitionBuffer>>,
    /// By table, in place of the rows of those whose rows are kept.
    pub keyed: BTreeMap<usize, Vec<KeyedChange>>,
    /// Those of these rows, and perhaps others.
    pub ids: CommittedIds,
    pub deletes: Vec<ParentDelete>,
    /// Only if the source has a join that archives.
    pub delete_times: DeleteTimes,
    /// An update is one.
    pub changes: u64,
    pub notable: NotableRows,
    /// Tables to verify as a precaution. Nothing suggests that their rows have changed.
    pub doubted: BTreeSet<usize>,
    /// Tables whose answers are not exact until they are verified.
    pub suspected: BTreeSet<(usize, SuspicionCause)>,
    /// Tables that may lack the rows of a partition that is gone. A later cut has them as `suspected`.
    pub lacking_partition: BTreeSet<usize>,
    /// Labels of these changes that may be damaged, each with the index of its table.
    pub unsure_labels: BTreeSet<(usize, ShownLabel)>,
    /// By table.
    pub skipped_writes: BTreeMap<usize, SkippedWrites>,
    pub have_tables_changed: bool,
}

/// Buffers a log's changes. They survive a lost connection.
pub trait SourceLog: Send + Sync {
    /// A former owner may still read.
    fn open<'a>(&'a mut self, owner: LogOwner, published: Published<'a>) -> Work<'a, ()>;

    fn close(&mut self);

    /// Waits for the server, which is never silent for long. True: a batch is full. Cancel-safe.
    fn read(&mut self) -> Work<'_, bool>;

    /// The newest end that is known, and what an operator has to repair.
    fn end(&mut self) -> Result<(Option<LogEndMark>, Option<String>), WorkError>;

    /// Are the times of its ends those of a replica whose lag cannot be read? `None`: that is not known now.
    fn is_lag_hidden(&self) -> Option<bool> {
        Some(false)
    }

    /// Has reading passed this end? With `is_heartbeat`, an idle log's position advances with its time.
    fn reach(&mut self, end: LogEndMark, is_heartbeat: bool) -> bool;

    /// All rows up to here were read.
    fn position(&self) -> Position;

    /// Takes the complete transactions, and parts of one that is too large to wait for, or that is blocked.
    fn cut(&mut self, blocked_at: Option<LogPlace>) -> CutChanges;

    /// For the last cut.
    fn resume(&self) -> Resume;

    /// The masters have saved this, so the server need not keep what is before it.
    fn release(&mut self, _saved: &Resume) {}

    /// In the order of the `[[table]]`s.
    fn tables(&self) -> Vec<LoggedTables>;
}
