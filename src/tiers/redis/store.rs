//! Runs scripts and commands on the keys of one partition in Redis, each with a deadline.
//!
//! Invariant: the keys of a partition share its number as hash tag, so that they are in one slot of a cluster and a
//! script can change them atomically. Any failure on the way is `Unavailable`: the outcome is unknown, and only the tip
//! can tell. A call that was never sent because too many others were in progress is `Busy`.
//!
//! | key | value |
//! |---|---|
//! | `PREFIX:shape` | the format and number of partitions; a cluster with another number is refused |
//! | `PREFIX:id` | a random number, by which nodes see that they use the same keys |
//! | `PREFIX:cluster` | the stamp: the id of the cluster that has these keys |
//! | `PREFIX:{partition}:…` | the tier's keys |

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::redis::{Cmd, ErrorKind, Script, ServerErrorKind, Value, cmd};
use bytes::Bytes;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

pub use super::check::ServerInfo;
use super::connection::{PendingReply, ReconnectingConnection};
pub use super::dialer::RedisError;
use super::dialer::{RedisConnection, RedisDialer, STAMP};
use super::primaries::PrimaryProbe;
pub use super::settings::{RedisUrl, Settings};
use crate::ownership::Ownership;
use crate::replicas::Replicas;
use crate::{TierError, TierUsage};

/// Calls that transfer more bytes get the long deadline.
const LONG_BYTES: usize = 4 << 20;

/// A tier's access to Redis.
pub struct RedisStore {
    tier: &'static str,
    settings: Settings,
    dialer: Arc<RedisDialer>,
    connections: Vec<Arc<ReconnectingConnection>>,
    call_permits: Semaphore,
    long_permits: Semaphore,
}

/// A Lua script, which a server runs atomically.
pub struct LuaScript {
    code: &'static str,
    hash: String,
}

impl LuaScript {
    pub fn new(code: &'static str) -> Self {
        Self { code, hash: Script::new(code).get_hash().to_owned() }
    }
}

/// A script with its keys and arguments.
pub struct ScriptCall<'a> {
    pub script: &'a LuaScript,
    pub keys: Vec<String>,
    pub args: Vec<Bytes>,
}

/// Why a call failed.
enum Failure {
    /// The script is not in the server's cache.
    NoScript,
    /// The call was not sent: others used up its time.
    NotSent,
    /// The server has reached its `maxmemory`, and its policy forbids evictions.
    OutOfMemory,
    Other(String),
}

impl RedisStore {
    /// Does not connect yet. Connections run on the current runtime. `forbids_eviction`: the servers must not evict anything.
    pub fn new(
        tier: &'static str,
        settings: &Settings,
        forbids_eviction: bool,
        folder: &Path,
    ) -> Result<Self, RedisError> {
        if settings.prefix.is_empty() || settings.prefix.contains(['{', '}', ' ']) {
            let reason = format!("{:?} must be a name without braces and spaces", settings.prefix);
            return Err(RedisError::Setting { tier, key: "prefix", reason });
        }
        let dialer = Arc::new(RedisDialer::new(tier, settings, forbids_eviction, folder)?);
        let reconnecting = |_| ReconnectingConnection::new(dialer.clone(), Handle::current(), settings.reconnect);
        let connections = (0..settings.connections.max(1)).map(reconnecting).collect();
        let permits = |most: usize| Semaphore::new(most.clamp(1, Semaphore::MAX_PERMITS));
        let (calls, long) = (permits(settings.calls_at_once), permits(settings.long_at_once));
        Ok(Self { tier, settings: settings.clone(), dialer, connections, call_permits: calls, long_permits: long })
    }

    /// Checks the servers and that the stored keys have the same number of partitions. Returns recommendations.
    pub async fn check(&self, partitions: u16) -> Result<Vec<String>, RedisError> {
        let servers = self.servers().await?;
        self.dialer.check(&servers)?;
        let shape = format!("format 1, {partitions} partitions");
        let found = self.get_or_set("shape", &shape).await?;
        if !found.is_empty() && found != shape {
            let (prefix, address) = (&self.settings.prefix, self.dialer.address());
            let reason = format!(
                "the keys {prefix}:* in Redis at {address} belong to another cluster ({found}; this one: {shape}): give \
                 this one another prefix"
            );
            return Err(RedisError::Unsuitable { tier: self.tier, reason });
        }
        Ok(servers.iter().flat_map(|server| server.recommendations(self.dialer.requirements())).collect())
    }

