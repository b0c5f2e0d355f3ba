//! The tables whose changes reach captured rows through foreign keys that capture cannot follow. Pure.
//!
//! Invariant: a logged change that may alter a captured value, through however many tables, has its `[[table]]` read again.

use serde::{Deserialize, Serialize};

use super::foreign_key::{ForeignKey, ReferentialAction};
use crate::binlog::alteration::{ColumnChange, ColumnEdit};
use crate::binlog::column_definition::{Place, TableDefinition};
use crate::binlog::definition::TableChange;
use crate::binlog::event::{Action, RowsHeader};
use crate::binlog::row::RowDecoder;
use crate::binlog::table_map::StorageType;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::table_names::{NameCase, TableName};

/// The changes of a table that matter. Checkpoints keep it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WatchedTable {
    pub name: TableName,
    pub deletes: bool,
    /// Updates of the columns with these indexes.
    pub columns: Vec<usize>,
}

impl WatchedTable {
    /// Which changes of the parent cause such a change through this key: deletes, and updates of the columns that it refers to.
    pub fn causes(&self, definition: &TableDefinition, key: &ForeignKey) -> (bool, bool) {
        let is_changed = |column: &DeclaredColumn| {
            column.rules.is_some_and(|rules| rules.is_generated) || key.columns.iter().any(|name| column.is_named(name))
        };
        let changes_column = self.columns.iter().filter_map(|at| definition.columns.get(*at)).any(is_changed);
        let deletes = match key.on_delete {
            ReferentialAction::Restrict => false,
            ReferentialAction::Cascade => self.deletes,
            ReferentialAction::Set => changes_column,
        };
        (deletes, changes_column && key.on_update != ReferentialAction::Restrict)
    }

    /// `rows`: with the types of their columns. `None`: they cannot be decoded.
    pub fn is_changed_by(&self, action: Option<Action>, rows: Option<(&[StorageType], RowsHeader<'_>)>) -> bool {
        match action {
            Some(Action::Insert) => false,
            Some(Action::Delete) => self.deletes,
            Some(Action::Update) if self.columns.is_empty() => false,
            _ => rows.and_then(|(types, rows)| self.is_updated(types, rows)).unwrap_or(true),
        }
    }

    fn is_updated(&self, types: &[StorageType], rows: RowsHeader<'_>) -> Option<bool> {
        types.get(*self.columns.iter().max()?)?;
        let (mut decoder, mut before) = (RowDecoder::new(types, &self.columns, rows).ok()?, Vec::new());
        while let Some((is_after, cells)) = decoder.read_next().ok()? {
            if is_after && cells != before {
                return Some(true);
            }
            cells.clone_into(&mut before);
        }
        Some(false)
    }

    /// May the statement change its rows, move its columns, or give it another foreign key?
    pub fn is_outdated_by(&self, change: &TableChange, case: NameCase) -> bool {
        let is_it = |name: &TableName| name.is(&self.name, case);
        let keeps_places = |change: &ColumnChange| match &change.edit {
            ColumnEdit::Added(clause) | ColumnEdit::Replaced(_, clause) => clause.place == Place::Unchanged,
            ColumnEdit::Renamed { .. } => true,
            ColumnEdit::Dropped(_) => false,
        };
        match change {
            TableChange::Created { name, .. } | TableChange::Rewritten { name, .. } => is_it(name),
            // Nothing cascades from a table that is gone.
            TableChange::Dropped(_) | TableChange::DatabaseDropped(_) => false,
            TableChange::Altered { name, alteration, .. } => {
                let moves = !self.columns.is_empty() && !alteration.columns.iter().all(keeps_places);
                is_it(name) && (moves || !alteration.acted_on.is_empty())
            }
            TableChange::Renamed(pairs) => pairs.iter().any(|(from, to)| is_it(from) || is_it(to)),
            TableChange::LoggedAsText { databases, .. } => {
                databases.iter().any(|it| case.is_same(it, &self.name.database))
            }
            TableChange::Unclear(statement) => statement.text.to_lowercase().contains(&self.name.table.to_lowercase()),
        }
    }
}
