//! Tables: the columns that a source's rows have, and which of them decide partition and time.
//!
//! Invariant: a `Table` that exists is consistent: its key, partition and time columns exist and have fitting types.

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, str::FromStr};

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::nesting::NestedTable;
pub use super::table_config::TableConfig;
use super::table_config::{ColumnConfig, ParentConfig};
use super::table_filter::TableFilter;
use super::table_history::TableHistory;
use super::window::UnknownZone;
use super::zone::Tz;

/// A column's type as `cluster.toml` names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ColumnType {
    /// 64-bit signed.
    Int,
    /// Exact; precision 1–28 (so that sums of 10^10 rows fit 38 digits), scale 0–precision.
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// IEEE 754; finite.
    Double,
    Text,
    Bool,
    /// Microseconds since the Unix epoch, UTC.
    Timestamp,
    Date,
}

pub(super) const KEEP_A_DAY: &str = "at least one day before today must be kept; without keep_days all are";

/// Stands in for the time column of a table that has none. It is like a dropped one: always null, and never shown.
pub const NO_TIME: &str = "_no_time";
/// In a column's `from`: it gets the name of the `[[source]]` that a row is from.
pub const SOURCE_NAME: &str = "@source";
/// Likewise: it gets the name of the schema that a row's table is in.
pub const SCHEMA_NAME: &str = "@schema";
const DROPPED: &str = " (dropped)";

/// Is this the name of a field that only keeps a column's place?
pub fn is_hidden_field(name: &str) -> bool {
    name.ends_with(DROPPED)
}

/// The largest precision of a decimal column.
pub const MAX_COLUMN_PRECISION: u8 = 28;

impl ColumnType {
    /// Does it store each value of the other type in the same way?
    pub fn holds(self, other: Self) -> bool {
        match (self, other) {
            (Self::Decimal { precision, scale }, Self::Decimal { precision: less, scale: same }) => {
                precision >= less && scale == same
            }
            _ => self == other,
        }
    }

    pub fn arrow(self) -> DataType {
        match self {
            Self::Int => DataType::Int64,
            Self::Decimal { precision, scale } => DataType::Decimal128(precision, scale as i8),
            Self::Double => DataType::Float64,
            Self::Text => DataType::Utf8,
            Self::Bool => DataType::Boolean,
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::Date => DataType::Date32,
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int => f.write_str("int"),
            Self::Decimal { precision, scale } => write!(f, "decimal({precision},{scale})"),
            Self::Double => f.write_str("double"),
            Self::Text => f.write_str("text"),
            Self::Bool => f.write_str("bool"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::Date => f.write_str("date"),
        }
    }
}

impl FromStr for ColumnType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        match text.as_str() {
            "int" => return Ok(Self::Int),
            "double" => return Ok(Self::Double),
            "text" => return Ok(Self::Text),
            "bool" => return Ok(Self::Bool),
            "timestamp" => return Ok(Self::Timestamp),
            "date" => return Ok(Self::Date),
            _ => {}
        }
        let unknown =
            || format!("unknown type '{text}'; known: int, decimal(p,s), double, text, bool, timestamp, date");
        let inner = text.strip_prefix("decimal").map(str::trim_start).ok_or_else(unknown)?;
        let inner = inner.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).ok_or_else(unknown)?;
        let (precision, scale) = inner.split_once(',').unwrap_or((inner, "0"));
        let (Ok(precision), Ok(scale)) = (precision.trim().parse::<u8>(), scale.trim().parse::<u8>()) else {
            return Err(unknown());
        };
        if !(1..=MAX_COLUMN_PRECISION).contains(&precision) {
            return Err(format!("decimal precision {precision} is not between 1 and {MAX_COLUMN_PRECISION}"));
        }
        if scale > precision {
            return Err(format!("decimal scale {scale} is larger than its precision {precision}"));
        }
        Ok(Self::Decimal { precision, scale })
    }
}

