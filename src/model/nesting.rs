//! Tables whose rows are the items of an array in their parent's pushed rows. Pure.
//!
//! The array is a text column of the parent, and only the parent has batches and a key index. So versions, retries and tokens
//! cover an order with all its items.
//!
//! Invariant: a stored parent always gives the same items, in its own partition. Definitions and changes that break this are refused.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::inheritance::origin;
use crate::schema::{ColumnType, Table, TableConfig};
use crate::stored_meaning::ChangeRefusal;
use crate::window::Calendar;

#[derive(Debug, Clone, PartialEq)]
pub struct NestedTable {
    pub table: Arc<Table>,
    /// The parent's column with the items.
    pub array: usize,
    /// For each column, the parent's column that it copies. `None`: it is the item's own, or dropped.
    pub origins: Vec<Option<usize>>,
}

impl Table {
    /// The name of the parent's column that its rows come in.
    pub fn array(&self) -> Option<&str> {
        self.parent.as_ref()?.array.as_deref()
    }

    pub fn has_items_in(&self, column: usize) -> bool {
        self.nested.iter().any(|nested| nested.array == column)
    }

    /// Makes one of its columns the source of `child`, if that names an array.
    pub fn nest(&mut self, child: &Arc<Table>) -> Result<(), String> {
        let Some((link, name)) = child.parent.as_ref().zip(child.array()) else { return Ok(()) };
        if self.array().is_some() {
            return Err(format!("'{}' comes in an array itself; arrays within items are not supported", link.table));
        }
        if child.version.is_some() || child.filter.is_some() || child.history.outlives_source() {
            return Err(
                "items follow their parent, so leave out version, where, captured_from and archived_after_days".into(),
            );
        }
        let (array, id) = (self.array_column(name)?, self.id_column(child.columns[link.column].kind)?);
        let origins = child.columns.iter().enumerate().map(|(at, column)| match column.is_inherited() {
            _ if at == link.column => Ok(Some(id)),
            true => origin(column, self).map(Some),
            false => Ok(None),
        });
        let nested = NestedTable { table: child.clone(), array, origins: origins.collect::<Result<_, _>>()? };
        nested.check_keys(self)?;
        self.nested.push(nested);
        match self.nested.iter().flat_map(NestedTable::copied).find(|column| self.has_items_in(*column)) {
            Some(column) => Err(format!("'{}' is an array, so it cannot be inherited", self.columns[column].name)),
            None => Ok(()),
        }
    }

    fn array_column(&self, name: &str) -> Result<usize, String> {
        let table = &self.present_name;
        match self.column(name).filter(|at| self.columns[*at].kind == ColumnType::Text && self.columns[*at].nullable) {
            Some(at) if self.has_items_in(at) => {
                Err(format!("another table has the items of '{table}.{name}' already"))
            }
            Some(at) => Ok(at),
            None => {
                Err(format!("[[table]] '{table}' needs a column for the array, outside its key: {name} = \"text\""))
            }
        }
    }

    fn id_column(&self, kind: ColumnType) -> Result<usize, String> {
        let is_owner = |at: usize| self.key.len() > 1 && self.has_owner() && at == self.partition_by;
        match Vec::from_iter(self.key.iter().copied().filter(|at| !is_owner(*at)))[..] {
            [id] if self.columns[id].kind == kind => Ok(id),
            _ => Err(format!("the key of '{}' must be one {kind} column, or one beside its owner", self.present_name)),
        }
    }
}

impl NestedTable {
    /// The parent's columns that each item has a copy of.
    pub fn copied(&self) -> impl Iterator<Item = usize> {
        self.origins.iter().flatten().copied()
    }

    /// Does the item itself have this column's value?
    pub fn is_own(&self, column: usize) -> bool {
        self.origins[column].is_none() && !self.table.columns[column].dropped
    }

