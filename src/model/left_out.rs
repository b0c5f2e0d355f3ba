//! What stays in force though a file leaves it out, so that the file from before a change can be applied again. Pure.
//!
//! Invariant: no row is lost by leaving something out. Where it may be a renaming that lacks its `was`, nothing is kept, so that the change is refused.

use super::table_config::{ColumnConfig, TableConfig, is_added, is_dropped, stored_column};
use super::table_history::NEVER_ARCHIVED;

/// Adds to `now` what it lacks of `before`, and says what.
pub fn keep_left_out(before: &[TableConfig], now: &mut Vec<TableConfig>) -> Vec<String> {
    let is_among =
        |all: &[TableConfig], table: &TableConfig| all.iter().any(|it| it.first_name() == table.first_name());
    // The tables of views follow from their SQL.
    let has_new_table = now.iter().any(|table| !table.is_of_view() && !is_among(before, table));
    let mut kept = Vec::new();
    for earlier in before.iter().filter(|table| !table.is_of_view()) {
        match now.iter_mut().find(|table| table.first_name() == earlier.first_name()) {
            Some(table) => {
                keep_columns(earlier, table, &mut kept);
                keep_widths(earlier, table, &mut kept);
                if let Some(days) = earlier
                    .archived_after_days
                    .filter(|days| table.archived_after_days.is_none() && *days != NEVER_ARCHIVED)
                {
                    kept.push(format!(
                        "table '{}' stays with archived_after_days = {days}; {NEVER_ARCHIVED} drops its archived rows",
                        table.name
                    ));
                    table.archived_after_days = Some(days);
                }
                // Days are written so that they compare as texts do.
                if let Some(day) =
                    earlier.captured_from.as_ref().filter(|_| table.captured_from < earlier.captured_from)
                {
                    kept.push(format!(
                        "table '{}' stays captured from {day} on: earlier days may have loaded rows",
                        table.name
                    ));
                    table.captured_from = Some(day.clone());
                }
            }
            None if has_new_table => {}
            None => {
                let said =
                    format!("table '{}' is left out, and keeps its rows; `dropped = true` drops it", earlier.name);
                kept.extend((!earlier.dropped).then_some(said));
                now.push(earlier.clone());
            }
        }
    }
    kept
}

/// A widened column remembers its first type, by which stored rows know it, and never gets narrower.
fn keep_widths(before: &TableConfig, now: &mut TableConfig, kept: &mut Vec<String>) {
    for (earlier_name, earlier) in &before.columns {
        let name =
            now.columns.keys().find(|name| now.first_name_of(name) == before.first_name_of(earlier_name)).cloned();
        let Some(name) = name else { continue };
        let (Ok(old), Ok(new)) = (ColumnConfig::read(earlier), ColumnConfig::read(&now.columns[&name])) else {
            continue;
        };
        let (first, kind) =
            (old.first_type.unwrap_or(old.kind), if new.kind.holds(old.kind) { new.kind } else { old.kind });
        if kind == first || !new.kind.holds(first) {
            continue;
        }
        kept.extend((kind != new.kind).then(|| format!("column '{name}' of table '{}' stays {kind}", now.name)));
        let mut long = now.columns[&name].as_table().cloned().unwrap_or_default();
        long.insert("type".into(), kind.to_string().into());
        long.insert("first_type".into(), stored_column(earlier, false, false));
        now.columns[&name] = long.into();
    }
}

/// Only those that were added: no earlier file lacks the others.
fn keep_columns(before: &TableConfig, now: &mut TableConfig, kept: &mut Vec<String>) {
    let has = |table: &TableConfig, first: &str| table.columns.keys().any(|name| table.first_name_of(name) == first);
    if now.columns.keys().any(|name| !has(before, now.first_name_of(name))) {
        return;
    }
    for (name, column) in before.columns.iter().filter(|(_, column)| is_added(column)) {
        if !has(now, before.first_name_of(name)) {
            let said =
                format!("column '{name}' of table '{}' is left out, and stays; `dropped = true` drops it", now.name);
            kept.extend((!is_dropped(column)).then_some(said));
            now.columns.insert(name.clone(), column.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, keys: &str, columns: &str) -> TableConfig {
        let text = format!(
            "name = '{name}'\nkey = []\npartition_by = 'm'\ntime = 'at'\n{keys}\ncolumns = {{ m = 'int'{columns} }}"
        );
        toml::from_str(&text).expect("a table")
    }

    const COUPON: &str = ", coupon = { type = 'text', added = true }";

    #[test]
    fn the_file_from_before_leaves_new_tables_columns_and_loaded_days_as_they_are() {
        let history = "captured_from = '2025-01-01'\narchived_after_days = 9";
        let before = vec![table("orders", history, COUPON), table("items", "", "")];
        let mut now = vec![table("orders", "", "")];
        assert_eq!(keep_left_out(&before, &mut now).len(), 4);
        assert_eq!(now, before);
    }

    #[test]
    fn what_may_be_a_renaming_is_not_kept() {
        let before = [table("orders", "", COUPON), table("items", "", "")];
        let file = vec![table("orders", "", &COUPON.replace("coupon", "code")), table("lines", "", "")];
        let mut now = file.clone();
        assert_eq!((keep_left_out(&before, &mut now), now), (Vec::new(), file));
    }
}
