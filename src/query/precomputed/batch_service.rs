//! Computes the answers of a batch of patterns, for today and tomorrow. Plain queries share one scan; others run one by one.
//!
//! Invariant: nothing comes of a scan that could not read everything, so an outage never replaces good answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_runtime::clock::instant;
use holdfast_tiers::cache::EncodedAnswers;

use super::date_habit::DatedText;
use super::frequent_queries::{Computed, DuePattern};
use super::habit::DAY_MS;
use super::keepable_service::KeepableQuery;
use super::kept_answer::{AnswerSubject, KeptAnswer, deleted_among};
use crate::QueryError;
use crate::admission::ClientId;
use crate::quality::QualityRequirement;
use crate::serve::offload_service::{in_background, until};
use crate::serve::query_service::{QueryPurpose, QueryRequest, QueryResult, QueryService};
use crate::serve::shared_scan_service::{ScanPlan, SharedScan};
use crate::sql::plan_cache::PlanCache;

/// Of one pattern's answers, so that they fit into a message between nodes.
const MOST_BYTES: usize = 8 << 20;

/// After so long, patterns that run one by one leave the rest to the next batch.
const BATCH_TIME: Duration = Duration::from_secs(1);

type Variants = Vec<(AnswerSubject, KeepableQuery)>;
type PatternAnswers = (Computed, Option<EncodedAnswers>);

/// What all patterns of a batch have in common.
#[derive(Clone)]
pub struct BatchContext {
    pub now_ms: i64,
    pub today: Day,
    pub deleted: Arc<BTreeSet<Key>>,
    /// For all answers in the cache tier.
    pub budget: usize,
    /// For planning the queries of one pattern, and for answering them. Patterns that share a scan begin within it, too.
    pub deadline: Duration,
}

impl BatchContext {
    /// For the answers of one pattern, which must not push out all others.
    fn room(&self) -> usize {
        (self.budget / 8).min(MOST_BYTES)
    }
}

/// One outcome for each of the first patterns. There are fewer if their answers are large or slow. `None`: earlier answers stay.
pub async fn compute(
    service: &QueryService,
    batch: Arc<[DuePattern]>,
    context: BatchContext,
) -> Result<Vec<Option<PatternAnswers>>, QueryError> {
    let (plans, started, mut outcomes, mut bytes) = (service.plans(), instant(), Vec::new(), 0);
    for due in batch.iter() {
        let (known, pattern, common) = (plans.clone(), due.clone(), context.clone());
        let variants = in_background(move || variants(&known, &pattern, &common)).await?;
        if outcomes.is_empty() && are_plain(&variants) {
            return Ok(from_one_scan(service, plans, batch.clone(), context).await?.into_iter().map(Some).collect());
        }
        let outcome = one_by_one(service, &plans, due, variants, &context).await;
        bytes += outcome.as_ref().map_or(0, |(computed, _)| computed.bytes);
        outcomes.push(outcome);
        if bytes > context.budget / 4 || started.elapsed() > BATCH_TIME {
            break;
        }
    }
    Ok(outcomes)
}

/// The first, and others while there is time. So one merchant's slow queries cannot hold up a batch for minutes.
fn begun_within<T>(time: Duration, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let end = instant() + time;
    all.into_iter().enumerate().map_while(move |(index, one)| (index == 0 || instant() < end).then_some(one))
}

fn are_plain(variants: &Variants) -> bool {
    variants.iter().all(|(_, query)| query.plain.is_some())
}

async fn one_by_one(
    service: &QueryService,
    plans: &PlanCache,
    due: &DuePattern,
    variants: Variants,
    context: &BatchContext,
) -> Option<PatternAnswers> {
    let (started, mut room, mut answers) = (instant(), context.room(), Vec::new());
    let requirement = QualityRequirement { exact: true, ..QualityRequirement::default() };
    for (subject, query) in begun_within(context.deadline, variants) {
        let request = QueryRequest { requirement, ..QueryRequest::plain(&query.text, ClientId::NODE) };
        match service.answer_at(plans, request, &due.pattern.caller, subject.at_ms, QueryPurpose::Precomputation).await
        {
            Ok(found) if found.reads.lacks_parts => return None,
            Ok(QueryResult { rows, quality, .. }) => {
                let kept = KeptAnswer { subject, rows, quality };
                let Some(left) = room.checked_sub(kept.size()) else { break };
                room = left;
                answers.push(kept);
            }
            Err(error) if error.is_retryable() => return None,
            // It would fail for its caller, too.
            Err(_) => {}
        }
    }
    let (due, context, took_us) = (due.clone(), context.clone(), started.elapsed().as_micros() as u64);
    let (computed, answers) = in_background(move || encoded(answers, &due, &context)).await.ok()?;
    Some((Computed { took_us, ..computed }, answers))
}

