//! A node starts while services hang, or with others than the cluster's.
//!
//! Invariant: a node that is not ready refuses queries at once, so that clients can ask another one.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::platform::{Platform, TIME_LIMIT};
use crate::process::Process;
use crate::query_clients::answer;
use crate::services::free_port;
use crate::services::kafka::Kafka;
use crate::services::redis::Redis;
use crate::workload::Shop;

/// A node's time limit for services that hang, and time to start.
const STARTED: Duration = Duration::from_secs(15);
const PATIENCE: Duration = Duration::from_millis(2_500);

#[test]
fn a_query_node_that_starts_while_all_services_hang_refuses_at_once() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let shop = Shop::open(platform.source.url_of("root", "shop"), 5);
    platform.wait_sold();
    shop.close();
    platform.wait_exact();
    let port = platform.node("query-1").http;
    platform.node("query-1").kill();
    platform.kafka.stop();
    platform.kv.stop();
    platform.hot.stop();
    platform.cache.stop();
    let begun = Instant::now();
    platform.node("query-1").start();
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(begun.elapsed() < STARTED, "it does not listen after {STARTED:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = holdfast::runtime::http_client::plain_reqwest_builder().no_proxy().build().expect("a client");
    let answered = runtime.block_on(answer(&client, port, "select sum(orders) as n from gmv_day", PATIENCE));
    assert!(answered.is_ok(), "it listens and does not answer: {answered:?}");
}

#[test]
fn i14_a_node_with_its_own_kafka_redis_or_bucket_folder_exits_without_having_joined() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let (kafka, redis, folder) = (Kafka::start(), Redis::start(), platform.folder.path());
    let config = std::fs::read_to_string(folder.join("holdfast.toml")).expect("it is there");
    let start = |name: &str, from: &str, to: &str| {
        std::fs::write(folder.join(format!("{name}.toml")), config.replace(from, to)).expect("writing into the folder");
        let command = format!("node --role gate,slave --name {name} --config {name}.toml --join {}", platform.master);
        let mut node = Process::new(name, &command.split(' ').collect::<Vec<_>>(), free_port(), folder);
        node.start();
        node
    };
    let strangers = [
        ("mq", platform.kafka.url(), kafka.url()),
        ("kv", platform.kv.url(), redis.url()),
        ("cold", "s3://holdfast/shop".to_owned(), "s3://holdfast/other".to_owned()),
    ];
    // A node whose service is too slow at its start joins without it, and exits later. That shows nothing, so another one tries.
    let mut refused = Vec::new();
    for (tier, from, to) in strangers {
        let has_checked = |name: &String| {
            let mut node = start(name, &from, &to);
            assert!(!node.wait(TIME_LIMIT).success());
            assert!(node.log().contains(&format!("[tiers.{tier}] names other data")), "{}", node.log());
            !node.log().contains(&format!("starting without it and retrying tier=\"{tier}\""))
        };
        let mut names = (0..5).map(|attempt| format!("stranger-{tier}-{attempt}"));
        refused.push(names.find(has_checked).expect("the service answers in time once"));
    }
    let mut alias = start("alias", "redis://127.0.0.1", "redis://localhost");
    let nodes = platform.wait("another address of the same server is right", |platform| {
        let nodes = platform.get("query-0", "/api/v1/cluster")?["nodes"].to_string();
        if nodes.contains("alias") { Ok(nodes) } else { Err(nodes) }
    });
    assert!(alias.ended().is_none(), "{}", alias.log());
    assert!(!refused.iter().any(|name| nodes.contains(name)), "{nodes}");
}
