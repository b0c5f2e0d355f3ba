//! A shop's own report of its sales, as one `select` in its database's dialect, and the definitions that keep it current. Pure.
//!
//! ```text
//! text ─▶ Report ─▶ dialect (holdfast's SQL) ─▶ shape (seller, day, values) ─▶ definitions (tables, view, metric, dashboard)
//!                                                 ╰─▶ cells: the query that `holdfast prove` asks of the database
//! ```
//!
//! Invariant: the database only ever runs the text as it was written. So a fault in a translation shows in the proof.

pub mod cells;
mod clock_changes;
pub mod definitions;
mod dialect;
mod formula;
mod grouping;
mod json;
mod kinds;
mod nulls;
mod operands;
mod padding;
mod quotients;
mod remarks;
pub mod shape;
mod shifts;
mod source_types;
mod subqueries;
mod syntax;
#[cfg(test)]
mod tests;
mod times;
mod unchecked;
mod zero_dates;

use std::ops::ControlFlow;

use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::source_settings::SourceKind;
use holdfast_model::schema::is_plain_name;
use sqlparser::ast::{Ident, ObjectName, Query, Statement, TableFactor, Visit, Visitor};
use sqlparser::dialect::{Dialect, MySqlDialect, PostgreSqlDialect};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::names::{plain_name, unique};
use super::survey::{SurveyedColumn, TableSurvey};

/// A view may have no more.
pub const MOST_BYTES: usize = 64 << 10;

pub struct Report {
    /// Without its semicolon.
    pub written: String,
    pub server: SourceKind,
    query: Query,
}

/// A table as a report names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedTable {
    /// In PostgreSQL, its schema.
    pub database: Option<String>,
    pub table: String,
}

/// A table that a report reads, as its database declares it.
pub struct ReadTable {
    pub name: TableName,
    pub survey: TableSurvey,
    /// The columns that have one of MySQL's collations, each with its name.
    pub collations: Vec<(String, String)>,
    /// Deleting a row there deletes rows here, and the log does not say so.
    pub cascades_from: Vec<CascadingParent>,
}

pub struct CascadingParent {
    pub table: TableName,
    /// The child's.
    pub column: String,
}

impl ReadTable {
    fn column(&self, name: &str) -> Option<&SurveyedColumn> {
        let alike = self.survey.columns.iter().filter(|column| column.name.to_lowercase() == name.to_lowercase());
        alike.max_by_key(|column| column.name == name)
    }
}

/// What tables and columns are called in holdfast. A plain name stays, so the report reads as it was written.
struct OwnNames {
    /// Each with its replacement.
    replaced: Vec<(String, String)>,
}

impl OwnNames {
    fn new(tables: &[ReadTable]) -> Self {
        let of_table = |table: &'_ ReadTable| {
            let columns = table.survey.columns.iter().map(|column| column.name.clone());
            columns.chain([table.name.table.clone()]).collect::<Vec<_>>()
        };
        let all: Vec<String> = tables.iter().flat_map(of_table).collect();
        let mut names = Self { replaced: Vec::new() };
        for name in all.iter().filter(|name| !is_plain_name(name) || name.starts_with('_')) {
            let taken = || all.iter().chain(names.replaced.iter().map(|(_, new)| new));
            let new = unique(&plain_name(name, "column"), |new| taken().any(|it| it.eq_ignore_ascii_case(new)));
            names.replaced.push((name.clone(), new));
        }
        names
    }

    fn of<'a>(&'a self, name: &'a str) -> &'a str {
        self.replaced.iter().find(|(old, _)| old.to_lowercase() == name.to_lowercase()).map_or(name, |(_, new)| new)
    }
}

fn dialect_of(server: SourceKind) -> &'static dyn Dialect {
    if server == SourceKind::Postgres { &PostgreSqlDialect {} } else { &MySqlDialect {} }
}

impl Report {
    pub fn parse(text: &str, server: SourceKind) -> Result<Self, String> {
        let (text, dialect) = (text.trim_start_matches('\u{feff}'), dialect_of(server));
        let mut statements = Parser::parse_sql(dialect, text).map_err(|error| error.to_string())?;
        let (Some(Statement::Query(query)), true) = (statements.pop(), statements.is_empty()) else {
            return Err("it must be one select, and nothing else".into());
        };
        let tokens = Tokenizer::new(dialect, text).tokenize_with_location().map_err(|error| error.to_string())?;
        let end =
            tokens.iter().find(|it| it.token == Token::SemiColon).map_or(text.len(), |it| syntax::offset(text, it));
        Ok(Self { written: text[..end].trim().to_owned(), server, query: *query })
    }

    /// Each once, in the order of the text.
    pub fn tables(&self) -> Vec<NamedTable> {
        let mut search = TableSearch { server: self.server, with_names: Vec::new(), found: Vec::new() };
        let _ = self.query.visit(&mut search);
        search.found
    }
}

/// PostgreSQL reads a name without quotes in lower case.
fn folded(name: &Ident, server: SourceKind) -> String {
    if server == SourceKind::Postgres && name.quote_style.is_none() {
        name.value.to_lowercase()
    } else {
        name.value.clone()
    }
}

fn named_table(name: &ObjectName, server: SourceKind) -> Option<NamedTable> {
    let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident()).map(|part| folded(part, server));
    Some(NamedTable { table: parts.next()?, database: parts.next() })
}

struct TableSearch {
    server: SourceKind,
    /// Of the `with` queries that have ended so far. Within its own text, such a name means the table.
    with_names: Vec<String>,
    found: Vec<NamedTable>,
}

impl Visitor for TableSearch {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for with in query.with.iter().flat_map(|with| &with.cte_tables) {
            let name = folded(&with.alias.name, self.server);
            if query.with.as_ref().is_some_and(|with| !with.recursive) && !self.with_names.contains(&name) {
                with.query.visit(self)?;
            }
            self.with_names.push(name);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: None, .. } = factor
            && let Some(named) = named_table(name, self.server)
            && (named.database.is_some() || !self.with_names.iter().any(|it| it.eq_ignore_ascii_case(&named.table)))
            && !self.found.contains(&named)
        {
            self.found.push(named);
        }
        ControlFlow::Continue(())
    }
}
