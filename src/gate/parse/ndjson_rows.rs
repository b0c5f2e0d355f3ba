//! Parses an NDJSON body (one JSON object per line), in slices that may be cut anywhere.
//!
//! Format: a member per column, or one further in (`json_paths`); an absent member is null, and one that means no column is left out. A string is read as CSV reads
//! its field; a number is read from its digits, never through a float. `"_op"` is `insert` (or absent), `delete` (of exactly this row) or `update`,
//! with the whole old row in `"_before"`. If rows replace those with their keys, `delete` needs the key alone, and `update` needs
//! `"_before"` only where the key has changed, or changes may overtake each other. Invariant: as for CSV.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use holdfast_model::column_name::{NameFit, assign_names};
use holdfast_model::schema::{ColumnType, Table};
use memchr::memchr;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::csv_rows::{LeftOut, MOST_IGNORED, missing_column, too_large, too_long};
use super::json_paths::JsonPaths;
use super::partitioned_rows::{AddRowError, PartitionedRows, RowCells};
use super::row_error::{RowError, excerpt};
use super::value::ValueError;

/// Reads NDJSON.
#[derive(Debug)]
pub struct NdjsonRows {
    table: Arc<Table>,
    /// The start of a line whose end has not come yet.
    incomplete: Vec<u8>,
    /// The number of the next line.
    line: u64,
    names: MemberNames,
    paths: JsonPaths,
}

/// What members mean that are not named exactly as a column.
#[derive(Debug, Default)]
struct MemberNames(RefCell<HashMap<Box<str>, Option<usize>>>);

impl MemberNames {
    /// So many are remembered: names may be data, such as ids.
    const MOST: usize = 4_096;

    fn column(&self, table: &Table, name: &str) -> Result<Option<usize>, String> {
        if let Some(known) = self.0.borrow().get(name) {
            return Ok(*known);
        }
        let columns = assign_names(&table.columns, &[name]).map_err(|error| error.to_string())?;
        let column = columns.iter().position(Option::is_some);
        let mut names = self.0.borrow_mut();
        if names.len() < Self::MOST {
            names.insert(name.into(), column);
        }
        Ok(column)
    }

    /// The names that mean no column, in order.
    fn ignored(&self) -> Vec<String> {
        let names = self.0.borrow();
        let ignored = names.iter().filter(|(_, column)| column.is_none());
        let mut ignored: Vec<_> = ignored.map(|(name, _)| excerpt(name.as_bytes())).collect();
        ignored.sort();
        ignored.truncate(MOST_IGNORED);
        ignored
    }

    fn missing_column(&self) -> String {
        missing_column(self.ignored().iter().map(String::as_str))
    }
}

impl NdjsonRows {
    pub fn new(table: Arc<Table>) -> Self {
        Self { paths: JsonPaths::of(&table), table, incomplete: Vec::new(), line: 1, names: MemberNames::default() }
    }

    pub fn feed(&mut self, mut slice: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        while let Some(end) = memchr(b'\n', slice) {
            let (head, rest) = (&slice[..end], &slice[end + 1..]);
            if self.incomplete.is_empty() {
                self.row(head, partitioned)?;
            } else {
                self.buffer(head, partitioned)?;
                let line = std::mem::take(&mut self.incomplete);
                self.row(&line, partitioned)?;
            }
            self.line += 1;
            slice = rest;
        }
        self.buffer(slice, partitioned)
    }

    pub fn finish(mut self, partitioned: &mut PartitionedRows) -> Result<LeftOut, RowError> {
        let line = std::mem::take(&mut self.incomplete);
        self.row(&line, partitioned)?;
        Ok(LeftOut { columns: self.ignored(), totals: None })
    }

    /// The members so far that mean no column.
    pub(super) fn ignored(&self) -> Vec<String> {
        self.names.ignored().into_iter().filter(|name| self.paths.root(name).is_none()).collect()
    }

    /// Reads an element of an array as a row.
    pub(super) fn item<'a>(&'a self, item: &'a RawValue) -> Result<JsonRow<'a>, RowError> {
        if !item.get().starts_with('{') {
            return Err(RowError::new(self.line, "an item must be a JSON object").showing(item.get().as_bytes()));
        }
        let item = self.parse(item.get().as_bytes(), Place::Item)?;
        let message = "an item has no operation; send all items that remain";
        item.operation.map_or(Ok(item), |_| Err(RowError::new(self.line, message).in_column("_op")))
    }

