//! Looks after the indices in Elasticsearch: removes those that are of no use, and says whether new ones can be made.
//!
//! Invariant: an index is removed only if it is ours, and was of no use at two looks an hour apart. An empty one first takes no more
//! writes, and is counted again.

use std::collections::BTreeSet;

use hyper::Method;
use serde_json::{Value, json};
use tracing::info;

use super::elasticsearch::Elasticsearch;
use super::parquet_objects::unavailable;
use crate::TierError;

/// Between two looks. Late changes of a fenced owner, and a node that has not heard of a new metric, are far younger.
pub const LOOK_INTERVAL_MS: i64 = 3_600_000;

/// Removes indices that are empty, or of a metric table that is not among `aliases`. `before`: those that were so at the last look. Gives
/// those that are so now, and stay.
pub async fn remove_unused(
    engine: &Elasticsearch,
    aliases: &BTreeSet<String>,
    before: &BTreeSet<String>,
) -> Result<BTreeSet<String>, TierError> {
    let prefix = &engine.prefix;
    let path = format!("/{prefix}-*/_mapping?filter_path=*.mappings._meta,*.mappings.dynamic");
    let indices = engine.ask_json(Method::GET, &path).await?;
    let mut unused = BTreeSet::new();
    for (index, found) in indices.as_object().into_iter().flatten() {
        let meta = |name: &str| found.pointer("/mappings/_meta/holdfast")?.get(name)?.as_str();
        let is_dropped = match (meta("prefix"), meta("alias")) {
            (Some(theirs), Some(alias)) if theirs == prefix => !aliases.contains(alias),
            // Indices of files have no mark, and neither have those of earlier releases whose fields could not be changed.
            (None, _) if aliases.iter().chain([&format!("{prefix}-files")]).any(|name| is_month_of(name, index)) => {
                false
            }
            _ => continue,
        };
        if !is_dropped && !is_empty(engine, index).await? {
            continue;
        }
        if !before.contains(index) {
            unused.insert(index.clone());
        } else if is_dropped || stays_empty(engine, index).await? {
            engine.ask_json(Method::DELETE, &format!("/{index}")).await?;
            info!(index, "removed an index that is empty, or of a metric that is not defined any more");
        }
    }
    Ok(unused)
}

fn is_month_of(name: &str, index: &str) -> bool {
    let month = index.strip_prefix(name).and_then(|rest| rest.strip_prefix('-')?.split_once('.'));
    month.is_some_and(|(year, month)| year.parse::<i32>().is_ok() && month.parse::<u8>().is_ok())
}

async fn is_empty(engine: &Elasticsearch, index: &str) -> Result<bool, TierError> {
    engine.refresh(index).await?;
    let found = engine.search(index, &json!({ "size": 0, "track_total_hits": 1 })).await?;
    Ok(found.pointer("/hits/total/value").and_then(Value::as_u64) == Some(0))
}

/// If so, the index takes no writes any more. The block waits for those under way.
async fn stays_empty(engine: &Elasticsearch, index: &str) -> Result<bool, TierError> {
    let blocked = engine.ask_json(Method::PUT, &format!("/{index}/_block/write")).await?;
    let is_blocked = blocked.get("shards_acknowledged").and_then(Value::as_bool) == Some(true);
    let is_empty = if is_blocked { is_empty(engine, index).await } else { Ok(false) };
    if is_empty != Ok(true) {
        let open = json!({ "index.blocks.write": null });
        engine.set_up(&format!("/{index}/_settings"), &open).await.map_err(unavailable)?;
    }
    is_empty
}

/// What keeps documents from being written, as far as the server's user may see it.
pub async fn obstacle(engine: &Elasticsearch) -> Option<String> {
    let blocks = format!("/{}-*/_settings/index.blocks.*?flat_settings=true", engine.prefix);
    let blocks = engine.ask_json(Method::GET, &blocks).await.unwrap_or_default();
    for (index, found) in blocks.as_object().into_iter().flatten() {
        let mut blocks = found.get("settings").and_then(Value::as_object).into_iter().flatten();
        if let Some((block, _)) = blocks.find(|(_, value)| *value == "true") {
            return Some(format!("the index {index} has the setting {block}; remove it"));
        }
    }
    let health = engine.ask_json(Method::GET, "/_cluster/health").await.ok()?;
    let count = |name: &str| health.get(name).and_then(Value::as_u64);
    let shards = count("active_shards")? + count("initializing_shards")? + count("unassigned_shards")?;
    let path = "/_cluster/settings?include_defaults=true&flat_settings=true";
    let settings = engine.ask_json(Method::GET, path).await.ok()?;
    let for_node = |level: &str| settings.get(level)?.get("cluster.max_shards_per_node")?.as_str()?.parse::<u64>().ok();
    let limit =
        ["transient", "persistent", "defaults"].into_iter().find_map(for_node)? * count("number_of_data_nodes")?;
    // A new index is counted with its replica.
    (shards + 2 > limit).then(|| {
        format!("it has {shards} of at most {limit} shards, so no index can be made; raise cluster.max_shards_per_node, or add a node")
    })
}
