//! The database's tables at the place up to which its log was read: their definitions, and which `[[table]]` gets their
//! rows. Pure.
//!
//! Invariant: a definition is that of the log at this place, never today's. If the log does not show what a statement did
//! to counted rows, their `[[table]]` is to be read again.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::position::Position;
use serde::{Deserialize, Serialize};

use super::alteration::Alteration;
use super::column_definition::TableDefinition;
use super::column_mapping::ColumnMapping;
use super::definition::{Misfits, NewColumns, TableChange};
use super::kept_rows::KeptRows;
use crate::rows::captured_table::CapturedTable;
use crate::rows::table_names::{NameCase, TableName};

/// A table of the database, as checkpoints keep it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinedTable {
    pub name: TableName,
    pub definition: TableDefinition,
    /// Its rows and statements before are in a snapshot, and are skipped.
    pub since: Position,
}

/// A table whose definition is followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceTable {
    pub name: TableName,
    pub since: Position,
    pub role: TableRole,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TableRole {
    /// Its rows belong to the `[[table]]` with this index.
    Captured(usize, Arc<ColumnMapping>),
    /// An online schema change fills it with the rows of a captured table, and then puts it in that table's place.
    Copy(TableDefinition),
}

/// Rows of these `[[table]]`s changed, and the log does not show how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowsChanged {
    pub targets: Vec<usize>,
    pub reason: String,
}

/// About the most copies that are followed: tools remove theirs.
const MAX_COPIES: usize = 64;

#[derive(Debug, Clone)]
pub struct SourceTables {
    tables: Vec<SourceTable>,
    pub case: NameCase,
    /// If not, a doubt stops the source permanently. So some things that no statement shows are assumed then, as
    /// `docs/migrations.md` says.
    pub can_read_again: bool,
    /// Tables that belong to a `[[table]]` and are known to exist, though they have no definition here.
    pub undefined: BTreeSet<TableName>,
    /// The `[[table]]`s to verify as a precaution.
    pub doubted: BTreeSet<usize>,
    /// Those with a table whose place a copy has taken. Nothing shows that the copy has the same rows.
    pub swapped: BTreeSet<usize>,
    /// Those that get their rows from before `since`, too. Statements are skipped there all the same.
    pub with_early_changes: BTreeSet<usize>,
}

type Change = Result<(), RowsChanged>;

