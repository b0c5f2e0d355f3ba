//! What goes over the streams of the service STORE. Pure.
//!
//! | stream | from the client | from the store |
//! |---|---|---|
//! | `Request` | the request, in items of any length | the reply's length (u64 le), then the reply likewise |
//! | `Publish` | `PublicationItem`s, each with its rows or followed by them | lists of `PublishResult` |
//! | `Watch` | lists of `Watch`, each in place of the partition's one before | lists of `WatchResult` |
//!
//! Invariant: publications of one process reach mq in the order of their numbers, and none of a session once a later
//! session has begun.

use bytes::Bytes;
use holdfast_model::batch::Batch;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::PartitionId;
use holdfast_net::envelope::{self, Bodies, Envelope, Message};
use holdfast_net::row_messages::BatchMeta;
use serde::{Deserialize, Serialize};

use crate::TierError;
use crate::mq::Offset;

/// The first item of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    /// The length of the request that follows.
    Request {
        bytes: u64,
    },
    /// `instance`: which of the process's clients; `session`: grows with each stream of it.
    Publish {
        instance: u64,
        session: u64,
    },
    Watch,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PublicationItem {
    pub number: u64,
    pub partition: PartitionId,
    pub batch: BatchMeta,
}

/// Rows up to this length are in the same item.
const INLINE_BYTES: usize = 48 << 10;

impl PublicationItem {
    /// The item, and the rows that follow it if they are long.
    pub fn seal(number: u64, partition: PartitionId, batch: Batch) -> (Bytes, Option<Bytes>) {
        let mut bodies = Vec::with_capacity(1);
        let item = Self { number, partition, batch: batch.split(&mut bodies) };
        if item.batch.body_bytes() <= INLINE_BYTES as u64 {
            return (Envelope::new(&item, bodies).to_bytes(), None);
        }
        (Envelope::new(&item, Vec::new()).to_bytes(), bodies.pop())
    }

    pub fn open(item: Bytes) -> Result<(Self, Bodies), CodecError> {
        envelope::open("publication", item)
    }
}

/// The number of a publication, and its offset in mq.
pub type PublishResult = (u64, Result<Offset, TierError>);

/// A request to report when there is a batch from this offset on; `None`: nobody waits for the partition any more.
pub type Watch = (PartitionId, Option<Offset>);

/// There is a batch from this offset on, or mq could not watch for it.
pub type WatchResult = (PartitionId, Offset, Result<(), TierError>);

/// Results in one item at most, so that it surely fits.
pub const RESULTS_PER_ITEM: usize = 256;

pub fn seal<T: Serialize>(item: &T) -> Bytes {
    codec::to_bytes(item).into()
}

pub fn open<T: serde::de::DeserializeOwned>(item: &Bytes) -> Result<T, CodecError> {
    codec::from_bytes("item", item)
}
