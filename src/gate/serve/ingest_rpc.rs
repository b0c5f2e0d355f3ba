//! Rows on their way to the gate of another node, how that can fail, and when they may be sent again. Pure.
//!
//! Invariant: rows without an idempotency key are sent again only while it is certain that no gate took any of them. Once
//! that is uncertain it stays so, whatever a gate replies to the same rows later.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_net::envelope::{Bodies, Message, PlainMessage};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::partition::events::{IngestAck, IngestError, IngestRequest};

/// Why rows were not taken, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum IngestRpcError {
    /// The gate refused them.
    #[error("{0}")]
    Refused(IngestError),
    /// The gate was not reached: nothing was taken.
    #[error("the partition's gate cannot be reached: {0}")]
    NotRouted(String),
    /// Nothing was taken, and a retry will not change that.
    #[error("{0}")]
    Invalid(String),
    /// mq may have the rows.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The gate was lost after it got the request: mq may have the rows.
    #[error("{0}")]
    ConnectionLost(String),
}

impl IngestRpcError {
    pub fn of(error: IngestError) -> Self {
        match error {
            IngestError::GateStopped => Self::ConnectionLost(error.to_string()),
            _ if error.is_refusal() => Self::Refused(error),
            _ => Self::OutcomeUnknown(error.to_string()),
        }
    }

    /// The same failure in holdfast's own words: without what a tier or a connection has said, or its address.
    pub fn without_foreign_text(&self) -> Self {
        use IngestError::{
            Backlog, Busy, Draining, Fenced, GateStopped, KeyReused, NoTierAvailable, Shed, Unavailable,
        };
        let see_status = || "the operator can see why".to_owned();
        match self {
            Self::Refused(Busy | Backlog { .. } | KeyReused | Fenced | Draining | Shed { .. } | GateStopped) => {
                self.clone()
            }
            Self::Refused(NoTierAvailable { .. }) => Self::Refused(NoTierAvailable { reason: see_status() }),
            Self::NotRouted(_) => Self::NotRouted(see_status()),
            Self::Invalid(_) => {
                Self::Invalid(format!("the node of the partition's gate refuses the rows: {}", see_status()))
            }
            Self::Refused(Unavailable(_)) | Self::OutcomeUnknown(_) => {
                Self::OutcomeUnknown("a tier or a node has not confirmed the rows".into())
            }
            Self::ConnectionLost(_) => Self::ConnectionLost("the partition's gate was lost during the request".into()),
        }
    }

    /// Is it certain that nothing was taken?
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NotRouted(_) | Self::Invalid(_))
    }

    /// May the same rows be sent again, to the partition's next owner?
    pub fn is_retryable(&self, keyed: bool) -> bool {
        match self {
            Self::NotRouted(_) | Self::Refused(IngestError::Fenced | IngestError::Draining) => true,
            Self::ConnectionLost(_) => keyed,
            Self::Refused(_) | Self::Invalid(_) | Self::OutcomeUnknown(_) => false,
        }
    }

    /// The error of all attempts together, this being the last. `was_lost`: an earlier attempt lost its gate.
    pub fn after(self, was_lost: bool) -> Self {
        let is_final = matches!(self, Self::Refused(IngestError::KeyReused));
        if was_lost && self.is_refusal() && !is_final {
            return Self::OutcomeUnknown(format!("a gate was lost during the request, and then: {self}"));
        }
        self
    }
}

/// An `IngestRequest` for a gate on another node, which has to know the same table.
#[derive(Debug, PartialEq)]
pub struct RemoteIngest {
    meta: RemoteIngestMeta,
    body: Bytes,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoteIngestMeta {
    partition: PartitionId,
    table: Arc<str>,
    /// Of the table's columns, and of what the rows mean.
    schema: u64,
    key: Option<Arc<str>>,
    rows: u32,
    weighted: bool,
    hours: Option<(i32, i32)>,
    body_bytes: u64,
}

/// Room for the metadata beside the longest rows.
pub const MAX_META_BYTES: usize = 4 << 10;

impl RemoteIngest {
    pub fn new(partition: PartitionId, request: &IngestRequest) -> Self {
        let IngestRequest { table, key, body, rows, weighted, hours, .. } = request;
        let meta = RemoteIngestMeta {
            partition,
            table: table.name.clone(),
            schema: request.schema(),
            key: key.clone(),
            rows: *rows,
            weighted: *weighted,
            hours: *hours,
            body_bytes: body.len() as u64,
        };
        Self { meta, body: body.clone() }
    }

    /// `None`: this node has another table of that name, or none.
    pub fn resolve(self, catalog: &Catalog) -> Option<(PartitionId, IngestRequest)> {
        let RemoteIngestMeta { partition, table, schema, key, rows, weighted, hours, .. } = self.meta;
        let table = catalog.table(&table)?.clone();
        let replaces = table.upsert_fingerprint == Some(schema);
        let is_known = replaces || table.fingerprint == schema;
        is_known.then(|| (partition, IngestRequest { table, key, body: self.body, rows, weighted, replaces, hours }))
    }
}

impl Message for RemoteIngest {
    type Meta = RemoteIngestMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> RemoteIngestMeta {
        bodies.push(self.body);
        self.meta
    }

    fn join(meta: RemoteIngestMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        if meta.rows == 0 {
            return Err(CodecError::malformed("ingest request", "no rows"));
        }
        let body = bodies.take(meta.body_bytes)?;
        Ok(Self { meta, body })
    }
}

impl PlainMessage for IngestAck {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::events::Durability;
    use holdfast_model::token::RowPlace;
    use holdfast_net::envelope;

    #[test]
    fn rows_without_a_key_are_offered_again_only_where_nothing_was_taken() {
        let lost = IngestRpcError::of(IngestError::GateStopped);
        assert!(!lost.is_refusal() && lost.is_retryable(true) && !lost.is_retryable(false));
        for failure in [IngestRpcError::NotRouted("restarting".into()), IngestRpcError::Refused(IngestError::Draining)]
        {
            assert!(failure.is_refusal() && failure.is_retryable(true) && failure.is_retryable(false));
        }
        assert!(!IngestRpcError::of(IngestError::Busy).is_retryable(true), "the client is told when to come again");
    }

    #[test]
    fn what_was_once_uncertain_stays_so() {
        let busy = IngestRpcError::Refused(IngestError::Busy);
        assert_eq!(busy.clone().after(false), busy);
        assert!(!busy.after(true).is_refusal());
        assert_eq!(
            IngestRpcError::of(IngestError::KeyReused).after(true),
            IngestRpcError::Refused(IngestError::KeyReused)
        );
    }

    #[test]
    fn answers_mean_the_same_on_the_other_side() {
        type Reply = Result<IngestAck, IngestRpcError>;
        let sent = |reply: Reply| envelope::decode::<Reply>("reply", envelope::encode(reply).to_bytes());
        let last = RowPlace::in_request("orders", "a", 3);
        let accepted = Ok(IngestAck { rows: 3, duplicate: true, durability: Durability::Kv, last });
        assert_eq!(sent(accepted.clone()), Ok(accepted));
        let errors = [
            IngestError::Busy,
            IngestError::Backlog { batches: 4 },
            IngestError::KeyReused,
            IngestError::Fenced,
            IngestError::Draining,
            IngestError::NoTierAvailable { reason: "the disk is full".into() },
            IngestError::Shed { rows: 5 },
            IngestError::GateStopped,
        ];
        for failure in errors.map(IngestRpcError::of) {
            assert_eq!(sent(Err(failure.clone())), Ok(Err(failure)));
        }
    }
}
