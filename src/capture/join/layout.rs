//! Turns the rows of a child and its parent into entries, and entries back into columns. Pure.
//!
//! Values are in Arrow's row format, which may change with its version. A test pins it.
//!
//! Invariant: equal rows give equal entries, so a retraction cancels its row.

use std::sync::Arc;

use anyhow::{Result, ensure};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringArray, new_null_array};
use arrow::datatypes::Int64Type;
use arrow::row::{RowConverter, SortField};
use holdfast_model::id::KeyValue;
use holdfast_model::inheritance::ColumnPair;
use holdfast_model::schema::{ColumnType, Table};
use holdfast_tiers::join_index::entry::{FamilySlot, JoinedState, RowTag};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::erased_owners::{ErasedOwners, owner_hash};
use super::key_match::KeyMatch;
use super::left_join::{JoinChanges, JoinSide, LeftJoin};
use super::marked_rows::MarkedRows;
use crate::cascade::parent_deletes::ParentDelete;
use crate::rows::captured_table::CapturedTable;

/// The columns that the index has of one table.
struct SideLayout {
    side: JoinSide,
    key: Vec<usize>,
    owner: Option<usize>,
    values: Vec<usize>,
    converter: RowConverter,
}

pub struct JoinLayout {
    table: Arc<Table>,
    child: SideLayout,
    parent: SideLayout,
    /// The inherited values of a row without a parent.
    nulls: Vec<u8>,
    key_match: KeyMatch,
}

enum KeyColumn<'a> {
    Int(&'a Int64Array),
    Text(&'a StringArray),
}

impl<'a> KeyColumn<'a> {
    fn new(column: &'a ArrayRef) -> Self {
        column.as_primitive_opt::<Int64Type>().map_or_else(|| Self::Text(column.as_string()), Self::Int)
    }

    fn value(&self, row: usize) -> Option<KeyValue<'a>> {
        match self {
            Self::Int(numbers) => numbers.is_valid(row).then(|| KeyValue::Int(numbers.value(row))),
            Self::Text(texts) => texts.is_valid(row).then(|| KeyValue::Text(texts.value(row))),
        }
    }
}

