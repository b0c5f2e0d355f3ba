//! Bearer tokens and their scopes. Pure.
//!
//! Invariant: once a token is configured, only the probes are open to requests without one. A token bound to a
//! partition key allows nothing but queries for that key.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::id::Key;
use crate::rpc::caller::Caller;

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
}

/// A partition key in the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeySetting {
    Int(i64),
    Text(String),
}

/// A configured token.
#[derive(Clone)]
pub struct KnownToken {
    /// Shown in logs; not secret.
    pub name: String,
    pub secret: String,
    pub scopes: Vec<TokenScope>,
    /// The only partition key that it may query.
    pub key: Option<KeySetting>,
}

/// All tokens, each with what requests that bring it are told. Without any, every request is allowed.
#[derive(Clone, Default)]
pub struct Access {
    tokens: Vec<(KnownToken, Arc<Caller>)>,
}

/// Whether a request is allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// `None`: no token was needed.
    Allowed(Option<Arc<Caller>>),
    /// No token, or an unknown one.
    Unknown,
    /// A known token that lacks the scope.
    Forbidden { name: String, needs: TokenScope },
}

impl TokenScope {
    /// The scopes of which a request needs one. Empty for probes, which need no token.
    pub fn needed(method: &str, path: &str) -> &'static [Self] {
        match path {
            "/livez" | "/readyz" => &[],
            _ if path.starts_with("/api/v1/ingest/") => &[Self::Ingest],
            "/api/v1/query" | "/api/v1/metrics-catalog" | "/openapi.json" => &[Self::Query, Self::Rows],
            // Operators see all queries, others their own.
            "/api/v1/queries" => &[Self::Query, Self::Rows, Self::Operate],
            _ if path == "/docs" || path.starts_with("/docs/") => &[Self::Query],
            // A backup has all rows.
            _ if path.starts_with("/api/v1/backup") => &[Self::Admin],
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

    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Operate => "operate",
            Self::Ingest => "ingest",
            Self::Query => "query",
            Self::Rows => "rows",
        }
    }
}

impl Access {
    pub fn new(tokens: Vec<KnownToken>) -> Self {
        let with_caller = |(index, token): (usize, KnownToken)| {
            let caller = Arc::new(token.caller(index));
            (token, caller)
        };
        Self { tokens: tokens.into_iter().enumerate().map(with_caller).collect() }
    }

    pub fn decide(&self, authorization: Option<&str>, needs: &[TokenScope]) -> Decision {
        let Some(first) = needs.first().filter(|_| !self.tokens.is_empty()) else {
            return Decision::Allowed(None);
        };
        let bearer = authorization.and_then(|text| text.split_once(' '));
        let Some((_, secret)) = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
            return Decision::Unknown;
        };
        // Compares all tokens, so that the time does not reveal which one matched.
        let known = self.tokens.iter().fold(None, |found, known| {
            let matches = is_same(known.0.secret.as_bytes(), secret.trim().as_bytes());
            if matches { Some(known) } else { found }
        });
        match known {
            None => Decision::Unknown,
            Some((token, caller))
                if token.scopes.iter().any(|scope| needs.contains(scope) || *scope == TokenScope::Admin) =>
            {
                Decision::Allowed(Some(caller.clone()))
            }
            Some((token, _)) => Decision::Forbidden { name: token.name.clone(), needs: *first },
        }
    }
}

impl KnownToken {
    fn caller(&self, index: usize) -> Caller {
        let only = self.key.as_ref().map(|key| match key {
            KeySetting::Int(value) => Key::int(*value),
            KeySetting::Text(value) => Key::text(value),
        });
        let is_operator = self.scopes.iter().any(|scope| matches!(scope, TokenScope::Admin | TokenScope::Operate));
        let sees_rows = self.scopes.iter().any(|scope| matches!(scope, TokenScope::Admin | TokenScope::Rows));
        Caller { token: index, name: self.name.clone(), is_operator: is_operator && only.is_none(), only, sees_rows }
    }
}