impl Serialize for ColumnType {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ColumnType {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Why a table's definition cannot be used.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[error("table '{table}': {reason}")]
pub struct SchemaError {
    pub table: String,
    /// The key of the definition that is wrong: `name`, `key`, `version`, `partition_by`, `time`, `datetime_zone`,
    /// `parent`, `where`, `keep_days` or `columns`.
    pub field: &'static str,
    /// The key below `columns`, if that is what is wrong.
    pub column: Option<String>,
    pub reason: String,
}

impl SchemaError {
    pub fn new(table: &str, field: &'static str, reason: String) -> Self {
        Self { table: table.to_owned(), field, column: None, reason }
    }

    pub fn of_column(table: &str, column: &str, reason: String) -> Self {
        Self { column: Some(column.to_owned()), ..Self::new(table, "columns", reason) }
    }
}

/// One column of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// Its first name, if it was renamed. Rows may go on bringing it under that name.
    pub was: Option<String>,
    /// Other names of it, in files and databases.
    pub from: Vec<String>,
    pub kind: ColumnType,
    /// Its first type, if it was widened. Stored values are the same in both.
    pub first_type: Option<ColumnType>,
    /// Key and partition columns never hold null.
    pub nullable: bool,
    /// Rows from before have null in it.
    pub added: bool,
    /// Nothing can name it, and new rows have null in it.
    pub dropped: bool,
    /// Its values are those of the parent's row, and `from` names a column of the parent.
    pub inherited: bool,
}

impl Column {
    fn no_time() -> Self {
        let (name, kind) = (NO_TIME.to_owned(), ColumnType::Date);
        Self {
            name,
            was: None,
            from: Vec::new(),
            first_type: None,
            kind,
            nullable: true,
            added: false,
            dropped: true,
            inherited: false,
        }
    }

    pub fn first_name(&self) -> &str {
        self.was.as_deref().unwrap_or(&self.name)
    }

    pub fn is_inherited(&self) -> bool {
        self.inherited && !self.dropped
    }

    pub fn is_source_name(&self) -> bool {
        !self.dropped && self.kind == ColumnType::Text && self.from.iter().any(|name| name == SOURCE_NAME)
    }

    pub fn is_schema_name(&self) -> bool {
        !self.dropped && !self.inherited && self.from.iter().any(|name| name == SCHEMA_NAME)
    }

    /// Its value says where a row is from, and is in no column of the database.
    pub fn is_origin(&self) -> bool {
        self.is_source_name() || self.is_schema_name()
    }

    /// All that mean it.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.was).chain(&self.from)
    }

    fn field(&self) -> Field {
        let name = if self.dropped { format!("{}{DROPPED}", self.name) } else { self.name.clone() };
        Field::new(name, self.kind.arrow(), self.nullable)
    }
}

/// The table to whose rows those of another one belong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentLink {
    pub table: String,
    /// The child's column that has the parent's key.
    pub column: usize,
    /// The parent's column in which the rows are pushed.
    pub array: Option<String>,
}

/// A checked table definition. Columns are in the order of the definition; those that were added later stand behind the others.
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    /// Its first name, by which batches, files and snapshots know it.
    pub name: Arc<str>,
    pub present_name: Arc<str>,
    pub columns: Vec<Column>,
    /// Indexes into `columns`.
    pub key: Vec<usize>,
    pub version: Option<usize>,
    /// The owner's column. Without an owner, the one that names the parent, or else one of the key.
    pub partition_by: usize,
    has_owner: bool,
    /// Without a time, the column `NO_TIME`.
    pub time: usize,
    pub parent: Option<ParentLink>,
    /// The tables whose rows come inside its own. A catalog sets them.
    pub nested: Vec<NestedTable>,
    /// Only a catalog sets it, since it goes by the cluster's calendar.
    pub filter: Option<TableFilter>,
    /// The digest of its `where` and its inheritance, or of its view. The catalog sets it.
    pub row_choice: u64,
    /// As in `TableConfig`.
    pub view_digest: Option<u64>,
    /// Likewise.
    pub is_unconfirmed: bool,
    /// The zone of times that come without one.
    pub zone: Tz,
    pub keep_days: Option<u16>,
    /// In a catalog its days are the cluster's. Senders have only the table's zone.
    pub history: TableHistory,
    /// The columns as Arrow fields, without weight and position.
    pub schema: SchemaRef,
    /// Changes whenever a body encoded before could be misread.
    pub fingerprint: u64,
    /// The same for bodies whose rows replace those with their keys; `None`: the table has no key.
    pub upsert_fingerprint: Option<u64>,
    /// Both, as they were before each of the added columns came.
    earlier: Vec<(u64, Option<u64>)>,
}

