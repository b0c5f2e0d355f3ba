//! Asks the server which times the partitions of a table hold.
//!
//! Invariant: a bound is used only if the partition was attached as the catalog says, so both are of one moment.

use std::collections::BTreeMap;

use holdfast_model::schema::ColumnType;
use serde::Deserialize;

use super::connection::PostgresConnection;
use crate::blocking_error::WorkError;
use crate::pgoutput::catalog::{CatalogRelation, ServerCatalog};
use crate::pgoutput::layout::TableTree;
use crate::rows::captured_table::CapturedTable;
use crate::rows::rows_part::PartTimes;

#[derive(Deserialize)]
struct RangeBound {
    /// That of its attachment.
    version: String,
    /// The number of the parent's column.
    column: u16,
    /// `None`: it has no such bound.
    from_us: Option<i64>,
    until_us: Option<i64>,
}

/// By oid: of the partitions that are ranges of the `[[table]]`'s time, and of those below them.
pub async fn partition_times(
    connection: &mut PostgresConnection,
    catalog: &ServerCatalog,
    captured: &CapturedTable,
    trees: &[TableTree],
) -> Result<BTreeMap<u32, PartTimes>, WorkError> {
    let time = &captured.table.columns[captured.table.time];
    let is_read = !time.dropped && !time.inherited && matches!(time.kind, ColumnType::Timestamp | ColumnType::Date);
    let all = trees.iter().flat_map(|tree| &tree.relations);
    let oids = Vec::from_iter(all.filter(|oid| is_read && catalog.relations[*oid].is_partition));
    if oids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let micros =
        |pattern: &str| format!("(extract(epoch from substring(bound from '{pattern}')::timestamptz) * 1e6)::int8");
    let [from, until] = [r"FROM \(''(\d{4}-[^'']*)''\) TO", r"\) TO \(''(\d{4}-[^'']*)''\)$"].map(micros);
    let query = format!(
        "with bounds as materialized ( \
            select c.oid, i.xmin as version, attnum, pg_get_expr(relpartbound, 0) as bound \
              from pg_class c, pg_inherits i, pg_partitioned_table, pg_attribute \
             where c.oid = any (array{oids:?}::oid[]) and inhrelid = c.oid and partrelid = inhparent \
               and partstrat = 'r' and partnatts = 1 and attrelid = partrelid and attnum = partattrs[0] \
               and atttypid in ('timestamptz'::regtype, 'timestamp'::regtype, 'date'::regtype)) \
         select coalesce(json_object_agg(oid, json_build_array(version, attnum, {from}, {until})), '{{}}') \
           from bounds where bound <> 'DEFAULT'"
    );
    let bounds: BTreeMap<u32, RangeBound> = connection.json(&query).await?;
    let mut times = BTreeMap::new();
    for tree in trees {
        let parent_of =
            |relation: &'_ CatalogRelation| relation.parents.first().filter(|_| relation.is_partition).cloned();
        let own_times = |oid: u32| {
            let (bound, parent) = bounds.get(&oid).zip(parent_of(catalog.relations.get(&oid)?))?;
            let time = tree.columns(catalog.relations.get(&parent.oid)?).nth(captured.table.time)?;
            (bound.version == parent.version && bound.column == time.number).then(|| PartTimes {
                from_us: bound.from_us.unwrap_or(i64::MIN),
                until_us: bound.until_us.unwrap_or(i64::MAX),
            })
        };
        for oid in &tree.relations {
            let lineage = std::iter::successors(Some(*oid), |oid| Some(parent_of(catalog.relations.get(oid)?)?.oid));
            let narrowest = lineage.take(catalog.relations.len()).filter_map(own_times).reduce(PartTimes::within);
            times.extend(narrowest.map(|found| (*oid, found)));
        }
    }
    Ok(times)
}