/// Compares in constant time.
fn is_same(known: &[u8], given: &[u8]) -> bool {
    let differences = known.iter().zip(given).fold(0, |differences, (a, b)| differences | (a ^ b));
    known.len() == given.len() && std::hint::black_box(differences) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access() -> Access {
        let token = |name: &str, scope, key| KnownToken {
            name: name.into(),
            secret: format!("{name}-secret"),
            scopes: vec![scope],
            key,
        };
        Access::new(vec![
            token("boss", TokenScope::Admin, None),
            token("loader", TokenScope::Ingest, None),
            token("shop", TokenScope::Query, Some(KeySetting::Int(42))),
            token("operator", TokenScope::Operate, None),
        ])
    }

    #[test]
    fn only_an_admin_reads_a_backup() {
        for (method, path) in
            [("GET", "/api/v1/backup"), ("POST", "/api/v1/backup/3"), ("GET", "/api/v1/backup/3/file")]
        {
            assert_eq!(TokenScope::needed(method, path), [TokenScope::Admin]);
        }
    }

    #[test]
    fn a_token_allows_only_what_its_scope_names() {
        let access = access();
        let ask = |secret: &str, method: &str, path: &str| {
            access.decide(Some(&format!("Bearer {secret}")), TokenScope::needed(method, path))
        };
        let caller = |secret: &str, method: &str, path: &str| match ask(secret, method, path) {
            Decision::Allowed(Some(caller)) => caller,
            other => panic!("{secret} {method} {path}: {other:?}"),
        };
        assert_eq!(caller("boss-secret", "POST", "/api/v1/ingest/orders").name, "boss");
        assert_eq!(caller("loader-secret", "POST", "/api/v1/ingest/orders").name, "loader");
        assert_eq!(caller("shop-secret", "POST", "/api/v1/query").only, Some(Key::int(42)));
        let sees_others = |secret: &str| caller(secret, "GET", "/api/v1/queries").is_operator;
        assert_eq!(["boss-secret", "operator-secret", "shop-secret"].map(sees_others), [true, true, false]);
        assert!(matches!(ask("loader-secret", "GET", "/api/v1/queries"), Decision::Forbidden { .. }));
        let forbidden = Decision::Forbidden { name: "loader".into(), needs: TokenScope::Query };
        assert_eq!(ask("loader-secret", "POST", "/api/v1/query"), forbidden);
        for path in ["/", "/metrics", "/api/v1/cluster", "/api/v1/tiers/kv"] {
            assert!(matches!(ask("shop-secret", "GET", path), Decision::Forbidden { .. }), "{path}");
            assert_eq!(ask("wrong", "GET", path), Decision::Unknown);
        }
        for (method, path) in [
            ("GET", "/"),
            ("GET", "/api/v1/events"),
            ("PUT", "/api/v1/tiers/kv"),
            ("POST", "/api/v1/nodes/slave-1/drain"),
            ("POST", "/api/v1/sources/shop/order"),
            ("DELETE", "/api/v1/nodes/slave-1/drain"),
            ("DELETE", "/api/v1/nodes/slave-1"),
            ("PUT", "/api/v1/queries/7"),
        ] {
            assert_eq!(caller("operator-secret", method, path).name, "operator");
            assert!(matches!(ask("loader-secret", method, path), Decision::Forbidden { .. }), "{method} {path}");
        }
        let elsewhere = ask("operator-secret", "POST", "/api/v1/anything");
        assert!(matches!(elsewhere, Decision::Forbidden { needs: TokenScope::Admin, .. }));
        assert_eq!(access.decide(None, TokenScope::needed("POST", "/api/v1/query")), Decision::Unknown);
        assert_eq!(access.decide(Some("Basic boss-secret"), &[TokenScope::Query]), Decision::Unknown);
    }

    #[test]
    fn probes_need_no_token_and_without_tokens_nothing_does() {
        assert_eq!(access().decide(None, TokenScope::needed("GET", "/readyz")), Decision::Allowed(None));
        let open = Access::default();
        assert_eq!(open.decide(None, TokenScope::needed("POST", "/api/v1/query")), Decision::Allowed(None));
    }
}
