//! Mutual authentication: two nodes prove that they know the cluster's secret before either reads anything else. Pure:
//! nonces and messages come in, messages go out.
//!
//! ```text
//! dialer                                     listener
//!   nonce, cluster, name           ──────▶
//!                                  ◀──────   nonce, name
//!   HMAC(secret, "dialer" + all)   ──────▶
//!                                  ◀──────   HMAC(secret, "listener" + all)
//! ```
//!
//! The dialer proves first, so a port scanner learns nothing.
//!
//! *All* is the protocol version, the cluster's name, both names, both nonces and, under TLS, the binding to this TLS
//! session. The HMAC includes the role, so a proof that is reflected to its sender is worthless.
//!
//! Without TLS a connection is authenticated only at its start: an attacker who can modify packets between two nodes
//! can take it over. Such networks need TLS, which protects every byte.
//!
//! Invariant: nothing that the peer says is used before its proof has been verified, in constant time.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use thiserror::Error;

use super::frame::VERSION;

pub const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// Limit for the names of nodes and clusters.
pub const MAX_NAME_BYTES: usize = 128;

/// Is this a valid name of a node or cluster? Names are logged, so they have no control characters.
pub fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Random, and used only once.
pub type Nonce = [u8; NONCE_BYTES];

/// What a node needs for its own proof and to verify the peer's.
#[derive(Clone)]
pub struct Credentials {
    pub cluster: String,
    pub node: String,
    /// Empty on loopback without a secret: the exchange is the same, but proves nothing.
    pub secret: Vec<u8>,
    /// A dialer may prove this one instead, and is answered with it.
    pub accepted_secret: Option<Vec<u8>>,
    /// Equal only on both ends of one TLS session; empty without TLS.
    pub binding: Vec<u8>,
}

/// Why a peer is rejected. The texts tell an attacker nothing useful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum HandshakeError {
    #[error("a message of the handshake is malformed")]
    Malformed,
    #[error("it belongs to another cluster (`[cluster] name` differs)")]
    Cluster,
    #[error("it does not prove that it knows this cluster's secret (`[cluster] secret` differs)")]
    Proof,
    #[error("it sent our own nonce back")]
    Reflection,
}

#[derive(Clone, Copy)]
enum Side {
    Dialer,
    Listener,
}

/// What both sides have sent. Proofs match only if both saw the same.
struct Transcript {
    dialer: String,
    listener: String,
    dialer_nonce: Nonce,
    listener_nonce: Nonce,
}

/// A dialer that has sent its name and nonce.
pub struct HandshakeDialer {
    credentials: Credentials,
    nonce: Nonce,
}

/// A dialer that has sent its proof and waits for the listener's.
pub struct AwaitingListenerProof {
    credentials: Credentials,
    transcript: Transcript,
}

/// A listener that waits for the dialer's proof.
pub struct HandshakeListener {
    credentials: Credentials,
    transcript: Transcript,
}

impl HandshakeDialer {
    pub fn start(credentials: Credentials, nonce: Nonce) -> (Self, Bytes) {
        let mut message = BytesMut::new();
        message.put_slice(&nonce);
        put_name(&mut message, &credentials.cluster);
        put_name(&mut message, &credentials.node);
        (Self { credentials, nonce }, message.freeze())
    }

    /// Reads the listener's nonce and name; returns the proof to send.
    pub fn answer_challenge(self, message: &[u8]) -> Result<(AwaitingListenerProof, Bytes), HandshakeError> {
        let mut message = message;
        let listener_nonce = take_nonce(&mut message)?;
        let listener = take_name(&mut message)?;
        expect_end(message)?;
        if listener_nonce == self.nonce {
            return Err(HandshakeError::Reflection);
        }
        let dialer = self.credentials.node.clone();
        let transcript = Transcript { dialer, listener, dialer_nonce: self.nonce, listener_nonce };
        let proof = transcript.proof(&self.credentials, Side::Dialer).finalize().into_bytes();
        let proof = Bytes::copy_from_slice(proof.as_slice());
        Ok((AwaitingListenerProof { credentials: self.credentials, transcript }, proof))
    }
}

impl AwaitingListenerProof {
    /// Verifies the listener's proof; returns its name.
    pub fn verify(self, proof: &[u8]) -> Result<String, HandshakeError> {
        self.transcript.verify(&self.credentials, Side::Listener, proof)?;
        Ok(self.transcript.listener)
    }
}

