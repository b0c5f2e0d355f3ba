//! Takes the logged rows of a relation to a `[[table]]`. Pure.
//!
//! Messages name columns and labels as they were then, and the catalog is newer. Names may have been swapped and swapped back in between.
//!
//! Invariant: a name is believed only from the place in the log on where it is known to mean what it means now.

use std::ops::Range;
use std::sync::Arc;

use holdfast_model::position::Position;
use holdfast_model::schema::Table;

use super::catalog::{CatalogColumn, GeneratedKind, ServerCatalog};
use super::fingerprint::TableFingerprint;
use super::layout::{TableTree, stored_type};
use super::lsn::Lsn;
use super::message::{RowVerb, SentRelation, TupleValue, WireBytes};
use super::value::PrintedForm;
use crate::binlog::column_mapping::find_columns;
use crate::compare::skipped_writes::SkippedWrites;
use crate::kept::layout::{KeptLayout, RowKey};
use crate::kept::old_rows::{ChangedTable, KeyedChange};
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::change_writer::RowImage;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::{NameCase, TableName};

const INCOMPLETE: &str = "has a change that lacks some of its values";

/// A `[[table]]` as the catalog has it now.
pub struct RouteTarget<'a> {
    pub index: usize,
    pub captured: &'a CapturedTable,
    pub has_heirs: bool,
    pub keeps_early_changes: bool,
    pub needs_skipped_writes: bool,
    pub kept_key: Option<&'a RowKey>,
    pub catalog: &'a ServerCatalog,
    pub trees: &'a [TableTree],
    pub fingerprint: &'a TableFingerprint,
}

pub struct RelationRoute {
    pub target: usize,
    pub oid: u32,
    pub name: TableName,
    /// Rows of other commits do not concern the `[[table]]`.
    pub commits: Range<Lsn>,
    keeps_early_changes: bool,
    needs_skipped_writes: bool,
    /// Found by its name alone, since the other columns may have changed. `None`: it had another name or type.
    time: Option<SentTime>,
    /// It is not known whether its changes are still those of the `[[table]]`.
    pub may_have_left: bool,
    pub has_heirs: bool,
    pub used: Vec<UsedColumn>,
    /// Rows from before cannot be read with today's catalog.
    known_from: Lsn,
    /// In the order of a row's values.
    columns: Vec<SentColumn>,
    /// If the `[[table]]`'s rows are kept.
    pub kept: Option<KeptRoute>,
}

pub struct KeptRoute {
    layout: KeptLayout,
    table: Arc<ChangedTable>,
    /// No update changes the key without saying so.
    has_key: bool,
}

struct SentColumn {
    /// Among the row's values.
    index: usize,
    /// Among the `[[table]]`'s columns.
    cell: usize,
    form: PrintedForm,
    /// Those of an enum, sorted, and from where on each is known.
    labels: Option<Vec<(Vec<u8>, Lsn)>>,
}

struct SentTime {
    /// Among the row's values.
    index: usize,
    form: PrintedForm,
    used: UsedColumn,
}

impl SentColumn {
    #[inline]
    fn knows(&self, text: &[u8], lsn: Lsn) -> bool {
        self.labels
            .as_ref()
            .is_none_or(|all| all.binary_search_by(|it| it.0[..].cmp(text)).is_ok_and(|at| all[at].1 <= lsn))
    }
}

