//! Parses logged statements, such as `alter table`, into what they do to tables. Pure.
//!
//! Invariant: a statement is harmless only if it is on a list here. Any other counts as one that rewrote the rows of all
//! tables that it names (design I2).

use super::alteration::{Alteration, NOT_KNOWN, Rewrite};
use super::column_definition::{self, TableDefinition, is_listed};
use super::logged_statement::LoggedStatement;
use super::statement::{Word, keyword, parts};
use crate::rows::sql_text::GARBLED;
use crate::rows::table_names::{NameCase, TableName};

/// What a statement does to a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TableChange {
    /// A new table.
    Created {
        name: TableName,
        /// `if not exists`: then the table may be there already.
        is_conditional: bool,
        columns: NewColumns,
    },
    Dropped(TableName),
    DatabaseDropped(String),
    /// Its columns or constraints changed. The rows did not, apart from what no longer fits.
    Altered {
        name: TableName,
        alteration: Alteration,
        misfits: Misfits,
    },
    /// From one name to another, in this order.
    Renamed(Vec<(TableName, TableName)>),
    /// The table's rows changed, or will, and the log does not show how.
    Rewritten {
        name: TableName,
        how: Rewrite,
    },
    /// Rows of any table in these databases changed, and the log has the statement in their place.
    LoggedAsText {
        databases: Vec<String>,
        text: String,
    },
    /// Anything may have happened to the tables that this statement names.
    Unclear(LoggedStatement),
}

impl TableChange {
    /// Is there no table of this name afterwards?
    pub fn removes(&self, table: &TableName, case: NameCase) -> bool {
        match self {
            Self::Dropped(name) => name.is(table, case),
            Self::DatabaseDropped(database) => case.is_same(database, &table.database),
            Self::Renamed(pairs) => {
                pairs.iter().any(|(from, _)| from.is(table, case)) && !pairs.iter().any(|(_, to)| to.is(table, case))
            }
            _ => false,
        }
    }
}

/// What becomes of rows that do not fit an altered table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfits {
    /// The statement fails, and is not logged.
    Refused,
    /// Without a strict `sql_mode`, values are made to fit.
    Adjusted,
    /// With `ignore`, rows that break a constraint are deleted, too.
    Deleted,
}

/// The columns of a new table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewColumns {
    Known(TableDefinition),
    /// Those of another table.
    Like(TableName),
    /// Or it has rows already.
    Unknown,
}

/// Statements that begin so change no table.
const HARMLESS: &str = "grant revoke set flush check checksum install uninstall reset purge savepoint release xa";
/// Nor does it change one to create, alter, rename or drop these. What triggers and routines do is logged by rows, and a
/// temporary table only hides another of the same name.
const NO_TABLES: &str = "user role view trigger procedure function aggregate event package server temporary";

/// Reads the words of a statement one after the other.
struct Words<'a> {
    rest: &'a [Word],
    statement: &'a LoggedStatement,
}

impl<'a> Words<'a> {
    fn keyword(&self, index: usize) -> &'a str {
        keyword(self.rest, index)
    }

    fn skip(&mut self, count: usize) {
        self.rest = &self.rest[count.min(self.rest.len())..];
    }

    /// Skips these words if they are next.
    fn take(&mut self, keywords: &[&str]) -> bool {
        let is_next = keywords.iter().enumerate().all(|(index, keyword)| self.keyword(index) == *keyword);
        if is_next {
            self.skip(keywords.len());
        }
        is_next
    }

    /// Skips the next word if it is on the list.
    fn take_any(&mut self, list: &str) -> bool {
        is_listed(list, self.keyword(0)) && self.take(&[self.keyword(0)])
    }

    fn take_if_exists(&mut self) -> bool {
        self.take(&["if", "exists"]) || self.take(&["if", "not", "exists"])
    }

    /// The words after the first such keyword.
    fn after(&self, wanted: &str) -> Option<Self> {
        Some(self.at(&self.rest[self.rest.iter().position(|word| word.keyword() == wanted)? + 1..]))
    }

    fn at(&self, rest: &'a [Word]) -> Self {
        Self { rest, statement: self.statement }
    }

    fn name(&mut self) -> Option<String> {
        let name = self.rest.first()?.name().filter(|name| !name.contains(GARBLED))?.to_owned();
        self.skip(1);
        Some(name)
    }

    /// `table` or `database.table`.
    fn table(&mut self) -> Option<TableName> {
        let first = self.name()?;
        if self.rest.first() != Some(&Word::Sign('.')) {
            return Some(TableName::new(&self.statement.database, first));
        }
        self.skip(1);
        Some(TableName::new(first, self.name()?))
    }

    fn has_garbled_name(&self) -> bool {
        self.rest.iter().filter_map(Word::name).any(|name| name.contains(GARBLED))
    }
}

