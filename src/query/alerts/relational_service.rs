//! Decides the due checks of an alert that runs a query of its own: waits on the quality records, and then runs it for each check.
//!
//! Invariant: such alerts run one at a time, and for at most half of the time. The answer that decides a check is complete and exact.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_model::id::PartitionId;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use tokio::sync::Mutex;
use tokio::time::sleep_until;

use super::checks::{MOST_READY, Obstacle, obstacle};
use super::evaluation_service::{SLOW_POLL, best_record};
use super::record::Verdict;
use super::relational_query::{self, RelationalCheck};
use super::replica::{DueChecks, Evaluated};
use super::rule::AlertRule;
use super::schedule::Check;
use crate::QueryError;
use crate::admission::ClientId;
use crate::quality::{PartitionEvidence, QualityRequirement};
use crate::serve::bound_query_service::{BoundQuery, read_keys};
use crate::serve::offload_service::in_background;
use crate::serve::query_service::{QueryPurpose, QueryRequest, QueryService};
use crate::serve::shared_scan_service::CLOCK_SLACK_MS;

/// After so long, an alert with a backlog lets the others have their turn.
const TURN: Duration = Duration::from_secs(1);
/// An attempt that decides nothing is followed by a pause so many times as long.
const FAILURE_PAUSES: u32 = 5;

/// Also gives the pause before the next attempt. `next_turn`: when the next alert may begin.
pub async fn evaluate(service: &QueryService, next_turn: &Mutex<Instant>, due: DueChecks) -> (Evaluated, Duration) {
    let DueChecks { id, rule, checks, tried } = due;
    let first_ms = rule.schedule.time_of(checks[0]);
    let records =
        join_all((0..service.partitions).map(|it| best_record(service, &rule, PartitionId(it), first_ms))).await;
    let mut next_turn = next_turn.lock().await;
    sleep_until((*next_turn).into()).await;
    let (began, mut evaluated) = (instant(), Evaluated { id, verdicts: Vec::new(), reason: None, tried });
    // To try all failed checks again would cost too much. The oldest is, and each second another, and those after any that succeeds.
    let (failed, untried) = checks.split_at(checks.partition_point(|it| tried.is_some_and(|(_, last)| *it <= last)));
    let (oldest, others) = failed.split_at((service.now_ms() / 1_000) as usize % failed.len().max(1));
    for (run, has_failed) in [(oldest, true), (others, true), (untried, false)] {
        for (done, &check) in run.iter().enumerate() {
            if done == MOST_READY || done > 0 && began.elapsed() > TURN {
                // Later checks wait for these, so that notices keep their order.
                *next_turn = instant() + began.elapsed();
                return (evaluated, Duration::ZERO);
            }
            match decide(service, &rule, check, &records).await {
                Ok(verdict) => evaluated.verdicts.push(verdict),
                Err(obstacle) => {
                    let ends_run = has_failed || matches!(obstacle, Obstacle::Incomplete(_));
                    evaluated.reason.get_or_insert(obstacle.into_reason());
                    if ends_run {
                        break;
                    }
                    evaluated.tried = Some((0, check));
                }
            }
        }
    }
    *next_turn = instant() + began.elapsed();
    let pauses = if evaluated.verdicts.is_empty() { FAILURE_PAUSES } else { 0 };
    (evaluated, SLOW_POLL.max(began.elapsed() * pauses))
}

/// `records`: of all partitions, in their order.
async fn decide(
    service: &QueryService,
    rule: &Arc<AlertRule>,
    check: Check,
    records: &[PartitionEvidence],
) -> Result<Verdict, Obstacle> {
    let (failed, own) = (|error: QueryError| Obstacle::Inexact(error.to_string()), rule.clone());
    let planned = in_background(move || relational_query::at(&own, check)).await;
    let RelationalCheck { seen_ms, until_ms, reads } = planned.flatten().map_err(failed)?;
    let (now_ms, reads_results) = (service.now_ms(), reads.iter().any(|read| !read.table().is_of_rows()));
    for query in reads.into_iter().map(|read| BoundQuery::of(read.prepared, read.view)) {
        let keys = read_keys(&query.prepared.plan, &query.bound.scan, service.partitions);
        let records = keys.iter().map(|key| &records[usize::from(key.partition.0)]);
        let quality = query.quality(records, rule.plans.catalog(), &service.reader.deletions, service.modes(), now_ms);
        obstacle(&quality, until_ms, now_ms).map_or(Ok(()), Err)?;
    }
    // It makes reads pass over a tier that is behind. For rows it would only keep them from being read at one commit.
    let max_age_ms = reads_results.then_some((now_ms - until_ms + CLOCK_SLACK_MS).unsigned_abs());
    let requirement = QualityRequirement { exact: true, max_age_ms, ..QualityRequirement::default() };
    let request = QueryRequest { requirement, ..QueryRequest::plain(&rule.config.query, ClientId::NODE) };
    let purpose = QueryPurpose::AlertCheck { at_ms: rule.schedule.time_of(check) };
    let found = service.answer_at(&rule.plans, request, &Caller::local(), seen_ms, purpose).await.map_err(failed)?;
    obstacle(&found.quality, until_ms, now_ms).map_or(Ok(()), Err)?;
    Ok(Verdict { checks: check..=check, as_of_ms: found.quality.as_of_ms, rows: found.rows })
}