    fn buffer(&mut self, bytes: &[u8], partitioned: &PartitionedRows) -> Result<(), RowError> {
        let max_bytes = partitioned.limits().row_bytes;
        if self.incomplete.len() + bytes.len() > max_bytes {
            return Err(too_long(self.line, max_bytes));
        }
        self.incomplete.extend_from_slice(bytes);
        Ok(())
    }

    fn row(&self, line: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        if line.len() > partitioned.limits().row_bytes {
            return Err(too_long(self.line, partitioned.limits().row_bytes));
        }
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let row = self.parse(line, Place::Row)?;
        let operation = self.operation(&row)?;
        if partitioned.replaces() {
            self.check_version(&row, partitioned)?;
        }
        match (operation, &row.before) {
            (Operation::Update, Some(_)) if partitioned.options().is_partial => {
                let message =
                    "a partial update has no row before; send this change with its whole row, and not as partial";
                Err(RowError::new(self.line, message).in_column("_before"))
            }
            (Operation::Update, Some(before)) if partitioned.replaces() && self.table.version.is_none() => {
                let before = self.parse(before.get().as_bytes(), Place::Before)?;
                partitioned.push_old(&before).map_err(|error| self.rejected(&before, error))?;
                partitioned.push_new(&row).map_err(|error| self.rejected(&row, error))
            }
            (Operation::Update, Some(before)) if partitioned.replaces() => {
                let before = self.parse(before.get().as_bytes(), Place::Before)?;
                self.push(partitioned, &row, 1, 1)?;
                let moved = MovedRow { before: &before, now: &row };
                partitioned.push_moved(&moved).map_err(|error| self.rejected(&before, error))
            }
            (Operation::Update, None) if partitioned.replaces() => self.push(partitioned, &row, 1, 1),
            (Operation::Update, Some(before)) => {
                let before = self.parse(before.get().as_bytes(), Place::Before)?;
                self.push(partitioned, &before, -1, 0)?;
                self.push(partitioned, &row, 1, 1)
            }
            (Operation::Update, None) => {
                let message = "an update needs the whole row before in '_before'";
                Err(RowError::new(self.line, message).in_column("_before"))
            }
            (_, Some(before)) => {
                let error = RowError::new(self.line, "only an update has a row before");
                Err(error.in_column("_before").showing(before.get().as_bytes()))
            }
            (Operation::Insert, None) => self.push(partitioned, &row, 1, 1),
            (Operation::Delete, None) => self.push(partitioned, &row, -1, 1),
        }
    }

    fn parse<'a>(&'a self, text: &'a [u8], place: Place) -> Result<JsonRow<'a>, RowError> {
        let seed = RowSeed { table: &self.table, names: &self.names, paths: &self.paths, place };
        let mut json = serde_json::Deserializer::from_slice(text);
        let row = seed.deserialize(&mut json).and_then(|row| json.end().map(|()| row));
        row.map_err(|error| {
            let message = error.to_string();
            let reason = message.rsplit_once(" at line ").map_or(message.as_str(), |(reason, _)| reason);
            // An error at the end of the line has no text to show.
            let at = error.column().saturating_sub(1).min(text.len());
            let shown = RowError::new(self.line, format!("{reason}, at byte {} of {}", error.column(), place.name()));
            if at < text.len() { shown.showing(&text[at..]) } else { shown }
        })
    }

    fn operation(&self, row: &JsonRow<'_>) -> Result<Operation, RowError> {
        match row.operation.map(RawValue::get) {
            None | Some("null" | "\"insert\"") => Ok(Operation::Insert),
            Some("\"delete\"") => Ok(Operation::Delete),
            Some("\"update\"") => Ok(Operation::Update),
            Some(other) => {
                let error = RowError::new(self.line, "an operation is \"insert\", \"delete\" or \"update\"");
                Err(error.in_column("_op").showing(other.as_bytes()))
            }
        }
    }

