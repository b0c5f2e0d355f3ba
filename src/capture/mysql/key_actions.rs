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
    let (mut cascade, mut children) = (None, Vec::new());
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
        children.push(ReachedTable::captured(captured, table, created));
    }
    Ok(KeyActions { cascade, watched: walk_up(session, captured, children).await? })
}

/// All tables whose changes can reach the captured values, whether capture follows their keys or watches them.
pub async fn cascading_tables(
    session: &mut ServerSession,
    captured: &CapturedTable,
    found: &[FoundTable],
) -> Result<Vec<TableName>, WorkError> {
    if session.facts.logs_cascades() {
        return Ok(Vec::new());
    }
    let children = found.iter().map(|table| ReachedTable::captured(captured, table, table.created.clone())).collect();
    Ok(walk_up(session, captured, children).await?.into_iter().map(|it| it.name).collect())
}

/// A table on the way up, with the foreign keys that are still to be walked.
struct ReachedTable {
    changes: WatchedTable,
    created: CreatedTable,
}

impl ReachedTable {
    fn captured(captured: &CapturedTable, table: &FoundTable, created: CreatedTable) -> Self {
        let columns = table.mapping(captured).iter().flat_map(|it| &it.used).map(|used| used.index).collect();
        Self { changes: WatchedTable { name: table.name.clone(), deletes: true, columns }, created }
    }
}

async fn walk_up(
    session: &mut ServerSession,
    captured: &CapturedTable,
    mut open: Vec<ReachedTable>,
) -> Result<Vec<WatchedTable>, WorkError> {
    let mut watched = BTreeSet::new();
    while let Some(ReachedTable { changes: child, created }) = open.pop() {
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
                open.push(ReachedTable { changes: next, created: parent });
            }
        }
    }
    Ok(watched.into_iter().collect())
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
        Ok(false) => Ok(CreatedTable {
            definition: TableDefinition::default(),
            foreign_keys: Vec::new(),
            primary_key: Vec::new(),
        }),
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
