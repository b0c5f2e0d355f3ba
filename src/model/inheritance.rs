//! The columns that a table's rows take from their parent's row. Pure.
//!
//! Invariant: such a table means `child left join parent`, and a row's own columns name at most one parent.

use crate::schema::{Column, Table};

/// Indexes of a column in both tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnPair {
    pub child: usize,
    pub parent: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inheritance {
    /// A row and its parent are equal in these.
    pub join: Vec<ColumnPair>,
    pub columns: Vec<ColumnPair>,
}

impl Inheritance {
    /// `None`: the child inherits nothing.
    pub fn between(child: &Table, parent: &Table) -> Result<Option<Self>, String> {
        let Some(link) = child.parent.as_ref().filter(|_| child.inherits()) else { return Ok(None) };
        let inherited = child.columns.iter().enumerate().filter(|(_, column)| column.is_inherited());
        let columns = inherited.map(|(child, column)| Ok(ColumnPair { child, parent: origin(column, parent)? }));
        Ok(Some(Self { columns: columns.collect::<Result<_, String>>()?, join: join(child, link.column, parent)? }))
    }
}

pub(crate) fn origin(column: &Column, parent: &Table) -> Result<usize, String> {
    let (name, table) = (&column.name, &parent.present_name);
    let wanted: Vec<_> = if column.from.is_empty() { column.names().collect() } else { column.from.iter().collect() };
    let renamed = |name: &String| parent.columns.iter().position(|it| !it.dropped && it.was.as_ref() == Some(name));
    let Some(found) = wanted.iter().find_map(|name| parent.column(name).or_else(|| renamed(name))) else {
        return Err(format!(
            "column '{name}' is inherited, and [[table]] '{table}' has no column '{}'; add it there, or name another in `from`",
            wanted[0]
        ));
    };
    match parent.columns[found].kind {
        kind if kind == column.kind => Ok(found),
        kind => Err(format!("column '{name}' is {}, and {kind} in '{table}'; give both one type", column.kind)),
    }
}

/// The parent's key is one column, or that and its owner. Rows are only joined within one source.
fn join(child: &Table, link: usize, parent: &Table) -> Result<Vec<ColumnPair>, String> {
    let key: Vec<usize> = parent.key.iter().copied().filter(|at| Some(*at) != parent.source_column()).collect();
    let owners = ColumnPair { child: child.partition_by, parent: parent.partition_by };
    let have_owners = parent.has_owner() && child.has_owner() && owners.child != link;
    let pairs = match key[..] {
        [id] => vec![ColumnPair { child: link, parent: id }],
        [first, second] if have_owners && key.contains(&owners.parent) => {
            vec![ColumnPair { child: link, parent: if first == owners.parent { second } else { first } }, owners]
        }
        _ => {
            return Err(format!(
                "to inherit from '{}', its key must be one column, or one beside the owner that both tables have",
                parent.present_name
            ));
        }
    };
    for pair in &pairs {
        let (own, other) = (&child.columns[pair.child], &parent.columns[pair.parent]);
        if own.is_inherited() || other.is_inherited() {
            return Err(format!("'{}' says which row is the parent, so it cannot be inherited", own.name));
        }
        if own.kind != other.kind {
            return Err(format!("'{}' is {}, and the parent's '{}' is {}", own.name, own.kind, other.name, other.kind));
        }
    }
    Ok(pairs)
}
