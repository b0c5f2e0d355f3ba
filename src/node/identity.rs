//! The identity of a node: its name, its roles, its addresses and its masters.
//!
//! Invariant: a node has its final address before any other node learns of it.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use holdfast_config::Config;
use holdfast_model::task::{NodeName, NodeProfile, Role};
use tokio::net::TcpListener;

/// From the command line.
#[derive(Debug, Clone)]
pub struct NodeIdentity {
    pub name: NodeName,
    /// The program's version and commit.
    pub build: &'static str,
    pub roles: BTreeSet<Role>,
    /// The addresses of the first masters; empty: this process is the only one.
    pub masters: Vec<String>,
    /// For connections of other nodes.
    pub listen: SocketAddr,
    /// May the node use any free port if that of `listen` is taken?
    pub may_move: bool,
    /// The address for other nodes if it differs from `listen`: behind a forwarder, or if the node listens on all
    /// addresses.
    pub advertise: Option<String>,
}

impl NodeIdentity {
    /// All roles in one process, without other nodes.
    pub fn alone(config: &Config, build: &'static str) -> Self {
        Self {
            name: NodeName::new("local"),
            build,
            roles: [Role::Master, Role::Capture, Role::Gate, Role::Slave, Role::Query, Role::Store].into(),
            masters: Vec::new(),
            listen: config.node.listen,
            may_move: true,
            advertise: None,
        }
    }

    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// The node never closes this listener: a port that was free for a moment may be another process's.
    pub async fn bind(&self) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = match TcpListener::bind(self.listen).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && self.may_move => {
                TcpListener::bind((self.listen.ip(), 0)).await
            }
            bound => bound,
        }?;
        listener.local_addr().map(|address| (listener, address))
    }

    /// The address for other nodes.
    pub fn advertised(&self, listen: SocketAddr) -> String {
        self.advertise.clone().unwrap_or_else(|| listen.to_string())
    }

    pub fn profile(&self, config: &Config, boot: u64, listen: SocketAddr, http: SocketAddr) -> NodeProfile {
        NodeProfile {
            name: self.name.clone(),
            boot,
            roles: self.roles.clone(),
            listen: Some(self.advertised(listen)),
            http: Some(
                [if config.http.tls.is_some() { "https://" } else { "" }, &reachable(http, &self.advertised(listen))]
                    .concat(),
            ),
            host: holdfast_runtime::linux_process::host_name(),
            weight: config.node.weight,
        }
    }
}

/// If the node serves HTTP on all addresses of its machine, people reach it at the same host as other nodes do.
fn reachable(http: SocketAddr, advertised: &str) -> String {
    match advertised.rsplit_once(':') {
        Some((host, _)) if http.ip().is_unspecified() => format!("{host}:{}", http.port()),
        _ => http.to_string(),
    }
}
