//! All services and all roles, each in its own process.
//!
//! Invariant: a test binary runs one platform at a time. Waits are for conditions, with a time limit.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::Process;
use crate::services::database::{Database, Kind};
use crate::services::kafka::Kafka;
use crate::services::mariadb::MariaDb;
use crate::services::redis::Redis;
use crate::services::scripted::Scripted;
use crate::services::{free_port, is_there};
use crate::{growing_table, known_alerts, workload};

/// Time limit for anything that takes seconds on an idle machine.
pub const TIME_LIMIT: Duration = Duration::from_secs(90);
pub const PARTITIONS: u16 = 8;
pub const ROLES: [&str; 9] =
    ["master-0", "capture-0", "capture-1", "gate-0", "gate-1", "slave-0", "slave-1", "query-0", "query-1"];

/// The table and its metrics.
const DEFINITIONS: &str = r#"
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", channel = "text", amount = "decimal(12,2)", buyer_id = "int", paid_at = "timestamp" }

[[metric]]
name = "gmv"
table = "orders"
where = "status = 'paid'"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "min(amount) as smallest", "max(amount) as largest", "count(distinct buyer_id) as buyers"]
windows = ["hour", "day"]
"#;

/// SQL over the source that gives the expected metric rows.
fn truth(window: &str) -> String {
    format!(
        "set div_precision_increment=20; select date_format(paid_at, '{window}') as w, merchant_id, ifnull(channel, '-'), count(*), \
         sum(amount), cast(sum(amount) / count(*) as decimal(38,6)), min(amount), max(amount), count(distinct buyer_id) \
         from shop.orders where status = 'paid' and paid_at is not null group by w, merchant_id, channel"
    )
}

fn served(table: &str) -> String {
    format!(
        "select date_format(window_start, '%Y-%m-%d %H:%i'), merchant_id, ifnull(channel, '-'), orders, gmv, basket, smallest, \
         largest, buyers from holdfast.{table}"
    )
}

/// MariaDB, or the database of this name in `scripts/services`; see `scripts/chaos`.
fn source() -> Database {
    match std::env::var("HOLDFAST_CHAOS_SOURCE") {
        Ok(name) => {
            let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name).expect("scripts/services knows it");
            kind.start(&[])
        }
        Err(_) => MariaDb::start(),
    }
}

/// The store of the tier cold: `HOLDFAST_CHAOS_COLD` or S3.
pub struct Cold {
    pub name: &'static str,
    pub service: Scripted,
}

impl Cold {
    fn start_if_installed() -> Option<Self> {
        let wanted = std::env::var("HOLDFAST_CHAOS_COLD").unwrap_or_else(|_| "s3".into());
        let name = ["s3", "opensearch", "hbase"].into_iter().find(|name| *name == wanted).expect("a store for cold");
        Some(Self { name, service: Scripted::start_if_installed(name)? })
    }

    fn config(&self) -> String {
        let url = &self.service.url;
        let store = match self.name {
            "s3" => format!(
                "kind = \"s3\"\nurl = \"s3://holdfast/shop\"\n\
                 s3 = {{ endpoint = \"{url}\", access_key = \"holdfast\", secret_key = \"holdfast-secret\" }}"
            ),
            "opensearch" => format!("kind = \"elasticsearch\"\nurl = \"{url}\""),
            _ => format!("kind = \"hbase\"\nurl = \"{url}\""),
        };
        format!("[tiers.cold]\n{store}\n")
    }
}

pub struct Platform {
    // Dropped first, so that no process outlives its services and the folder.
    nodes: BTreeMap<String, Process>,
    pub source: Database,
    pub hot: MariaDb,
    pub kafka: Kafka,
    pub kv: Redis,
    pub cache: Redis,
    pub cold: Cold,
    runtime: tokio::runtime::Runtime,
    client: reqwest::Client,
    pub folder: TempDir,
    /// The master's address.
    pub master: String,
    _alone: MutexGuard<'static, ()>,
}