    /// A row without its version would lose against all others, and nobody would notice. It may be null.
    fn check_version(&self, row: &JsonRow<'_>, partitioned: &PartitionedRows) -> Result<(), RowError> {
        match self.table.version.filter(|at| row.lacks(*at) && partitioned.options().constant(*at).is_none()) {
            Some(version) => {
                let error = RowError::new(self.line, self.names.missing_column());
                Err(error.in_column(&self.table.columns[version].name))
            }
            None => Ok(()),
        }
    }

    fn push(
        &self,
        partitioned: &mut PartitionedRows,
        row: &JsonRow<'_>,
        weight: i64,
        changes: u64,
    ) -> Result<(), RowError> {
        partitioned.push(row, weight, changes).map_err(|error| self.rejected(row, error))
    }

    pub(super) fn rejected(&self, row: &JsonRow<'_>, error: AddRowError) -> RowError {
        match error {
            AddRowError::Cell(column, error) => {
                let prefix = if row.place == Place::Before { "_before." } else { "" };
                let name = format!("{prefix}{}", row.table.columns[column].name);
                let told = RowError::of_value(self.line, &error).in_column(&name);
                match row.values[column] {
                    Some(value) => told.showing(value.get().as_bytes()),
                    None if error == ValueError::Null => RowError { message: self.names.missing_column(), ..told },
                    None => told,
                }
            }
            AddRowError::Item(error) => RowError { line: self.line, ..*error },
            other => too_large(self.line, &other),
        }
    }
}

/// The removal of a row whose key has changed. It has the version of the row that takes its place.
struct MovedRow<'a> {
    before: &'a JsonRow<'a>,
    now: &'a JsonRow<'a>,
}

impl RowCells for MovedRow<'_> {
    fn cell(&self, column: usize) -> Result<Option<Cow<'_, [u8]>>, ValueError> {
        let is_version = self.now.table.version == Some(column);
        if is_version { self.now.cell(column) } else { self.before.cell(column) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Insert,
    Delete,
    Update,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Row,
    Before,
    Item,
}

impl Place {
    fn name(self) -> &'static str {
        match self {
            Self::Row => "the line",
            Self::Before => "'_before'",
            Self::Item => "the item",
        }
    }
}

/// The members of one object, unparsed.
pub(super) struct JsonRow<'a> {
    table: &'a Table,
    place: Place,
    /// For each column of the table.
    values: Vec<Option<&'a RawValue>>,
    operation: Option<&'a RawValue>,
    before: Option<&'a RawValue>,
}

impl JsonRow<'_> {
    /// The values that are JSON strings, with the types of their columns.
    pub(super) fn strings(&self) -> impl Iterator<Item = (ColumnType, String)> {
        let values = self.table.columns.iter().zip(&self.values);
        values.filter_map(|(column, value)| Some((column.kind, serde_json::from_str((*value)?.get()).ok()?)))
    }
}

impl RowCells for JsonRow<'_> {
    fn cell(&self, column: usize) -> Result<Option<Cow<'_, [u8]>>, ValueError> {
        let Some(raw) = self.values[column] else {
            return Ok(None);
        };
        let text = raw.get().as_bytes();
        let kind = self.table.columns[column].kind;
        let mismatch = |found, wanted| Err(ValueError::JsonType { found, wanted });
        match (text[0], kind) {
            (b'n', _) => Ok(None),
            (b'"', _) => string(raw.get()).map(Some),
            (b'{' | b'[' | b't' | b'f', _) if self.table.has_items_in(column) => Ok(Some(Cow::Borrowed(text))),
            (b'{', _) => mismatch("object", wanted(kind)),
            (b'[', _) => mismatch("array", wanted(kind)),
            (b't' | b'f', ColumnType::Bool) => Ok(Some(Cow::Borrowed(text))),
            (b't' | b'f', _) => mismatch("boolean", wanted(kind)),
            (_, ColumnType::Bool) => mismatch("number", wanted(kind)),
            (_, ColumnType::Int | ColumnType::Decimal { .. } | ColumnType::Double) => Ok(Some(unambiguous(text))),
            _ => Ok(Some(Cow::Borrowed(text))),
        }
    }

    fn lacks(&self, column: usize) -> bool {
        self.values[column].is_none()
    }

    fn says_null(&self, column: usize) -> bool {
        self.values[column].is_some_and(|value| value.get() == "null")
    }
}