/// With the key's spelling. Numbers keep their order, so that new ids lie beyond the index's files.
fn family(key: &[KeyValue<'_>], key_match: KeyMatch, folded: &mut Vec<u8>) -> (FamilySlot, u32) {
    if let [KeyValue::Int(number)] = key {
        return (FamilySlot(u128::from(number.abs_diff(i64::MIN)) << 1), 0);
    }
    let mut spelling = 0;
    folded.clear();
    for value in key {
        match value {
            KeyValue::Int(number) => folded.extend_from_slice(&number.to_le_bytes()),
            KeyValue::Text(text) => {
                spelling = xxh3_64_with_seed(text.as_bytes(), spelling);
                key_match.write_family(text, folded);
                // No text has this byte.
                folded.push(0xff);
            }
        }
    }
    (FamilySlot(xxh3_128(folded)), spelling as u32)
}

impl SideLayout {
    fn new(side: JoinSide, table: &Table, key: Vec<usize>, owner: Option<usize>, values: Vec<usize>) -> Self {
        let fields = values.iter().map(|at| SortField::new(table.columns[*at].kind.arrow())).collect();
        Self { side, key, owner, values, converter: RowConverter::new(fields).expect("all column types are flat") }
    }

    fn add(
        &self,
        MarkedRows { columns, marks }: &MarkedRows,
        key_match: KeyMatch,
        changes: &mut JoinChanges,
    ) -> Result<()> {
        let values =
            self.converter.convert_columns(&Vec::from_iter(self.values.iter().map(|at| columns[*at].clone())))?;
        let keys: Vec<_> = self.key.iter().map(|at| KeyColumn::new(&columns[*at])).collect();
        let (owners, mut key, mut folded) = (self.owner.map(|at| KeyColumn::new(&columns[at])), Vec::new(), Vec::new());
        for (row, mark) in marks.iter().enumerate().filter(|(_, mark)| mark.weight != 0) {
            key.clear();
            key.extend(keys.iter().filter_map(|column| column.value(row)));
            let (slot, spelling) =
                if key.len() < keys.len() { (FamilySlot::NO_KEY, 0) } else { family(&key, key_match, &mut folded) };
            let slot = if self.side == JoinSide::Parent { slot.parents() } else { slot.children() };
            let owner = owners.as_ref().and_then(|owners| owners.value(row)).map_or(0, owner_hash);
            let tag = RowTag { state: mark.state, spelling, owner };
            changes.entries.push_row(slot, tag, values.row(row).data(), mark.weight);
            changes.causes.push((mark.cause.position, self.side));
        }
        Ok(())
    }

    fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<impl Iterator<Item = ArrayRef>> {
        let parser = self.converter.parser();
        Ok(self.converter.convert_rows(rows.map(|row| parser.parse(row)))?.into_iter())
    }
}

impl JoinLayout {
    /// `None`: the table inherits nothing.
    pub fn new(captured: &CapturedTable) -> Option<Self> {
        let (table, parent, inheritance) = (&captured.table, &captured.parent.as_ref()?.table, captured.inheritance()?);
        let sides = |pairs: &[ColumnPair]| -> (Vec<_>, Vec<_>) { pairs.iter().map(|it| (it.child, it.parent)).unzip() };
        let ((own_key, parents_key), (_, inherited)) = (sides(&inheritance.join), sides(&inheritance.columns));
        let owner = |table: &Table| table.has_owner().then_some(table.partition_by);
        let (own_owner, parents_owner) = match inheritance.columns.iter().find(|it| Some(it.child) == owner(table)) {
            Some(pair) => (None, Some(pair.parent)),
            None => (owner(table), owner(parent)),
        };
        let own = (0..table.columns.len()).filter(|at| !table.columns[*at].is_inherited()).collect();
        let nulls: Vec<_> = inherited.iter().map(|at| new_null_array(&parent.columns[*at].kind.arrow(), 1)).collect();
        let parent = SideLayout::new(JoinSide::Parent, parent, parents_key, parents_owner, inherited);
        Some(Self {
            table: table.clone(),
            child: SideLayout::new(JoinSide::Child, table, own_key, own_owner, own),
            nulls: parent.converter.convert_columns(&nulls).expect("they have its types").row(0).data().to_vec(),
            parent,
            key_match: KeyMatch::default(),
        })
    }

    pub fn matching(self, key_match: KeyMatch) -> Self {
        Self { key_match, ..self }
    }

    pub fn key_match(&self) -> KeyMatch {
        self.key_match
    }

    pub fn has_text_key(&self) -> bool {
        self.child.key.iter().any(|at| self.table.columns[*at].kind == ColumnType::Text)
    }

    fn inherits_owner(&self) -> bool {
        self.table.has_owner() && self.child.owner.is_none()
    }

    /// Is a column of its key inherited, apart from the owner's?
    pub fn inherits_key(&self) -> bool {
        let required = self.table.columns.iter().filter(|column| column.inherited && !column.nullable);
        required.count() > usize::from(self.inherits_owner())
    }

    /// As `JoinCounts::without_owner` says.
    pub fn may_leave_rows_out(&self) -> bool {
        self.inherits_owner() || self.inherits_key() || self.table.history.archives()
    }

    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    pub fn join(&self, erased: &ErasedOwners) -> LeftJoin {
        LeftJoin::new(self.inherits_owner(), self.key_match, erased.clone())
    }

    pub fn add_parents(&self, rows: &MarkedRows, changes: &mut JoinChanges) -> Result<()> {
        self.parent.add(rows, self.key_match, changes)
    }

    pub fn add_children(&self, rows: &MarkedRows, changes: &mut JoinChanges) -> Result<()> {
        self.child.add(rows, self.key_match, changes)
    }

    pub fn add_cascade(&self, delete: &ParentDelete, changes: &mut JoinChanges) -> Result<()> {
        let key = delete.key.value();
        // Which other keys the database takes for the same is not known.
        ensure!(!matches!(key, KeyValue::Text(text) if !text.is_ascii()), "a deleted key has other letters than ASCII");
        let (slot, spelling) = family(&[key], self.key_match, &mut Vec::new());
        changes.entries.push_row(slot, RowTag { state: JoinedState::Readable, spelling, owner: 0 }, &[], -1);
        changes.causes.push((delete.position, JoinSide::Cascade));
        Ok(())
    }

    /// The table's columns. `rows`: own and inherited values; the latter are empty without a parent.
    pub fn decode<'a>(&'a self, rows: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) -> Result<Vec<ArrayRef>> {
        let mut own = self.child.decode(rows.clone().map(|(own, _)| own))?;
        let mut inherited = self.parent.decode(rows.map(|(_, it)| if it.is_empty() { &self.nulls[..] } else { it }))?;
        Ok(self
            .table
            .columns
            .iter()
            .filter_map(|it| if it.is_inherited() { inherited.next() } else { own.next() })
            .collect())
    }
}
