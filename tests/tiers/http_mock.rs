//! An HTTP server on loopback whose answers a test decides.
//!
//! Invariant: it keeps every request, and ends with the test's process.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

#[derive(Debug, Clone, Default)]
pub struct Asked {
    pub method: String,
    /// With its query.
    pub path: String,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Asked {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// Status, further header lines, and body.
pub type Reply = (u16, String, Vec<u8>);

pub fn reply(status: u16, body: impl Into<Vec<u8>>) -> Reply {
    (status, String::new(), body.into())
}

pub struct HttpMock {
    /// `http://127.0.0.1:PORT`.
    pub url: String,
    asked: Arc<Mutex<Vec<Asked>>>,
}

impl HttpMock {
    pub fn start(mut answer: impl FnMut(&Asked) -> Reply + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self { url: format!("http://{}", listener.local_addr().unwrap()), asked: Arc::default() };
        let all = mock.asked.clone();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Ok(asked) = read(&client) else { continue };
                let (status, headers, body) = answer(&asked);
                let has_body = asked.method != "HEAD";
                all.lock().unwrap().push(asked);
                let head = format!(
                    "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n",
                    body.len()
                );
                let _ = client.write_all(&[head.as_bytes(), if has_body { &body } else { &[] }].concat());
            }
        });
        mock
    }

    /// The requests since the last call.
    pub fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut self.asked.lock().unwrap())
    }
}

fn read(client: &TcpStream) -> Result<Asked> {
    let (mut client, mut asked) = (BufReader::new(client), Asked::default());
    let mut lines = client.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let mut words = first.split(' ').map(str::to_owned);
    (asked.method, asked.path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    asked.headers = lines.filter_map(header).collect();
    client.take(asked.header("content-length").parse().unwrap_or(0)).read_to_end(&mut asked.body)?;
    Ok(asked)
}
