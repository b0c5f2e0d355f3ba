//! A year of small merchants is loaded, so its old days go to cold alone.
//!
//! Invariant: a query that follows the load has all rows, whichever tier answers, also after late changes and a kill.

use crate::captured_shop::LONG;
use crate::client::{now_ms, number};
use crate::history::rfc3339;
use crate::sandbox::Sandbox;
use crate::services::eventually;

const MERCHANTS: i64 = 200;
const DAYS: i64 = 365;
const TOTAL: &str = "select sum(orders) from gmv_day";
const OF_ONE: &str = "select sum(orders) from gmv_hour where merchant_id = 7";

/// Each merchant has one order a day.
fn load(sandbox: &Sandbox, now_ms: i64, status: &str, orders: impl Iterator<Item = i64>) {
    let line = |order: i64| {
        let at = rfc3339(now_ms / 1_000 - order / MERCHANTS * 86_400);
        format!("{order},{},{status},9.90,{at}\n", order % MERCHANTS)
    };
    let file = sandbox.path(&format!("{status}.csv"));
    std::fs::write(
        &file,
        format!("order_id,merchant_id,status,amount,paid_at\n{}", String::from_iter(orders.map(line))),
    )
    .unwrap();
    // On a busy machine the command gives up its wait, and says so. Run again, it counts no row twice, and waits again.
    let is_counted = |_| {
        let done = sandbox.run(&["ingest", "orders", file.to_str().unwrap()]);
        assert!(done.status.success(), "{done:?}");
        !String::from_utf8_lossy(&done.stderr).contains("answers do not have them after")
    };
    assert!((0..4).any(is_counted), "the rows are not counted");
}

#[test]
fn i1_a_loaded_year_is_answered_by_cold_with_its_late_changes_and_after_a_kill() {
    let (sandbox, now_ms) = (Sandbox::new(include_str!("../../cluster.toml")), now_ms());
    let running = sandbox.start();
    let at_once = || {
        [TOTAL, OF_ONE].map(|sql| {
            let answer = running.client.query(sql).body;
            assert_eq!(answer["quality"]["exact"], true, "{answer}");
            (number(&answer["rows"][0][0]), answer["quality"]["served_by"][0] == "cold")
        })
    };
    load(&sandbox, now_ms, "paid", 0..MERCHANTS * DAYS);
    assert_eq!(at_once().map(|(orders, _)| orders), [MERCHANTS * DAYS, DAYS]);

    eventually("cold answers", LONG, || at_once()[1].1);
    load(&sandbox, now_ms, "refunded", (0..DAYS).step_by(5).map(|day| day * MERCHANTS + 7));
    let left = [MERCHANTS * DAYS - DAYS / 5, DAYS - DAYS / 5];
    assert_eq!(at_once().map(|(orders, _)| orders), left);

    running.kill();
    let running = sandbox.start();
    assert_eq!([TOTAL, OF_ONE].map(|sql| running.client.settled_number(sql)), left);
}
