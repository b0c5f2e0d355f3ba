//! Who gets in, for how long, and what they see.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::json;

use super::{Session, Shop, TOKEN, config, eventually};
use crate::merchants::{ask, claims, signed};
use crate::sandbox::{Sandbox, signal};

#[test]
fn without_tokens_anybody_gets_in_but_only_on_loopback_and_the_usual_port_may_be_taken() {
    let sandbox = Sandbox::new("[cluster]\npartitions = 2");
    let _usual = TcpListener::bind("127.0.0.1:3307");
    let shop = Shop::start(sandbox);
    for password in ["", "anything"] {
        shop.session(password).check(&[("select database(), count(*) from gmv_day", "shop|0")]);
    }
    assert!(
        Session::open(shop.options("").db_name(Some("other"))).is_err_and(|it| it.contains("this cluster's is 'shop'"))
    );
    let complaint = |arguments: &[&str]| String::from_utf8_lossy(&shop.sandbox.run(arguments).stderr).into_owned();
    let chosen = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = chosen.local_addr().expect("it has one").to_string();
    assert!(complaint(&["up", "--http", "127.0.0.1:0", "--mysql", &taken]).contains("another port with --mysql"));
    shop.sandbox.configure("[mysql]\nlisten = '0.0.0.0:3307'");
    assert!(complaint(&["config", "check", "--config", "holdfast.toml"]).contains("need a token as their password"));
    let _idle = shop.session("");
    assert!(shop.running.terminate(Duration::from_secs(20)).success());
}

#[test]
fn a_tenant_sees_its_own_rows_tables_and_connections() {
    let hidden = "[[table]]\nname = 'rates'\nkey = ['id']\ncolumns = { id = 'int' }\n\
        [[view]]\nname = 'totals'\nsql = 'select count(*) as n from orders'";
    let shop = Shop::with_orders(hidden);
    let token = signed(&claims("shop", "query", json!([42])));
    let (mut analyst, mut tenant) = (shop.session(TOKEN), shop.session(&token));
    let channels = "select count(distinct channel) from gmv_day";
    analyst.check(&[(channels, "4"), ("show tables", "gmv_day, gmv_hour, orders, rates, sales, totals")]);
    tenant.check(&[
        (channels, "3"),
        ("select * from shop.gmv_day where merchant_id = '7'", ""),
        ("select * from orders", "error 1142"),
        ("describe rates", "error 1146"),
        ("show create table totals", "error 1146"),
        ("select distinct table_name from information_schema.columns order by 1", "gmv_day, gmv_hour, sales"),
        ("select sum(amount) from sales", "65.00"),
        (&format!("kill {}", analyst.connection.id()), "error 1094"),
    ]);
    assert!(!tenant.ask("show processlist").contains("|bi|") && analyst.ask("show processlist").contains("|bi|"));
    let over_http = |sql| ask(&shop.running, &token, &json!({ "sql": sql }));
    assert_eq!(over_http("show tables").body["rows"], json!([["gmv_day"], ["gmv_hour"], ["sales"]]));
    assert_eq!(over_http("describe sales").body["rows"][1][1], "decimal(38,2)");
    assert_eq!(["describe rates", "describe totals"].map(|sql| over_http(sql).status), [400, 404]);
}

