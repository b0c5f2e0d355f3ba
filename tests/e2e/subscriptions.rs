//! Subscriptions: answers that arrive by server-sent events.
//!
//! Invariant: that nothing was sent is shown by what the next event is, never by waiting.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{CSV, now_ms};
use crate::merchants::{claims, jwt_config, load, signed};
use crate::sandbox::{Running, Sandbox};

const WITHIN: Duration = Duration::from_secs(60);
const SHOP: &str = r#"
[cluster]
partitions = 2

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "day"
columns = { id = "int", seller = "int", day = "date", product = "int", items = "int" }

[[table]]
name = "products"
key = ["product"]
columns = { product = "int", category = "text" }

[[metric]]
name = "sales"
table = "orders"
group_by = ["product"]
select = ["sum(items) as items"]
windows = ["day"]

[[view]]
name = "sold"
owner = "seller"
metric = true
sql = "select category, seller, window_start, items from sales_day left join products using (product)"
"#;
const OF_SEVEN: &str = "select sum(items)::int from sales_day where seller = 7";

#[derive(Debug)]
struct Event {
    name: String,
    id: String,
    data: Value,
}

struct Stream {
    status: u16,
    lines: std::io::Lines<BufReader<TcpStream>>,
}

impl Stream {
    fn open(sandbox: &Sandbox, sql: &str) -> Self {
        Self::open_with(sandbox, &json!({ "sql": sql }), "")
    }

    /// By HTTP/1.1 each event here is one chunk, so the lines with the chunks' sizes stand between events.
    fn open_with(sandbox: &Sandbox, body: &Value, headers: &str) -> Self {
        let (address, body) = (sandbox.url().replace("http://", ""), body.to_string());
        let mut connection = TcpStream::connect(&address).expect("the server listens");
        connection.set_read_timeout(Some(WITHIN)).expect("a timeout");
        let head = format!("host: {address}\r\naccept: text/event-stream\r\n{headers}content-length: {}", body.len());
        write!(connection, "POST /api/v1/query HTTP/1.1\r\n{head}\r\n\r\n{body}").expect("the server reads");
        let mut lines = BufReader::new(connection).lines();
        let status = lines.next().expect("an answer").expect("in time")[9..12].parse().expect("a status");
        Self { status, lines }
    }

    /// `None`: the stream has ended in order.
    fn event(&mut self) -> Option<Event> {
        assert_eq!(self.status, 200);
        let (mut name, mut id) = (String::new(), String::new());
        loop {
            let line = self.lines.next().expect("a last chunk").expect("an event in time");
            match line.split_once(": ") {
                Some(("event", value)) => name = value.into(),
                Some(("id", value)) => id = value.into(),
                Some(("data", value)) => return Some(Event { name, id, data: value.parse().expect("JSON") }),
                _ if line == "0" => return None,
                _ => {}
            }
        }
    }

    /// The next event but for `fresh`.
    fn news(&mut self) -> Option<Event> {
        let began = Instant::now();
        std::iter::from_fn(|| self.event()).find(|event| {
            assert!(began.elapsed() < WITHIN, "nothing but {event:?}");
            event.name != "fresh"
        })
    }

    fn answer(&mut self) -> Value {
        let event = self.news().expect("the stream goes on");
        assert_eq!(event.name, "answer", "{event:?}");
        event.data
    }

    fn rows(&mut self) -> Value {
        self.answer()["rows"].take()
    }
}

fn order(id: u32, seller: u32, items: u32) -> String {
    format!("id,seller,day,product,items\n{id},{seller},2020-01-01,1,{items}\n")
}

fn sell(running: &Running, id: u32, seller: u32, items: u32) {
    running.client.ingest("orders", CSV, None, order(id, seller, items)).receipt();
}

/// Seller 7 has sold one toy.
fn started(sandbox: &Sandbox) -> Running {
    let running = sandbox.start();
    running.client.ingest("products", CSV, None, "product,category\n1,toys\n").receipt();
    sell(&running, 1, 7, 1);
    assert_eq!(running.client.settled_number("select sum(items) from sold where category = 'toys'"), 1);
    running
}

/// How often the node has computed an answer.
fn computed(running: &Running) -> u64 {
    let log = running.client.send(Method::GET, "/api/v1/queries", &[], "").body;
    let queries = log["queries"].as_array().unwrap_or_else(|| panic!("a log: {log}"));
    queries.iter().map(|query| query["asked"].as_u64().expect("a count")).sum()
}

#[test]
fn a_change_arrives_whether_metrics_rows_joins_or_lookups_are_read() {
    let sandbox = Sandbox::new(SHOP);
    let running = started(&sandbox);
    let [mut metric, mut rows, mut all, mut view, mut join] = [
        OF_SEVEN,
        "select sum(items)::int from orders where seller = 7",
        "select sum(items)::int from sales_day",
        "select category, sum(items)::int from sold where seller = 7 group by 1",
        "select category, sum(items)::int from orders join products using (product) where seller = 7 group by 1",
    ]
    .map(|sql| Stream::open(&sandbox, sql));
    for items in [1, 3] {
        [&mut metric, &mut rows, &mut all].into_iter().for_each(|stream| assert_eq!(stream.rows(), json!([[items]])));
        [&mut view, &mut join].into_iter().for_each(|stream| assert_eq!(stream.rows(), json!([["toys", items]])));
        // The second time it changes nothing.
        sell(&running, 2, 7, 2);
    }
    running.client.ingest("products", CSV, None, "product,category\n1,games\n").receipt();
    [&mut view, &mut join].into_iter().for_each(|stream| assert_eq!(stream.rows(), json!([["games", 3]])));
    sell(&running, 3, 7, 4);
    assert_eq!([metric.rows(), rows.rows(), all.rows()], [json!([[7]]), json!([[7]]), json!([[7]])]);
}

