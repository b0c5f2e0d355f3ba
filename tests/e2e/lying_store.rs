//! Stands before an S3 server, and makes the outcome of its requests unknown, or denies them.
//!
//! Invariant: whatever it calls done is done.

use std::io::{BufRead, BufReader, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A status that clients do not retry by themselves.
const FAILED: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The code with which it denies a request.
pub const DENIAL: &str = "SignatureDoesNotMatch";

#[derive(Default)]
pub struct LyingStore {
    pub url: String,
    pub is_lying: AtomicBool,
    /// Its errors then repeat the request's credentials, as Amazon's do.
    pub is_denying: AtomicBool,
    /// The same for the archive's files alone.
    pub is_denying_archive: AtomicBool,
    /// Puts and removals that came meanwhile.
    pub writes: AtomicU64,
    /// The first line of each put.
    pub puts: Mutex<Vec<String>>,
}

impl LyingStore {
    /// Its threads end with the test's process.
    pub fn before(url: &str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let store = Arc::new(Self { url: format!("http://{address}"), ..Self::default() });
        let (shared, server) = (store.clone(), url.trim_start_matches("http://").to_owned());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (store, server) = (shared.clone(), server.clone());
                std::thread::spawn(move || store.serve(client, &server));
            }
        });
        store
    }

    /// The configuration of a cold tier in this folder of the bucket.
    pub fn as_cold_tier(&self, folder: &str) -> String {
        format!(
            "[tiers.cold]\nkind = \"s3\"\nurl = \"s3://holdfast/{folder}\"\n[tiers.cold.s3]\nendpoint = \"{}\"\n\
             access_key = \"holdfast\"\nsecret_key = \"holdfast-secret\"\n",
            self.url
        )
    }

    fn serve(&self, mut client: TcpStream, server: &str) -> Result<()> {
        let request = read_request(&client)?;
        let is_for_archive = request.lines().next().transpose()?.is_some_and(|line| names_archive_file(&line));
        if self.is_denying.load(Ordering::Relaxed) || is_for_archive && self.is_denying_archive.load(Ordering::Relaxed)
        {
            let text = String::from_utf8_lossy(&request);
            let signed = text.lines().find(|line| line.starts_with("authorization: ")).unwrap_or_default();
            let body =
                format!("<Error><Code>{DENIAL}</Code><Message>check {signed}</Message><Sent>{signed}</Sent></Error>");
            return write!(
                client,
                "HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
        }
        if request.starts_with(b"PUT") {
            self.puts.lock().expect("nobody panics with it").extend(request.lines().next().transpose()?);
        }
        let carry_out = || {
            let (mut server, mut answer) = (TcpStream::connect(server)?, Vec::new());
            server.write_all(&request)?;
            server.read_to_end(&mut answer).map(|_| answer)
        };
        let is_target = self.is_lying.load(Ordering::Relaxed) && !request.starts_with(b"GET");
        match is_target.then(|| self.writes.fetch_add(1, Ordering::Relaxed) % 7) {
            Some(0) => client.write_all(FAILED),
            Some(2) => carry_out().and_then(|_| client.write_all(FAILED)),
            Some(4) => {
                client.write_all(FAILED)?;
                // Later requests overtake it.
                std::thread::sleep(Duration::from_millis(700));
                carry_out().map(drop)
            }
            _ => client.write_all(&carry_out()?),
        }
    }
}

pub fn names_archive_file(request_line: &str) -> bool {
    request_line.contains("/archive/") && request_line.contains(".parquet")
}

/// One request, after whose answer the server closes the connection.
fn read_request(client: &TcpStream) -> Result<Vec<u8>> {
    let (mut client, mut request, mut length) = (BufReader::new(client), Vec::new(), 0);
    for line in client.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        length = line.strip_prefix("content-length: ").and_then(|it| it.parse().ok()).unwrap_or(length);
        write!(request, "{line}\r\n")?;
    }
    request.extend(b"connection: close\r\n\r\n");
    client.take(length).read_to_end(&mut request)?;
    Ok(request)
}
