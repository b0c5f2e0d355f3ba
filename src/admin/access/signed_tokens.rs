//! Signed tokens (JWT, RFC 7519): their keys, their claims, and what they allow. Pure.
//!
//! Invariant: a key is used with one algorithm, whatever a token's header says. No claim counts before the signature is verified. A token
//! sees all partition keys only if it says so.

use holdfast_model::window::UnknownZone;
use holdfast_model::zone::Tz;
use holdfast_rpc::caller::{KeySet, KeySetting};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::read_lists::{ListClaim, TokenRoles};
use super::scopes::{Grant, TokenScope};

/// As long as the hash, as RFC 7518 demands. Whoever has one token can try shorter secrets at leisure.
pub const LEAST_SECRET_BYTES: usize = 32;
/// A token without `kid` is tried with each key.
const MOST_KEYS: usize = 32;
/// A signer's clock may be ahead of ours. `exp` has no such margin.
const CLOCK_SKEW_MS: i64 = 30_000;
/// The year 2001 in milliseconds. In seconds it is beyond 9999, which some signers write for "never".
const MILLISECONDS_FROM: f64 = 1e12;
/// Of a key with the 2,048 bits that RFC 7518 demands, in base64.
const LEAST_RSA_SIGNATURE: usize = 342;
/// The value of `keys` that stands for all.
pub const ALL_KEYS: &str = "*";
/// In a token with a list, the scope `query`. Release 0.2.1 would ignore the list, but grants nothing for a scope that it does not know.
pub const LISTED_SCOPE: &str = "listed";
/// The scope `monitor` counts only with its prefix. Tokens that were made before it may have that word for another system.
pub const MONITOR_SCOPE: &str = "holdfast/monitor";
/// Of a point on P-256, uncompressed.
const P256_POINT_BYTES: usize = 65;

#[derive(Debug, Clone)]
pub struct VerifyingKey {
    id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

/// What a signed token must meet.
#[derive(Debug, Clone, Default)]
pub struct SignedTokens {
    pub keys: Vec<VerifyingKey>,
    pub issuer: Option<String>,
    pub audience: Option<String>,
    pub roles: TokenRoles,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Claims {
    /// A text; some signers write a merchant's number.
    pub sub: KeySetting,
    /// Unix seconds.
    pub exp: serde_json::Number,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<f64>,
    /// Scopes of other systems are passed over.
    pub scope: ClaimedScopes,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<ClaimedKeys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// Under our own name, since identity providers write claims such as `role`.
    #[serde(rename = "holdfast", default, deserialize_with = "never_null", skip_serializing_if = "Option::is_none")]
    pub list: Option<ListClaim>,
}

/// A backend that has lost its list must not get everything.
fn never_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<ListClaim>, D::Error> {
    ListClaim::deserialize(deserializer).map(Some)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a list of whole numbers or texts is needed, or \"*\" for all")]
pub enum ClaimedKeys {
    Listed(Vec<KeySetting>),
    All(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a text with spaces between the scopes is needed, or a list of texts")]
pub enum ClaimedScopes {
    Spaced(String),
    Listed(Vec<String>),
}

/// Why a signed token is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenFault {
    /// No key fits its header. One may have been published since.
    NoKey,
    Invalid(String),
}

impl VerifyingKey {
    pub fn of_secret(secret: &str) -> Result<Self, String> {
        if secret.len() < LEAST_SECRET_BYTES {
            return Err(format!("it needs at least {LEAST_SECRET_BYTES} bytes; make one with `openssl rand -hex 32`"));
        }
        let key = DecodingKey::from_secret(secret.as_bytes()).map_err(|error| error.to_string())?;
        Ok(Self { id: None, algorithm: Algorithm::HS256, key })
    }

