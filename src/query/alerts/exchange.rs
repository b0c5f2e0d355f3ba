//! What two query nodes tell each other about alerts. Request and reply have one form. Pure.
//!
//! Invariant: a message may be lost or repeated. Changes are sent until a reply confirms them.

use holdfast_model::task::{BootId, NodeName};
use holdfast_net::envelope::PlainMessage;
use serde::{Deserialize, Serialize};

use super::leadership::Stance;
use super::record::AlertRecord;

/// A process's board under one set of definitions. Versions of different boards are unrelated.
pub type BoardId = (BootId, u64);

/// A rule's fingerprint, and the number of one of its scopes.
pub type RecordId = (u64, usize);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AlertExchange {
    pub(super) node: NodeName,
    pub(super) stance: Stance,
    pub(super) board: BoardId,
    pub(super) changes: Vec<(RecordId, AlertRecord)>,
    /// The sender's version up to which the receiver has everything now, and whether that is the latest.
    pub(super) through: (u64, bool),
    /// What the sender has of the receiver's board.
    pub(super) has: Option<(BoardId, u64)>,
}

impl PlainMessage for AlertExchange {}
