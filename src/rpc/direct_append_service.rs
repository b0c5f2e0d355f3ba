//! Brings the batches that mq refuses from captures to the gates of their partitions, on any node.
//!
//! Invariant: every batch gets an outcome in bounded time; nothing is kept here.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::batch::Batch;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_model::units::Millis;
use holdfast_net::envelope::{Bodies, Message, PlainMessage};
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::row_messages::BatchMeta;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use serde::{Deserialize, Serialize};

use super::direct_append::DirectAppendOutcome;
use super::message::{DirectAppend, DirectGates};
use super::push_service::LocalPartition;

struct DirectAppendRpc;

impl Rpc for DirectAppendRpc {
    const SERVICE: u16 = service::DIRECT_APPEND;
    type Request = DirectAppend;
    type Reply = DirectAppendOutcome;
}

#[derive(Serialize, Deserialize)]
pub struct DirectAppendMeta {
    partition: PartitionId,
    batch: BatchMeta,
    changes: u32,
}

impl Message for DirectAppend {
    type Meta = DirectAppendMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> DirectAppendMeta {
        let Self { partition, batch, changes } = self;
        DirectAppendMeta { partition, batch: batch.split(bodies), changes }
    }

    fn join(meta: DirectAppendMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let DirectAppendMeta { partition, batch, changes } = meta;
        Ok(Self { partition, batch: Batch::join(batch, bodies)?, changes })
    }
}

impl PlainMessage for DirectAppendOutcome {}

fn failed(reason: impl ToString) -> DirectAppendOutcome {
    DirectAppendOutcome::Failed { reason: reason.to_string() }
}

async fn append_here(gates: &LocalPartition<DirectAppend>, append: DirectAppend) -> DirectAppendOutcome {
    let Some(gate) = gates(append.partition) else { return failed("the partition's gate is not on this node") };
    gate.send(append).await.unwrap_or_else(failed)
}

/// The gates of all partitions.
pub struct ClusterGates {
    pub local: LocalPartition<DirectAppend>,
    pub router: TaskRouter,
    /// For one batch.
    pub deadline: Millis,
}

impl DirectGates for ClusterGates {
    fn append_direct(&self, partition: PartitionId, batch: Batch, changes: u32) -> BoxFuture<'_, DirectAppendOutcome> {
        async move {
            let append = DirectAppend { partition, batch, changes };
            let (task, local) = (Task::Gate(partition), append_here(&self.local, append.clone()));
            let deadline = self.deadline.duration();
            self.router.call_owner::<DirectAppendRpc>(&task, || append, local, deadline).await.unwrap_or_else(failed)
        }
        .boxed()
    }
}

/// Takes the batches that captures of other nodes bring.
pub fn handler(gates: LocalPartition<DirectAppend>) -> Arc<dyn Handler> {
    rpc::serve::<DirectAppendRpc>(move |append| {
        let gates = gates.clone();
        async move { append_here(&gates, append).await }.boxed()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::batch::{BatchHeader, BatchTime};
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};
    use holdfast_net::envelope;

    #[test]
    fn a_batch_arrives_as_it_was_sent_and_a_part_of_it_is_none() {
        let header = BatchHeader {
            source: SourceId::Stream { name: "db/shop.orders".into(), incarnation: 2 },
            span: Span::new(Position(3), Position(9)),
            table: "orders".into(),
            schema: 7,
            rows: 2,
            weighted: true,
            positioned: true,
            time: BatchTime::watermark(5),
            hours: None,
        };
        let batch = Batch { header, body: Bytes::from_static(b"two rows") };
        let append = DirectAppend { partition: PartitionId(300), batch, changes: 1 };
        let bytes = envelope::encode(append.clone()).to_bytes();
        let decode = |bytes| envelope::decode::<DirectAppend>("batch", bytes);
        assert_eq!(decode(bytes.clone()), Ok(append));
        assert!((0..bytes.len()).all(|length| decode(bytes.slice(..length)).is_err()));
    }
}
