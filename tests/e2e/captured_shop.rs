//! A shop's database and a holdfast that captures it, for tests that compare the two.
//!
//! Invariant: the expected numbers are the database's own.

use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::client::number;
use crate::sandbox::{Running, Sandbox};
use crate::services::database::{Database, Kind};
use crate::services::eventually;

pub const LONG: Duration = Duration::from_secs(60);
pub const TOTAL: &str = "select sum(total) from sales_day";

const CONFIG: &str = r#"
[cluster]
partitions = 4
[capture]
retry_most = "500ms"
CAPTURE
[slave]
cold_interval = "1s"

[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", amount = "int", at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as n", "sum(amount) as total"]
windows = ["day"]

[[source]]
name = "db"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:PORT"
password = "holdfast"
tables = ["shop.orders"]
"#;

pub struct CapturedShop {
    pub server: Running,
    pub database: Database,
    pub sandbox: Sandbox,
    /// The first one.
    pub config: String,
}

impl CapturedShop {
    /// With 1,000 orders of 10 shops; order N is N / 10 days old. `capture`: keys of `[capture]`.
    pub fn start(kind: Kind, capture: &str, edit: impl Fn(String) -> String) -> Option<Self> {
        let sandbox = Sandbox::new("");
        let database = kind.start_if_installed(&[])?;
        let rows: Vec<String> =
            (0..1_000).map(|id| format!("({id}, {}, 10, 7, now() - interval {} day)", id % 10, id / 10)).collect();
        database.sql(&format!(
            "create table shop.orders (id int primary key, shop int, amount int, net int, at timestamp null); \
             insert into shop.orders values {}",
            rows.join(", ")
        ));
        let config = edit(CONFIG.replace("CAPTURE", capture).replace("PORT", &database.port().to_string()));
        sandbox.configure(&config);
        let shop = Self { server: sandbox.start(), database, sandbox, config };
        shop.assert_equal();
        Some(shop)
    }

    /// Runs statements that the log does not show.
    pub fn unlogged(&self, statements: &str) {
        self.database.sql(&format!("set sql_log_bin = 0; use shop; {statements}"));
    }

    pub fn in_database(&self, select: &str) -> i64 {
        self.database.sql(select).trim().parse().expect("one number")
    }

    pub fn total(&self) -> i64 {
        self.server.client.settled_number(TOTAL)
    }

    /// Of the metric, and of the rows.
    pub fn assert_equal(&self) {
        let wanted = self.in_database("select sum(amount) from shop.orders where shop is not null");
        assert_eq!(
            (self.total(), self.server.client.settled_number("select sum(amount) from orders")),
            (wanted, wanted)
        );
    }

    /// The total as it is answered now, and whether it is exact.
    pub fn answer(&self) -> Option<(i64, bool)> {
        let reply = self.server.client.query(TOTAL);
        (reply.status == 200).then(|| reply.answer()).map(|answer| (number(&answer.rows[0][0]), answer.exact))
    }

    pub fn get(&self, path: &str) -> Value {
        self.server.client.send(reqwest::Method::GET, path, &[], "").body
    }

    /// Its exit code, and what it has printed.
    pub fn run(&self, arguments: &[&str]) -> (i32, String) {
        let Output { status, stdout, stderr } = self.sandbox.run(arguments);
        (status.code().unwrap_or(-1), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
    }

    pub fn apply(&self, config: &str) -> (i32, String) {
        std::fs::write(self.sandbox.path("next.toml"), config).expect("writing the config");
        self.run(&["definitions", "apply", "--config", "next.toml", "--yes"])
    }

    /// Also changes the server's own file, which has the sources' addresses.
    pub fn edit_and_apply(&self, config: &str) {
        self.sandbox.configure(config);
        let (code, said) = self.apply(config);
        assert_eq!(code, 0, "{said}");
    }

    /// When the first table last agreed with the database; 0: not known.
    pub fn agreed_ms(&self) -> i64 {
        self.get("/api/v1/sources")["sources"][0]["tables"][0]["agreed_ms"].as_i64().unwrap_or(0)
    }

    /// Does something that has the first table read again, and gives all totals that were answered until that was done.
    pub fn totals_while_read_again(&self, cause: impl FnOnce()) -> Vec<i64> {
        let (before_ms, mut totals) = (self.agreed_ms(), Vec::new());
        cause();
        eventually("the table is read again", LONG, || {
            let (is_read, answer) = (self.agreed_ms() > before_ms, self.answer());
            totals.extend(answer.map(|(total, _)| total));
            is_read && answer.is_some_and(|(_, is_exact)| is_exact)
        });
        totals
    }
}
