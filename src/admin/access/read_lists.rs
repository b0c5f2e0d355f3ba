//! The list of what a token may read: its own, or that of a role in the configuration. Pure.
//!
//! Invariant: a token that says anything about a list has one, or is refused. It never gets everything.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_rpc::caller::ReadList;
use serde::{Deserialize, Serialize};

use super::scopes::TokenScope;

/// `[http.roles]`: lists by their names.
pub type TokenRoles = BTreeMap<String, ReadList>;

/// What a token says about its list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "an object with role, or with dashboards, metrics, views, measures and columns"
)]
pub struct ListClaim {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dashboards: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub views: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measures: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
}

impl ListClaim {
    /// `None`: it says nothing.
    pub fn if_any(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    /// The list of a token with these scopes. An error does not say which roles there are, since the token's holder reads it.
    pub fn resolve(&self, scopes: &[TokenScope], roles: &TokenRoles) -> Result<Arc<ReadList>, String> {
        if !scopes.iter().all(|scope| scope.is_for_queries()) {
            return Err(
                "it has a role or a list of what it may read, which only the scopes query and rows support".into()
            );
        }
        let Self { role, dashboards, metrics, views, measures, columns } = self.clone();
        let list = match role {
            Some(_) if [&dashboards, &metrics, &views, &measures, &columns].iter().any(|it| it.is_some()) => {
                return Err(
                    "it has a role beside dashboards, metrics, views, measures or columns; give one or the other"
                        .into(),
                );
            }
            Some(role) => {
                roles.get(&role).cloned().ok_or_else(|| format!("its role '{role}' is not among [http.roles]"))?
            }
            None => ReadList {
                dashboards: dashboards.unwrap_or_default(),
                metrics: metrics.unwrap_or_default(),
                views: views.unwrap_or_default(),
                measures: measures.unwrap_or_default(),
                columns: columns.unwrap_or_default(),
            },
        };
        Ok(Arc::new(list))
    }
}