impl RouteTarget<'_> {
    /// `None`: the relation is another table's. Former owners have `published` commits up to there.
    pub fn route(&self, oid: u32, sent: &SentRelation, published: Lsn) -> Option<RelationRoute> {
        let names = Vec::from_iter(sent.columns.iter().map(|(name, _)| name.as_str()));
        let found = find_columns(&self.captured.table, &names).ok();
        let indexes: Option<Vec<usize>> = found.and_then(|all| all.into_iter().map(|(_, index)| index).collect());
        let name = TableName::new(&sent.schema, &sent.name);
        let own_tree = self.trees.iter().find(|tree| tree.relations.binary_search(&oid).is_ok());
        // It may have gone before its last changes were read. They have the columns of its table.
        let archived = self.fingerprint.archived(oid).filter(|_| own_tree.is_none());
        let archived_at = archived.map(|partition| partition.end);
        let of_schema = || self.trees.iter().filter(|tree| tree.schema_value().is_none_or(|it| it == sent.schema));
        let partitioned = || of_schema().find(|tree| self.catalog.relations[&tree.root].kind == 'p');
        let tree = own_tree.or_else(|| archived_at.and_then(|_| partitioned().or(of_schema().next())));
        let until = match (own_tree, archived_at) {
            (Some(_), _) => Lsn::NEVER,
            (None, Some(end)) => end,
            _ if !self.captured.schemas.has(&sent.schema) => return None,
            // It has come and gone.
            _ if self.captured.has(&name, NameCase::Matters) => Lsn::NEVER,
            // A former owner may have counted it as a partition that no checkpoint has.
            _ if self.fingerprint.is_partitioned && indexes.is_some() => Lsn(published.0.saturating_add(1)),
            _ => return None,
        };
        let like = |tree: &TableTree| if archived_at.is_some() { tree.root } else { oid };
        let columns = tree.zip(indexes).and_then(|(tree, indexes)| self.columns(tree, (like(tree), sent), indexes));
        let (known_from, columns) = columns.unwrap_or((Lsn::NEVER, Vec::new()));
        let used = tree.map(|it| it.mapping.used.clone()).unwrap_or_default();
        let kept = self.kept_key.map(|key| {
            let layout = KeptLayout::new(&self.captured.table, key.clone());
            let is_sent = |cell: &usize| columns.iter().any(|it| it.cell == *cell && sent.identity.contains(&it.index));
            let has_key = key.iter().all(|cell| layout.is_read(*cell) && is_sent(cell));
            let table = ChangedTable { name: name.clone(), used: used.clone(), has_heirs: self.has_heirs };
            KeptRoute { layout, table: table.into(), has_key }
        });
        Some(RelationRoute {
            kept,
            target: self.index,
            may_have_left: archived.is_some_and(|it| it.stays_published)
                && !self.captured.has(&name, NameCase::Matters),
            name,
            oid,
            commits: self.fingerprint.changes_from(oid)..until,
            keeps_early_changes: self.keeps_early_changes,
            needs_skipped_writes: self.needs_skipped_writes,
            time: tree.or(self.trees.first()).and_then(|tree| self.time(tree, sent)),
            has_heirs: self.has_heirs,
            used,
            // The numbers of its own columns are gone with it, so only their names tell.
            known_from: if archived_at.is_some() { known_from.max(self.fingerprint.names_from()) } else { known_from },
            columns,
        })
    }

    fn time(&self, tree: &TableTree, sent: &SentRelation) -> Option<SentTime> {
        let cell = self.captured.table.time;
        let column = tree.columns(&self.catalog.relations[&tree.root]).nth(cell)?;
        let is_it = |sent: &(String, u32)| sent.0 == column.name && stored_type(sent.1) == stored_type(column.type_oid);
        let index = sent.columns.iter().position(is_it)?;
        Some(SentTime { index, form: tree.forms[cell], used: tree.mapping.used[cell].clone() })
    }

    /// `indexes`: where the messages have the names of the `[[table]]`'s columns.
    fn columns(
        &self,
        tree: &TableTree,
        (oid, sent): (u32, &SentRelation),
        indexes: Vec<usize>,
    ) -> Option<(Lsn, Vec<SentColumn>)> {
        let Self { catalog, fingerprint, .. } = self;
        let (relation, mut known_from, mut columns) =
            (&catalog.relations[&oid], fingerprint.relation_from(oid), Vec::new());
        let is_sent = |it: &&CatalogColumn| {
            it.generated == GeneratedKind::No || sent.columns.iter().any(|sent| sent.0 == it.name)
        };
        let today = Vec::from_iter(relation.columns.iter().filter(is_sent));
        let is_as_today =
            today.iter().map(|it| &it.name).take(sent.columns.len()).eq(sent.columns.iter().map(|it| &it.0));
        for (cell, (column, index)) in tree.columns(relation).zip(indexes).enumerate() {
            // If no column before it was dropped, it has always been at this index.
            let has_stayed = usize::from(column.number) == index + 1
                && today.get(index).is_some_and(|it| it.number == column.number);
            if !has_stayed && !is_as_today {
                known_from = known_from.max(fingerprint.names_from());
            }
            let is_same_type = stored_type(sent.columns[index].1) == stored_type(column.type_oid);
            let form = is_same_type.then_some(tree.forms[cell])?;
            let label = |it: &(String, String)| (it.0.clone().into_bytes(), fingerprint.label_from(it));
            let mut labels = catalog.labels(column).map(|all| Vec::from_iter(all.iter().map(label)));
            labels.iter_mut().for_each(|labels| labels.sort());
            columns.push(SentColumn { index, cell, form, labels });
        }
        columns.sort_by_key(|column| column.index);
        Some((known_from, columns))
    }
}

