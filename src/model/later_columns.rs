//! Columns that a table gets once it has rows. Pure.
//!
//! Invariant: rows that were stored with the definition before can be read with the new one, or the change is refused.

use super::table_config::{TableConfig, is_added};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LaterColumns {
    /// Their names. They stand behind the others, and are marked.
    Marked(Vec<String>),
    /// How they should be defined.
    Unmarked(String),
}

/// Compares two definitions in their stored form. `None`: there are none, or more has changed.
pub fn later_columns(before: &TableConfig, now: &TableConfig) -> Option<LaterColumns> {
    let is_known = |name: &str| before.columns.contains_key(name);
    let (known, new): (toml::Table, toml::Table) =
        now.columns.clone().into_iter().partition(|(name, _)| is_known(name));
    let is_in_order = known.keys().eq(before.columns.keys());
    if new.is_empty() || !is_in_order || *before != (TableConfig { columns: known, ..now.clone() }) {
        return None;
    }
    let are_last = now.columns.keys().take(before.columns.len()).all(|name| is_known(name));
    if are_last && new.values().all(is_added) {
        return Some(LaterColumns::Marked(new.keys().cloned().collect()));
    }
    let marked = |(name, column): (&String, &toml::Value)| {
        let kind = column.get("type").unwrap_or(column);
        format!("{name} = {{ type = {kind}, added = true }}")
    };
    Some(LaterColumns::Unmarked(new.iter().map(marked).collect::<Vec<_>>().join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(before: &str, now: &str) -> Option<LaterColumns> {
        let [before, now] = [before, now].map(|columns| {
            let text =
                format!("name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = {{ {columns} }}");
            toml::from_str::<TableConfig>(&text).expect("a table").stored()
        });
        later_columns(&before, &now)
    }

    #[test]
    fn marked_columns_may_be_added_at_the_end() {
        let (first, more) = ("id = 'int', at = 'date'", "id = 'int', at = 'date', a = { type = 'int', added = true }");
        let new = |names: &[&str]| Some(LaterColumns::Marked(names.iter().map(|name| (*name).to_owned()).collect()));
        assert_eq!(found(first, more), new(&["a"]));
        assert_eq!(found(more, &format!("{more}, b = {{ type = 'text', added = true }}")), new(&["b"]));
        let in_front = "a = { type = 'int', added = true, from = ['A'] }, id = 'int', at = 'date'";
        assert_eq!(found(first, in_front), new(&["a"]), "it stands behind the others by itself");
    }

    #[test]
    fn whoever_forgets_the_mark_or_the_order_is_told_what_to_write() {
        let first = "id = 'int', at = 'date', a = { type = 'int', added = true }";
        let remedy = Some(LaterColumns::Unmarked("b = { type = \"text\", added = true }".into()));
        assert_eq!(found(first, &format!("{first}, b = 'text'")), remedy);
        assert_eq!(found(first, &format!("b = {{ type = 'text', added = true }}, {first}")), remedy);
    }

    #[test]
    fn other_changes_are_refused() {
        let first = "id = 'int', at = 'date', a = 'int'";
        for now in [
            "id = 'int', at = 'date'",
            "id = 'int', at = 'date', b = { type = 'int', added = true }",
            "at = 'date', id = 'int', a = 'int', b = { type = 'int', added = true }",
            "id = 'int', at = 'date', a = 'text', b = { type = 'int', added = true }",
            "id = 'int', at = 'date', a = { type = 'int', added = true }",
        ] {
            assert_eq!(found(first, now), None, "{now}");
        }
    }
}
