//! Clients that query while everything fails. Each query goes to one query node, and to the other one if the first does
//! not answer.
//!
//! Invariant: the outcome of every query is recorded, also if no node answered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use reqwest::Client;
use serde_json::{Value, json};

use crate::known_merchants::{MERCHANTS, Sold, cents, now_ms};
use crate::workload::Random;

const ASKERS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(20);
/// Time limit for one node …
const PATIENCE: Duration = Duration::from_millis(600);
/// … and for both together.
pub const AT_MOST: Duration = Duration::from_secs(1);

/// The outcome of a query.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// An answer that says `exact`.
    Exact {
        as_of_ms: i64,
        sold: Sold,
    },
    /// An answer that does not.
    Declared,
    Failed(String),
}

#[derive(Debug, Clone)]
pub struct Asked {
    pub merchant: u64,
    pub answered_ms: i64,
    pub took: Duration,
    pub outcome: Outcome,
}

/// Queries about such a merchant do not let holdfast look it up, so that it reads all merchants, from cold.
pub fn is_scanned(merchant: u64) -> bool {
    merchant.is_multiple_of(4)
}

/// The running clients.
pub struct QueryClients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Asked>>>,
}

impl QueryClients {
    /// `nodes`: the HTTP ports of the query nodes.
    pub fn open(nodes: [u16; 2], seed: u64) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let threads = (0..ASKERS)
            .map(|number| {
                let (stopped, random) = (stop.clone(), Random(seed ^ number << 32));
                std::thread::spawn(move || {
                    let runtime =
                        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                    runtime.block_on(ask_on(nodes, random, &stopped))
                })
            })
            .collect();
        Self { stop, threads }
    }

    pub fn close(self) -> Vec<Asked> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().flat_map(|thread| thread.join().expect("askers do not panic")).collect()
    }
}

async fn ask_on(nodes: [u16; 2], mut random: Random, stop: &AtomicBool) -> Vec<Asked> {
    let client = holdfast::runtime::http_client::plain_reqwest_builder().no_proxy().build().expect("a client");
    let mut all = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let merchant = MERCHANTS.start + random.below(MERCHANTS.end - MERCHANTS.start);
        let table = ["gmv_hour", "gmv_day"][random.below(2) as usize];
        let first = random.below(2) as usize;
        let begun = Instant::now();
        let outcome = match ask(&client, nodes[first], table, merchant, PATIENCE).await {
            Err(_) => {
                let left = AT_MOST.saturating_sub(begun.elapsed());
                ask(&client, nodes[1 - first], table, merchant, left).await
            }
            answered => answered,
        };
        let outcome = outcome.unwrap_or_else(Outcome::Failed);
        all.push(Asked { merchant, answered_ms: now_ms(), took: begun.elapsed(), outcome });
        tokio::time::sleep(PAUSE).await;
    }
    all
}

async fn ask(client: &Client, node: u16, table: &str, merchant: u64, patience: Duration) -> Result<Outcome, String> {
    let key = if is_scanned(merchant) { "merchant_id + 0" } else { "merchant_id" };
    let sql = format!("select sum(orders) as orders, sum(gmv) as gmv from {table} where {key} = {merchant}");
    let answer = answer(client, node, &sql, patience).await?;
    understood(&answer).ok_or_else(|| format!("an answer that is none: {answer}"))
}

/// Queries one node.
pub async fn answer(client: &Client, node: u16, sql: &str, patience: Duration) -> Result<Value, String> {
    let request = client.post(format!("http://127.0.0.1:{node}/api/v1/query")).json(&json!({ "sql": sql }));
    let response = request.timeout(patience).send().await.map_err(|error| format!("{error:?}"))?;
    let (status, text) = (response.status(), response.text().await.map_err(|error| format!("{error:?}"))?);
    if !status.is_success() {
        return Err(format!("{status}: {text}"));
    }
    serde_json::from_str(&text).map_err(|_| format!("an answer that is none: {text}"))
}

/// An answer's `as_of` in Unix milliseconds.
pub fn as_of_ms(answer: &Value) -> Option<i64> {
    let as_of = chrono::DateTime::parse_from_rfc3339(answer["quality"]["as_of"].as_str()?).ok()?;
    Some(as_of.timestamp_millis())
}

fn understood(answer: &Value) -> Option<Outcome> {
    if answer["quality"]["exact"] != true {
        return Some(Outcome::Declared);
    }
    let [orders, gmv] = answer["rows"][0].as_array()?.as_slice() else { return None };
    let whole = |value: &Value| match value {
        Value::Null => Some(0),
        Value::String(text) => text.split('.').next()?.parse().ok(),
        other => other.as_u64(),
    };
    let cents = if gmv.is_null() { 0 } else { cents(gmv.as_str()?)? };
    Some(Outcome::Exact { as_of_ms: as_of_ms(answer)?, sold: Sold { orders: whole(orders)?, cents } })
}
