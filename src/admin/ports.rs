//! What the handlers need from the node: the cluster's state, and a way to the active master.
//!
//! Invariant: handlers know neither actors nor connections; `node` passes implementations in.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_model::definition_set::{DefinitionSet, DescribedChange, NewDefinitions};
use holdfast_net::control::{MasterReply, MasterRequest};

use crate::control::erasure_view::ErasureView;
use crate::status::view::ClusterView;

/// Builds the current document.
pub type ViewSource = Arc<dyn Fn() -> BoxFuture<'static, ClusterView> + Send + Sync>;

/// Finds out how far the erasure of a key is.
pub type ErasureSource = Arc<dyn Fn(String) -> BoxFuture<'static, ErasureView> + Send + Sync>;

/// The tables and metrics that are counted now.
#[derive(Debug, Clone)]
pub struct DefinitionsInForce {
    /// Grows with each change; zero: the masters have not said it yet.
    pub version: u64,
    pub definitions: DefinitionSet,
    /// Do all slaves have them?
    pub is_everywhere: bool,
}

/// Why definitions cannot be put in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DefinitionError {
    /// No master has said what is in force.
    Unknown,
    Invalid(String),
    /// Data that is there allows no such change.
    Refused(String),
}

/// What a check has found: the changes, and what the masters need to make them.
pub type CheckedDefinitions = Result<(Vec<DescribedChange>, NewDefinitions), DefinitionError>;

/// Knows what is counted, and checks what operators want to be counted.
pub trait DefinitionControl: Send + Sync {
    fn in_force(&self) -> DefinitionsInForce;
    fn check(&self, wanted: DefinitionSet) -> BoxFuture<'_, CheckedDefinitions>;
}

/// Sends operators' requests to the active master, in this process or another.
pub trait MasterControl: Send + Sync {
    fn ask(&self, request: MasterRequest) -> BoxFuture<'static, MasterReply>;
}
