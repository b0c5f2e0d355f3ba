//! Connects to a Redis server or cluster, and checks the server before it is used.
//!
//! Invariant: every connection to a single server has been checked. The nodes of a cluster change, and some may be down
//! while it is dialed, so they are checked when the tier is opened.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::cluster::ClusterClient;
use ::redis::cluster_async::ClusterConnection;
use ::redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use ::redis::io::tcp::TcpSettings;
use ::redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, RedisResult, TlsCertificates, Value, cmd,
};
use futures::future::select_ok;
use holdfast_model::cluster_id::ClusterId;
use holdfast_runtime::secret::SecretError;
use holdfast_runtime::sent_secrets::SentSecrets;
use redis::IntoConnectionInfo;
use thiserror::Error;
use tokio::time::timeout;

use super::check::{ServerInfo, ServerNeed};
use super::primaries::PrimaryProbe;
use super::settings::Settings;
use super::{reply, sentinel};
use crate::ownership::Ownership;

/// The key after the prefix that has the cluster's id.
pub const STAMP: &str = "cluster";
const WAY_OUT: &str =
    "give each cluster its own server or prefix; if the other cluster is gone, delete the keys with this prefix";

/// Why Redis cannot be used.
#[derive(Debug, Clone, Error)]
pub enum RedisError {
    #[error("{tier}: redis {key}: {reason}")]
    Setting { tier: &'static str, key: &'static str, reason: String },
    #[error("{tier}: cannot reach Redis at {address}: {reason}")]
    Unreachable { tier: &'static str, address: String, reason: String },
    #[error("{tier}: {reason}")]
    Unsuitable { tier: &'static str, reason: String },
}

impl RedisError {
    /// May the same attempt succeed later without a change of settings or servers?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

/// A connection to one server, or to all nodes of a cluster. Clones share it.
#[derive(Clone)]
pub enum RedisConnection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl RedisConnection {
    pub async fn query(&mut self, command: &Cmd) -> RedisResult<Value> {
        match self {
            Self::Server(connection) => command.query_async(connection).await,
            Self::Cluster(connection) => command.query_async(connection).await,
        }
    }

    /// The `INFO` of all primaries. Fails if the user may not run scripts.
    pub async fn servers(&mut self) -> RedisResult<Vec<ServerInfo>> {
        if let Err(error) = self.query(cmd("EVALSHA").arg("0".repeat(40)).arg(0)).await
            && error.code() == Some("NOPERM")
        {
            return Err(error);
        }
        match self {
            Self::Server(connection) => {
                let info: String = cmd("INFO").query_async(connection).await?;
                Ok(vec![ServerInfo::parse("", &info)])
            }
            Self::Cluster(connection) => {
                let primaries = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
                let answers = connection.route_command(cmd("INFO"), primaries).await?;
                let Value::Map(answers) = answers else { return Ok(Vec::new()) };
                let server = |(address, info)| {
                    let (address, info) = (reply::text(address).ok()?, reply::text(info).ok()?);
                    Some(ServerInfo::parse(&address, &info))
                };
                Ok(answers.into_iter().filter_map(server).collect())
            }
        }
    }
}

enum RedisClient {
    Server(Client),
    Cluster(ClusterClient),
    /// `access`: for the primary, without its address.
    Sentinels {
        name: String,
        sentinels: Vec<Client>,
        access: ConnectionInfo,
    },
}

/// Knows the servers' addresses and credentials.
pub struct RedisDialer {
    tier: &'static str,
    client: RedisClient,
    settings: Settings,
    requirements: ServerNeed,
    /// For messages; without credentials.
    address: String,
    /// A server that does not know a command repeats its arguments, also those of a login.
    passwords: SentSecrets,
    ownership: Arc<Ownership>,
    /// Of a cluster.
    seeds: Vec<ConnectionInfo>,
}

impl RedisDialer {
    /// Reads the password and the certificate authority, but does not connect. Relative paths start at `folder`.
    pub fn new(
        tier: &'static str,
        settings: &Settings,
        forbids_eviction: bool,
        folder: &Path,
    ) -> Result<Self, RedisError> {
        let invalid = |key, reason: String| RedisError::Setting { tier, key, reason };
        let mut nodes = Vec::with_capacity(settings.urls.len());
        for url in &settings.urls {
            nodes.push(connection_info(settings, url.reveal(), folder).map_err(|(key, reason)| invalid(key, reason))?);
        }
        let Some(first) = nodes.first() else {
            return Err(invalid("urls", "none is configured; give redis://HOST:PORT of a server".into()));
        };
        let address = nodes.iter().map(|node| node.addr().to_string()).collect::<Vec<_>>().join(", ");
        let authority = match &settings.authority {
            None => None,
            Some(file) => {
                let file = folder.join(file);
                let pem = std::fs::read(&file);
                let pem =
                    pem.map_err(|error| invalid("authority", format!("cannot read {}: {error}", file.display())))?;
                Some(TlsCertificates { client_tls: None, root_cert: Some(pem) })
            }
        };
        if authority.is_some() && !matches!(first.addr(), ConnectionAddr::TcpTls { .. }) {
            return Err(invalid(
                "authority",
                "it is only used with TLS, but the urls do not begin with rediss://".into(),
            ));
        }
        let in_urls: Vec<_> = settings.urls.iter().filter_map(|url| url.reveal().into_connection_info().ok()).collect();
        let passwords = SentSecrets::new(nodes.iter().chain(&in_urls).filter_map(|it| it.redis_settings().password()));
        let need = ServerNeed { forbids_eviction, cluster: nodes.len() > 1 && settings.sentinel.is_none() };
        let seeds = nodes.iter().filter(|_| need.cluster).filter_map(|it| server(it.clone(), authority.clone()).ok());
        let seeds = seeds.map(|client| client.get_connection_info().clone()).collect();
        let client = match settings.sentinel.clone() {
            Some(name) => sentinels(settings, authority).map(|sentinels| RedisClient::Sentinels {
                name,
                sentinels,
                access: first.clone(),
            }),
            None if need.cluster => cluster(settings, nodes, authority),
            None => server(first.clone(), authority).map(RedisClient::Server),
        };
        let client = client.map_err(|error| invalid("urls", error.to_string()))?;
        let ownership =
            Ownership::new(tier, format!("the prefix '{}' in Redis at {address}", settings.prefix), WAY_OUT);
        Ok(Self { tier, client, settings: settings.clone(), requirements: need, address, passwords, ownership, seeds })
    }

    /// `None`: it is no cluster.
    pub fn primary_probe(&self) -> Option<PrimaryProbe> {
        self.requirements.cluster.then(|| PrimaryProbe::new(self.seeds.clone()))
    }

    pub fn ownership(&self) -> &Arc<Ownership> {
        &self.ownership
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn deadline(&self) -> Duration {
        self.settings.deadline.duration()
    }

    pub fn requirements(&self) -> ServerNeed {
        self.requirements
    }

    pub fn unreachable(&self, reason: impl ToString) -> RedisError {
        RedisError::Unreachable {
            tier: self.tier,
            address: self.address.clone(),
            reason: self.passwords.hide(&reason.to_string()),
        }
    }

    /// Connects and checks the server.
    pub async fn dial(&self) -> Result<RedisConnection, RedisError> {
        // Nodes of a cluster that are down cost up to two attempts to connect.
        let limit = self.settings.connect_timeout.duration() * 4;
        let late = |_| self.unreachable(format!("no connection within {} ms", limit.as_millis()));
        timeout(limit, self.dial_now()).await.map_err(late)?
    }

    async fn dial_now(&self) -> Result<RedisConnection, RedisError> {
        match &self.client {
            RedisClient::Server(client) => self.dial_server(client).await,
            RedisClient::Cluster(client) => client
                .get_async_connection()
                .await
                .map(RedisConnection::Cluster)
                .map_err(|error| self.connect_error(&error)),
            RedisClient::Sentinels { name, sentinels, access } => {
                // All at once: one of them may have vanished with the primary.
                let attempts = sentinels.iter().map(|sentinel| Box::pin(self.dial_primary(sentinel, name, access)));
                select_ok(attempts).await.map(|(connection, _)| connection)
            }
        }
    }

    /// Each call has a deadline of its own.
    fn timeouts(&self) -> AsyncConnectionConfig {
        let connect_timeout = self.settings.connect_timeout.duration();
        AsyncConnectionConfig::new().set_connection_timeout(Some(connect_timeout)).set_response_timeout(None)
    }

    async fn dial_server(&self, client: &Client) -> Result<RedisConnection, RedisError> {
        let connected = client.get_multiplexed_async_connection_with_config(&self.timeouts()).await;
        let mut connection = RedisConnection::Server(connected.map_err(|error| self.connect_error(&error))?);
        let servers = connection.servers().await.map_err(|error| self.unreachable(error))?;
        self.check(&servers)?;
        self.check_stamp(&mut connection).await.map(|()| connection)
    }

    /// The address may lead to another server than before.
    async fn check_stamp(&self, connection: &mut RedisConnection) -> Result<(), RedisError> {
        if self.ownership.cluster().is_none() {
            return Ok(());
        }
        let found = connection.query(cmd("GET").arg(format!("{}:{STAMP}", self.settings.prefix))).await;
        let found = reply::text(found.map_err(|error| self.unreachable(error))?);
        self.ownership.note_stamp(found.ok().as_deref().and_then(ClusterId::parse));
        match self.ownership.is_foreign() {
            true => Err(RedisError::Unsuitable { tier: self.tier, reason: self.ownership.complaint_with_way_out() }),
            false => Ok(()),
        }
    }

    async fn dial_primary(
        &self,
        sentinel: &Client,
        name: &str,
        access: &ConnectionInfo,
    ) -> Result<RedisConnection, RedisError> {
        let found =
            sentinel::primary(sentinel, name, &self.timeouts()).await.map_err(|error| self.unreachable(error))?;
        let unknown =
            || self.unreachable(format!("no sentinel knows a primary '{name}'; SENTINEL MASTERS lists their names"));
        let client = Client::open(access.clone().set_addr(found.ok_or_else(unknown)?));
        self.dial_server(&client.map_err(|error| self.unreachable(error))?).await
    }

    fn connect_error(&self, error: &::redis::RedisError) -> RedisError {
        match error.to_string() {
            message if message.contains("cluster support disabled") => RedisError::Unsuitable {
                tier: self.tier,
                reason: format!(
                    "{} are not a cluster, but several urls mean a Redis Cluster: give one url, or set `sentinel` ({message})",
                    self.address
                ),
            },
            message => self.unreachable(message),
        }
    }

    pub fn check(&self, servers: &[ServerInfo]) -> Result<(), RedisError> {
        if self.settings.sentinel.is_some() && servers.iter().any(|server| !server.is_primary) {
            return Err(self.unreachable("a failover is under way"));
        }
        match servers.iter().find_map(|server| server.problem(self.requirements)) {
            Some(reason) => {
                Err(RedisError::Unsuitable { tier: self.tier, reason: format!("{} ({})", reason, self.address) })
            }
            None => Ok(()),
        }
    }
}

/// A server's address with our credentials.
fn connection_info(settings: &Settings, url: &str, folder: &Path) -> Result<ConnectionInfo, (&'static str, String)> {
    let info = url.into_connection_info().map_err(|error| ("urls", error.to_string()))?;
    let mut access = info.redis_settings().clone();
    if let Some(user) = &settings.user {
        access = access.set_username(user);
    }
    if let Some(password) = &settings.password {
        let password = password.reveal(folder).map_err(|error: SecretError| ("password", error.to_string()))?;
        access = access.set_password(password);
    }
    Ok(info.set_redis_settings(access).set_tcp_settings(TcpSettings::default().set_nodelay(true)))
}

fn server(node: ConnectionInfo, authority: Option<TlsCertificates>) -> RedisResult<Client> {
    match authority {
        None => Client::open(node),
        Some(authority) => Client::build_with_tls(node, authority),
    }
}

/// Only with the credentials in their urls. They have no databases.
fn sentinels(settings: &Settings, authority: Option<TlsCertificates>) -> RedisResult<Vec<Client>> {
    let sentinel = |info: ConnectionInfo| {
        let access = info.redis_settings().clone().set_db(0);
        server(info.set_redis_settings(access), authority.clone())
    };
    settings.urls.iter().map(|url| sentinel(url.reveal().into_connection_info()?)).collect()
}

fn cluster(
    settings: &Settings,
    nodes: Vec<ConnectionInfo>,
    authority: Option<TlsCertificates>,
) -> RedisResult<RedisClient> {
    let mut builder = ClusterClient::builder(nodes)
        .tcp_settings(TcpSettings::default().set_nodelay(true))
        .connection_timeout(settings.connect_timeout.duration())
        // Each call has its own deadline. This timeout must never expire first, because the client would then repeat
        // the call.
        .response_timeout(settings.long_deadline.duration() * 2)
        .overall_response_timeout(None)
        // Retries are for MOVED, ASK, TRYAGAIN and a node that has just gone; the call's deadline ends them.
        .retries(4)
        .min_retry_wait(20)
        .max_retry_wait(200);
    if let Some(authority) = authority {
        builder = builder.certs(authority);
    }
    builder.build().map(RedisClient::Cluster)
}
