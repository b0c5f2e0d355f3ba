//! Shared by the tests of kv and cache in Redis; and tests of logins, TLS and connections.
//!
//! Invariant: every call to Redis ends within its time limit.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};

use holdfast::model::units::Millis;
use holdfast::runtime::backoff::Backoff;
use holdfast::runtime::secret::Secret;
use holdfast::tiers::TierError;
use holdfast::tiers::kv::Kv;
use holdfast::tiers::kv::redis::RedisKv;
use holdfast::tiers::redis::store::{RedisError, RedisUrl, Settings};
use tempfile::TempDir;

use crate::kv::Writer;
use crate::services::eventually;
use crate::services::redis::Redis;
use crate::{P0, PARTITIONS, wait};

pub const DEADLINE: Duration = Duration::from_millis(1_500);

pub fn settings(urls: &[String]) -> Settings {
    Settings {
        urls: urls.iter().map(RedisUrl::new).collect(),
        sentinel: None,
        user: None,
        password: None,
        authority: None,
        prefix: "hf".into(),
        connections: 2,
        connect_timeout: Millis(500),
        reconnect: Backoff { first: Millis(20), most: Millis(200) },
        deadline: Millis(DEADLINE.as_millis() as u64),
        long_deadline: Millis(20_000),
        calls_at_once: 64,
        long_at_once: 4,
    }
}

/// Settings with long time limits, for tests that a pause of the machine must not disturb.
pub fn patient(urls: &[String]) -> Settings {
    Settings { connect_timeout: Millis(5_000), deadline: Millis(20_000), ..settings(urls) }
}

/// Checks the error, and returns its reason.
pub fn is_unavailable<T: std::fmt::Debug>(result: Result<T, TierError>, which: &str) -> String {
    match result {
        Err(TierError::Unavailable { tier, reason }) if tier == which => reason,
        other => panic!("{other:?}"),
    }
}

pub fn is_full<T: std::fmt::Debug>(result: Result<T, TierError>, which: &str) -> String {
    match result {
        Err(TierError::Full { tier, reason }) if tier == which => reason,
        other => panic!("{other:?}"),
    }
}

fn connect(settings: &Settings) -> Result<RedisKv, RedisError> {
    wait(RedisKv::connect(settings, PARTITIONS, Path::new(".")))
}

#[test]
fn only_a_user_with_the_right_password_can_connect() {
    let Some(server) = Redis::start_if_installed() else { return };
    // Only the permissions that the adapters need.
    let rights = ["~hf:*", "+@read", "+@write", "+@scripting", "+@connection", "+info"];
    server.cli(&[&["acl", "setuser", "holdfast", "on", ">let me in"], &rights[..]].concat());
    server.cli(&["acl", "setuser", "default", "off"]);
    let (user, password) = (Some("holdfast".to_owned()), Some(Secret::Text("let me in".into())));
    let known = Settings { user, password, ..settings(&[server.url()]) };
    let kv = connect(&known).unwrap();
    let mut writer = Writer::new();
    writer.append(&kv, 1, 3);
    wait(kv.trim(P0, writer.head.tip, i64::MAX)).unwrap();

    let wrong = Settings { password: Some(Secret::Text("wrong".into())), ..known.clone() };
    for stranger in [settings(&[server.url()]), wrong] {
        let error = connect(&stranger).err().expect("it is not let in").to_string();
        assert!(!error.contains("let me in"), "{error}");
    }
    let in_url = server.url().replace("redis://", "redis://holdfast:let%20me%20in@");
    connect(&settings(&[in_url])).unwrap();
    let elsewhere = connect(&Settings { prefix: "other".into(), ..known });
    assert!(elsewhere.is_err(), "its keys begin otherwise");
}

