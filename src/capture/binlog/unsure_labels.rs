//! Labels of enums and sets that a table's definition may show damaged. Pure.
//!
//! The log has only a label's number. The definition has `?` for a letter that it cannot show, such as an emoji. A snapshot has the
//! true texts, so it confirms a label that does have a question mark.
//!
//! Invariant: a label is confirmed only if a row had exactly its text, and no other label is shown so.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::column_mapping::ColumnMapping;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::ColumnConversion;
use crate::rows::sql_text::GARBLED;
use crate::rows::table_names::TableName;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShownLabel {
    pub table: TableName,
    pub column: String,
    pub text: String,
    /// Another label is shown with the same text.
    is_ambiguous: bool,
}

struct UnsureLabel {
    /// Among a row's cells.
    cell: usize,
    /// Among the column's labels.
    index: usize,
    is_of_set: bool,
    shown: ShownLabel,
}

/// Those of one table. Most have none.
pub struct UnsureLabels(Vec<UnsureLabel>);

impl UnsureLabels {
    pub fn new(table: &TableName, mapping: &ColumnMapping) -> Self {
        let mut all = Vec::new();
        for (cell, (used, column)) in mapping.used.iter().zip(mapping.read_columns()).enumerate() {
            let (ColumnConversion::Enum(labels) | ColumnConversion::Set(labels)) = &used.conversion else { continue };
            let is_of_set = matches!(used.conversion, ColumnConversion::Set(_));
            for (index, text) in labels.iter().enumerate().filter(|(_, text)| text.contains(['?', GARBLED])) {
                let is_ambiguous = labels.iter().filter(|other| *other == text).count() > 1;
                let shown =
                    ShownLabel { table: table.clone(), column: column.name.clone(), text: text.clone(), is_ambiguous };
                all.push(UnsureLabel { cell, index, is_of_set, shown });
            }
        }
        Self(all)
    }

    /// Adds those that a logged row has. `target`: the index of its `[[table]]`.
    #[inline]
    pub fn note_logged(&self, target: usize, cells: &[SourceCell<'_>], logged: &mut BTreeSet<(usize, ShownLabel)>) {
        for label in &self.0 {
            let is_used = match cells[label.cell] {
                SourceCell::Label(number) => number == label.index as u64 + 1,
                SourceCell::Bits(bits) => bits.checked_shr(label.index as u32).is_some_and(|bits| bits & 1 == 1),
                _ => false,
            };
            if is_used {
                logged.insert((target, label.shown.clone()));
            }
        }
    }

    /// Adds those that a snapshot's row confirms.
    #[inline]
    pub fn note_read(&self, cells: &[SourceCell<'_>], confirmed: &mut BTreeSet<ShownLabel>) {
        for UnsureLabel { cell, is_of_set, shown, .. } in &self.0 {
            let SourceCell::Text(value) = cells[*cell] else { continue };
            let has_it = value == shown.text || *is_of_set && value.split(',').any(|part| part == shown.text);
            if has_it && !shown.is_ambiguous && !confirmed.contains(shown) {
                confirmed.insert(shown.clone());
            }
        }
    }

    /// For `doctor`.
    pub fn advice(&self) -> Option<String> {
        let ShownLabel { table, column, text, .. } = &self.0.first()?.shown;
        Some(format!(
            "{table}.{column} has the label '{text}': if its `?` stands for an emoji, each change of such a row has the table \
             verified, and answers are not exact meanwhile; use a varchar then"
        ))
    }
}
