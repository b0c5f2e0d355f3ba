//! Passes requests of peers to the tiers.
//!
//! Invariant: a request is passed on whole or not at all; no snapshot replaces a later one of the same client.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_net::envelope::{Bodies, Envelope, Message, PlainMessage};
use tokio::sync::Mutex;

use super::server_service::LocalTiers;
use crate::kv::{Append, Snapshot};
use crate::remote::reply::{self, EncodedColdRead};
use crate::remote::request::{TierCall, TierRequest};
use crate::{Sink, SinkName, SinkWrite, TierError};

/// The cache keeps the rows that it is given. A slice would keep the whole request alive, which its limit does not count.
fn detached(name: SinkName, mut write: SinkWrite) -> SinkWrite {
    if name == SinkName::Cache {
        write.blocks.iter_mut().for_each(|(_, block)| block.rows = Bytes::copy_from_slice(&block.rows));
    }
    write
}

/// Which client of which process put a snapshot, and the number that it gave the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SnapshotWrite {
    client: (u128, u64),
    number: u64,
}

pub struct RequestHandler {
    tiers: LocalTiers,
    /// By partition: the last snapshot whose write began. Locked during the write.
    snapshots: Vec<Mutex<Option<SnapshotWrite>>>,
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Joins a request's value with its rows, which must be all that came.
fn join<T: Message>(meta: T::Meta, mut bodies: Bodies) -> Result<T, CodecError> {
    let value = T::join(meta, &mut bodies)?;
    bodies.end().map(|()| value)
}

impl RequestHandler {
    pub fn new(tiers: LocalTiers) -> Self {
        let snapshots = (0..tiers.partitions).map(|_| Mutex::new(None)).collect();
        Self { tiers, snapshots }
    }

    pub fn tiers(&self) -> &LocalTiers {
        &self.tiers
    }

    /// Gives the reply, and the longest one that the client accepts to a call. `boot`: the peer's. An error: the request
    /// is malformed.
    pub async fn handle(&self, boot: u128, bytes: Bytes) -> Result<(u64, Envelope), CodecError> {
        let (request, bodies) = TierRequest::open(bytes, self.tiers.partitions)?;
        let TierRequest { partition, max_reply, call } = request;
        Ok((max_reply, self.call(boot, partition, call, bodies).await?))
    }

    async fn call(
        &self,
        boot: u128,
        partition: PartitionId,
        call: TierCall,
        mut bodies: Bodies,
    ) -> Result<Envelope, CodecError> {
        let LocalTiers { mq, kv, answers, .. } = &self.tiers;
        if !call.has_bodies() {
            bodies.end()?;
        }
        Ok(match call {
            TierCall::MqRead { from, max_bytes } => reply::encode(mq.read(partition, from, to_usize(max_bytes)).await),
            TierCall::MqTrim { before } => reply::encode(mq.trim(partition, before).await),
            TierCall::MqConfirm => reply::encode(mq.confirm().await),
            TierCall::KvHead => reply::encode(kv.head(partition).await),
            TierCall::KvTip => reply::encode(kv.tip(partition).await),
            TierCall::KvAppend(meta) => {
                let append = join::<Append>(meta, bodies)?;
                reply::encode(kv.append(partition, append).await)
            }
            TierCall::KvChunks { after, max_bytes } => {
                reply::encode(kv.chunks(partition, after, to_usize(max_bytes)).await)
            }
            TierCall::KvPutSnapshot { epoch, bytes, instance, number } => {
                let snapshot = Snapshot { epoch, state: bodies.take(bytes)? };
                bodies.end()?;
                let write = SnapshotWrite { client: (boot, instance), number };
                reply::encode(self.put_snapshot(partition, write, snapshot).await)
            }
            TierCall::KvSnapshot => reply::encode(kv.snapshot(partition).await),
            TierCall::KvTrim { through, before_ms } => reply::encode(kv.trim(partition, through, before_ms).await),
            TierCall::SinkHead(SinkName::Cold) => reply::encode(self.tiers.cold.head(partition).await),
            TierCall::SinkHead(name) => reply::encode(self.sink(name)?.head(partition).await),
            TierCall::SinkWrite(name, meta) => {
                let write = detached(name, join(meta, bodies)?);
                match name {
                    SinkName::Cold => reply::encode(self.tiers.cold.write(partition, write).await),
                    _ => reply::encode(self.sink(name)?.write(partition, write).await),
                }
            }
            TierCall::SinkPatch(name, meta, patches) => {
                let write = SinkWrite { patches, ..detached(name, join(meta, bodies)?) };
                reply::encode(self.sink(name)?.write(partition, write).await)
            }
            TierCall::SinkRead(name, query) => {
                query.check()?;
                reply::encode(self.sink(name)?.read(partition, query).await)
            }
            TierCall::ColdRead(query) => {
                query.check()?;
                reply::encode(self.tiers.cold.read(partition, query).await.map(EncodedColdRead::from))
            }
            TierCall::PutFile { name, bytes } => {
                let bytes = bodies.take(bytes)?;
                bodies.end()?;
                reply::encode(self.tiers.cold.put_file(partition, name, bytes).await)
            }
            TierCall::File(name) => reply::encode(self.tiers.cold.file(partition, name).await),
            TierCall::FilePart(name, part) => reply::encode(self.tiers.cold.file_part(partition, name, part).await),
            TierCall::RemoveFiles(names) => reply::encode(self.tiers.cold.remove_files(partition, names).await),
            TierCall::Files(folder) => reply::encode(self.tiers.cold.files(partition, folder).await),
            TierCall::Answers(id) => {
                reply::encode(answers.answers(partition, id).await.map(|found| found.map(|found| found.0)))
            }
            TierCall::AnswerIds => reply::encode(answers.answer_ids(partition).await),
            TierCall::ChangeAnswers(changes) => reply::encode(answers.change_answers(partition, changes).await),
        })
    }

    async fn put_snapshot(
        &self,
        partition: PartitionId,
        write: SnapshotWrite,
        snapshot: Snapshot,
    ) -> Result<(), TierError> {
        let mut last = self.snapshots[usize::from(partition.0)].lock().await;
        if last.is_some_and(|last| last.client == write.client && last.number >= write.number) {
            // Its client has given it up, and kv may have trimmed the chunks that the later snapshot made unnecessary.
            return Err(TierError::Busy { tier: "kv", reason: "a later snapshot has overtaken it".into() });
        }
        *last = Some(write);
        // Its owner removes files once kv has a snapshot without them. The kv of a replaced store would not fence that owner.
        self.tiers.mq.confirm().await.map_err(|error| TierError::Busy { tier: "kv", reason: error.to_string() })?;
        self.tiers.kv.put_snapshot(partition, snapshot).await
    }

    fn sink(&self, name: SinkName) -> Result<&Arc<dyn Sink>, CodecError> {
        match name {
            SinkName::Hot => Ok(&self.tiers.hot),
            SinkName::Cache => Ok(&self.tiers.cache),
            SinkName::Cold => Err(CodecError::malformed("request", "cold is not read by blocks")),
        }
    }
}
