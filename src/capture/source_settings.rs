//! A `[[source]]` section of the configuration: a database whose changes are captured.
//!
//! Invariant: a password is never shown, and is not part of the url.

use std::path::{Path, PathBuf};

use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::SourceSelection;
use holdfast_model::schema::{ColumnType, SCHEMA_NAME, Table, is_plain_name};
use holdfast_model::zone::Tz;
use holdfast_runtime::secret::Secret;
use serde::{Deserialize, Serialize};

use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::ZeroDates;
use crate::rows::shard::SourceShard;
use crate::rows::table_names::{NameCase, TablePattern};
use crate::topic::entry::TopicEntry;
use crate::topic::kafka_settings::TopicSettings;

/// One database whose changes are captured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSettings {
    /// Part of the ids of the source's changes: under another name, its tables are read again.
    pub name: String,
    pub kind: SourceKind,
    /// `mysql://user@host:3306` or `postgres://user@host:5432/database`, without the password.
    pub url: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// Encrypt the connection and check the server's certificate. Default: no.
    #[serde(default)]
    pub tls: bool,
    /// PEM file with the root certificates to trust; default: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_roots: Option<PathBuf>,
    /// `shop.orders`, or with `%` for any text. Without `as` or `into`, the rows go to the `[[table]]` with the same name.
    pub tables: Vec<String>,
    /// The `[[table]]` that gets the rows of all `tables`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
    /// Count the existing rows before the log is read. If not, only changes after the first start count.
    #[serde(default = "yes")]
    pub snapshot: bool,
    /// Must be unique among the server and its replicas. Default: derived from the source's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_id: Option<u32>,
    /// PostgreSQL's publication that has the tables. Default: `holdfast`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publication: Option<String>,
    /// PostgreSQL's replication slot, which no other reader may use. Default: derived from the source's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// Time zone of `datetime` values, which carry none: an IANA name. Default: that of the `[[table]]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datetime_zone: Option<String>,
    /// Only for MySQL. Default: they are null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zero_dates: Option<ZeroDates>,
    /// Only for, and needed by, `kind = "kafka"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<TopicSettings>,
    /// It is captured no more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dropped: bool,
}

/// Of a name in PostgreSQL.
const MOST_NAME_BYTES: usize = 63;

fn fits_slot(letter: char) -> bool {
    matches!(letter, 'a'..='z' | '0'..='9' | '_')
}

fn yes() -> bool {
    true
}

impl SourceSettings {
    /// The cluster decides on the tables, and each node's file on the rest. If that lacks the source, it has no url.
    pub fn selected(SourceSelection { name, tables, into, dropped }: SourceSelection, in_file: &[Self]) -> Self {
        match in_file.iter().find(|source| source.name == name) {
            Some(known) => Self { tables, into, ..known.clone() },
            None => Self {
                name,
                kind: SourceKind::Mysql,
                url: String::new(),
                password: None,
                tls: false,
                tls_roots: None,
                tables,
                into,
                snapshot: true,
                server_id: None,
                publication: None,
                slot: None,
                datetime_zone: None,
                zero_dates: None,
                kafka: None,
                dropped,
            },
        }
    }

    /// With its files' names relative to this folder.
    pub fn in_folder(self, folder: &Path) -> Self {
        let kafka = self.kafka.map(|kafka| TopicSettings { folder: folder.to_owned(), ..kafka });
        Self { tls_roots: self.tls_roots.map(|file| folder.join(file)), kafka, ..self }
    }

    /// Can it give all rows of its tables at any time? A topic may have lost its older ones.
    pub fn has_all_rows(&self) -> bool {
        self.snapshot && self.kind != SourceKind::Kafka
    }

    pub fn selection(&self) -> SourceSelection {
        SourceSelection {
            name: self.name.clone(),
            tables: self.tables.clone(),
            into: self.into.clone(),
            dropped: self.dropped,
        }
    }

