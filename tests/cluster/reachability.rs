//! One node loses a source, or one server of a tier, which the others still reach.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::on_services::PARTITIONS;
use crate::proxy::{Condition, Proxy};
use crate::services::mariadb::MariaDb;
use crate::services::redis::RedisCluster;
use crate::truth::Batch;

/// Longer than the masters take to move a task.
const OUTAGE: Duration = Duration::from_secs(7);

fn capture(cluster: &Cluster) -> Result<Value, String> {
    let view = cluster.view("first")?;
    let task = view["tasks"].as_array().into_iter().flatten().find(|task| task["kind"] == "capture");
    task.cloned().ok_or_else(|| "no capture".to_owned())
}

fn wait_capture(cluster: &mut Cluster, owner: &str, state: &str) -> Value {
    cluster.wait(&format!("the capture is {state} on {owner}"), |cluster| match capture(cluster)? {
        task if task["owner"] == owner && task["state"] == state => Ok(task),
        task => Err(task.to_string()),
    })
}

#[test]
fn i16_a_source_moves_only_to_a_node_that_reaches_it() {
    let Some(database) = MariaDb::start_if_installed() else { return };
    database.sql(
        "create database captured; \
         create table captured.orders (order_id bigint primary key, merchant_id int, amount decimal(12,2), paid_at datetime)",
    );
    let links = [Proxy::to(database.port()), Proxy::to(database.port())];
    let source = |link: &Proxy| {
        let url = format!("mysql://root@127.0.0.1:{}", link.port);
        format!("[[source]]\nname = 'shop'\nkind = 'mysql'\nurl = '{url}'\ntables = ['captured.orders']\n")
    };
    let mut cluster = Cluster::empty();
    let master = cluster.add_first("first", &source(&links[0]));
    cluster.wait_ready("first");
    cluster.add_joining("second", &source(&links[1]), "capture", master);
    cluster.wait_ready("second");
    let before = wait_capture(&mut cluster, "first", "running");

    links.iter().for_each(|link| link.set(Condition::Cut));
    wait_capture(&mut cluster, "first", "failing");
    std::thread::sleep(OUTAGE);
    assert_eq!(wait_capture(&mut cluster, "first", "failing")["epoch"], before["epoch"]);

    links[1].set(Condition::Fair);
    database.sql("insert into captured.orders values (1, 42, 12.50, utc_timestamp())");
    wait_capture(&mut cluster, "second", "running");
    cluster.wait_said("first", "incidents", "first cannot reach the source shop");
    cluster.wait("the row is counted", |cluster| match cluster.client.query(cluster.http("first"))? {
        answer if answer.exact && answer.orders() == 1 => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert!(cluster.client.get(cluster.http("first"), "/readyz").is_ok(), "its other roles go on");
}

/// `first` has all roles, and shares the partitions with the slave `second`.
fn two_slaves(first: &str, second: &str) -> Cluster {
    let mut cluster = Cluster::empty();
    let master = cluster.add_first("first", first);
    cluster.wait_ready("first");
    cluster.add_joining("second", second, "slave", master);
    cluster.wait_share("first", "second", usize::from(PARTITIONS / 2));
    cluster.wait("rows are accepted", |it| it.client.ingest(it.http("first"), &Batch(0)));
    cluster.next = 1;
    cluster
}

fn assert_second_loses_its_tasks(cluster: &mut Cluster, tier: &str, address: &str) {
    cluster.wait_share("first", "second", 0);
    cluster.wait_said("first", "incidents", &format!("second cannot reach a server of {tier}"));
    cluster.wait_said("first", "nodes", address);
    cluster.ingest("first", 1);
    cluster.assert_truth(&["first"]);
}

#[test]
fn i16_a_slave_that_alone_lacks_one_server_of_hot_loses_its_tasks() {
    let Some(open) = MariaDb::start_if_installed() else { return };
    // All nodes must have the same urls, so only their passwords can tell them apart. At first the servers take any.
    let mut servers = [open, MariaDb::start()];
    for server in &mut servers {
        server.sql("create user hot@'127.0.0.1' identified by 'first'; grant all on holdfast.* to hot@'127.0.0.1'");
        server.kill();
        server.start_again_with(&["--skip-grant-tables"]);
    }
    let urls = servers.each_ref().map(|server| server.url_of("hot", "holdfast"));
    let hot = |password| format!("[tiers.hot]\nkind = 'mysql'\nurls = {urls:?}\npassword = '{password}'\n");
    let mut cluster = two_slaves(&hot("first"), &hot("second"));
    servers[1].kill();
    servers[1].start_again();
    assert_second_loses_its_tasks(&mut cluster, "hot", &urls[1]);
}

#[test]
fn i16_a_slave_that_alone_lacks_one_primary_of_a_redis_cluster_loses_its_tasks() {
    let Some(redis) = RedisCluster::start_if_installed() else { return };
    for server in &redis.nodes {
        server.cli(&["acl", "setuser", "second", "on", ">word", "~*", "+@all"]);
    }
    let cache = format!("[tiers.cache]\nkind = 'redis'\nurls = {:?}\n", redis.urls());
    let mut cluster = two_slaves(&cache, &format!("{cache}redis.user = 'second'\nredis.password = 'word'\n"));
    // It has no partition's keys, so no circuit breaker notices.
    let holders: Vec<_> = (0..PARTITIONS).map(|partition| redis.holder_of(partition)).collect();
    let is_idle = |at: &usize| !holders.contains(at) && redis.nodes[*at].info("role") == "master";
    let primary = &redis.nodes[(0..redis.nodes.len()).find(is_idle).expect("there are more primaries than partitions")];
    primary.cli(&["acl", "deluser", "second"]);
    assert_second_loses_its_tasks(&mut cluster, "cache", &format!("127.0.0.1:{}", primary.port()));
}
