//! Tables from topics of a real Kafka. The messages are made here, after those of real connectors.
//!
//! Invariant: the first answer that is newer than a message is judged. It is right, or it says why it is not exact.

mod broker;
mod commands;
mod formats;
mod guesses;
mod heartbeats;
mod kept_owners;
mod losses;
mod repeats;
mod without_ids;

use std::time::Duration;

use serde_json::{Value, json};

use self::broker::Topic;
use crate::client::{Answer, now_ms};
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;

const WITHIN: Duration = Duration::from_secs(90);
const DEFINITIONS: &str = r#"
[cluster]
partitions = 3
[slave]
archive_memory = "1KiB"
[capture]
heartbeat = "200ms"
retry_most = "1s"
[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", amount = "decimal(12,2)", at = "timestamp", note = "text" }
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as n", "sum(amount) as amount"]
windows = ["day"]
"#;
const SALES: &str = "select shop, sum(n), sum(amount) from sales_day group by shop order by shop";

/// It ends within `[source.kafka]`.
fn config(url: &str, entry: &str, format: &str) -> String {
    let source = format!("name = 'shop'\nkind = 'kafka'\nurl = '{url}'\ntables = ['{entry} as orders']");
    format!("{DEFINITIONS}[[source]]\n{source}\n[source.kafka]\nformat = '{format}'\n")
}

fn row(id: i64, shop: i64, amount: i64) -> Value {
    json!({ "id": id, "shop": shop, "amount": format!("{amount}.00"), "at": "2026-11-22T10:00:00Z", "note": "a" })
}

fn with(mut object: Value, name: &str, value: impl Into<Value>) -> Value {
    object[name] = value.into();
    object
}

/// Debezium's, for PostgreSQL.
fn envelope(op: &str, before: Value, after: Value) -> Value {
    let source = json!({ "connector": "postgresql", "schema": "public", "table": "orders", "snapshot": "false" });
    json!({ "before": before, "after": after, "source": source, "op": op })
}

fn created(row: Value) -> Value {
    envelope("c", Value::Null, row)
}

fn snapshot(part: &str, row: Value) -> Value {
    let mut message = envelope("r", Value::Null, row);
    message["source"]["snapshot"] = part.into();
    message
}

struct Shop {
    running: Running,
    sandbox: Sandbox,
}

impl Shop {
    fn of(topic: &Topic) -> Self {
        Self::start(&topic.config("debezium"))
    }

    fn start(config: &str) -> Self {
        Self::resume(Sandbox::new(config))
    }

    fn resume(sandbox: Sandbox) -> Self {
        Self { running: sandbox.start(), sandbox }
    }

    fn restart(self, meanwhile: impl FnOnce(&Sandbox)) -> Self {
        self.running.terminate(WITHIN);
        meanwhile(&self.sandbox);
        Self::resume(self.sandbox)
    }

    fn crash(self) -> Self {
        self.running.kill();
        Self::resume(self.sandbox)
    }

    fn first_answer(&self, sql: &str, is_meant: impl Fn(&Answer) -> bool) -> Answer {
        let since_ms = now_ms();
        loop {
            let reply = self.running.client.query(sql);
            let answer = (!reply.is_busy()).then(|| reply.answer());
            if let Some(answer) = answer.filter(|it| it.as_of_ms >= Some(since_ms) && is_meant(it)) {
                return answer;
            }
            assert!(now_ms() - since_ms < WITHIN.as_millis() as i64, "{}\n{}", reply.body, self.state());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn exact(&self, sql: &str) -> String {
        text(&self.first_answer(sql, |answer| answer.exact))
    }

    /// For each merchant: its id, its orders, and their sum.
    #[track_caller]
    fn has(&self, sales: &str) {
        assert_eq!(self.exact(SALES), sales);
    }

    /// The answer says one thing, and the source's state the other. Gives the sales.
    #[track_caller]
    fn lacks(&self, in_answer: &str, in_state: &str) -> String {
        let doubted = || {
            let answer = self.first_answer(SALES, |it| it.exact || it.quality.to_string().contains(in_answer));
            assert!(!answer.exact, "{:?}", answer.rows);
            answer
        };
        doubted();
        // The state is reported by itself, and may come after the answer.
        let since_ms = now_ms();
        while let Some(state) = Some(self.state()).filter(|state| !state.contains(in_state)) {
            assert!(now_ms() - since_ms < WITHIN.as_millis() as i64, "never '{in_state}': {state}");
            std::thread::sleep(Duration::from_millis(100));
        }
        // The first answer may have had an earlier trouble's doubt, which the next heartbeat replaces.
        text(&doubted())
    }

    fn state(&self) -> String {
        let client = &self.running.client;
        client.block_on(client.http.get("/api/v1/sources")).expect("it answers").body.to_string()
    }

    /// The masters refuse `pass` until they have heard of the trouble.
    fn order(&self, order: &str) {
        eventually(order, WITHIN, || self.sandbox.run(&["source", "shop", order]).status.success());
        // A `reread` that still waited would go by messages that the test sends later.
        eventually("the order is carried out", WITHIN, || !self.state().contains(r#""activity":"waiting""#));
    }
}

fn text(answer: &Answer) -> String {
    let line = |row: &Vec<Value>| row.iter().map(Value::to_string).collect::<Vec<_>>().join(" ");
    answer.rows.iter().map(line).collect::<Vec<_>>().join(", ").replace(".00\"", "").replace('"', "")
}
