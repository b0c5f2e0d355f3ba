//! Finds the key by which holdfast can keep a table's rows, if the log has no old ones. Pure.
//!
//! Invariant: it only chooses. The reader checks each message's key, and the index that no two rows share one.

use std::collections::BTreeSet;

use super::catalog::{CatalogColumn, ServerCatalog};
use super::layout::TableTree;
use super::value::PrintedForm;
use crate::kept::layout::{KeptLayout, RowKey};
use crate::rows::captured_table::CapturedTable;

/// The error says why rows cannot be kept.
pub type FoundRowKey = Result<RowKey, &'static str>;

fn key_of(catalog: &ServerCatalog, captured: &CapturedTable, tree: &TableTree) -> FoundRowKey {
    let root = &catalog.relations[&tree.root];
    if root.primary_key.is_empty() {
        return Err("the [[table]] has a table with no primary key over all its partitions, or a deferrable one");
    }
    if tree.relations.iter().any(|oid| *oid != tree.root && !catalog.relations[oid].is_partition) {
        return Err("the [[table]] has a table that others inherit from");
    }
    let layout = KeptLayout::new(&captured.table, RowKey::new());
    // Two keys may give the same double.
    let is_whole = |at: usize, column: &CatalogColumn| {
        layout.is_read(at) && (tree.forms[at] != PrintedForm::Double || catalog.type_name(column) == Some("float8"))
    };
    let place =
        |number: &u16| tree.columns(root).enumerate().position(|(at, it)| it.number == *number && is_whole(at, it));
    let key: Option<BTreeSet<usize>> = root.primary_key.iter().map(place).collect();
    key.map(Vec::from_iter).ok_or("the [[table]] lacks a column of its primary key, or rounds one")
}

/// For all `trees` of a `[[table]]`.
pub fn row_key(catalog: &ServerCatalog, captured: &CapturedTable, trees: &[TableTree]) -> FoundRowKey {
    let table = &captured.table;
    if !captured.can_read {
        return Err("the [[source]] has snapshot = false");
    }
    if table.history.outlives_source() {
        return Err("the [[table]] has archived_after_days or captured_from");
    }
    // `delete-key` could not find its rows.
    if table.has_owner() && table.columns[table.partition_by].is_inherited() {
        return Err("the [[table]] inherits its owner");
    }
    if BTreeSet::from_iter(trees.iter().map(TableTree::schema_value)).len() < trees.len() {
        return Err("other tables of the [[table]] may have the same keys");
    }
    let mut keys = trees.iter().map(|tree| key_of(catalog, captured, tree)).collect::<Result<BTreeSet<_>, _>>()?;
    keys.pop_first().filter(|_| keys.is_empty()).ok_or("other tables of the [[table]] have other primary keys")
}