impl Table {
    /// Does the partition column say whose rows they are? Only then tokens' keys and deleted keys mean its values.
    pub fn has_owner(&self) -> bool {
        self.has_owner
    }

    pub fn is_of_view(&self) -> bool {
        self.view_digest.is_some()
    }

    pub fn inherits(&self) -> bool {
        self.columns.iter().any(Column::is_inherited)
    }

    pub fn source_column(&self) -> Option<usize> {
        self.columns.iter().position(Column::is_source_name)
    }

    pub fn schema_column(&self) -> Option<usize> {
        self.columns.iter().position(Column::is_schema_name)
    }

    /// The columns that were widened, with their types. Empty if there are none.
    pub fn widened(&self) -> String {
        self.columns
            .iter()
            .filter(|it| it.first_type.is_some())
            .map(|it| format!("{} {};", it.first_name(), it.kind))
            .collect()
    }

    /// Also changes when a column is widened.
    pub fn typed_fingerprint(&self) -> u64 {
        let widened = self.widened();
        self.fingerprint ^ if widened.is_empty() { 0 } else { xxh3_64(widened.as_bytes()) }
    }

    pub fn has_time(&self) -> bool {
        !self.columns[self.time].dropped
    }

    /// The fingerprint before any column was added. It stays, so that metrics do.
    pub fn first_fingerprint(&self) -> u64 {
        self.earlier.first().map_or(self.fingerprint, |(first, _)| *first)
    }

    /// Are rows with this fingerprint of this table, as it is now or before columns were added?
    pub fn has_rows(&self, fingerprint: u64) -> bool {
        fingerprint == self.fingerprint || self.earlier.iter().any(|(earlier, _)| *earlier == fingerprint)
    }

    /// The same for rows that replace those with their keys.
    pub fn has_upserts(&self, fingerprint: u64) -> bool {
        let fingerprint = Some(fingerprint);
        fingerprint == self.upsert_fingerprint || self.earlier.iter().any(|(_, earlier)| *earlier == fingerprint)
    }

    pub fn added_columns(&self) -> Range<usize> {
        self.columns.len() - self.earlier.len()..self.columns.len()
    }

    pub fn is_named(&self, name: &str) -> bool {
        [&self.name, &self.present_name].iter().any(|known| known.eq_ignore_ascii_case(name))
    }

    /// The columns that tell the rows of a partition apart.
    pub fn row_key(&self) -> impl Iterator<Item = usize> {
        let partition_by = Some(self.partition_by).filter(|column| !self.key.contains(column));
        self.key.iter().copied().chain(partition_by)
    }

    /// The order in which queries see the columns of rows: time and partition key first, as in every metric table. Arrays are
    /// left out: their stored text has marks, and the values of dropped columns.
    pub fn columns_of_rows(&self) -> Vec<usize> {
        let first = [self.time, self.partition_by];
        let is_other =
            |column: &usize| !first.contains(column) && !self.columns[*column].dropped && !self.has_items_in(*column);
        first.into_iter().chain((0..self.columns.len()).filter(is_other)).collect()
    }

