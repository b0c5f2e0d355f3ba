//! A node starts while services hang.
//!
//! Invariant: a node that is not ready refuses queries at once, so that clients can ask another one.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::platform::Platform;
use crate::query_clients::answer;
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
