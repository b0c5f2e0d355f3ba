//! What a process asks of a tier in another process. Pure.
//!
//! Invariant: a request that was opened is safe to pass to a tier: its partition exists, and it holds nothing that a tier
//! asserts against as a bug of its caller.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::applied::AppliedDelta;
use holdfast_model::batch::Chunk;
use holdfast_model::block::{BlockKey, MetricTableId, StoredBlock};
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Epoch, PartitionId, SourceId, Tip};
use holdfast_model::patch::BlockPatch;
use holdfast_model::quality::Record;
use holdfast_net::envelope::{self, Bodies, Envelope, Message, PlainMessage};
use holdfast_net::row_messages::{self, BlockMeta, ChunkMeta, ensure};
use serde::{Deserialize, Serialize};

use crate::cache::{AnswerChanges, AnswerId};
use crate::cold::ColdQuery;
use crate::kv::Append;
use crate::mq::Offset;
use crate::{SinkName, SinkQuery, SinkWrite};

#[derive(Debug, Serialize, Deserialize)]
pub struct TierRequest {
    pub partition: PartitionId,
    /// The longest reply that the client accepts to a call.
    pub max_reply: u64,
    pub call: TierCall,
}

/// The methods of the tiers' traits, without `publish` and `arrived`: these have streams of their own.
#[derive(Debug, Serialize, Deserialize)]
pub enum TierCall {
    MqRead {
        from: Offset,
        max_bytes: u64,
    },
    MqTrim {
        before: Offset,
    },
    KvHead,
    KvAppend(AppendMeta),
    KvChunks {
        after: Tip,
        max_bytes: u64,
    },
    /// Nothing chains snapshots, so `instance` (of the client) and `number` keep an older one from replacing a newer one.
    KvPutSnapshot {
        epoch: Epoch,
        bytes: u64,
        instance: u64,
        number: u64,
    },
    KvSnapshot,
    KvTrim {
        through: Tip,
        before_ms: i64,
    },
    SinkHead(SinkName),
    SinkWrite(SinkName, SinkWriteMeta),
    SinkRead(SinkName, SinkQuery),
    KvTip,
    ColdRead(ColdQuery),
    PutFile {
        name: Arc<str>,
        bytes: u64,
    },
    File(Arc<str>),
    RemoveFiles(Vec<Arc<str>>),
    FilePart(Arc<str>, Range<u64>),
    /// The names of all files in a folder.
    Files(Arc<str>),
    Answers(AnswerId),
    AnswerIds,
    ChangeAnswers(AnswerChanges),
    /// A write with patches. A store that does not know this call refuses it, and then gets whole blocks.
    SinkPatch(SinkName, SinkWriteMeta, Vec<(BlockKey, BlockPatch)>),
    /// Only to a store whose mq is in a bucket.
    MqConfirm,
}

impl TierCall {
    pub fn has_bodies(&self) -> bool {
        let is_write = matches!(self, Self::SinkWrite(..) | Self::SinkPatch(..));
        is_write || matches!(self, Self::KvAppend(_) | Self::KvPutSnapshot { .. } | Self::PutFile { .. })
    }
}

impl TierRequest {
    pub fn seal(&self, bodies: Vec<Bytes>) -> Envelope {
        Envelope::new(self, bodies)
    }

    /// `partitions`: how many the cluster has.
    pub fn open(bytes: Bytes, partitions: u16) -> Result<(Self, Bodies), CodecError> {
        let (request, bodies) = envelope::open::<Self>("request", bytes)?;
        check_partition(request.partition, partitions)?;
        Ok((request, bodies))
    }
}

pub fn check_partition(partition: PartitionId, partitions: u16) -> Result<(), CodecError> {
    ensure(partition.0 < partitions, "partition", "there is no such partition")
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AppendMeta {
    chunk: ChunkMeta,
    offset: Offset,
    applied: AppliedDelta,
    forget: Vec<SourceId>,
}

impl Message for Append {
    type Meta = AppendMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> AppendMeta {
        let Self { chunk, offset, applied, forget } = self;
        AppendMeta { chunk: chunk.split(bodies), offset, applied, forget }
    }

    fn join(meta: AppendMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let AppendMeta { chunk, offset, applied, forget } = meta;
        row_messages::check_delta(&applied)?;
        Ok(Self { chunk: Chunk::join(chunk, bodies)?, offset, applied, forget })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SinkWriteMeta {
    expect: Tip,
    tip: Tip,
    announce: AppliedDelta,
    forget: Vec<SourceId>,
    blocks: Vec<BlockMeta>,
    remove: Vec<BlockKey>,
    anew: Vec<MetricTableId>,
    record: Option<Record>,
}

impl Message for SinkWrite {
    type Meta = SinkWriteMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> SinkWriteMeta {
        // Embedded sinks skip no rows, so they need no `begins_base`.
        let Self { expect, tip, announce, forget, blocks, patches, begins_base: _, remove, anew, record } = self;
        assert!(patches.is_empty(), "patches travel beside the write");
        let blocks = blocks.into_iter().map(|block| block.split(bodies)).collect();
        SinkWriteMeta { expect, tip, announce, forget, blocks, remove, anew, record }
    }

    fn join(meta: SinkWriteMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let SinkWriteMeta { expect, tip, announce, forget, blocks, remove, anew, record } = meta;
        ensure(tip > expect, "write", "it does not move the tip forward")?;
        ensure(record.is_some() || remove.is_empty(), "write", "blocks are removed only beside a record")?;
        row_messages::check_delta(&announce)?;
        record.iter().try_for_each(row_messages::check_record)?;
        remove.iter().try_for_each(|block| row_messages::check_key(&block.key))?;
        let blocks = blocks.into_iter().map(|block| <(BlockKey, StoredBlock)>::join(block, bodies));
        let blocks = blocks.collect::<Result<_, _>>()?;
        Ok(Self { expect, tip, announce, forget, blocks, remove, anew, record, ..Self::default() })
    }
}

impl PlainMessage for SinkQuery {
    fn check(&self) -> Result<(), CodecError> {
        self.keys.iter().flatten().try_for_each(row_messages::check_key)
    }
}

impl PlainMessage for ColdQuery {
    fn check(&self) -> Result<(), CodecError> {
        self.blocks.check()?;
        self.newer.iter().flat_map(|newer| &newer.places).try_for_each(|(_, key)| row_messages::check_key(key))
    }
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
