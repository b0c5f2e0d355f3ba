//! Reads from the server which tables there are, and their definitions.
//!
//! Invariant: a definition is complete, hidden columns included, or the table is an error.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::SourceClient;
use super::server::{Facts, TableFacts};
use crate::binlog::created_table::{self, CreatedTable};
use crate::binlog::statement;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::cascade::rule::{CascadeRule, parent_key};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::column_mapping::ColumnMapping;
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
    /// Without the foreign key to its parent, which `cascade_rule` checks.
    pub fn facts(&self, captured: &CapturedTable) -> TableFacts {
        let (name, engine, mut cascades) = (self.name.clone(), self.engine.clone(), self.created.cascades.clone());
        cascades.retain(|name| parent_key(&captured.table, &self.created).is_none_or(|key| key.name != *name));
        TableFacts { name, engine, cascades }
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

/// What capture has to do for the foreign key from these tables to their parent. `can_read`: the source may read tables again.
pub async fn cascade_rule(
    client: &SourceClient,
    (conn, facts): (&mut Conn, &Facts),
    (captured, found): (&CapturedTable, &[FoundTable]),
    can_read: bool,
) -> Result<Option<CascadeRule>, WorkError> {
    let key = found.iter().find_map(|table| Some((table, parent_key(&captured.table, &table.created)?)));
    let Some((table, key)) = key.filter(|_| !facts.logs_cascades()) else { return Ok(None) };
    let refused = |way_out: String| {
        let reason = format!("{} has the foreign key {}, whose cascading changes are not logged", table.name, key.name);
        WorkError::from(BlockingError::new(
            BlockingErrorKind::Server,
            format!("{reason}: {way_out}"),
            "or drop its action",
        ))
    };
    let rule = CascadeRule::new(captured, &table.name, key, facts.name_case()).map_err(refused)?;
    let parent = captured.parent.as_ref().expect("a rule has a parent");
    let parents = find(client, conn, parent, facts.name_case(), true).await?;
    if parents.iter().chain(found).any(|table| table.created.definition.row_end.is_some()) {
        return Err(refused("drop the system versioning of child and parent".into()));
    }
    if can_read { Ok(Some(rule)) } else { Err(refused("give the [[source]] snapshot = true".into())) }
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
    let query = format!("show create table {}.{}", quoted(&name.database), quoted(&name.table));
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
