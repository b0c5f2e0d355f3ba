//! How far the erasure of a deleted partition key is: the response of `GET /api/v1/deleted-keys/{key}`.
//!
//! Invariant: `done` is true only if every node that may have something of the key says that it has nothing.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The erasure of one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureView {
    pub key: String,
    /// An operator has deleted it.
    pub deleted: bool,
    /// No file of holdfast has its rows or results any more.
    pub done: bool,
    /// RFC 3339, UTC: the deadline, provided that the whole cluster is available. Null if the erasure is done.
    pub deadline: Option<String>,
    /// The deadline has passed.
    pub overdue: bool,
    /// Places that still hold data of the key, or could not be checked.
    pub remaining: Vec<KeyPlace>,
    /// Places that may hold data of the key, and that holdfast cannot erase.
    pub out_of_reach: Vec<KeyPlace>,
}

/// A place that may hold data of a deleted key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct KeyPlace {
    pub place: String,
    pub reason: String,
}

impl KeyPlace {
    pub fn new(place: impl ToString, reason: impl ToString) -> Self {
        Self { place: place.to_string(), reason: reason.to_string() }
    }
}
