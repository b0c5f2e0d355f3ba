//! The SQL table of a metric table: its columns, keys and statements.
//!
//! | column | content |
//! |---|---|
//! | `window_start`, the partition key, other groups, the selected names | the same as in queries of holdfast |
//! | `holdfast_partition`, `holdfast_day` | the row's partition, and its day in the cluster's time zone |
//! | `holdfast_key` | only for text keys: the key's bytes, because a collation may treat different texts as equal |
//! | `holdfast_row` | xxh3 hash of window and groups, which covers nulls and texts of any length |
//! | `holdfast_definition` | the `MetricTableId`: rows of an older definition are never read as new ones |
//! | `holdfast_epoch`, `holdfast_number` | the emission that wrote the row; a block's version is the newest one among its rows |
//! | `holdfast_exact` | the whole row, encoded by `encode_rows`, if the plain columns cannot hold it exactly |
//!
//! Invariant: the primary key is unique for each group and window of a partition. Collisions in `holdfast_row` are
//! found before writing, and resolved by another hash.

use std::num::NonZeroU32;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, UInt64Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use holdfast_model::block::{BlockKey, MetricTableId, StoredBlock};
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Key, KeyValue, PartitionId, Tip};
use holdfast_model::metric::{MetricTable, WINDOW_START};
use holdfast_model::patch::{BlockPatch, NetChanges};
use holdfast_model::rows::{Compression, decode_rows, encode_rows};
use mysql_async::Value;
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::mysql_value::{SqlType, write_bytes, write_int, write_text, write_timestamp};
use super::mysql_written::RowFingerprint;
use crate::mysql_pool::MysqlError;

/// The prefix of holdfast's own columns.
pub const OWN_PREFIX: &str = "holdfast_";
/// The longest name that the servers allow.
const MAX_NAME_CHARS: usize = 64;
/// The length of key columns for bytes of any length.
pub const KEY_BYTES: usize = 255;

/// A column of an SQL table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlColumn {
    pub name: String,
    /// The type as in `information_schema`, without display widths.
    pub kind: String,
    pub nullable: bool,
    pub comment: String,
}

#[derive(Debug)]
pub struct SqlTable {
    pub id: MetricTableId,
    pub name: String,
    pub comment: String,
    /// All columns, the metric's own first.
    pub columns: Vec<SqlColumn>,
    pub primary_key: Vec<String>,
    definition: Arc<MetricTable>,
    kinds: Vec<SqlType>,
    /// The columns 1 to here are groups, the partition key first.
    groups_end: usize,
    key_column: String,
    insert_head: String,
    insert_tail: String,
    select: String,
}

/// Quotes a name for SQL.
pub fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A value for a key column: the bytes themselves, or their beginning and a hash if they are too long.
pub fn key_bytes(bytes: &[u8]) -> Vec<u8> {
    if bytes.len() < KEY_BYTES {
        return bytes.to_owned();
    }
    // Exactly the full length, which unshortened values never have.
    let mut cut = bytes[..KEY_BYTES - 32].to_owned();
    cut.extend_from_slice(&Sha256::digest(bytes));
    cut
}

/// The SQL tables of all definitions.
pub fn tables(catalog: &Catalog) -> Result<Vec<SqlTable>, MysqlError> {
    catalog.metric_tables().iter().map(|table| SqlTable::new(table, catalog.calendar().name())).collect()
}

impl SqlTable {
    pub fn new(definition: &Arc<MetricTable>, zone: &str) -> Result<Self, MysqlError> {
        let metric = &definition.metric;
        let fields = definition.schema.fields();
        let kinds: Vec<SqlType> = (fields.iter())
            .map(|field| {
                SqlType::of(field.data_type()).ok_or_else(|| {
                    let found = format!("table {}: column {} is {}", definition.name, field.name(), field.data_type());
                    MysqlError::unsuitable(found, "the serving database has no type for it; select something else")
                })
            })
            .collect::<Result<_, _>>()?;
        let groups_end = 1 + metric.group.len();
        let source = &metric.table.name;
        let described = |index: usize| match index {
            0 if metric.zone_by.is_some() => format!("start of the {} by each row's own clocks", definition.window),
            0 => format!("start of the {}, UTC; they begin at local boundaries in {zone}", definition.window),
            1 => format!("column {} of {source}; every row has one", fields[1].name()),
            _ if index < groups_end => format!("column {} of {source}", fields[index].name()),
            _ => {
                let aggregate = &metric.aggregates[index - groups_end];
                let over = if aggregate.argument.is_some() { "values" } else { "rows" };
                format!("{} of {over} of {source}", aggregate.function.as_str())
            }
        };
        let mut columns: Vec<SqlColumn> = (fields.iter().enumerate())
            .map(|(index, field)| SqlColumn {
                name: field.name().clone(),
                kind: kinds[index].sql(),
                // Nullable, so that rows can still be written after the column has been removed from the definition.
                nullable: index > 1,
                comment: described(index),
            })
            .collect();
        let is_text = kinds[1] == SqlType::Text;
        columns.extend(own_columns(is_text));
        let key_column = if is_text { "holdfast_key".to_owned() } else { fields[1].name().clone() };
        let primary_key = ["holdfast_partition", "holdfast_day", &key_column, "holdfast_row"].map(str::to_owned).into();
        let comment =
            format!("holdfast: metric {} by {} of {source}; written by holdfast only", metric.name, definition.window);
        let mut table = Self {
            id: definition.id,
            name: definition.name.to_string(),
            comment,
            columns,
            primary_key,
            definition: definition.clone(),
            kinds,
            groups_end,
            key_column: quoted(&key_column),
            insert_head: String::new(),
            insert_tail: String::new(),
            select: String::new(),
        };
        table.check_names()?;
        table.build_statements();
        Ok(table)
    }

