//! Turns a table's rows into the entries of its index, and back. Pure.
//!
//! Values stay as the database gave them, so an old row is converted exactly as it was when it was new. A test pins their form.
//!
//! Invariant: a row's slot depends only on its primary key and its schema.

use anyhow::Result;
use bincode::{DefaultOptions, Options};
use holdfast_model::schema::Table;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinedState, RowTag};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::join::erased_owners::owner_hash;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::{UsedColumn, schema_value};
use crate::rows::row_buffer::RowBuffer;

/// The `[[table]]`'s columns that are the database's primary key.
pub type RowKey = Vec<usize>;

#[derive(Debug, Clone)]
pub struct KeptLayout {
    key: RowKey,
    /// By column. The cells of the others only keep a place.
    is_read: Vec<bool>,
}

fn write(cell: &SourceCell<'_>, bytes: &mut Vec<u8>) {
    DefaultOptions::new().serialize_into(bytes, cell).expect("plain data always serializes to memory");
}

/// 0: the row has none.
pub fn owner_of(buffer: &RowBuffer, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> u64 {
    let table = buffer.table();
    let owner = table.has_owner().then(|| buffer.key_of(used, cells, table.partition_by));
    owner.flatten().map_or(0, |key| owner_hash(key.value()))
}

impl KeptLayout {
    pub fn new(table: &Table, key: RowKey) -> Self {
        Self { key, is_read: table.columns.iter().map(|it| !it.dropped && !it.inherited && !it.is_origin()).collect() }
    }

    pub fn key(&self) -> &[usize] {
        &self.key
    }

    pub fn is_read(&self, column: usize) -> bool {
        self.is_read.get(column) == Some(&true)
    }

    /// A number keeps its order, so that new ids lie beyond the index's files.
    pub fn slot(&self, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> FamilySlot {
        let schema = schema_value(used);
        if let ([at], None) = (&self.key[..], schema)
            && let SourceCell::Int(number) = cells[*at]
        {
            return FamilySlot(number.abs_diff(i64::MIN).into());
        }
        let mut bytes = Vec::with_capacity(64);
        self.key.iter().for_each(|at| write(&cells[*at], &mut bytes));
        bytes.extend(schema.unwrap_or_default().bytes());
        FamilySlot(xxh3_128(&bytes))
    }

    pub fn encode(&self, cells: &[SourceCell<'_>]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(cells.len() * 12);
        for (cell, is_read) in cells.iter().zip(&self.is_read) {
            write(if *is_read { cell } else { &SourceCell::Null }, &mut bytes);
        }
        bytes
    }

    pub fn decode<'a>(&self, bytes: &'a [u8]) -> Result<Vec<SourceCell<'a>>> {
        let mut reader = bincode::Deserializer::from_slice(bytes, DefaultOptions::new());
        Ok(self.is_read.iter().map(|_| SourceCell::deserialize(&mut reader)).collect::<Result<_, _>>()?)
    }

    pub fn push(&self, used: &[UsedColumn], cells: &[SourceCell<'_>], owner: u64, entries: &mut EntryList) {
        let tag = RowTag { state: JoinedState::Readable, spelling: 0, owner };
        entries.push_row(self.slot(used, cells), tag, &self.encode(cells), 1);
    }
}
