//! The part of `query_service` that answers a query over one table of rows. It aggregates one partition while the next ones are scanned.
//!
//! Invariant: it holds the rows of only a few partitions at a time. The evidence is that of all partitions that the answer depends on.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use arrow::array::RecordBatch;
use futures::future::{Either, select};
use futures::stream::{self, StreamExt};
use holdfast_model::aggregate_call::Function;
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::expr::{EvaluationContext, Expr};
use holdfast_model::work_limit::{WorkLimit, WorkStep};
use tokio::sync::mpsc;

use super::bound_query_service::{BoundQuery, NotedRows, read_keys};
use super::offload_service::on_thread;
use super::query_service::{QueryRequest, QueryService};
use super::share_service::QueryShare;
use crate::QueryError;
use crate::engine::row_blocks::{RowBlocks, only_counted};
use crate::engine::{BlocksNeeded, Execution, SuspendedExecution};
use crate::quality::PartitionEvidence;
use crate::read::reader_service::BlockReader;
use crate::read::scan::numbering::can_be_numbered;
use crate::read::scan::pieces::{ScannedRows, SegmentPiece};
use crate::read::scan_service::{AskedRows, RowsMoment, ScanUse};
use crate::sql::plan::PlannedAggregate;

/// Partitions that are scanned at once. Each holds whole files in memory.
const PARALLEL_SCANS: usize = 3;

pub(crate) struct StreamedRows {
    pub evidence: Vec<PartitionEvidence>,
    pub read_bytes: usize,
    pub rows: NotedRows,
}

type Scanned = Result<(PartitionEvidence, Vec<RecordBatch>), QueryError>;

/// What other threads need of the query.
struct RowStream {
    query: BoundQuery,
    blocks: RowBlocks,
    catalog: Arc<Catalog>,
    reader: Arc<BlockReader>,
}

impl QueryService {
    pub(crate) async fn stream_rows(
        &self,
        (query, catalog): (&BoundQuery, &Arc<Catalog>),
        (request, commit, until): (QueryRequest<'_>, Option<Commit>, Instant),
        share: &Arc<QueryShare>,
    ) -> Result<StreamedRows, QueryError> {
        let plan = &query.prepared.plan;
        let rows = Arc::new(RowStream {
            query: query.clone(),
            blocks: RowBlocks::for_plan(plan),
            catalog: catalog.clone(),
            reader: self.reader.clone(),
        });
        let (table, first_day) = (&plan.table, query.cut.map(|cut| cut.first_day));
        let mut keys = read_keys(plan, &query.bound.scan, self.partitions);
        let counted = &if keys.len() == 1 { Vec::from_iter(only_counted(plan)) } else { Vec::new() };
        let asked = &AskedRows {
            catalog,
            table,
            first_day,
            after: request.after,
            until,
            used_as: ScanUse::Stream,
            counted,
            read_bytes: 0.into(),
        };
        let columns = &rows.blocks.columns;
        let scan = |key| async move { self.reader.scan_rows(asked, &RowsMoment::at(commit), key, columns).await };
        let at_once = if share.is_of_flood() { 1 } else { PARALLEL_SCANS };
        if keys.len() == 1 {
            let key = keys.remove(0);
            let moment = request.document.and_then(|it| it.moment.get()).filter(|_| commit.is_none());
            let pinned = moment.and_then(|it| it.archive(key.partition, &table.metric.table.name));
            let moment = pinned.map_or_else(|| RowsMoment::at(commit), RowsMoment::of_document);
            let aggregated_by = can_merge(query, counted).then_some(query.prepared.id);
            let (evidence, scanned) =
                Box::pin(self.reader.scan_pieces(asked, &moment, key, columns, aggregated_by)).await?;
            return rows.clone().reduce_sole(evidence, scanned, share).await;
        }
        let mut scans = stream::iter(keys).map(scan).buffered(at_once);
        let (sender, receiver) = mpsc::channel(1);
        let scanning = Box::pin(async move {
            while let Some(scanned) = scans.next().await
                && sender.send(scanned).await.is_ok()
            {}
        });
        match select(scanning, Box::pin(rows.reduce(receiver, &asked.read_bytes, share))).await {
            Either::Left(((), reducing)) => reducing.await,
            Either::Right((answer, _)) => answer,
        }
    }
}

/// Do the same rows always give the same aggregates, and can those be merged once the `counted` columns are numbered?
fn can_merge(query: &BoundQuery, counted: &[usize]) -> bool {
    let plan = &query.prepared.plan;
    let is_numbered = |argument: &Expr| {
        can_be_numbered(argument.data_type())
            && argument.as_column().is_some_and(|read| counted.contains(&plan.read_columns[read]))
    };
    let merges = |call: &PlannedAggregate| {
        call.function != Function::CountDistinct || call.argument.as_ref().is_some_and(is_numbered)
    };
    !query.prepared.summary.depends_on_now
        && query.own_calendar.is_none()
        && plan.grouping.as_ref().is_some_and(|grouping| grouping.aggregates.iter().all(merges))
}

impl RowStream {
    /// As `reduce`, in one piece of work. For one merchant's rows, to change threads costs as much as they do.
    async fn reduce_sole(
        self: Arc<Self>,
        evidence: PartitionEvidence,
        scanned: ScannedRows,
        share: &Arc<QueryShare>,
    ) -> Result<StreamedRows, QueryError> {
        let read_bytes = scanned.bytes();
        let rows = on_thread(share, move |limit| {
            let (mut kept, _) = self.push(self.nothing(), scanned.batches, read_bytes, &**limit)?;
            for piece in scanned.pieces {
                kept = self.merge(kept, piece, read_bytes, &**limit)?;
            }
            self.finish(kept, read_bytes, &**limit)
        });
        Ok(StreamedRows { evidence: vec![evidence], read_bytes, rows: rows.await?? })
    }