    /// Without a `datetime_zone` the table's zone is UTC.
    pub fn new(config: &TableConfig) -> Result<Self, SchemaError> {
        let fail = |field, reason| SchemaError::new(&config.name, field, reason);
        if !is_plain_name(&config.name) || !is_plain_name(config.first_name()) {
            return Err(fail("name", "a name is letters, digits and underscores, not starting with a digit".into()));
        }
        let mut columns = read_columns(config)?;
        let first = columns.partition_point(|column| !column.added);
        if let Some(setting) = config.setting_without_time() {
            return Err(fail(
                setting,
                "it goes by the rows' time; name that column in `time`, or leave this out".into(),
            ));
        }
        if config.keep_days == Some(0) {
            return Err(fail("keep_days", KEEP_A_DAY.into()));
        }
        let zone = config.datetime_zone.as_deref().unwrap_or("UTC");
        let zone: Tz = zone.parse().map_err(|_| fail("datetime_zone", UnknownZone(zone.to_owned()).to_string()))?;
        let find = |field, name: &String| find_column(&columns, name).map_err(|reason| fail(field, reason));
        let key = config.key.iter().map(|name| find("key", name)).collect::<Result<Vec<_>, _>>()?;
        let unpartitioned =
            "without `partition_by` or `parent`, the key needs an int or text column to spread the rows by";
        let (partitioned_by, name) = config.partitioning().ok_or_else(|| fail("key", unpartitioned.into()))?;
        let partition_by = find(partitioned_by, name)?;
        let time = config.time.as_ref().map_or_else(|| Ok(first - 1), |name| find("time", name))?;
        let link =
            |it: ParentConfig| Ok(ParentLink { column: find("parent", &it.column)?, table: it.table, array: it.array });
        let parent = config.parent.clone().map(link).transpose()?;
        let version = config.version.as_ref().map(|name| find("version", name)).transpose()?;
        if let Some(column) = version {
            check_version(&columns, &key, column).map_err(|reason| fail("version", reason))?;
        }
        if !matches!(columns[partition_by].kind, ColumnType::Int | ColumnType::Text) {
            return Err(fail(partitioned_by, format!("'{name}' must be int or text")));
        }
        if !matches!(columns[time].kind, ColumnType::Timestamp | ColumnType::Date) {
            return Err(fail("time", format!("'{}' must be timestamp or date", columns[time].name)));
        }
        let history = TableHistory::new(config, columns[time].kind, zone.calendar());
        let history = history.map_err(|(field, reason)| fail(field, reason))?;
        for &index in key.iter().chain([&partition_by]) {
            columns[index].nullable = false;
        }
        let schema = Arc::new(Schema::new(columns.iter().map(Column::field).collect::<Vec<_>>()));
        let stored = config.stored();
        let form = |columns: &[Column]| fingerprints(columns, &stored, partition_by);
        let earlier = (first..columns.len()).map(|count| form(&columns[..count])).collect();
        let (fingerprint, upsert_fingerprint) = form(&columns);
        Ok(Self {
            name: config.first_name().into(),
            present_name: config.name.as_str().into(),
            columns,
            key,
            version,
            partition_by,
            has_owner: config.partition_by.is_some(),
            time,
            parent,
            nested: Vec::new(),
            filter: None,
            row_choice: 0,
            view_digest: config.view_digest,
            is_unconfirmed: config.unconfirmed,
            zone,
            keep_days: config.keep_days,
            history,
            schema,
            fingerprint,
            upsert_fingerprint,
            earlier,
        })
    }

    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name && !column.dropped)
    }
}

/// A column, another one, and a name in the first one's `from` that means the other one, too.
fn shared_name(columns: &[Column]) -> Option<(&str, &str, &str)> {
    let other = |column: &Column, name: &String| {
        let is_other = |other: &&Column| {
            !other.dropped
                && !column.dropped
                && !other.inherited
                && !column.inherited
                && other.name != column.name
                && (other.name == *name || other.from.contains(name))
        };
        columns.iter().find(is_other).map(|other| other.name.as_str())
    };
    let mut names = columns.iter().flat_map(|column| column.from.iter().map(move |name| (column, name)));
    names.find_map(|(column, name)| Some((column.name.as_str(), other(column, name)?, name.as_str())))
}

