//! The ports of a node that is starting.
//!
//! Invariant: a port that it has taken is never free again while it runs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::sandbox::Sandbox;
use crate::services::free_port;
use crate::shop;

const PATIENCE: Duration = Duration::from_secs(60);

/// A listener that is closed resets the connections that wait in it.
#[test]
fn the_first_connection_to_the_port_for_nodes_is_served() {
    let address = format!("127.0.0.1:{}", free_port());
    let sandbox = Sandbox::new(&shop::config_with(&format!("[node]\nlisten = '{address}'\n")));
    let mut running = sandbox.spawn();
    let began = Instant::now();
    let mut first = loop {
        match TcpStream::connect(&address) {
            Ok(connection) => break connection,
            Err(error) => assert!(running.is_alive() && began.elapsed() < PATIENCE, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    first.set_read_timeout(Some(PATIENCE)).expect("it is open");
    first.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is open");
    let mut said = Vec::new();
    let ended = first.read_to_end(&mut said);
    assert!(String::from_utf8_lossy(&said).contains("not of this protocol"), "{ended:?}: {said:?}");
}
