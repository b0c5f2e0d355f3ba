//! Reads from the server which tables there are, and their definitions.
//!
//! Invariant: a definition is complete, hidden columns included, or the table is an error.

use holdfast_model::position::Position;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};

use super::{SourceClient, classify_error};
use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::created_table::{self, CreatedTable};
use crate::binlog::source_tables::DefinedTable;
use crate::binlog::statement;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::column_rules::ColumnRules;
use crate::rows::table_names::{NameCase, TableName};

/// A table of the database that belongs to a `[[table]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundTable {
    pub name: TableName,
    pub created: CreatedTable,
    pub engine: String,
}

impl FoundTable {
    pub fn mapping(&self, captured: &CapturedTable) -> Result<ColumnMapping, BlockingError> {
        ColumnMapping::new(&captured.table, &self.name, self.created.definition.clone())
    }

    /// Does one `select` give the same rows of both? Other columns and indexes do not matter for that.
    pub fn is_selected_like(&self, other: &Self, captured: &CapturedTable) -> bool {
        let selected = |table: &Self| {
            let read = |column: &DeclaredColumn| DeclaredColumn { rules: None, ..column.clone() };
            Some(Vec::from_iter(table.mapping(captured).ok()?.read_columns().map(read)))
        };
        self.name == other.name
            && self.engine == other.engine
            && self.created.primary_key == other.created.primary_key
            && self.created.definition.row_end.is_some() == other.created.definition.row_end.is_some()
            && selected(self) == selected(other)
    }
}

/// The definitions to store. An error names the columns that do not fit the `[[table]]`.
pub fn defined(
    captured: &CapturedTable,
    found: &[FoundTable],
    since: Position,
) -> Result<Vec<DefinedTable>, BlockingError> {
    let table = |it: &FoundTable| {
        Ok(DefinedTable { name: it.name.clone(), definition: it.mapping(captured)?.trimmed(), since })
    };
    found.iter().map(table).collect()
}

/// Fails if the user may not read it. Then the server does not say whether it exists.
pub async fn exists(client: &SourceClient, conn: &mut Conn, name: &TableName) -> Result<bool, WorkError> {
    let table = qualified(name);
    match client.ask(async { Ok(conn.query_drop(format!("select 1 from {table} limit 0")).await) }).await? {
        Err(Error::Server(error)) if matches!(error.code, 1049 | 1146) => Ok(false),
        Err(Error::Server(error)) if matches!(error.code, 1044 | 1142) => {
            let remedy = format!("grant select on {table}, or on its database if the table is gone");
            Err(BlockingError::new(BlockingErrorKind::Server, format!("the user may not read {name}"), remedy).into())
        }
        answer => answer.map(|()| true).map_err(classify_error),
    }
}

/// The tables that belong to `captured`. With `all_named`, each table that is named must be there.
pub async fn find(
    client: &SourceClient,
    conn: &mut Conn,
    captured: &CapturedTable,
    case: NameCase,
    all_named: bool,
) -> Result<Vec<FoundTable>, WorkError> {
    let mut found: Vec<(TableName, Option<String>, Option<String>)> = Vec::new();
    for pattern in captured.patterns.iter().filter(|pattern| !pattern.is_excluded) {
        let query = "select table_schema, table_name, engine, table_collation from information_schema.tables where \
            table_schema like ? and table_name like ? order by table_schema, table_name";
        let like = |text: &str| text.replace('\\', "\\\\").replace('_', "\\_");
        let (database, table) = (like(&pattern.name.database), like(&pattern.name.table));
        let rows: Vec<(String, String, Option<String>, Option<String>)> =
            client.ask(conn.exec(query, (database, table))).await?;
        let before = found.len();
        for (database, table, engine, collation) in rows {
            let name = TableName::new(database, table);
            // The server may compare these names by another collation.
            if captured.has(&name, case) && !found.iter().any(|(known, ..)| *known == name) {
                found.push((name, engine, collation));
            }
        }
        if all_named
            && pattern.is_exact()
            && found.len() == before
            && !found.iter().any(|(known, ..)| known.is(&pattern.name, case))
        {
            let reason = format!("there is no table {}, or the user has no right to see it", pattern.name);
            return Err(BlockingError::new(BlockingErrorKind::Server, reason, super::PRIVILEGES).into());
        }
    }
    let mut tables = Vec::new();
    for (name, engine, collation) in found {
        let created = describe(client, conn, &name, collation).await?;
        tables.push(FoundTable { name, created, engine: engine.unwrap_or_else(|| "none (a view)".into()) });
    }
    Ok(tables)
}

/// The text columns that are read and whose collation takes different texts for equal, as `shop.orders.status`.
pub async fn loose_texts(
    client: &SourceClient,
    conn: &mut Conn,
    table: &FoundTable,
    mapping: &ColumnMapping,
) -> Result<Vec<String>, WorkError> {
    let query = "select column_name from information_schema.columns where table_schema = ? and table_name = ? and \
        collation_name is not null and collation_name not like '%\\_bin' and collation_name not like '%\\_cs'";
    let loose: Vec<String> = client.ask(conn.exec(query, (&table.name.database, &table.name.table))).await?;
    let used = mapping.used.iter().map(|used| &mapping.definition.columns[used.index].name);
    Ok(used.filter(|name| loose.contains(name)).map(|name| format!("{}.{name}", table.name)).collect())
}

pub async fn describe(
    client: &SourceClient,
    conn: &mut Conn,
    name: &TableName,
    collation: Option<String>,
) -> Result<CreatedTable, WorkError> {
    let query = "select column_name, column_type, character_set_name, is_nullable, lower(extra) from \
        information_schema.columns where table_schema = ? and table_name = ? order by ordinal_position";
    let column =
        |(name, sql_type, charset, nullable, extra): (String, String, Option<String>, String, Option<String>)| {
            // `default_generated` means only that its default is an expression.
            let has = |wanted: &str| extra.iter().flat_map(|extra| extra.split([' ', ','])).any(|word| word == wanted);
            let rules = ColumnRules {
                is_not_null: nullable == "NO",
                is_auto_increment: has("auto_increment"),
                is_generated: has("generated"),
                is_referenced: false,
            };
            DeclaredColumn { name, sql_type, charset, rules: Some(rules) }
        };
    let columns = client.ask(conn.exec_map(query, (&name.database, &name.table), column)).await?;
    // Foreign keys and hidden columns are in no other place that the right to select opens.
    let query = format!("show create table {}", qualified(name));
    let row: Option<mysql_async::Row> = client.ask(conn.query_first(query)).await?;
    let text = row.and_then(|row| row.get_opt::<Vec<u8>, _>(1)).and_then(Result::ok);
    let text = text.ok_or_else(|| WorkError::Failed(format!("the server does not show how {name} is defined")))?;
    let charset = collation.and_then(|name| Some(name.split('_').next()?.to_owned()));
    // The default of a binary column is printed as it is.
    Ok(created_table::describe(columns, charset, &statement::words(&String::from_utf8_lossy(&text))))
}

pub fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub fn qualified(name: &TableName) -> String {
    format!("{}.{}", quoted(&name.database), quoted(&name.table))
}