    fn check_keys(&self, parent: &Table) -> Result<(), String> {
        let (child, table) = (&self.table, &parent.present_name);
        if child.has_owner() != parent.has_owner() || self.origins[child.partition_by] != Some(parent.partition_by) {
            let owner = &parent.columns[parent.partition_by].name;
            let way_out = match parent.has_owner() {
                true => format!("Set partition_by = \"{owner}\", and mark that column with inherited = true"),
                false => "Leave out partition_by, or give both tables the same".to_owned(),
            };
            return Err(format!(
                "items in an array must have the owner of their row in '{table}': a new version does not say which other owners \
                 lose items. {way_out}. For a seller on the item, group metrics by it, or send each seller's part as its own row"
            ));
        }
        match child.key.iter().find(|at| self.origins[**at].is_some_and(|from| parent.columns[from].nullable)) {
            Some(at) => Err(format!("'{}' may be null in '{table}'; take it out of the key", child.columns[*at].name)),
            None => Ok(()),
        }
    }

    fn gives_the_items_of(&self, before: &Self) -> bool {
        let mut columns = self.table.columns.iter().zip(self.origins.iter().zip(&before.origins));
        self.array == before.array && columns.all(|(column, (now, before))| column.dropped || now == before)
    }
}

/// With their parents.
fn nested_tables(catalog: &Catalog) -> impl Iterator<Item = (&Arc<Table>, &NestedTable)> {
    catalog.tables().iter().flat_map(|parent| parent.nested.iter().map(move |nested| (parent, nested)))
}

/// Refuses a change after which a stored parent would retract other items than it has added.
pub fn check_change(before: &[TableConfig], now: &[TableConfig]) -> Result<(), ChangeRefusal> {
    // Whoever puts them in force says what else is wrong with them.
    let [Ok(before), Ok(now)] = [before, now].map(|it| Catalog::new(it, &[], Calendar::utc())) else { return Ok(()) };
    let refuse = |nested: &NestedTable, reason| {
        Err(ChangeRefusal::OtherItems { table: nested.table.present_name.to_string(), reason })
    };
    let find = |catalog: &Catalog, parent: &Table, nested: &NestedTable| {
        catalog.table(&parent.name)?.nested.iter().find(|it| it.table.name == nested.table.name).cloned()
    };
    let has_array = |catalog: &Catalog, parent: &Table, nested: &NestedTable| {
        let name = parent.columns[nested.array].first_name();
        catalog.table(&parent.name).is_some_and(|it| it.columns.iter().any(|it| it.first_name() == name && !it.dropped))
    };
    for (parent, earlier) in nested_tables(&before) {
        let is_same = find(&now, parent, earlier).is_some_and(|nested| nested.gives_the_items_of(earlier));
        if now.table(&earlier.table.name).is_some() && !is_same {
            return refuse(
                earlier,
                "its parent, its array and what its columns inherit are fixed; add a new column or table",
            );
        }
        if now.is_dropped(&earlier.table.name) && has_array(&now, parent, earlier) {
            return refuse(earlier, "to drop it, mark the parent's column for the array with dropped = true, too");
        }
    }
    for (parent, nested) in nested_tables(&now).filter(|(parent, nested)| find(&before, parent, nested).is_none()) {
        if before.table(&nested.table.name).is_some() || has_array(&before, parent, nested) {
            return refuse(
                nested,
                "it must be new, together with the parent's column for the array; give them new names",
            );
        }
    }
    Ok(())
}

/// Checks where the rows of a table come from. `may_have_had_source`: then it keeps its rows, and takes no others.
pub fn check_source(catalog: &Catalog, table: &Table, may_have_had_source: bool) -> Result<(), &'static str> {
    let is_captured = |table: &Table| catalog.stream(&table.name).is_some();
    match table.array() {
        Some(_) if is_captured(table) || catalog.parent_of(table).is_some_and(|parent| is_captured(parent)) => Err(
            "`array` is for pushed rows, and a [[source]] captures this table or its parent; leave out one of the two",
        ),
        None if table.inherits() && !is_captured(table) && !may_have_had_source => Err(
            "the table has inherited columns, and nothing fills them. Capture it with its parent; or, if its rows are pushed \
             inside the parent's, name that column here, as array = \"line_items\"; or remove the marks",
        ),
        _ => Ok(()),
    }
}