pub fn changes(statement: &LoggedStatement) -> Vec<TableChange> {
    let changes = known_changes(Words { rest: &statement.words, statement });
    let is_sure = |changes: &Vec<TableChange>| {
        statement.is_certain || matches!(changes.as_slice(), [] | [TableChange::LoggedAsText { .. }])
    };
    changes.filter(is_sure).unwrap_or_else(|| vec![TableChange::Unclear(statement.clone())])
}

/// `None`: the statement is not understood.
fn known_changes(mut words: Words<'_>) -> Option<Vec<TableChange>> {
    let (verb, all) = (words.keyword(0), words.rest);
    words.skip(1);
    let replaces = verb == "create" && words.take(&["or", "replace"]);
    match verb {
        _ if all.is_empty() || is_listed(HARMLESS, verb) => Some(Vec::new()),
        "analyze" if words.take_any("table tables local no_write_to_binlog") => Some(Vec::new()),
        "create" | "alter" | "rename" | "drop" if is_no_table(&words) => Some(Vec::new()),
        "create" | "alter" | "drop" if words.take_any("database schema") => {
            words.take_if_exists();
            Some(if replaces || verb == "drop" {
                vec![TableChange::DatabaseDropped(words.name()?)]
            } else {
                Vec::new()
            })
        }
        "create" if words.take(&["table"]) => created(words, replaces),
        "create" => indexed(words),
        "alter" => altered(words),
        "rename" if words.take_any("table tables") => renamed(words),
        "drop" if words.take(&["index"]) => Some(vec![rebuilt(words.after("on")?.table()?, Alteration::default())]),
        "optimize" => {
            while words.take_any("local no_write_to_binlog") {}
            words.take_any("table tables");
            let table = |part| Some(rebuilt(words.at(part).table()?, Alteration::default()));
            parts(words.rest).into_iter().map(table).collect()
        }
        "drop" if words.take_any("table tables") => {
            words.take_if_exists();
            parts(words.rest).into_iter().map(|part| words.at(part).table().map(TableChange::Dropped)).collect()
        }
        "truncate" => {
            words.take(&["table"]);
            Some(vec![TableChange::Rewritten { name: words.table()?, how: "was truncated" }])
        }
        // A server empties its tables in memory so after a restart.
        "delete" if all.len() <= 5 && words.take(&["from"]) => {
            Some(vec![TableChange::Rewritten { name: words.table()?, how: "was emptied" }])
        }
        // These are logged as text only if they changed rows: `select` by a function, MariaDB's `analyze` by what follows it.
        "insert" | "update" | "delete" | "replace" | "load" | "with" | "select" | "do" | "call" | "analyze" => {
            let written = only_written(verb, words.at(words.rest));
            let databases = written.map_or_else(|| named_databases(words.statement), |table| vec![table.database]);
            Some(vec![TableChange::LoggedAsText { databases, text: words.statement.shown() }])
        }
        _ => None,
    }
}

/// With the one in use.
fn named_databases(statement: &LoggedStatement) -> Vec<String> {
    let qualifiers = statement.words.windows(2).filter(|pair| pair[1] == Word::Sign('.'));
    qualifiers.filter_map(|pair| pair[0].name()).chain([statement.database.as_str()]).map(str::to_owned).collect()
}

fn may_call_stored_function(words: &[Word]) -> bool {
    const BUILT_IN: &str = "values select where and or not in index count sum min max coalesce isnull lower conv bit_xor cast \
        convert crc32 md5 sha1 concat concat_ws lpad right substring round now unix_timestamp";
    words
        .windows(2)
        .any(|pair| pair[1] == Word::Sign('(') && pair[0].name().is_some() && !is_listed(BUILT_IN, pair[0].keyword()))
}

/// The table of a `delete from`. The server lets neither a trigger nor a function of that statement write to it.
pub fn purged_table(statement: &LoggedStatement) -> Option<TableName> {
    let mut words = Words { rest: &statement.words, statement };
    let is_delete = statement.is_certain && words.take(&["delete"]);
    while words.take_any("low_priority quick ignore") {}
    (is_delete && words.take(&["from"])).then(|| words.table())?
}

/// The table of pt-table-checksum, if a statement writes only to it. Any other table may have triggers.
fn only_written(verb: &str, mut words: Words<'_>) -> Option<TableName> {
    while words.take_any("low_priority high_priority delayed quick ignore into from") {}
    let table = words.table().filter(|name| words.statement.is_certain && name.table.starts_with("checksum"))?;
    let is_alone =
        matches!((verb, words.keyword(0)), ("insert" | "replace", _) | ("update", "set") | ("delete", "where"));
    (is_alone && !may_call_stored_function(words.rest)).then_some(table)
}