    /// The public keys in PEM or in a JSON Web Key Set (RFC 7517).
    pub fn all_in(text: &str) -> Result<Vec<Self>, String> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let keys = if text.starts_with('{') { Self::of_key_set(text)? } else { Self::of_pem(text)? };
        match keys.len() {
            0 => Err("it has no public key for RS256 or ES256, in PEM or as a JSON Web Key Set".into()),
            1..=MOST_KEYS => Ok(keys),
            count => Err(format!("it has {count} keys, more than {MOST_KEYS}")),
        }
    }

    /// As `all_in`. An issuer may have withdrawn all keys.
    pub fn published_in(text: &str) -> Result<Vec<Self>, String> {
        Self::all_in(text).or_else(|reason| {
            Self::of_key_set(text.trim_start_matches('\u{feff}')).ok().filter(Vec::is_empty).ok_or(reason)
        })
    }

    fn of_pem(text: &str) -> Result<Vec<Self>, String> {
        if text.contains("PRIVATE KEY-----") {
            return Err("it has a private key; give only the public one: openssl pkey -pubout".into());
        }
        let key = |(index, (at, _)): (usize, (usize, &str))| {
            let pem = &text.as_bytes()[at..];
            let is_p256 = |key: &DecodingKey| key.try_get_as_bytes().is_ok_and(|point| point.len() == P256_POINT_BYTES);
            let rsa = DecodingKey::from_rsa_pem(pem).ok().map(|key| (Algorithm::RS256, key));
            let found =
                rsa.or_else(|| DecodingKey::from_ec_pem(pem).ok().filter(is_p256).map(|key| (Algorithm::ES256, key)));
            let (algorithm, key) =
                found.ok_or_else(|| format!("key {} is not a public key of RSA or P-256", index + 1))?;
            Ok(Self { id: None, algorithm, key })
        };
        text.match_indices("-----BEGIN ").enumerate().map(key).collect()
    }

    /// A set may have keys for other uses and algorithms. A secret key in it is public, and so no key at all.
    fn of_key_set(text: &str) -> Result<Vec<Self>, String> {
        #[derive(Deserialize)]
        struct Listed {
            keys: Vec<Value>,
        }
        let listed: Listed =
            serde_json::from_str(text).map_err(|error| format!("it is not a JSON Web Key Set: {error}"))?;
        let key = |written: &Value| {
            let jwk = Jwk::deserialize(written).ok()?;
            let (algorithm, name) = match &jwk.algorithm {
                AlgorithmParameters::RSA(_) => (Algorithm::RS256, "RS256"),
                AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
                    (Algorithm::ES256, "ES256")
                }
                _ => return None,
            };
            let allows = |member, value: &str| written.get(member).is_none_or(|found| found == value);
            let key = DecodingKey::from_jwk(&jwk).ok().filter(|_| allows("use", "sig") && allows("alg", name))?;
            Some(Self { id: jwk.common.key_id, algorithm, key })
        };
        Ok(listed.keys.iter().filter_map(key).collect())
    }
}

