//! Definitions that read a table which does not exist, on each way in: the check, the start, and a running node.
//!
//! Invariant: the error names the view that has the mistake, the table, and what may have been meant.

use reqwest::Method;
use serde_json::json;

use crate::sandbox::{Sandbox, holdfast};
use crate::shop;

/// They all depend on the view `paid`, which is defined after them.
const READERS: &str = r#"
[[view]]
name = "report"
sql = "select * from paid"
[measure.total]
from = "paid"
value = "sum(amount)"
[[dashboard]]
name = "seller"
tiles = [{ figures = ["total"] }, { rows = "paid", columns = ["amount"] }]
[[alert]]
name = "any"
query = "select merchant_id from paid"
interval = "1h"
"#;

/// A wrong table, and what is said of it.
const MISTAKES: [(&str, &str); 5] = [
    ("ordrs", "there is no table 'ordrs'; did you mean 'orders'?"),
    ("ticking_day", "there is no table 'ticking_day'; did you mean 'ticking_hour'?"),
    ("gmv", "there is no metric table 'gmv'; its metric tables are gmv_hour, gmv_day"),
    ("measures_day", "a view cannot read measures_day"),
    // The view's own name is nearest, but it cannot read itself.
    ("pai", "there is no table 'pai'; there are gmv_day"),
];

fn config(table: &str, more: &str) -> String {
    let sql = format!("select merchant_id, paid_at, amount from {table}");
    format!("{}{READERS}[[view]]\nname = 'paid'\nsql = '{sql}'\n{more}", shop::config())
}

#[test]
fn a_view_over_an_unknown_table_is_an_invalid_configuration() {
    let sandbox = Sandbox::new(&config("orders", ""));
    let run = |command: &[&str]| holdfast(&[command, &["--config", "holdfast.toml"]].concat(), &sandbox.path(""));
    assert_eq!(run(&["config", "check"]).stderr(), "");
    for (table, said) in MISTAKES {
        for more in ["", "owner = 'merchant_id'", "metric = true"] {
            sandbox.configure(&config(table, more));
            for command in [&["config", "check"][..], &["up", "--http", "127.0.0.1:0", "--data", "data"]] {
                let done = run(command);
                assert_eq!(done.code(), 3, "{}", done.stderr());
                assert!(done.stderr().contains(&format!("view 'paid': {said}")), "{more}: {}", done.stderr());
            }
        }
    }
}

#[test]
fn a_running_node_refuses_a_view_over_an_unknown_table_and_keeps_its_definitions() {
    let sandbox = Sandbox::new(&config("orders", ""));
    let running = sandbox.start();
    let in_force = || running.client.send(Method::GET, "/api/v1/definitions", &[], "").body;
    let before = in_force();
    for (table, said) in MISTAKES {
        let mut wanted = before.clone();
        wanted["view"][1]["sql"] = json!(format!("select * from {table}"));
        for path in ["/api/v1/definitions?dry_run=true", "/api/v1/definitions"] {
            let reply =
                running.client.send(Method::PUT, path, &[("content-type", "application/json")], wanted.to_string());
            let detail = reply.body["detail"].as_str().unwrap_or_default();
            assert!(reply.status < 500 && detail.contains(&format!("view 'paid': {said}")), "{}", reply.body);
        }
    }
    assert_eq!(in_force(), before);
    assert_eq!(running.client.query("select * from report").status, 200);
}
