//! Scopes: which one a request needs, and what a token with some of them is granted. Pure.
//!
//! Invariant: a route that is not named needs `operate` to be read, and `admin` to be changed. What needs no token has no data.
//! Every request that may change something is audited, unless its route is named as one for queries, for rows, or for all.

use std::ops::Range;
use std::sync::Arc;

use holdfast_model::zone::Tz;
use holdfast_rpc::caller::{Caller, KeySet, ReadList};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// What a token may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenScope {
    /// Everything.
    Admin,
    /// See the cluster's state, and change it: modes, drains, orders to sources.
    Operate,
    Ingest,
    /// Ask for results.
    Query,
    /// Ask for rows of tables, too.
    Rows,
    /// See the cluster's state, and no more.
    Monitor,
}

/// What a valid token allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub caller: Arc<Caller>,
    /// A bit for each.
    pub(super) scopes: u8,
    pub valid_ms: Range<i64>,
}

impl TokenScope {
    /// The scopes of which a request needs one. Empty for probes and the pages' own files.
    pub fn needed(method: &str, path: &str) -> &'static [Self] {
        match path {
            "/livez" | "/readyz" | "/login" | "/logout" | "/explore" | "/dashboard" | "/embed.js" => &[],
            _ if path.starts_with("/assets/") || path.starts_with("/embed/") => &[],
            _ if path.starts_with("/api/v1/ingest/") => &[Self::Ingest],
            "/api/v1/query" | "/api/v1/metrics-catalog" | "/api/v1/session" | "/openapi.json" => {
                &[Self::Query, Self::Rows]
            }
            "/api/v1/dashboards" | "/api/v1/measures" | "/api/v1/measures/rows" | "/api/v1/why" => {
                &[Self::Query, Self::Rows]
            }
            _ if path.starts_with("/api/v1/dashboards/") => &[Self::Query, Self::Rows],
            // Operators see all queries, others their own.
            "/api/v1/queries" => &[Self::Query, Self::Rows, Self::Operate],
            _ if path == "/docs" || path.starts_with("/docs/") => &[Self::Query],
            // A backup has all rows.
            _ if path.starts_with("/api/v1/backup") => &[Self::Admin],
            "/" | "/page.css" | "/page.js" | "/page.svg" | "/metrics" | "/api/v1/cluster" | "/api/v1/events"
            | "/api/v1/incidents" | "/api/v1/sources"
                if method == "GET" =>
            {
                &[Self::Operate, Self::Monitor]
            }
            _ if method == "GET" => &[Self::Operate],
            _ if ["/api/v1/tiers/", "/api/v1/nodes/", "/api/v1/sources/", "/api/v1/queries/"]
                .iter()
                .any(|it| path.starts_with(it)) =>
            {
                &[Self::Operate]
            }
            _ => &[Self::Admin],
        }
    }

    /// Does the request get a line in the audit log? `needs`: what `needed` gives for it.
    pub fn is_audited(method: &str, path: &str, needs: &[Self]) -> bool {
        match needs {
            // A backup changes nothing, but takes all rows away.
            _ if path == "/api/v1/backup" => true,
            [] | [Self::Query | Self::Ingest, ..] => false,
            _ => !matches!(method, "GET" | "HEAD" | "OPTIONS"),
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        [Self::Admin, Self::Operate, Self::Ingest, Self::Query, Self::Rows, Self::Monitor]
            .into_iter()
            .find(|it| it.name() == name)
    }

    /// Only these can be kept to some partition keys, or to a list.
    pub fn is_for_queries(self) -> bool {
        matches!(self, Self::Query | Self::Rows)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Operate => "operate",
            Self::Ingest => "ingest",
            Self::Query => "query",
            Self::Rows => "rows",
            Self::Monitor => "monitor",
        }
    }
}

impl Grant {
    /// Tokens with the same `tenant` share their limits.
    pub fn new(
        tenant: &[&str; 2],
        name: &str,
        scopes: &[TokenScope],
        (only, list): (Option<KeySet>, Option<Arc<ReadList>>),
        timezone: Option<Tz>,
    ) -> Self {
        let has = |scope| scopes.contains(&scope) || scopes.contains(&TokenScope::Admin);
        let digest = Sha256::digest(tenant.join(":"));
        let caller = Caller {
            tenant: digest.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)),
            name: name.to_owned(),
            is_operator: has(TokenScope::Operate) && only.is_none(),
            // No table is on a list.
            sees_rows: has(TokenScope::Rows) && list.is_none(),
            only,
            timezone,
            list,
        };
        Self { caller: Arc::new(caller), scopes: bits(scopes), valid_ms: i64::MIN..i64::MAX }
    }

    pub fn allows(&self, method: &str, path: &str) -> bool {
        self.has_one_of(TokenScope::needed(method, path))
    }

    pub fn has_one_of(&self, needs: &[TokenScope]) -> bool {
        self.scopes & (bits(needs) | bits(&[TokenScope::Admin])) != 0
    }
}

fn bits(scopes: &[TokenScope]) -> u8 {
    scopes.iter().fold(0, |bits, scope| bits | 1 << *scope as u8)
}
