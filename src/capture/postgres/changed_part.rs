//! Finds the tenants or partitions of a table that have changed since a checkpoint, and the tenants that cannot be captured.
//!
//! Invariant: the part has all rows that any owner may have counted of the changed relations, and all that they have now.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catalog_watch::LOG_END;
use super::partition_times::partition_times;
use super::session::{PostgresSession, catalog_of, empty_without_identity};
use crate::blocking_error::WorkError;
use crate::checkpoint::Resume;
use crate::checkpoint::pending::ChangedPart;
use crate::interface::{FitFor, PartCause};
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::layout::{TableTree, named_schemas};
use crate::pgoutput::lsn::Lsn;
use crate::rows::captured_table::{CapturedTable, SchemaChoice};

/// Each is looked at again and again. More suggest a cause that all tenants share.
const MOST_PARKED: usize = 64;

async fn fits(session: &mut PostgresSession, catalog: &ServerCatalog, table: CapturedTable) -> Result<bool, WorkError> {
    match session.examine_in(catalog, &[table], FitFor::ReadingAgain).await {
        Err(WorkError::Blocked(_)) => Ok(false),
        examined => examined.map(|()| true),
    }
}

/// The tenants without which the table can be captured, found by halving. `None`: there are no such.
async fn misfits(
    session: &mut PostgresSession,
    catalog: &ServerCatalog,
    captured: &CapturedTable,
) -> Result<Option<BTreeSet<String>>, WorkError> {
    let all = Vec::from_iter(named_schemas(catalog, captured));
    let mut misfits = BTreeSet::new();
    let mut groups = Vec::from_iter(captured.table.schema_column().map(|_| &all[..]));
    while let Some(group) = groups.pop().filter(|_| misfits.len() <= MOST_PARKED) {
        if fits(session, catalog, captured.with_schemas(SchemaChoice::Only(group.iter().cloned().collect()))).await? {
            continue;
        }
        match group {
            [] | [_] => misfits.extend(group.iter().cloned()),
            _ => groups.extend(group.chunks(group.len().div_ceil(2))),
        }
    }
    let others = captured.with_schemas(SchemaChoice::Except(misfits.clone()));
    let is_enough = misfits.len() < all.len().min(MOST_PARKED + 1) && fits(session, catalog, others).await?;
    Ok(is_enough.then_some(misfits))
}

/// As `SourceSession::changed_part`.
pub async fn find(
    session: &mut PostgresSession,
    captured: &CapturedTable,
    cause: PartCause<'_>,
    resume: &mut Resume,
) -> Result<Option<ChangedPart>, WorkError> {
    let checkpoint = Lsn::of(resume.place);
    let Some(wal) = &mut resume.wal else { return Ok(None) };
    let Some(fingerprint) = Arc::make_mut(&mut wal.tables).get_mut(&*captured.table.name) else { return Ok(None) };
    let catalog = catalog_of(&mut session.connection, std::slice::from_ref(captured)).await?;
    let Some(parked) = misfits(session, &catalog, captured).await? else { return Ok(None) };
    let trees = TableTree::all(&catalog, &captured.with_schemas(SchemaChoice::Except(parked.clone())))?;
    let PostgresSession { source, connection, .. } = session;
    let setup = source.setup(&catalog, &trees);
    if setup.kept_key(&empty_without_identity(connection, &setup).await?).is_some() {
        return Ok(None);
    }
    fingerprint.accept_rewrites(&setup);
    let mut changed = BTreeSet::from_iter(cause.relations.iter().copied());
    for oid in fingerprint.changed_relations(&setup) {
        let size = format!("select pg_relation_size({oid}::oid)");
        if !fingerprint.may_be_added(&setup, oid) || connection.query(&size).await? != ["0"] {
            changed.insert(oid);
        }
    }
    // That owner may have counted them under another schema's name, or within other bounds.
    let has_unknown = changed.iter().any(|oid| fingerprint.relation_from(*oid) > checkpoint)
        || parked.difference(cause.parked).any(|schema| !fingerprint.knows_tenant(schema));
    if cause.may_be_ahead && has_unknown {
        return Ok(None);
    }
    let times = partition_times(connection, &catalog, captured, &trees).await?;
    let end: Lsn = connection.json(LOG_END).await?;
    fingerprint.forget_changes_before(wal.last.lsn());
    let rows = fingerprint.replace_relations(&setup, &changed, times, end);
    Ok(rows.map(|rows| ChangedPart { rows, parked, log_from: end.place().position() }))
}