    fn check_names(&self) -> Result<(), MysqlError> {
        let own = |column: &&SqlColumn| {
            column.name.len() >= OWN_PREFIX.len() && column.name[..OWN_PREFIX.len()].eq_ignore_ascii_case(OWN_PREFIX)
        };
        let taken = self.columns[..self.kinds.len()].iter().find(own);
        if let Some(column) = taken {
            let found = format!("table {}: column '{}' begins like holdfast's own columns", self.name, column.name);
            return Err(MysqlError::unsuitable(found, "rename it"));
        }
        let long = std::iter::once(&self.name).chain(self.columns.iter().map(|column| &column.name));
        match long.into_iter().find(|name| name.len() > MAX_NAME_CHARS) {
            Some(name) => Err(MysqlError::unsuitable(
                format!("the name '{name}' is longer than {MAX_NAME_CHARS} characters"),
                "shorten it: the serving database allows no longer names",
            )),
            None => Ok(()),
        }
    }

    fn build_statements(&mut self) {
        let names: Vec<String> = self.columns.iter().map(|column| quoted(&column.name)).collect();
        self.insert_head = format!("insert into {} ({}) values ", quoted(&self.name), names.join(","));
        let in_key = |name: &&String| !self.primary_key.iter().any(|key| quoted(key) == **name);
        let sets: Vec<String> = names.iter().filter(in_key).map(|name| format!("{name}=values({name})")).collect();
        self.insert_tail = format!(" on duplicate key update {}", sets.join(","));
        // Qualify the names: a metric's column may have the same name as one of `holdfast_place`.
        let shown: Vec<String> = names[..self.kinds.len()].iter().map(|name| format!("m.{name}")).collect();
        let shown = shown.join(",");
        // One statement sees a consistent state of both tables, and costs one round trip. It repeats the record in each
        // row, which is still cheaper than a union: servers store a union's result before they send it.
        self.select = format!(
            "select p.kept_from,p.record,m.holdfast_day,m.holdfast_epoch,m.holdfast_number,m.holdfast_exact,{shown} from \
             holdfast_place p left join {} m on m.holdfast_definition={} and m.holdfast_partition=? and \
             m.holdfast_day between ? and ?",
            quoted(&self.name),
            self.id.0
        );
    }

    pub fn insert_head(&self) -> &str {
        &self.insert_head
    }

    pub fn insert_tail(&self) -> &str {
        &self.insert_tail
    }

    /// The statement that reads a partition's record and rows, for all keys or for this many. Without rows it returns
    /// the record alone. Parameters: the partition, the first and the last day, the keys as `key_value` returns them,
    /// and the partition again.
    pub fn select(&self, keys: Option<usize>) -> String {
        let keys = keys.map(|keys| format!(" and m.{} in (?{})", self.key_column, ",?".repeat(keys.saturating_sub(1))));
        format!("{}{} where p.holdfast_partition=?", self.select, keys.unwrap_or_default())
    }

    pub fn delete_head(&self) -> String {
        format!("delete from {} where ", quoted(&self.name))
    }

    pub fn definition(&self) -> &MetricTable {
        &self.definition
    }

    /// The types of the metric's columns.
    pub fn kinds(&self) -> &[SqlType] {
        &self.kinds
    }

    /// The indexes of the group columns.
    pub fn groups(&self) -> std::ops::Range<usize> {
        1..self.groups_end
    }

