//! Decides the due checks of all alerts over one metric table and one scope: waits on the quality records, and then reads once for all.
//!
//! Invariant: the answer that decides a check is itself complete and exact, whatever the records said before.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use holdfast_model::codec;
use holdfast_model::id::PartitionId;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::Record;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_tiers::SinkQuery;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::checks::{CheckCandidate, ChosenChecks, Obstacle, checks_per_attempt, choose, ends_at, obstacle};
use super::exchange::RecordId;
use super::record::Verdict;
use super::replica::{DueChecks, Evaluated};
use super::rule::AlertRule;
use super::schedule::Check;
use crate::QueryError;
use crate::lookups::copy_service::Copied;
use crate::quality::PartitionEvidence;
use crate::read::blocks::BlockOrigin;
use crate::serve::bound_query_service::BoundQuery;
use crate::serve::offload_service::in_background;
use crate::serve::query_service::{QueryResult, QueryService};
use crate::serve::shared_scan_service::{ScanPlan, SharedScan};
use crate::sql::plan_cache::{PlanCache, PreparedQuery};

/// Records are renewed each second. If the cache's is older than this, hot and the owner are asked, too.
const STALE_MS: i64 = 1_500;
const POLL: Duration = Duration::from_millis(150);
/// While results do not advance at all, or the windows have not ended.
pub const SLOW_POLL: Duration = Duration::from_millis(400);

/// A query, and up to when its results must be complete.
type CheckQuery = (BoundQuery, i64);
type ReadyChecks = Vec<(RangeInclusive<Check>, CheckQuery)>;

fn prepared(rule: &AlertRule) -> &Arc<PreparedQuery> {
    rule.prepared.as_ref().expect("only plain queries share a scan")
}

fn query_at(rule: &AlertRule, check: Check, lookups: Option<Copied>) -> Result<CheckQuery, QueryError> {
    let (view, until_ms) = rule.at(prepared(rule), check)?;
    let lookups = lookups.transpose()?.map(|it| it.for_caller(&Caller::local()));
    let is_by_key = rule.is_by_key;
    Ok((BoundQuery { lookups, is_by_key, ..BoundQuery::of(prepared(rule).clone(), view) }, until_ms))
}

/// `due`: not empty. Also gives the pause before the next attempt.
pub async fn evaluate(
    service: &Arc<QueryService>,
    scope: Option<PartitionId>,
    due: Vec<DueChecks>,
) -> (Vec<Evaluated>, Duration) {
    let ids: Vec<RecordId> = due.iter().map(|due| due.id).collect();
    evaluate_all(service, scope, due).await.unwrap_or_else(|error| {
        (ids.into_iter().map(|id| Evaluated::waiting(id, error.to_string())).collect(), SLOW_POLL)
    })
}