impl Platform {
    /// `None`, with a message, if a service is not installed.
    pub fn start_if_installed() -> Option<Self> {
        static ALONE: Mutex<()> = Mutex::new(());
        let alone = ALONE.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let all = [("mariadb", MariaDb::installed()), ("kafka", Kafka::installed()), ("redis", Redis::installed())];
        // Checks all services, so that every missing one is named.
        let there: Vec<bool> = all.into_iter().map(|(name, found)| is_there(name, found)).collect();
        let cold = Cold::start_if_installed();
        cold.filter(|_| there.into_iter().all(|there| there)).map(|cold| Self::start(cold, alone))
    }

    fn start(cold: Cold, alone: MutexGuard<'static, ()>) -> Self {
        let (source, hot) = (source(), MariaDb::start_with(&["--skip-log-bin"]));
        let (kv, cache) = (Redis::start(), Redis::start_with(&["--maxmemory 64mb", "--maxmemory-policy volatile-lru"]));
        let kafka = Kafka::start();
        source.sql(workload::CREATE);
        source.sql(growing_table::CREATE);
        source.sql(known_alerts::CREATE);
        let folder = TempDir::new().expect("a temporary folder");
        let config = format!(
            "[cluster]\nname = \"shop\"\npartitions = {PARTITIONS}\nsecret = {{ file = \"secret\" }}\n[http]\nworkers = 1\n\
             [gate]\ndirect_rate = 1_000\ndirect_burst = 2_000\n[slave]\nthreads = 1\nsnapshot_interval = \"3s\"\ncold_interval = \"2s\"\nmissing_most = 200\npatch_rows = 2\n\
             [tiers.mq]\nkind = \"kafka\"\nbrokers = [\"{}\"]\n[tiers.kv]\nkind = \"redis\"\nurls = [\"{}\"]\n\
             [tiers.hot]\nkind = \"mysql\"\nurl = \"{}\"\nkeep_days = 0\n[tiers.cache]\nkind = \"redis\"\nurls = [\"{}\"]\n\
             [[source]]\nname = \"orders-db\"\nkind = \"mysql\"\nurl = \"{}\"\ntables = [\"shop.orders\", \"shop.visits\", \"shop.pings\"]\n\
             {}{DEFINITIONS}{}{}",
            kafka.url(),
            kv.url(),
            hot.url(),
            cache.url(),
            source.url_of("root", "shop"),
            cold.config(),
            growing_table::DEFINITION,
            known_alerts::DEFINITION,
        );
        for (file, text) in [("secret", "a word for tests"), ("holdfast.toml", config.as_str())] {
            std::fs::write(folder.path().join(file), text).expect("writing into the folder");
        }
        let master = free_port();
        let mut nodes = BTreeMap::new();
        for name in ROLES {
            let role = name.split('-').next().unwrap_or(name);
            let (data, listens) = (format!("data-{name}"), format!("127.0.0.1:{master}"));
            let mut arguments =
                vec!["node", "--role", role, "--name", name, "--data", &data, "--config", "holdfast.toml"];
            arguments.extend(["--join", listens.as_str()]);
            if role == "master" {
                arguments.extend(["--listen", listens.as_str()]);
            }
            let mut process = Process::new(name, &arguments, free_port(), folder.path());
            process.start();
            nodes.insert(name.to_owned(), process);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = holdfast::runtime::http_client::plain_reqwest_builder()
            .no_proxy()
            .timeout(Duration::from_secs(10))
            .build()
            .expect("a client");
        let mut platform = Self {
            nodes,
            source,
            hot,
            kafka,
            kv,
            cache,
            cold,
            runtime,
            client,
            folder,
            master: format!("127.0.0.1:{master}"),
            _alone: alone,
        };
        for name in ROLES {
            platform.wait(&format!("{name} is ready"), |platform| platform.get(name, "/readyz").map(drop));
        }
        platform
    }

    pub fn node(&mut self, name: &str) -> &mut Process {
        self.nodes.get_mut(name).unwrap_or_else(|| panic!("there is no {name}"))
    }

    pub fn get(&mut self, name: &str, path: &str) -> Result<Value, String> {
        if let Some(status) = self.node(name).ended() {
            panic!("{name} ended with {status}");
        }
        let url = format!("http://127.0.0.1:{}{path}", self.node(name).http);
        let request = self.client.get(url);
        self.answer(request)
    }

    pub fn put(&mut self, name: &str, path: &str, body: &Value) -> Result<Value, String> {
        let url = format!("http://127.0.0.1:{}{path}", self.node(name).http);
        self.answer(self.client.put(url).timeout(TIME_LIMIT).json(body))
    }

    /// Waits until `found` succeeds. The failure shows the last error.
    pub fn wait<T>(&mut self, what: &str, mut found: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        let begun = Instant::now();
        loop {
            match found(self) {
                Ok(found) => return found,
                Err(last) => assert!(begun.elapsed() < TIME_LIMIT, "{what}: not within {TIME_LIMIT:?}; last: {last}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until the snapshot of the source is over and its log is followed.
    pub fn wait_following(&mut self) {
        self.wait("the shop's log is followed", |platform| {
            let cluster = platform.get("query-0", "/api/v1/cluster")?;
            let tasks = cluster["tasks"].as_array().map_or(&[][..], Vec::as_slice);
            match tasks.iter().find(|task| task["kind"] == "capture") {
                Some(capture) if capture["detail"] == "following" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    /// Waits until an exact answer has orders.
    pub fn wait_sold(&mut self) {
        self.wait("something was sold", |platform| {
            let answer = platform.query("query-0", "select sum(orders) as n from gmv_day")?;
            match &answer["rows"][0][0] {
                Value::Null => Err(answer.to_string()),
                _ if answer["quality"]["exact"] != true => Err(answer.to_string()),
                _ => Ok(()),
            }
        });
    }

    /// Waits until every metric row in the serving database equals SQL over the source, and holdfast's answers are
    /// exact and the same.
    pub fn wait_exact(&mut self) {
        for (table, window) in [("gmv_hour", "%Y-%m-%d %H:00"), ("gmv_day", "%Y-%m-%d 00:00")] {
            let truth = sorted(self.source.sql(&truth(window)).lines());
            assert!(!truth.is_empty(), "the shop has sold something");
            self.wait(&format!("{table} is what the source says"), |platform| {
                let served = sorted(platform.hot.try_sql(&served(table))?.lines());
                let answered = platform.answered(table).unwrap_or_else(|reason| reason);
                if served == truth && answered == truth {
                    return Ok(());
                }
                let (served, answered) = (difference(&truth, &served), difference(&truth, &answered));
                Err(format!("the serving database has {served}\nthe query platform answers {answered}"))
            });
        }
    }

    /// The metric rows in holdfast's answer, in the serving database's form; an error if the answer is not exact.
    fn answered(&mut self, table: &str) -> Result<String, String> {
        let columns = "window_start, merchant_id, channel, orders, gmv, basket, smallest, largest, buyers";
        let answer = self.query("query-0", &format!("select {columns} from {table} limit 100000"))?;
        if answer["quality"]["exact"] != true {
            return Err(format!("{table} is not exact: {}", answer["quality"]));
        }
        let text = |value: &Value| match value {
            Value::Null => "-".to_owned(),
            Value::String(text) => text.trim_end_matches(":00Z").replacen('T', " ", 1),
            other => other.to_string(),
        };
        let rows = answer["rows"].as_array().map(Vec::as_slice).unwrap_or_default();
        let line = |row: &Value| row.as_array().map(|row| row.iter().map(text).collect::<Vec<_>>().join("\t"));
        Ok(sorted(rows.iter().filter_map(line)))
    }

    /// For all indices of Elasticsearch, as at the flood stage of its disk.
    pub fn set_cold_read_only(&mut self, is_read_only: bool) {
        let url = format!("{}/_all/_settings", self.cold.service.url);
        let block = if is_read_only { json!(true) } else { Value::Null };
        let request = self.client.put(url).json(&json!({ "index.blocks.read_only_allow_delete": block }));
        self.answer(request).expect("it runs");
    }

    /// May Elasticsearch assign shards to its node?
    pub fn assign_shards_of_cold(&mut self, may_assign: bool) {
        let url = format!("{}/_cluster/settings", self.cold.service.url);
        let enable = if may_assign { Value::Null } else { json!("none") };
        let setting = json!({ "transient": { "cluster.routing.allocation.enable": enable } });
        self.answer(self.client.put(url).json(&setting)).expect("it runs");
    }

    /// Shards of every second index belong to no node until they may be assigned again.
    pub fn lose_shards_of_cold(&mut self) {
        self.assign_shards_of_cold(false);
        let url = self.cold.service.url.clone();
        let listed = self.answer(self.client.get(format!("{url}/_cat/indices/holdfast*?format=json&s=index")));
        let indices = listed.expect("it runs");
        for index in indices.as_array().expect("a list").iter().step_by(2) {
            let index = index["index"].as_str().expect("a name");
            // An index that is opened anew needs its shards assigned.
            for change in ["_close", "_open?wait_for_active_shards=0"] {
                self.answer(self.client.post(format!("{url}/{index}/{change}"))).expect("it runs");
            }
        }
    }

    /// Sends an order to the source, through a node that does not capture it.
    pub fn order(&mut self, order: &str) -> Result<(), String> {
        let url = format!("http://127.0.0.1:{}/api/v1/sources/orders-db/order", self.node("query-1").http);
        self.answer(self.client.post(url).json(&json!({ "order": order }))).map(drop)
    }

    /// The texts of open incidents.
    pub fn incidents(&mut self) -> Result<Vec<String>, String> {
        let open = self.get("query-1", "/api/v1/incidents")?["open"].take();
        let open = open.as_array().map(Vec::as_slice).unwrap_or_default();
        Ok(open.iter().map(|incident| incident["text"].as_str().unwrap_or_default().to_owned()).collect())
    }

    pub fn query(&mut self, name: &str, sql: &str) -> Result<Value, String> {
        let url = format!("http://127.0.0.1:{}/api/v1/query", self.node(name).http);
        self.answer(self.client.post(url).json(&json!({ "sql": sql })))
    }

    fn answer(&self, request: reqwest::RequestBuilder) -> Result<Value, String> {
        self.runtime.block_on(async {
            let response = request.send().await.map_err(|error| format!("{error:?}"))?;
            let (status, text) = (response.status(), response.text().await.map_err(|error| error.to_string())?);
            match status.is_success() {
                true => Ok(serde_json::from_str(&text).unwrap_or(Value::String(text))),
                false => Err(format!("{status}: {text}")),
            }
        })
    }
}

fn sorted(lines: impl Iterator<Item = impl Into<String>>) -> String {
    let mut lines: Vec<String> = lines.map(Into::into).collect();
    lines.sort();
    lines.join("\n")
}

/// The first lines that only one of the texts has.
fn difference(truth: &str, served: &str) -> String {
    let only = |one: &str, other: &str| -> Vec<String> {
        let other: std::collections::BTreeSet<&str> = other.lines().collect();
        one.lines().filter(|line| !other.contains(line)).take(3).map(str::to_owned).collect()
    };
    let (missing, surplus) = (only(truth, served), only(served, truth));
    let counts = (truth.lines().count(), served.lines().count());
    format!("{counts:?} rows; true and not there: {missing:#?}; there and not true: {surplus:#?}")
}
