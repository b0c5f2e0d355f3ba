//! The time that an alert's notice gives, across a crash.

use std::time::Duration;

use reqwest::Method;

use crate::client::{CSV, now_ms};
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;
use crate::services::webhook::Webhook;

const TIME_LIMIT: Duration = Duration::from_secs(60);

fn time_ms(time: &serde_json::Value) -> Option<i64> {
    Some(chrono::DateTime::parse_from_rfc3339(time.as_str()?).ok()?.timestamp_millis())
}

fn wait_checked(running: &Running, at_ms: i64) {
    eventually("the check is decided", TIME_LIMIT, || {
        let alerts = running.client.send(Method::GET, "/api/v1/alerts", &[], "").body;
        time_ms(&alerts["alerts"][0]["checked"]) >= Some(at_ms)
    });
}

#[test]
fn a_check_that_was_clear_before_a_crash_does_not_fire_for_rows_that_came_later() {
    let webhook = Webhook::start();
    let sandbox = Sandbox::new(&format!(
        "[cluster]\npartitions = 1\n[[alert]]\nname = 'sold'\ninterval = '1s'\nwebhook = '{}'\n\
         query = 'select merchant_id from orders where paid_at < now()'\n",
        webhook.url
    ));
    let running = sandbox.start();
    wait_checked(&running, now_ms());
    let clear_ms = now_ms() + 2_000;
    wait_checked(&running, clear_ms + 2_000);
    running.client.ingest("orders", CSV, None, "order_id,merchant_id,paid_at\n1,7,2020-02-02\n").receipt();
    running.kill();

    let _running = sandbox.start();
    let firing = || webhook.notices().into_iter().map(|(_, it)| it).find(|it| it["state"] == "firing");
    eventually("it fires", TIME_LIMIT, || firing().is_some());
    let notice = firing().expect("it has come");
    assert!(time_ms(&notice["at"]) > Some(clear_ms), "the check at {clear_ms} ms was clear: {notice}");
}