async fn evaluate_all(
    service: &Arc<QueryService>,
    scope: Option<PartitionId>,
    due: Vec<DueChecks>,
) -> Result<(Vec<Evaluated>, Duration), QueryError> {
    let (rule, now_ms) = (&due[0].rule, service.now_ms());
    let plans = rule.plans.clone();
    let plan = ScanPlan::new(plans.catalog().clone(), rule.table.clone(), service.partitions, scope);
    let ends: Vec<Option<i64>> = due.iter().map(|due| due.rule.until_ms(due.checks[0]).ok()).collect();
    if let Some(ends) = ends.iter().map(|end| end.filter(|it| *it > now_ms)).collect::<Option<Vec<i64>>>() {
        let waits = |(due, until_ms): (&DueChecks, i64)| Evaluated::waiting(due.id, ends_at(until_ms));
        return Ok((due.iter().zip(ends).map(waits).collect(), SLOW_POLL));
    }
    let partitions: Vec<_> = scope.map_or_else(|| (0..service.partitions).map(PartitionId).collect(), |one| vec![one]);
    let until_ms = ends.into_iter().flatten().min().unwrap_or(i64::MAX);
    let evidence = join_all(partitions.into_iter().map(|it| best_record(service, rule, it, until_ms))).await;
    let is_stale = |it: &PartitionEvidence| it.record.as_ref().is_none_or(|it| now_ms - it.as_of_ms > 2 * STALE_MS);
    let pause = if evidence.iter().any(is_stale) { SLOW_POLL } else { POLL };
    let lookups =
        join_all(due.iter().map(|due| service.lookups.latest(&prepared(&due.rule).plan, due.rule.plans.catalog())))
            .await;
    let (empty, modes, room) = (plan.clone(), service.modes(), checks_per_attempt(due.len()));
    let reader = service.reader.clone();
    let chosen = in_background(move || {
        let records = evidence.iter().map(|it| {
            let record = it.record.as_ref()?;
            Some((
                &record.missing,
                record.missing_more,
                &record.unavailable,
                &record.omitted,
                record.zone_rules,
                (&record.row_choices, record.deleted_keys),
            ))
        });
        let gaps = xxh3_64(&codec::to_bytes(&records.collect::<Vec<_>>()));
        let evidence: BTreeMap<_, _> = evidence.iter().map(|it| (it.partition, it)).collect();
        let of_one = |(DueChecks { id, rule, checks, tried }, lookups): (_, Option<Copied>)| {
            // Checks that were passed over are tried again once the lookup tables are exact.
            let gaps = gaps ^ u64::from(lookups.iter().any(|it| !it.as_ref().is_ok_and(|it| it.is_exact())));
            let tried = tried.filter(|(known, last)| *known == gaps && *last >= checks[0]).map(|(_, last)| last);
            let untried = &checks[checks.partition_point(|check| tried.is_some_and(|last| *check <= last))..];
            let ChosenChecks { ready, reason, passed } = choose(untried, room, |check| {
                let (query, until_ms) = query_at(&rule, check, lookups.clone()).map_err(|error| error.to_string())?;
                let read = empty.reads_of(&query);
                let quality = query.quality(
                    read.iter().map(|it| evidence[&it.partition]),
                    rule.plans.catalog(),
                    &reader.deletions,
                    modes,
                    now_ms,
                );
                let (coverage, obstacle) = (query.coverage(rule.plans.catalog()), obstacle(&quality, until_ms, now_ms));
                Ok(CheckCandidate { query: (query, until_ms), coverage, obstacle })
            });
            // The reason of checks that were passed over is known, once they are overdue.
            let reason = reason.filter(|_| tried.is_none());
            (Evaluated { id, verdicts: Vec::new(), reason, tried: passed.or(tried).map(|last| (gaps, last)) }, ready)
        };
        due.into_iter().zip(lookups).map(of_one).collect::<Vec<_>>()
    });
    let (ready, waiting): (Vec<_>, Vec<_>) = chosen.await?.into_iter().partition(|(_, ready)| !ready.is_empty());
    let mut evaluated: Vec<Evaluated> = waiting.into_iter().map(|(evaluated, _)| evaluated).collect();
    // What is too much to read together is read in halves.
    let mut batches = vec![ready];
    while let Some(mut batch) = batches.pop().filter(|batch| !batch.is_empty()) {
        match answer(service, plans.clone(), plan.clone(), &batch).await {
            Ok(answers) => evaluated.extend(batch.into_iter().zip(answers).map(|((one, _), found)| one.with(found))),
            Err(QueryError::ScanLimit(_)) if batch.len() > 1 => {
                batches.extend([batch.split_off(batch.len() / 2), batch])
            }
            Err(error) => {
                evaluated.extend(batch.into_iter().map(|(one, _)| one.with((Vec::new(), Some(error.to_string())))))
            }
        }
    }
    let has_backlog = evaluated.iter().any(|it| it.decided_checks() == room);
    Ok((evaluated, if has_backlog { Duration::ZERO } else { pause }))
}

impl Evaluated {
    fn decided_checks(&self) -> usize {
        self.verdicts.iter().map(|verdict| verdict.checks.clone().count()).sum()
    }

    /// With the verdicts of its ready checks, and why the others have none.
    fn with(self, (verdicts, failure): (Vec<Verdict>, Option<String>)) -> Self {
        Self { verdicts, tried: self.tried.filter(|_| failure.is_none()), reason: failure.or(self.reason), ..self }
    }
}

