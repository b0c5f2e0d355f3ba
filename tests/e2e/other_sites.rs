//! A node without tokens, and the browsers on its machine.
//!
//! Invariant: a page of another site can neither command nor read it. Programs, proxies and its own pages can.

use reqwest::Method;

use crate::sandbox::Sandbox;

#[test]
fn other_sites_are_refused_and_programs_and_proxies_are_not() {
    let config =
        "[cluster]\npartitions = 1\n[http]\ncors_origins = ['https://shop.example', 'http://ours.example:PORT']";
    let sandbox = Sandbox::new("");
    let port = sandbox.url().rsplit(':').next().expect("a port").to_owned();
    sandbox.configure(&config.replace("PORT", &port));
    let running = sandbox.start();
    let status = |method: Method, path: &str, headers: &str| {
        let headers = headers.replace("PORT", &port);
        let headers: Vec<_> = headers.split(", ").filter_map(|header| header.split_once(": ")).collect();
        let body = if method == Method::POST { r#"{"sql": "select 1"}"# } else { "" };
        running.client.send(method, path, &headers, body).status
    };
    let rebound = [
        "host: other.example:PORT",
        "host: localhost.other.example.:PORT",
        "host: other.example:PORT, x-forwarded-for: 192.0.2.1, accept-language: en",
        "host: other.example:PORT, x-forwarded-for: 192.0.2.1, user-agent: Mozilla/5.0",
    ];
    let forged = [
        "origin: https://other.example, sec-fetch-site: cross-site, content-type: text/plain",
        "origin: http://127.0.0.1:1, sec-fetch-site: same-site",
        "origin: null, content-type: text/plain; application/json",
        "origin: http://other.example, host: proxy.example, x-forwarded-for: 192.0.2.1",
    ];
    for headers in rebound.iter().chain(&forged) {
        for path in ["/api/v1/query", "/api/v1/nodes/local/drain", "/api/v1/lost-files"] {
            assert_eq!(status(Method::POST, path, headers), 403, "{path}: {headers}");
        }
    }
    assert_eq!(rebound.map(|headers| status(Method::GET, "/api/v1/cluster", headers)), [403; 4]);
    for headers in [
        "",
        "host: localhost:PORT",
        "host: [::1]:PORT",
        "host: host.docker.internal:PORT",
        "host: ours.example:PORT, accept-language: en",
        "origin: http://127.0.0.1:PORT, sec-fetch-site: same-origin",
        "origin: https://shop.example, sec-fetch-site: cross-site",
        // Proxies that keep the host, and one that replaces it.
        "host: proxy.example",
        "host: proxy.example:8080, origin: http://proxy.example:8080",
        "host: proxy.example:PORT, x-forwarded-for: 192.0.2.1",
        "origin: http://proxy.example, content-type: application/json",
    ] {
        assert_eq!(status(Method::POST, "/api/v1/query", headers), 200, "{headers}");
    }
}
