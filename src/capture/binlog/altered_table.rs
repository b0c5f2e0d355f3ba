//! Applies an `alter table` to a table's definition, and tells for each column which one it was before. Pure.
//!
//! Invariant: all clauses apply at once, as servers do it: `drop`, `change`, `modify` and `rename` name columns as they were
//! before the statement, `after` as they are after it. Clauses that do not fit the definition give no result.

use super::alteration::{Alteration, ColumnChange, ColumnEdit};
use super::column_definition::{Place, TableDefinition};
use crate::rows::column_conversion::DeclaredColumn;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlteredTable {
    pub definition: TableDefinition,
    /// One for each column of the definition.
    pub origins: Vec<ColumnOrigin>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnOrigin {
    New,
    /// The column that had this index, as it was.
    Kept(usize),
    /// That column, defined again, renamed or converted.
    Redefined(usize),
}

impl ColumnOrigin {
    pub fn index(self) -> Option<usize> {
        match self {
            Self::New => None,
            Self::Kept(index) | Self::Redefined(index) => Some(index),
        }
    }
}

impl AlteredTable {
    pub fn new(before: &TableDefinition, alteration: &Alteration) -> Option<Self> {
        let charset = alteration.charset.clone().or_else(|| before.charset.clone());
        let converted = if alteration.is_converted { Some(alteration.charset.as_deref()?) } else { None };
        let edits = edits(before, &alteration.columns)?;
        let defined = |column: &DeclaredColumn| {
            let mut column = column.clone().or_charset(charset.as_ref());
            // Servers differ in which of the two wins.
            if converted.is_some() && column.charset != charset {
                column.charset = None;
            }
            column
        };
        // First the columns that were there, in their order.
        let mut columns = Vec::new();
        for (index, old) in before.columns.iter().enumerate() {
            let mut own = edits.iter().filter(|(_, of)| *of == Some(index)).map(|(edit, _)| edit);
            let (edit, None) = (own.next(), own.next()) else { return None };
            let kept = || converted.map_or_else(|| old.clone(), |charset| convert(old, charset));
            // Of a column that is not read, a checkpoint has no type.
            let may_be_text = old.charset.is_some() || old.sql_type.is_empty();
            columns.push(match edit {
                Some(ColumnEdit::Replaced(_, clause)) => (defined(&clause.column), ColumnOrigin::Redefined(index)),
                Some(ColumnEdit::Renamed { to, .. }) => {
                    (DeclaredColumn { name: to.clone(), ..kept() }, ColumnOrigin::Redefined(index))
                }
                Some(_) => continue,
                None if converted.is_some() && may_be_text => (kept(), ColumnOrigin::Redefined(index)),
                None => (kept(), ColumnOrigin::Kept(index)),
            });
        }
        // Then those that are new or move, in the order of the clauses.
        for (edit, index) in &edits {
            let (column, place) = match edit {
                ColumnEdit::Added(clause) => ((defined(&clause.column), ColumnOrigin::New), &clause.place),
                ColumnEdit::Replaced(_, clause) if clause.place != Place::Unchanged => {
                    let at = columns.iter().position(|(_, origin)| origin.index() == *index)?;
                    (columns.remove(at), &clause.place)
                }
                _ => continue,
            };
            let at = match place {
                Place::Unchanged => columns.len(),
                Place::First => 0,
                Place::After(name) => columns.iter().position(|(column, _)| column.is_named(name))? + 1,
            };
            columns.insert(at, column);
        }
        let (columns, origins) = columns.into_iter().unzip();
        let definition = TableDefinition { columns, charset, hidden: before.hidden, row_end: None };
        Self { definition, origins }.completed(before, alteration)
    }

    /// Carries over what refers to columns.
    fn completed(mut self, before: &TableDefinition, alteration: &Alteration) -> Option<Self> {
        let columns = &self.definition.columns;
        if (0..columns.len()).any(|index| self.definition.find(&columns[index].name) != Some(index)) {
            return None;
        }
        self.definition.row_end = match before.row_end.map(usize::from) {
            None => None,
            Some(end) if end < before.columns.len() => Some(self.find(end)? as u16),
            // Hidden columns stay at the end.
            Some(end) => Some((end - before.columns.len() + columns.len()) as u16),
        };
        // Keys follow a column that is renamed, and pass to one that takes the name of a dropped one.
        let mut referenced = alteration.referenced.clone();
        for (index, old) in before.columns.iter().enumerate() {
            if old.rules.is_none_or(|rules| rules.is_referenced) {
                referenced.push(old.name.clone());
                referenced.extend(self.find(index).map(|now| self.definition.columns[now].name.clone()));
            }
        }
        self.definition.refer_to(&referenced);
        Some(self)
    }

    /// Where the column is now that had this index.
    pub fn find(&self, index: usize) -> Option<usize> {
        self.origins.iter().position(|origin| origin.index() == Some(index))
    }
}

/// The edits whose conditions hold, each with the index of the column that it names.
fn edits<'a>(before: &TableDefinition, changes: &'a [ColumnChange]) -> Option<Vec<(&'a ColumnEdit, Option<usize>)>> {
    let mut edits = Vec::new();
    for ColumnChange { edit, is_conditional } in changes {
        let [name, _] = names(edit);
        let is_new = matches!(edit, ColumnEdit::Added(_));
        let index = before.find(name);
        let mentions = |change: &&ColumnChange| {
            names(&change.edit).iter().any(|other| other.to_lowercase() == name.to_lowercase())
        };
        // Servers differ in whether a condition sees the other clauses.
        if *is_conditional && changes.iter().filter(mentions).count() > 1 {
            return None;
        }
        match index {
            _ if *is_conditional && is_new == index.is_some() => {}
            _ if is_new => edits.push((edit, None)),
            Some(_) => edits.push((edit, index)),
            None => return None,
        }
    }
    Some(edits)
}

/// The column's name before and after the edit; one that it does not have then is the other.
fn names(edit: &ColumnEdit) -> [&str; 2] {
    match edit {
        ColumnEdit::Added(clause) => [&clause.column.name, &clause.column.name],
        ColumnEdit::Dropped(name) => [name, name],
        ColumnEdit::Renamed { from, to } => [from, to],
        ColumnEdit::Replaced(name, clause) => [name, &clause.column.name],
    }
}

/// The column after `convert to character set`. Where letters need more bytes then, a text gets the next larger type.
fn convert(column: &DeclaredColumn, charset: &str) -> DeclaredColumn {
    let Some(before) = column.charset.as_deref() else { return column.clone() };
    let grows = charset == "utf8mb4" && !is_as_wide(before) || charset.starts_with("utf8") && before == "latin1";
    let sql_type = match column.sql_type.as_str() {
        "tinytext" if grows => "text",
        "text" if grows => "mediumtext",
        "mediumtext" if grows => "longtext",
        other => other,
    };
    DeclaredColumn { sql_type: sql_type.to_owned(), charset: Some(charset.to_owned()), ..column.clone() }
}

/// Has it letters of four bytes?
fn is_as_wide(charset: &str) -> bool {
    matches!(charset, "utf8mb4" | "gb18030" | "utf16" | "utf16le" | "utf32")
}
