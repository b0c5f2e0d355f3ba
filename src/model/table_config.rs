//! A `[[table]]` as people write it, and the part of it that stored rows depend on. Pure.
//!
//! Invariant: stored rows know a table and its columns by their first names, and keep a place for columns that were dropped.

use serde::{Deserialize, Serialize};

use super::schema::{Column, ColumnType, NO_TIME, Table};
use super::table_history::day_text;

/// A `[[table]]` of `cluster.toml`, before it is checked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableConfig {
    pub name: String,
    /// Its first name, if it was renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// Its rows are removed, permanently.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dropped: bool,
    /// Tells the rows of one partition key apart: a pushed row replaces the one with its key. Empty: each row is new.
    pub key: Vec<String>,
    /// Of two rows with one key the one with the higher value counts, whenever it comes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The column that says whose rows they are. `None`: they have no owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentConfig>,
    /// Only the database's rows for which it is true are captured.
    #[serde(rename = "where", default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// IANA name of the zone of times that come without one. `None`: the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datetime_zone: Option<String>,
    /// The rows of so many days before today are kept, and no metric keeps more; `None`: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u16>,
    /// If the database deletes a captured row that is older than so many days, it has archived it: the row goes on counting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_after_days: Option<u16>,
    /// The first day whose rows are captured. Those of earlier days are loaded from exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub captured_from: Option<String>,
    /// It holds the rows of a view that is marked so, or that reads such a view. No file has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// It holds the rows of a maintained view, whose definition has this digest. No file has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view_digest: Option<u64>,
    /// A column's type, or a table of its type, its other names, and whether it came later or was dropped.
    pub columns: toml::map::Map<String, toml::Value>,
}

/// Each row belongs to a row of another table, as an item does to its order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ParentConfig {
    pub table: String,
    /// The child's column that has the parent's key.
    pub column: String,
    /// The parent's column in which the rows are pushed, as a JSON array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
}

impl From<&Table> for TableConfig {
    fn from(table: &Table) -> Self {
        let name = |index: usize| table.columns[index].name.clone();
        let column = |column: &Column| {
            let Column { name, was, from, kind, added, dropped, inherited, .. } = column.clone();
            let long = ColumnConfig { kind, first_type: None, from, was, added, dropped, inherited };
            (name, toml::Value::try_from(long).expect("plain values are TOML"))
        };
        Self {
            name: table.present_name.to_string(),
            was: (table.name != table.present_name).then(|| table.name.to_string()),
            dropped: false,
            key: table.key.iter().map(|index| name(*index)).collect(),
            version: table.version.map(name),
            partition_by: table.has_owner().then(|| name(table.partition_by)),
            time: table.has_time().then(|| name(table.time)),
            parent: table.parent.as_ref().map(|it| ParentConfig {
                table: it.table.clone(),
                column: name(it.column),
                array: it.array.clone(),
            }),
            datetime_zone: Some(table.zone.name().to_owned()),
            // These say nothing about how rows are read, and senders of earlier releases refuse them.
            filter: None,
            keep_days: None,
            archived_after_days: None,
            captured_from: table.history.captured_from().map(day_text),
            unconfirmed: false,
            view_digest: None,
            columns: table.columns.iter().filter(|column| column.name != NO_TIME).map(column).collect(),
        }
    }
}

impl TableConfig {
    pub fn is_of_view(&self) -> bool {
        self.view_digest.is_some()
    }

    pub fn first_name(&self) -> &str {
        self.was.as_deref().unwrap_or(&self.name)
    }

    /// The first name of the column that has this name now.
    pub fn first_name_of<'a>(&'a self, column: &'a str) -> &'a str {
        self.columns.get(column).and_then(|column| column.get("was")?.as_str()).unwrap_or(column)
    }

    /// The column that decides a row's partition, with the setting that names it.
    pub(super) fn partitioning(&self) -> Option<(&'static str, &String)> {
        let by_parent = || Some(("parent", &self.partitioning_parent()?.column));
        let by_key = || Some(("key", self.partitioning_key()?));
        self.partition_by.as_ref().map(|name| ("partition_by", name)).or_else(by_parent).or_else(by_key)
    }

    /// A captured table that has always inherited goes by its key. So its rows need no parent, as a guest's order has no customer.
    fn partitioning_parent(&self) -> Option<&ParentConfig> {
        let inherits = self.columns.values().any(|it| ColumnConfig::read(it).is_ok_and(|it| it.inherited && !it.added));
        self.parent.as_ref().filter(|parent| !inherits || parent.array.is_some() || self.partitioning_key().is_none())
    }

    fn partitioning_key(&self) -> Option<&String> {
        let kind = |name: &String| Some(ColumnConfig::read(self.columns.get(name)?).ok()?.kind);
        self.key.iter().find(|name| matches!(kind(name), Some(ColumnType::Int | ColumnType::Text)))
    }

