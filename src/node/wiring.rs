//! Makes the parts of a node from its configuration: the HTTP socket, its identity for other nodes, the state of HTTP
//! handlers.
//!
//! Invariant: nothing is decided here. For a role that the node lacks, its routes answer which nodes have it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use actix_web::web::Data;
use holdfast_admin::control::lost_files_http::LostFilesState;
use holdfast_admin::status::view_builder::http_url;
use holdfast_config::Config;
use holdfast_gate::serve::gate_http::IngestState;
use holdfast_gate::serve::gates_service;
use holdfast_gate::serve::ingest_service::{self, IngestRouter};
use holdfast_gate::serve::push_mode_service::PushModes;
use holdfast_gate::serve::visibility_service::Visibility;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::{ConfiguredTables, NewDefinitions};
use holdfast_model::id::Epoch;
use holdfast_model::mode::{Mode, Modes, Tier};
use holdfast_model::task::{BootId, Role};
use holdfast_net::directory_lookup;
use holdfast_net::link::{Fingerprint, Identity, Peer};
use holdfast_net::peers::{DirectoryWatch, TaskRouter};
use holdfast_net::tcp::inbound_peers::LISTEN_PURPOSE;
use holdfast_net::wire::hello::SOURCE_NAMES;
use holdfast_query::read::differences::Differences;
use holdfast_query::serve::query_service::{self, QueryService};
use holdfast_rpc::state_service::ClusterStates;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::misdirected_http::Misdirected;
use tokio::net::TcpSocket;

use super::captures::{self, Captures};
use super::data_dir::DataDir;
use super::http::RoleRoutes;
use super::roles::Roles;
use super::tiers::Tiers;
use super::{NodeError, NodeIdentity};

/// Binds the HTTP address. Until the node listens on it, connections are refused at once, so clients can try another
/// node. No other process can bind it meanwhile.
pub fn bind(address: SocketAddr) -> Result<(TcpSocket, SocketAddr), NodeError> {
    let bind = |reuses: bool| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(reuses)?;
        socket.bind(address)?;
        // Linux lets sockets with this option share an address until one of them listens.
        socket.set_reuseaddr(false)?;
        let bound = socket.local_addr()?;
        Ok((socket, bound))
    };
    // A restarted node needs the option while connections of the last process are in TIME_WAIT. For a free port Linux would remember it.
    bind(false).or_else(|_: std::io::Error| bind(true)).map_err(|source| NodeError::Listen {
        address,
        source,
        option: "--http",
    })
}

pub fn identity(
    config: &Config,
    node: &NodeIdentity,
    boot: BootId,
    listen: SocketAddr,
    secrets: &Path,
) -> Result<Identity, NodeError> {
    let secret = config.cluster.secret.as_ref().map(|secret| secret.reveal(secrets)).transpose();
    let accepted = config.cluster.accepted_secret.as_ref().map(|secret| secret.reveal(secrets)).transpose();
    let accepted = accepted
        .map_err(|error| NodeError::Credential { key: "[cluster] accepted_secret", reason: error.to_string() })?;
    let mut agreed = config.cluster.agreed();
    // Nodes that use other services would neither find nor fence each other.
    agreed.extend(config.tiers.agreed());
    let sources = config.sources.iter().map(|source| source.name.as_str());
    agreed.push((SOURCE_NAMES.to_owned(), sources.collect::<Vec<_>>().join("; ")));
    Ok(Identity {
        cluster: config.cluster.name.clone(),
        secret: secret.map_err(NodeError::Secret)?.unwrap_or_default().into_bytes(),
        // Anybody could prove an empty one.
        accepted_secret: accepted.filter(|secret| !secret.is_empty()).map(String::into_bytes),
        shared_settings: Fingerprint::new(agreed),
        me: Peer {
            name: node.name.to_string(),
            roles: node.roles.iter().map(|role| role.name().to_owned()).collect(),
            addresses: vec![(LISTEN_PURPOSE.to_owned(), node.advertised(listen))],
            boot: boot.into(),
        },
    })
}

pub fn ingest(
    config: &Config,
    (tiers, roles): (&Tiers, &Roles),
    router: TaskRouter,
    (clock, metrics): (&Clock, &Metrics),
    is_gate: bool,
) -> RoleRoutes<IngestState> {
    if !is_gate {
        return RoleRoutes::No(Misdirected::rows(nodes_of(router.directories, Role::Gate)));
    }
    let states =
        ClusterStates { local: roles.states.clone(), router: router.clone(), deadline: config.query.state_deadline };
    let visibility = Visibility {
        owners: Arc::new(states),
        cache: tiers.cache.clone(),
        hot: tiers.hot.clone(),
        memory: config.query.local_max_age,
        uncached_memory: config.query.uncached_max_age,
    };
    let directories = router.directories.clone();
    let remote = ingest_service::RemoteGates { router, body_bytes: config.net.body.bytes() };
    let gates = IngestRouter::new(gates_service::lookup(&roles.local_gates), Some(remote), config.gate.publish_timeout);
    let settings = Arc::new(config.gate.clone());
    RoleRoutes::Yes(Data::new(IngestState::new(
        roles.definitions.for_rows.clone(),
        config.cluster.partitions,
        gates,
        settings,
        metrics.clone(),
        (visibility, PushModes { directories, clock: clock.clone() }),
    )))
}

