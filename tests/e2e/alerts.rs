//! Alerts as an operator uses them: defined in a running server, told to a webhook, and kept over a crash.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::CSV;
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;
use crate::services::webhook::Webhook;

const CLUSTER: &str = "[cluster]\npartitions = 4\n";
const TIME_LIMIT: Duration = Duration::from_secs(60);

fn sell(running: &Running, merchant: u32, amount: u32) {
    let rows = format!(
        "order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n1,{merchant},paid,web,{amount},1,2020-02-02\n"
    );
    running.client.ingest("orders", CSV, None, rows).receipt();
}

/// Exit code, and all that it prints.
fn run(sandbox: &Sandbox, arguments: &str) -> (Option<i32>, String) {
    let output = sandbox.run(&arguments.split(' ').collect::<Vec<_>>());
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn an_alert_is_defined_live_fires_once_and_is_cleared_after_a_crash() {
    let (sandbox, webhook) = (Sandbox::new(CLUSTER), Webhook::start());
    let running = sandbox.start();
    let apply = |query: &str, more: &str| {
        let alert = format!("[[alert]]\nname = 'big'\nquery = '{query}'\ninterval = '1s'\nwebhook = '{}'", webhook.url);
        std::fs::write(sandbox.path("new.toml"), format!("{CLUSTER}{}", if query.is_empty() { "" } else { &alert }))
            .expect("a file");
        run(&sandbox, &format!("definitions apply --config new.toml{more}"))
    };
    let (code, said) = apply("select merchant from gmv_day", "");
    assert!(code != Some(0) && said.contains("new.toml:5") && said.contains("merchant_id"), "{said}");
    let epochs = || {
        let status: Value = serde_json::from_slice(&sandbox.run(&["status", "-o", "json"]).stdout).expect("JSON");
        status["tasks"].as_array().expect("tasks").iter().map(|task| task["epoch"].clone()).collect::<Vec<_>>()
    };
    let before = epochs();
    assert!(apply("select merchant_id, gmv from gmv_day where gmv > 100", "").1.contains("alert 'big' is new"));
    let changes = || -> Vec<Value> {
        webhook.notices().into_iter().map(|(_, it)| it).filter(|it| !it["key"].is_null()).collect()
    };
    sell(&running, 7, 500);
    sell(&running, 8, 50);
    eventually("it fires", TIME_LIMIT, || !changes().is_empty());
    assert_eq!(
        (&changes()[0]["state"], &changes()[0]["rows"]),
        (&json!("firing"), &json!([{ "merchant_id": 7, "gmv": "500.00" }]))
    );
    eventually("the command shows it", TIME_LIMIT, || run(&sandbox, "alerts").1.contains("for 7"));
    assert_eq!(epochs(), before, "no partition was restarted for it");

    running.kill();
    let running = sandbox.start();
    sell(&running, 7, 5);
    eventually("it is cleared", TIME_LIMIT, || changes().iter().any(|it| it["state"] == "clear"));
    let is_repeat = |it: &&Value| it["state"] == "firing" && it["maybe_repeated"] == true;
    let later: Vec<String> =
        changes()[1..].iter().filter(|it| !is_repeat(it)).map(|it| format!("{} {}", it["state"], it["key"])).collect();
    assert_eq!(later, ["\"clear\" 7"]);

    assert!(apply("", "").1.contains("--yes"));
    assert_eq!(apply("", " --yes").0, Some(0));
    assert!(run(&sandbox, "alerts").1.contains("no alert is defined"));
}
