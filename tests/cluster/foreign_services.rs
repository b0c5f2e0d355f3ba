//! Two clusters share servers, and one is given the other's part of them.

use std::process::ExitStatus;

use crate::cluster::Cluster;
use crate::on_services::{kafka_mq, mysql_hot, redis_tier};
use crate::services::address::Address;
use crate::services::kafka::Kafka;
use crate::services::mariadb::MariaDb;
use crate::services::redis::Redis;
use crate::truth::Batch;

/// A table in hot that only our cluster would make.
const OUR_METRIC: &str = "[[metric]]\nname = 'ours'\ntable = 'orders'\nselect = ['count(*) as n']\nwindows = ['day']\n";

fn wait_stamped(cluster: &mut Cluster, name: &str, is_stamped: impl Fn() -> bool) {
    cluster.wait_ready(name);
    cluster.wait("the services are stamped", |cluster| {
        // Releases without a cluster version make no stamps.
        let makes_stamps = !cluster.view(name)?["cluster_version"].is_null();
        if is_stamped() || !makes_stamps { Ok(()) } else { Err("not yet".into()) }
    });
}

fn has_stamp(redis: &Redis, prefix: &str) -> bool {
    redis.cli(&["exists", &format!("{prefix}:cluster")]) == "1"
}

/// Each cluster gets the same rows.
fn fill(cluster: &mut Cluster, name: &str) {
    cluster.wait("rows are accepted", |cluster| cluster.client.ingest(cluster.http(name), &Batch(0)));
    cluster.next = 1;
    cluster.assert_truth(&[name]);
}

/// Fails once the node is ready instead.
fn wait_ended(cluster: &mut Cluster, name: &str, what: &str) -> ExitStatus {
    cluster.wait("the node exits", |cluster| {
        let is_ready = cluster.client.get(cluster.http(name), "/readyz").is_ok();
        assert!(!is_ready, "{name} runs on {what}");
        cluster.node(name).ended().ok_or_else(|| "it runs".to_owned())
    })
}

fn assert_refuses(cluster: &mut Cluster, tiers: &str, service: &str) {
    cluster.configure("ours", tiers);
    cluster.node("ours").start();
    assert!(!wait_ended(cluster, "ours", service).success());
    let log = cluster.node("ours").log();
    let names_it = |line: &str| line.contains(service) && line.contains("belongs to another cluster");
    assert!(log.lines().any(|line| names_it(line) && line.contains("give each cluster its own")), "{log}");
}

#[test]
fn i14_masters_refuse_another_clusters_kv_hot_and_cache_and_change_nothing_there() {
    let (Some(redis), Some(database)) = (Redis::start_if_installed(), MariaDb::start_if_installed()) else { return };
    let tiers = |kv: &str, hot: &str, cache: &str| {
        let kv = redis_tier("kv", redis.port(), &format!("{kv}-kv"));
        let cache = redis_tier("cache", redis.port(), &format!("{cache}-cache"));
        format!("{kv}{}{cache}", mysql_hot(&database.url_of("root", hot)))
    };
    let ours = |kv, hot, cache| format!("{}{OUR_METRIC}", tiers(kv, hot, cache));
    let is_stamped = |name: &str| {
        let hot = database.try_sql(&format!("select count(*) from {name}.holdfast_meta where name = 'cluster'"));
        let has_redis = ["kv", "cache"].iter().all(|tier| has_stamp(&redis, &format!("{name}-{tier}")));
        has_redis && hot.is_ok_and(|count| count.trim() == "1")
    };
    let mut cluster = Cluster::empty();
    cluster.add_first("theirs", &tiers("theirs", "theirs", "theirs"));
    cluster.add_first("ours", &ours("ours", "ours", "ours"));
    for name in ["theirs", "ours"] {
        wait_stamped(&mut cluster, name, || is_stamped(name));
        fill(&mut cluster, name);
        cluster.node(name).kill();
    }

    let stored = || {
        let hot =
            "show tables from theirs; checksum table theirs.holdfast_place, theirs.holdfast_meta, theirs.gmv_hour";
        format!("{}\n{}", database.sql(hot), redis.info("rdb_changes_since_last_save"))
    };
    let before = stored();
    assert_refuses(&mut cluster, &ours("theirs", "ours", "ours"), "the prefix 'theirs-kv'");
    assert_refuses(&mut cluster, &ours("ours", "theirs", "ours"), &database.url_of("root", "theirs"));
    assert_refuses(&mut cluster, &ours("ours", "ours", "theirs"), "the prefix 'theirs-cache'");
    assert_eq!(stored(), before);

    // Masters that have lost their log still know their services.
    std::fs::remove_dir_all(cluster.path("ours/master")).expect("it is there");
    cluster.configure("ours", &ours("ours", "ours", "ours"));
    cluster.node("ours").start();
    cluster.wait_ready("ours");
    cluster.assert_truth(&["ours"]);
}

