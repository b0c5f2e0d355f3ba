//! What the connections of one node share: their limits, and the list by which one stops another's query.
//!
//! Invariant: a client sees and stops only connections whose queries it may see.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use arrow::array::RecordBatch;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

use super::error::{ClientError, ErrorCode};
use super::login::Passwords;
use super::session::TranslationCache;
use super::settings::MysqlLimits;
use super::show::{ints, listing, texts};
use crate::admission::ClientId;
use crate::precomputed::precomputation_service::Precomputation;
use crate::serve::client_bytes_service::ClientBytes;
use crate::serve::query_service::QueryService;

/// Of a statement in `show processlist`.
const SHOWN_CHARACTERS: usize = 200;

pub struct MysqlServerDeps {
    pub service: Arc<QueryService>,
    pub precomputation: Arc<Precomputation>,
    pub passwords: Arc<dyn Passwords>,
    pub tls: Option<TlsAcceptor>,
    pub limits: MysqlLimits,
    /// Random: behind a load balancer, a `kill` may reach another node, and must find nothing there.
    pub first_id: u32,
}

pub struct MysqlFrontend {
    pub(super) deps: MysqlServerDeps,
    pub(super) translations: TranslationCache,
    /// For prepared ones. They stay for hours, so they share no pool with requests or answers.
    pub(super) statements: ClientBytes,
    connections: Mutex<BTreeMap<u32, Arc<ConnectionEntry>>>,
    next_id: AtomicU32,
}

pub(super) struct ConnectionEntry {
    pub id: u32,
    pub peer: SocketAddr,
    opened: Instant,
    caller: OnceLock<Arc<Caller>>,
    /// The query that is being answered.
    pub running: Mutex<Option<Arc<str>>>,
    pub interrupted: Notify,
    pub killed: Notify,
}

/// A connection's place in the list, until it is dropped.
pub(super) struct ListedConnection<'a> {
    pub server: &'a MysqlFrontend,
    pub entry: Arc<ConnectionEntry>,
}

impl Drop for ListedConnection<'_> {
    fn drop(&mut self) {
        lock(&self.server.connections).remove(&self.entry.id);
    }
}

impl ConnectionEntry {
    pub fn tenant(&self) -> Option<u64> {
        self.caller.get()?.tenant
    }

    pub fn client(&self) -> ClientId {
        self.tenant().map_or_else(|| ClientId::of_address(self.peer.ip()), ClientId)
    }

    fn is_seen_by(&self, caller: &Caller) -> bool {
        self.caller.get().is_some_and(|own| caller.sees_queries_of(own))
    }

    fn statement(&self) -> String {
        lock(&self.running).iter().flat_map(|text| text.chars()).take(SHOWN_CHARACTERS).collect()
    }
}

impl MysqlFrontend {
    pub fn new(deps: MysqlServerDeps) -> Self {
        let translations = TranslationCache::new(deps.limits.translation_memory.bytes());
        let statements = ClientBytes::new(deps.service.settings().unread_memory.bytes() / 2);
        Self { translations, statements, connections: Mutex::default(), next_id: deps.first_id.into(), deps }
    }

    pub fn is_answering(&self) -> bool {
        lock(&self.connections).values().any(|entry| lock(&entry.running).is_some())
    }

    pub(super) fn add(&self, peer: SocketAddr) -> Result<ListedConnection<'_>, ClientError> {
        let (mut all, most) = (lock(&self.connections), self.deps.limits.connections);
        if all.len() >= most {
            // Nobody knows whose such connections are, so one client could fill the port with them.
            let waiting = all.values().filter(|other| other.caller.get().is_none());
            let Some(oldest) = waiting.min_by_key(|other| other.opened).cloned() else {
                return Err(ErrorCode::TooManyConnections
                    .because(format!("the node has {most} connections ([mysql.limits] connections)")));
            };
            all.remove(&oldest.id);
            oldest.killed.notify_one();
        }
        // Some drivers read it with a sign.
        let mut ids = std::iter::repeat_with(|| self.next_id.fetch_add(1, Ordering::Relaxed) % (1 << 31));
        let id = ids.find(|id| *id != 0 && !all.contains_key(id)).expect("the numbers do not end");
        let (caller, running, interrupted, killed) = Default::default();
        let entry = Arc::new(ConnectionEntry { id, peer, opened: instant(), caller, running, interrupted, killed });
        all.insert(id, entry.clone());
        Ok(ListedConnection { server: self, entry })
    }

    pub(super) fn admit(&self, entry: &ConnectionEntry, caller: Arc<Caller>) -> Result<(), ClientError> {
        let (all, most) = (lock(&self.connections), self.deps.limits.client_connections);
        let own = all.values().filter_map(|other| other.caller.get()).filter(|other| other.tenant == caller.tenant);
        if caller.tenant.is_some() && own.count() >= most {
            return Err(ErrorCode::TooManyConnections
                .because(format!("the token has {most} connections ([mysql.limits] client_connections)")));
        }
        entry.caller.get_or_init(|| caller);
        Ok(())
    }

    pub(super) fn kill(&self, id: u32, ends_connection: bool, caller: &Caller) -> Result<(), ClientError> {
        match lock(&self.connections).get(&id).filter(|entry| entry.is_seen_by(caller)) {
            Some(entry) if ends_connection => entry.killed.notify_one(),
            // Not remembered: it must not hit the next query.
            Some(entry) => entry.interrupted.notify_waiters(),
            None => {
                return Err(ErrorCode::UnknownConnection.because(format!("you have no connection {id} to this node")));
            }
        }
        Ok(())
    }

    pub(super) fn list(&self, caller: &Caller) -> RecordBatch {
        let seen: Vec<_> = lock(&self.connections).values().filter(|entry| entry.is_seen_by(caller)).cloned().collect();
        let statements: Vec<String> = seen.iter().map(|entry| entry.statement()).collect();
        listing([
            ("Id", ints(seen.iter().map(|entry| entry.id.into()))),
            ("User", texts(seen.iter().filter_map(|entry| entry.caller.get()).map(|caller| &caller.name))),
            ("Host", texts(seen.iter().map(|entry| entry.peer.to_string()))),
            ("Command", texts(statements.iter().map(|text| if text.is_empty() { "Sleep" } else { "Query" }))),
            ("Info", texts(&statements)),
        ])
    }
}
