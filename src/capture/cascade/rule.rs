//! Decides whether capture can follow the foreign key from a table to its `parent`. Pure.
//!
//! Invariant: in doubt there is no rule. Then the parent is watched, as those of other foreign keys are.

use holdfast_model::schema::{ColumnType, Table};
use serde::{Deserialize, Serialize};

use super::foreign_key::{ForeignKey, ReferentialAction};
use super::watched::WatchedTable;
use crate::binlog::created_table::CreatedTable;
use crate::blocking_error::{BlockingError, BlockingErrorKind};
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

/// What capture does for the foreign keys of a `[[table]]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyActions {
    pub cascade: Option<CascadeRule>,
    pub watched: Vec<WatchedTable>,
}

/// The foreign key with an action that the table's `parent` means.
pub fn parent_key<'a>(table: &Table, created: &'a CreatedTable) -> Option<&'a ForeignKey> {
    let column = &table.columns[table.parent.as_ref()?.column];
    created.foreign_keys.iter().find(|key| key.acts() && key.columns.iter().any(|name| column.fits(name).is_some()))
}

/// Refuses to inherit by the parent's key if the foreign key refers to another of its columns.
pub fn check_parent_key(
    child: &CapturedTable,
    (name, created): (&TableName, &CreatedTable),
    case: NameCase,
) -> Result<(), BlockingError> {
    let Some((parent, inheritance)) = child.parent.as_ref().zip(child.inheritance()) else { return Ok(()) };
    let (own, id) =
        (&child.table.columns[inheritance.join[0].child], &parent.table.columns[inheritance.join[0].parent]);
    let keys = created.foreign_keys.iter().filter(|key| parent.has(&key.parent_of(name), case));
    let mut pairs = keys.flat_map(|key| key.columns.iter().zip(&key.parent_columns));
    let Some((column, referred)) =
        pairs.find(|(column, referred)| own.fits(column).is_some() && id.fits(referred).is_none())
    else {
        return Ok(());
    };
    let reason = format!("{name}.{column} refers to '{referred}', and would inherit by '{}'", id.name);
    let remedy = format!("give [[table]] '{}' key = [\"{referred}\"]", parent.table.present_name);
    Err(BlockingError::new(BlockingErrorKind::Server, reason, remedy))
}

impl CascadeRule {
    /// `key` is of the database's table `name`.
    pub fn new(child: &CapturedTable, name: &TableName, key: &ForeignKey, case: NameCase) -> Option<Self> {
        let parent = child.parent.as_deref().filter(|parent| parent.has(&key.parent_of(name), case))?;
        // Shards may repeat keys.
        let are_single = child.is_one_table() && parent.is_one_table();
        // Only an index tells the database's rows from archived ones.
        let has_other_rows = child.table.history.outlives_source() && !child.table.inherits();
        if !are_single || key.on_delete == ReferentialAction::Set || has_other_rows {
            return None;
        }
        let [column] = key.parent_columns.as_slice() else { return None };
        let kind = child.table.columns[child.table.parent.as_ref()?.column].kind;
        let is_referenced = |at: &usize| {
            let known = &parent.table.columns[*at];
            known.fits(column).is_some() && known.kind == kind && matches!(kind, ColumnType::Int | ColumnType::Text)
        };
        let parent_column = parent.table.key.iter().copied().find(is_referenced)?;
        // An index finds children only by the whole key.
        if parent.table.columns[parent_column].inherited || child.inheritance().is_some_and(|it| it.join.len() > 1) {
            return None;
        }
        let [on_delete, on_update] = [key.on_delete, key.on_update].map(|it| it != ReferentialAction::Restrict);
        Some(Self { parent_column, on_delete, on_update })
    }
}
