//! Finds out which primaries of a Redis Cluster this process reaches.
//!
//! Invariant: each has a connection of its own here, so one that is down delays no other. The result does not depend on the process's
//! tasks (design I16).

use std::collections::BTreeMap;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::{AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, Value, cmd};
use futures::future::join_all;
use tokio::time::timeout;

use super::reply;

const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Host and port.
type Address = (String, u16);

pub struct PrimaryProbe {
    /// Of the configured urls, with credentials and certificates.
    seeds: Vec<ConnectionInfo>,
    /// As the cluster last named them.
    primaries: Vec<Address>,
    connections: BTreeMap<Address, MultiplexedConnection>,
}

/// A server's answer.
struct Reached {
    connection: MultiplexedConnection,
    primaries: Vec<Address>,
}

fn address_of(server: &ConnectionInfo) -> Option<Address> {
    match server.addr() {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => Some((host.clone(), *port)),
        _ => None,
    }
}

/// From the answer to `CLUSTER SLOTS`. A server that names no host for itself is the one that was asked.
fn primaries_in(slots: Value, asked_host: &str) -> Vec<Address> {
    let Value::Array(ranges) = slots else { return Vec::new() };
    let primary = |range: Value| {
        let Value::Array(range) = range else { return None };
        let Some(Value::Array(primary)) = range.get(2) else { return None };
        let [host, Value::Int(port), ..] = &primary[..] else { return None };
        let host = reply::text(host.clone()).ok()?;
        Some((if host.is_empty() { asked_host.to_owned() } else { host }, u16::try_from(*port).ok()?))
    };
    let mut primaries: Vec<_> = ranges.into_iter().filter_map(primary).collect();
    primaries.sort_unstable();
    primaries.dedup();
    primaries
}

impl PrimaryProbe {
    pub(super) fn new(seeds: Vec<ConnectionInfo>) -> Self {
        Self { seeds, primaries: Vec::new(), connections: BTreeMap::new() }
    }

    /// Whether each primary answers, by its address. Empty until any server has named them.
    pub async fn run(&mut self) -> Vec<(String, bool)> {
        let mut asked = self.primaries.clone();
        // The primaries may all be others by now.
        if self.connections.is_empty() {
            asked.extend(self.seeds.iter().filter_map(address_of).filter(|seed| !self.primaries.contains(seed)));
        }
        let answers = join_all(asked.iter().map(|address| timeout(TIMEOUT, self.ask(address)))).await;
        self.connections.clear();
        let mut named = None;
        for (address, answer) in asked.into_iter().zip(answers) {
            if let Ok(Some(Reached { connection, primaries })) = answer {
                self.connections.insert(address, connection);
                named = named.or(Some(primaries).filter(|primaries| !primaries.is_empty()));
            }
        }
        let result =
            |address: &Address| (format!("{}:{}", address.0, address.1), self.connections.contains_key(address));
        let results = self.primaries.iter().map(result).collect();
        if let Some(primaries) = named {
            self.primaries = primaries;
        }
        results
    }

    async fn ask(&self, address: &Address) -> Option<Reached> {
        let mut connection = match self.connections.get(address) {
            Some(connection) => connection.clone(),
            None => self.connect(address.clone()).await?,
        };
        let slots: Value = cmd("CLUSTER").arg("SLOTS").query_async(&mut connection).await.ok()?;
        Some(Reached { connection, primaries: primaries_in(slots, &address.0) })
    }

    async fn connect(&self, (host, port): Address) -> Option<MultiplexedConnection> {
        let seed = self.seeds.first()?.clone();
        let address = match seed.addr().clone() {
            ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
                ConnectionAddr::TcpTls { host, port, insecure, tls_params }
            }
            _ => ConnectionAddr::Tcp(host, port),
        };
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let client = Client::open(seed.set_addr(address)).ok()?;
        client.get_multiplexed_async_connection_with_config(&config).await.ok()
    }
}
