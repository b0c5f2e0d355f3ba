//! The answers to requests that bring rows, or ask about them.
//!
//! Invariant: fields are only ever added. A number that is not known is absent.

use std::collections::BTreeMap;

use holdfast_model::receipt::RowOutcomes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::partition::events::Durability;

/// The outcome of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IngestReport {
    /// Changes that are accepted and will be counted.
    pub accepted: u64,
    /// Changes that were refused because of overload, always those of whole partitions. To deliver them, send the
    /// request again with the same `Idempotency-Key`.
    pub shed: u64,
    /// Changes that were accepted before, under the same `Idempotency-Key`.
    pub duplicate: u64,
    /// The weakest place that holds any of the accepted changes.
    pub durability: Durability,
    /// A token for the accepted changes. Pass it as `after` in a query to get an answer that includes them.
    pub token: String,
    /// With `wait`: are the accepted changes in answers? `false`: not yet; they stay accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visible: Option<bool>,
    /// With `visible`: the outcome of the rows; for a retry, that of the first attempt. Absent if it is no longer known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowOutcomes>,
    /// Columns that were missing in some rows, and were set to null.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_columns: Vec<String>,
    /// Columns or members of the body that the table does not have. They were left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_columns: Vec<String>,
    /// Rows without a time, which are in no metric.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub without_time: u64,
    /// The line of a last row with totals, which was left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_row: Option<u64>,
    /// By column, the currency that stood beside its numbers. It is not kept.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub currencies: BTreeMap<String, String>,
    /// Possible mistakes in the request, each with advice. Meant for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Are the rows of a request in answers?
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VisibleReport {
    /// `false`: not within the time given. The rows stay accepted.
    pub visible: bool,
    /// With `visible`: what became of the rows. Absent if that is not known any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowOutcomes>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What became of the rows of a request?
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutcomeReport {
    /// `false`: not within the time given. Counted rows appear in answers a moment later.
    pub counted: bool,
    /// Absent until they are counted, and if it is not known any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowOutcomes>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
