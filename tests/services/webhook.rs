//! A webhook that keeps the notices that it gets.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

type Notices = Arc<Mutex<Vec<(i64, Value)>>>;

pub struct Webhook {
    pub url: String,
    notices: Notices,
}

impl Webhook {
    /// It ends with the test's process.
    pub fn start() -> Self {
        let (listener, notices) = (TcpListener::bind("127.0.0.1:0").expect("a free port"), Notices::default());
        let (url, kept) = (format!("http://{}/hook", listener.local_addr().expect("it listens")), notices.clone());
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let kept = kept.clone();
                std::thread::spawn(move || serve(&connection, &kept));
            }
        });
        Self { url, notices }
    }

    /// With the time of their arrival, in that order.
    pub fn notices(&self) -> Vec<(i64, Value)> {
        self.notices.lock().expect("no panic").clone()
    }
}

/// Until the connection ends.
fn serve(mut connection: &TcpStream, kept: &Notices) -> Option<()> {
    let mut reader = BufReader::new(connection);
    loop {
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let mut body = vec![0; head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        let body: Value = serde_json::from_slice(&body).expect("JSON");
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_millis() as i64;
        kept.lock().ok()?.extend(body["notices"].as_array()?.iter().map(|notice| (now_ms, notice.clone())));
        connection.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").ok()?;
    }
}
