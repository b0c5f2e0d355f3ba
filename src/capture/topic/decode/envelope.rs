//! What each format wraps around its rows. Pure.
//!
//! Invariant: a kind of message is skipped only if it is known to change no row.

use std::borrow::Cow;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::field::FieldTypes;
use super::json::{RawJson, RawObject};
use super::source_position::SourcePosition;
use crate::rows::table_names::TableName;

/// In one message.
const MOST_CHANGES: usize = 100_000;

const NO_ROW: &str = "it lacks its row";

#[derive(Debug)]
pub enum MessageChange<'a> {
    Insert(RawObject<'a>),
    Update { old: Option<RawObject<'a>>, new: RawObject<'a> },
    Delete(RawObject<'a>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotStep {
    First,
    Middle,
    /// Or the only one.
    Last,
}

#[derive(Debug, Default)]
pub struct DecodedMessage<'a> {
    pub table: Option<TableName>,
    /// A hash of the names of its connector and its database.
    pub producer: Option<u64>,
    /// It is the row of a change whose envelope Debezium has removed.
    pub is_unwrapped: bool,
    pub changes: Vec<MessageChange<'a>>,
    pub types: Arc<FieldTypes>,
    /// The primary key's columns, if the value names them.
    pub key: Vec<Cow<'a, str>>,
    pub snapshot: Option<SnapshotStep>,
    /// When the connector made it, Unix microseconds.
    pub made_us: Option<i64>,
    /// `None` for a row of a snapshot, too.
    pub position: Option<SourcePosition>,
    /// An old row may have only the replica identity, and invented values beside it.
    pub may_invent: bool,
    pub truncates: bool,
    /// A statement that drops or exchanges rows without naming them.
    pub statement: Option<Cow<'a, str>>,
}

impl DecodedMessage<'_> {
    /// The fields of its row that are in the primary key. `key`: the message's.
    pub fn key_names(&self, key: &RawObject<'_>) -> Vec<String> {
        let Some(MessageChange::Insert(row) | MessageChange::Update { new: row, .. }) = self.changes.first() else {
            return Vec::new();
        };
        // Maxwell's key also names the table.
        let prefix = if key.get("database").and(key.get("table")).is_some() { "pk." } else { "" };
        let is_in_key = |name: &&Cow<'_, str>| {
            self.key.iter().any(|it| it == *name) || key.get(&format!("{prefix}{name}")).is_some()
        };
        row.0.iter().map(|(name, _)| name).filter(is_in_key).map(|name| name.to_string()).collect()
    }
}

type Decoded<'a> = Result<DecodedMessage<'a>, &'static str>;

fn of_table<'a>(database: Option<Cow<'_, str>>, table: Option<Cow<'_, str>>) -> DecodedMessage<'a> {
    let table = database.zip(table).map(|(database, table)| TableName::new(database, table));
    DecodedMessage { table, ..DecodedMessage::default() }
}

pub const DEBEZIUM_OBJECTS: [&str; 3] = ["source", "before", "after"];

pub fn debezium<'a>(message: &RawObject<'a>, [source, old, new]: [Option<RawObject<'a>>; 3]) -> Decoded<'a> {
    let (source, new) = (source.unwrap_or_default(), new.ok_or(NO_ROW));
    let mut decoded = of_table(source.text("schema").or_else(|| source.text("db")), source.text("table"));
    let [connector, database] = ["name", "db"].map(|name| source.text(name).unwrap_or_default());
    decoded.producer = Some(xxh3_64_with_seed(database.as_bytes(), xxh3_64(connector.as_bytes())));
    decoded.made_us = message.number("ts_us").or_else(|| message.number("ts_ms")?.checked_mul(1_000));
    decoded.may_invent = !matches!(source.text("connector").as_deref(), Some("mysql" | "mariadb"));
    decoded.snapshot = match source.text("snapshot").as_deref() {
        Some("first" | "first_in_data_collection") => Some(SnapshotStep::First),
        Some("true") => Some(SnapshotStep::Middle),
        Some("last" | "last_in_data_collection") => Some(SnapshotStep::Last),
        // The log is followed during an incremental one, so no delete is left out.
        _ => None,
    };
    let operation = message.text("op");
    if matches!(operation.as_deref(), Some("c" | "u" | "d")) && decoded.snapshot.is_none() {
        decoded.position = SourcePosition::of_debezium(message, &source);
    }
    match operation.as_deref() {
        Some("c" | "r") => decoded.changes.push(MessageChange::Insert(new?)),
        Some("u") => decoded.changes.push(MessageChange::Update { old, new: new? }),
        Some("d") => decoded.changes.push(MessageChange::Delete(old.unwrap_or_default())),
        Some("t") => decoded.truncates = true,
        Some("m") => {}
        _ => return Err("it is not Debezium's envelope; check `format`, which is \"json\" for unwrapped messages"),
    }
    Ok(decoded)
}

pub fn canal<'a>(message: &RawObject<'a>, has_types: bool) -> Decoded<'a> {
    let mut decoded = of_table(message.text("database"), message.text("table"));
    decoded.key = message.items("pkNames").into_iter().filter_map(RawJson::text).collect();
    let (rows, old) = (message.items("data"), message.items("old"));
    match message.text("type").as_deref() {
        Some("INSERT" | "UPDATE" | "DELETE") if !(1..=MOST_CHANGES).contains(&rows.len()) || !has_types => {
            return Err("it needs `mysqlType`, and 1 to 100,000 rows");
        }
        Some(kind @ ("INSERT" | "UPDATE" | "DELETE")) => {
            for (at, row) in rows.iter().enumerate() {
                let row = row.object().ok_or(NO_ROW)?;
                decoded.changes.push(match kind {
                    "INSERT" => MessageChange::Insert(row),
                    "DELETE" => MessageChange::Delete(row),
                    _ if !old.is_empty() && old.len() != rows.len() => return Err("`old` and `data` differ in length"),
                    _ => update(old.get(at).and_then(|old| old.object()), row),
                });
            }
        }
        Some("TRUNCATE") => decoded.truncates = true,
        Some("ERASE" | "RENAME") => decoded.statement = Some(message.text("sql").unwrap_or_default()),
        Some("ALTER") => decoded.statement = message.text("sql").filter(|sql| moves_rows(sql)),
        Some("QUERY" | "CREATE" | "CINDEX" | "DINDEX" | "GTID" | "XACOMMIT" | "MHEARTBEAT") => {}
        Some("XAROLLBACK") => return Err("an XA transaction was rolled back after its rows were sent"),
        _ => return Err("it is not a flat message of Canal; check `format`, and set canal.mq.flatMessage=true"),
    }
    Ok(decoded)
}