async fn from_one_scan(
    service: &QueryService,
    plans: Arc<PlanCache>,
    batch: Arc<[DuePattern]>,
    context: BatchContext,
) -> Result<Vec<PatternAnswers>, QueryError> {
    let (partitions, started) = (service.partitions, instant());
    let (patterns, common) = (batch.clone(), context.clone());
    let catalog = plans.catalog().clone();
    let (mut variants, plan) = in_background(move || {
        let mut variants: Vec<Variants> = begun_within(common.deadline, patterns.iter())
            .map(|due| variants(&plans, due, &common))
            .take_while(are_plain)
            .collect();
        let table = variants.iter().flatten().find_map(|(_, it)| Some(it.plain.as_ref()?.prepared.plan.table.clone()));
        let plan = table.map(|table| {
            // A form ignores letter case, so it may have two tables. The patterns of the other stay due.
            let has_table = |of_one: &&Variants| of_one.iter().all(|(it, _)| it.coverage.table == table.id);
            variants.truncate(variants.iter().take_while(has_table).count());
            let mut plan = ScanPlan::new(plans.catalog().clone(), table, partitions, None);
            variants.iter().flatten().flat_map(|(_, query)| &query.plain).for_each(|query| plan.add(query));
            plan.is_broad = true;
            plan
        });
        (variants, plan)
    })
    .await?;
    for of_one in &mut variants {
        let Some(first) = of_one.first().and_then(|(_, query)| query.plain.as_ref()) else { continue };
        match service.lookups.latest(&first.prepared.plan, &catalog).await {
            Some(Ok(lookups)) if !lookups.is_whole() => {
                return Err(QueryError::QualityNotMet("not all lookup tables can be read".into()));
            }
            Some(Ok(lookups)) => of_one
                .iter_mut()
                .flat_map(|(_, query)| &mut query.plain)
                .for_each(|query| query.lookups = Some(lookups.clone())),
            Some(Err(_)) => of_one.clear(),
            None => {}
        }
    }
    let reads = match plan {
        Some(plan) => Some(service.scan(plan).await?),
        None => None,
    };
    if reads.as_ref().is_some_and(|reads| !reads.is_whole()) {
        return Err(QueryError::QualityNotMet("not all results can be read".into()));
    }
    in_background(move || {
        let scan = reads.map(|reads| reads.decode()).transpose()?;
        let (mut outcomes, mut bytes) = (Vec::new(), 0);
        for (due, variants) in begun_within(context.deadline, batch.iter().zip(variants)) {
            let outcome = answer(scan.as_ref(), due, variants, &context);
            bytes += outcome.0.bytes;
            outcomes.push(outcome);
            if bytes > context.budget / 4 {
                break;
            }
        }
        let took_us = started.elapsed().as_micros() as u64 / outcomes.len().max(1) as u64;
        outcomes.iter_mut().for_each(|(computed, _)| computed.took_us = took_us);
        Ok(outcomes)
    })
    .await?
}

/// The queries that a pattern is expected as, the likeliest first. Those that are no longer valid are left out.
fn variants(plans: &PlanCache, due: &DuePattern, context: &BatchContext) -> Variants {
    let catalog: &Catalog = plans.catalog();
    let mut variants: Variants = Vec::new();
    let limit = until(instant() + context.deadline);
    let tomorrow = catalog.calendar().day_start(context.today + 1) / 1_000;
    // A day may have 23 or 25 hours.
    let day_after = catalog.calendar().day_start(context.today + 2) / 1_000;
    let then_ms = (context.now_ms + DAY_MS).clamp(tomorrow, day_after - 1);
    for (day, at_ms) in [(context.today, context.now_ms), (context.today + 1, then_ms)] {
        for dates in due.habits.iter().flat_map(|habit| habit.expected(day)) {
            let variant = || {
                let (sql, caller) = (&*DatedText::written(&due.pattern.template, &dates)?, &due.pattern.caller);
                let query = KeepableQuery::of(plans, sql.into(), caller, at_ms, &limit)?;
                let deleted = deleted_among(query.keys.as_deref(), &context.deleted);
                Some((AnswerSubject { dates: dates.clone(), coverage: query.coverage, deleted, at_ms }, query))
            };
            let is_new = |(new, _): &(AnswerSubject, KeepableQuery)| {
                !variants.iter().any(|(known, _)| known.dates == new.dates && known.coverage == new.coverage)
            };
            variants.extend(variant().filter(is_new));
        }
    }
    variants
}

fn answer(scan: Option<&SharedScan>, due: &DuePattern, variants: Variants, context: &BatchContext) -> PatternAnswers {
    let mut room = context.room();
    let mut answers = Vec::new();
    for (subject, query) in begun_within(context.deadline, variants) {
        // One that fails would fail for its caller, too.
        let Some(Ok(QueryResult { rows, quality, .. })) =
            scan.zip(query.plain).map(|(scan, query)| scan.answer(&query, &due.pattern.caller))
        else {
            continue;
        };
        let kept = KeptAnswer { subject, rows, quality };
        let Some(left) = room.checked_sub(kept.size()) else { break };
        room = left;
        answers.push(kept);
    }
    encoded(answers, due, context)
}

fn encoded(answers: Vec<KeptAnswer>, due: &DuePattern, context: &BatchContext) -> PatternAnswers {
    let mut computed = Computed {
        at_ms: context.now_ms,
        day: context.today,
        table: answers.first().map(|answer| answer.subject.coverage.table),
        dates: answers.iter().map(|answer| answer.subject.dates.clone()).collect(),
        as_of_ms: answers.iter().filter_map(|answer| answer.quality.as_of_ms).min(),
        is_exact: answers.iter().all(|answer| answer.quality.exact),
        deleted: deleted_among(due.pattern.keys.as_deref(), &context.deleted),
        bytes: 0,
        took_us: 0,
    };
    let encoded = (!answers.is_empty()).then(|| KeptAnswer::encode_all(answers));
    computed.bytes = encoded.as_ref().map_or(0, |encoded| encoded.0.len());
    (computed, encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_without_time_only_the_first_piece_of_a_batch_begins() {
        assert_eq!(begun_within(Duration::ZERO, 1..=3).collect::<Vec<_>>(), [1]);
        assert_eq!(begun_within(Duration::from_secs(3_600), 1..=3).collect::<Vec<_>>(), [1, 2, 3]);
    }
}
