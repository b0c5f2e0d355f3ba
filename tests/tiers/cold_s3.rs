//! S3's keys, addresses and look-alikes, against a mock on loopback.
//!
//! Invariant: no request leaves for another address, whatever the adapter asks for. The process's environment is not read.

use std::collections::BTreeMap;
use std::fs;

use holdfast::model::units::Millis;
use holdfast::runtime::http_client::{HttpClient, Trust};
use holdfast::runtime::secret::Secret;
use holdfast::tiers::cold::s3::{S3Bucket, S3Error, Settings};
use holdfast::tiers::cold::s3_role::RoleSource;
use http_body_util::BodyExt;
use hyper::Request;
use object_store::client::{
    ClientOptions, HttpClient as StoreClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use serde_json::json;
use tempfile::TempDir;

use crate::http_mock::{Asked, HttpMock, Reply, reply};
use crate::wait;

pub fn settings(endpoint: &str, url: &str) -> Settings {
    Settings {
        url: url.to_owned(),
        endpoint: endpoint.to_owned(),
        region: "us-east-1".into(),
        access_key: "holdfast".into(),
        secret_key: Some(Secret::Text("holdfast-secret".into())),
        session_token: None,
        instance_role: false,
        virtual_hosted: false,
        authority: None,
        deadline: Millis(60_000),
    }
}

/// Sends every request to the mock. The host that it was meant for is only a header.
#[derive(Debug, Clone)]
struct ToMock(String);

impl HttpConnector for ToMock {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<StoreClient> {
        Ok(StoreClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for ToMock {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        head.headers.insert("meant-for", head.uri.host().unwrap().parse().unwrap());
        head.uri = format!("{}{}", self.0, head.uri.path_and_query().unwrap()).parse().unwrap();
        let client = HttpClient::new(Trust::Nobody.tls().unwrap(), Millis(60_000).duration(), 1 << 20);
        let answer = client.request(Request::from_parts(head, body.collect().await?.to_bytes())).await;
        Ok(answer.unwrap().map(Into::into))
    }
}

pub fn bucket(mock: &HttpMock, settings: &Settings, role: Option<RoleSource>) -> Result<S3Bucket, S3Error> {
    S3Bucket::through(settings, ".".as_ref(), role, ToMock(mock.url.clone()))
}

pub fn error(status: u16, code: &str) -> Reply {
    reply(status, format!("<Error><Code>{code}</Code></Error>"))
}

/// Each source of keys gives its own name as the key, if it is asked rightly.
fn keys_and_an_empty_bucket(asked: &Asked) -> Reply {
    const UNTIL: &str = "2999-01-01T00:00:00Z";
    let keys = |name: &str| {
        let keys = json!({ "AccessKeyId": name, "SecretAccessKey": "secret", "Token": name, "Expiration": UNTIL });
        reply(200, keys.to_string())
    };
    match asked.path.as_str() {
        path if path.starts_with("/sts?")
            && path.contains("WebIdentityToken=signed")
            && path.contains("RoleArn=shop") =>
        {
            let keys = format!(
                "<AccessKeyId>web</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>web</SessionToken>\
                 <Expiration>{UNTIL}</Expiration>"
            );
            let result = "AssumeRoleWithWebIdentityResult";
            reply(200, format!("<Response><{result}><Credentials>{keys}</Credentials></{result}></Response>"))
        }
        "/task" => keys("task"),
        "/pod" if asked.header("authorization") == "signed" => keys("pod"),
        "/metadata/latest/api/token" => reply(200, "session"),
        "/metadata/latest/meta-data/iam/security-credentials/" => reply(200, "role"),
        "/metadata/latest/meta-data/iam/security-credentials/role" => keys("machine"),
        _ => error(404, "NoSuchKey"),
    }
}

/// The request for a file.
fn get(mock: &HttpMock, bucket: Result<S3Bucket, S3Error>) -> Asked {
    assert_eq!(wait(bucket.unwrap().files().get("file")), Ok(None));
    mock.asked().pop().unwrap()
}

#[test]
fn roles_of_pods_tasks_and_machines_give_the_keys() {
    let (mock, dir) = (HttpMock::start(keys_and_an_empty_bucket), TempDir::new().unwrap());
    let token = dir.path().join("token").to_str().unwrap().to_owned();
    fs::write(&token, "signed").unwrap();
    let at = |path: &str| format!("{}/{path}", mock.url);
    let keys = settings(&mock.url, "s3://shop/cold");
    let settings = Settings { access_key: String::new(), secret_key: None, instance_role: true, ..keys };
    // Each comes before those that are set already.
    let sources = [
        ("machine", vec![("AWS_EC2_METADATA_SERVICE_ENDPOINT", at("metadata/")), ("AWS_ENDPOINT_URL_STS", at("sts"))]),
        (
            "pod",
            vec![
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", at("pod")),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.clone()),
            ],
        ),
        ("task", vec![("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/task".to_owned())]),
        ("web", vec![("AWS_WEB_IDENTITY_TOKEN_FILE", token), ("AWS_ROLE_ARN", "shop".to_owned())]),
    ];
    let mut environment = BTreeMap::new();
    for (key, variables) in sources {
        environment.extend(variables);
        let role = RoleSource::of(&|name| environment.get(name).cloned()).unwrap();
        let asked = get(&mock, bucket(&mock, &settings, Some(role)));
        assert!(asked.header("authorization").contains(&format!("Credential={key}/")), "{asked:?}");
        assert_eq!(asked.header("x-amz-security-token"), key);
    }
}

#[test]
fn a_session_token_is_sent_and_the_bucket_can_be_in_the_host() {
    let mock = HttpMock::start(keys_and_an_empty_bucket);
    let mut settings = settings("https://store.invalid:9000/", "s3://shop/cold");
    let asked = get(&mock, bucket(&mock, &settings, None));
    assert_eq!((asked.header("meant-for"), asked.path.as_str()), ("store.invalid", "/shop/cold/file"));
    (settings.virtual_hosted, settings.session_token) = (true, Some(Secret::Text("for an hour".into())));
    let asked = get(&mock, bucket(&mock, &settings, None));
    assert_eq!((asked.header("meant-for"), asked.path.as_str()), ("shop.store.invalid", "/cold/file"));
    assert_eq!(asked.header("x-amz-security-token"), "for an hour");
    settings.endpoint = mock.url.clone();
    assert!(bucket(&mock, &settings, None).is_err_and(|error| error.to_string().contains("s3.virtual_hosted")));
}

#[test]
fn not_found_of_a_bucket_or_a_proxy_is_no_absent_file() {
    for answer in [error(404, "NoSuchBucket"), reply(404, "default backend")] {
        let mock = HttpMock::start(move |_| answer.clone());
        let files = bucket(&mock, &settings(&mock.url, "s3://shop"), None).unwrap().files();
        assert!(wait(files.get("file")).is_err_and(|error| error.is_retryable()));
        assert!(wait(files.get_part("file", 0..9)).is_err() && wait(files.remove("file")).is_err());
    }
}

/// A store with room for one object, and one peculiarity.
fn look_alike(peculiarity: &'static str) -> impl FnMut(&Asked) -> Reply {
    let mut object: Option<(String, Vec<u8>)> = None;
    move |asked| match (asked.method.as_str(), peculiarity) {
        (_, "wants the bucket in the host") => error(403, "SecondLevelDomainForbidden"),
        (_, "is overloaded") => error(503, "SlowDown"),
        ("PUT", "refuses conditions") => error(400, "NotImplemented"),
        ("PUT", _) if object.is_some() && peculiarity != "ignores conditions" => error(412, "PreconditionFailed"),
        ("PUT", _) => {
            object = Some((asked.path["/shop/".len()..].to_owned(), asked.body.clone()));
            let version = if peculiarity == "keeps versions" { "x-amz-version-id: 7\r\n" } else { "" };
            (200, format!("etag: \"1\"\r\n{version}"), Vec::new())
        }
        ("GET", _) if asked.path.contains("list-type") => {
            let listed = object.iter().filter(|_| peculiarity != "lists late").map(|(key, _)| {
                format!("<Contents><Key>{key}</Key><Size>5</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
            });
            reply(200, format!("<ListBucketResult>{}</ListBucketResult>", listed.collect::<String>()))
        }
        ("GET", _) => match &object {
            Some((_, bytes)) => (206, "content-range: bytes 1-2/5\r\n".to_owned(), bytes[1..3].to_vec()),
            None => error(404, "NoSuchKey"),
        },
        _ => {
            let key = object.take().unwrap_or_default().0;
            reply(200, format!("<DeleteResult><Deleted><Key>{key}</Key></Deleted></DeleteResult>"))
        }
    }
}

#[test]
fn the_check_refuses_a_store_that_lacks_what_cold_relies_on_and_says_what() {
    let check = |peculiarity| {
        let mock = HttpMock::start(look_alike(peculiarity));
        wait(bucket(&mock, &settings(&mock.url, "s3://shop"), None).unwrap().check())
    };
    assert_eq!(check("none").unwrap(), Vec::<String>::new());
    assert!(check("keeps versions").unwrap()[0].contains("lifecycle rule"));
    assert!(check("is overloaded").unwrap_err().is_retryable());
    for (peculiarity, said) in [
        ("ignores conditions", "If-None-Match"),
        ("refuses conditions", "If-None-Match"),
        ("wants the bucket in the host", "s3.virtual_hosted"),
        ("lists late", "does not list"),
    ] {
        let error = check(peculiarity).unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains(said), "{peculiarity}: {error}");
    }
}

#[test]
fn an_error_has_its_code_and_message_and_no_credential() {
    const SESSION: &str = "FwoGZXIvYXdzEBYaDHqa0AP";
    let mock = HttpMock::start(|asked| {
        let token = asked.header("x-amz-security-token");
        let error = format!(
            "<Code>ExpiredToken</Code><Message>{}... of AKIA7 is old</Message><Token-0>{token}</Token-0>",
            &token[..16]
        );
        match asked.path.as_str() {
            "/shop/cold/behind-proxy" => reply(403, format!("<html>{:?}</html>", asked.headers)),
            _ if asked.method == "POST" => {
                reply(200, format!("<DeleteResult><Error><Key>cold/file</Key>{error}</Error></DeleteResult>"))
            }
            _ => reply(400, format!("<Error>{error}<HostId>far-away</HostId></Error>")),
        }
    });
    let access_key = "AKIA7".into();
    let session_token = Some(Secret::Text(SESSION.into()));
    let settings = Settings { access_key, session_token, ..settings(&mock.url, "s3://shop/cold") };
    let files = bucket(&mock, &settings, None).unwrap().files();
    let failure = |name| wait(files.get(name)).unwrap_err().to_string();
    assert!(failure("file").ends_with("ExpiredToken: (hidden) of (hidden) is old"), "{}", failure("file"));
    assert!(failure("behind-proxy").contains("403") && !failure("behind-proxy").contains(SESSION));
    let removal = wait(files.remove("file")).unwrap_err().to_string();
    assert!(removal.contains("(hidden) of (hidden) is old"), "{removal}");
}
