//! Decides whether a table's rows, as far as they are read, are the same after it was altered. Pure.
//!
//! Invariant: they count as the same only if each column that is read is the column that it was, and none of its values and
//! no row can have changed. Names and types alone prove nothing.

use holdfast_model::schema::Table;

use super::alteration::{Alteration, ColumnEdit};
use super::altered_table::{AlteredTable, ColumnOrigin};
use super::column_definition::TableDefinition;
use super::column_mapping::ColumnMapping;
use super::column_widening::is_widened;
use super::definition::Misfits;
use crate::rows::column_conversion::{DeclaredColumn, UsedColumn};
use crate::rows::column_rules::ColumnRules;
use crate::rows::table_names::TableName;

/// Follows one table's definition. An error says why rows may have changed.
pub struct KeptRows<'a> {
    pub table: &'a Table,
    pub name: &'a TableName,
    /// If not, a doubt stops the source permanently, and less is doubted.
    pub can_read_again: bool,
}

impl KeptRows<'_> {
    /// The columns of a table that a statement has made.
    pub fn created(&self, definition: TableDefinition) -> Result<ColumnMapping, String> {
        let mapping = self.mapping(definition)?;
        mapping.read_columns().try_for_each(check_texts)?;
        Ok(mapping)
    }

    /// The columns after an `alter table`.
    pub fn altered(
        &self,
        before: &ColumnMapping,
        alteration: &Alteration,
        misfits: Misfits,
    ) -> Result<ColumnMapping, String> {
        let altered = AlteredTable::new(&before.definition, alteration)
            .ok_or("the statement does not fit the columns that are known")?;
        let check_same = |old: &UsedColumn, index: usize| match altered.origins[index].index() == Some(old.index) {
            true => Ok(()),
            false => Err(format!("{} is another column now", altered.definition.columns[index].name)),
        };
        // First by name: the other column's type may not be known, and would be given as the reason.
        for (old, column) in before.used.iter().zip(before.read_columns()) {
            altered.definition.find(&column.name).map_or(Ok(()), |index| check_same(old, index))?;
        }
        let after = self.mapping(altered.definition.clone())?;
        let is_acted_on = |column: &&DeclaredColumn| alteration.acted_on.iter().any(|name| column.is_named(name));
        if let Some(column) = after.read_columns().find(is_acted_on) {
            return Err(format!("{} has a foreign key now whose cascading changes are not logged", column.name));
        }
        let keeps = |old: &DeclaredColumn, index: usize| {
            let new = &altered.definition.columns[index];
            if alteration.required.iter().any(|name| new.is_named(name)) {
                self.check_nulls(old, new, misfits)?;
            }
            let is_redefined = matches!(altered.origins[index], ColumnOrigin::Redefined(_));
            if is_redefined { check_texts(new).and(self.check_values(old, new)) } else { Ok(()) }
        };
        for (old, new) in before.used.iter().zip(&after.used) {
            check_same(old, new.index)?;
            keeps(&before.definition.columns[old.index], new.index)?;
        }
        // A server may copy the table for any statement, and then computes such columns again: from inputs that have changed, or
        // in another time zone. If that is only assumed, or would stop the source, the most usual statements pass.
        let only_adds = !alteration.is_converted
            && alteration.columns.iter().all(|change| matches!(change.edit, ColumnEdit::Added(_)));
        let is_computed = |column: &&DeclaredColumn| {
            self.rules(column).is_generated && (!only_adds || column.rules.is_some() && self.can_read_again)
        };
        if let Some(column) = before.read_columns().find(is_computed) {
            return Err(format!("{} may be a generated column, and recomputed", column.name));
        }
        if misfits == Misfits::Deleted {
            if alteration.may_refuse_rows {
                return Err("rows that break a new constraint may have been left out".into());
            }
            for (index, old) in before.definition.columns.iter().enumerate() {
                // Texts that differed may be equal in another collation.
                let keeps_key = |now: usize| {
                    keeps(old, now).is_ok()
                        && (old.charset.is_none() || altered.origins[now] == ColumnOrigin::Kept(index))
                };
                if self.rules(old).is_referenced && !altered.find(index).is_some_and(keeps_key) {
                    return Err(format!("rows that break a constraint on {} now may have been left out", old.name));
                }
            }
        }
        Ok(after)
    }

    /// The columns after a copy has taken the table's place. Tools copy values by the names of their columns.
    pub fn replaced(&self, before: &ColumnMapping, copy: TableDefinition) -> Result<ColumnMapping, String> {
        let after = self.mapping(copy)?;
        for (old, new) in before.read_columns().zip(after.read_columns()) {
            if !new.is_named(&old.name) {
                return Err(format!("{} is another column now", new.name));
            }
            if old != new {
                check_texts(new)?;
            }
            if self.rules(new).is_not_null {
                self.check_nulls(old, new, Misfits::Deleted)?;
            }
            self.check_values(old, new)?;
        }
        Ok(after)
    }

    pub fn mapping(&self, definition: TableDefinition) -> Result<ColumnMapping, String> {
        ColumnMapping::new(self.table, self.name, definition).map_err(|error| error.reason)
    }

    /// Checkpoints of earlier releases have none.
    fn rules(&self, column: &DeclaredColumn) -> ColumnRules {
        column.rules.unwrap_or(if self.can_read_again { ColumnRules::WORST } else { ColumnRules::BEST })
    }

    /// The column was defined again.
    fn check_values(&self, old: &DeclaredColumn, new: &DeclaredColumn) -> Result<(), String> {
        let (before, after, name) = (self.rules(old), self.rules(new), &new.name);
        if before.is_generated || after.is_generated {
            Err(format!("{name} may be computed in another way"))
        } else if after.is_auto_increment && !before.is_auto_increment {
            Err(format!("auto_increment gives numbers to the zeros and nulls of {name}"))
        } else if !is_widened(old, new) {
            Err(format!("not every value of {name} may be the same as a {}", new.sql_type))
        } else {
            Ok(())
        }
    }

    /// The column may refuse nulls now.
    fn check_nulls(&self, old: &DeclaredColumn, new: &DeclaredColumn, misfits: Misfits) -> Result<(), String> {
        // A timestamp gets the time of day in any mode.
        let would_fail = misfits == Misfits::Refused && new.base() != "timestamp";
        match self.rules(old).is_not_null || would_fail {
            true => Ok(()),
            false => Err(format!("the nulls of {} may have become values", new.name)),
        }
    }
}

fn check_texts(column: &DeclaredColumn) -> Result<(), String> {
    match column.has_known_texts() {
        true => Ok(()),
        false => Err(format!("the log does not say how the texts of {} are stored", column.name)),
    }
}
