//! What a database does with a column's values, apart from its type; and the form in which checkpoints keep a column. Pure.
//!
//! Invariant: a stored column has three fields, as in every release, so that nodes of different versions read each other's
//! checkpoints. The rules follow the type, where earlier releases pass them over.

use serde::{Deserialize, Serialize};

use super::column_conversion::DeclaredColumn;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ColumnRules {
    /// Set only if it is sure to have no nulls.
    pub is_not_null: bool,
    pub is_auto_increment: bool,
    /// Its values are computed from other columns.
    pub is_generated: bool,
    /// A unique key, a check, a foreign key or the partitioning may depend on it, also through a generated column.
    pub is_referenced: bool,
}

impl ColumnRules {
    /// Of all rules that a column may have, those under which a statement does the most harm.
    pub const WORST: Self =
        Self { is_not_null: false, is_auto_increment: false, is_generated: true, is_referenced: true };
    /// Those under which it does the least.
    pub const BEST: Self =
        Self { is_not_null: true, is_auto_increment: true, is_generated: false, is_referenced: false };
}

/// Stands between the type and the letters of the rules: `int unsigned /na`.
const RULES: &str = " /";
const LETTERS: [char; 4] = ['n', 'a', 'g', 'r'];

#[derive(Serialize, Deserialize)]
pub struct StoredColumn {
    name: String,
    sql_type: String,
    charset: Option<String>,
}

impl From<DeclaredColumn> for StoredColumn {
    fn from(DeclaredColumn { name, mut sql_type, charset, rules }: DeclaredColumn) -> Self {
        if let Some(ColumnRules { is_not_null, is_auto_increment, is_generated, is_referenced }) = rules {
            let letters = LETTERS.into_iter().zip([is_not_null, is_auto_increment, is_generated, is_referenced]);
            sql_type += RULES;
            sql_type.extend(letters.filter_map(|(letter, is_set)| is_set.then_some(letter)));
        }
        Self { name, sql_type, charset }
    }
}

impl From<StoredColumn> for DeclaredColumn {
    fn from(StoredColumn { name, sql_type, charset }: StoredColumn) -> Self {
        // A label may have the same signs, but then a parenthesis follows.
        let split = sql_type.rsplit_once(RULES).filter(|(_, letters)| letters.chars().all(char::is_alphabetic));
        let Some((sql_type, letters)) = split else { return Self { name, sql_type, charset, rules: None } };
        let [is_not_null, is_auto_increment, is_generated, is_referenced] = LETTERS.map(|it| letters.contains(it));
        let rules = ColumnRules { is_not_null, is_auto_increment, is_generated, is_referenced };
        Self { name, sql_type: sql_type.to_owned(), charset, rules: Some(rules) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::column_conversion::ColumnConversion;

    #[test]
    fn rules_are_stored_where_earlier_releases_pass_them_over() {
        for sql_type in ["", "date", "int(10) unsigned", "binary(16)", "enum('a /n','b')"] {
            for rules in [None, Some(ColumnRules::default()), Some(ColumnRules::WORST), Some(ColumnRules::BEST)] {
                let column = DeclaredColumn { name: "a".into(), sql_type: sql_type.into(), charset: None, rules };
                let stored = StoredColumn::from(column.clone());
                let as_released = DeclaredColumn { sql_type: stored.sql_type.clone(), ..column.clone() };
                assert_eq!(ColumnConversion::of(&as_released), ColumnConversion::of(&column), "{as_released:?}");
                assert_eq!(DeclaredColumn::from(stored), column);
            }
        }
    }
}