async fn answer(
    service: &QueryService,
    plans: Arc<PlanCache>,
    mut plan: ScanPlan,
    batch: &[(Evaluated, ReadyChecks)],
) -> Result<Vec<(Vec<Verdict>, Option<String>)>, QueryError> {
    let batch: Vec<ReadyChecks> = batch.iter().map(|(_, ready)| ready.clone()).collect();
    let queries = || batch.iter().flatten().map(|(_, query)| query);
    queries().for_each(|(query, _)| plan.add(query));
    plan.is_broad = queries().any(|(query, _)| query.is_broad(service.settings()));
    plan.complete_until_ms = queries().map(|(_, until_ms)| *until_ms).max();
    let (reads, now_ms) = (service.scan(plan).await?, service.now_ms());
    in_background(move || {
        let scan = reads.decode()?;
        let of_one = |ready: ReadyChecks| {
            let (mut verdicts, mut failure) = (Vec::new(), None);
            for (checks, (query, until_ms)) in ready {
                match fitting_answer(&scan, &plans, &query).map(|it| (obstacle(&it.quality, until_ms, now_ms), it)) {
                    Ok((None, found)) => {
                        verdicts.push(Verdict { checks, as_of_ms: found.quality.as_of_ms, rows: found.rows })
                    }
                    // The next attempt will likely do, and keeps the order.
                    Ok((Some(obstacle), _)) => return (verdicts, failure.or(Some(Obstacle::into_reason(obstacle)))),
                    Err(error) => failure = failure.or(Some(error.to_string())),
                }
            }
            (verdicts, failure)
        };
        Ok(batch.into_iter().map(of_one).collect())
    })
    .await?
}

/// As for a client, the query runs again with wide quotients if a number does not fit.
fn fitting_answer(scan: &SharedScan, plans: &PlanCache, query: &BoundQuery) -> Result<QueryResult, QueryError> {
    scan.answer(query, &Caller::local()).or_else(|error| {
        let plans = plans.with_room_for(&error).ok_or(error)?;
        fitting_answer(scan, &plans, &BoundQuery { prepared: plans.prepare(&*query.prepared.text)?, ..query.clone() })
    })
}

/// Reads no blocks, so that waiting costs little. `until_ms`: what the earliest due check needs.
pub async fn best_record(
    service: &QueryService,
    rule: &AlertRule,
    partition: PartitionId,
    until_ms: i64,
) -> PartitionEvidence {
    let (table, settings) = (rule.table.id, service.settings());
    let record = async |origin| {
        let since = if origin == BlockOrigin::State { 0 } else { (service.table_since)(table) };
        let read = service.reader.read_origin(origin, partition, SinkQuery::record_only(table)).await;
        let record = read.ok()?.record.filter(|record| record.version.epoch >= since)?;
        // The days that a sink omits are read from cold.
        Some(OmittedDays::split_off(&record).map_or(record, |(_, rest)| rest.into()))
    };
    let mut best = timeout(settings.state_patience.duration(), record(BlockOrigin::Cache)).await.ok().flatten();
    if best.as_ref().is_none_or(|record| service.now_ms() - record.as_of_ms > STALE_MS) {
        // A sink may still be exact where the owner has a gap by now. One that stands still must not hold up later checks.
        let least_ms = (until_ms - 1).max(service.now_ms() - 2 * STALE_MS);
        let rank = |record: &Arc<Record>| (record.as_of_ms >= least_ms && record.is_complete(), record.as_of_ms);
        let ask = async |origin| (origin, record(origin).await);
        let (began, mut asked) =
            (instant(), FuturesUnordered::from_iter([BlockOrigin::Hot, BlockOrigin::State].map(ask)));
        loop {
            // As for a query. Otherwise a busy owner would leave alerts unknown while queries are exact.
            let limit = if best.is_some() {
                settings.state_patience
            } else {
                settings.state_deadline.max(settings.state_patience)
            };
            let left = limit.duration().saturating_sub(began.elapsed());
            let Ok(Some((origin, found))) = timeout(left, asked.next()).await else { break };
            // Hot has nothing newer than the owner, and may hang.
            let is_final = origin == BlockOrigin::State && found.as_ref().is_some_and(|it| it.is_complete());
            best = [found, best].into_iter().flatten().max_by_key(rank);
            if is_final {
                break;
            }
        }
    }
    let caveat = best.is_none().then(|| "neither the cache, hot nor the partition's owner has them".into());
    PartitionEvidence { partition, served_by: None, record: best, caveat }
}
