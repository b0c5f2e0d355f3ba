//! Finds the relations that hold a `[[table]]`'s rows, and its columns in each. Pure.
//!
//! Invariant: a table has the rows that `select` shows: its own, its partitions' and its children's. Each counts once.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::schema::Table;

use super::catalog::{CatalogColumn, CatalogRelation, ServerCatalog};
use super::row_key::{FoundRowKey, row_key};
use super::value::PrintedForm;
use crate::binlog::column_mapping::{ColumnMapping, find_columns};
use crate::blocking_error::BlockingError;
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::schema_value;
use crate::rows::table_names::{NameCase, TablePattern};

/// A table that `tables` names.
#[derive(Debug, Clone)]
pub struct TableTree {
    pub root: u32,
    /// The root, and all below it.
    pub relations: Vec<u32>,
    pub mapping: ColumnMapping,
    /// In the order of the `[[table]]`.
    pub forms: Vec<PrintedForm>,
    /// The same for all trees of a `[[table]]`.
    pub row_key: FoundRowKey,
}

/// `text` and `varchar` become each other without a change of any value.
pub fn stored_type(oid: u32) -> u32 {
    const TEXT: u32 = 25;
    const VARCHAR: u32 = 1043;
    if oid == VARCHAR { TEXT } else { oid }
}

/// The highest table that `tables` names, from this one upwards.
fn root_of(catalog: &ServerCatalog, captured: &CapturedTable, oid: u32) -> Option<u32> {
    let relation = catalog.relations.get(&oid)?;
    let is_named = match relation.kind {
        // A pattern does not mean views. One that is named gets an error.
        'v' | 'm' => captured.patterns.iter().any(|pattern| pattern.is_exact() && pattern.name == relation.name),
        _ => TablePattern::choose(&captured.patterns, &relation.name, NameCase::Matters),
    };
    let mut parents = relation.parents.iter().filter(|parent| !parent.is_detaching);
    parents.find_map(|parent| root_of(catalog, captured, parent.oid)).or(is_named.then_some(oid))
}

/// Those with a table that `tables` names, whether it can be captured or not.
pub fn named_schemas(catalog: &ServerCatalog, captured: &CapturedTable) -> BTreeSet<String> {
    let roots = catalog.relations.keys().filter_map(|oid| root_of(catalog, captured, *oid));
    roots.map(|root| catalog.relations[&root].name.database.to_string()).collect()
}

impl TableTree {
    pub fn all(catalog: &ServerCatalog, captured: &CapturedTable) -> Result<Vec<Self>, BlockingError> {
        let mut trees = BTreeMap::<u32, Vec<u32>>::new();
        for (oid, CatalogRelation { name, .. }) in &catalog.relations {
            let is_chosen = |root: &u32| captured.schemas.has(&catalog.relations[root].name.database);
            let Some(root) = root_of(catalog, captured, *oid).filter(is_chosen) else { continue };
            if captured.patterns.iter().any(|it| it.is_excluded && it.matches(name, NameCase::Matters)) {
                let reason =
                    format!("`tables` leaves out {name}, which is a part of {}", catalog.relations[&root].name);
                return Err(BlockingError::server(reason, "name either the whole table, or only some of its parts"));
            }
            trees.entry(root).or_default().push(*oid);
        }
        let trees = trees.into_iter().map(|(root, relations)| Self::new(catalog, &captured.table, root, relations));
        let mut trees = trees.collect::<Result<Vec<_>, _>>()?;
        let key = row_key(catalog, captured, &trees);
        trees.iter_mut().for_each(|tree| tree.row_key.clone_from(&key));
        Ok(trees)
    }

    fn new(catalog: &ServerCatalog, table: &Table, root: u32, relations: Vec<u32>) -> Result<Self, BlockingError> {
        let CatalogRelation { name, columns, .. } = &catalog.relations[&root];
        let names = Vec::from_iter(columns.iter().map(|column| column.name.as_str()));
        // The mapping reports what is wrong with the names.
        let found = find_columns(table, &names).unwrap_or_default();
        let wanted = |index| found.iter().find(|(_, it)| *it == Some(index)).map(|(at, _)| table.columns[*at].kind);
        let declared =
            Vec::from_iter(columns.iter().enumerate().map(|(index, it)| catalog.declared(it, wanted(index))));
        let mapping = ColumnMapping::new(table, name, declared.into())?;
        let forms = mapping.used.iter().filter_map(|used| catalog.form(&columns[used.index], wanted(used.index)));
        let forms = forms.map(|(form, _)| form).collect();
        Ok(Self { root, relations, mapping, forms, row_key: Ok(Vec::new()) })
    }

    /// What its rows have in the `[[table]]`'s column for the schema, if there is one.
    pub fn schema_value(&self) -> Option<&str> {
        schema_value(&self.mapping.used)
    }

    pub fn has_types_of(&self, other: &Self) -> bool {
        let mut types = self.mapping.read_columns().zip(other.mapping.read_columns());
        self.forms == other.forms && types.all(|(own, other)| own.base() == other.base())
    }

    /// In the order of the `[[table]]`. All relations of a tree have the root's columns, in any order.
    pub fn columns<'a>(&'a self, relation: &'a CatalogRelation) -> impl Iterator<Item = &'a CatalogColumn> {
        self.mapping.read_columns().filter_map(|read| relation.columns.iter().find(|column| column.name == read.name))
    }
}