#[test]
fn i14_a_running_node_leaves_a_cache_alone_while_its_address_leads_to_another_clusters() {
    let Some(own) = Redis::start_if_installed() else { return };
    let other = Redis::start();
    let address = Address::of(own.port());
    let mut cluster = Cluster::empty();
    cluster.add_first("theirs", &redis_tier("cache", other.port(), "shop"));
    cluster.add_first("ours", &redis_tier("cache", address.port(), "shop"));
    for (name, redis) in [("theirs", &other), ("ours", &own)] {
        wait_stamped(&mut cluster, name, || has_stamp(redis, "shop"));
        fill(&mut cluster, name);
    }
    cluster.node("theirs").kill();

    let changes = other.info("rdb_changes_since_last_save");
    address.lead_to(other.port());
    own.cli(&["client", "kill", "type", "normal"]);
    cluster.ingest("ours", 1);
    cluster.wait_said("ours", "complaints", "belongs to another cluster, so [tiers.cache] cannot use it");
    cluster.assert_truth(&["ours"]);
    assert_eq!(other.info("rdb_changes_since_last_save"), changes);

    other.cli(&["flushall"]);
    cluster.wait("the emptied cache is stamped and filled", |_| {
        let is_filled = other.cli(&["exists", "shop:{0}:place", "shop:{1}:place"]) == "2";
        if is_filled && has_stamp(&other, "shop") { Ok(()) } else { Err(other.cli(&["keys", "*"])) }
    });
    cluster.assert_truth(&["ours"]);
}

#[test]
fn i14_masters_refuse_another_clusters_topic() {
    let (Some(kafka), Some(redis)) = (Kafka::start_if_installed(), Redis::start_if_installed()) else { return };
    let tiers = |topic, prefix| format!("{}{}", kafka_mq(&kafka, topic), redis_tier("cache", redis.port(), prefix));
    let mut cluster = Cluster::empty();
    for name in ["theirs", "ours"] {
        cluster.add_first(name, &tiers(name, name));
    }
    for name in ["theirs", "ours"] {
        wait_stamped(&mut cluster, name, || has_stamp(&redis, name));
        fill(&mut cluster, name);
        cluster.node(name).kill();
    }
    assert_refuses(&mut cluster, &tiers("theirs", "ours"), "the topic 'theirs'");
    cluster.configure("ours", &tiers("ours", "ours"));
    cluster.node("ours").start();
    cluster.wait_ready("ours");
    cluster.assert_truth(&["ours"]);
}

#[test]
fn i14_a_node_does_not_join_with_another_kafka_of_the_same_cluster_id() {
    let Some(kafka) = Kafka::start_if_installed() else { return };
    let mut cluster = Cluster::empty();
    let master = cluster.add_first("first", &kafka_mq(&kafka, "shop"));
    let twin = kafka.start_twin();
    cluster.wait_ready("first");
    cluster.add_joining("second", &kafka_mq(&kafka, "shop"), "gate", master);
    cluster.wait_ready("second");
    cluster.add_joining("stranger", &kafka_mq(&twin, "shop"), "gate", master);
    cluster.wait("the stranger names its Kafka", |cluster| {
        let nodes = cluster.view("first")?["nodes"].to_string();
        assert!(!nodes.contains("stranger"), "it has joined");
        let log = cluster.node("stranger").log();
        if log.contains("[tiers.mq] names other data") { Ok(()) } else { Err(log) }
    });
}
