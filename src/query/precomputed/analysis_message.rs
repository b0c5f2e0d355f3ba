//! What query nodes ask of the node that analyses queries. Pure.
//!
//! Invariant: every request may be repeated.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::codec;
use holdfast_model::id::Key;
use holdfast_model::task::NodeName;
use holdfast_net::envelope::PlainMessage;
use holdfast_rpc::caller::Caller;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cold_log::QueryUses;

/// Reaches the task's owner, wherever it is. An error says why not.
pub type AskAnalysis = Arc<dyn Fn(AnalysisRequest) -> BoxFuture<'static, Result<AnalysisReply, String>> + Send + Sync>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum AnalysisRequest {
    /// The segments of a node's log that follow the number `after`. An owner that lacks that one takes none.
    Log {
        node: NodeName,
        after: u64,
        segments: Vec<NumberedSegment>,
    },
    List {
        caller: Arc<Caller>,
        top: usize,
    },
    Pin {
        id: u64,
        is_pinned: bool,
    },
    Drop {
        id: u64,
    },
    /// Done once neither the list nor the cache tier has anything of these deleted keys.
    Erase(Vec<Key>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NumberedSegment(pub u64, #[serde(with = "codec::byte_string")] pub Bytes);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum AnalysisReply {
    /// The node's last segment that the owner has, and the last one that is in a saved list.
    Logged {
        merged: u64,
        saved: u64,
    },
    Listed(PrecomputedList),
    Done,
    /// It is in force, and will be saved later, for this reason.
    NotSavedYet(String),
    NoSuchQuery,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PrecomputedList {
    /// Also those that are not listed.
    pub count: usize,
    pub queries: Vec<ListedQuery>,
    /// For operators: yesterday and today, and the bytes of all answers.
    pub totals: Option<([Survival; 2], usize)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedQuery {
    pub id: u64,
    pub sql: String,
    pub caller: String,
    pub keys: Option<String>,
    pub uses: QueryUses,
    pub as_of_ms: Option<i64>,
    pub took_us: u64,
    pub is_pinned: bool,
}

/// The queries of one day that needed the cold tier.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Survival {
    pub queries: u64,
    /// Those that had a precomputed answer when they ran, and so would have survived an outage.
    pub precomputed: u64,
}

impl PlainMessage for AnalysisRequest {}

impl PlainMessage for AnalysisReply {}