impl SourceTables {
    pub fn new(tables: Vec<SourceTable>) -> Self {
        Self {
            tables,
            case: NameCase::Matters,
            can_read_again: true,
            undefined: BTreeSet::new(),
            doubted: BTreeSet::new(),
            swapped: BTreeSet::new(),
            with_early_changes: BTreeSet::new(),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &SourceTable> {
        self.tables.iter()
    }

    /// The `[[table]]` that gets the table's rows at this place of the log, and how.
    pub fn captured(&self, name: &TableName, at: Position) -> Option<(usize, Arc<ColumnMapping>)> {
        let mut named = self.tables.iter().filter(|table| table.name.is(name, self.case));
        named.find_map(|table| match &table.role {
            TableRole::Captured(target, mapping) if at >= table.since || self.with_early_changes.contains(target) => {
                Some((*target, mapping.clone()))
            }
            _ => None,
        })
    }

    /// Has a snapshot everything that the `[[table]]`'s rows were at this place of the log?
    pub fn is_in_snapshot(&self, target: usize, at: Position) -> bool {
        let is_of = |table: &SourceTable| matches!(table.role, TableRole::Captured(of, _) if of == target);
        self.tables.iter().any(|table| is_of(table) && at < table.since)
    }

    /// The `[[table]]`s with a table in one of these databases whose statements are skipped at this place of the log.
    pub fn skipping_in(&self, databases: &[String], apart_from: Option<&TableName>, at: Position) -> Vec<usize> {
        self.targets(|table| {
            at < table.since
                && databases.iter().any(|database| self.case.is_same(&table.name.database, database))
                && apart_from.is_none_or(|other| !table.name.is(other, self.case))
        })
    }

    /// For checkpoints.
    pub fn defined(&self) -> Vec<DefinedTable> {
        let defined = |table: &SourceTable| DefinedTable {
            name: table.name.clone(),
            since: table.since,
            definition: match &table.role {
                TableRole::Captured(_, mapping) => mapping.trimmed(),
                TableRole::Copy(definition) => definition.clone(),
            },
        };
        self.tables.iter().map(defined).collect()
    }

    fn find(&self, name: &TableName) -> Option<usize> {
        self.tables.iter().position(|table| table.name.is(name, self.case))
    }

    /// Applies a change at this place of the log.
    pub fn apply(&mut self, change: TableChange, captured: &[&CapturedTable], at: Position) -> Change {
        let case = self.case;
        let changed = |targets: Vec<usize>, reason: String| Err(RowsChanged { targets, reason });
        self.undefined.retain(|known| !change.removes(known, case));
        match change {
            TableChange::Created { name, is_conditional, columns } => {
                let target = captured.iter().position(|table| table.has(&name, case));
                match self.find(&name) {
                    _ if target.is_some_and(|target| self.is_in_snapshot(target, at)) => return Ok(()),
                    Some(_) if is_conditional => return Ok(()),
                    Some(known) => drop(self.tables.remove(known)),
                    // A copy may be there from before the log was read.
                    None if is_conditional && target.is_none() => return Ok(()),
                    None => {}
                }
                self.create(name, columns, target, captured, at)
            }
            TableChange::Dropped(name) => match self.find(&name) {
                Some(known) if at < self.tables[known].since => Ok(()),
                Some(known) => match self.tables.remove(known).role {
                    TableRole::Captured(target, _) => changed(vec![target], format!("{name} was dropped")),
                    TableRole::Copy(_) => Ok(()),
                },
                None => Ok(()),
            },
            TableChange::DatabaseDropped(database) => {
                let is_in = |table: &SourceTable| case.is_same(&table.name.database, &database) && at >= table.since;
                let targets = self.targets(is_in);
                self.tables.retain(|table| !is_in(table));
                if targets.is_empty() {
                    Ok(())
                } else {
                    changed(targets, format!("the database {database} was dropped"))
                }
            }
            TableChange::Altered { name, alteration, misfits } => {
                match self.find(&name).filter(|known| at >= self.tables[*known].since) {
                    Some(known) => self.alter(known, &alteration, misfits, captured),
                    None => Ok(()),
                }
            }
            TableChange::Renamed(pairs) => self.rename(&pairs, captured, at),
            TableChange::Rewritten { name, how } => {
                let targets = self.targets(|table| table.name.is(&name, case) && at >= table.since);
                self.forget_copies(|copy| copy.is(&name, case));
                if targets.is_empty() { Ok(()) } else { changed(targets, format!("{name} {how}")) }
            }
            TableChange::Unclear(statement) => {
                let text = statement.text.to_lowercase();
                self.forget_copies(|copy| text.contains(&copy.table.to_lowercase()));
                let is_named = |target: &usize| {
                    captured[*target].patterns.iter().any(|pattern| pattern.may_be_named_in(&text))
                        && !self.is_in_snapshot(*target, at)
                };
                let targets: Vec<usize> = (0..captured.len()).filter(is_named).collect();
                let reason = format!("a statement is not known to be harmless: {}", statement.shown());
                if targets.is_empty() { Ok(()) } else { changed(targets, reason) }
            }
            TableChange::LoggedAsText { databases, text } => {
                let is_in = |table: &SourceTable| {
                    at >= table.since && databases.iter().any(|database| case.is_same(&table.name.database, database))
                };
                let targets = self.targets(is_in);
                let reason = format!(
                    "a change is logged as a statement and not by rows; every session must use binlog_format=ROW: {text}"
                );
                if targets.is_empty() { Ok(()) } else { changed(targets, reason) }
            }
        }
    }

    fn targets(&self, is_meant: impl Fn(&SourceTable) -> bool) -> Vec<usize> {
        let target = |table: &SourceTable| match table.role {
            TableRole::Captured(target, _) => Some(target),
            TableRole::Copy(_) => None,
        };
        let mut targets: Vec<usize> = self.tables.iter().filter(|table| is_meant(table)).filter_map(target).collect();
        targets.sort_unstable();
        targets.dedup();
        targets
    }

    fn forget_copies(&mut self, is_meant: impl Fn(&TableName) -> bool) {
        self.tables.retain(|table| !matches!(table.role, TableRole::Copy(_)) || !is_meant(&table.name));
    }

    fn kept_rows<'a>(&self, captured: &'a CapturedTable, name: &'a TableName) -> KeptRows<'a> {
        KeptRows { table: &captured.table, name, can_read_again: self.can_read_again }
    }

    /// The `[[table]]` of the table that this is a copy of, by its name.
    fn original(&self, copy: &TableName) -> Option<usize> {
        self.targets(|table| is_copy_of(copy, &table.name, self.case)).pop()
    }

    fn alter(
        &mut self,
        known: usize,
        alteration: &Alteration,
        misfits: Misfits,
        captured: &[&CapturedTable],
    ) -> Change {
        let SourceTable { name, role, .. } = &self.tables[known];
        let role = match role {
            TableRole::Captured(target, before) => {
                let after = self.kept_rows(captured[*target], name).altered(before, alteration, misfits);
                let changed =
                    |why| RowsChanged { targets: vec![*target], reason: format!("{name} was altered: {why}") };
                Some(TableRole::Captured(*target, Arc::new(after.map_err(changed)?)))
            }
            TableRole::Copy(before) => self.original(name).and_then(|target| {
                let kept = self.kept_rows(captured[target], name);
                // Tools fill their copy by `insert ignore`.
                let after = kept.altered(&kept.mapping(before.clone()).ok()?, alteration, Misfits::Deleted).ok()?;
                Some(TableRole::Copy(after.definition))
            }),
        };
        match role {
            Some(role) => self.tables[known].role = role,
            // When it takes the table's place, that is read again.
            None => drop(self.tables.remove(known)),
        }
        Ok(())
    }

    fn create(
        &mut self,
        name: TableName,
        columns: NewColumns,
        target: Option<usize>,
        captured: &[&CapturedTable],
        at: Position,
    ) -> Change {
        let definition = match columns {
            NewColumns::Known(definition) => Some(definition),
            // Of a table that was read later, the definition here is not known.
            NewColumns::Like(other) => self.find(&other).filter(|known| at >= self.tables[*known].since).map(|known| {
                match &self.tables[known].role {
                    TableRole::Captured(_, mapping) => mapping.definition.clone(),
                    TableRole::Copy(definition) => definition.clone(),
                }
            }),
            NewColumns::Unknown => None,
        };
        let role = match (target, definition, self.original(&name)) {
            (Some(target), definition, _) => {
                let mapping = match definition.map(|definition| self.with_charsets(definition, target)) {
                    Some(definition) => self.kept_rows(captured[target], &name).created(definition),
                    None => Err("the log does not say enough about it".into()),
                };
                let changed = |why| RowsChanged { targets: vec![target], reason: format!("{name} is new: {why}") };
                self.undefined.extend(mapping.is_err().then(|| name.clone()));
                TableRole::Captured(target, Arc::new(mapping.map_err(changed)?))
            }
            (None, Some(definition), Some(target)) => TableRole::Copy(self.with_charsets(definition, target)),
            (None, ..) => return Ok(()),
        };
        if self.tables.iter().filter(|table| matches!(table.role, TableRole::Copy(_))).count() >= MAX_COPIES {
            self.forget_copies(|_| true);
        }
        self.tables.push(SourceTable { name, since: at, role });
        Ok(())
    }

    /// A new table's texts have the character set of its database, which the log does not name. If it cannot be read, they
    /// get that of the other tables with the same columns.
    fn with_charsets(&self, mut definition: TableDefinition, target: usize) -> TableDefinition {
        let known = self.tables.iter().find_map(|table| match &table.role {
            TableRole::Captured(of, mapping) if *of == target && !self.can_read_again => Some(&mapping.definition),
            _ => None,
        });
        let Some(known) = known else { return definition };
        for column in &mut definition.columns {
            let like = known.find(&column.name).and_then(|like| known.columns[like].charset.as_ref());
            *column = std::mem::take(column).or_charset(like);
        }
        definition.charset = definition.charset.or_else(|| known.charset.clone());
        definition
    }

    fn rename(&mut self, pairs: &[(TableName, TableName)], captured: &[&CapturedTable], at: Position) -> Change {
        let case = self.case;
        if let [(table, away), (copy, back)] = pairs
            && table.is(back, case)
            && is_copy_of(copy, table, case)
            && is_put_away(&away.table)
            && let (Some(known), Some(replaced)) = (self.find(table), self.find(copy))
            // What made the table be read again may not have happened to an older copy.
            && self.tables[replaced].since >= self.tables[known].since
            && let (TableRole::Captured(target, before), TableRole::Copy(definition)) =
                (&self.tables[known].role, &self.tables[replaced].role)
            && let Ok(after) = self.kept_rows(captured[*target], table).replaced(before, definition.clone())
        {
            self.swapped.insert(*target);
            self.tables[known].role = TableRole::Captured(*target, Arc::new(after));
            self.tables.remove(replaced);
            return Ok(());
        }
        let mut targets = Vec::new();
        for (from, to) in pairs {
            let known = self.find(from).filter(|known| at >= self.tables[*known].since);
            let leaves = known.and_then(|known| match self.tables[known].role {
                TableRole::Captured(target, _) => Some(target),
                TableRole::Copy(_) => None,
            });
            let joins = captured.iter().position(|table| table.has(to, case));
            // Between two names of the same `[[table]]` the rows stay.
            if leaves.is_some() && leaves == joins && self.find(to).is_none() {
                self.tables[known.expect("it leaves its name")].name.clone_from(to);
                continue;
            }
            let is_old = |target: &usize| self.targets(|table| at < table.since).contains(target);
            let is_new = joins.is_some_and(|target| !is_old(&target));
            targets.extend(leaves.into_iter().chain(joins.filter(|_| is_new)));
            self.undefined.extend(is_new.then(|| to.clone()));
            if let Some(known) = known {
                self.tables.remove(known);
            }
        }
        targets.sort_unstable();
        targets.dedup();
        let names = pairs.iter().map(|(from, to)| format!("{from} to {to}")).collect::<Vec<_>>().join(", ");
        if targets.is_empty() { Ok(()) } else { Err(RowsChanged { targets, reason: format!("renamed {names}") }) }
    }
}

/// gh-ost calls its copy of `orders` `_orders_gho`, pt-online-schema-change `_orders_new`, with more underscores if that is
/// taken.
fn is_copy_of(copy: &TableName, table: &TableName, case: NameCase) -> bool {
    let middle = copy.table.strip_suffix("_gho").or_else(|| copy.table.strip_suffix("_new"));
    let is_named = |middle: &str| {
        middle.starts_with('_') && case.is_same(middle.trim_start_matches('_'), table.table.trim_start_matches('_'))
    };
    case.is_same(&copy.database, &table.database) && middle.is_some_and(is_named)
}

/// Is it a name that these tools give to the table that they have replaced?
fn is_put_away(table: &str) -> bool {
    table.starts_with('_') && (table.ends_with("_del") || table.ends_with("_old"))
}

#[cfg(test)]
#[path = "source_tables_tests.rs"]
mod tests;
