//! A real `holdfast up` with a few orders, for the pages that show numbers.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use chrono::{DateTime, TimeDelta, Utc};
use tempfile::TempDir;

pub const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");

/// A metric that cannot be computed over the channel `broken`, so that changes are missing.
const CONFIG: &str = r#"
[cluster]
partitions = 4
timezone = "Asia/Kolkata"
[http.jwt]
secret = { file = "jwt.secret" }
[[metric]]
name = "gmv"
table = "orders"
where = "cast(case when channel = 'broken' then channel else '1' end as int) = 1"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "count(distinct buyer_id) as buyers"]
windows = ["hour", "day"]
"#;

/// Beside the shipped table, which it would otherwise replace.
pub const IN_CURRENCIES: &str = r#"
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", channel = "text", amount = "decimal(12,2)", buyer_id = "int", paid_at = "timestamp" }
[[table]]
name = "payments"
key = ["id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { id = "int", merchant_id = "int", currency = "text", amount = "decimal(24,2)", paid_at = "timestamp" }
[[metric]]
name = "takings"
table = "payments"
group_by = ["currency"]
select = ["sum(amount) as total"]
windows = ["hour", "day"]
"#;

pub struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts it, and returns the first address that it prints.
pub fn start(command: &mut Command) -> (Process, String) {
    let mut process = Process(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
    let mut lines = BufReader::new(process.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let url = lines.find_map(|line| Some(line[line.find("http://")?..].to_owned())).expect("an address");
    (process, url)
}

pub struct Shop {
    _server: Process,
    folder: TempDir,
    /// Without a slash at its end.
    pub url: String,
}

impl Shop {
    /// Merchant 1 has sold 100 + 20 + 3 three days ago and 50 ten days ago; merchant 2 has sold 7,000.
    pub fn start(more: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("jwt.secret"), "the secret of this test, long enough").expect("a file");
        std::fs::write(folder.path().join("holdfast.toml"), [more, CONFIG].concat()).expect("a file");
        let up = ["up", "--http", "127.0.0.1:0", "--config", "holdfast.toml"];
        let (server, url) = start(Command::new(HOLDFAST).args(up).current_dir(&folder));
        let shop = Self { _server: server, folder, url: url.trim_end_matches('/').to_owned() };
        shop.sell(&[
            (1, 1, "<script>alert(1)</script>", 100, 3),
            (2, 1, "=1+1", 20, 3),
            (3, 1, "it's", 3, 3),
            (4, 1, "web", 50, 10),
        ]);
        shop.sell(&[(1, 2, "secret channel", 7_000, 2)]);
        shop
    }

    pub fn token(&self, arguments: &str) -> String {
        let mut command = Command::new(HOLDFAST);
        let output = command
            .args(["token", "--config", "holdfast.toml"])
            .args(arguments.split(' '))
            .current_dir(&self.folder)
            .output();
        String::from_utf8(output.expect("it runs").stdout).expect("a token").trim().to_owned()
    }

    pub fn run(&self, arguments: &[&str], input: &str) {
        let mut command = Command::new(HOLDFAST);
        command
            .args(arguments)
            .env("HOLDFAST_SERVER", &self.url)
            .env("HOLDFAST_TOKEN", self.token("--sub boss --scope admin --all-keys"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("it runs");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
        assert!(child.wait().expect("it ends").success(), "{arguments:?}");
    }

    /// Of merchant 1 in `IN_CURRENCIES`, yesterday: the lines `id,currency,amount`.
    pub fn pay(&self, lines: &[&str]) {
        let time = (DateTime::<Utc>::from(SystemTime::now()) - TimeDelta::days(1)).format("%FT%TZ");
        let lines: String = lines.iter().map(|line| format!("{line},1,{time}\n")).collect();
        self.run(&["ingest", "payments", "-"], &format!("id,currency,amount,merchant_id,paid_at\n{lines}"));
    }

    /// The backend of `examples/merchant-dashboard`, and its address.
    pub fn site(&self, port: u16, token_seconds: u32) -> (Process, String) {
        let backend = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/merchant-dashboard/backend.py");
        let arguments = ["jwt.secret", &port.to_string(), &self.url, &token_seconds.to_string()];
        start(Command::new(backend).args(arguments).current_dir(&self.folder))
    }

    /// Order, merchant, channel, amount, days ago.
    pub fn sell(&self, orders: &[(u8, u8, &str, u32, i64)]) {
        let line = |(order, merchant, channel, amount, days): &(u8, u8, &str, u32, i64)| {
            format!(
                "{order},{merchant},{channel},{amount},{order},{}\n",
                (DateTime::<Utc>::from(SystemTime::now()) - TimeDelta::days(*days)).format("%FT%TZ")
            )
        };
        let lines: String = orders.iter().map(line).collect();
        self.run(
            &["ingest", "orders", "-", "--no-wait"],
            &format!("order_id,merchant_id,channel,amount,buyer_id,paid_at\n{lines}"),
        );
    }
}

/// A free port for the example's site, and the configuration that the example has for it.
pub fn example_site() -> (u16, String) {
    let port = crate::ports::free_port();
    let config = include_str!("../../examples/merchant-dashboard/holdfast.toml");
    let config = config.lines().filter(|line| !line.starts_with("[http.jwt]") && !line.starts_with("secret"));
    (port, config.collect::<Vec<_>>().join("\n").replace("8000", &port.to_string()) + "\n")
}