pub fn maxwell<'a>(message: &RawObject<'a>) -> Decoded<'a> {
    let mut decoded = of_table(message.text("database"), message.text("table"));
    decoded.key = message.items("primary_key_columns").into_iter().filter_map(RawJson::text).collect();
    let row = message.object("data").ok_or(NO_ROW);
    match message.text("type").as_deref() {
        Some("insert") => decoded.changes.push(MessageChange::Insert(row?)),
        Some("update") => decoded.changes.push(update(message.object("old"), row?)),
        Some("delete") => decoded.changes.push(MessageChange::Delete(row?)),
        Some("bootstrap-start") => decoded.snapshot = Some(SnapshotStep::First),
        Some("bootstrap-insert") => {
            (decoded.snapshot, decoded.changes) = (Some(SnapshotStep::Middle), vec![MessageChange::Insert(row?)]);
        }
        Some("bootstrap-complete") => decoded.snapshot = Some(SnapshotStep::Last),
        Some("table-drop") => decoded.statement = Some(message.text("sql").unwrap_or_default()),
        Some("table-alter") => decoded.statement = message.text("sql").filter(|sql| moves_rows(sql)),
        Some("table-create" | "database-create" | "database-alter" | "database-drop") => {}
        _ => return Err("it is not a message of Maxwell; check `format`"),
    }
    if decoded.snapshot.is_none() && !decoded.changes.is_empty() {
        decoded.position = SourcePosition::of_maxwell(message);
    }
    Ok(decoded)
}

/// The fields that Debezium's `ExtractNewRecordState` adds begin so.
pub const UNWRAPPED_PREFIX: &str = "__";

fn unwrapped(row: RawObject<'_>) -> Decoded<'_> {
    let (is_deleted, operation) = (row.text("__deleted"), row.text("__op"));
    let is_delete = match (is_deleted.as_deref(), operation.as_deref()) {
        (Some("true"), None | Some("d")) | (None, Some("d")) => true,
        (None | Some("false"), None | Some("c" | "r" | "u")) => false,
        _ => return Err("`__deleted` is true or false, and `__op` is c, r, u or d"),
    };
    let change = match operation.as_deref() {
        _ if is_delete => MessageChange::Delete(row),
        Some("u") => update(None, row),
        _ => MessageChange::Insert(row),
    };
    Ok(DecodedMessage { changes: vec![change], is_unwrapped: true, may_invent: is_delete, ..DecodedMessage::default() })
}

/// As a row that is pushed over HTTP.
pub fn plain(row: RawObject<'_>) -> Decoded<'_> {
    if row.get("_op").is_none() && row.text("__deleted").or_else(|| row.text("__op")).is_some() {
        return unwrapped(row);
    }
    let change = match (row.text("_op").as_deref(), row.object("_before")) {
        (None | Some("insert"), None) => MessageChange::Insert(row),
        (None | Some("update"), old) => update(old, row),
        (Some("delete"), None) => MessageChange::Delete(row),
        _ => return Err("`_op` is insert, update or delete, and only an update has `_before`"),
    };
    Ok(DecodedMessage { changes: vec![change], ..DecodedMessage::default() })
}

/// `changed`: the old values of only those columns that have changed.
fn update<'a>(changed: Option<RawObject<'a>>, new: RawObject<'a>) -> MessageChange<'a> {
    MessageChange::Update { old: Some(changed.unwrap_or_default().over(&new)), new }
}

fn moves_rows(alter: &str) -> bool {
    let alter = alter.to_lowercase();
    let words = alter.split_whitespace();
    words.clone().zip(words.skip(1)).any(|pair| match pair {
        ("drop" | "truncate" | "exchange", "partition") | ("discard" | "import", "tablespace") => true,
        ("rename", what) => !["column", "index", "key"].contains(&what),
        _ => false,
    })
}
