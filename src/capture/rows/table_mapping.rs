//! Reads the log's table maps, statements and rows events for the captured tables, and buffers their rows. Pure.
//!
//! Invariant: a row is decoded with the table map that precedes it, and with the table's definition at that place in the
//! log. If the log does not show what happened to rows, their table is to be read again (design I2).

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_model::position::Position;
use holdfast_model::schema::Table;

use super::captured_table::CapturedTable;
use super::column_mapping::{ColumnMapping, LogLayout};
use super::row_buffer::{BufferSize, PartitionBuffer, RowBuffer};
use super::source_tables::{RowsChanged, SourceTable, SourceTables};
use super::table_names::{NameCase, TableName};
use crate::binlog::cell::SourceCell;
use crate::binlog::definition;
use crate::binlog::event::{self, Action, BinlogEvent, Truncated, kind};
use crate::binlog::logged_statement::LoggedStatement;
use crate::binlog::position::{BinlogPosition, UNCOMMITTED};
use crate::binlog::row::{RowDecodeError, RowDecoder};
use crate::binlog::table_map::{self, TableMapError};
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::cascade::parent_deletes::{CascadeLink, ParentDeletes, ParentEvent, may_unlink};

/// About the most table maps that are remembered.
const MAX_TABLE_MAPS: usize = 1_000;

/// A `[[table]]`, and its rows that are not cut yet.
pub struct TargetTable {
    pub captured: CapturedTable,
    pub buffer: RowBuffer,
}

/// What a table map says of a captured table.
struct MappedTable {
    name: TableName,
    target: usize,
    mapping: Arc<ColumnMapping>,
    layout: LogLayout,
}

/// Gives rows their positions: the place of their event, or of the compressed transaction around it, and a running
/// number.
pub struct RowCounter<'a> {
    pub place: BinlogPosition,
    /// Number of the last row. Grows with each row.
    pub rows: &'a mut u32,
    /// Rows up to here were read before, and are skipped.
    pub floor: Position,
}

pub struct TableMapping {
    targets: Vec<TargetTable>,
    sources: SourceTables,
    /// By the log's table id: the raw table map, and what it says if the table is captured.
    maps: HashMap<u64, (Vec<u8>, Option<MappedTable>)>,
    /// Before this place, rows of some tables do not count yet, and what a table map says holds for its statement alone.
    settled_from: Position,
    /// Over all tables. Stored, since it is read after each event.
    size: BufferSize,
    changes: u64,
    definitions_changed: bool,
    pub notable: NotableRows,
    pub parent_deletes: ParentDeletes,
}

/// Rows that an operator should hear of; of each kind the last one.
#[derive(Debug, Default)]
pub struct NotableRows {
    /// It has a value that cannot be read; with the reason.
    pub unreadable: Option<String>,
    /// An update has moved it across `captured_from`; with the name of its `[[table]]`.
    pub crossing: Option<(Arc<str>, String)>,
}

impl TableMapping {
    pub fn new(targets: Vec<TargetTable>, sources: Vec<SourceTable>) -> Self {
        Self {
            targets,
            settled_from: sources.iter().map(|table| table.since).max().unwrap_or_default(),
            sources: SourceTables::new(sources),
            maps: HashMap::new(),
            size: BufferSize::default(),
            changes: 0,
            definitions_changed: false,
            notable: NotableRows::default(),
            parent_deletes: ParentDeletes::default(),
        }
    }

    pub fn targets(&self) -> &[TargetTable] {
        &self.targets
    }

    pub fn sources(&self) -> &SourceTables {
        &self.sources
    }

    pub fn have_definitions_changed(&mut self) -> bool {
        std::mem::take(&mut self.definitions_changed)
    }

    pub fn set_name_case(&mut self, case: NameCase) {
        self.sources.case = case;
    }

    pub fn set_can_read_again(&mut self, can_read_again: bool) {
        self.sources.can_read_again = can_read_again;
    }

    /// The changes read since the last call; an update is one change.
    pub fn take_changes(&mut self) -> u64 {
        std::mem::take(&mut self.changes)
    }

    pub fn size(&self) -> BufferSize {
        // An archived parent is no row here, and its delete must still fill the batch.
        BufferSize { rows: self.size.rows + self.parent_deletes.count(), ..self.size }
    }

