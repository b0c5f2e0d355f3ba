//! A `[[source]]` section of the configuration: a database whose changes are captured.
//!
//! Invariant: a password is never shown, and is not part of the url.

use std::path::PathBuf;

use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::SourceSelection;
use holdfast_model::zone::Tz;
use holdfast_runtime::secret::Secret;
use serde::{Deserialize, Serialize};

use crate::rows::captured_table::CapturedTable;
use crate::rows::shard::SourceShard;
use crate::rows::table_names::TablePattern;

/// One database whose changes are captured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSettings {
    /// Part of the ids of the source's changes: under another name, its tables are read again.
    pub name: String,
    pub kind: SourceKind,
    /// `mysql://user@host:3306`, without the password.
    pub url: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// Encrypt the connection and check the server's certificate. Default: no.
    #[serde(default)]
    pub tls: bool,
    /// PEM file with the root certificates to trust; default: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_roots: Option<PathBuf>,
    /// `shop.orders`, or with `%` for any text. Without `into`, the rows go to the `[[table]]` with the same name.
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
    /// Time zone of `datetime` values, which carry none: an IANA name. Default: that of the `[[table]]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datetime_zone: Option<String>,
    /// It is captured no more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dropped: bool,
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
                datetime_zone: None,
                dropped,
            },
        }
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
            self.tables.iter().filter_map(|text| TablePattern::parse(text).ok()).filter(|it| !it.is_excluded);
        !self.dropped && chosen.any(|it| self.into.as_ref().unwrap_or(&it.name.table).eq_ignore_ascii_case(table))
    }

    /// The configured id, or one derived from the name: the same at every start, and far above the ids that people
    /// choose.
    pub fn server_id(&self) -> u32 {
        self.server_id.unwrap_or_else(|| crc32fast::hash(self.name.as_bytes()) | 1 << 31)
    }
}

/// The kind of a source's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SourceKind {
    /// MySQL 5.7, 8 and later, and MariaDB 10.4 and later.
    Mysql,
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
    let mut tables: Vec<CapturedTable> = Vec::new();
    let (excluded, chosen): (Vec<_>, Vec<_>) = (source.tables.iter())
        .map(|text| TablePattern::parse(text).map_err(wrong))
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .partition(|pattern| pattern.is_excluded);
    for pattern in chosen {
        let name = source.into.as_ref().unwrap_or(&pattern.name.table);
        let table = catalog.table(name).ok_or_else(|| match &source.into {
            _ if catalog.is_dropped(name) => wrong(format!(
                "[[table]] '{name}' is dropped; take it out of `tables`, or mark source '{}' with dropped = true",
                source.name
            )),
            Some(into) => ("into", format!("there is no [[table]] named '{into}'")),
            None => wrong(format!(
                "there is no [[table]] named '{name}' for '{}'; `into` names the [[table]] of tables with other names",
                pattern.text
            )),
        })?;
        if table.filter.is_some() && !source.snapshot {
            let reason =
                format!("the `where` of '{name}' needs snapshot = true; or put the condition into the metrics");
            return Err(("snapshot", reason));
        }
        match tables.iter_mut().find(|known| known.table.name == table.name) {
            Some(known) => known.patterns.push(pattern),
            None => tables.push(CapturedTable {
                table: table.clone(),
                patterns: vec![pattern],
                parent: None,
                shard: SourceShard::new(catalog, table, &source.name),
            }),
        }
    }
    if tables.is_empty() {
        return Err(wrong("no table is named; to end a source, mark it with dropped = true".into()));
    }
    tables.iter_mut().for_each(|table| table.patterns.extend(excluded.iter().cloned()));
    Ok(tables.iter().map(|table| with_ancestors(table, &tables, catalog)).collect())
}

fn with_ancestors(child: &CapturedTable, all: &[CapturedTable], catalog: &Catalog) -> CapturedTable {
    let parent = catalog.parent_of(&child.table).and_then(|parent| all.iter().find(|it| it.table.name == parent.name));
    CapturedTable { parent: parent.map(|parent| with_ancestors(parent, all, catalog).into()), ..child.clone() }
}

#[cfg(test)]
#[path = "source_settings_tests.rs"]
mod tests;
