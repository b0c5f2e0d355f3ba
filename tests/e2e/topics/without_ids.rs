//! Brokers that are too old to give topics an id. A proxy makes the test's Kafka look like one.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use super::*;

const HOST: &str = "127.0.0.1";
/// The keys of Fetch and Metadata, each with its last version without ids.
const OLD_VERSIONS: [(u8, u8); 2] = [(1, 12), (3, 9)];

/// Gives the proxy's url.
fn old_broker(url: &str) -> String {
    let broker: u16 = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let listener = TcpListener::bind((HOST, 0)).expect("a free port");
    let proxy = listener.local_addr().expect("it is bound").port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(client, broker, proxy));
        }
    });
    format!("kafka://{HOST}:{proxy}")
}

fn relay(mut client: TcpStream, broker: u16, proxy: u16) -> io::Result<()> {
    let mut server = TcpStream::connect((HOST, broker))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut requests = client.try_clone()?;
    let mut forwarded = server.try_clone()?;
    thread::spawn(move || io::copy(&mut requests, &mut forwarded).and(forwarded.shutdown(Shutdown::Both)));
    let mut is_first = true;
    loop {
        let mut length = [0; 4];
        server.read_exact(&mut length)?;
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        server.read_exact(&mut response)?;
        if std::mem::take(&mut is_first) {
            offer_old_versions(&mut response);
        }
        // Otherwise the client would go on without the proxy.
        let [direct, proxied] = [broker, proxy].map(|port| [HOST.as_bytes(), &u32::from(port).to_be_bytes()].concat());
        if let Some(at) = response.windows(direct.len()).position(|bytes| bytes == direct) {
            response[at..at + proxied.len()].copy_from_slice(&proxied);
        }
        client.write_all(&[&length[..], &response[..]].concat())?;
    }
}

/// In a response to ApiVersions 3. Behind seven bytes, each entry has seven: its key, its first and last version, and no tags.
fn offer_old_versions(response: &mut [u8]) {
    let entries = usize::from(response[6]) - 1;
    for entry in response[7..].as_chunks_mut::<7>().0.iter_mut().take(entries) {
        if let Some((_, last)) = OLD_VERSIONS.iter().find(|(key, _)| entry[..2] == [0, *key]) {
            entry[5] = *last;
        }
    }
}

#[test]
fn a_topic_without_an_id_that_was_created_again_and_has_grown_is_noticed() {
    let Some(mut topic) = Topic::new("nameless", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1))]);
    let shop = Shop::start(&config(&old_broker(&topic.url()), topic.name, "debezium"));
    shop.has("1 1 1");
    topic.send(&[created(row(2, 1, 2))]);
    shop.has("1 2 3");
    let shop = shop.restart(|_| {
        topic.delete();
        topic.create(1, &[]);
        topic.send(&[created(row(3, 1, 4)), created(row(4, 1, 8)), created(row(5, 1, 16))]);
    });
    assert_eq!(shop.lacks("has lost messages", "created again"), "1 5 31");
    shop.order("reread");
    shop.has("1 3 28");
}
