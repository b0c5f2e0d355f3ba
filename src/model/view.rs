//! A `[[view]]`: a named query. Pure.
//!
//! Invariant: the query is only text here, and nothing stored depends on it. The query role checks it against the tables.

use serde::{Deserialize, Serialize};

use super::definition_set::DescribedChange;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
}

pub(super) fn changes(before: &[View], now: &[View]) -> Vec<DescribedChange> {
    let said = |view: &View, what, drops| DescribedChange { text: format!("view '{}' {what}", view.name), drops };
    let changed = now.iter().filter_map(|view| match before.iter().find(|earlier| earlier.name == view.name) {
        None => Some(said(view, "is new", false)),
        Some(earlier) => (earlier != view).then(|| said(view, "has changed", false)),
    });
    let dropped = before.iter().filter(|earlier| !now.iter().any(|view| view.name == earlier.name));
    changed.chain(dropped.map(|view| said(view, "is dropped", true))).collect()
}
