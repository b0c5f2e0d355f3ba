//! Asks all nodes how far the erasure of a deleted partition key is, and adds what holdfast cannot erase.
//!
//! Invariant: a node that does not answer may have the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::join_all;
use holdfast_admin::control::erasure_view::{ErasureView, KeyPlace};
use holdfast_admin::ports::ErasureSource;
use holdfast_admin::status::view::to_rfc3339;
use holdfast_config::{Config, TierKind};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::task::{NodeProfile, NodeStanding, Role};
use holdfast_net::directory_lookup;
use holdfast_net::link::LinkState;
use holdfast_net::rpc;

use super::erasure::{CALL_TIMEOUT, ErasureRpc, NodeErasure, ROLES, Unerased, WrittenKey};
use super::erasure_ledger::NotErased;

/// For the last trim, and for the stores to be written again.
const MARGIN_MS: i64 = 300_000;

pub fn source(erasure: Arc<NodeErasure>, config: &Config) -> ErasureSource {
    let (takes_ms, out_of_reach) = (takes_ms(config), out_of_reach(config));
    Arc::new(move |key| {
        let (erasure, mut out_of_reach) = (erasure.clone(), out_of_reach.clone());
        out_of_reach.extend(inputs_without_owner(&erasure.parts.catalog.now()));
        async move { ErasureView { out_of_reach, ..view(&erasure, key, takes_ms).await } }.boxed()
    })
}

async fn view(erasure: &NodeErasure, key: String, takes_ms: i64) -> ErasureView {
    let directory = erasure.parts.router.directories.borrow().clone();
    if !Key::readings(&key).iter().all(|key| directory.deleted_keys.contains(key)) {
        return ErasureView { key, ..ErasureView::default() };
    }
    // The memory of a lost node is gone. The folder of a store is not.
    let may_have = |(node, state): &&(NodeProfile, NodeStanding)| match state {
        NodeStanding::Lost => node.roles.contains(&Role::Store),
        _ => ROLES.iter().any(|role| node.roles.contains(role)),
    };
    let asked: Vec<_> = directory.nodes.iter().filter(may_have).map(|(node, _)| ask(erasure, node, &key)).collect();
    let answers: Vec<NotErased> = join_all(asked).await.into_iter().flatten().collect();
    let mut remaining: BTreeSet<KeyPlace> = answers.iter().flat_map(|answer| answer.places.clone()).collect();
    if directory_lookup::not_lost(&directory, Role::Slave).next().is_none() {
        remaining.insert(KeyPlace::new("slaves", "no running node can check it"));
    }
    let deadline_ms = answers.iter().filter_map(|answer| answer.since_ms).min().map(|since_ms| since_ms + takes_ms);
    ErasureView {
        key,
        deleted: true,
        done: remaining.is_empty(),
        deadline: deadline_ms.map(to_rfc3339),
        overdue: deadline_ms.is_some_and(|deadline_ms| erasure.parts.clock.now_ms() > deadline_ms),
        remaining: remaining.into_iter().collect(),
        out_of_reach: Vec::new(),
    }
}

async fn ask(erasure: &NodeErasure, node: &NodeProfile, key: &str) -> Vec<NotErased> {
    let router = &erasure.parts.router;
    let answer = match node.listen.as_ref().filter(|_| node.name != router.me).and_then(|it| router.peers.link_to(it)) {
        _ if node.name == router.me => Ok(erasure.status(key)),
        None => Err("its address is not known".to_owned()),
        Some(link) => {
            LinkState::after_first_attempt(&*link, CALL_TIMEOUT).await;
            let answer = rpc::call::<ErasureRpc>(&*link, WrittenKey(key.to_owned()), CALL_TIMEOUT).await;
            answer.map_err(|error| error.to_string())
        }
    };
    let silent = |reason: String| {
        let reason = format!("it cannot tell; it is unavailable, or runs an earlier release: {reason}");
        vec![NotErased { since_ms: None, places: vec![KeyPlace::new(format!("node {}", node.name), reason)] }]
    };
    answer.map_or_else(silent, |Unerased(answers)| answers)
}

/// The longest time from a deletion until it is done, while all parts of the cluster work.
fn takes_ms(config: &Config) -> i64 {
    let (gate, slave) = (&config.gate, &config.slave);
    let steps = [slave.archive_grace, slave.cold_interval, slave.cold_interval, slave.snapshot_interval];
    gate.mq_keep.as_i64().max(slave.kv_keep.as_i64()) + steps.iter().map(|step| step.as_i64()).sum::<i64>() + MARGIN_MS
}

/// A view shows whose their rows are, but no key deletes them.
fn inputs_without_owner(catalog: &Catalog) -> Vec<KeyPlace> {
    let of_view = |view: &Arc<MaintainedView>| {
        let inputs: Vec<&str> = view.inputs.iter().filter(|it| !it.has_owner()).map(|it| &*it.present_name).collect();
        let reason =
            format!("{} have no owner, and keep this merchant's rows; delete them at their source", inputs.join(", "));
        (!inputs.is_empty()).then(|| KeyPlace::new(format!("the inputs of view {}", view.table.name), reason))
    };
    catalog.maintained_views().iter().filter_map(of_view).collect()
}

fn out_of_reach(config: &Config) -> Vec<KeyPlace> {
    let of_service = |(tier, kind): (&str, TierKind)| {
        let reason = match kind {
            TierKind::Embedded => return None,
            TierKind::Kafka => "Kafka's segments, until the topic's retention removes them",
            TierKind::Redis => "Redis' append-only file and dumps, until it rewrites them",
            TierKind::Mysql => "MySQL's binary, redo and undo logs, and unused pages",
            TierKind::S3 => "earlier versions and replicas of objects, if the bucket keeps them",
            TierKind::Elasticsearch => "Elasticsearch's segments, until it merges them, and its snapshots",
            TierKind::Hbase => "HBase's files and logs, until a major compaction; the segments of its index",
        };
        Some(KeyPlace::new(tier, reason))
    };
    let always = [
        ("backups", "those made before the erasure was done, and folders of nodes that no longer run"),
        ("sources", "databases and files that the rows came from"),
        ("later rows", "rows that come after the deletion are ignored, but pass through mq and kv like all others"),
        (
            "tables without an owner",
            "their rows, and those that inherit none, have no partition key; delete them at their source",
        ),
        ("disks", "the blocks of deleted files, until the file system uses them again"),
        ("logs", "they may quote a row that could not be counted, and the audit log names the key"),
        ("the key", "masters and nodes keep its value, to refuse its rows"),
    ];
    let services = config.tiers.kinds().into_iter().filter_map(of_service);
    services.chain(always.map(|(place, reason)| KeyPlace::new(place, reason))).collect()
}
