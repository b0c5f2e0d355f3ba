//! Reads the log's table maps, statements and rows events for the captured tables, and buffers their rows. Pure.
//!
//! Invariant: a row is decoded with the table map that precedes it, and with the table's definition at that place in the
//! log. If the log does not show what happened to rows, their table is to be read again (design I2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::position::Position;
use holdfast_model::schema::Table;

use super::column_mapping::{ColumnMapping, LogLayout};
use super::definition::{self, TableChange};
use super::event::{self, Action, BinlogEvent, RowsHeader, Truncated, kind};
use super::logged_statement::LoggedStatement;
use super::row::{RowDecodeError, RowDecoder};
use super::skipped_rows::{SkippedColumns, SkippedRows, SkippedTable};
use super::source_tables::{RowsChanged, SourceTable, SourceTables};
use super::table_map::{self, StorageType, TableMap, TableMapError};
use super::unsure_labels::{ShownLabel, UnsureLabels};
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::cascade::parent_deletes::{CascadeLink, LoggedRow, ParentDeletes, ParentEvent, may_unlink};
use crate::cascade::statement_deletes::StatementDeletes;
use crate::cascade::watched::WatchedTable;
use crate::join::purge::DeleteTimes;
use crate::position::{LogPlace, UNCOMMITTED};
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::change_writer::{ChangeWriter, RowImage};
use crate::rows::notable::NotableRows;
use crate::rows::row_buffer::{BufferSize, PartitionBuffer, RowBuffer};
use crate::rows::table_names::TableName;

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
    labels: UnsureLabels,
}

/// Gives rows their positions: the place of their event, or of the compressed transaction around it, and a running
/// number.
pub struct RowCounter<'a> {
    pub place: LogPlace,
    /// Number of the last row. Grows with each row.
    pub rows: &'a mut u32,
    /// Rows up to here were read before, and are skipped.
    pub floor: Position,
}

pub struct TableMapping {
    targets: Vec<TargetTable>,
    sources: SourceTables,
    /// By the log's table id: the raw table map, and what it says if the table is captured.
    maps: BTreeMap<u64, (Vec<u8>, Option<MappedTable>)>,
    /// Before this place, rows of some tables do not count yet, and what a table map says holds for its statement alone.
    settled_from: Position,
    /// Over all tables. Stored, since it is read after each event.
    size: BufferSize,
    changes: u64,
    definitions_changed: bool,
    pub notable: NotableRows,
    /// Those that rows have had since the last cut, each with the index of its `[[table]]`.
    pub unsure_labels: BTreeSet<(usize, ShownLabel)>,
    /// Those of any XA transaction. Its rows count only from its commit on.
    prepared_labels: BTreeSet<(usize, ShownLabel)>,
    pub parent_deletes: ParentDeletes,
    /// Each with the index of the `[[table]]` that it may change.
    pub watched: Vec<(usize, WatchedTable)>,
    /// Their columns, by the log's table id.
    watched_maps: BTreeMap<u64, (TableName, Vec<StorageType>)>,
    /// The `[[table]]`s that are left out.
    pub parked: Vec<usize>,
    pub skipped: SkippedRows,
}

impl TableMapping {
    pub fn new(targets: Vec<TargetTable>, sources: Vec<SourceTable>) -> Self {
        Self {
            targets,
            settled_from: sources.iter().map(|table| table.since).max().unwrap_or_default(),
            sources: SourceTables::new(sources),
            maps: BTreeMap::new(),
            size: BufferSize::default(),
            changes: 0,
            definitions_changed: false,
            notable: NotableRows::default(),
            unsure_labels: BTreeSet::new(),
            prepared_labels: BTreeSet::new(),
            parent_deletes: ParentDeletes::default(),
            watched: Vec::new(),
            watched_maps: BTreeMap::new(),
            parked: Vec::new(),
            skipped: SkippedRows::default(),
        }
    }

    pub fn targets(&self) -> &[TargetTable] {
        &self.targets
    }

    pub fn sources(&self) -> &SourceTables {
        &self.sources
    }

    pub fn sources_mut(&mut self) -> &mut SourceTables {
        &mut self.sources
    }

    pub fn have_definitions_changed(&mut self) -> bool {
        std::mem::take(&mut self.definitions_changed)
    }

    /// The changes read since the last call; an update is one change.
    pub fn take_changes(&mut self) -> u64 {
        std::mem::take(&mut self.changes)
    }

    pub fn size(&self) -> BufferSize {
        // An archived parent is no row here, and its delete must still fill the batch.
        BufferSize { rows: self.size.rows + self.parent_deletes.count(), ..self.size }
    }

    /// Call it before `cut`.
    pub fn take_delete_times(&mut self, to: Position) -> DeleteTimes {
        DeleteTimes(self.targets.iter_mut().flat_map(|table| table.buffer.take_delete_times(to)).collect())
    }