impl HandshakeListener {
    /// Reads the dialer's first message; returns the challenge to send.
    pub fn start(credentials: Credentials, nonce: Nonce, message: &[u8]) -> Result<(Self, Bytes), HandshakeError> {
        let mut message = message;
        let dialer_nonce = take_nonce(&mut message)?;
        let cluster = take_name(&mut message)?;
        let dialer = take_name(&mut message)?;
        expect_end(message)?;
        if cluster != credentials.cluster {
            return Err(HandshakeError::Cluster);
        }
        if dialer_nonce == nonce {
            return Err(HandshakeError::Reflection);
        }
        let mut challenge = BytesMut::new();
        challenge.put_slice(&nonce);
        put_name(&mut challenge, &credentials.node);
        let listener = credentials.node.clone();
        let transcript = Transcript { dialer, listener, dialer_nonce, listener_nonce: nonce };
        Ok((Self { credentials, transcript }, challenge.freeze()))
    }

    /// Verifies the dialer's proof; returns its name and our proof to send.
    pub fn verify(mut self, proof: &[u8]) -> Result<(String, Bytes), HandshakeError> {
        if let Err(error) = self.transcript.verify(&self.credentials, Side::Dialer, proof) {
            self.credentials.secret = self.credentials.accepted_secret.take().ok_or(error)?;
            self.transcript.verify(&self.credentials, Side::Dialer, proof)?;
        }
        let ours = self.transcript.proof(&self.credentials, Side::Listener).finalize().into_bytes();
        Ok((self.transcript.dialer, Bytes::copy_from_slice(ours.as_slice())))
    }
}

impl Transcript {
    fn proof(&self, credentials: &Credentials, side: Side) -> Hmac<Sha256> {
        let role: &[u8] = match side {
            Side::Dialer => b"holdfast dialer",
            Side::Listener => b"holdfast listener",
        };
        let mut mac = Hmac::<Sha256>::new_from_slice(&credentials.secret).expect("a key of any length is allowed");
        mac.update(&[VERSION]);
        let names = [credentials.cluster.as_bytes(), self.dialer.as_bytes(), self.listener.as_bytes()];
        let nonces = [&self.dialer_nonce[..], &self.listener_nonce[..]];
        for part in [role].into_iter().chain(names).chain(nonces).chain([&credentials.binding[..]]) {
            // Each part is preceded by its length, so that different lists of parts never give the same bytes.
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        mac
    }

    fn verify(&self, credentials: &Credentials, side: Side, proof: &[u8]) -> Result<(), HandshakeError> {
        if proof.len() != PROOF_BYTES {
            return Err(HandshakeError::Malformed);
        }
        // In constant time: the duration must not reveal how many bytes were right.
        self.proof(credentials, side).verify_slice(proof).map_err(|_| HandshakeError::Proof)
    }
}

fn put_name(out: &mut BytesMut, name: &str) {
    let length = u8::try_from(name.len()).ok().filter(|length| usize::from(*length) <= MAX_NAME_BYTES);
    out.put_u8(length.expect("names are checked where they are configured"));
    out.put_slice(name.as_bytes());
}

fn take_nonce(message: &mut &[u8]) -> Result<Nonce, HandshakeError> {
    let (nonce, rest) = message.split_first_chunk::<NONCE_BYTES>().ok_or(HandshakeError::Malformed)?;
    *message = rest;
    Ok(*nonce)
}

fn take_name(message: &mut &[u8]) -> Result<String, HandshakeError> {
    let length = usize::from(message.try_get_u8().map_err(|_| HandshakeError::Malformed)?);
    if length == 0 || length > MAX_NAME_BYTES || length > message.len() {
        return Err(HandshakeError::Malformed);
    }
    let (name, rest) = message.split_at(length);
    *message = rest;
    let name = std::str::from_utf8(name).map_err(|_| HandshakeError::Malformed)?;
    is_valid_name(name).then(|| name.to_owned()).ok_or(HandshakeError::Malformed)
}

fn expect_end(message: &[u8]) -> Result<(), HandshakeError> {
    if message.is_empty() { Ok(()) } else { Err(HandshakeError::Malformed) }
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
