//! Google's and Alibaba's buckets, against mocks on loopback that follow their documents.
//!
//! Invariant: no request leaves for another address, and no key is looked for on this machine.

use std::collections::BTreeMap;

use holdfast::runtime::secret::Secret;
use holdfast::tiers::cold::s3::Settings;
use serde_json::json;

use crate::cold_s3::{bucket, error, settings};
use crate::http_mock::{Asked, HttpMock, Reply, reply};
use crate::wait;

/// A bucket named `shop`. `conflict` says how it refuses a write over an object, if the request has its condition.
fn store(conflict: impl Fn(&Asked) -> Option<Reply>) -> impl FnMut(&Asked) -> Reply {
    let mut objects = BTreeMap::<String, Vec<u8>>::new();
    move |asked| {
        let key = asked.path.replace("%2F", "/").replace("%2D", "-").trim_start_matches("/shop/").to_owned();
        let dated = "etag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nx-goog-generation: 7\r\n";
        match (asked.method.as_str(), objects.get(&key)) {
            ("PUT", _) if !asked.header("if-none-match").is_empty() => error(501, "NotImplemented"),
            ("PUT", old) => old.and_then(|_| conflict(asked)).unwrap_or_else(|| {
                objects.insert(key, asked.body.clone());
                (200, dated.into(), Vec::new())
            }),
            ("GET", _) if key.contains("list-type") => {
                let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
                let listed =
                    objects.keys().map(|key| format!("<Contents><Key>{key}</Key><Size>5</Size>{time}</Contents>"));
                reply(200, format!("<ListBucketResult>{}</ListBucketResult>", listed.collect::<String>()))
            }
            (_, None) => error(404, "NoSuchKey"),
            ("GET", Some(bytes)) if asked.header("range").is_empty() => (200, dated.into(), bytes.clone()),
            ("GET", Some(bytes)) => (206, format!("{dated}content-range: bytes 1-2/5\r\n"), bytes[1..3].to_vec()),
            _ => {
                objects.remove(&key);
                reply(204, "")
            }
        }
    }
}

/// Gives the request whose write was refused.
fn assert_serves(mock: &HttpMock, settings: &Settings) -> Asked {
    let bucket = bucket(mock, settings, None).unwrap();
    assert_eq!(wait(bucket.check()).unwrap(), Vec::<String>::new());
    let files = bucket.files();
    assert_eq!(wait(files.create("file", "one".into())), Ok(true));
    assert_eq!(wait(files.create("file", "two".into())), Ok(false));
    let refused = mock.asked().pop().unwrap();
    assert_eq!(wait(files.get("file")), Ok(Some("one".into())));
    assert_eq!([wait(files.remove("file")), wait(files.remove("file"))], [Ok(()), Ok(())]);
    assert_eq!(wait(files.get("file")), Ok(None));
    refused
}

fn of_google() -> Settings {
    let key = json!({ "private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true });
    let secret_key = Some(Secret::Text(key.to_string()));
    Settings { access_key: String::new(), secret_key, ..settings("", "gs://shop/cold") }
}

#[test]
fn google_gets_its_own_condition_and_its_generations_are_not_taken_for_versioning() {
    let mock = HttpMock::start(store(|asked| {
        (asked.header("x-goog-if-generation-match") == "0").then(|| error(412, "PreconditionFailed"))
    }));
    assert_eq!(assert_serves(&mock, &of_google()).header("meant-for"), "storage.googleapis.com");
}

#[test]
fn alibaba_gets_its_own_condition_under_the_signature_and_a_versioned_bucket_is_refused() {
    let mock = HttpMock::start(store(|asked| {
        (asked.header("x-oss-forbid-overwrite") == "true").then(|| error(409, "FileAlreadyExists"))
    }));
    let settings = settings("https://oss.invalid", "oss://shop/cold");
    let refused = assert_serves(&mock, &settings);
    let signature = refused.header("authorization");
    assert!(signature.contains(";x-oss-forbid-overwrite") && !signature.contains("if-none-match"), "{signature}");
    let versioned = HttpMock::start(store(|_| None));
    let refusal = wait(bucket(&versioned, &settings, None).unwrap().check()).unwrap_err();
    assert!(refusal.to_string().contains("versioning"), "{refusal}");
}

#[test]
fn a_setting_that_a_provider_lacks_or_would_ignore_is_named_without_the_key() {
    let mock = HttpMock::start(|_| reply(500, ""));
    let (azure, secret) = (settings("", "az://shop"), Some(Secret::Text("holdfast-secret".into())));
    for (settings, key) in [
        (Settings { access_key: "id".into(), ..of_google() }, "s3.access_key"),
        (Settings { secret_key: None, ..of_google() }, "s3.secret_key"),
        (Settings { secret_key: secret.clone(), ..of_google() }, "s3.secret_key"),
        (Settings { instance_role: true, ..of_google() }, "s3.instance_role"),
        (Settings { access_key: String::new(), ..azure.clone() }, "s3.access_key"),
        (Settings { session_token: secret, ..azure.clone() }, "s3.session_token"),
        (Settings { virtual_hosted: true, ..azure.clone() }, "s3.virtual_hosted"),
        (azure, "s3.secret_key"),
        (settings("", "oss://shop"), "s3.endpoint"),
    ] {
        let said = bucket(&mock, &settings, None).err().expect(key).to_string();
        assert!(said.contains(key) && !said.contains("holdfast-secret"), "{key}: {said}");
    }
    assert!(mock.asked().is_empty());
}