    /// Takes the rows up to a position, by table and partition.
    pub fn cut(&mut self, to: Position) -> Vec<Vec<PartitionBuffer>> {
        let parts = self.targets.iter_mut().map(|table| table.buffer.cut_to(to, &mut self.notable)).collect();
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
    pub fn add_taken(&mut self, taken: Vec<RowBuffer>, place: LogPlace, floor: Position) {
        let mut number = 0;
        self.unsure_labels.extend(self.prepared_labels.iter().cloned());
        for (target, (table, mut rows)) in self.targets.iter_mut().zip(taken).enumerate() {
            if self.sources.is_in_snapshot(target, place.position())
                && !self.sources.with_early_changes.contains(&target)
            {
                self.skipped.add_prepared(target, &rows);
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
        self.watched_maps.clear();
        self.skipped.tables.clear();
        self.parent_deletes.of_statement = StatementDeletes::default();
    }

    /// Limits the number of remembered table maps: servers give tables new ids now and then. Do not call it within a
    /// statement.
    pub fn limit_table_maps(&mut self) {
        if self.maps.len() > MAX_TABLE_MAPS {
            self.clear_table_maps();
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
        let mut first = Ok(());
        // All of them, so that it is known which tables are gone.
        for change in definition::changes(statement) {
            self.note_skipped_statement(statement, &change, at);
            let watched = self.check_watchers(at, |watched| watched.is_outdated_by(&change, self.sources.case));
            let captured: Vec<&CapturedTable> = self.targets.iter().map(|target| &target.captured).collect();
            first = first.and(self.sources.apply(change, &captured, at).map_err(|it| self.read_again(it))).and(watched);
            self.clear_table_maps();
            self.definitions_changed |= first.is_ok();
        }
        first
    }

    fn note_skipped_statement(&mut self, statement: &LoggedStatement, change: &TableChange, at: Position) {
        let TableChange::LoggedAsText { databases, .. } = change else { return };
        let purged = definition::purged_table(statement);
        for target in self.sources.skipping_in(databases, purged.as_ref(), at) {
            self.skipped.add_unseen(target);
        }
    }

    /// Of a rows event that cannot be read.
    fn note_skipped_event(&mut self, table_id: u64, at: Position) {
        let mapped = self.maps.get(&table_id).and_then(|(_, mapped)| Some(mapped.as_ref()?.target));
        let target = mapped.or_else(|| Some(self.skipped.tables.get(&table_id)?.target));
        if let Some(target) = target.filter(|target| self.sources.is_in_snapshot(*target, at)) {
            self.skipped.add_unseen(target);
        }
    }

    /// Notes a table that the log has rows of. `types`: empty if one is unknown.
    fn note_table(
        &mut self,
        id: u64,
        name: TableName,
        types: &[StorageType],
        at: Position,
    ) -> Result<(), BlockingError> {
        let case = self.sources.case;
        self.watched_maps.remove(&id);
        if self.watched.iter().any(|(_, watched)| watched.name.is(&name, case)) {
            self.watched_maps.insert(id, (name.clone(), types.to_vec()));
        }
        let Some(target) = self.targets.iter().position(|target| target.captured.has(&name, case)) else {
            return Ok(());
        };
        if self.parked.contains(&target)
            || self.sources.is_in_snapshot(target, at)
            || self.sources.captured(&name, at).is_some()
        {
            return Ok(());
        }
        let reason = format!("the log has rows of {name}, which was not read; the user needs select on it");
        self.sources.undefined.insert(name);
        Err(self.read_again(RowsChanged { targets: vec![target], reason }))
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
    pub fn check_loss(&mut self, at: Position, reason: &str) -> Result<(), BlockingError> {
        let (read_later, targets): (Vec<usize>, Vec<usize>) =
            (0..self.targets.len()).partition(|target| self.sources.is_in_snapshot(*target, at));
        read_later.into_iter().for_each(|target| self.skipped.add_unseen(target));
        let reason = reason.to_owned();
        if targets.is_empty() { Ok(()) } else { Err(self.read_again(RowsChanged { targets, reason })) }
    }

    /// Does the error ask for tables to be read again that were read after this place?
    pub fn is_outdated(&self, error: &BlockingError, at: Position) -> bool {
        let BlockingErrorKind::Refresh { tables } = &error.kind else { return false };
        let is_meant = |target: &usize| tables.contains(&self.targets[*target].captured.table.name);
        (0..self.targets.len()).filter(is_meant).all(|target| self.sources.is_in_snapshot(target, at))
    }

    /// A committed transaction has rows that could not be read, of tables that were read again since.
    pub fn note_outdated(&mut self, error: &BlockingError) {
        let BlockingErrorKind::Refresh { tables } = &error.kind else { return };
        let is_meant = |target: &usize| tables.contains(&self.targets[*target].captured.table.name);
        (0..self.targets.len()).filter(is_meant).for_each(|target| self.skipped.add_unseen(target));
    }

    /// Reads a table map event that starts at `at`. Whether rows of an XA transaction are in a snapshot is known at its commit.
    pub fn add_table_map(&mut self, body: &[u8], at: Position, is_xa: bool) -> Result<(), BlockingError> {
        let id = table_map::table_id(body).map_err(|short| damaged(kind::TABLE_MAP, short))?;
        if self.maps.get(&id).is_some_and(|(known, _)| known == body) {
            return Ok(());
        }
        let remedy = "this version of holdfast cannot read the table map";
        let map = table_map::table_map(body);
        match &map {
            Ok(map) => self.note_table(id, TableName::new(&map.database, &map.table), &map.columns, at)?,
            Err(TableMapError::Type { database, table, .. }) => {
                self.note_table(id, TableName::new(database, table), &[], at)?
            }
            Err(_) => {}
        }
        let captured = |name: &TableName| self.sources.captured(name, if is_xa { Position::LAST } else { at });
        let mapped = match &map {
            Ok(map) => {
                let name = TableName::new(map.database.clone(), map.table.clone());
                match captured(&name) {
                    None => None,
                    Some((target, mapping)) => match mapping.layout(map) {
                        Ok(layout) => Some(MappedTable {
                            labels: UnsureLabels::new(&name, &mapping),
                            name,
                            target,
                            mapping,
                            layout,
                        }),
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
        match map.ok().filter(|_| mapped.is_none()).and_then(|map| self.skipped_table(&map, at)) {
            Some(table) => self.skipped.tables.insert(id, table),
            None => self.skipped.tables.remove(&id),
        };
        // No table map equals an empty one.
        let known = if at < self.settled_from { Vec::new() } else { body.to_vec() };
        self.maps.insert(id, (known, mapped));
        Ok(())
    }

    fn skipped_table(&self, map: &TableMap, at: Position) -> Option<SkippedTable> {
        let name = TableName::new(&map.database, &map.table);
        let is_of = |target: &usize| self.targets[*target].captured.has(&name, self.sources.case);
        let target =
            self.skipped.targets.iter().copied().find(|it| is_of(it) && self.sources.is_in_snapshot(*it, at))?;
        let mapping = self.sources.captured(&name, Position::LAST).map(|(_, mapping)| mapping);
        let columns = mapping.and_then(|mapping| Some(SkippedColumns { layout: mapping.layout(map).ok()?, mapping }));
        Some(SkippedTable { target, columns })
    }

    /// Rows have a form that cannot be read. Their table is to be read again, if it is captured.
    pub fn refuse_rows(&mut self, event: &BinlogEvent<'_>, what: &str, at: Position) -> Result<(), BlockingError> {
        let id = table_map::table_id(event.body).map_err(|short| damaged(event.kind, short))?;
        self.note_skipped_event(id, at);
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
        // An event without rows only ends a statement.
        if !rows.rows.is_empty() && !self.maps.contains_key(&rows.table_id) {
            return Err(BlockingError::unreadable(
                "rows without a table map before them",
                "this version of holdfast cannot read them",
            ));
        }
        let is_watched = !self.watched.is_empty() && unit.place.row_position(u32::MAX) > unit.floor;
        let watched = if is_watched { self.check_watched(event, Some(rows), unit.place.position()) } else { Ok(()) };
        self.skipped.add_event(action, rows, |target| &self.targets[target].buffer);
        let at = unit.place.position();
        let has_rows = self.buffer_rows((event, rows), action, unit);
        if has_rows.is_err() && action != Action::Delete {
            self.note_skipped_event(rows.table_id, at);
        }
        // Also after an error: in an XA transaction, reading goes on.
        if event::ends_statement(event.body) && !self.parent_deletes.links.is_empty() {
            self.parent_deletes.of_statement = StatementDeletes::default();
        }
        both(has_rows, watched)
    }

    /// Fails if the event may change captured rows through a foreign key. `rows`: `None` if they cannot be decoded.
    pub fn check_watched(
        &self,
        event: &BinlogEvent<'_>,
        rows: Option<RowsHeader<'_>>,
        at: Position,
    ) -> Result<(), BlockingError> {
        let found = table_map::table_id(event.body).ok().and_then(|id| self.watched_maps.get(&id));
        let Some((name, types)) = found.filter(|_| event::checks_foreign_keys(event.body)) else { return Ok(()) };
        let (action, rows) = (event::action(event.kind), rows.map(|rows| (&types[..], rows)));
        self.check_watchers(at, |watched| {
            watched.name.is(name, self.sources.case) && watched.is_changed_by(action, rows)
        })
    }

    fn check_watchers(&self, at: Position, is_meant: impl Fn(&WatchedTable) -> bool) -> Result<(), BlockingError> {
        let meant =
            self.watched.iter().filter(|(target, it)| is_meant(it) && !self.sources.is_in_snapshot(*target, at));
        let Some((_, first)) = meant.clone().next() else { return Ok(()) };
        let reason = format!("a change of {} may cascade through a foreign key, which is not logged", first.name);
        Err(self.read_again(RowsChanged { targets: meant.map(|(target, _)| *target).collect(), reason }))
    }

    fn buffer_rows(
        &mut self,
        (event, rows): (&BinlogEvent<'_>, RowsHeader<'_>),
        action: Action,
        unit: RowCounter<'_>,
    ) -> Result<bool, BlockingError> {
        let Some((_, Some(MappedTable { name, target, mapping, layout, labels }))) = self.maps.get(&rows.table_id)
        else {
            return Ok(false);
        };
        let changed = |error: RowDecodeError| {
            let reason = unreadable_event(name, self.targets[*target].buffer.table(), &error);
            self.read_again(RowsChanged { targets: vec![*target], reason })
        };
        let mut reader = RowDecoder::new(&layout.columns, &layout.indexes, rows).map_err(changed)?;
        let mut cascading = self.parent_events(*target, (event, action), unit.place.position());
        let has_heirs = self.targets.iter().any(|it| it.captured.inherits_from(&self.targets[*target].captured));
        let buffer = &mut self.targets[*target].buffer;
        let unsure = if unit.place == UNCOMMITTED { &mut self.prepared_labels } else { &mut self.unsure_labels };
        // If a row cannot be decoded, the rows before it are never cut: the event was not passed.
        let (before, mut failed, mut writer) = (buffer.size(), None, ChangeWriter::new(name, &mapping.used, has_heirs));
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
            let is_new = position > unit.floor;
            if !self.parent_deletes.links.is_empty() {
                let position = (unit.place != UNCOMMITTED).then_some(position);
                let row = LoggedRow { is_delete: action == Action::Delete, is_after, is_new, position };
                let key_at = |column| buffer.key_of(&mapping.used, cells, column);
                match self.parent_deletes.add_row((*target, &mut cascading), row, key_at) {
                    Some(true) => continue,
                    None if is_new => failed = Some(RowDecodeError::DeletedTwice),
                    _ => {}
                }
            }
            if !is_new {
                continue;
            }
            let image = match action {
                Action::Update if is_after => RowImage::After,
                Action::Update => RowImage::Before,
                Action::Delete => RowImage::Deleted { at_s: event.timestamp },
                Action::Insert => RowImage::Inserted,
            };
            labels.note_logged(*target, cells, unsure);
            writer.push((buffer, &mut self.notable), image, cells, position);
            self.changes += u64::from(action != Action::Update || is_after);
        }
        let after = buffer.size();
        self.size.rows += after.rows - before.rows;
        self.size.bytes += after.bytes - before.bytes;
        let Some(error) = failed else { return self.check_children(name, &cascading).map(|()| true) };
        let reason = unreadable_event(name, self.targets[*target].buffer.table(), &error);
        Err(self.read_again(RowsChanged { targets: vec![*target], reason }))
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

fn unreadable_event(name: &TableName, table: &Table, error: &RowDecodeError) -> String {
    match error {
        RowDecodeError::Absent(index) => {
            let column = table.columns.get(*index).map_or("", |column| &column.name);
            format!(
                "{name}: a row has no column '{column}'; set binlog_row_image=FULL for all sessions, and on MariaDB 11.8 capture \
                 no generated column"
            )
        }
        RowDecodeError::Short(_)
        | RowDecodeError::Columns { .. }
        | RowDecodeError::Cell(..)
        | RowDecodeError::DeletedTwice => {
            format!("{name}: {error}")
        }
    }
}

/// If both ask for tables to be read again, the error names all of them.
pub fn both<T>(first: Result<T, BlockingError>, second: Result<(), BlockingError>) -> Result<T, BlockingError> {
    let Err(other) = second else { return first };
    let Err(mut error) = first else { return Err(other) };
    if let (BlockingErrorKind::Refresh { tables }, BlockingErrorKind::Refresh { tables: more }) =
        (&mut error.kind, other.kind)
    {
        tables.retain(|table| !more.contains(table));
        tables.extend(more);
    }
    Err(error)
}

pub fn damaged(event_kind: u8, short: Truncated) -> BlockingError {
    BlockingError::unreadable(format!("{short} (type {event_kind})"), "the event is damaged, or of an unknown form")
}
