//! Tells by which `where`, inheritance or view a table's rows were chosen. Pure.
//!
//! Invariant: a table's digest changes whenever one of these does, also in a table that it inherits from. It is 0 if it has none.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::inheritance::Inheritance;
use crate::schema::Table;

/// By a table's first name: its digest, unless that is 0.
pub type RowChoices = BTreeMap<Arc<str>, u64>;

/// `all`: the catalog's tables, of which none is its own ancestor.
pub(crate) fn digest(table: &Table, all: &[Arc<Table>]) -> u64 {
    if let Some(digest) = table.view_digest {
        return digest;
    }
    let mut described = table.filter.as_ref().map(|filter| filter.meaning().to_owned()).unwrap_or_default();
    let parent = table.parent.as_ref().and_then(|link| all.iter().find(|it| it.is_named(&link.table)));
    if let Some(parent) = parent
        && let Ok(Some(Inheritance { join, columns })) = Inheritance::between(table, parent)
    {
        described += &format!(" of {} {}", parent.name, digest(parent, all));
        described.extend(join.iter().chain(&columns).map(|pair| format!(" {}={}", pair.child, pair.parent)));
    }
    if described.is_empty() { 0 } else { xxh3_64(described.as_bytes()) }
}

pub fn of_tables(tables: &[Arc<Table>]) -> RowChoices {
    let choosing = tables.iter().filter(|table| table.row_choice != 0);
    choosing.map(|table| (table.name.clone(), table.row_choice)).collect()
}