    fn nothing(&self) -> SuspendedExecution {
        Execution::new(&self.query.prepared.plan, &self.query.bound, 0).suspend()
    }

    fn merge(
        &self,
        kept: SuspendedExecution,
        piece: SegmentPiece,
        read_bytes: usize,
        limit: &dyn WorkLimit,
    ) -> Result<SuspendedExecution, QueryError> {
        let groups = match piece {
            SegmentPiece::Known(groups) => groups,
            SegmentPiece::New(rows, slot) => {
                let (own, _) = self.push(self.nothing(), vec![rows], read_bytes, limit)?;
                let groups = self.resumed(own, limit, |execution, context| {
                    // What stopped work has given must not be kept.
                    context.allow(WorkStep::Holding(execution.bytes() + execution.final_bytes()))?;
                    Ok(Arc::new(execution.into_partial()))
                })?;
                slot.keep(groups.clone());
                groups
            }
        };
        self.resumed(kept, limit, |mut execution, context| {
            execution.merge(&groups, context)?;
            self.check_memory(execution.bytes(), read_bytes)?;
            Ok(execution.suspend())
        })
    }

    /// `held_bytes`: what the scans count against `scan_limit`.
    async fn reduce(
        self: &Arc<Self>,
        mut scans: mpsc::Receiver<Scanned>,
        held_bytes: &AtomicUsize,
        share: &Arc<QueryShare>,
    ) -> Result<StreamedRows, QueryError> {
        let (mut evidence, mut read_bytes, mut needed) = (Vec::new(), 0, BlocksNeeded::More);
        let mut kept = self.nothing();
        while needed == BlocksNeeded::More
            && let Some((of_partition, rows)) = scans.recv().await.transpose()?
        {
            evidence.push(of_partition);
            let (stream, bytes) = (self.clone(), rows.iter().map(RecordBatch::get_array_memory_size).sum::<usize>());
            read_bytes += bytes;
            // Once in any case: a constant that is not valid is an error also without rows.
            if !rows.is_empty() || evidence.len() == 1 {
                (kept, needed) = on_thread(share, move |limit| stream.push(kept, rows, read_bytes, &**limit)).await??;
            }
            held_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        drop(scans);
        let stream = self.clone();
        Ok(StreamedRows {
            evidence,
            read_bytes,
            rows: on_thread(share, move |limit| stream.finish(kept, read_bytes, &**limit)).await??,
        })
    }

    fn push(
        &self,
        kept: SuspendedExecution,
        rows: Vec<RecordBatch>,
        read_bytes: usize,
        limit: &dyn WorkLimit,
    ) -> Result<(SuspendedExecution, BlocksNeeded), QueryError> {
        self.resumed(kept, limit, |mut execution, context| {
            for block in self.blocks.of_partition(rows)? {
                context.check()?;
                if execution.push(&block, context)? == BlocksNeeded::Enough {
                    return Ok((execution.suspend(), BlocksNeeded::Enough));
                }
                self.check_memory(execution.bytes(), read_bytes)?;
            }
            Ok((execution.suspend(), BlocksNeeded::More))
        })
    }

    fn finish(
        &self,
        kept: SuspendedExecution,
        read_bytes: usize,
        limit: &dyn WorkLimit,
    ) -> Result<NotedRows, QueryError> {
        self.resumed(kept, limit, |execution, context| {
            self.check_memory(execution.bytes() + execution.final_bytes(), read_bytes)?;
            Ok(NotedRows { notes: execution.notes(), rows: execution.finish(context)? })
        })
    }

    /// A query may read more than `scan_limit` as long as it keeps less.
    fn check_memory(&self, kept_bytes: usize, read_bytes: usize) -> Result<(), QueryError> {
        let limit = self.reader.settings.scan_limit.bytes();
        if kept_bytes.min(read_bytes) > limit { Err(QueryError::ScanLimit(limit)) } else { Ok(()) }
    }

    fn resumed<T>(
        &self,
        kept: SuspendedExecution,
        limit: &dyn WorkLimit,
        work: impl FnOnce(Execution<'_>, &EvaluationContext<'_>) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let Self { query, reader, .. } = self;
        let execution = Execution::resume(&query.prepared.plan, &query.bound, reader.settings.rows_limit, kept)
            .within(reader.settings.work_memory);
        let done = work(execution, &query.context(&self.catalog).within(limit));
        done.or_else(|error| query.check_deadline(reader).and(Err(error)))
    }
}
