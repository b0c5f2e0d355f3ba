//! Errors of calls and connections between nodes.
//!
//! Invariant: every error names the peer; `is_retryable` says whether the same call may succeed later.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::wire::handshake::MAX_NAME_BYTES;

/// Why a call, message or connection failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NetError {
    /// The connection ended. The peer may or may not have processed the request.
    #[error("{peer}: no connection: {reason}")]
    Lost { peer: String, reason: String },
    /// The peer may have processed the request, or may still do so.
    #[error("{peer}: no answer within {after_ms} ms")]
    Timeout { peer: String, after_ms: u64 },
    /// Nothing was sent.
    #[error("{peer}: {what} are at their limit")]
    Full { peer: String, what: &'static str },
    #[error("{peer}: {length} bytes in one body; the limit is {limit} (`[net] body`)")]
    TooLarge { peer: String, length: usize, limit: usize },
    #[error("{peer}: {refusal}")]
    Refused { peer: String, refusal: CallRefusal },
    /// The peer has done what it was asked; what it replied is not known.
    #[error("{peer}: its reply cannot be read: {reason}")]
    BadReply { peer: String, reason: String },
    /// Nothing was sent, or only a read.
    #[error("{task}: {reason}")]
    NoOwner { task: String, reason: &'static str },
    /// The stream was aborted before all items were written.
    #[error("{peer}: the stream was aborted: {reason}")]
    Aborted { peer: String, reason: String },
    #[error(
        "{address} can be reached from other machines, but `[cluster] secret`, which authenticates nodes, is not set; \
         set one or listen on 127.0.0.1"
    )]
    Insecure { address: String },
    #[error(
        "'{name}' is not a valid name of a node or cluster: use 1 to {MAX_NAME_BYTES} bytes without control characters"
    )]
    Name { name: String },
    #[error("cannot listen on {address}: {reason}")]
    Listen { address: String, reason: String },
    #[error("TLS: {file}: {reason}")]
    Tls { file: String, reason: String },
}

impl NetError {
    /// May the same call succeed later without the caller changing anything?
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Lost { .. } | Self::Timeout { .. } | Self::Full { .. } | Self::Aborted { .. } => true,
            Self::NoOwner { .. } => true,
            Self::Refused { refusal, .. } => refusal.kind.is_retryable(),
            Self::TooLarge { .. } | Self::BadReply { .. } | Self::Insecure { .. } | Self::Name { .. } => false,
            Self::Listen { .. } | Self::Tls { .. } => false,
        }
    }
}

/// A handler's refusal. Errors of a service's own domain (a tier's error, the address of the active master) belong in
/// its replies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{kind}: {reason}")]
pub struct CallRefusal {
    pub kind: CallRefusalKind,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallRefusalKind {
    /// This node does not serve it, or has stopped serving it.
    NoSuchService,
    /// The body cannot be decoded.
    Malformed,
    /// Overloaded; retry later.
    Busy,
    /// The service tried and failed.
    Failed,
}

impl CallRefusalKind {
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::Busy)
    }
}

impl std::fmt::Display for CallRefusalKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoSuchService => "no such service",
            Self::Malformed => "malformed",
            Self::Busy => "busy",
            Self::Failed => "failed",
        })
    }
}

impl CallRefusal {
    pub fn new(kind: CallRefusalKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into() }
    }

    pub fn no_such_service(service: u16) -> Self {
        Self::new(CallRefusalKind::NoSuchService, service.to_string())
    }
}
