//! A view whose rows are stored, and the table that holds them. Pure.
//!
//! Nobody writes that table's definition: it follows from the view's SQL. Stored rows and metrics know it as any other table.
//!
//! Invariant: a column of such a table keeps its place and its type. One that the SQL no longer gives is dropped, and a new one is added.
//! What was dropped may come back, since the view's task computes whatever the table lacks.

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::catalog::Catalog;
use super::schema::{Table, TableConfig};
use super::table_config::{is_added, is_dropped, stored_column};
use super::view::View;

#[derive(Debug)]
pub struct MaintainedView {
    pub view: View,
    pub table: Arc<Table>,
    /// The tables that its SQL reads, also through other views.
    pub inputs: Vec<Arc<Table>>,
    /// What its SQL is planned with. All views are plain ones there.
    pub planned_with: Arc<Catalog>,
}

impl MaintainedView {
    /// Its inputs, then its own table.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.inputs.iter().chain([&self.table])
    }

    /// The one in this place of `tables`.
    pub fn table_at(&self, place: usize) -> &Arc<Table> {
        self.inputs.get(place).unwrap_or(&self.table)
    }

    /// Nodes that have the same one agree on the view, and can read each other's rows of its tables.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.table.row_choice.to_le_bytes());
        self.tables().for_each(|table| hasher.update(&table.typed_fingerprint().to_le_bytes()));
        hasher.digest()
    }
}

/// `planned`: the table that a view's SQL gives now. `stored`: the one that has its rows so far.
fn continued(stored: &TableConfig, planned: TableConfig) -> TableConfig {
    // That change is refused as it is.
    if (&stored.partition_by, &stored.time) != (&planned.partition_by, &planned.time) {
        return planned;
    }
    let mut columns = toml::map::Map::new();
    for (name, column) in &stored.columns {
        let now = planned.columns.get(name);
        let dropped = now.is_none_or(is_dropped);
        columns.insert(name.clone(), stored_column(now.unwrap_or(column), is_added(column), dropped));
    }
    for (name, column) in planned.columns.iter().filter(|(name, _)| !stored.columns.contains_key(*name)) {
        columns.insert(name.clone(), stored_column(column, true, false));
    }
    TableConfig { columns, ..planned }
}

/// The tables of views, as they are put in force after those of `before`. The table of a view that is gone is dropped.
pub fn following(before: &[TableConfig], mut now: Vec<TableConfig>, views: &[View]) -> Vec<TableConfig> {
    for stored in before {
        let is_maintained = views.iter().any(|view| view.maintained && view.name == stored.name);
        match now.iter_mut().find(|table| table.name == stored.name) {
            Some(table) => *table = continued(stored, table.clone()),
            None => now.push(TableConfig { dropped: !is_maintained, ..stored.clone() }),
        }
    }
    now.sort_by(|one, other| one.name.cmp(&other.name));
    now
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition_set::DefinitionSet;

    fn set(columns: Option<&str>) -> DefinitionSet {
        let table = |columns| {
            let text = format!(
                "name = 'lines'\nkey = []\npartition_by = 'seller'\nview_digest = 7\ncolumns = {{ {columns} }}"
            );
            toml::from_str(&text).expect("a table")
        };
        let view = |_| View { name: "lines".into(), maintained: true, ..View::default() };
        let tables = columns.map(table).into_iter().collect();
        DefinitionSet { tables, views: columns.map(view).into_iter().collect(), ..DefinitionSet::default() }
    }

    fn change(before: &DefinitionSet, columns: Option<&str>) -> Result<DefinitionSet, String> {
        let now = set(columns).following(before);
        before.changes(&now, |_| false).map(|_| now).map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn a_view_gains_loses_and_reorders_columns_while_stored_rows_keep_their_meaning() {
        let first = set(Some("seller = 'int', price = 'int', note = 'text'"));
        let second = change(&first, Some("units = 'int', price = 'int', seller = 'int'")).expect("it is allowed");
        let [before, now] = [&first, &second].map(|it| Table::new(&it.tables[0]).expect("a table"));
        assert!(now.has_rows(before.fingerprint));
        assert_eq!((now.column("price"), now.column("note"), now.column("units")), (Some(1), None, Some(4)));
        assert_eq!(second.clone().following(&second), second);
    }

    #[test]
    fn another_type_is_refused_also_for_a_column_that_was_dropped() {
        let first = set(Some("seller = 'int', price = 'int'"));
        let without = change(&first, Some("seller = 'int'")).expect("it is allowed");
        for before in [&first, &without] {
            let refusal = change(before, Some("seller = 'int', price = 'text'")).expect_err("rows have ints");
            assert!(refusal.contains("view 'lines'") && refusal.contains("another name"), "{refusal}");
        }
        assert_eq!(change(&without, Some("seller = 'int', price = 'int'")), Ok(first));
    }

    #[test]
    fn the_table_of_a_view_that_is_left_out_is_dropped_until_the_view_comes_back() {
        let first = set(Some("seller = 'int'"));
        let dropped = change(&first, None).expect("it is allowed");
        assert!(dropped.tables[0].dropped);
        assert_eq!(change(&dropped, None).as_ref(), Ok(&dropped));
        assert_eq!(change(&dropped, Some("seller = 'int'")), Ok(first));
    }
}
