//! Tokens, keys and certificates that change while a node runs; other sites; the login.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::KeyPair;
use reqwest::Method;
use serde_json::{Value, json};

use crate::merchants::{ask, claims, jwt_config, load, signed};
use crate::sandbox::{Running, Sandbox, signal};

const SMALL: &str = "[cluster]\npartitions = 2\n";
const SQL: &str = "select sum(orders) as orders from gmv_day";

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < Duration::from_secs(30), "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn status(running: &Running, token: &str) -> u16 {
    ask(running, token, &json!({ "sql": SQL })).status
}

fn printed(sandbox: &Sandbox, arguments: &str) -> Result<String, String> {
    let output = sandbox.run(&arguments.split('|').collect::<Vec<_>>());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn sighup_takes_new_tokens_and_keeps_the_old_ones_if_the_file_is_wrong() {
    let with_token =
        |secret: &str| format!("{SMALL}[[http.tokens]]\nname = 'a'\ntoken = '{secret}'\nscopes = ['query']");
    let sandbox = Sandbox::new(&with_token("first"));
    let running = sandbox.start();
    sandbox.configure(&jwt_config(&with_token("second")));
    signal(running.pid(), "HUP");
    until("the new token counts", || status(&running, "second") == 200);
    let made = printed(&sandbox, "token|--config|holdfast.toml|--sub|shop|--key|42").expect("a token");
    assert_eq!([status(&running, "first"), status(&running, &made)], [401, 200]);
    assert!(printed(&sandbox, "token|--config|holdfast.toml|--sub|shop").is_err_and(|it| it.contains("--all-keys")));
    for (wrong, reason) in
        [("[http.jwt]\nsecret = { file = 'missing' }", "cannot read the secret"), (SMALL, "needs a restart")]
    {
        sandbox.configure(wrong);
        signal(running.pid(), "HUP");
        until(reason, || running.log_tail().contains(reason));
        assert_eq!(["second", &made, "nobody"].map(|token| status(&running, token)), [200, 200, 401]);
    }
}

#[test]
fn commands_speak_https_and_sighup_takes_a_new_certificate() {
    let sandbox = Sandbox::new(&format!("{SMALL}[http]\ntls = {{ certificate = 'http.pem', key = 'http-key.pem' }}"));
    let renew = |name: &str| {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        for (file, pem) in
            [(name, made.cert.pem()), ("http.pem", made.cert.pem()), ("http-key.pem", made.signing_key.serialize_pem())]
        {
            std::fs::write(sandbox.path(file), pem).expect("the folder is there");
        }
    };
    renew("first.pem");
    let running = sandbox.spawn();
    let server = sandbox.url().replace("http:", "https:");
    let query = |roots: &str| {
        printed(
            &sandbox,
            &format!(
                "query|select count(*) + ?, max(?) from gmv_day|--param|12345678901234567.89|--param|a|-o|csv|--server|{server}|--tls-roots|{roots}"
            ),
        )
    };
    until("it is ready", || running.log_tail().contains(&format!("page  {server}/")));
    assert!(query("first.pem").expect("an answer").contains("12345678901234567.89,"));
    assert!(printed(&sandbox, &format!("query|{SQL}")).is_err(), "plain HTTP");
    renew("second.pem");
    assert!(query("second.pem").is_err_and(|it| it.contains("--tls-roots")));
    signal(running.pid(), "HUP");
    until("the new certificate is shown", || query("second.pem").is_ok());
}

/// Serves whatever the text is at the time, on loopback, until the process ends.
fn publish(text: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = format!("http://{}/keys", listener.local_addr().expect("it listens"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4_096]);
            let text = text.lock().expect("nobody panics").clone();
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{text}", text.len());
        }
    });
    address
}

