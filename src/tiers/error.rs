//! How a call to a tier can fail.
//!
//! Invariant: an error says what its caller may rely on: whether the call was done, and whether it may succeed later. It
//! arrives at another node as the same kind of error.

use holdfast_model::codec::CodecError;
use holdfast_model::format::former::BUSY_OWNER;
use holdfast_model::id::Tip;
use holdfast_model::mode::Tier;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

/// The build lacks the feature `drivers`, and this service is asked for.
#[derive(Debug, Error, Clone, Copy)]
#[error("{}; {}", self.reason(), Self::REMEDY)]
pub struct MissingDriver(pub &'static str);

impl MissingDriver {
    pub const REMEDY: &str = "install a package, or build with `cargo build --release`";

    pub fn reason(self) -> String {
        format!("this is the demo's build, which has no driver for {}", self.0)
    }
}

/// Why a tier did not do what it was asked.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum TierError {
    /// A writer with a higher epoch was here: the caller lost its task and must stop writing permanently.
    #[error("{tier}: fenced: a newer owner has written {found}")]
    Fenced { tier: &'static str, found: Tip },
    /// The tier's tip is not the one that the write builds on: the tier lost writes, or the caller is new. Read the head
    /// and write again what the tier lacks.
    #[error("{tier}: its tip is {found}, not the one that the write builds on")]
    Moved { tier: &'static str, found: Tip },
    /// No answer, or the tier says that it cannot: whether the call was done is not known.
    #[error("{tier}: unavailable: {reason}")]
    Unavailable { tier: &'static str, reason: String },
    /// There was no room for the call, in its adapter or beside other calls. It was not done, and it says nothing about
    /// the tier's health.
    #[error("{tier}: busy: {reason}")]
    Busy { tier: &'static str, reason: String },
    /// The tier has no room for a write, which was not done. Later writes may succeed: the tier forgets old data.
    #[error("{tier}: full: {reason}")]
    Full { tier: &'static str, reason: String },
    #[error("{tier}: {place}: {source}")]
    Damaged { tier: &'static str, place: String, source: CodecError },
    /// The write was not done. The same blocks are accepted whole.
    #[error("{tier}: it does not have the block that a patch builds on")]
    Unpatchable { tier: &'static str },
}

impl TierError {
    /// A refusal that passes within a moment: the owner reads earlier results of a day that has changed.
    pub fn busy_owner() -> Self {
        Self::Unavailable { tier: crate::STATE, reason: BUSY_OWNER.into() }
    }

    pub fn is_busy_owner(&self) -> bool {
        matches!(self, Self::Unavailable { reason, .. } if reason == BUSY_OWNER)
    }

    /// `None`: it is an error of a partition's owner, or of the masters.
    pub fn tier(&self) -> Option<Tier> {
        let (Self::Fenced { tier, .. }
        | Self::Moved { tier, .. }
        | Self::Unavailable { tier, .. }
        | Self::Busy { tier, .. }
        | Self::Full { tier, .. }
        | Self::Damaged { tier, .. }
        | Self::Unpatchable { tier }) = self;
        Tier::named(tier)
    }

    /// May the same call succeed later without the caller changing anything?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Busy { .. } | Self::Full { .. })
    }
}

/// What errors of partitions' owners name as their tier.
pub const STATE: &str = "state";

/// `TierError` as it is sent to other nodes.
#[derive(Serialize, Deserialize)]
struct SentError {
    tier: String,
    kind: SentKind,
}

#[derive(Serialize, Deserialize)]
enum SentKind {
    Fenced { found: Tip },
    Moved { found: Tip },
    Unavailable { reason: String },
    Busy { reason: String },
    Full { reason: String },
    Damaged { place: String, reason: String },
    Unpatchable,
}

impl Serialize for TierError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (tier, kind) = match self.clone() {
            TierError::Fenced { tier, found } => (tier, SentKind::Fenced { found }),
            TierError::Moved { tier, found } => (tier, SentKind::Moved { found }),
            TierError::Unavailable { tier, reason } => (tier, SentKind::Unavailable { reason }),
            TierError::Busy { tier, reason } => (tier, SentKind::Busy { reason }),
            TierError::Full { tier, reason } => (tier, SentKind::Full { reason }),
            TierError::Unpatchable { tier } => (tier, SentKind::Unpatchable),
            TierError::Damaged { tier, place, source } => {
                (tier, SentKind::Damaged { place, reason: source.to_string() })
            }
        };
        SentError { tier: tier.into(), kind }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TierError {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let SentError { tier, kind } = SentError::deserialize(deserializer)?;
        let names = Tier::ALL.map(Tier::name).into_iter().chain([STATE]);
        let tier = names.into_iter().find(|name| *name == tier).unwrap_or("a tier");
        Ok(match kind {
            SentKind::Fenced { found } => Self::Fenced { tier, found },
            SentKind::Moved { found } => Self::Moved { tier, found },
            SentKind::Unavailable { reason } => Self::Unavailable { tier, reason },
            SentKind::Busy { reason } => Self::Busy { tier, reason },
            SentKind::Full { reason } => Self::Full { tier, reason },
            SentKind::Unpatchable => Self::Unpatchable { tier },
            SentKind::Damaged { place, reason } => {
                Self::Damaged { tier, place, source: CodecError::malformed("its node says", reason) }
            }
        })
    }
}
