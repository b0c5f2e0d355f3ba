//! Alerts as an operator uses them: defined in a running server, told to a webhook, and kept over a crash.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::CSV;
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;
use crate::services::receivers::{Receiver, Service};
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

const SHOPS: &str = r#"
[cluster]
partitions = 1
[[table]]
name = "sales"
key = []
partition_by = "shop"
time = "at"
columns = { shop = "text", at = "timestamp" }
[[metric]]
name = "sold"
table = "sales"
select = ["count(*) as sales"]
windows = ["day"]
"#;

#[test]
fn a_flood_reaches_each_service_signed_and_as_text_and_a_refusal_reaches_the_operator() {
    use Service::{Alertmanager, DingTalk, Feishu, Slack};
    let services = [Slack, DingTalk("SECfile"), Feishu("SECtext"), Alertmanager, Feishu("other"), Feishu("SECtext")];
    let [slack, dingtalk, feishu, alertmanager, refusing, incidents] = services.map(Receiver::start);
    let mut config = format!("{SHOPS}[alerts]\nwebhook = '{}'\nformat = 'feishu'\n", incidents.url);
    for (robot, secret) in
        [(&dingtalk, "{ file = 'secret' }"), (&feishu, "'SECtext'"), (&refusing, "'SECold'"), (&incidents, "'SECtext'")]
    {
        config += &format!("[[alerts.signing]]\nwebhook = '{}'\nsecret = {secret}\n", robot.url);
    }
    let sandbox = Sandbox::new(&config);
    std::fs::write(sandbox.path("secret"), "SECfile\n").expect("a file");
    let running = sandbox.start();
    let shops = (1..500).map(|shop| format!("shop{shop}")).chain(["<!channel> @all".to_owned()]);
    let rows: String = shops.map(|shop| format!("{shop},2020-02-02\n")).collect();
    running.client.ingest("sales", CSV, None, format!("shop,at\n{rows}")).receipt();
    let is_counted =
        || String::from_utf8_lossy(&sandbox.run(&["query", "select count(*) from sold_day"]).stdout).contains("500");
    eventually("all are counted", TIME_LIMIT, is_counted);

    let apply = |alerts: &[(&str, &str, &Receiver)], least: u32| {
        let alert = |(name, format, to): &(&str, &str, &Receiver)| {
            let query = format!("select shop, sales from sold_day where sales >= {least}");
            format!(
                "[[alert]]\nname = '{name}'\nquery = '{query}'\ninterval = '1s'\nwebhook = '{}'\nformat = '{format}'\n",
                to.url
            )
        };
        std::fs::write(sandbox.path("new.toml"), config.clone() + &alerts.iter().map(alert).collect::<String>())
            .expect("a file");
        run(&sandbox, "definitions apply --config new.toml")
    };
    assert!(apply(&[("a", "teams", &slack)], 1).1.contains("dingtalk"), "the known formats are named");
    assert!(
        apply(&[("a", "slack", &slack), ("b", "feishu", &slack)], 1).1.contains("'a' has this webhook with another")
    );
    let alerts = [
        ("a", "slack", &slack),
        ("b", "dingtalk", &dingtalk),
        ("c", "feishu", &feishu),
        ("d", "alertmanager", &alertmanager),
        ("e", "feishu", &refusing),
    ];
    assert_eq!(apply(&alerts, 1).0, Some(0));
    let told =
        |chat: &Receiver, part: &str| chat.received().taken.iter().map(Value::to_string).find(|it| it.contains(part));
    for (chat, refused) in [(&slack, 1), (&dingtalk, 0), (&feishu, 0)] {
        eventually("the chat is told", TIME_LIMIT, || told(chat, "is firing (500)").is_some());
        let text = told(chat, "is firing (500)").expect("just seen");
        assert!(
            text.contains("＠all, sales=1") && text.contains("and 480 more") && !text.contains(['<', '@']),
            "{text}"
        );
        assert_eq!(chat.received().refused, refused);
    }
    eventually("the refusal is an incident", TIME_LIMIT, || {
        told(&incidents, "notices of alerts cannot be delivered").is_some()
    });
    assert_eq!(told(&incidents, "error code"), None, "one chat's answer is not passed on to another");
    assert!(run(&sandbox, "status -o json").1.contains("19021"));
    assert!(run(&sandbox, "alerts e").1.contains("[[alerts.signing]]"));
    assert_eq!(refusing.received().refused, 1);

    assert_eq!(apply(&alerts, 2).0, Some(0));
    let of_one =
        || Vec::from_iter(alertmanager.received().taken.into_iter().filter(|it| it["labels"]["key"] == "shop7"));
    eventually("it is resolved", TIME_LIMIT, || of_one().last().is_some_and(|it| it["endsAt"] == it["startsAt"]));
    assert!(of_one().iter().any(|it| it["annotations"]["description"] == "shop=shop7, sales=1"));
    assert_eq!(alertmanager.received().refused, 0);

    let shown = ["definitions show", "status -o json", "alerts", "config show --config holdfast.toml"]
        .map(|it| run(&sandbox, it).1);
    let log = std::fs::read_to_string(sandbox.path("holdfast.log")).expect("a log");
    assert!(shown[0].contains("dingtalk") && shown[3].contains("(hidden)"), "{shown:?}");
    assert!(!shown.concat().contains("SEC") && !log.contains("SEC") && !log.contains("/token"), "{log}");
}
