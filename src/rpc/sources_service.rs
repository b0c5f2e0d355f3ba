//! Calls to the node that captures a source: the state of its tables, orders about them, and checks of new definitions.
//!
//! Invariant: every call ends by its deadline. An order is only noted; the tables' state tells what became of it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_model::task::Task;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_runtime::present_catalog::PresentCatalog;
use serde::{Deserialize, Serialize};

use super::source_table::SourceTableState;

const DEADLINE: Duration = Duration::from_secs(3);
/// A check talks to the database.
const CHECK_DEADLINE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceCall {
    State,
    /// Of one `[[table]]`, or of all.
    Verify(Option<String>),
    Reread(Option<String>),
    /// Can the tables of this `DefinitionSet` (JSON) be captured?
    Check(String),
    /// Take over the source's other keys from the node's configuration file.
    Reload,
    /// Only the tables that come from a replica whose lag cannot be read. Nodes know it from cluster version 6 on.
    HiddenLag,
}

/// Why a call was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceCallError {
    /// It may work later.
    Unavailable(String),
    Refused(String),
}

pub type SourceReply = Result<SourceTableStates, SourceCallError>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceTableStates(pub Vec<SourceTableState>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct AddressedCall {
    source: Arc<str>,
    call: SourceCall,
}

impl PlainMessage for AddressedCall {}

impl PlainMessage for SourceTableStates {}

struct SourceRpc;

impl Rpc for SourceRpc {
    const SERVICE: u16 = service::SOURCES;
    type Request = AddressedCall;
    type Reply = SourceReply;
}

/// The captures in this process.
pub type LocalSources = Arc<dyn Fn(Arc<str>, SourceCall) -> BoxFuture<'static, SourceReply> + Send + Sync>;

/// The captures of all sources.
#[derive(Clone)]
pub struct ClusterSources {
    pub catalog: PresentCatalog,
    /// `None`: this node has not the role.
    pub local: Option<LocalSources>,
    pub router: TaskRouter,
}

impl ClusterSources {
    pub fn names(&self) -> Vec<Arc<str>> {
        self.catalog.now().source_names().to_vec()
    }

    /// The present names of the source's tables, if it reads a replica whose lag is hidden. `None`: that is not known now.
    pub async fn tables_with_hidden_lag(&self, source: &str) -> Option<Vec<String>> {
        let version = self.router.directories.borrow().cluster_version;
        if !version.has_sections() {
            return None;
        }
        let states = self.call(source, SourceCall::HiddenLag).await.ok()?;
        Some(states.0.into_iter().map(|state| state.table).collect())
    }

    pub async fn call(&self, source: &str, call: SourceCall) -> SourceReply {
        let Some(source) = self.names().into_iter().find(|name| **name == *source) else {
            return Err(SourceCallError::Refused(format!("there is no source '{source}'")));
        };
        let deadline = if matches!(call, SourceCall::Check(_)) { CHECK_DEADLINE } else { DEADLINE };
        let request = AddressedCall { source: source.clone(), call: call.clone() };
        let local = async {
            match &self.local {
                Some(local) => local(source.clone(), call).await,
                None => Err(SourceCallError::Unavailable(format!("it is not known yet which node captures {source}"))),
            }
        };
        let task = Task::Capture(source.clone());
        let reply = self.router.call_owner::<SourceRpc>(&task, || request, local, deadline).await;
        reply.map_err(|error| SourceCallError::Unavailable(error.to_string()))?
    }
}

/// Answers other nodes.
pub fn handler(local: LocalSources) -> Arc<dyn Handler> {
    rpc::serve::<SourceRpc>(move |AddressedCall { source, call }| local(source, call))
}
