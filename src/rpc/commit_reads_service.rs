//! The reads of `state_service`, as of an earlier commit.
//!
//! Invariant: every read ends by its deadline. An owner of an earlier release does not answer.

use std::marker::PhantomData;
use std::sync::Arc;

use futures::FutureExt;
use holdfast_model::codec::CodecError;
use holdfast_model::commit::Commit;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_model::token::RowPlace;
use holdfast_net::envelope::{Message, PlainMessage};
use holdfast_net::link::Handler;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::cold::ChangesSinceCold;
use holdfast_tiers::{OwnerReads, SinkQuery, SinkRead, TierError, TierFuture};
use serde::{Deserialize, Serialize};

use super::message::{ReadArchive, ReadChangesSinceCold, ReadState};
use super::state_service::{ClusterStates, LocalStates, unavailable};

/// A read that an owner can answer as of a commit.
trait UndoableRead: PlainMessage + Clone + Send + Sync + 'static {
    const SERVICE: u16;
    type Answer: Message + Send;

    fn answer(self, commit: Commit, states: &LocalStates) -> TierFuture<'_, Self::Answer>;
}

impl UndoableRead for ReadState {
    const SERVICE: u16 = service::OWNER_READS_AT;
    type Answer = SinkRead;

    fn answer(self, commit: Commit, states: &LocalStates) -> TierFuture<'_, SinkRead> {
        states.read(Self { commit: Some(commit), ..self }).boxed()
    }
}

impl UndoableRead for ReadChangesSinceCold {
    const SERVICE: u16 = service::CHANGES_SINCE_COLD_AT;
    type Answer = ChangesSinceCold;

    fn answer(self, commit: Commit, states: &LocalStates) -> TierFuture<'_, ChangesSinceCold> {
        states.changes(Self { commit: Some(commit), ..self }).boxed()
    }
}

impl UndoableRead for ReadArchive {
    const SERVICE: u16 = service::ARCHIVE_AT;
    type Answer = ArchivedRows;

    fn answer(self, commit: Commit, states: &LocalStates) -> TierFuture<'_, ArchivedRows> {
        states.archive(Self { commit: Some(commit), ..self }).boxed()
    }
}

#[derive(Serialize, Deserialize)]
struct ReadAtCommit<R>(R, Commit);

impl<R: UndoableRead> PlainMessage for ReadAtCommit<R> {
    fn check(&self) -> Result<(), CodecError> {
        self.0.check()
    }
}

struct ReadAtCommitRpc<R>(PhantomData<R>);

impl<R: UndoableRead> Rpc for ReadAtCommitRpc<R> {
    const SERVICE: u16 = R::SERVICE;
    type Request = ReadAtCommit<R>;
    type Reply = Result<R::Answer, TierError>;
}

pub(crate) struct OwnersAtCommit {
    pub owners: ClusterStates,
    pub commit: Commit,
}

impl OwnersAtCommit {
    async fn ask<R: UndoableRead>(&self, partition: PartitionId, read: R) -> Result<R::Answer, TierError> {
        let ClusterStates { local, router, deadline } = &self.owners;
        let (task, local) = (Task::Compute(partition), read.clone().answer(self.commit, local));
        let request = || ReadAtCommit(read, self.commit);
        router
            .read_owner::<ReadAtCommitRpc<R>>(&task, request, local, deadline.duration())
            .await
            .map_err(unavailable)?
    }
}

impl OwnerReads for OwnersAtCommit {
    fn read(&self, partition: PartitionId, query: SinkQuery, after: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        self.ask(partition, ReadState { partition, query, after, commit: None }).boxed()
    }

    fn changes_since_cold(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        self.ask(partition, ReadChangesSinceCold { partition, query, commit: None }).boxed()
    }

    fn archive(&self, partition: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        self.ask(partition, ReadArchive { partition, table, commit: None }).boxed()
    }
}

/// By service: they answer the reads of other nodes.
pub fn handlers(states: &LocalStates) -> [(u16, Arc<dyn Handler>); 3] {
    [handler::<ReadState>, handler::<ReadChangesSinceCold>, handler::<ReadArchive>].map(|make| make(states.clone()))
}

fn handler<R: UndoableRead>(states: LocalStates) -> (u16, Arc<dyn Handler>) {
    let handler = rpc::serve::<ReadAtCommitRpc<R>>(move |ReadAtCommit(read, commit)| {
        let states = states.clone();
        async move { read.answer(commit, &states).await }.boxed()
    });
    (R::SERVICE, handler)
}