#[test]
fn with_tls_the_authority_must_have_signed_the_servers_certificate() {
    if Redis::start_if_installed().is_none() {
        return;
    }
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
    std::fs::write(path("cert.pem"), signed.cert.pem()).unwrap();
    std::fs::write(path("key.pem"), signed.signing_key.serialize_pem()).unwrap();
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let stranger = TempDir::new().unwrap();
    std::fs::write(stranger.path().join("cert.pem"), other.cert.pem()).unwrap();
    let options = [
        format!("--tls-cert-file {}", path("cert.pem")),
        format!("--tls-key-file {}", path("key.pem")),
        format!("--tls-ca-cert-file {} --tls-auth-clients no", path("cert.pem")),
    ];
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let home = folder.path().to_owned();
    let server = Redis::start_in(folder, &options);
    let url = server.url().replace("redis://", "rediss://");
    let safe = Settings { authority: Some("cert.pem".into()), ..settings(&[url]) };
    let kv = wait(RedisKv::connect(&safe, PARTITIONS, &home)).unwrap();
    let mut writer = Writer::new();
    writer.append(&kv, 1, 3);
    assert_eq!(wait(kv.head(P0)).unwrap(), writer.head);
    assert!(wait(RedisKv::connect(&safe, PARTITIONS, stranger.path())).is_err(), "signed by somebody else");
    let without = settings(&[server.url()]);
    assert!(connect(&without).is_err(), "the server speaks TLS only");
    let authority = Some("cert.pem".into());
    let wrong = Settings { authority, ..without };
    assert!(matches!(RedisKv::new(&wrong, &home), Err(RedisError::Setting { key: "authority", .. })));
}

#[test]
fn an_adapter_that_starts_before_its_server_works_later() {
    let Some(mut server) = Redis::start_if_installed() else { return };
    server.kill();
    let kv = wait(async { RedisKv::new(&settings(&[server.url()]), Path::new(".")) }).unwrap();
    let begun = Instant::now();
    for _ in 0..1_000 {
        is_unavailable(wait(kv.head(P0)), "kv");
    }
    assert!(begun.elapsed() < DEADLINE * 3, "refused at once: {:?}", begun.elapsed());
    server.start_again();
    eventually("it is found", Duration::from_secs(20), || wait(kv.head(P0)).is_ok());
}

#[test]
fn more_calls_than_are_allowed_at_once_wait_for_their_turn() {
    let Some(server) = Redis::start_if_installed() else { return };
    let kv = connect(&Settings { calls_at_once: 2, ..settings(&[server.url()]) }).unwrap();
    let mut writer = Writer::new();
    writer.append(&kv, 1, 1);
    let heads = wait(futures::future::join_all((0..500).map(|_| kv.head(P0))));
    assert!(heads.into_iter().all(|head| head.unwrap() == writer.head));
}

/// The commands that scripts ran on keys which they had not been given, or on none, from the lines of a `MONITOR`.
fn undeclared(seen: &Path) -> Vec<String> {
    let (mut given, mut found) = (Vec::new(), Vec::new());
    for line in BufReader::new(File::open(seen).unwrap()).split(b'\n') {
        let line = String::from_utf8(line.unwrap()).expect("other bytes are escaped");
        let Some((head, call)) = line.split_once("] \"") else { continue };
        let words: Vec<&str> = call.trim_end_matches('"').split("\" \"").collect();
        let command = words[0].to_lowercase();
        if command.starts_with("eval") {
            given = words.iter().skip(3).take(words[2].parse().unwrap()).map(|key| (*key).to_owned()).collect();
        } else if head.ends_with("lua") {
            let keys = if ["unlink", "exists"].contains(&command.as_str()) { words.len() } else { 2 };
            let mut keys = words.iter().take(keys).skip(1).peekable();
            if keys.peek().is_none() || !keys.all(|key| given.iter().any(|given| given == key)) {
                found.push(format!("{call:.200}"));
            }
        }
    }
    found
}

#[test]
fn scripts_use_no_keys_but_those_that_they_are_given() {
    let Some(server) = Redis::start_if_installed() else { return };
    let seen = server.monitor(|| {
        crate::kv::suite(&|| crate::kv_redis::fresh(&[server.url()]));
        crate::sink::suite(&|| crate::cache_redis::fresh(&[server.url()]));
    });
    assert_eq!(undeclared(&seen), Vec::<String>::new());
    // Some services refuse these scripts.
    let seen = server.monitor(|| {
        server.cli(&[
            "eval",
            "redis.call('info'); redis.call('get', KEYS[1]); return redis.call('get', 'b')",
            "1",
            "a",
        ]);
    });
    assert_eq!(undeclared(&seen), ["info\"", "get\" \"b\""]);
}
