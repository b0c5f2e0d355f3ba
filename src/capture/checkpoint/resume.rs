//! What is needed to go on in a log. Checkpoints keep it. Pure.
//!
//! Invariant: its places are of one server's log.

use std::sync::Arc;

use holdfast_model::position::Position;
use holdfast_model::schema::Table;

use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::gtid::GtidSet;
use crate::binlog::identity::LogIdentity;
use crate::binlog::source_tables::DefinedTable;
use crate::blocking_error::BlockingError;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::resume::WalResume;
use crate::position::{LogName, LogPlace};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::{DeclaredColumn, UsedColumn};
use crate::rows::table_names::{NameCase, TableName};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resume {
    pub log: LogName,
    /// The start of a transaction: the open one, or the oldest that is prepared and not committed.
    pub place: LogPlace,
    /// Statements up to here are skipped: an operator ordered `pass`.
    pub skip_to: Position,
    /// The table definitions at `place`.
    pub tables: Arc<Vec<DefinedTable>>,
    /// The transactions before `place`, if all of them have GTIDs.
    pub gtids: Option<GtidSet>,
    /// `None`: an earlier release wrote the checkpoint.
    pub identity: Option<LogIdentity>,
    /// The server has taken a primary's place, whatever is left of its settings as a replica.
    pub is_promoted: bool,
    /// PostgreSQL has only this, `place` and `tables`.
    pub wal: Option<WalResume>,
}

impl Resume {
    pub fn wal(&self) -> Result<&WalResume, BlockingError> {
        self.wal.as_ref().ok_or_else(|| BlockingError::lost_log("the checkpoint is of another kind of server"))
    }

    /// For the checkpoint that follows the `saved` one.
    pub fn after(mut self, saved: &Self) -> Self {
        if let Some((own, earlier)) = self.wal.as_mut().zip(saved.wal.as_ref()) {
            own.follow(earlier, Lsn::of(saved.place));
        }
        self
    }

    /// Lets the log bring the last changes of the table's relations that are gone since the `earlier` checkpoint.
    pub fn archive_relations_of(&mut self, earlier: &Self, table: &str) {
        if let Some((own, earlier)) = self.wal.as_mut().zip(earlier.wal.as_ref())
            && let Some((own, earlier)) = Arc::make_mut(&mut own.tables).get_mut(table).zip(earlier.tables.get(table))
        {
            own.archive_relations_of(earlier);
        }
    }

    /// As `TableFingerprint::may_lack_writes_since`. A binlog itself shows such writes.
    pub fn may_lack_writes_since(&self, earlier: &Self, table: &str) -> bool {
        let [own, earlier] = [self, earlier].map(|resume| resume.wal.as_ref()?.tables.get(table));
        own.zip(earlier).is_some_and(|(own, earlier)| own.may_lack_writes_since(earlier))
    }

    /// Goes on here with the tables that `read` has, in place of those that are `meant`.
    pub fn with_tables_of(mut self, read: &Self, is_meant: impl Fn(&DefinedTable) -> bool) -> Self {
        if let Some((own, read)) = self.wal.as_mut().zip(read.wal.as_ref()) {
            Arc::make_mut(&mut own.tables).extend(read.tables.as_ref().clone());
        }
        let tables = self.tables.iter().filter(|table| !is_meant(table)).chain(read.tables.iter()).cloned().collect();
        Self { tables: Arc::new(tables), identity: self.identity.max(read.identity), ..self }
    }
}

impl DefinedTable {
    /// Of columns that were not read, a checkpoint has no type.
    pub fn has_columns_of(&self, table: &Table) -> bool {
        self.used(table).is_some()
    }

    pub fn has_local_times(&self) -> bool {
        self.definition.columns.iter().any(|column| column.base().eq_ignore_ascii_case("datetime"))
    }

    /// Are its captured columns those of the `earlier` definition, though others before them were dropped?
    fn has_only_moved_up(&self, earlier: &Self, table: &Table) -> bool {
        let Some(now) = self.used(table) else { return false };
        let Some(before) = earlier.used(table) else { return false };
        let is_same = |now: &UsedColumn, before: &UsedColumn| {
            let was_there = |column: &DeclaredColumn| {
                earlier.definition.columns[..=before.index].iter().any(|it| it.name == column.name)
            };
            now.conversion == before.conversion && self.definition.columns[..=now.index].iter().all(was_there)
        };
        (0..now.len()).all(|at| is_same(&now[at], &before[at]))
    }

    fn used(&self, table: &Table) -> Option<Vec<UsedColumn>> {
        Some(ColumnMapping::new(table, &self.name, self.definition.clone()).ok()?.used)
    }
}

/// A table that only one side has, or whose rows they would decode differently.
pub fn other_definition<'a>(table: &Table, sides: [&'a [DefinedTable]; 2], case: NameCase) -> Option<&'a TableName> {
    let lacks = |all: &[DefinedTable], one: &DefinedTable| {
        !all.iter().any(|it| it.name.is(&one.name, case) && it.used(table) == one.used(table))
    };
    [0, 1].into_iter().find_map(|side| sides[side].iter().find(|one| lacks(sides[1 - side], one))).map(|it| &it.name)
}

/// Do both decode the rows of each table alike that both have?
pub fn decode_alike(captured: &CapturedTable, earlier: &Resume, later: &Resume, case: NameCase) -> bool {
    later.tables.iter().filter(|one| captured.has(&one.name, case)).all(|one| {
        let mut same = earlier.tables.iter().filter(|other| other.name.is(&one.name, case));
        same.all(|other| {
            other.used(&captured.table) == one.used(&captured.table)
                // PostgreSQL's log names the columns.
                || later.wal.is_some() && one.has_only_moved_up(other, &captured.table)
        })
    })
}
