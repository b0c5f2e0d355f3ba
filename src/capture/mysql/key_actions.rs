//! Walks up the foreign keys of a captured table, as far as their actions can reach its captured values.
//!
//! Invariant: each such key is followed, or its parent is watched.

use std::collections::BTreeSet;

use super::session::ServerSession;
use super::tables::{self, FoundTable};
use crate::binlog::column_definition::TableDefinition;
use crate::binlog::created_table::CreatedTable;
use crate::blocking_error::{BlockingError, WorkError};
use crate::cascade::foreign_key::ForeignKey;
use crate::cascade::rule::{CascadeRule, KeyActions, check_parent_key, parent_key};
use crate::cascade::watched::WatchedTable;
use crate::rows::captured_table::CapturedTable;
use crate::rows::table_names::TableName;

pub async fn find(
    session: &mut ServerSession,
    captured: &CapturedTable,
    found: &[FoundTable],
) -> Result<KeyActions, WorkError> {
    let (mut cascade, mut open, mut watched) = (None, Vec::new(), BTreeSet::new());
    found
        .iter()
        .try_for_each(|table| check_parent_key(captured, (&table.name, &table.created), session.facts.name_case()))?;
    if session.facts.logs_cascades() {
        return Ok(KeyActions::default());
    }
    for table in found {
        let mut created = table.created.clone();
        if let Some(key) = parent_key(&captured.table, &table.created) {
            cascade = followed(session, captured, table, key).await?;
            created.foreign_keys.retain(|other| cascade.is_none() || other != key);
        }
        let columns = table.mapping(captured).iter().flat_map(|it| &it.used).map(|used| used.index).collect();
        open.push((WatchedTable { name: table.name.clone(), deletes: true, columns }, created));
    }
    while let Some((child, created)) = open.pop() {
        for key in &created.foreign_keys {
            let ((deletes, updates), name) = (child.causes(&created.definition, key), key.parent_of(&child.name));
            if !deletes && !updates {
                continue;
            }
            let parent = described(session, &name, captured).await?;
            let keys = key.parent_columns.iter().filter(|_| updates).filter_map(|it| parent.definition.find(it));
            // A table that keeps a history logs a delete as an update of the row's end.
            let columns = keys.chain(parent.definition.row_end.filter(|_| deletes).map(usize::from)).collect();
            let next = WatchedTable { name, deletes, columns };
            if watched.insert(next.clone()) {
                open.push((next, parent));
            }
        }
    }
    Ok(KeyActions { cascade, watched: watched.into_iter().collect() })
}

async fn followed(
    session: &mut ServerSession,
    captured: &CapturedTable,
    table: &FoundTable,
    key: &ForeignKey,
) -> Result<Option<CascadeRule>, WorkError> {
    let Some(parent) = captured.parent.as_ref().filter(|_| session.source.can_read) else { return Ok(None) };
    let parents = session.tables_of(parent, false).await?;
    let has_history = parents.iter().chain([table]).any(|table| table.created.definition.row_end.is_some());
    Ok(CascadeRule::new(captured, &table.name, key, session.facts.name_case()).filter(|_| !has_history))
}

/// Empty if there is no such table.
async fn described(
    session: &mut ServerSession,
    name: &TableName,
    child: &CapturedTable,
) -> Result<CreatedTable, WorkError> {
    match tables::exists(&session.source.client, &mut session.conn, name).await {
        Ok(true) => tables::describe(&session.source.client, &mut session.conn, name, None).await,
        Ok(false) => Ok(CreatedTable { definition: TableDefinition::default(), foreign_keys: Vec::new() }),
        Err(WorkError::Blocked(error)) => {
            let reason = format!("{}, whose changes cascade to '{}'", error.reason, child.table.present_name);
            Err(BlockingError { reason, ..error }.into())
        }
        Err(error) => Err(error),
    }
}

/// Keys seldom change, but deletes may be frequent.
pub fn advice(captured: &CapturedTable, actions: &KeyActions, can_read: bool) -> Option<String> {
    let parents: BTreeSet<String> =
        actions.watched.iter().filter(|it| it.deletes).map(|it| it.name.to_string()).collect();
    let (parents, table) = (Vec::from_iter(parents.into_iter().take(5)).join(", "), &captured.table.present_name);
    let effect = if can_read { "has the table read again" } else { "stops the source" };
    (!parents.is_empty()).then(|| {
        format!(
            "a delete in {parents} may cascade to '{table}', and {effect}; docs/databases.md says how to avoid that"
        )
    })
}
