//! A connector that goes back in its database's log.

use super::*;

const EARLIER_MS: i64 = 1_795_341_600_000;

/// Debezium's, for MySQL.
fn logged(mut message: Value, offset: i64, at_ms: i64) -> Value {
    message["source"] = json!({
        "connector": "mysql", "name": "shop", "db": "shop", "table": "orders", "snapshot": "false",
        "server_id": 1, "file": "binlog.000007", "pos": offset, "ts_ms": at_ms,
    });
    message
}

#[test]
fn answers_are_not_exact_while_a_connector_repeats_what_came_before_a_move() {
    let Some(topic) = Topic::new("moves", 1, &[]) else { return };
    let history = [
        logged(created(row(1, 1, 10)), 100, EARLIER_MS),
        logged(envelope("u", row(1, 1, 10), row(1, 2, 10)), 200, EARLIER_MS),
    ];
    topic.send(&history);
    let shop = Shop::of(&topic);
    shop.has("2 1 10");
    topic.send(&history[..1]);
    shop.lacks("topic-repeats", "repeats earlier changes");
    let shop = shop.crash();
    shop.lacks("topic-repeats", "repeats earlier changes");
    topic.send(&history[1..]);
    shop.has("2 1 10");

    // A new change in a log that was numbered from scratch.
    topic.send(&[logged(created(row(2, 2, 5)), 50, EARLIER_MS + 1_000)]);
    shop.has("2 2 15");

    topic.send(&[logged(created(row(3, 2, 1)), 40, EARLIER_MS)]);
    shop.lacks("topic-repeats", "`pass`");
    shop.order("pass");
    shop.has("2 3 16");
}