pub fn captures(
    config: &Config,
    catalog: &Catalog,
    (secrets, folder): (&Path, &Path),
    tiers: &Tiers,
    (clock, metrics): (&Clock, &Metrics),
) -> Result<Captures, NodeError> {
    let (mq, cold, clock, metrics) = (tiers.mq.clone(), tiers.cold.clone(), clock.clone(), metrics.clone());
    let deps = captures::CaptureDeps { config, catalog, secrets, folder, mq, cold, clock, metrics };
    Captures::new(deps).map_err(|(name, source)| NodeError::Source { name, source })
}

pub fn query(
    config: &Config,
    (tiers, roles): (&Tiers, &Roles),
    (router, differences): (TaskRouter, Arc<Differences>),
    (clock, metrics): (&Clock, &Metrics),
) -> QueryService {
    let directories = router.directories.clone();
    let states = ClusterStates { local: roles.states.clone(), router, deadline: config.query.state_deadline };
    let mut settings = config.query.clone();
    if settings.client_expensive_in_flight == 0 {
        settings.client_expensive_in_flight = super::cores() / 2;
    }
    settings.pool = config.query_pool();
    QueryService::new(query_service::QueryDeps {
        catalog: roles.definitions.present.clone(),
        partitions: config.cluster.partitions,
        cache: tiers.cache.clone(),
        hot: tiers.hot.clone(),
        cold: tiers.cold.clone(),
        owners: Arc::new(states),
        clock: clock.clone(),
        metrics: metrics.clone(),
        table_since: {
            let directories = directories.clone();
            Arc::new(move |table| {
                let directory = directories.borrow();
                // Until the masters have said which metrics are new, any may be.
                let is_known = directory.version > 0;
                let since = directory.tables_since.get(&table).copied().unwrap_or(0);
                if is_known { ActorEpoch::new(since, 0).number() } else { Epoch::MAX }
            })
        },
        newest_epoch: {
            let definitions = roles.definitions.clone();
            Arc::new(move || definitions.newest_epoch())
        },
        modes: Arc::new(move || modes(&directories)),
        differences,
        settings,
    })
}

pub fn other_query_nodes(directories: DirectoryWatch) -> Misdirected {
    Misdirected::queries(nodes_of(directories, Role::Query))
}

pub fn lost_files(config: &Config, tiers: &Tiers, clock: &Clock) -> Data<LostFilesState> {
    Data::new(LostFilesState { cold: tiers.cold.clone(), partitions: config.cluster.partitions, clock: clock.clone() })
}

pub fn configured_tables(config: &Config, catalog: &Catalog) -> ConfiguredTables {
    let keyed = catalog.tables().iter().filter(|table| table.upsert_fingerprint.is_some());
    ConfiguredTables {
        fingerprint: catalog.fingerprint(),
        metric_tables: catalog.metric_tables().iter().map(|table| table.id).collect(),
        keyed_tables: keyed.map(|table| table.name.clone()).collect(),
        can_replace: config.tiers.has_cold(),
    }
}

/// For masters that have none yet, or none from this configuration file.
pub fn first_definitions(config: &Config, catalog: &Catalog, data: &DataDir) -> NewDefinitions {
    let (tables, text) = (configured_tables(config, catalog), data.definitions.to_json().into());
    NewDefinitions { tables, text, expect: None, file: Some(data.file) }
}

/// The HTTP addresses of the nodes with a role.
pub fn nodes_of(directories: DirectoryWatch, role: Role) -> Arc<dyn Fn() -> Vec<String> + Send + Sync> {
    Arc::new(move || {
        let directory = directories.borrow();
        let addresses = directory_lookup::not_lost(&directory, role).filter_map(|node| node.http.as_ref());
        addresses.map(|address| http_url(address)).collect()
    })
}

pub fn modes(directories: &DirectoryWatch) -> Modes {
    let directory = directories.borrow();
    let mode = |tier| directory.modes.iter().find(|(candidate, _)| *candidate == tier).map_or(Mode::Normal, |it| it.1);
    Modes {
        mq: mode(Tier::Mq),
        kv: mode(Tier::Kv),
        hot: mode(Tier::Hot),
        cache: mode(Tier::Cache),
        cold: mode(Tier::Cold),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn is_taken(address: SocketAddr) -> bool {
        bind(address).is_err() && TcpListener::bind(address).is_err()
    }

    #[test]
    fn nobody_else_gets_the_http_address_before_the_node_listens() {
        let (_socket, address) = bind(([127, 0, 0, 1], 0).into()).unwrap();
        assert!(is_taken(address));
    }

    #[test]
    fn a_restarted_node_gets_the_http_address_for_itself_while_old_connections_linger() {
        let earlier = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = earlier.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        // The side that closes first stays in TIME_WAIT.
        drop((earlier.accept().unwrap(), client, earlier));
        let _socket = bind(address).unwrap();
        assert!(is_taken(address));
    }
}
