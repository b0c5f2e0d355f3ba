//! The pages behind a proxy that serves them under a path, and holds events back.

use std::io::{BufRead, BufReader, Read, Result, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::json;

use crate::browser::Browser;
use crate::shop::Shop;

const PREFIX: &str = "/behind/proxy";
const DASHBOARD: &str = "[[dashboard]]\nname = 'shop'\ntiles = [{ figures = ['gmv.gmv'] }]";

/// Gives its address. Its threads end with the test's process.
fn proxy_before(server: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}{PREFIX}", listener.local_addr().expect("it is bound"));
    let server = server.trim_start_matches("http://").to_owned();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = server.clone();
            std::thread::spawn(move || relay(client, &server));
        }
    });
    url
}

/// It passes an answer on once that has ended.
fn relay(mut client: TcpStream, server: &str) -> Result<()> {
    let mut request = BufReader::new(client.try_clone()?);
    let head: Vec<String> =
        request.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some(first) = head.first().filter(|first| first.contains(&format!(" {PREFIX}/"))) else {
        return client.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    };
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let kept = head[1..].iter().filter(|line| !line.starts_with("Connection:") && !line.starts_with("Host:"));
    let headers: String = kept.flat_map(|line| [line, "\r\n"]).collect();
    let mut upstream = TcpStream::connect(server)?;
    write!(upstream, "{}\r\nHost: {server}\r\nConnection: close\r\n{headers}\r\n", first.replacen(PREFIX, "", 1))?;
    std::io::copy(&mut request.take(length.unwrap_or(0)), &mut upstream)?;
    let mut answer = Vec::new();
    upstream.read_to_end(&mut answer)?;
    client.write_all(&answer)
}

#[test]
fn a_seller_logs_in_under_a_path_and_the_dashboard_stays_current_without_events() {
    let (shop, mut browser) = (Shop::start(DASHBOARD), Browser::start());
    let url = proxy_before(&shop.url);
    browser.open(&format!("{url}/dashboard?lang=en"));
    browser.until(&format!("location.pathname === '{PREFIX}/login' && document.readyState === 'complete'"));
    let token = json!(shop.token("--sub shop --key 1"));
    browser.value(&format!("document.getElementById('token').value = {token}; document.forms[0].submit()"));
    let figure = "document.querySelector('holdfast-dashboard')?.shadowRoot?.querySelector('.value')?.textContent";
    browser.until(&format!("{figure}?.includes('173.00') === true"));
    shop.sell(&[(7, 1, "app", 9, 0)]);
    browser.until(&format!("{figure}.includes('182.00')"));
    browser.value("[...document.querySelectorAll('#top a')].find((it) => it.text === 'Explore').click()");
    browser.until(&format!(
        "location.pathname === '{PREFIX}/explore' && document.getElementById('who')?.textContent === 'shop'"
    ));
    assert!(browser.answered_with(200).iter().any(|it| it.starts_with(&url)), "responses are recorded");
    assert_eq!(browser.answered_with(404), [""; 0]);
}

#[test]
fn a_seller_logs_in_queries_and_logs_out_without_tls_though_the_proxy_hides_its_host() {
    let (shop, mut browser) = (Shop::start(DASHBOARD), Browser::start());
    let url = proxy_before(&shop.url).replace("127.0.0.1", "plain.test");
    let at_login = format!("location.pathname === '{PREFIX}/login' && document.readyState === 'complete'");
    let log_in = |token: &str| {
        format!("document.getElementById('token').value = {}; document.forms[0].requestSubmit()", json!(token))
    };
    browser.open(&format!("{url}/explore"));
    browser.until(&at_login);
    browser.value(&log_in("wrong"));
    browser.until("document.querySelector('.refused')?.textContent.includes('not valid') === true");
    browser.value(&log_in(&shop.token("--sub shop --key 1")));
    browser.until("document.body?.innerText.includes('123.00') === true");
    browser.value("document.getElementById('logout').requestSubmit()");
    browser.until(&at_login);
    assert_eq!(browser.answered_with(403), [""; 0]);
}