#[test]
fn published_keys_are_waited_for_and_a_new_one_replaces_the_old() {
    let text = Arc::new(Mutex::new("maintenance".to_owned()));
    let sandbox = Sandbox::new(&format!(
        "{SMALL}[http.jwt]\njwks_url = '{}'\nissuer = 'us'\naudience = 'holdfast'",
        publish(text.clone())
    ));
    let running = sandbox.start();
    let [first, second] = ["first", "second"].map(|id| {
        let pair = KeyPair::generate().expect("a key");
        std::fs::write(sandbox.path("key.pem"), pair.serialize_pem()).expect("the folder is there");
        let token = printed(
            &sandbox,
            &format!("token|--config|holdfast.toml|--sub|a|--all-keys|--private-key|key.pem|--kid|{id}"),
        );
        let [x, y] = [1, 33].map(|at| URL_SAFE_NO_PAD.encode(&pair.public_key_raw()[at..at + 32]));
        (token.expect("a token"), json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": id, "x": x, "y": y }] }))
    });
    assert_eq!(status(&running, &first.0), 503);
    for (token, keys) in [&first, &second] {
        *text.lock().expect("nobody panics") = keys.to_string();
        until("the key is fetched", || status(&running, token) == 200);
    }
    assert_eq!(status(&running, &first.0), 401, "though it was verified before");
}

#[test]
fn other_sites_need_to_be_listed_and_cannot_use_the_login() {
    const SHOP: &str = "https://shop.example";
    let sandbox = Sandbox::new(&jwt_config(&format!("{SMALL}[http]\ncors_origins = ['{SHOP}']")));
    let running = sandbox.start();
    load(
        &running,
        "order_id,merchant_id,status,paid_at\n1,42,paid,2026-11-22T10:00:00Z\n1,43,paid,2026-11-22T10:00:00Z\n".into(),
    );
    let (own, query) = (sandbox.url(), json!({ "sql": SQL }).to_string());
    let send = |method, path, headers: &[(&str, &str)], body: &str| {
        running.client.send(method, path, headers, body.to_owned())
    };
    for (origin, status, shared) in [(SHOP, 204, Some(SHOP)), ("https://other.example", 403, None)] {
        let asked = send(
            Method::OPTIONS,
            "/api/v1/query",
            &[("origin", origin), ("access-control-request-method", "POST")],
            "",
        );
        assert_eq!((asked.status, asked.header("access-control-allow-origin")), (status, shared));
        let refused = send(Method::POST, "/api/v1/query", &[("origin", origin)], &query);
        assert_eq!(
            (refused.status, refused.header("access-control-allow-origin")),
            (401, shared),
            "a page can read why"
        );
    }
    let policy = send(Method::GET, "/explore", &[], "");
    assert!(
        policy
            .header("content-security-policy")
            .is_some_and(|it| it.ends_with(&format!("frame-ancestors 'self' {SHOP}")))
    );

    let form = format!("token={}&next=//other.example", signed(&claims("shop", "query", json!([42]))));
    let log_in = |origin| {
        send(
            Method::POST,
            "/login",
            &[("origin", origin), ("content-type", "application/x-www-form-urlencoded")],
            &form,
        )
    };
    log_in(SHOP).assert_problem(403, "a forged login");
    let logged_in = log_in(&own);
    let (cookie, attributes) = logged_in.header("set-cookie").and_then(|it| it.split_once("; ")).expect("a cookie");
    assert_eq!((logged_in.header("location"), attributes), (Some("./explore"), "Path=/; HttpOnly; SameSite=Lax"));
    let with_cookie = |header| send(Method::POST, "/api/v1/query", &[("cookie", cookie), header], &query);
    assert_eq!(with_cookie(("origin", &own)).answer().rows, [[Value::from("1")]]);
    for forged in [("origin", SHOP), ("origin", "null"), ("sec-fetch-site", "same-site"), ("accept", "*/*")] {
        with_cookie(forged).assert_problem(403, forged.1);
    }
}

#[test]
fn without_tokens_clients_behind_a_trusted_proxy_have_limits_of_their_own() {
    let sandbox =
        Sandbox::new(&format!("{SMALL}[http]\ntrusted_proxies = ['127.0.0.1']\n[query]\nrate = 1\nburst = 3"));
    let running = sandbox.start();
    let status = |client| {
        running
            .client
            .send(Method::POST, "/api/v1/query", &[("x-forwarded-for", client)], json!({ "sql": SQL }).to_string())
            .status
    };
    until("it is refused", || status("192.0.2.1") == 429);
    assert_eq!(status("192.0.2.1, 192.0.2.2"), 200);
}
