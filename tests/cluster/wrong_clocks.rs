//! Nodes that start with a wrong clock: what they remove, take and answer.

use chrono::{DateTime, SecondsFormat};
use serde_json::{Value, json};

use crate::client::now_ms;
use crate::cluster::{Cluster, TIME_LIMIT, addresses, config, free_port};
use crate::process::Process;

const DAY_MS: i64 = 86_400_000;
const INGEST: &str = "/api/v1/ingest/orders";
const SQL: &str = "select sum(gmv) from gmv_hour";

pub fn set_clock(cluster: &Cluster, offset: &str) {
    cluster.write("clock.new", offset);
    std::fs::rename(cluster.path("clock.new"), cluster.path("clock")).expect("it is there");
}

/// For a process whose clock follows `set_clock`.
pub fn with_own_clock(cluster: &Cluster) -> Vec<(&'static str, String)> {
    let folders = std::fs::read_dir("/usr/lib").expect("a Unix").flatten().map(|entry| entry.path());
    let mut libraries =
        folders.chain(["/usr/lib", "/usr/lib64"].map(Into::into)).map(|it| it.join("faketime/libfaketimeMT.so.1"));
    let library = libraries.find(|file| file.exists()).expect("the package libfaketime, which scripts/check installs");
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", cluster.path("clock").display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0".into()),
    ]
}

/// The only master, `main`, with these roles; and `query-0`. The table keeps 30 days.
fn small_cluster(roles: &str) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.write("holdfast.toml", &config(1, "secret").replace("[[table]]", "[[table]]\nkeep_days = 30"));
    cluster.masters = vec![free_port()];
    let address = addresses(&cluster.masters);
    let command = format!(
        "node --role {roles} --config holdfast.toml --name main --data main --listen {address} --join {address}"
    );
    cluster.add_process("main", &command.split(' ').collect::<Vec<_>>());
    cluster.add("query-0", &[]);
    cluster
}

fn stop(process: &mut Process) {
    process.signal("TERM");
    process.wait(TIME_LIMIT);
}

fn restart_with_clock(cluster: &mut Cluster, name: &str, offset: &str) {
    stop(cluster.node(name));
    set_clock(cluster, offset);
    cluster.node(name).environment = with_own_clock(cluster);
    cluster.node(name).start();
}

/// Sets the amount of yesterday's only order.
fn upsert(cluster: &Cluster, gate: &str, amount: u32) -> Result<Value, String> {
    cluster.client.post_csv(cluster.http(gate), INGEST, order(amount))
}

fn order(amount: u32) -> String {
    format!("order_id,merchant_id,amount,paid_at\n1,1,{amount},{}\n", time(now_ms() - DAY_MS))
}

fn time(at_ms: i64) -> String {
    DateTime::from_timestamp_millis(at_ms).expect("a time").to_rfc3339_opts(SecondsFormat::Millis, true)
}

fn as_of_ms(answer: &Value) -> i64 {
    let as_of = answer["quality"]["as_of"].as_str().and_then(|it| DateTime::parse_from_rfc3339(it).ok());
    as_of.map_or(0, |at| at.timestamp_millis())
}

/// The first answer that is as of `since_ms`, or up to an hour later.
fn answer_as_of(cluster: &mut Cluster, name: &str, sql: &str, since_ms: i64) -> Value {
    cluster.wait("a fresh answer", |cluster| {
        let answer = cluster.client.ask(cluster.http(name), sql)?;
        let is_fresh = (since_ms..since_ms + 3_600_000).contains(&as_of_ms(&answer));
        if is_fresh { Ok(answer) } else { Err(answer.to_string()) }
    })
}

fn assert_amount(cluster: &mut Cluster, amount: &str) {
    let since_ms = now_ms();
    for sql in [SQL, "select sum(amount) from orders"] {
        let answer = answer_as_of(cluster, "main", sql, since_ms);
        assert_eq!((&answer["rows"], &answer["quality"]["exact"]), (&json!([[amount]]), &json!(true)), "{answer}");
    }
}

fn is_disputed(answer: &Value) -> bool {
    let mut parts = answer["quality"]["unavailable"].as_array().into_iter().flatten();
    answer["quality"]["exact"] == false && parts.any(|part| part["code"] == "clock-disputed")
}

