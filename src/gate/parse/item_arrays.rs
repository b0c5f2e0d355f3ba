//! Checks the items in a row's array, and rewrites them in their stored form. Pure.
//!
//! Invariant: an array is taken whole, or fails its row. Members that mean no column are not stored.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use holdfast_model::nested_items::ItemValue;
use holdfast_model::nesting::NestedTable;
use holdfast_model::schema::{Column, ColumnType, Table};
use serde_json::value::RawValue;

use super::cell_reader::{CellReader, ValueForms};
use super::column_builders::fixed_bytes;
use super::ndjson_rows::NdjsonRows;
use super::partitioned_rows::{AddRowError, RowCells};
use super::row_error::RowError;
use super::row_options::{Currencies, RowOptions};
use super::value::{self, ValueError};

/// These two bound what one row becomes, also if partial updates bring its texts and its items apart.
const MOST_ITEMS: usize = 10_000;
const MOST_COPIED_BYTES: usize = 4_096;

/// Reads one array column of a request.
pub struct ItemReader {
    nested: NestedTable,
    /// Of the array's column.
    name: String,
    objects: NdjsonRows,
    readers: Vec<CellReader>,
    /// The columns that some item has come without.
    lacking: BTreeSet<usize>,
    /// Items of the last row whose own time is null.
    pub untimed: u64,
}

/// A row's array in its stored form.
pub struct StoredArray {
    pub column: usize,
    pub text: String,
    /// The memory of its items as rows, without their own texts.
    pub row_bytes: usize,
}

impl ItemReader {
    pub fn new(parent: &Table, nested: &NestedTable, forms: ValueForms, currencies: &Currencies) -> Self {
        let (name, mut own) = (parent.columns[nested.array].name.clone(), Table::clone(&nested.table));
        // An item's member must not pass for a column of its parent.
        own.columns.iter_mut().enumerate().for_each(|(at, column)| column.dropped = !nested.is_own(at));
        let reader = |column: &Column| {
            let currency = currencies.get(&format!("{name}.{}", column.name));
            CellReader::new(forms, own.zone).with_currency(currency.map(String::as_str))
        };
        let readers = own.columns.iter().map(reader).collect();
        let objects = NdjsonRows::new(Arc::new(own));
        Self { nested: nested.clone(), name, objects, readers, lacking: BTreeSet::new(), untimed: 0 }
    }

    /// `None`: the row has no array.
    pub fn read(&mut self, row: &impl RowCells, options: &RowOptions) -> Result<Option<StoredArray>, AddRowError> {
        let cell = |column: usize| {
            let cell = row.cell(column).map_err(|error| AddRowError::Cell(column, error))?;
            Ok(cell.or_else(|| options.constant(column).map(Into::into)))
        };
        let mut item_bytes: usize = self.nested.table.columns.iter().map(|it| fixed_bytes(it.kind)).sum();
        for column in self.nested.copied() {
            match cell(column)?.map_or(0, |cell| cell.len()) {
                bytes @ ..=MOST_COPIED_BYTES => item_bytes += bytes,
                _ => return Err(AddRowError::Cell(column, ValueError::TooLongToInherit(MOST_COPIED_BYTES))),
            }
        }
        self.untimed = 0;
        let column = self.nested.array;
        let Some(array) = cell(column)? else { return Ok(None) };
        let items: Vec<&RawValue> =
            serde_json::from_slice(&array).map_err(|_| AddRowError::Cell(column, ValueError::NotArray))?;
        if items.len() > MOST_ITEMS {
            return Err(AddRowError::Cell(column, ValueError::TooManyItems(MOST_ITEMS)));
        }
        let text = self.rewrite(&items).map_err(|(index, mut error)| {
            let member = error.column.take().map(|name| format!(".{name}")).unwrap_or_default();
            AddRowError::Item(Box::new(error.in_column(&format!("{}.{index}{member}", self.name))))
        })?;
        Ok(Some(StoredArray { column, text, row_bytes: items.len() * item_bytes }))
    }