    /// Does it bring rows to the `[[table]]` of this name?
    pub fn captures(&self, table: &str) -> bool {
        let mut chosen =
            self.tables.iter().filter_map(|text| read_entry(self, text).ok()).filter(|(it, _)| !it.is_excluded);
        !self.dropped && chosen.any(|(pattern, named)| self.target(&pattern, named).eq_ignore_ascii_case(table))
    }

    fn target<'a>(&'a self, pattern: &'a TablePattern, named: Option<&'a str>) -> &'a str {
        named.or(self.into.as_deref()).unwrap_or(&pattern.name.table)
    }

    /// The configured id, or one derived from the name: the same at every start, and far above the ids that people
    /// choose.
    pub fn server_id(&self) -> u32 {
        self.server_id.unwrap_or_else(|| crc32fast::hash(self.name.as_bytes()) | 1 << 31)
    }

    pub fn publication(&self) -> &str {
        self.publication.as_deref().unwrap_or("holdfast")
    }

    /// A name that PostgreSQL would refuse gets a checksum, so that no two sources share a slot.
    pub fn slot(&self) -> String {
        let name = self.slot.clone().unwrap_or_else(|| format!("holdfast_{}", self.name));
        if (1..=MOST_NAME_BYTES).contains(&name.len()) && name.chars().all(fits_slot) {
            return name;
        }
        format!(
            "{:.54}_{:08x}",
            name.to_lowercase().replace(|letter| !fits_slot(letter), "_"),
            crc32fast::hash(name.as_bytes())
        )
    }

    fn check_keys(&self) -> Result<(), (&'static str, String)> {
        let keys = [
            ("server_id", self.server_id.is_some(), SourceKind::Mysql),
            ("zero_dates", self.zero_dates.is_some(), SourceKind::Mysql),
            ("publication", self.publication.is_some(), SourceKind::Postgres),
            ("slot", self.slot.is_some(), SourceKind::Postgres),
            ("kafka", self.kafka.is_some(), SourceKind::Kafka),
        ];
        if let Some((key, _, kind)) = keys.into_iter().find(|(_, is_set, kind)| *is_set && *kind != self.kind) {
            return Err((key, format!("it is only for kind = \"{}\"", kind.name())));
        }
        let account = self.url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
        match () {
            () if self.kind == SourceKind::Kafka && self.kafka.is_none() => {
                Err(("kind", "it needs [source.kafka], with a `format`: debezium, canal, maxwell or json".into()))
            }
            // A row that was counted with null could not be taken back.
            () if self.zero_dates == Some(ZeroDates::Unreadable) && !self.snapshot => {
                Err(("zero_dates", "\"unreadable\" needs snapshot = true".into()))
            }
            () if self.slot.as_ref().is_some_and(|slot| *slot != self.slot()) => {
                Err(("slot", format!("1 to {MOST_NAME_BYTES} lower-case letters, digits and underscores")))
            }
            () if !(1..=MOST_NAME_BYTES).contains(&self.publication().len()) => {
                Err(("publication", format!("1 to {MOST_NAME_BYTES} bytes")))
            }
            () if self.kind == SourceKind::Postgres && account.is_some_and(|(account, _)| account.contains(':')) => {
                Err(("url", "it has a password; move that to the key `password`".into()))
            }
            () => Ok(()),
        }
    }
}

/// The kind of a source's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SourceKind {
    /// MySQL 5.7, 8 and later, and MariaDB 10.4 and later.
    Mysql,
    /// PostgreSQL 15 and later.
    Postgres,
    /// Topics that others fill.
    Kafka,
}

impl SourceKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Postgres => "postgres",
            Self::Kafka => "kafka",
        }
    }
}

