//! The audit log, the scope `monitor`, and streams that end with their token.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Reply, now_ms};
use crate::merchants::{claims, jwt_config, signed};
use crate::mysql::eventually;
use crate::sandbox::{Running, Sandbox, signal};

const ADMIN: &str = "secret-of-ann";
const MONITOR: &str = "secret-of-prometheus";

fn config(monitors_token: &str) -> String {
    jwt_config(&format!(
        "[cluster]\npartitions = 2\n[http]\ntrusted_proxies = ['127.0.0.1']\ntokens = [\
         {{ name = 'ann', token = '{ADMIN}', scopes = ['admin'] }}, \
         {{ name = 'prometheus', token = '{monitors_token}', scopes = ['monitor'] }}]"
    ))
}

fn send(running: &Running, token: &str, method: &str, path: &str, body: &str) -> Reply {
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", &*bearer), ("x-forwarded-for", "192.0.2.7"), ("content-type", "application/json")];
    running.client.send(method.parse().expect("a method"), path, &headers, body.to_owned())
}

fn log(sandbox: &Sandbox) -> String {
    std::fs::read_to_string(sandbox.path("holdfast.log")).expect("the log is there")
}

fn audited(sandbox: &Sandbox) -> Vec<String> {
    // After the time and the level.
    let is_audit = |line: &&str| line.split_whitespace().nth(2) == Some("audit:");
    log(sandbox).lines().filter(is_audit).filter_map(|line| Some(line.split_once(" audit: ")?.1.to_owned())).collect()
}

/// Method and path of all that the API document lists, with `1` for each parameter.
fn routes(running: &Running) -> Vec<(String, String)> {
    let document = send(running, ADMIN, "GET", "/openapi.json", "").body;
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        let parts: Vec<&str> = path.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
        routes.extend(methods.as_object().expect("methods").keys().map(|it| (it.to_uppercase(), parts.join("/"))));
    }
    routes
}

/// The lines of an answer as they arrive. It sends no `Accept`.
fn lines(sandbox: &Sandbox, token: &str, path: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(sandbox.url().trim_start_matches("http://")).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\r\n"
    )
    .expect("it reads");
    BufReader::new(stream).lines().map(|line| line.expect("it sends or ends"))
}