    pub fn ownership(&self) -> &Arc<Ownership> {
        self.dialer.ownership()
    }

    /// `None`: it is no cluster.
    pub fn primary_probe(&self) -> Option<PrimaryProbe> {
        self.dialer.primary_probe()
    }

    /// Reads the stamp. If there is none, and the cluster is known, it is made.
    pub async fn stamp(&self) -> Result<(), RedisError> {
        let found = self.get(STAMP).await?;
        self.ownership().note_stamp(ClusterId::parse(&found));
        if let Some(cluster) = self.ownership().cluster().filter(|_| found.is_empty()) {
            let found = self.get_or_set(STAMP, &cluster.to_string()).await?;
            self.ownership().note_stamp(ClusterId::parse(&found));
        }
        Ok(())
    }

    /// A key of the whole tier. Empty: it is missing.
    pub async fn get(&self, name: &str) -> Result<String, RedisError> {
        self.query_layout(cmd("GET").arg(format!("{}:{name}", self.settings.prefix))).await
    }

    /// A key of the whole tier, which becomes `new` if it is missing. Empty: it was removed meanwhile.
    pub(crate) async fn get_or_set(&self, name: &str, new: &str) -> Result<String, RedisError> {
        let key = format!("{}:{name}", self.settings.prefix);
        let found = self.query_layout(cmd("GET").arg(&key)).await?;
        if !found.is_empty() {
            return Ok(found);
        }
        self.query_layout(cmd("SET").arg(&key).arg(new).arg("NX")).await?;
        self.query_layout(cmd("GET").arg(&key)).await
    }

    async fn query_layout(&self, command: &Cmd) -> Result<String, RedisError> {
        match self.run(&self.connections[0], command, self.settings.deadline.duration()).await {
            Ok(value) => super::reply::text(value).map_err(|error| self.dialer.unreachable(error)),
            Err(failure) => Err(self.dialer.unreachable(failure.reason())),
        }
    }

    /// The `INFO` of all primaries, for status and `doctor`.
    pub async fn servers(&self) -> Result<Vec<ServerInfo>, RedisError> {
        let deadline = self.settings.deadline.duration();
        let call = async {
            let (number, mut connection) = self.connections[0].connection().await?;
            PendingReply::new(&self.connections[0], number).wait(connection.servers()).await.map_err(|error| {
                // The next caller connects again.
                self.connections[0].discard(number);
                self.dialer.unreachable(error)
            })
        };
        timeout(deadline, call).await.map_err(|_| self.dialer.unreachable(timeout_reason(deadline)))?
    }

    /// Of the primary that has the fewest.
    pub async fn replicas(&self) -> Replicas {
        let Ok(servers) = self.servers().await else { return Replicas::Unknown };
        let fewest = servers.iter().map(|server| server.replicas).min().flatten();
        fewest.map_or(Replicas::Hidden("its INFO has no section on replication; ask its provider"), Replicas::Spare)
    }

    /// Is memory short? In a cluster: on any primary, since its partitions fill all of them alike. Asked here because some services
    /// refuse `INFO` in scripts.
    pub async fn is_short(&self) -> Result<bool, TierError> {
        let servers = self.servers().await.map_err(|error| self.unavailable(error))?;
        Ok(servers.iter().any(ServerInfo::is_short))
    }

    /// The memory used by all primaries, including data that is not ours.
    pub async fn usage(&self) -> Result<TierUsage, TierError> {
        let servers = self.servers().await.map_err(|error| self.unavailable(error))?;
        Ok(TierUsage { disk_bytes: 0, memory_bytes: servers.iter().map(|server| server.used_bytes).sum() })
    }

    pub fn long_deadline(&self) -> Duration {
        self.settings.long_deadline.duration()
    }