/// The point of a JSON number stands before decimals, however the request's texts write numbers. With three digits behind it, it would
/// pass for a mark between thousands.
fn unambiguous(number: &[u8]) -> Cow<'_, [u8]> {
    match number.split_last_chunk::<4>() {
        Some((whole, [b'.', decimals @ ..])) if decimals.iter().all(u8::is_ascii_digit) => {
            Cow::Owned([whole, &decimals[..], &b"e-3"[..]].concat())
        }
        _ => Cow::Borrowed(number),
    }
}

fn wanted(kind: ColumnType) -> &'static str {
    match kind {
        ColumnType::Bool => "boolean",
        _ => "number or string",
    }
}

fn string(raw: &str) -> Result<Cow<'_, [u8]>, ValueError> {
    let inner = &raw[1..raw.len() - 1];
    if memchr(b'\\', inner.as_bytes()).is_none() {
        return Ok(Cow::Borrowed(inner.as_bytes()));
    }
    let text: String = serde_json::from_str(raw).map_err(|_| ValueError::JsonString)?;
    Ok(Cow::Owned(text.into_bytes()))
}

#[derive(Clone, Copy)]
struct RowSeed<'t> {
    table: &'t Table,
    names: &'t MemberNames,
    paths: &'t JsonPaths,
    place: Place,
}

impl<'de: 't, 't> DeserializeSeed<'de> for RowSeed<'t> {
    type Value = JsonRow<'t>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de: 't, 't> Visitor<'de> for RowSeed<'t> {
    type Value = JsonRow<'t>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object with a member per column")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let Self { table, place, .. } = self;
        let values = vec![None; table.columns.len()];
        let mut row = JsonRow { table, place, values, operation: None, before: None };
        // An exact name wins over these, wherever it stands.
        let mut loose: Vec<(usize, &RawValue)> = Vec::new();
        let mut roots = Vec::new();
        while let Some((member, root)) = members.next_key_seed(MemberSeed(self))? {
            let value: &RawValue = members.next_value()?;
            if let Some(root) = root.filter(|_| value.get().starts_with(['{', '[', 'n'])) {
                roots.push((root, value));
                // A column of the same name may be null, but no object.
                let has_items = matches!(member, Member::Column(at) | Member::Loose(at) if table.has_items_in(at));
                if value.get() != "null" && !has_items {
                    continue;
                }
            }
            let to = match member {
                Member::Column(index) => &mut row.values[index],
                Member::Loose(index) => {
                    loose.push((index, value));
                    continue;
                }
                Member::Other => continue,
                Member::Operation => &mut row.operation,
                Member::Before if value.get() == "null" => continue,
                Member::Before => &mut row.before,
            };
            if to.replace(value).is_some() {
                return Err(A::Error::custom("a member is there twice"));
            }
        }
        let exact: Vec<bool> =
            if loose.is_empty() { Vec::new() } else { row.values.iter().map(Option::is_some).collect() };
        for (index, value) in loose.into_iter().filter(|(index, _)| !exact[*index]) {
            if row.values[index].replace(value).is_some() {
                let column = &table.columns[index].name;
                return Err(A::Error::custom(format!("two members mean the column '{column}'")));
            }
        }
        if !roots.is_empty() {
            self.paths.fill(&roots, &mut row.values);
        }
        Ok(row)
    }
}

enum Member {
    Column(usize),
    /// Named in another case or with spaces.
    Loose(usize),
    /// Means no column.
    Other,
    Operation,
    Before,
}

struct MemberSeed<'t>(RowSeed<'t>);

impl<'de, 't> DeserializeSeed<'de> for MemberSeed<'t> {
    /// With the name, if a path begins with it.
    type Value = (Member, Option<&'t str>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'t> Visitor<'_> for MemberSeed<'t> {
    type Value = (Member, Option<&'t str>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a column's name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        let RowSeed { table, names, paths, place } = self.0;
        let member = match (name, place) {
            ("_op", Place::Row | Place::Item) => Member::Operation,
            ("_before", Place::Row) => Member::Before,
            _ => match table.column(name) {
                Some(index) => Member::Column(index),
                None => match names.column(table, name).map_err(E::custom)? {
                    Some(index) if table.columns[index].fits(name) == Some(NameFit::Exact) => Member::Column(index),
                    Some(index) => Member::Loose(index),
                    None => Member::Other,
                },
            },
        };
        Ok((member, paths.root(name)))
    }
}
