//! A connector that stops sending its heartbeats.

use super::*;

#[test]
fn answers_get_old_while_a_connectors_heartbeats_are_overdue() {
    let Some(topic) = Topic::new("beating.public.orders", 1, &[]) else { return };
    let Some(heartbeats) = Topic::new("__debezium-heartbeat.beating", 1, &[]) else { return };
    let beat = |at_ms: i64| {
        let value = json!({ "ts_ms": at_ms }).to_string();
        heartbeats.send_bytes(0, br#"{"serverName":"beating"}"#, Some(value.as_bytes()), Some(at_ms));
    };
    let stopped_ms = now_ms() - 3_600_000;
    topic.send_bytes(0, br#"{"id":1}"#, Some(created(row(1, 1, 1)).to_string().as_bytes()), Some(stopped_ms));
    for before_ms in [20_000, 10_000, 0] {
        beat(stopped_ms - before_ms);
    }
    let shop = Shop::of(&topic);
    let mut as_of_ms = None;
    eventually("the row is counted", WITHIN, || {
        let reply = shop.running.client.query(SALES);
        let answer = (!reply.is_busy()).then(|| reply.answer()).filter(|it| it.exact && text(it) == "1 1 1");
        as_of_ms = answer.and_then(|answer| answer.as_of_ms);
        as_of_ms.is_some()
    });
    assert!(as_of_ms <= Some(stopped_ms + 60_000), "an hour's silence looks fresh: {as_of_ms:?}");
    eventually("the status names the cause", WITHIN, || {
        let client = &shop.running.client;
        let status = client.block_on(client.http.get("/api/v1/cluster")).expect("it answers").body;
        status["tasks"].to_string().contains("no more heartbeats")
    });

    beat(now_ms());
    shop.has("1 1 1");
    assert!(!shop.state().contains("heartbeats"));
}
