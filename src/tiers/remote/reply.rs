//! What a tier in another process replies. Pure.
//!
//! Invariant: a reply is what the tier's method returned, errors included. The caller's method decides how it is read.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::codec::CodecError;
use holdfast_model::days::Days;
use holdfast_model::id::Epoch;
use holdfast_model::quality::Record;
use holdfast_model::rows::{Compression, encode_rows};
use holdfast_net::envelope::{self, Bodies, Envelope, Message, PlainMessage};
use holdfast_net::row_messages::{self, BatchMeta, BlockMeta, ChunkMeta};
use serde::{Deserialize, Serialize};

use crate::archive::ArchivedRows;
use crate::archive::listing::PartitionListing;
use crate::cache::AnswerId;
use crate::cold::{ChangesSinceCold, ColdRead, NewerBlocks};
use crate::kv::{ChunkRead, Head, Snapshot};
use crate::mq::{MqRead, Offset};
use crate::{SinkHead, SinkRead, TierError};

/// `T` is the metadata of the method's result.
#[derive(Debug, Serialize, Deserialize)]
enum TierReply<T> {
    Returned(Result<T, TierError>),
    /// To a call: the result is longer than a reply may be. To be asked again over a stream.
    TooLong,
}

pub fn encode<T: Message>(result: Result<T, TierError>) -> Envelope {
    let mut bodies = Vec::new();
    Envelope::new(&TierReply::Returned(result.split(&mut bodies)), bodies)
}

pub fn too_long() -> Bytes {
    Envelope::new(&TierReply::<()>::TooLong, Vec::new()).to_bytes()
}

/// `None`: it is too long for a call.
pub fn decode<T: Message>(bytes: Bytes) -> Result<Option<Result<T, TierError>>, CodecError> {
    let (reply, mut bodies) = envelope::open::<TierReply<T::Meta>>("reply", bytes)?;
    let result = match reply {
        TierReply::Returned(meta) => Some(Result::join(meta, &mut bodies)?),
        TierReply::TooLong => None,
    };
    bodies.end().map(|()| result)
}

#[derive(Debug, Serialize, Deserialize)]
pub struct MqReadMeta {
    batches: Vec<(Offset, BatchMeta)>,
    low: Offset,
    end: Offset,
}

impl Message for MqRead {
    type Meta = MqReadMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> MqReadMeta {
        let Self { batches, low, end } = self;
        let batches = batches.into_iter().map(|(offset, batch)| (offset, batch.split(bodies))).collect();
        MqReadMeta { batches, low, end }
    }

    fn join(meta: MqReadMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let MqReadMeta { batches, low, end } = meta;
        let batches = batches.into_iter().map(|(offset, batch)| Ok((offset, Batch::join(batch, bodies)?)));
        Ok(Self { batches: batches.collect::<Result<_, CodecError>>()?, low, end })
    }
}

impl PlainMessage for Head {
    fn check(&self) -> Result<(), CodecError> {
        row_messages::check_applied(&self.applied)
    }
}

impl Message for ChunkRead {
    /// `None`: the chain is broken there.
    type Meta = Option<Vec<ChunkMeta>>;

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        match self {
            Self::Broken => None,
            Self::Next(chunks) => Some(chunks.into_iter().map(|chunk| chunk.split(bodies)).collect()),
        }
    }

    fn join(meta: Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let Some(chunks) = meta else { return Ok(Self::Broken) };
        Ok(Self::Next(chunks.into_iter().map(|chunk| Chunk::join(chunk, bodies)).collect::<Result<_, _>>()?))
    }
}

impl Message for Snapshot {
    /// The epoch, and the length of the state.
    type Meta = (Epoch, u64);

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        (self.epoch, self.state.split(bodies))
    }

    fn join((epoch, bytes): Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        Ok(Self { epoch, state: bodies.take(bytes)? })
    }
}

impl PlainMessage for AnswerId {}

impl PlainMessage for ArchivedRows {}
impl PlainMessage for PartitionListing {}

impl PlainMessage for SinkHead {
    fn check(&self) -> Result<(), CodecError> {
        row_messages::check_applied(&self.announced)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SinkReadMeta {
    record: Option<Arc<Record>>,
    blocks: Vec<BlockMeta>,
    absent: Days,
}

impl Message for SinkRead {
    type Meta = SinkReadMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> SinkReadMeta {
        let Self { record, blocks, absent } = self;
        SinkReadMeta { record, blocks: blocks.into_iter().map(|block| block.split(bodies)).collect(), absent }
    }

    fn join(meta: SinkReadMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let SinkReadMeta { record, blocks, absent } = meta;
        record.iter().try_for_each(|record| row_messages::check_record(record))?;
        let is_alone = blocks.len() == 1;
        let join = |meta: BlockMeta| {
            let (key, mut block) = <(BlockKey, StoredBlock)>::join(meta, bodies)?;
            if !is_alone {
                // Blocks are cached one by one: a small one must not keep the whole reply in memory.
                block.rows = Bytes::copy_from_slice(&block.rows);
            }
            Ok((key, block))
        };
        Ok(Self { record, blocks: blocks.into_iter().map(join).collect::<Result<_, CodecError>>()?, absent })
    }
}

impl Message for ChangesSinceCold {
    type Meta = (SinkReadMeta, NewerBlocks);

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        (self.state.split(bodies), self.newer)
    }

    fn join((state, newer): Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        newer.places.iter().try_for_each(|(_, key)| row_messages::check_key(key))?;
        Ok(Self { state: SinkRead::join(state, bodies)?, newer })
    }
}

/// A read of cold whose rows are encoded. Their reader knows the schema from its query.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EncodedColdRead {
    pub record: Option<Arc<Record>>,
    pub rows: Vec<Bytes>,
}

impl From<ColdRead> for EncodedColdRead {
    fn from(read: ColdRead) -> Self {
        let rows = read.rows.iter().map(|rows| encode_rows(rows, Compression::Plain).into());
        Self { record: read.record, rows: rows.collect() }
    }
}

impl Message for EncodedColdRead {
    /// The record, and the length of each batch.
    type Meta = (Option<Arc<Record>>, Vec<u64>);

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        let lengths = self.rows.iter().map(|rows| rows.len() as u64).collect();
        bodies.extend(self.rows);
        (self.record, lengths)
    }

    fn join((record, lengths): Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        record.iter().try_for_each(|record| row_messages::check_record(record))?;
        let rows = lengths.into_iter().map(|length| bodies.take(length)).collect::<Result<_, _>>()?;
        Ok(Self { record, rows })
    }
}