impl RelationRoute {
    /// The commit as of which this change is read. `None`: it does not concern the `[[table]]`, or is an early one that cannot be read.
    #[inline]
    pub fn read_as_of(&self, lsn: Lsn, images: &[RowImage], mut tuples: WireBytes<'_>) -> Option<Lsn> {
        let since = self.commits.start;
        if lsn >= since || !self.keeps_early_changes {
            return Some(lsn).filter(|lsn| self.commits.contains(lsn));
        }
        let mut cells = vec![SourceCell::Null; self.used.len()];
        images.iter().all(|image| self.read_tuple(&mut tuples, (since, *image), &mut cells).is_ok()).then_some(since)
    }

    /// Of an insert or update that is not read: must the table's reading know of it?
    pub fn is_skipped(&self, lsn: Lsn) -> bool {
        self.needs_skipped_writes && lsn < self.commits.start
    }

    /// `None`: it cannot be read.
    pub fn date(
        &self,
        verb: RowVerb,
        mut tuples: WireBytes<'_>,
        buffer: &RowBuffer,
        writes: &mut SkippedWrites,
    ) -> Option<()> {
        let time = self.time.as_ref()?;
        let mut next = |kind: u8| {
            let count = tuples.u8().filter(|found| *found == kind).and(tuples.u16())?;
            let values = (0..count).map(|_| tuples.value()).collect::<Option<Vec<_>>>()?;
            let cell = match values.get(time.index)? {
                TupleValue::Text(text) => time.form.cell(text),
                TupleValue::Null => SourceCell::Null,
                TupleValue::Unchanged => return None,
            };
            buffer.time_of(&time.used, cell).ok()
        };
        match verb {
            RowVerb::Update => writes.add_update(next(b'O')?, next(b'N')?),
            _ => writes.add_insert(next(b'N')?),
        }
        Some(())
    }

    /// The deleted row, if it is the `inserted` one. An update into another partition is logged as these two.
    pub fn moved_row<'a>(
        &self,
        table: &Table,
        (lsn, deleted): (Lsn, &'a [u8]),
        inserted: &[SourceCell<'a>],
    ) -> Option<Vec<SourceCell<'a>>> {
        let mut old = inserted.to_vec();
        self.read_tuple(&mut WireBytes(deleted), (lsn, RowImage::Before), &mut old).ok()?;
        // A primary key has to include what its table is partitioned by.
        let mut ids = table.key.clone();
        ids.retain(|at| *at != table.time && !table.columns[*at].is_origin());
        if ids.len() > 1 && table.has_owner() {
            ids.retain(|at| *at != table.partition_by);
        }
        ids.iter().all(|at| old[*at] == inserted[*at]).then_some(old)
    }