    /// One that names other columns in `now`, unless that may be a renaming without its mark. Both are in their stored form.
    pub(super) fn other_setting(&self, now: &Self) -> Option<&'static str> {
        let settings = [
            ("key", self.key != now.key),
            ("partition_by", self.partition_by != now.partition_by),
            ("time", self.time != now.time),
        ];
        let has_all = self.columns.keys().all(|name| now.columns.contains_key(name));
        settings.into_iter().find_map(|(name, differs)| (differs && has_all).then_some(name))
    }

    /// A setting that goes by the rows' time, if they have none.
    pub(super) fn setting_without_time(&self) -> Option<&'static str> {
        let settings = [
            ("keep_days", self.keep_days.is_some()),
            ("archived_after_days", self.archived_after_days.is_some()),
            ("captured_from", self.captured_from.is_some()),
        ];
        settings.into_iter().find(|(_, is_set)| *is_set && self.time.is_none()).map(|(name, _)| name)
    }

    /// The part that the meaning of stored rows depends on: with first names, and without what only says how to read rows that come in.
    pub fn stored(&self) -> Self {
        let first_name = |name: &String| self.first_name_of(name).to_owned();
        let stored = |(name, column): (&String, &toml::Value)| {
            (first_name(name), stored_column(column, is_added(column), is_dropped(column)))
        };
        // It matters only as far as it decides the rows' partitions.
        let decides = |it: &&ParentConfig| self.partition_by.is_none() && Some(&it.column) != self.partitioning_key();
        let parent = self.partitioning_parent().filter(decides);
        let (added, first): (Vec<_>, Vec<_>) = self.columns.iter().partition(|(_, column)| is_added(column));
        Self {
            name: self.first_name().to_owned(),
            was: None,
            dropped: self.dropped,
            key: self.key.iter().map(first_name).collect(),
            version: self.version.as_ref().map(first_name),
            partition_by: self.partition_by.as_ref().map(first_name),
            time: self.time.as_ref().map(first_name),
            parent: parent.map(|parent| ParentConfig {
                table: String::new(),
                column: first_name(&parent.column),
                array: None,
            }),
            datetime_zone: None,
            filter: None,
            keep_days: None,
            archived_after_days: None,
            captured_from: None,
            unconfirmed: false,
            // Other SQL changes the rows, and not what they mean.
            view_digest: self.view_digest.map(|_| 0),
            columns: first.into_iter().chain(added).map(stored).collect(),
        }
    }
}

/// A column's type with these marks.
pub(super) fn stored_column(column: &toml::Value, added: bool, dropped: bool) -> toml::Value {
    let kind = column.get("first_type").or(column.get("type")).unwrap_or(column).clone();
    if !added && !dropped {
        return kind;
    }
    let marks = [("added", added), ("dropped", dropped)].into_iter().filter(|(_, is_set)| *is_set);
    let marks = marks.map(|(mark, _)| (mark.to_owned(), true.into()));
    toml::Table::from_iter([("type".to_owned(), kind)].into_iter().chain(marks)).into()
}

pub(super) fn is_added(column: &toml::Value) -> bool {
    column.get("added").and_then(toml::Value::as_bool).unwrap_or(false)
}

pub(super) fn is_dropped(column: &toml::Value) -> bool {
    column.get("dropped").and_then(toml::Value::as_bool).unwrap_or(false)
}

/// The long form of a column.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ColumnConfig {
    #[serde(rename = "type")]
    pub kind: ColumnType,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_type: Option<ColumnType>,
    #[serde(default)]
    pub from: Vec<String>,
    /// Its first name, if it was renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// The table had rows before it had this column.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub added: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dropped: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherited: bool,
}

impl ColumnConfig {
    pub fn read(value: &toml::Value) -> Result<Self, String> {
        match value {
            toml::Value::String(kind) => Ok(Self {
                kind: kind.parse()?,
                first_type: None,
                from: Vec::new(),
                was: None,
                added: false,
                dropped: false,
                inherited: false,
            }),
            toml::Value::Table(long) => {
                let mut long = long.clone();
                // One name needs no list.
                if let Some(name) = long.get_mut("from").filter(|from| from.is_str()) {
                    *name = toml::Value::Array(vec![name.clone()]);
                }
                let column: Self = long.try_into().map_err(|error: toml::de::Error| error.message().to_owned())?;
                match column.from.iter().any(|name| name.trim().is_empty()) {
                    true => Err("a name in 'from' is empty".into()),
                    false => Ok(column),
                }
            }
            _ => Err(r#"a type is needed, such as "int", or { type = "int", from = ["Name in files"] }"#.into()),
        }
    }
}
