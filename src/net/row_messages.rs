//! Batches, chunks and blocks as they travel between nodes, and the checks that received values have to pass. Pure.
//!
//! Invariant: no value that passes can break a tier or a role: spans go forward, ranges are in order, keys are valid.

use bytes::Bytes;
use holdfast_model::applied::{Applied, Progress};
use holdfast_model::batch::{Batch, BatchHeader, Chunk};
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Key, SourceId, Tip};
use holdfast_model::position::{Position, Span};
use holdfast_model::quality::Record;
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::OwnerChanges;
use serde::{Deserialize, Serialize};

use crate::envelope::{Bodies, Message, PlainMessage};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BatchMeta {
    header: BatchHeader,
    body_bytes: u64,
}

impl BatchMeta {
    pub fn body_bytes(&self) -> u64 {
        self.body_bytes
    }

    /// Joins a body that did not come in the same message.
    pub fn with_body(self, body: Bytes) -> Result<Batch, CodecError> {
        check_span(self.header.span)?;
        Ok(Batch { header: self.header, body })
    }
}

impl Message for Batch {
    type Meta = BatchMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> BatchMeta {
        let body_bytes = self.body.len() as u64;
        bodies.push(self.body);
        BatchMeta { header: self.header, body_bytes }
    }

    fn join(meta: BatchMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let body = bodies.take(meta.body_bytes)?;
        meta.with_body(body)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChunkMeta {
    id: Tip,
    previous: Tip,
    at_ms: i64,
    batches: Vec<BatchMeta>,
}

impl Message for Chunk {
    type Meta = ChunkMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> ChunkMeta {
        let Self { id, previous, at_ms, batches } = self;
        ChunkMeta { id, previous, at_ms, batches: batches.into_iter().map(|batch| batch.split(bodies)).collect() }
    }

    fn join(meta: ChunkMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let ChunkMeta { id, previous, at_ms, batches } = meta;
        ensure(id > previous, "chunk", "its id is not above its predecessor's")?;
        let batches = batches.into_iter().map(|batch| Batch::join(batch, bodies)).collect::<Result<_, _>>()?;
        Ok(Self { id, previous, at_ms, batches })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BlockMeta {
    key: BlockKey,
    version: Tip,
    rows_bytes: u64,
}

impl Message for (BlockKey, StoredBlock) {
    type Meta = BlockMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> BlockMeta {
        let (key, StoredBlock { version, rows }) = self;
        let rows_bytes = rows.len() as u64;
        bodies.push(rows);
        BlockMeta { key, version, rows_bytes }
    }

    fn join(meta: BlockMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let BlockMeta { key, version, rows_bytes } = meta;
        check_key(&key.key)?;
        Ok((key, StoredBlock { version, rows: bodies.take(rows_bytes)? }))
    }
}

impl PlainMessage for Tip {}

impl PlainMessage for Receipt {}

impl PlainMessage for OwnerChanges {}

pub fn ensure(holds: bool, what: &'static str, otherwise: &str) -> Result<(), CodecError> {
    if holds { Ok(()) } else { Err(CodecError::malformed(what, otherwise)) }
}

fn check_position(position: Position) -> Result<(), CodecError> {
    ensure(position.0 <= i128::MAX as u128, "position", "beyond the positive half of 128 bits")
}

fn check_span(span: Span) -> Result<(), CodecError> {
    check_position(span.to)?;
    ensure(span.from <= span.to, "span", "it goes backwards")
}

pub fn check_key(key: &Key) -> Result<(), CodecError> {
    ensure(Key::from_bytes(key.as_bytes()).is_some(), "block key", "not a partition key")
}

pub fn check_record(record: &Record) -> Result<(), CodecError> {
    record.commits.iter().try_for_each(|commits| check_span(commits.shown.span()))?;
    record.missing.iter().flat_map(|doubt| &doubt.positions).try_for_each(|positions| check_span(positions.span))
}

fn check_progress(progress: &Progress) -> Result<(), CodecError> {
    check_position(progress.top())?;
    let mut end = progress.high();
    for range in progress.beyond() {
        ensure(end < range.from && range.from < range.to, "progress", "ranges out of order")?;
        end = range.to;
    }
    Ok(())
}

pub fn check_delta(delta: &[(SourceId, Progress)]) -> Result<(), CodecError> {
    delta.iter().try_for_each(|(_, progress)| check_progress(progress))
}

pub fn check_applied(applied: &Applied) -> Result<(), CodecError> {
    applied.iter().try_for_each(|(_, progress)| check_progress(progress))
}
