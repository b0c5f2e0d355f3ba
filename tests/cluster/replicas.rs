//! The status counts the replicas of services.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::on_services::{kafka_mq, mysql_hot, redis_tier};
use crate::services::eventually;
use crate::services::kafka::Kafka;
use crate::services::mariadb::MariaDb;
use crate::services::redis::Redis;

const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until the services have these numbers of spare replicas, in the order of the tiers.
fn wait_spare(cluster: &mut Cluster, by: &str, expected: &Value) {
    cluster.wait("the replicas are counted", |cluster| {
        let redundancy = cluster.view(by)?["redundancy"].take();
        let services = redundancy["services"].as_array().unwrap_or_else(|| panic!("no services in {redundancy}"));
        let counts: Value = services.iter().map(|it| it["spare_replicas"].clone()).collect();
        if counts == *expected { Ok(()) } else { Err(redundancy.to_string()) }
    });
}

#[test]
fn i17_the_status_counts_the_replicas_of_each_service_and_names_a_grant_that_hides_them() {
    let (Some(kafka), Some(database)) = (Kafka::start_if_installed(), MariaDb::start_if_installed()) else { return };
    let Some(cache) = Redis::start_if_installed() else { return };
    let kv = Redis::start_with(&["--repl-diskless-sync-delay 0"]);
    let _kv_replica = Redis::start_with(&[&format!("--replicaof 127.0.0.1 {}", kv.port())]);
    let hot_replica = MariaDb::start_with(&["--server-id=2"]);
    database.sql("create user limited@'127.0.0.1'; grant all on holdfast.* to limited@'127.0.0.1'");
    hot_replica.sql(&format!(
        "change master to master_host = '127.0.0.1', master_port = {}, master_user = 'root'; start slave io_thread",
        database.port()
    ));
    eventually("the replicas follow", PATIENCE, || {
        kv.info("slave0").contains("online") && !database.sql("show slave hosts").trim().is_empty()
    });
    let tiers = |user| {
        let redis = redis_tier("kv", kv.port(), "kv") + &redis_tier("cache", cache.port(), "cache");
        format!("{}{redis}{}", kafka_mq(&kafka, "shop"), mysql_hot(&database.url_of(user, "holdfast")))
    };
    let mut cluster = Cluster::empty();
    let master = cluster.add_first("first", &tiers("root"));
    cluster.wait_ready("first");
    cluster.add_joining("limited", &tiers("limited"), "query", master);
    wait_spare(&mut cluster, "first", &json!([0, 1, 1, 0]));
    wait_spare(&mut cluster, "limited", &json!([0, 1, null, 0]));
    cluster.wait_said("limited", "redundancy", "needs the grant");

    let run = |arguments: &[&str]| {
        let done = Command::new(env!("CARGO_BIN_EXE_holdfast")).args(arguments).current_dir(cluster.path("")).output();
        String::from_utf8_lossy(&done.expect("holdfast runs").stdout).into_owned()
    };
    let status = run(&["status", "--server", &format!("http://127.0.0.1:{}", cluster.http("limited"))]);
    let status = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(status.contains("no spare replica: mq, cache; replicas not known: hot"), "{status}");
    let doctor = run(&["doctor", "--config", "limited.toml"]);
    assert!(doctor.contains("cannot count its replicas") && !doctor.contains("WRONG"), "{doctor}");
}