/// The tables of a source. An error gives the configuration key at fault, and the reason.
pub fn captured_tables(
    source: &SourceSettings,
    catalog: &Catalog,
) -> Result<Vec<CapturedTable>, (&'static str, String)> {
    let wrong = |reason: String| ("tables", reason);
    // `push` is the source name of rows that come over HTTP.
    if source.name.is_empty() || source.name.contains('/') || source.name == "push" {
        return Err((
            "name",
            format!("'{}' cannot name a source: it must not be empty, be 'push' or contain '/'", source.name),
        ));
    }
    if source.datetime_zone.as_ref().is_some_and(|zone| zone.parse::<Tz>().is_err()) {
        return Err(("datetime_zone", "it is not an IANA time zone".to_owned()));
    }
    source.check_keys()?;
    let mut tables: Vec<CapturedTable> = Vec::new();
    let (excluded, chosen): (Vec<_>, Vec<_>) =
        read_entries(source).map_err(wrong)?.into_iter().partition(|(it, _)| it.is_excluded);
    for (pattern, named) in chosen {
        let name = source.target(&pattern, named);
        let table = catalog.table(name).ok_or_else(|| match &source.into {
            _ if catalog.is_dropped(name) => wrong(format!(
                "[[table]] '{name}' is dropped; take it out of `tables`, or mark source '{}' with dropped = true",
                source.name
            )),
            Some(into) if named.is_none() => ("into", format!("there is no [[table]] named '{into}'")),
            _ => wrong(format!(
                "there is no [[table]] named '{name}' for '{}'; `into` names the [[table]] of tables with other names",
                pattern.text
            )),
        })?;
        if table.filter.is_some() && !source.snapshot {
            let reason =
                format!("the `where` of '{name}' needs snapshot = true; or put the condition into the metrics");
            return Err(("snapshot", reason));
        }
        check_schema_column(source, table).map_err(wrong)?;
        match tables.iter_mut().find(|known| known.table.name == table.name) {
            Some(known) => known.patterns.push(pattern),
            None => tables.push(CapturedTable {
                shard: SourceShard::new(catalog, table, &source.name),
                zero_dates: source.zero_dates.unwrap_or_default(),
                can_read: source.snapshot,
                ..CapturedTable::new(table.clone(), vec![pattern])
            }),
        }
    }
    if tables.is_empty() {
        return Err(wrong("no table is named; to end a source, mark it with dropped = true".into()));
    }
    tables.iter_mut().for_each(|table| table.patterns.extend(excluded.iter().map(|(pattern, _)| pattern.clone())));
    let tables: Vec<_> = tables.iter().map(|table| with_ancestors(table, &tables, catalog)).collect();
    source.kafka.iter().try_for_each(|kafka| kafka.check(source, &tables))?;
    for child in tables.iter().filter(|child| child.table.inherits()) {
        let name = &child.table.present_name;
        check_join(source, child).map_err(|(key, need)| (key, format!("'{name}' has inherited columns, so {need}")))?;
    }
    Ok(tables)
}

fn check_schema_column(source: &SourceSettings, table: &Table) -> Result<(), String> {
    // Without a url, this node's file lacks the source, so its kind is not known.
    let is_other_kind = source.kind != SourceKind::Postgres && (!source.url.is_empty() || source.kafka.is_some());
    for column in table.columns.iter().filter(|column| column.is_schema_name()) {
        let way_out = match () {
            () if is_other_kind => "only PostgreSQL gives that. Give each tenant a [[source]], and write \"@source\"",
            () if column.kind != ColumnType::Text => "its type must be text",
            () if column.from.len() > 1 => "it can have no other name there",
            // Otherwise the rows of a renamed schema would be new ones, beside their archived selves.
            () if table.history.archives() && !(table.has_owner() && table.columns[table.partition_by] == *column) => {
                "with archived_after_days it must be the table's `partition_by`"
            }
            () => continue,
        };
        return Err(format!("'{}.{}' is from \"{SCHEMA_NAME}\": {way_out}", table.present_name, column.name));
    }
    Ok(())
}