/// Letters, digits and underscores, not starting with a digit: what may name a table, column or metric.
pub fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 64
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// In their stored order: the first ones, the placeholder of a missing time, then those that were added.
fn read_columns(config: &TableConfig) -> Result<Vec<Column>, SchemaError> {
    let wrong = |column: &str, reason| SchemaError::of_column(&config.name, column, reason);
    let mut columns = Vec::with_capacity(config.columns.len());
    for (name, column) in &config.columns {
        if !is_plain_name(name) {
            let remedy = "letters, digits and underscores; another name in files goes into its 'from'";
            return Err(wrong(name, format!("'{name}' is not a name: {remedy}")));
        }
        let ColumnConfig { kind, first_type, from, was, added, dropped, inherited } =
            ColumnConfig::read(column).map_err(|reason| wrong(name, format!("column '{name}': {reason}")))?;
        if let Some(first) = first_type.filter(|first| !kind.holds(*first)) {
            return Err(wrong(name, format!("column '{name}': {kind} is no wider form of its first_type, {first}")));
        }
        if inherited && !dropped && config.parent.is_none() {
            return Err(wrong(name, format!("column '{name}' is inherited, and the table has no `parent`")));
        }
        let name = name.clone();
        columns.push(Column { name, was, from, kind, first_type, nullable: true, added, dropped, inherited });
    }
    columns.extend(config.time.is_none().then(Column::no_time));
    columns.sort_by_key(|column| column.added);
    let has_namesake = |column: &&Column| {
        let mut others = columns.iter().filter(|other| other.name != column.name);
        others.any(|other| other.names().any(|name| Some(name) == column.was.as_ref()))
    };
    if let Some(Column { name, .. }) = columns.iter().find(has_namesake) {
        return Err(wrong(
            name,
            format!("column '{name}': the name in its 'was' stays taken; no other column can have it"),
        ));
    }
    if let Some((name, other, shared)) = shared_name(&columns) {
        return Err(wrong(name, format!("column '{name}': '{shared}' in its 'from' also means '{other}'")));
    }
    Ok(columns)
}

/// A column that all rows have.
fn find_column(columns: &[Column], name: &str) -> Result<usize, String> {
    let found = columns.iter().position(|column| column.name == name);
    let found = found.ok_or_else(|| format!("no column '{name}'"))?;
    match columns[found] {
        Column { added: true, .. } => Err(format!("'{name}' was added later, so rows from before have none")),
        Column { dropped: true, .. } => Err(format!("'{name}' is needed here, and cannot be dropped")),
        _ => Ok(found),
    }
}

fn check_version(columns: &[Column], key: &[usize], column: usize) -> Result<(), String> {
    let name = &columns[column].name;
    if !matches!(columns[column].kind, ColumnType::Int | ColumnType::Timestamp) {
        return Err(format!("'{name}' must be int or timestamp"));
    }
    if key.is_empty() {
        return Err("without a key there are no upserts, so a version has no effect".into());
    }
    if key.contains(&column) {
        return Err(format!("'{name}' is part of the key, so rows with other versions have other keys"));
    }
    Ok(())
}

/// Of rows and of upserts. Stored batches carry them, so the hashed texts must never change.
fn fingerprints(columns: &[Column], stored: &TableConfig, partition_by: usize) -> (u64, Option<u64>) {
    let described: String = columns
        .iter()
        .map(|c| format!("{} {} {};", c.first_name(), c.first_type.unwrap_or(c.kind), c.nullable))
        .collect();
    let keyed = format!("{described} {:?} {:?} {:?}", stored.key, columns[partition_by].first_name(), stored.version);
    let upsert_fingerprint = (!stored.key.is_empty()).then(|| xxh3_64(keyed.as_bytes()));
    (xxh3_64(described.as_bytes()), upsert_fingerprint)
}

#[cfg(test)]
#[path = "schema_tests.rs"]
mod tests;