    /// `(key = … and holdfast_row in (…))`.
    pub fn write_rows(&self, out: &mut Vec<u8>, key: &Key, numbers: &[u64]) {
        out.push(b'(');
        out.extend_from_slice(self.key_column.as_bytes());
        out.push(b'=');
        self.write_key(out, key);
        out.extend_from_slice(b" and holdfast_row in (");
        for (index, number) in numbers.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write_int(out, *number);
        }
        out.extend_from_slice(b"))");
    }

    /// ` and key in (…)`.
    pub fn write_keys<'a>(&self, out: &mut Vec<u8>, keys: impl Iterator<Item = &'a Key>) {
        out.extend_from_slice(b" and ");
        out.extend_from_slice(self.key_column.as_bytes());
        out.extend_from_slice(b" in (");
        for (index, key) in keys.enumerate() {
            if index > 0 {
                out.push(b',');
            }
            self.write_key(out, key);
        }
        out.push(b')');
    }

    /// Writes the key as in the primary key. A key of the wrong type becomes null, which matches no row.
    fn write_key(&self, out: &mut Vec<u8>, key: &Key) {
        match (key.value(), self.kinds[1]) {
            (KeyValue::Int(value), SqlType::Int) => write_int(out, value),
            (KeyValue::Text(value), SqlType::Text) => write_bytes(out, &key_bytes(value.as_bytes())),
            _ => out.extend_from_slice(b"null"),
        }
    }

    /// The key as a statement's parameter, as in the primary key.
    pub fn key_value(&self, key: &Key) -> Value {
        match (key.value(), self.kinds[1]) {
            (KeyValue::Int(value), SqlType::Int) => Value::Int(value),
            (KeyValue::Text(value), SqlType::Text) => Value::Bytes(key_bytes(value.as_bytes())),
            _ => Value::NULL,
        }
    }

    /// Decodes a block's rows for this table.
    pub fn decode(&self, key: &BlockKey, block: &StoredBlock) -> Result<BlockRows<'_>, CodecError> {
        self.numbered(key, block.version, decode_rows(&self.definition.schema, &block.rows)?)
    }

    /// The same for a patch. Also gives whether each row is deleted.
    pub fn decode_patch(&self, key: &BlockKey, patch: &BlockPatch) -> Result<(BlockRows<'_>, Vec<bool>), CodecError> {
        let NetChanges { rows, latest } = NetChanges::of(&self.definition.schema, std::slice::from_ref(patch))?;
        let places = UInt64Array::from_iter_values(latest.iter().map(|(row, _)| *row as u64));
        let rows = take_record_batch(&rows, &places).map_err(|error| CodecError::malformed("patch", error))?;
        Ok((self.numbered(key, patch.version, rows)?, latest.into_iter().map(|(_, is_deleted)| is_deleted).collect()))
    }

    /// The same for rows that are decoded.
    pub fn numbered(&self, key: &BlockKey, version: Tip, rows: RecordBatch) -> Result<BlockRows<'_>, CodecError> {
        let foreign = match key.key.value() {
            KeyValue::Int(value) if self.kinds[1] == SqlType::Int => {
                rows.column(1).as_primitive::<Int64Type>().values().iter().any(|found| *found != value)
            }
            KeyValue::Text(value) if self.kinds[1] == SqlType::Text => {
                rows.column(1).as_string::<i32>().iter().any(|found| found != Some(value))
            }
            _ => true,
        };
        if foreign {
            return Err(CodecError::malformed("block", "its rows are of another partition key"));
        }
        let (numbers, has_first_seed) = self.row_numbers(&rows);
        Ok(BlockRows { table: self, key: key.clone(), version, rows, numbers, has_first_seed })
    }

    /// A unique number for each row, and whether the first seed gave them.
    fn row_numbers(&self, rows: &RecordBatch) -> (Vec<u64>, bool) {
        let starts = rows.column(0).as_primitive::<TimestampMicrosecondType>().values();
        let (mut bytes, mut ends) = (Vec::new(), Vec::with_capacity(rows.num_rows()));
        for (row, start) in starts.iter().enumerate() {
            bytes.extend(start.to_le_bytes());
            for column in self.groups().skip(1) {
                self.kinds[column].write_identity(&mut bytes, rows.column(column), row);
            }
            ends.push(bytes.len());
        }
        let begins = std::iter::once(&0).chain(&ends);
        let identities: Vec<&[u8]> = begins.zip(&ends).map(|(begin, end)| &bytes[*begin..*end]).collect();
        unique_hashes(&identities, xxh3_64_with_seed)
    }
}