    /// Takes the rows up to a position, by table and partition.
    pub fn cut(&mut self, to: Position) -> Vec<Vec<PartitionBuffer>> {
        let cut = |table: &mut TargetTable| {
            let rest = table.buffer.split_off(to);
            std::mem::replace(&mut table.buffer, rest).cut()
        };
        let parts = self.targets.iter_mut().map(cut).collect();
        self.update_size();
        parts
    }

    /// Takes the rows after a position, by table.
    pub fn take_beyond(&mut self, from: Position) -> Vec<RowBuffer> {
        self.parent_deletes.drop_beyond(from);
        let beyond = self.targets.iter_mut().map(|table| table.buffer.split_off(from)).collect();
        self.update_size();
        beyond
    }

    /// Adds rows of an XA transaction that is committed at this place.
    pub fn add_taken(&mut self, taken: Vec<RowBuffer>, place: BinlogPosition, floor: Position) {
        let mut number = 0;
        for (target, (table, mut rows)) in self.targets.iter_mut().zip(taken).enumerate() {
            if self.sources.is_in_snapshot(target, place.position()) {
                continue;
            }
            rows.reposition(place, &mut number);
            // Some may have been read before.
            table.buffer.append(rows.split_off(floor));
        }
        self.update_size();
    }

    fn update_size(&mut self) {
        self.size = self.targets.iter().map(|table| table.buffer.size()).sum();
    }

    /// Call this when table ids may have changed their meaning.
    pub fn clear_table_maps(&mut self) {
        self.maps.clear();
    }

    /// Limits the number of remembered table maps: servers give tables new ids now and then. Do not call it within a
    /// statement.
    pub fn limit_table_maps(&mut self) {
        if self.maps.len() > MAX_TABLE_MAPS {
            self.maps.clear();
        }
    }

    /// Applies what a statement does to the captured tables.
    pub fn apply_statement(&mut self, statement: &LoggedStatement, at: Position) -> Result<(), BlockingError> {
        let is_unlinked = |link: &&CascadeLink| {
            let [parent, child] = [link.parent, link.child].map(|target| &self.targets[target].captured);
            !self.sources.is_in_snapshot(link.child, at) && may_unlink(&statement.words, parent, child)
        };
        let targets: Vec<usize> = self.parent_deletes.links.iter().filter(is_unlinked).map(|link| link.child).collect();
        if !targets.is_empty() {
            let reason = "a statement may have changed the foreign key to its parent".to_owned();
            return Err(self.read_again(RowsChanged { targets, reason }));
        }
        for change in definition::changes(statement) {
            let captured: Vec<&CapturedTable> = self.targets.iter().map(|target| &target.captured).collect();
            self.sources.apply(change, &captured, at).map_err(|changed| self.read_again(changed))?;
            self.maps.clear();
            self.definitions_changed = true;
        }
        Ok(())
    }

    /// The error that makes a source read tables again.
    fn read_again(&self, changed: RowsChanged) -> BlockingError {
        let tables = changed.targets.iter().map(|target| self.targets[*target].captured.table.name.clone()).collect();
        BlockingError::read_again(tables, &changed.reason)
    }

    /// All tables are to be read again.
    pub fn all_changed(&self, reason: &str) -> BlockingError {
        self.read_again(RowsChanged { targets: (0..self.targets.len()).collect(), reason: reason.to_owned() })
    }

    /// Rows may have changed here, and the log does not show how. Tables that were read later have the changes.
    pub fn check_loss(&self, at: Position, reason: &str) -> Result<(), BlockingError> {
        let targets: Vec<usize> =
            (0..self.targets.len()).filter(|target| !self.sources.is_in_snapshot(*target, at)).collect();
        let reason = reason.to_owned();
        if targets.is_empty() { Ok(()) } else { Err(self.read_again(RowsChanged { targets, reason })) }
    }

    /// Does the error ask for tables to be read again that were read after this place?
    pub fn is_outdated(&self, error: &BlockingError, at: Position) -> bool {
        let BlockingErrorKind::Refresh { tables } = &error.kind else { return false };
        let is_meant = |target: &usize| tables.contains(&self.targets[*target].captured.table.name);
        (0..self.targets.len()).filter(is_meant).all(|target| self.sources.is_in_snapshot(target, at))
    }