impl SignedTokens {
    /// Whether the grant is valid now is for its user to check.
    pub fn verify(&self, token: &str, fetched: &[VerifyingKey]) -> Result<Grant, TokenFault> {
        let invalid = |reason: &str| TokenFault::Invalid(reason.to_owned());
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| invalid("it is not a JWT signed with HS256, RS256 or ES256"))?;
        let is_weak =
            header.alg == Algorithm::RS256 && token.rsplit('.').next().is_some_and(|it| it.len() < LEAST_RSA_SIGNATURE);
        let fits = |key: &&VerifyingKey| {
            key.algorithm == header.alg
                && key.id.as_ref().zip(header.kid.as_ref()).is_none_or(|(own, named)| own == named)
        };
        let mut fault = TokenFault::NoKey;
        for key in self.keys.iter().chain(fetched).filter(fits) {
            match jsonwebtoken::decode::<Value>(token, &key.key, &self.validation(key.algorithm)) {
                Ok(_) if is_weak => return Err(invalid("its RSA key has fewer than 2048 bits")),
                Ok(verified) => return grant_of(verified.claims, &self.roles).map_err(TokenFault::Invalid),
                Err(error) => match error.kind() {
                    ErrorKind::InvalidIssuer => return Err(invalid("its iss is not [http.jwt] issuer")),
                    ErrorKind::InvalidAudience => return Err(invalid("its aud is not [http.jwt] audience")),
                    ErrorKind::MissingRequiredClaim(claim) => return Err(invalid(&format!("it has no {claim}"))),
                    // A key without an id was only a guess.
                    ErrorKind::InvalidSignature
                        if key.id.is_none() && header.kid.is_some() && key.algorithm != Algorithm::HS256 => {}
                    ErrorKind::InvalidSignature => fault = invalid("its signature is wrong"),
                    _ => fault = invalid(&format!("it cannot be read: {error}")),
                },
            }
        }
        Err(fault)
    }

    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        // The time is an input, and is checked again for each request.
        (validation.validate_exp, validation.validate_nbf) = (false, false);
        validation.required_spec_claims.clear();
        if let Some(issuer) = &self.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".into());
        }
        if let Some(audience) = &self.audience {
            validation.set_audience(&[audience]);
            validation.required_spec_claims.insert("aud".into());
        }
        validation
    }
}

fn grant_of(claims: Value, roles: &TokenRoles) -> Result<Grant, String> {
    let claims: Claims =
        serde_path_to_error::deserialize(claims).map_err(|error| format!("its claims are wrong: {error}"))?;
    claims.grant(roles)
}

impl Claims {
    pub fn grant(&self, roles: &TokenRoles) -> Result<Grant, String> {
        // Any other prefix names another system.
        let named = |name: &str| match name.strip_prefix("holdfast/").unwrap_or(name) {
            LISTED_SCOPE => self.list.as_ref().map(|_| TokenScope::Query),
            own => TokenScope::named(own).filter(|scope| *scope != TokenScope::Monitor || name == MONITOR_SCOPE),
        };
        let scopes: Vec<TokenScope> = match &self.scope {
            ClaimedScopes::Spaced(text) => text.split(' ').filter_map(named).collect(),
            ClaimedScopes::Listed(names) => names.iter().filter_map(|name| named(name)).collect(),
        };
        let only = match &self.keys {
            Some(ClaimedKeys::All(all)) if all == ALL_KEYS => None,
            Some(ClaimedKeys::Listed(keys)) if scopes.iter().all(|scope| scope.is_for_queries()) => {
                Some(KeySet::new(keys))
            }
            Some(ClaimedKeys::Listed(_)) => {
                return Err("it has a list of keys, which only the scopes query and rows support".into());
            }
            None if !scopes.iter().any(|scope| scope.is_for_queries() || *scope == TokenScope::Admin) => None,
            _ => {
                return Err(format!(
                    "its claim keys must say what it may see: a list such as [42], or \"{ALL_KEYS}\" for all"
                ));
            }
        };
        let list = self.list.as_ref().map(|list| list.resolve(&scopes, roles)).transpose()?;
        let zone =
            |name: &String| name.parse::<Tz>().map_err(|_| format!("its timezone: {}", UnknownZone(name.clone())));
        let timezone = self.timezone.as_ref().map(zone).transpose()?;
        let name = match &self.sub {
            KeySetting::Int(number) => number.to_string(),
            KeySetting::Text(text) if text.is_empty() => return Err("its sub is empty".into()),
            KeySetting::Text(text) => text.clone(),
        };
        let ms = |time: f64| if time >= MILLISECONDS_FROM { time } else { time * 1_000.0 } as i64;
        let from_ms = self.nbf.map_or(i64::MIN, |seconds| ms(seconds).saturating_sub(CLOCK_SKEW_MS));
        let valid_ms = from_ms..self.exp.as_f64().map_or(i64::MIN, ms);
        Ok(Grant { valid_ms, ..Grant::new(&["subject", &name], &name, &scopes, (only, list), timezone) })
    }
}