    /// The strings in an array's items, with the types of their columns. What is not valid is left for `read` to report.
    pub fn strings(&self, array: &str) -> Vec<(ColumnType, String)> {
        let items: Vec<&RawValue> = serde_json::from_str(array).unwrap_or_default();
        let items = items.into_iter().filter_map(|item| self.objects.item(item).ok());
        items.flat_map(|item| Vec::from_iter(item.strings())).collect()
    }

    /// An error has the index of its item.
    fn rewrite(&mut self, items: &[&RawValue]) -> Result<String, (usize, RowError)> {
        let (table, mut text, mut keys) = (self.nested.table.clone(), String::from("["), HashMap::new());
        for (index, item) in items.iter().enumerate() {
            let mut values = self.values(item).map_err(|error| (index, error))?;
            self.untimed += u64::from(self.nested.is_own(table.time) && values[table.time].is_none());
            text.extend((index > 0).then_some(','));
            self.nested.write_item(&values, &mut text);
            let key: Vec<_> = table.key.iter().map(|column| values[*column].take()).collect();
            if let Some(first) = keys.insert(key, index).filter(|_| !table.key.is_empty()) {
                let message = format!(
                    "it has the key of item {first}; send it once. If they are different things, '{}' needs another `key`, or key = []",
                    table.present_name
                );
                return Err((index, RowError::new(0, message).showing(item.get().as_bytes())));
            }
        }
        Ok(text + "]")
    }

    /// For each column, its own value as JSON.
    fn values(&mut self, item: &RawValue) -> Result<Vec<Option<String>>, RowError> {
        let item = self.objects.item(item)?;
        let mut values = vec![None; self.readers.len()];
        for (at, column) in self.nested.table.columns.iter().enumerate().filter(|(at, _)| self.nested.is_own(*at)) {
            let value = item.cell(at).and_then(|cell| stored_value(&mut self.readers[at], column, cell.as_deref()));
            values[at] = value.map_err(|error| self.objects.rejected(&item, AddRowError::Cell(at, error)))?;
            self.lacking.extend(item.lacks(at).then_some(at));
        }
        Ok(values)
    }

    fn path(&self, member: &str) -> String {
        format!("{}.{member}", self.name)
    }

    pub fn lacking(&self) -> impl Iterator<Item = String> {
        self.lacking.iter().map(|at| self.path(&self.nested.table.columns[*at].name))
    }

    pub fn ignored(&self) -> impl Iterator<Item = String> {
        self.objects.ignored().into_iter().map(|name| self.path(&name))
    }

    pub fn currencies(&self) -> impl Iterator<Item = (String, String)> {
        let columns = self.nested.table.columns.iter().zip(&self.readers);
        columns.filter_map(|(column, reader)| Some((self.path(&column.name), reader.currency()?.to_owned())))
    }
}

fn stored_value(reader: &mut CellReader, column: &Column, cell: Option<&[u8]>) -> Result<Option<String>, ValueError> {
    let null = if column.nullable { Ok(None) } else { Err(ValueError::Null) };
    let Some(cell) = cell else { return null };
    let value = match column.kind {
        ColumnType::Int => reader.int(cell)?.map(ItemValue::Int),
        ColumnType::Decimal { precision, scale } => {
            reader.decimal(cell, precision, scale)?.map(|digits| ItemValue::Decimal { digits, precision, scale })
        }
        ColumnType::Double => reader.double(cell)?.map(ItemValue::Double),
        ColumnType::Text => Some(ItemValue::Text(value::text(CellReader::text(cell, !column.nullable)?)?)),
        ColumnType::Bool => reader.boolean(cell)?.map(ItemValue::Bool),
        ColumnType::Timestamp => reader.timestamp(cell)?.map(ItemValue::Timestamp),
        ColumnType::Date => reader.date(cell)?.map(ItemValue::Date),
    };
    value.map_or(null, |value| Ok(Some(value.to_json())))
}