/// Hashes without collisions: uses the first seed that gives none. The seed is not stored. If a block's rows get other
/// numbers, they are written again, and the old ones are deleted.
fn unique_hashes(identities: &[&[u8]], hash: impl Fn(&[u8], u64) -> u64) -> (Vec<u64>, bool) {
    // If that many seeds fail, two identities are equal, and the rows are numbered by position.
    const SEEDS: u64 = 16;
    for seed in 0..SEEDS {
        let hashes: Vec<u64> = identities.iter().map(|identity| hash(identity, seed)).collect();
        let mut sorted = hashes.clone();
        sorted.sort_unstable();
        if sorted.windows(2).all(|pair| pair[0] != pair[1]) {
            return (hashes, seed == 0);
        }
    }
    ((0..identities.len() as u64).collect(), false)
}

/// A block's rows, ready to be written as SQL.
pub struct BlockRows<'a> {
    table: &'a SqlTable,
    key: BlockKey,
    version: Tip,
    rows: RecordBatch,
    numbers: Vec<u64>,
    has_first_seed: bool,
}

impl BlockRows<'_> {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Fingerprints of the rows, to find out which ones have changed.
    pub fn fingerprints(&self) -> Vec<RowFingerprint> {
        let mut values = Vec::new();
        let mark = |(row, number): (usize, &u64)| {
            values.clear();
            let mut hash_with = |columns: std::ops::Range<usize>| {
                columns.for_each(|at| self.table.kinds[at].write_identity(&mut values, self.rows.column(at), row));
                xxh3_128(&values)
            };
            let identity =
                NonZeroU32::new(hash_with(0..self.table.groups_end) as u32 | 1).filter(|_| self.has_first_seed);
            let digest = hash_with(self.table.groups_end..self.table.kinds.len());
            RowFingerprint { number: *number, identity, digest: [0, 32, 64].map(|shift| (digest >> shift) as u32) }
        };
        self.numbers.iter().enumerate().map(mark).collect()
    }

    /// `(…)`, the values of one row in the order of the table's columns.
    pub fn write_row(&self, out: &mut Vec<u8>, partition: PartitionId, row: usize) {
        let table = self.table;
        out.push(b'(');
        let mut is_exact = true;
        for (index, (kind, values)) in table.kinds.iter().zip(self.rows.columns()).enumerate() {
            if index == 0 {
                is_exact &= self.write_start(out, row);
            } else {
                is_exact &= kind.write(out, values, row);
            }
            out.push(b',');
        }
        write_int(out, partition.0);
        out.push(b',');
        write_int(out, self.key.day);
        out.push(b',');
        if table.kinds[1] == SqlType::Text {
            table.write_key(out, &self.key.key);
            out.push(b',');
        }
        for number in [self.numbers[row], table.id.0, self.version.epoch, self.version.number] {
            write_int(out, number);
            out.push(b',');
        }
        match is_exact {
            true => out.extend_from_slice(b"null"),
            false => write_bytes(out, &encode_rows(&self.rows.slice(row, 1), Compression::Plain)),
        }
        out.push(b')');
    }

    /// The column cannot be null: a window in a year that the server does not support gets the nearest supported time.
    fn write_start(&self, out: &mut Vec<u8>, row: usize) -> bool {
        let start = self.rows.column(0).as_primitive::<TimestampMicrosecondType>().value(row);
        let is_exact = write_timestamp(out, start);
        if !is_exact {
            write_text(out, if start < 0 { "1000-01-01 00:00:00" } else { "9999-12-31 23:59:59" });
        }
        is_exact
    }
}

/// The columns that holdfast adds.
fn own_columns(is_text: bool) -> Vec<SqlColumn> {
    let column = |name: &str, kind: &str, nullable, comment: &str| SqlColumn {
        name: name.into(),
        kind: kind.into(),
        nullable,
        comment: comment.into(),
    };
    let mut columns = vec![
        column("holdfast_partition", "smallint unsigned", false, "partition that the row is from"),
        column("holdfast_day", "int", false, "day of the window in the cluster's time zone, as days since 1970-01-01"),
    ];
    if is_text {
        let kind = format!("varbinary({KEY_BYTES})");
        columns.push(column("holdfast_key", &kind, false, "the partition key's bytes"));
    }
    columns.extend([
        column("holdfast_row", "bigint unsigned", false, "hash of window and groups"),
        column("holdfast_definition", "bigint unsigned", false, "definition of the metric that the row was made by"),
        column("holdfast_epoch", "bigint unsigned", false, "owner that wrote the row"),
        column("holdfast_number", "bigint unsigned", false, "its emission that did"),
        column("holdfast_exact", "longblob", true, "the whole row, if a column cannot hold its value exactly"),
    ]);
    columns
}

/// The columns of the index for other programs: partition key and window.
pub fn index_columns(table: &SqlTable) -> [String; 2] {
    [quoted(&table.columns[1].name), quoted(WINDOW_START)]
}

#[cfg(test)]
#[path = "mysql_table_tests.rs"]
mod tests;
