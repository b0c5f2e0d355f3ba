//! The part of `query_service` that moves long work off the HTTP workers, where it would hold up small queries.
//!
//! Invariant: such work of a token runs only in one of its client's turns.

use std::sync::Arc;

use holdfast_rpc::caller::Caller;
use tokio::task::spawn_blocking;

use super::bound_query_service::{BoundQuery, NotedRows};
use super::client_turns_service::ClientTurn;
use super::query_service::{QueryRequest, QueryService};
use crate::QueryError;
use crate::read::reading::PartitionRead;
use crate::sql::parameters::QueryText;
use crate::sql::plan_cache::{PlanCache, PreparedQuery};

/// To run a query over so many stored bytes takes several times as long as a point query, and so does planning a text of so many.
const LONG_READ_BYTES: usize = 16 << 10;
const LONG_TEXT_BYTES: usize = 4 << 10;
/// A flood gives way if another client has asked within this time.
const SHARED_MS: i64 = 100;

impl QueryService {
    pub(crate) fn is_long(&self, reads: &[PartitionRead]) -> bool {
        reads.iter().map(PartitionRead::block_count).sum::<usize>() >= self.settings().offload_blocks
            || reads.iter().map(PartitionRead::stored_bytes).sum::<usize>() >= LONG_READ_BYTES
    }

    /// Without tokens every client is the operator, and nobody has to be kept from anybody.
    pub(crate) async fn turn(&self, request: QueryRequest<'_>, caller: &Caller) -> Option<Arc<ClientTurn>> {
        caller.tenant?;
        let mut turn = self.turns.take(request.client).await;
        if self.slots.was_shared_since(self.now_ms() - SHARED_MS) {
            self.turns.give_way(&mut turn, self.settings().deadline.duration() * 2 / 3).await;
        }
        Some(Arc::new(turn))
    }

    pub(crate) async fn prepare(
        &self,
        plans: &Arc<PlanCache>,
        request: QueryRequest<'_>,
        caller: &Caller,
    ) -> Result<Arc<PreparedQuery>, QueryError> {
        if request.text.size() < LONG_TEXT_BYTES {
            return plans.prepare(request.text);
        }
        let (plans, sql, params) = (plans.clone(), request.text.sql.to_owned(), request.text.params.map(str::to_owned));
        let turn = self.turn(request, caller).await;
        off_thread(turn, move || plans.prepare(QueryText { sql: &sql, params: params.as_deref() })).await
    }

    pub(crate) async fn offload(
        &self,
        query: &BoundQuery,
        reads: Vec<PartitionRead>,
        turn: Option<Arc<ClientTurn>>,
    ) -> Result<NotedRows, QueryError> {
        let (query, catalog, reader) = (query.clone(), self.catalog(), self.reader.clone());
        // Dropped with this future, as by `KILL`.
        let waiter = Arc::new(());
        let waiters = Arc::downgrade(&waiter);
        off_thread(turn, move || query.rows_while(&|| waiters.strong_count() > 0, &reads, &catalog, &reader)).await
    }
}

/// For work that belongs to no client.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, QueryError> {
    off_thread(None, || Ok(work())).await
}

/// Keeps the turn until the work ends, even if its query is cancelled before.
pub(crate) async fn off_thread<T: Send + 'static>(
    turn: Option<Arc<ClientTurn>>,
    work: impl FnOnce() -> Result<T, QueryError> + Send + 'static,
) -> Result<T, QueryError> {
    let running = spawn_blocking(move || (work(), turn).0);
    running.await.map_err(|error| QueryError::Internal(error.to_string()))?
}
