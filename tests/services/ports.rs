//! Ports for servers that are told their address before they start.
//!
//! Invariant: neither the system nor another test program takes such a port, also while its server is down.

use std::collections::VecDeque;
use std::net::{TcpListener, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

/// Nodes of a Redis Cluster connect to each other on a port that is higher by this.
const BUS: u16 = 10_000;
/// Each takes a file descriptor. The tests of older ones have long ended.
const MOST_RESERVED: usize = 512;

/// A different port each time, with a second one for the cluster bus. Below the ports that systems use for outgoing
/// connections: a client that reconnects to a killed server could otherwise get that port itself, and connect to
/// itself.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let begin = std::process::id() % 1_000 * 10;
    for _ in 0..10_000 {
        let port = 11_000 + ((begin + u32::from(NEXT.fetch_add(1, Ordering::Relaxed))) % 10_000) as u16;
        // The UDP port reserves the number against other test programs.
        if let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port))
            && is_free(port)
            && is_free(port + BUS)
        {
            let mut reserved = RESERVED.lock().expect("nothing panics with it");
            reserved.push_front(reservation);
            reserved.truncate(MOST_RESERVED);
            return port;
        }
    }
    panic!("no free ports");
}