    /// A permit for a long operation; await it within a deadline.
    pub async fn long_permit(&self) -> Result<SemaphorePermit<'_>, TierError> {
        self.long_permits.acquire().await.map_err(|error| self.unavailable(error))
    }

    pub fn key(&self, partition: PartitionId, name: &str) -> String {
        format!("{}:{{{partition}}}:{name}", self.settings.prefix)
    }

    pub fn unavailable(&self, reason: impl ToString) -> TierError {
        TierError::Unavailable { tier: self.tier, reason: reason.to_string() }
    }

    pub fn busy(&self, reason: impl ToString) -> TierError {
        TierError::Busy { tier: self.tier, reason: reason.to_string() }
    }

    fn tier_error(&self, failure: Failure) -> TierError {
        match failure {
            Failure::NotSent => self.busy(failure.reason()),
            Failure::OutOfMemory => TierError::Full { tier: self.tier, reason: failure.reason() },
            failure => self.unavailable(failure.reason()),
        }
    }

    pub fn damaged(&self, partition: PartitionId, what: &str, source: CodecError) -> TierError {
        TierError::Damaged { tier: self.tier, place: format!("partition {partition} {what}"), source }
    }

    /// Runs a script. Redis runs it atomically or, if its first write is refused, not at all.
    pub async fn eval(&self, partition: PartitionId, call: ScriptCall<'_>) -> Result<Value, TierError> {
        let bytes: usize = call.args.iter().map(Bytes::len).sum();
        let by_hash = call.command("EVALSHA", &call.script.hash);
        match self.call(partition, &by_hash, bytes).await {
            // Happens after a restart, and on a replica that has become primary.
            Err(Failure::NoScript) => {
                let whole = call.command("EVAL", call.script.code);
                drop(by_hash);
                self.call(partition, &whole, bytes).await
            }
            done => done,
        }
        .map_err(|failure| self.tier_error(failure))
    }

    /// Runs a command. `bytes`: the expected size of request or reply, which decides the deadline.
    pub async fn command(&self, partition: PartitionId, command: &Cmd, bytes: usize) -> Result<Value, TierError> {
        self.call(partition, command, bytes).await.map_err(|failure| self.tier_error(failure))
    }

    async fn call(&self, partition: PartitionId, command: &Cmd, bytes: usize) -> Result<Value, Failure> {
        let reconnecting = &self.connections[usize::from(partition.0) % self.connections.len()];
        let deadline = if bytes > LONG_BYTES { self.settings.long_deadline } else { self.settings.deadline };
        self.run(reconnecting, command, deadline.duration()).await
    }

    async fn run(
        &self,
        reconnecting: &Arc<ReconnectingConnection>,
        command: &Cmd,
        deadline: Duration,
    ) -> Result<Value, Failure> {
        let mut is_admitted = false;
        let call = async {
            let _permit = self.call_permits.acquire().await.map_err(|error| Failure::Other(error.to_string()))?;
            is_admitted = true;
            let connected = reconnecting.connection().await;
            let (number, mut connection) = connected.map_err(|error| Failure::Other(error.to_string()))?;
            let reply = PendingReply::new(reconnecting, number).wait(connection.query(command)).await;
            reply.map_err(|error| match error.kind() {
                ErrorKind::Server(ServerErrorKind::NoScript) => Failure::NoScript,
                _ if error.code() == Some("OOM") => Failure::OutOfMemory,
                kind => {
                    // The server has become a replica: its address may belong to another server by now.
                    let is_replica = kind == ErrorKind::Server(ServerErrorKind::ReadOnly);
                    let is_gone = is_replica || error.is_io_error() || error.is_unrecoverable_error();
                    match connection {
                        RedisConnection::Server(_) if is_gone => reconnecting.discard(number),
                        // Only one node of the cluster is affected.
                        RedisConnection::Cluster(_) if is_gone => reconnecting.report_failure(number),
                        _ => {}
                    }
                    Failure::Other(error.to_string())
                }
            })
        };
        let done = timeout(deadline, call).await;
        done.unwrap_or_else(|_| {
            Err(if is_admitted { Failure::Other(timeout_reason(deadline)) } else { Failure::NotSent })
        })
    }
}

fn timeout_reason(deadline: Duration) -> String {
    format!("Redis did not answer within {} ms; the outcome is unknown", deadline.as_millis())
}

impl Failure {
    fn reason(self) -> String {
        match self {
            Self::NoScript => "Redis does not keep scripts in its cache".into(),
            Self::NotSent => {
                "too many concurrent calls: this one was not sent before its deadline (calls_at_once)".into()
            }
            Self::OutOfMemory => "Redis has reached its maxmemory; raise it if this lasts".into(),
            Self::Other(reason) => reason,
        }
    }
}

impl ScriptCall<'_> {
    fn command(&self, name: &str, script: &str) -> Cmd {
        let sizes = self.keys.iter().map(String::len).chain(self.args.iter().map(Bytes::len));
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        let mut command = Cmd::with_capacity(count + 3, bytes + script.len() + 64);
        command.arg(name).arg(script).arg(self.keys.len());
        for key in &self.keys {
            command.arg(key);
        }
        for arg in &self.args {
            command.arg(&arg[..]);
        }
        command
    }
}
