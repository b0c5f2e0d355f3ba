//! A `[[view]]`: a named query. Pure.
//!
//! Invariant: the query is only text here. The query role checks it against the tables. Nothing stored depends on a view, unless it is
//! [maintained](super::maintained_view).

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    pub name: String,
    pub sql: String,
    /// The result's column that says whose rows they are. `None`: only callers with all keys may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// It adds looked-up columns to a metric table, and counts as one: for scopes, alerts and precomputation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metric: bool,
    /// Its rows are stored as a table, and kept current.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintained: bool,
    /// Of a maintained view, as in a table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Likewise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u16>,
    /// Likewise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// Of a generated view, which adds exchange rates to a metric table, a view or a table: that one's name.
    #[serde(skip)]
    pub converts: Option<String>,
}