#[test]
fn i15_a_node_that_starts_alone_with_a_wrong_clock_removes_no_days() {
    let mut cluster = small_cluster("all");
    cluster.wait_ready_all();
    upsert(&cluster, "main", 5).expect("it is taken");
    assert_amount(&mut cluster, "5.00");
    cluster.node("query-0").kill();
    restart_with_clock(&mut cluster, "main", "+100d");
    // It goes on alone. By then it has been active for longer than a master waits for others.
    answer_as_of(&mut cluster, "main", SQL, now_ms() + 100 * DAY_MS + 5_000);
    restart_with_clock(&mut cluster, "main", "+0");
    assert_amount(&mut cluster, "5.00");
}

#[test]
fn i15_a_node_whose_clock_differs_from_the_only_other_takes_no_upserts_and_says_so() {
    let mut cluster = small_cluster("all");
    cluster.wait_ready_all();
    restart_with_clock(&mut cluster, "main", "+1h");
    cluster.wait("the status names a clock", |cluster| {
        let said = cluster.view("main")?["complaints"].to_string();
        if said.contains("3600 s") { Ok(()) } else { Err(said) }
    });
    // It would win over all that a gate takes without kv in the next hour.
    let refused = upsert(&cluster, "main", 5);
    assert!(refused.as_ref().is_err_and(|said| said.starts_with("503")), "{refused:?}");
    let answer = cluster.client.ask(cluster.http("main"), "select now()").expect("an answer");
    assert!(is_disputed(&answer), "{answer}");
    restart_with_clock(&mut cluster, "main", "+0");
    cluster.wait("upserts are taken again", |cluster| upsert(cluster, "main", 7));
    assert_amount(&mut cluster, "7.00");
}

#[test]
fn i15_an_outvoted_gate_orders_upserts_by_the_clusters_time() {
    let mut cluster = small_cluster("master,store,slave,query");
    cluster.add("gate-0", &[]);
    cluster.wait_ready_all();
    // As the only gate it keeps its task.
    restart_with_clock(&mut cluster, "gate-0", "+50");
    // Its watermarks are as far ahead.
    let counted = |cluster: &mut Cluster| answer_as_of(cluster, "main", SQL, now_ms() + 50_100);
    for amount in [4, 5] {
        cluster.wait("it takes upserts", |cluster| upsert(cluster, "gate-0", amount));
        counted(&mut cluster);
    }
    // Like one that a gate takes without kv, this row is ordered by its time alone.
    let path = format!("{INGEST}?as_of={}", time(now_ms() + 3_000));
    cluster.client.post_csv(cluster.http("gate-0"), &path, order(7)).expect("it is taken");
    let answer = counted(&mut cluster);
    assert_eq!(answer["rows"], json!([["7.00"]]), "{answer}");
}

#[test]
fn i15_a_query_node_with_a_wrong_clock_calls_no_answer_exact_and_others_still_do() {
    let mut cluster = small_cluster("all");
    cluster.add("query-1", &[]);
    cluster.wait_ready_all();
    upsert(&cluster, "main", 5).expect("it is taken");
    assert_amount(&mut cluster, "5.00");
    restart_with_clock(&mut cluster, "query-1", "+2d");
    let sql = format!("{SQL} where window_start >= now() - interval '60 hours'");
    cluster.wait("it says that its clock is disputed", |cluster| {
        let answer = cluster.client.ask(cluster.http("query-1"), &sql)?;
        assert_eq!(answer["quality"]["exact"], false, "{answer}");
        if is_disputed(&answer) { Ok(()) } else { Err(answer.to_string()) }
    });
    assert_amount(&mut cluster, "5.00");
    // It restarts itself.
    set_clock(&cluster, "+0");
    let answer = cluster.wait("it is exact again", |cluster| {
        let answer = cluster.client.ask(cluster.http("query-1"), &sql)?;
        if answer["quality"]["exact"] == true { Ok(answer) } else { Err(answer.to_string()) }
    });
    assert_eq!(answer["rows"], json!([["5.00"]]));
}