/// `words` follow the statement's verb.
fn is_no_table(words: &Words<'_>) -> bool {
    // Only views and stored programs begin so.
    is_listed(NO_TABLES, words.keyword(0)) || is_listed("algorithm definer sql", words.keyword(0))
}

fn created(mut words: Words<'_>, replaces: bool) -> Option<Vec<TableChange>> {
    let is_conditional = words.take_if_exists();
    let name = words.table()?;
    let mut body = words.at(words.rest.strip_prefix(&[Word::Sign('(')]).unwrap_or(words.rest));
    let columns = if words.has_garbled_name() {
        None
    } else if body.take(&["like"]) {
        body.table().map(NewColumns::Like)
    } else {
        column_definition::table(words.rest, words.statement.has_usual_types).map(NewColumns::Known)
    };
    let dropped = replaces.then(|| TableChange::Dropped(name.clone()));
    let created = TableChange::Created { name, is_conditional, columns: columns.unwrap_or(NewColumns::Unknown) };
    // A session that logs rows leaves the `select` out.
    let calls = words.after("select").filter(|selected| may_call_stored_function(selected.rest)).map(|_| {
        TableChange::LoggedAsText { databases: named_databases(words.statement), text: words.statement.shown() }
    });
    Some(dropped.into_iter().chain([created]).chain(calls).collect())
}

/// `create [unique] index i on table (…)`
fn indexed(mut words: Words<'_>) -> Option<Vec<TableChange>> {
    let is_unique = words.take(&["unique"]);
    words.take_any("fulltext spatial vector");
    let mut words = words.take(&["index"]).then(|| words.after("on"))??;
    let (name, mut alteration) = (words.table()?, Alteration::default());
    if is_unique {
        alteration.constrain(words.rest);
    }
    Some(vec![rebuilt(name, alteration)])
}

/// For statements that servers carry out as an `alter table` without a change of columns.
fn rebuilt(name: TableName, alteration: Alteration) -> TableChange {
    TableChange::Altered { name, alteration, misfits: Misfits::Refused }
}

fn renamed(mut words: Words<'_>) -> Option<Vec<TableChange>> {
    words.take_if_exists();
    let pair = |part| {
        let mut words = words.at(part);
        // MariaDB: `rename table a wait 5 to b`.
        Some((words.table()?, words.after("to")?.table()?))
    };
    Some(vec![TableChange::Renamed(parts(words.rest).into_iter().map(pair).collect::<Option<_>>()?)])
}

fn altered(mut words: Words<'_>) -> Option<Vec<TableChange>> {
    let mut misfits = if words.statement.is_strict { Misfits::Refused } else { Misfits::Adjusted };
    while words.keyword(0) != "table" {
        if words.take(&["ignore"]) {
            misfits = Misfits::Deleted;
        } else if !words.take_any("online offline") {
            return None;
        }
    }
    words.skip(1);
    words.take_if_exists();
    let name = words.table()?;
    if words.take(&["wait"]) {
        words.skip(1);
    }
    words.take(&["nowait"]);
    let parsed = match words.has_garbled_name() {
        true => Err(NOT_KNOWN),
        false => Alteration::parse(words.rest, words.statement.has_usual_types),
    };
    let mut changes = vec![match parsed {
        Ok(alteration) => TableChange::Altered { name: name.clone(), alteration, misfits },
        Err(how) => TableChange::Rewritten { name: name.clone(), how },
    }];
    for clause in parts(words.rest) {
        changes.extend(other_table(words.at(clause), &name)?);
    }
    Some(changes)
}

/// What a clause of `alter table` does to a table of another name.
fn other_table(mut words: Words<'_>, altered: &TableName) -> Option<Option<TableChange>> {
    if !is_listed("column index key", words.keyword(1)) && words.take(&["rename"]) {
        if !words.take_any("to as") && words.rest.first() == Some(&Word::Sign('=')) {
            words.skip(1);
        }
        return Some(Some(TableChange::Renamed(vec![(altered.clone(), words.table()?)])));
    }
    let Some(mut other) = words.after("table") else { return Some(None) };
    let name = other.table()?;
    Some(Some(match (words.keyword(0), words.keyword(1)) {
        ("convert", "partition") => TableChange::Created { name, is_conditional: false, columns: NewColumns::Unknown },
        ("convert", "table") => TableChange::Dropped(name),
        _ => TableChange::Rewritten { name, how: "exchanged its rows with a partition of another table" },
    }))
}

#[cfg(test)]
#[path = "definition_tests.rs"]
mod tests;
