//! Decides whether capture can follow the foreign key from a table to its `parent`. Pure.
//!
//! Invariant: a foreign key that changes rows without a trace in the log has a rule, or its table is refused with the way out.

use holdfast_model::schema::{ColumnType, Table};
use serde::{Deserialize, Serialize};

use super::foreign_key::{ForeignKey, ReferentialAction};
use crate::binlog::created_table::CreatedTable;
use crate::rows::captured_table::CapturedTable;
use crate::rows::table_names::{NameCase, TableName};

/// What changes of its parent do to a table, and the log does not show. Checkpoints keep it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CascadeRule {
    /// The column of the parent's `[[table]]` that the child refers to.
    pub parent_column: usize,
    pub on_delete: bool,
    pub on_update: bool,
}

/// The foreign key with an action that the table's `parent` means.
pub fn parent_key<'a>(table: &Table, created: &'a CreatedTable) -> Option<&'a ForeignKey> {
    let column = &table.columns[table.parent.as_ref()?.column];
    created.foreign_keys.iter().find(|key| key.acts() && key.columns.iter().any(|name| column.fits(name).is_some()))
}

impl CascadeRule {
    /// `key` is of the database's table `name`. An error says what stands in the way.
    pub fn new(child: &CapturedTable, name: &TableName, key: &ForeignKey, case: NameCase) -> Result<Self, String> {
        let referenced = key.parent_of(name);
        let parent = child.parent.as_deref().filter(|parent| parent.has(&referenced, case));
        let Some((parent, link)) = parent.zip(child.table.parent.as_ref()) else {
            return Err(format!("capture {referenced} in the same [[source]], and name its [[table]] in `parent`"));
        };
        if !child.is_one_table() || !parent.is_one_table() {
            return Err("name one table for the child and one for the parent, without %: shards may repeat keys".into());
        }
        if key.on_delete == ReferentialAction::Set {
            return Err("make it cascade, since `on delete set null` and `set default` cannot be followed".into());
        }
        if child.table.history.outlives_source() {
            return Err("do without archived_after_days and captured_from in the child".into());
        }
        let [column] = key.parent_columns.as_slice() else { return Err("give it a single column".into()) };
        let kind = child.table.columns[link.column].kind;
        let is_referenced = |at: &usize| {
            let known = &parent.table.columns[*at];
            known.fits(column).is_some() && known.kind == kind && matches!(kind, ColumnType::Int | ColumnType::Text)
        };
        let parent_column = parent.table.key.iter().copied().find(is_referenced).ok_or_else(|| {
            format!("have '{column}' in the parent's `key`, as int in both [[table]]s or as text in both")
        })?;
        let [on_delete, on_update] = [key.on_delete, key.on_update].map(|it| it != ReferentialAction::Restrict);
        Ok(Self { parent_column, on_delete, on_update })
    }
}