    /// Reads a table map event that starts at `at`. Whether rows of an XA transaction are in a snapshot is known at its commit.
    pub fn add_table_map(&mut self, body: &[u8], at: Position, is_xa: bool) -> Result<(), BlockingError> {
        let id = table_map::table_id(body).map_err(|short| damaged(kind::TABLE_MAP, short))?;
        if self.maps.get(&id).is_some_and(|(known, _)| known == body) {
            return Ok(());
        }
        let remedy = "this version of holdfast cannot read the table map";
        let captured = |name: &TableName| self.sources.captured(name, if is_xa { Position::LAST } else { at });
        let mapped = match table_map::table_map(body) {
            Ok(map) => {
                let name = TableName::new(map.database.clone(), map.table.clone());
                match captured(&name) {
                    None => None,
                    Some((target, mapping)) => match mapping.layout(&map) {
                        Ok(layout) => Some(MappedTable { name, target, mapping, layout }),
                        // Nobody can alter a table before the XA transaction has ended, so the snapshot has its rows.
                        Err(_) if self.sources.is_in_snapshot(target, at) => None,
                        Err(reason) => {
                            let reason = format!("{name} was altered, and the log does not say how: {reason}");
                            return Err(self.read_again(RowsChanged { targets: vec![target], reason }));
                        }
                    },
                }
            }
            // A table that is not captured may have unknown column types.
            Err(TableMapError::Type { database, table, .. })
                if captured(&TableName::new(database.clone(), table.clone())).is_none() =>
            {
                None
            }
            Err(error) => return Err(BlockingError::unreadable(error.to_string(), remedy)),
        };
        // No table map equals an empty one.
        let known = if at < self.settled_from { Vec::new() } else { body.to_vec() };
        self.maps.insert(id, (known, mapped));
        Ok(())
    }

    /// Rows have a form that cannot be read. Their table is to be read again, if it is captured.
    pub fn refuse_rows(&self, event: &BinlogEvent<'_>, what: &str) -> Result<(), BlockingError> {
        let id = table_map::table_id(event.body).map_err(|short| damaged(event.kind, short))?;
        match self.maps.get(&id) {
            Some((_, None)) => Ok(()),
            Some((_, Some(mapped))) => {
                let reason = format!("{}: the log has {what}", mapped.name);
                Err(self.read_again(RowsChanged { targets: vec![mapped.target], reason }))
            }
            None => Err(self.all_changed(&format!("the log has {what} of an unknown table"))),
        }
    }

