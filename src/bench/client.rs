//! A small load generator for HTTP/1.1 and MySQL's protocol: connections that send one prepared request after another.
//!
//! Invariant: both sides of a comparison are measured by this client. Every response's status is checked.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use holdfast::query::mysql::login::{DEPRECATE_EOF, PROTOCOL_41};
use holdfast::query::mysql::packet::{HEADER_BYTES, PacketWriter, first_payload};
use holdfast::runtime::clock;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Mysql,
}

/// The result of a load.
#[derive(Debug)]
pub struct Load {
    pub per_second: f64,
    /// Sorted, microseconds.
    pub times_us: Vec<f64>,
}

impl Load {
    pub fn percentile(&self, share: f64) -> f64 {
        self.times_us[((self.times_us.len() - 1) as f64 * share) as usize]
    }
}

/// The bytes of a POST request.
pub fn post(path: &str, body: &str) -> Vec<u8> {
    request("", path, body)
}

pub fn post_with(token: &str, path: &str, body: &str) -> Vec<u8> {
    request(&format!("authorization: Bearer {token}\r\n"), path, body)
}

fn request(headers: &str, path: &str, body: &str) -> Vec<u8> {
    let len = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\n{headers}content-type: application/json\r\ncontent-length: {len}\r\n\r\n{body}"
    )
    .into_bytes()
}

/// Sends `requests` in turn over `connections` connections for `duration`.
pub async fn load(at: SocketAddr, requests: &[Vec<u8>], connections: usize, duration: Duration) -> Result<Load> {
    paced_load(at, requests, connections, duration, Duration::ZERO).await
}

/// The same, with a pause after each answer.
pub async fn paced_load(
    at: SocketAddr,
    requests: &[Vec<u8>],
    connections: usize,
    duration: Duration,
    pause: Duration,
) -> Result<Load> {
    load_by((Protocol::Http, at), requests, connections, duration, pause).await
}

/// As `load`, with requests of `mysql_query`.
pub async fn mysql_load(at: SocketAddr, requests: &[Vec<u8>], connections: usize, duration: Duration) -> Result<Load> {
    load_by((Protocol::Mysql, at), requests, connections, duration, Duration::ZERO).await
}

async fn load_by(
    at: (Protocol, SocketAddr),
    requests: &[Vec<u8>],
    connections: usize,
    duration: Duration,
    pause: Duration,
) -> Result<Load> {
    let start = clock::instant();
    let workers = (0..connections).map(|worker| drive(at, requests, worker, duration, pause));
    let mut times_us: Vec<f64> = futures::future::try_join_all(workers).await?.concat();
    let seconds = start.elapsed().as_secs_f64();
    times_us.sort_by(f64::total_cmp);
    Ok(Load { per_second: times_us.len() as f64 / seconds, times_us })
}

async fn drive(
    (protocol, at): (Protocol, SocketAddr),
    requests: &[Vec<u8>],
    worker: usize,
    duration: Duration,
    pause: Duration,
) -> Result<Vec<f64>> {
    let mut stream = TcpStream::connect(at).await.context("connecting")?;
    stream.set_nodelay(true)?;
    let (mut times, mut buffer) = (Vec::new(), Vec::with_capacity(64 << 10));
    if protocol == Protocol::Mysql {
        log_in(&mut stream, &mut buffer).await?;
    }
    let start = clock::instant();
    for request in requests.iter().cycle().skip(worker * 31 % requests.len().max(1)) {
        let sent = clock::instant();
        if sent.duration_since(start) >= duration {
            break;
        }
        stream.write_all(request).await?;
        match protocol {
            Protocol::Http => read_response(&mut stream, &mut buffer).await?,
            Protocol::Mysql => read_packets(&mut stream, &mut buffer, END_OF_ROWS).await?,
        }
        times.push(sent.elapsed().as_secs_f64() * 1e6);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    Ok(times)
}

/// Reads one response with a content length. Any status but 200 is an error.
async fn read_response(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> Result<()> {
    buffer.clear();
    loop {
        if stream.read_buf(buffer).await? == 0 {
            bail!("the server closed the connection");
        }
        let Some(end) = memchr::memmem::find(buffer, b"\r\n\r\n") else { continue };
        let length = content_length(&buffer[..end]).context("a response without content-length")?;
        while buffer.len() < end + 4 + length {
            if stream.read_buf(buffer).await? == 0 {
                bail!("the server closed the connection in a response");
            }
        }
        if !buffer.starts_with(b"HTTP/1.1 200") {
            bail!("unexpected response: {}", String::from_utf8_lossy(buffer));
        }
        return Ok(());
    }
}

fn content_length(head: &[u8]) -> Option<usize> {
    let head = std::str::from_utf8(head).ok()?;
    let line = head.lines().find(|line| line.len() > 15 && line[..15].eq_ignore_ascii_case("content-length:"))?;
    line[15..].trim().parse().ok()
}

// The first bytes of MySQL's packets.
const OK: u8 = 0;
const QUERY: u8 = 3;
const GREETING: u8 = 10;
const END_OF_ROWS: u8 = 0xfe;
const ERROR: u8 = 0xff;

pub fn mysql_query(sql: &str) -> Vec<u8> {
    let mut out = PacketWriter::default();
    out.parts(&[&[QUERY], sql.as_bytes()]);
    out.bytes
}

async fn log_in(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> Result<()> {
    read_packets(stream, buffer, GREETING).await?;
    let mut out = PacketWriter { bytes: Vec::new(), sequence: 1 };
    out.parts(&[&(PROTOCOL_41 | DEPRECATE_EOF).to_le_bytes(), &[0; 28], b"bench\0\0"]);
    stream.write_all(&out.bytes).await?;
    read_packets(stream, buffer, OK).await
}

/// Up to the one that begins with `last`.
async fn read_packets(stream: &mut TcpStream, buffer: &mut Vec<u8>, last: u8) -> Result<()> {
    buffer.clear();
    let mut at = 0;
    while stream.read_buf(buffer).await? > 0 {
        while let Ok(Some(payload)) = first_payload(&buffer[at..], usize::MAX) {
            match payload.first() {
                Some(&ERROR) => bail!("unexpected response: {}", String::from_utf8_lossy(payload)),
                Some(first) if *first == last => return Ok(()),
                _ => at += HEADER_BYTES + payload.len(),
            }
        }
    }
    bail!("the server closed the connection")
}
