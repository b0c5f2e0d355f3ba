//! Finds out what a bearer token is: one of the configuration, or a signed one. Pure.
//!
//! Invariant: once a token or a key is configured, nothing with data is open to requests without a token. A token is checked against the
//! time at each request. Tokens are looked up by their digests, so the time that it takes tells nothing of them.

use std::sync::Arc;

use hashbrown::HashMap;
use holdfast_rpc::caller::{KeySet, KeySetting, ReadList};
use holdfast_tiers::cache::sharded_cache::ShardedCache;
use sha2::{Digest, Sha256};

use super::scopes::{Grant, TokenScope};
use super::signed_tokens::{SignedTokens, TokenFault, VerifyingKey};

type TokenDigest = [u8; 32];

/// Memory for a verified token besides its claims, approximately.
const GRANT_BYTES: usize = 256;
/// For a key, or a name on its list.
const ENTRY_BYTES: usize = 64;

/// A configured token.
#[derive(Clone)]
pub struct KnownToken {
    /// Shown in logs; not secret.
    pub name: String,
    pub secret: String,
    pub scopes: Vec<TokenScope>,
    /// The only partition key that it may query.
    pub key: Option<KeySetting>,
    pub list: Option<Arc<ReadList>>,
}

/// The tokens that count. Without any, and without keys for signed ones, every request is allowed.
pub struct Access {
    known: Arc<HashMap<TokenDigest, Grant>>,
    signed: Option<SignedTokens>,
    /// The keys from an address. `None`: there is one, and it has not answered yet.
    fetched: Option<Vec<VerifyingKey>>,
    /// A signature takes longer to verify than a query to answer. Other keys begin with an empty cache.
    verified: ShardedCache<TokenDigest, Grant>,
    verified_bytes: usize,
}

/// Why a token does not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unauthenticated {
    Unknown,
    Signed(TokenFault),
    /// Its key may be among those that could not be fetched.
    KeysUnavailable,
}

impl Access {
    pub fn new(tokens: Vec<KnownToken>, signed: Option<SignedTokens>, verified_bytes: usize) -> Self {
        let entry = |token: KnownToken| {
            let only = token.key.as_ref().map(|key| KeySet::new([key]));
            let grant = Grant::new(&["token", &token.secret], &token.name, &token.scopes, (only, token.list), None);
            (digest(&token.secret), grant)
        };
        let (known, verified) = (Arc::new(tokens.into_iter().map(entry).collect()), ShardedCache::new(verified_bytes));
        Self { known, signed, fetched: Some(Vec::new()), verified, verified_bytes }
    }

    pub fn with_fetched(&self, fetched: Option<Vec<VerifyingKey>>) -> Self {
        let (known, signed, verified_bytes) = (self.known.clone(), self.signed.clone(), self.verified_bytes);
        Self { known, signed, fetched, verified: ShardedCache::new(verified_bytes), verified_bytes }
    }

    /// The configured tokens, by their SHA-256.
    pub fn known(&self) -> &HashMap<TokenDigest, Grant> {
        &self.known
    }

    pub fn takes_signed_tokens(&self) -> bool {
        self.signed.is_some()
    }

    pub fn is_open(&self) -> bool {
        self.known.is_empty() && self.signed.is_none()
    }

    pub fn authenticate(&self, token: &str, now_ms: i64) -> Result<Grant, Unauthenticated> {
        let digest = digest(token);
        if let Some(grant) = self.known.get(&digest) {
            return Ok(grant.clone());
        }
        let grant = self.verified.get(&digest).map_or_else(|| self.verify(token, digest), Ok)?;
        let invalid = |reason: &str| Err(Unauthenticated::Signed(TokenFault::Invalid(reason.into())));
        match now_ms {
            _ if now_ms >= grant.valid_ms.end => invalid("it has expired"),
            _ if now_ms < grant.valid_ms.start => invalid("it is not valid yet"),
            _ => Ok(grant),
        }
    }

    fn verify(&self, token: &str, digest: TokenDigest) -> Result<Grant, Unauthenticated> {
        let signed = self.signed.as_ref().filter(|_| token.contains('.')).ok_or(Unauthenticated::Unknown)?;
        let grant = signed.verify(token, self.fetched.as_deref().unwrap_or_default()).map_err(|fault| match fault {
            TokenFault::NoKey if self.fetched.is_none() => Unauthenticated::KeysUnavailable,
            fault => Unauthenticated::Signed(fault),
        })?;
        let keys = grant.caller.only.as_ref().map_or(0, |only| only.keys().len());
        let names = grant.caller.list.as_ref().map_or(0, |it| {
            [&it.dashboards, &it.metrics, &it.views, &it.measures, &it.columns].map(Vec::len).iter().sum()
        });
        self.verified.insert(digest, grant.clone(), GRANT_BYTES + token.len() + (keys + names) * ENTRY_BYTES);
        Ok(grant)
    }
}

fn digest(token: &str) -> TokenDigest {
    Sha256::digest(token).into()
}

#[cfg(test)]
#[path = "tokens_tests.rs"]
mod tests;
