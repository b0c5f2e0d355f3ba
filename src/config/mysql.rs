//! `[mysql]`: where MySQL's clients connect. Tokens, certificate and threads are those of `[http]`.
//!
//! Invariant: a server that other machines can reach needs tokens.

use std::net::SocketAddr;

use holdfast_query::mysql::settings::MysqlLimits;
use serde::{Deserialize, Serialize};

use super::error::path;
use super::{HttpSettings, Mistake, Override, address, layers};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MysqlPortSettings {
    pub enabled: bool,
    #[serde(deserialize_with = "address::deserialize_listening")]
    pub listen: SocketAddr,
    pub limits: MysqlLimits,
}

impl MysqlPortSettings {
    /// Nobody has asked for the default address, so a node must start even if it is taken.
    pub fn may_move(&self) -> bool {
        layers::defaults()["mysql"]["listen"].as_str() == Some(&self.listen.to_string())
    }

    /// What `--mysql` means.
    pub fn overrides(listen: Option<SocketAddr>) -> impl Iterator<Item = Override> {
        let values = listen.into_iter().flat_map(|listen| [("listen", listen.to_string()), ("enabled", "true".into())]);
        values.map(|(key, value)| Override::new("--mysql", ["mysql", key], value))
    }

    pub(super) fn check(&self, http: &HttpSettings) -> Result<(), Mistake> {
        if let Some((key, reason)) = self.limits.complaint() {
            return Err(Mistake::new(path(["mysql", "limits", key]), reason));
        }
        if self.enabled && !http.needs_tokens() && !self.listen.ip().is_loopback() {
            let reason = format!(
                "{} can be reached from other machines, so clients need a token as their password, but none is \
                 configured; add [[http.tokens]] or [http.jwt], or listen on 127.0.0.1",
                self.listen
            );
            return Err(Mistake::new(path(["mysql", "listen"]), reason));
        }
        Ok(())
    }
}