    /// After an update, `cells` has the row before it. An error says why the table has to be read again.
    #[inline]
    pub fn read_tuple<'a>(
        &self,
        tuples: &mut WireBytes<'a>,
        (lsn, image): (Lsn, RowImage),
        cells: &mut [SourceCell<'a>],
    ) -> Result<(), &'static str> {
        self.check_known(lsn)?;
        if tuples.u8() != Some(if image.weight() < 0 { b'O' } else { b'N' }) {
            return Err("has a change without its old row, since its replica identity was not full");
        }
        self.read_values(tuples, lsn, cells, |_| image == RowImage::After)
    }

    /// For a table whose rows are kept. An error says why it has to be read again.
    pub fn read_keyed<'a>(
        &self,
        kept: &KeptRoute,
        verb: RowVerb,
        mut tuples: WireBytes<'a>,
        position: Position,
        cells: &mut [SourceCell<'a>],
    ) -> Result<KeyedChange, &'static str> {
        let (KeptRoute { layout, table, has_key }, lsn) = (kept, Lsn::of(LogPlace::of(position)));
        self.check_known(lsn)?;
        if verb != RowVerb::Insert && !has_key {
            return Err("has a change without its old key, since its primary key or replica identity was another");
        }
        let mut change = KeyedChange::new(table.clone(), position);
        // All such values look alike.
        let old_slot =
            |cells: &[SourceCell<'_>]| match layout.key().iter().any(|at| cells[*at] == SourceCell::Unreadable) {
                true => Err("has a change of a row whose key cannot be read"),
                false => Ok(Some(layout.slot(&self.used, cells))),
            };
        if let Some(tag @ (b'K' | b'O')) = tuples.0.first().copied().filter(|_| verb != RowVerb::Insert) {
            tuples.u8();
            self.read_values(&mut tuples, lsn, cells, |_| false)?;
            change.old = old_slot(cells)?;
            change.logged_old = (tag == b'O').then(|| layout.encode(cells));
        }
        if verb == RowVerb::Delete {
            return change.old.map(|_| change).ok_or(INCOMPLETE);
        }
        tuples.u8().filter(|tag| *tag == b'N').ok_or(INCOMPLETE)?;
        cells.fill(SourceCell::Null);
        self.read_values(&mut tuples, lsn, cells, |cell| {
            change.unchanged.push(cell);
            // The server sends the old key if a part of it is stored out of line.
            verb == RowVerb::Update && (change.old.is_some() || !layout.key().contains(&cell))
        })?;
        if verb == RowVerb::Update && change.old.is_none() {
            change.old = old_slot(cells)?;
        }
        Ok(KeyedChange { new: Some(layout.encode(cells)), ..change })
    }

    #[inline]
    fn check_known(&self, lsn: Lsn) -> Result<(), &'static str> {
        (lsn >= self.known_from).then_some(()).ok_or("has changes from when it was another table, or had other columns")
    }

    /// `may_be_unchanged` gets the index of each cell that the server has left out.
    #[inline]
    fn read_values<'a>(
        &self,
        tuples: &mut WireBytes<'a>,
        lsn: Lsn,
        cells: &mut [SourceCell<'a>],
        mut may_be_unchanged: impl FnMut(usize) -> bool,
    ) -> Result<(), &'static str> {
        let mut columns = &self.columns[..];
        for index in 0..tuples.u16().ok_or(INCOMPLETE)? {
            let value = tuples.value().ok_or(INCOMPLETE)?;
            while let [column, rest @ ..] = columns
                && column.index == usize::from(index)
            {
                match value {
                    TupleValue::Text(text) if !column.knows(text, lsn) => {
                        return Err("has a label of an enum that may have been renamed");
                    }
                    TupleValue::Text(text) => cells[column.cell] = column.form.cell(text),
                    TupleValue::Null => cells[column.cell] = SourceCell::Null,
                    TupleValue::Unchanged if may_be_unchanged(column.cell) => {}
                    TupleValue::Unchanged => return Err(INCOMPLETE),
                }
                columns = rest;
            }
        }
        columns.is_empty().then_some(()).ok_or(INCOMPLETE)
    }
}
