//! The numbers of the services that nodes offer each other, and the dispatcher that finds their handlers.
//!
//! Invariant: a number never changes its meaning; a request to a service that this node lacks is refused, not ignored.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::link::{CallRefusal, Handler, Link, Peer, StreamReader, StreamWriter};

/// Raft messages between masters.
pub const RAFT: u16 = 1;
/// Nodes to masters: `control::FromNode` as messages, `control::MasterRequest` as calls.
pub const CONTROL: u16 = 2;
/// A store node serves its embedded tiers.
pub const STORE: u16 = 3;
/// Gates push appended chunks to the partition's owner, and report that they have caught up with mq.
pub const PUSH: u16 = 4;
/// Rows that arrived over HTTP at a gate that does not own their partition.
pub const INGEST: u16 = 5;
/// Batches from a capture to the gate of their partition, while mq refuses them.
pub const DIRECT_APPEND: u16 = 7;
/// Masters to nodes: `control::FromMaster` as messages. A number apart from `CONTROL`, because one process may be both.
pub const NODE: u16 = 6;
/// A slave's in-memory stand-in for kv during a bypass. Requests are the same as for `STORE`.
pub const STAND_IN: u16 = 8;

/// Queries read the in-memory state of a partition's owner.
pub const OWNER_READS: u16 = 9;

/// Queries that read cold ask a partition's owner for what cold lacks.
pub const CHANGES_SINCE_COLD: u16 = 10;

/// Queries over rows ask a partition's owner where they are.
pub const ARCHIVE: u16 = 11;

/// The same three, as of an earlier commit.
pub const OWNER_READS_AT: u16 = 70;
pub const CHANGES_SINCE_COLD_AT: u16 = 71;
pub const ARCHIVE_AT: u16 = 72;

/// Subscriptions ask a partition's owner which partition keys have changed.
pub const CHANGED_KEYS: u16 = 12;

/// Queries ask a partition's owner for its copies of cold's files.
pub const COLD_COPIES: u16 = 13;

/// A query node asks a partition's owner for a merchant's dashboard.
pub const DASHBOARDS: u16 = 14;

/// A document asks a partition's owner for one moment of all that it reads.
pub const OWNER_MOMENT: u16 = 15;

/// A backup asks a partition's owner for a copy of its state.
pub const COPY_STATE: u16 = 20;

/// A standby asks a partition's owner when it saved its last snapshot.
pub const LAST_SNAPSHOT: u16 = 21;
/// A standby asks the partition's owner where its rows are.
pub const FOLLOW_ROWS: u16 = 23;
/// Query nodes ask a standby for that, while no owner answers.
pub const LAST_ROWS: u16 = 24;
/// A gate asks a partition's owner how far it may trim mq.
pub const LIMIT_TRIM: u16 = 22;

/// Nodes ask a partition's owner how many deleted keys it has erased.
pub const ERASED_BY_OWNER: u16 = 30;

/// Nodes ask each other what they still have of deleted keys.
pub const ERASURE: u16 = 31;

/// Query nodes send their log to the owner of the analysis, and ask it what is precomputed.
pub const ANALYSIS: u16 = 40;

/// Query nodes exchange the states of alerts.
pub const ALERTS: u16 = 41;

/// Gates ask a partition's owner what became of the rows of requests.
pub const RECEIPTS: u16 = 50;

/// Captures ask partitions' owners what they have counted of a table.
pub const COUNTED: u16 = 51;

/// Any node asks the capture of a source about its tables.
pub const SOURCES: u16 = 52;

/// Query nodes ask the capture of a source how many rows it leaves out for lack of an owner.
pub const ROWS_WITHOUT_OWNER: u16 = 58;

/// A node that cannot reach a source asks the other captures to try it.
pub const PROBE_SOURCE: u16 = 59;

/// A node that starts asks older ones which services they use.
pub const SERVICE_IDS: u16 = 60;
/// The same, with the id of Kafka's topic.
pub const SEEN_SERVICES: u16 = 61;

/// A maintained view's task asks a partition's owner how its tables have changed.
pub const LISTINGS: u16 = 80;

/// Finds the link to the node that serves something now; `None` while that node is unknown.
pub type FindLink = Arc<dyn Fn() -> Option<Arc<dyn Link>> + Send + Sync>;

/// Dispatches peers' requests to their handlers. Created before the handlers, because connections need a dispatcher
/// first.
#[derive(Default)]
pub struct Services {
    services: OnceLock<BTreeMap<u16, Arc<dyn Handler>>>,
}

impl Services {
    /// To be called once, before this node listens or dials.
    pub fn set(&self, services: BTreeMap<u16, Arc<dyn Handler>>) {
        assert!(self.services.set(services).is_ok(), "a node's services must be set only once");
    }

    fn find(&self, service: u16) -> Option<&Arc<dyn Handler>> {
        self.services.get()?.get(&service)
    }
}

impl Handler for Services {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        match self.find(service) {
            Some(handler) => handler.call(peer, service, body),
            None => Box::pin(std::future::ready(Err(CallRefusal::no_such_service(service)))),
        }
    }

    fn receive<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, ()> {
        match self.find(service) {
            Some(handler) => handler.receive(peer, service, body),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        match self.find(service) {
            Some(handler) => handler.stream(peer, service, writer, reader),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn connected(&self, link: Arc<dyn Link>) {
        for handler in self.services.get().into_iter().flat_map(BTreeMap::values) {
            handler.connected(link.clone());
        }
    }
}