    /// One for each child that these rows of `parent` may change.
    fn parent_events(
        &self,
        parent: usize,
        (event, action): (&BinlogEvent<'_>, Action),
        at: Position,
    ) -> Vec<ParentEvent> {
        let acts = |link: &&CascadeLink| {
            link.parent == parent
                && (action == Action::Delete && link.rule.on_delete || action == Action::Update && link.rule.on_update)
                && event::checks_foreign_keys(event.body)
                && !self.sources.is_in_snapshot(link.child, at)
        };
        self.parent_deletes.links.iter().filter(acts).map(|link| ParentEvent::new(*link)).collect()
    }

    fn check_children(&self, parent: &TableName, events: &[ParentEvent]) -> Result<(), BlockingError> {
        let Some(doubt) = events.iter().find_map(|event| event.doubt) else { return Ok(()) };
        let targets = events.iter().filter(|event| event.doubt.is_some()).map(|event| event.link.child).collect();
        Err(self.read_again(RowsChanged { targets, reason: format!("{parent}: {doubt}, and that cascades") }))
    }

    /// Reads a rows event. Returns whether it had rows of a captured table.
    pub fn add_rows(
        &mut self,
        event: &BinlogEvent<'_>,
        action: Action,
        unit: RowCounter<'_>,
    ) -> Result<bool, BlockingError> {
        let rows = event::rows(event.kind, event.body).map_err(|short| damaged(event.kind, short))?;
        let Some((_, mapped)) = self.maps.get(&rows.table_id) else {
            // An event without rows only ends a statement.
            if rows.rows.is_empty() {
                return Ok(false);
            }
            return Err(BlockingError::unreadable(
                "rows without a table map before them",
                "this version of holdfast cannot read them",
            ));
        };
        let Some(MappedTable { name, target, mapping, layout }) = mapped else { return Ok(false) };
        let changed = |error: RowDecodeError| {
            let reason = unreadable_event(name, self.targets[*target].buffer.table(), &error);
            self.read_again(RowsChanged { targets: vec![*target], reason })
        };
        let mut reader = RowDecoder::new(&layout.columns, &layout.indexes, rows).map_err(changed)?;
        let mut cascading = self.parent_events(*target, (event, action), unit.place.position());
        let buffer = &mut self.targets[*target].buffer;
        let before = buffer.size();
        // If a row cannot be decoded, the rows before it are never cut: the event was not passed.
        let (mut failed, mut was_captured) = (None, None);
        while let Some((is_after, mut cells)) = reader.read_next().unwrap_or_else(|error| {
            failed = Some(error);
            None
        }) {
            *unit.rows += 1;
            let position = unit.place.row_position(*unit.rows);
            if layout.has_row_end {
                let (end, others) = cells.split_last().expect("the row's end follows the columns");
                cells = others;
                if is_history(*end) {
                    continue;
                }
            }
            if position <= unit.floor {
                continue;
            }
            for child in &mut cascading {
                let key = buffer.key_of(mapping, cells, child.link.rule.parent_column);
                let committed = (unit.place != UNCOMMITTED).then_some(position);
                match action {
                    Action::Delete => child.deleted(key, committed, &mut self.parent_deletes),
                    _ => child.updated(key, is_after),
                }
            }
            let weight = if action == Action::Delete || action == Action::Update && !is_after { -1 } else { 1 };
            if let Err((column, error)) = buffer.push(mapping, cells, weight, position) {
                self.notable.unreadable = Some(unreadable_row(name, buffer.table(), cells, column, &error));
            }
            let is_captured = buffer.ends_at(position);
            if action == Action::Update && !is_after {
                was_captured = Some(is_captured);
            } else if was_captured.take() == Some(!is_captured) {
                self.notable.crossing = Some((buffer.table().name.clone(), row_name(name, buffer.table(), cells)));
            }
            if action == Action::Delete {
                buffer.forget_if_archived(position, event.timestamp);
            }
            self.changes += u64::from(action != Action::Update || is_after);
        }
        let after = buffer.size();
        self.size.rows += after.rows - before.rows;
        self.size.bytes += after.bytes - before.bytes;
        match failed {
            Some(error) => {
                let reason = unreadable_event(name, self.targets[*target].buffer.table(), &error);
                Err(self.read_again(RowsChanged { targets: vec![*target], reason }))
            }
            None => self.check_children(name, &cascading).map(|()| true),
        }
    }
}

/// Tables that keep a history of their rows have the ended ones, too. A current row ends at the last moment that the
/// server knows.
fn is_history(end: SourceCell<'_>) -> bool {
    const LAST_SECONDS: [i64; 2] = [i32::MAX as i64, u32::MAX as i64];
    match end {
        SourceCell::Instant(micros) => !LAST_SECONDS.contains(&micros.div_euclid(1_000_000)),
        // Or it has the number of a transaction.
        SourceCell::Raw { value, .. } => value != u64::MAX,
        _ => false,
    }
}

/// Names the row by its key, and the value that cannot be read.
pub fn unreadable_row(
    name: &TableName,
    table: &Table,
    cells: &[SourceCell<'_>],
    column: usize,
    error: &impl std::fmt::Display,
) -> String {
    format!("{}: {}: {error}", row_name(name, table, cells), table.columns[column].name)
}

fn row_name(name: &TableName, table: &Table, cells: &[SourceCell<'_>]) -> String {
    let key = |index: &usize| format!("{}={}", table.columns[*index].name, cells[*index].shown());
    format!("{name}, {}", table.key.iter().map(key).collect::<Vec<_>>().join(", "))
}

fn unreadable_event(name: &TableName, table: &Table, error: &RowDecodeError) -> String {
    match error {
        RowDecodeError::Absent(index) => {
            let column = table.columns.get(*index).map_or("", |column| &column.name);
            format!(
                "{name}: a row has no column '{column}'; set binlog_row_image=FULL for all sessions, and on MariaDB 11.8 capture \
                 no generated column"
            )
        }
        RowDecodeError::Short(_) | RowDecodeError::Columns { .. } | RowDecodeError::Cell(..) => {
            format!("{name}: {error}")
        }
    }
}

pub fn damaged(event_kind: u8, short: Truncated) -> BlockingError {
    BlockingError::unreadable(format!("{short} (type {event_kind})"), "the event is damaged, or of an unknown form")
}