#[test]
fn every_command_gives_one_line_with_its_token_address_and_outcome_at_any_log_level() {
    let sandbox = Sandbox::new(&config(MONITOR));
    let mut running = sandbox.spawn_with(&[("HOLDFAST_LOG", "error".as_ref())]);
    running.wait_ready();
    let mut expected = Vec::new();
    for (method, path) in routes(&running).into_iter().filter(|(_, path)| path != "/api/v1/events") {
        let status = send(&running, ADMIN, &method, &path, "").status;
        let is_query = ["/api/v1/query", "/api/v1/measures", "/api/v1/measures/rows"].contains(&path.as_str());
        let is_command = method != "GET" && !is_query && !path.starts_with("/api/v1/ingest/");
        if is_command || path == "/api/v1/backup" {
            let outcome = if status == 200 { "done".to_owned() } else { format!("failed: {status}") };
            expected.push(format!(r#"change who="ann" address=192.0.2.7 action="{method} {path}"|outcome="{outcome}"#));
        }
    }
    let found = audited(&sandbox);
    assert!(found.len() == expected.len() && found.len() >= 16, "{found:#?}");
    for (line, expected) in found.iter().zip(&expected) {
        assert!(expected.split('|').all(|part| line.contains(part)), "{line} lacks {expected}");
    }
    assert!(found.iter().any(|line| line.ends_with(r#""PUT /api/v1/deleted-keys/1" outcome="done""#)), "{found:#?}");
}

#[test]
fn drills_reloads_and_restores_say_who_did_them_and_no_name_forges_a_line() {
    let sandbox = Sandbox::new(&config(MONITOR));
    let running = sandbox.start();
    let token = signed(&claims("bob\" outcome=\"x\n INFO audit: forged", "operate", Value::Null));
    let drill = r#"{"mode": "degraded", "for_ms": 45000}"#;
    assert_eq!(send(&running, &token, "PUT", "/api/v1/tiers/cache", drill).status, 200);
    let line = concat!(
        r#"change who="bob\" outcome=\"x\n INFO audit: forged" address=192.0.2.7 action="PUT /api/v1/tiers/cache" "#,
        r#"detail="drill for 45s" outcome="done""#
    );
    assert_eq!(audited(&sandbox), [line]);
    eventually("the incident names the token", || {
        let incidents = send(&running, MONITOR, "GET", "/api/v1/incidents", "").body;
        let text = incidents["open"][0]["text"].as_str()?.to_owned();
        (text.starts_with("drill by 'bob") && text.contains("' at 192.0.2.7") && !text.contains('\n')).then_some(())
    });

    let reloaded = |config: &str, end: &str| {
        sandbox.configure(config);
        signal(running.pid(), "HUP");
        let line = format!(r#"change who="SIGHUP" action="reload" {end}"#);
        eventually(&line, || audited(&sandbox).contains(&line).then_some(()));
    };
    reloaded(&config(MONITOR).replace("', scopes", "' scopes"), r#"outcome="failed: nothing has changed""#);
    reloaded(&config(MONITOR), r#"detail="2 tokens: ann, prometheus" outcome="done""#);
    assert!(running.terminate(Duration::from_secs(60)).success());
    assert!([ADMIN, MONITOR, &token].iter().all(|secret| !log(&sandbox).contains(secret)), "{}", log(&sandbox));

    let restored = sandbox.run(&["restore", "--from-cold", "--data", "data", "--config", "holdfast.toml"]);
    let told = String::from_utf8_lossy(&restored.stderr);
    let end = r#"action="restore" detail="cold storage as it is" outcome="done""#;
    assert!(told.contains(" audit: change who=") && told.contains("uid ") && told.contains(end), "{told}");
}

#[test]
fn refusals_are_logged_without_their_tokens_or_else_counted() {
    const WRONG: &str = "a-wrong-token";
    let sandbox = Sandbox::new(&config(MONITOR));
    let running = sandbox.start();
    let form = [("content-type", "application/x-www-form-urlencoded"), ("sec-fetch-site", "same-origin")];
    assert_eq!(running.client.send(Method::POST, "/login", &form, format!("token={WRONG}")).status, 401);
    assert_eq!(send(&running, MONITOR, "PUT", "/api/v1/deleted-keys/7", "").status, 403);
    for _ in 0..98 {
        assert_eq!(send(&running, WRONG, "GET", &format!("/metrics?token={WRONG}"), "").status, 401);
    }
    assert!(running.terminate(Duration::from_secs(60)).success());
    let lines = audited(&sandbox);
    assert_eq!(lines[0], r#"refused address=127.0.0.1 action="POST /login" reason="no token, or an unknown one""#);
    assert!(lines[1].starts_with(r#"refused who="prometheus" address=192.0.2.7 action="PUT /api/v1/deleted-keys/7""#));
    let count =
        |line: &String| line.split_once("left out count=").map_or(1, |(_, it)| it.parse::<u32>().expect("a number"));
    assert!(lines.len() < 100 && lines.iter().map(count).sum::<u32>() == 100, "{lines:#?}");
    assert!(!log(&sandbox).contains(WRONG));
}

#[test]
fn a_monitor_sees_the_state_and_nothing_else() {
    let sandbox = Sandbox::new(&config(MONITOR));
    let running = sandbox.start();
    let made = sandbox.run(&["token", "--config", "holdfast.toml", "--sub", "grafana", "--scope", "monitor"]).stdout;
    for token in [MONITOR, String::from_utf8_lossy(&made).trim()] {
        let mut allowed = routes(&running);
        allowed
            .retain(|(method, path)| path != "/api/v1/events" && send(&running, token, method, path, "").status != 403);
        let allowed: Vec<String> = allowed.iter().map(|(method, path)| format!("{method} {path}")).collect();
        let expected =
            "GET /api/v1/cluster, GET /api/v1/incidents, GET /api/v1/sources, GET /livez, GET /metrics, GET /readyz";
        assert_eq!(allowed.join(", "), expected);
    }
    let page = |token| lines(&sandbox, token, "/").collect::<String>();
    let whole = page(ADMIN);
    let monitors = page(MONITOR);
    for part in ["id=\"ask\"", "id=\"alerts\"", "href=\"explore\"", "href=\"dashboard\"", "href=\"docs/\""] {
        assert!(whole.contains(part) && !monitors.contains(part), "{part}");
    }
    assert!(monitors.contains("id=\"headline\""), "{monitors}");

    // Another system's word neither gives rights nor spoils a merchant's token.
    let merchant = signed(&claims("shop", "query monitor", json!([42])));
    let other = signed(&claims("app", "monitor", Value::Null));
    assert_eq!([&merchant, &other].map(|token| send(&running, token, "GET", "/metrics", "").status), [403, 403]);
    assert_eq!(send(&running, &merchant, "GET", "/api/v1/session", "").status, 200);
}

#[test]
fn the_stream_of_the_status_ends_when_its_token_is_revoked_or_expires() {
    let sandbox = Sandbox::new(&config(MONITOR));
    let running = sandbox.start();
    let mut brief = claims("grafana", "holdfast/monitor", Value::Null);
    brief["exp"] = json!(now_ms() / 1_000 + 6);
    let mut streams = [&*signed(&brief), MONITOR, ADMIN].map(|token| lines(&sandbox, token, "/api/v1/events"));
    for stream in &mut streams {
        assert_eq!(stream.next().as_deref(), Some("HTTP/1.1 200 OK"));
    }
    sandbox.configure(&config("another"));
    signal(running.pid(), "HUP");
    let [expiring, revoked, lasting] = streams;
    let mut most = 0;
    for stream in [expiring, revoked] {
        let events: Vec<String> = stream.filter(|line| line.starts_with("event: ")).take(60).collect();
        assert_eq!(events.last().map(String::as_str), Some("event: problem"));
        most = most.max(events.len());
    }
    assert_eq!(lasting.filter(|line| line == "event: cluster").take(most).count(), most, "a valid token's goes on");
}