fn check_join(source: &SourceSettings, child: &CapturedTable) -> Result<(), (&'static str, String)> {
    let (Some(parent), Some(inheritance)) = (&child.parent, child.inheritance()) else {
        return Err(("tables", "this [[source]] must capture its parent, too".into()));
    };
    let (child, parent) = (&child.table, &parent.table);
    let (name, owner) = (&parent.present_name, &parent.columns[parent.partition_by].name);
    let has_other_owner =
        inheritance.columns.iter().any(|it| it.child == child.partition_by && it.parent != parent.partition_by);
    let need = match () {
        () if !source.snapshot => return Err(("snapshot", "it needs snapshot = true".into())),
        () if child.history.captured_from().is_some() || parent.history.captured_from().is_some() => {
            format!("neither it nor '{name}' can have captured_from")
        }
        () if parent.history.archives()
            && child.history.archived_after_days() != parent.history.archived_after_days() =>
        {
            format!("it needs the same archived_after_days as '{name}', or a purge would take its history")
        }
        // Otherwise a row could lose its time, or other values, while it is still counted.
        () if child.history.archives()
            && !parent.history.archives()
            && (parent.inherits() || child.columns[child.time].inherited) =>
        {
            format!("'{name}' needs the same archived_after_days")
        }
        // Otherwise a row could find its parent in another tenant's schema.
        () if parent.schema_column().is_some_and(|at| inheritance.join.iter().all(|it| it.parent != at)) => {
            format!("the schema's column must be in the `key` of '{name}', and the `partition_by` of both")
        }
        // Otherwise a merchant's values would be out of the reach of its token and its erasure.
        () if parent.has_owner() && (!child.has_owner() || has_other_owner) => {
            format!("it needs an owner, as '{name}' has: inherit '{owner}', and name it in `partition_by`")
        }
        () if inheritance
            .join
            .iter()
            .any(|it| !matches!(child.columns[it.child].kind, ColumnType::Int | ColumnType::Text)) =>
        {
            format!("the key of '{name}' must be int or text")
        }
        () => return Ok(()),
    };
    Err(("tables", need))
}

/// An entry of `tables`, and the `[[table]]` that it names behind `as`.
fn read_entry<'a>(source: &SourceSettings, text: &'a str) -> Result<(TablePattern, Option<&'a str>), String> {
    let parse = |text: &str| match source.kind {
        SourceKind::Kafka => TopicEntry::pattern(text),
        // This node's file lacks the source, so its kind is not known.
        _ if source.url.is_empty() => {
            TablePattern::parse(text).or_else(|error| TopicEntry::pattern(text).or(Err(error)))
        }
        _ => TablePattern::parse(text),
    };
    match text.rsplit_once(" as ").filter(|(_, name)| is_plain_name(name)) {
        Some((pattern, name)) => Ok((parse(pattern)?, Some(name))),
        None => Ok((parse(text)?, None)),
    }
}

/// Within a source, a table of the database has one `[[table]]`.
fn read_entries(source: &SourceSettings) -> Result<Vec<(TablePattern, Option<&str>)>, String> {
    let entries = source.tables.iter().map(|text| read_entry(source, text)).collect::<Result<Vec<_>, _>>()?;
    for (at, (pattern, _)) in entries.iter().enumerate().filter(|(_, (_, named))| named.is_some()) {
        let mut others = entries.iter().enumerate().filter(|(other, _)| *other != at);
        let text = &source.tables[at];
        if !pattern.is_exact() {
            return Err(format!("'{text}': `as` needs the name of one table; for a pattern, use `into`"));
        }
        if others.any(|(_, (other, _))| other.matches(&pattern.name, NameCase::Ignored)) {
            return Err(format!(
                "'{text}': another entry names that table, too; move one into a second [[source]] with the same url"
            ));
        }
    }
    Ok(entries)
}

fn with_ancestors(child: &CapturedTable, all: &[CapturedTable], catalog: &Catalog) -> CapturedTable {
    let parent = catalog.parent_of(&child.table).and_then(|parent| all.iter().find(|it| it.table.name == parent.name));
    CapturedTable { parent: parent.map(|parent| with_ancestors(parent, all, catalog).into()), ..child.clone() }
}

#[cfg(test)]
#[path = "source_settings_tests.rs"]
mod tests;