#[test]
fn sales_of_others_neither_send_nor_compute_an_answer() {
    let sandbox = Sandbox::new(SHOP);
    let running = started(&sandbox);
    let mut others = Stream::open(&sandbox, "select sum(items)::int from sales_day where seller <> 7");
    let mut idle: Vec<_> = (0..50).map(|_| Stream::open(&sandbox, OF_SEVEN)).collect();
    idle.iter_mut().for_each(|stream| assert_eq!(stream.rows(), json!([[1]])));
    others.rows();
    // From this sale on, the node follows the partition: what came before its first call counts as a change.
    sell(&running, 2, 7, 2);
    idle.iter_mut().for_each(|stream| assert_eq!(stream.rows(), json!([[3]])));
    let before = computed(&running);
    for round in 1..=2 {
        (10..20).for_each(|seller| sell(&running, round * 100 + seller, seller, 1));
        while others.rows() != json!([[round * 10]]) {}
    }
    let more = computed(&running) - before;
    assert!((2..50).contains(&more), "{more} answers were computed");
    sell(&running, 3, 7, 4);
    idle.iter_mut().for_each(|stream| assert_eq!(stream.rows(), json!([[7]])));
}

#[test]
fn changes_of_quality_definitions_and_the_time_arrive() {
    let sandbox = Sandbox::new(SHOP);
    let running = started(&sandbox);
    let mut clock = Stream::open(&sandbox, "select now()");
    assert_ne!(clock.rows(), clock.rows());

    let mut stream = Stream::open(&sandbox, OF_SEVEN);
    assert_eq!(stream.answer()["quality"]["modes"]["cache"], "normal");
    let hold = json!({ "mode": "degraded", "for_ms": 600_000 }).to_string();
    assert_eq!(running.client.send(Method::PUT, "/api/v1/tiers/cache", &[], hold).status, 200);
    let answer = stream.answer();
    assert_eq!((&answer["rows"], &answer["quality"]["modes"]["cache"]), (&json!([[1]]), &json!("degraded")));
    sell(&running, 2, 7, 2);
    assert_eq!(stream.rows(), json!([[3]]));

    let mut view = Stream::open(&sandbox, "select category from sold where seller = 7");
    assert_eq!(view.rows(), json!([["toys"]]));
    sandbox.configure(&SHOP.replace("select category,", "select upper(category) as category,"));
    let applied = sandbox.run(&["definitions", "apply", "--config", "holdfast.toml", "--yes"]);
    assert!(applied.status.success(), "{applied:?}");
    while view.news().expect("the stream goes on").data["rows"] != json!([["TOYS"]]) {}
}

#[test]
fn a_stream_ends_with_its_node_and_goes_on_after_a_restart() {
    let sandbox = Sandbox::new(SHOP);
    let running = started(&sandbox);
    let mut stream = Stream::open(&sandbox, OF_SEVEN);
    let last = format!("last-event-id: {}\r\n", stream.event().expect("an answer").id);
    assert!(running.terminate(WITHIN).success());
    assert!(stream.news().is_none());

    let (running, restarted_ms) = (sandbox.start(), now_ms());
    running.client.settled(OF_SEVEN, restarted_ms);
    let resume = || Stream::open_with(&sandbox, &json!({ "sql": OF_SEVEN }), &last);
    let mut stream = resume();
    let first = stream.event().expect("an event");
    let as_of = chrono::DateTime::parse_from_rfc3339(first.data["as_of"].as_str().expect("a time")).expect("RFC 3339");
    assert!(first.name == "fresh" && as_of.timestamp_millis() >= restarted_ms, "{first:?}");
    sell(&running, 2, 7, 2);
    assert_eq!(stream.rows(), json!([[3]]));
    assert_eq!(resume().event().expect("an answer").data["rows"], json!([[3]]));
}

#[test]
fn clients_and_nodes_have_limits_and_a_stream_ends_with_its_token() {
    let sandbox = Sandbox::new(&jwt_config(&format!("{SHOP}[query]\nsubscriptions = 3\nclient_subscriptions = 2\n")));
    let running = sandbox.start();
    load(&running, order(1, 7, 1));
    let open = |claims: &Value, sql: &str| {
        Stream::open_with(&sandbox, &json!({ "sql": sql }), &format!("authorization: Bearer {}\r\n", signed(claims)))
    };
    let [first, mut second, third] = ["first", "second", "third"].map(|name| claims(name, "query", json!([7])));
    assert_eq!(open(&first, "select nothing from sales_day").status, 400);
    let mut streams = [(); 3].map(|()| open(&first, OF_SEVEN));
    assert_eq!(streams.each_ref().map(|stream| stream.status), [200, 200, 429]);
    // The first answer may take longer than the next token lives.
    assert_eq!(streams[0].rows(), json!([[1]]));

    let expires_ms = now_ms() + 3_000;
    second["exp"] = json!(expires_ms as f64 / 1_000.0);
    let mut expiring = open(&second, OF_SEVEN);
    assert_eq!(expiring.rows(), json!([[1]]));
    assert_eq!(open(&third, OF_SEVEN).status, 429);
    std::thread::sleep(Duration::from_millis((expires_ms + 10 - now_ms()).max(0).unsigned_abs()));
    load(&running, order(2, 7, 2));
    let last = expiring.news().expect("a problem");
    assert_eq!((last.name.as_str(), &last.data["status"]), ("problem", &json!(401)));
    assert!(expiring.event().is_none());
    assert_eq!(open(&third, OF_SEVEN).rows(), json!([[3]]));
}