#[test]
fn a_session_ends_when_its_token_is_revoked_or_expires() {
    let shop = Shop::with_orders("");
    for wrong in ["", "wrong", "a.b.c", &signed(&claims("loader", "ingest", json!("*")))] {
        assert!(shop.refusal(wrong).starts_with("error 1045"), "{wrong}");
    }
    let logged = shop.running.log_tail();
    assert_eq!(logged.matches(r#"audit: refused address=127.0.0.1 action="MySQL login""#).count(), 4, "{logged}");
    let mut brief = claims("shop", "query", json!([42]));
    brief["exp"] = json!(crate::client::now_ms() / 1_000 + 4);
    let sessions = [(shop.session(&signed(&brief)), "expired"), (shop.session(TOKEN), "access denied")];
    shop.sandbox.configure(&config("").replace(TOKEN, "another"));
    signal(shop.running.pid(), "HUP");
    for (mut session, reason) in sessions {
        eventually(reason, || session.ask("select count(*) from gmv_day").contains(reason).then_some(()));
    }
    shop.session("another").check(&[("select count(*) from orders", "4")]);
}

#[test]
fn an_idle_connection_ends_with_its_token() {
    let shop = Shop::with_orders("");
    let mut brief = claims("shop", "query", json!([42]));
    brief["exp"] = json!(crate::client::now_ms() / 1_000 + 4);
    let _idle = shop.session(&signed(&brief));
    let mut operator = shop.session(&signed(&claims("ann", "admin", json!("*"))));
    assert!(operator.ask("show processlist").contains("|shop|"));
    eventually("it is closed", || (!operator.ask("show processlist").contains("|shop|")).then_some(()));
}

#[test]
fn connections_packets_and_statements_have_limits() {
    let limits = "connections = 3\nclient_connections = 2\npacket = '1KiB'\nstatements = 2\nlogin_timeout = '3s'";
    let shop = Shop::with_orders(&format!("[mysql.limits]\n{limits}"));
    let mut first = Session::open(shop.options(TOKEN).max_allowed_packet(Some(1 << 20))).expect("a login");
    let mut second = shop.session(TOKEN);
    assert!(shop.refusal(TOKEN).contains("client_connections"));
    let greeted = || {
        let (mut stream, mut start) = (TcpStream::connect(("127.0.0.1", shop.port)).ok()?, [0; 5]);
        stream.set_read_timeout(Some(Duration::from_secs(30))).and_then(|()| stream.read_exact(&mut start)).ok()?;
        (start[4] == 10).then_some(stream)
    };
    let mut silent = eventually("a greeting", greeted);
    // Who does not log in keeps nobody out.
    let mut other = shop.session(&signed(&claims("shop", "query", json!([42]))));
    silent.read_to_end(&mut Vec::new()).expect("it has lost its place");
    assert!(shop.refusal(TOKEN).contains("the node has 3 connections"));
    other.check(&[("select 1", "1")]);
    drop(other);
    let mut silent = eventually("a greeting", greeted);
    let answers = ["select 1", "select 2", "select 3"].map(|sql| second.execute(sql, Vec::new()));
    assert!(answers[1] == "2" && answers[2].starts_with("error 1461"), "{answers:?}");
    first.check(&[(&format!("select '{}'", "x".repeat(500_000)), "error 1153")]);
    silent.read_to_end(&mut Vec::new()).expect("who does not log in is disconnected");
    shop.session(TOKEN).check(&[("select 1", "1")]);
}

#[test]
fn i6_the_prepared_statements_of_a_clients_connections_have_one_share() {
    let shop = Shop::with_orders("[query]\nunread_memory = '1MiB'");
    let sql = format!("select 1 /* {} */", "x".repeat(100_000));
    let mut sessions: Vec<_> = (0..6).map(|_| shop.session(TOKEN)).collect();
    let answers: Vec<_> = sessions.iter_mut().map(|session| session.execute(&sql, Vec::new())).collect();
    assert_eq!(answers[..5], ["1"; 5]);
    assert!(answers[5].starts_with("error 1461") && answers[5].contains("unread_memory"), "{}", answers[5]);
    assert_eq!(shop.session(&signed(&claims("shop", "query", json!([42])))).execute(&sql, Vec::new()), "1");
    let mut refused = sessions.remove(5);
    drop(sessions);
    eventually("the share is free again", || (refused.execute(&sql, Vec::new()) == "1").then_some(()));
}

#[test]
fn a_statement_that_is_no_query_has_a_deadline_too() {
    let shop = Shop::with_orders("[query]\ndeadline = '1s'");
    let calls = (0..32).map(|n| format!(r"@v{n} = regexp_like('a', repeat('(?i)\\p{{Any}}', {}))", 250 + n));
    let set = format!("set {}", calls.collect::<Vec<_>>().join(", "));
    shop.session(TOKEN).check(&[(&set, "error 3024"), ("select @v0", "NULL")]);
}
