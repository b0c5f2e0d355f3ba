//! One merchant with a token tries to keep a node from another.
//!
//! Invariant: the first merchant's requests last longer than the test, so the other is answered beside them or never.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::client::Reply;
use crate::merchants::{ask, claims, jwt_config, load, signed};
use crate::sandbox::{Running, Sandbox};

const PATIENT: &str = "[query]\ndeadline = '1h'";
const ENDLESS: &str =
    "select count(*) from generate_series(1, 900000) a(x), generate_series(1, 900000) b(y) where x * y % 7 = 3";

fn token(merchant: u64) -> String {
    signed(&claims(&format!("merchant-{merchant}"), "query", json!([merchant])))
}

/// With one worker, the least memory, and 2,000 rows of results for merchant 2.
fn shop(more_config: &str) -> (Sandbox, Running) {
    let sandbox = Sandbox::new(&jwt_config(&format!(
        "[cluster]\npartitions = 2\n[node]\nmemory = '512MiB'\n[http]\nworkers = 1\n{more_config}\n\
         [[dashboard]]\nname = 'seller'\ntiles = [{{ figures = ['gmv.gmv'] }}, {{ cohorts = 'gmv.buyers' }}]"
    )));
    let running = sandbox.start();
    let rows: String = (0..2_000).map(|n| format!("{n},2,paid,channel {n},1.00,{n},2026-11-22T10:00:00Z\n")).collect();
    load(&running, format!("order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n{rows}"));
    (sandbox, running)
}

/// Merchant 1 sends a query that claims to be `missing` bytes longer, and reads nothing.
fn send(sandbox: &Sandbox, sql: &str, missing: usize) -> TcpStream {
    let mut stream = TcpStream::connect(sandbox.url().trim_start_matches("http://")).expect("the node listens");
    let body = json!({ "sql": sql }).to_string();
    let head =
        format!("host: localhost\r\nauthorization: Bearer {}\r\ncontent-length: {}", token(1), body.len() + missing);
    write!(stream, "POST /api/v1/query HTTP/1.1\r\n{head}\r\n\r\n{body}").expect("it reads");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    stream
}

fn is_answered(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    !stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

fn status(stream: &mut TcpStream) -> String {
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("an answer");
    String::from_utf8_lossy(&start[9..]).into_owned()
}

fn dashboard(running: &Running, merchant: u64) -> Reply {
    let bearer = format!("Bearer {}", token(merchant));
    running.client.send(Method::GET, "/api/v1/dashboards/seller", &[("authorization", &bearer)], "")
}

fn assert_others_are_served(running: &Running) {
    assert_eq!(running.client.send(Method::GET, "/livez", &[], "").status, 200);
    let page = dashboard(running, 2);
    assert!(page.status == 200 && !page.body.to_string().contains("problem"), "{}", page.body);
    assert_eq!(ask(running, &token(2), &json!({ "sql": "select * from gmv_day" })).answer().rows.len(), 2_000);
    load(running, "order_id,merchant_id,paid_at\n9000,3,2026-11-22T10:00:00Z\n".into());
}

#[test]
fn others_are_served_beside_costly_constants_and_long_joins() {
    let (sandbox, running) = shop(PATIENT);
    let calls = (0..100).map(|n| format!(r"regexp_like('a', concat('(?i)', repeat('\p{{Any}}', {})))", 400 + n));
    let constants = format!("select {}, misspelt from gmv_day", calls.collect::<Vec<_>>().join(", "));
    let calm_ticks = running.cpu_ticks();
    let _open = [ENDLESS, &constants, ENDLESS, &constants].map(|sql| send(&sandbox, sql, 0));
    crate::mysql::eventually("work on them", || (running.cpu_ticks() > calm_ticks + 50).then_some(()));
    assert_others_are_served(&running);
}

#[test]
fn i6_many_queries_without_a_table_stay_within_the_memory_budget() {
    let (sandbox, running) = shop(PATIENT);
    let sql = format!("select octet_length(concat({}))", ["repeat('x', 1000000)"; 30].join(", "));
    let mut streams: Vec<_> = (0..40).map(|_| send(&sandbox, &sql, 0)).collect();
    assert!(streams.iter_mut().all(|stream| status(stream) == "200"));
    assert!(running.peak_bytes() < 512 << 20, "{} MiB", running.peak_bytes() >> 20);
}

#[test]
fn who_leaves_answers_unread_or_requests_unfinished_is_refused_and_others_are_not() {
    let (sandbox, running) = shop(&format!("{PATIENT}\nunread_memory = '32MiB'"));
    let mut unread = Vec::new();
    let statuses = [(); 3].map(|()| {
        let mut stream = send(&sandbox, "select repeat('x', 2080) from generate_series(1, 8000)", 0);
        let status = status(&mut stream);
        unread.push(stream);
        status
    });
    assert_eq!(statuses, ["200", "200", "503"]);
    let long = " ".repeat(1 << 20);
    let mut unfinished = Vec::from([(); 7].map(|()| send(&sandbox, &long, 1)));
    crate::mysql::eventually("a refusal", || {
        // One that is still being read may be refused in place of the request below.
        for stream in unfinished.iter_mut().filter(|stream| is_answered(stream)) {
            *stream = send(&sandbox, &long, 1);
        }
        (ask(&running, &token(1), &json!({ "sql": long.clone() + &long[..1 << 18] })).status == 429).then_some(())
    });
    assert_others_are_served(&running);
}

#[test]
fn a_request_that_never_ends_is_refused_at_the_deadline() {
    let sandbox = Sandbox::new(&jwt_config("[cluster]\npartitions = 1\n[query]\ndeadline = '200ms'"));
    let _running = sandbox.start();
    assert_eq!(status(&mut send(&sandbox, "select 1", 1)), "408");
}
