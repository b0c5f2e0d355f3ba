//! Hot on two MariaDB servers.

use std::time::Duration;

use holdfast::model::id::partition_of_int;

use crate::client::{CSV, now_ms, number};
use crate::sandbox::Sandbox;
use crate::services::eventually;
use crate::services::mariadb::MariaDb;
use crate::shop::ORDERS_HEADER;

const PATIENCE: Duration = Duration::from_secs(60);
const MERCHANTS: i64 = 400;

#[test]
fn two_servers_share_the_results_and_one_that_stops_leaves_the_others_merchants_in_mode_normal() {
    let Some(first) = MariaDb::start_if_installed() else { return };
    let mut servers = [first, MariaDb::start()];
    let urls = servers.each_ref().map(|server| server.url_of("root", "holdfast"));
    let sandbox = Sandbox::new(&format!("cluster.partitions = 8\n[tiers.hot]\nkind = 'mysql'\nurls = {urls:?}\n"));
    let running = sandbox.start();
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive();
    let order_each = |id: i64| {
        let rows: String =
            (0..MERCHANTS).map(|it| format!("{},{it},paid,web,1.00,1,{today}\n", id * MERCHANTS + it)).collect();
        running.client.ingest("orders", CSV, None, format!("{ORDERS_HEADER}{rows}")).receipt();
    };
    let share = |server| (0..MERCHANTS).filter(move |it| partition_of_int(*it, 8).0 % 2 == server);
    let wait_stored = |database: &MariaDb, server, orders: usize| {
        let wanted = (orders * share(server).count()).to_string();
        let has_all =
            || database.try_sql("select sum(orders) from holdfast.gmv_day").is_ok_and(|it| it.trim() == wanted);
        eventually("a server has its share", PATIENCE, has_all);
    };
    order_each(1);
    assert!((170..230).contains(&share(0).count()));
    (0..).zip(&servers).for_each(|(server, database)| wait_stored(database, server, 1));

    servers[1].kill();
    order_each(2);
    let address = format!("127.0.0.1:{}", servers[1].port());
    eventually("the status names it", PATIENCE, || {
        String::from_utf8_lossy(&sandbox.run(&["status"]).stdout).contains(&address)
    });
    order_each(3);
    wait_stored(&servers[0], 0, 3);
    for merchant in share(0).take(8) {
        let answer =
            running.client.settled(&format!("select orders from gmv_day where merchant_id = {merchant}"), now_ms());
        assert_eq!(
            (number(&answer.rows[0][0]), answer.quality["modes"]["hot"].as_str()),
            (3, Some("normal")),
            "{}",
            answer.quality
        );
    }
    assert_eq!(running.client.settled_number("select sum(orders) from gmv_day"), 3 * MERCHANTS);
    servers[1].start_again();
    wait_stored(&servers[1], 1, 3);
}
