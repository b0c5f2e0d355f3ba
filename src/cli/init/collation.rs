//! Chooses `[query] collation` by the columns that are captured. Pure.
//!
//! Invariant: a remark names each column that queries will compare otherwise than the database does.

use holdfast_model::collation::Collation;
use holdfast_model::schema::ColumnType;

use super::proposal::TableProposal;
use super::text::{setting, string};
use crate::ingest_file::listed;

pub struct CollatedColumn {
    /// With its table's.
    pub name: String,
    pub collation: String,
    pub is_merchant: bool,
}

/// `declared`: the database's columns, each with its collation.
pub fn captured(table: &TableProposal, declared: Vec<(String, String)>) -> impl Iterator<Item = CollatedColumn> {
    declared.into_iter().filter_map(|(from, collation)| {
        let column =
            table.columns.iter().find(|it| it.from == from && !it.is_inherited && it.kind == ColumnType::Text)?;
        let is_merchant = table.merchant.value.as_ref() == Some(&column.name);
        Some(CollatedColumn { name: format!("{}.{}", table.name, column.name), collation, is_merchant })
    })
}

fn chosen(columns: &[CollatedColumn]) -> Collation {
    let known: Vec<Collation> = columns.iter().filter_map(|column| column.collation.parse().ok()).collect();
    let count = |collation: &Collation| (known.iter().filter(|it| *it == collation).count(), *collation);
    known.iter().copied().max_by_key(count).unwrap_or_default()
}

/// Names the columns that have another collation than `section` chooses.
pub fn mismatch(columns: &[CollatedColumn]) -> Option<String> {
    let chosen = chosen(columns);
    let others = columns.iter().filter(|column| column.collation.parse() != Ok(chosen));
    let others: Vec<_> = others.map(|column| format!("{} ({})", column.name, column.collation)).collect();
    (!others.is_empty()).then(|| {
        format!("queries compare texts by {chosen}, unlike the database in {}; see docs/collation.md", listed(&others))
    })
}

/// Empty if texts are compared as bytes.
pub fn section(columns: &[CollatedColumn], remarks: &mut Vec<String>) -> String {
    let chosen = chosen(columns);
    if chosen.is_bytes() {
        return String::new();
    }
    remarks.extend(columns.iter().find(|column| column.is_merchant).map(|CollatedColumn { name, .. }| {
        format!("a condition on {name} reads all merchants, to find its other spellings; --key and a token's keys read only theirs")
    }));
    format!("\n[query]\n{}", setting("collation", string(chosen.name()), "Queries compare texts as the database does."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(collations: &[&str]) -> (String, String) {
        let column = |it: &&str| CollatedColumn { name: "t.c".into(), collation: (*it).into(), is_merchant: false };
        let columns = Vec::from_iter(collations.iter().map(column));
        (section(&columns, &mut Vec::new()), mismatch(&columns).unwrap_or_default())
    }

    #[test]
    fn most_columns_decide_and_the_others_are_named() {
        let (text, remark) = chosen(&["utf8mb3_general_ci", "utf8mb4_general_ci", "latin1_swedish_ci"]);
        assert!(text.contains("collation = \"utf8mb4_general_ci\""), "{text}");
        assert!(remark.contains("t.c (latin1_swedish_ci)") && !remark.contains("utf8mb3"), "{remark}");
        let (text, remark) = chosen(&["utf8mb4_turkish_ci"]);
        assert!(text.is_empty() && remark.contains("utf8mb4_turkish_ci"), "{text} {remark}");
        assert_eq!(chosen(&[]), Default::default());
    }
}
