//! Computes the answers of a batch of patterns, for today and tomorrow, from one scan.
//!
//! Invariant: nothing comes of a scan that could not read everything, so an outage never replaces good answers.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_runtime::clock::instant;
use holdfast_tiers::cache::EncodedAnswers;

use super::date_habit::DatedText;
use super::frequent_queries::{Computed, DuePattern};
use super::habit::DAY_MS;
use super::kept_answer::{AnswerSubject, KeptAnswer, deleted_among};
use crate::QueryError;
use crate::serve::bound_query_service::BoundQuery;
use crate::serve::offload_service::in_background;
use crate::serve::query_service::{QueryResult, QueryService};
use crate::serve::shared_scan_service::{ScanPlan, SharedScan};
use crate::sql::plan_cache::PlanCache;

/// Of one pattern's answers, so that they fit into a message between nodes.
const MOST_BYTES: usize = 8 << 20;

type Variants = Vec<(AnswerSubject, BoundQuery)>;

/// What all patterns of a batch have in common.
#[derive(Clone)]
pub struct BatchContext {
    pub now_ms: i64,
    pub today: Day,
    pub deleted: Arc<BTreeSet<Key>>,
    /// For all answers in the cache tier.
    pub budget: usize,
}

/// One outcome for each of the first patterns. There are fewer if their answers are large.
pub async fn compute(
    service: &QueryService,
    batch: Arc<[DuePattern]>,
    context: BatchContext,
) -> Result<Vec<(Computed, Option<EncodedAnswers>)>, QueryError> {
    let (plans, partitions, started) = (service.plans(), service.partitions, instant());
    let (patterns, common) = (batch.clone(), context.clone());
    let catalog = plans.catalog().clone();
    let (mut variants, plan) = in_background(move || {
        let mut variants: Vec<Variants> = patterns.iter().map(|due| variants(&plans, due, &common)).collect();
        let table = variants.iter().flatten().next().map(|(_, query)| query.prepared.plan.table.clone());
        let plan = table.map(|table| {
            // A form ignores letter case, so it may have two tables. The patterns of the other stay due.
            let has_table = |of_one: &&Variants| of_one.iter().all(|(it, _)| it.coverage.table == table.id);
            variants.truncate(variants.iter().take_while(has_table).count());
            let mut plan = ScanPlan::new(plans.catalog().clone(), table, partitions, None);
            variants.iter().flatten().for_each(|(_, query)| plan.add(query));
            plan.is_broad = true;
            plan
        });
        (variants, plan)
    })
    .await?;
    for of_one in &mut variants {
        let Some((_, first)) = of_one.first() else { continue };
        match service.lookups.latest(&first.prepared.plan, &catalog).await {
            Some(Ok(lookups)) if !lookups.is_whole() => {
                return Err(QueryError::QualityNotMet("not all lookup tables can be read".into()));
            }
            Some(Ok(lookups)) => of_one.iter_mut().for_each(|(_, query)| query.lookups = Some(lookups.clone())),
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
        for (due, variants) in batch.iter().zip(variants) {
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
    let tomorrow = catalog.calendar().day_start(context.today + 1) / 1_000;
    // A day may have 23 or 25 hours.
    let day_after = catalog.calendar().day_start(context.today + 2) / 1_000;
    let then_ms = (context.now_ms + DAY_MS).clamp(tomorrow, day_after - 1);
    for (day, at_ms) in [(context.today, context.now_ms), (context.today + 1, then_ms)] {
        for dates in due.habits.iter().flat_map(|habit| habit.expected(day)) {
            let variant = || {
                let prepared = plans.prepare(&*DatedText::written(&due.pattern.template, &dates)?).ok()?;
                let query = BoundQuery::at(prepared, catalog, &due.pattern.caller, at_ms).ok()?;
                let deleted = deleted_among(query.bound.scan.keys.as_deref(), &context.deleted);
                Some((
                    AnswerSubject { dates: dates.clone(), coverage: query.coverage(catalog)?, deleted, at_ms },
                    query,
                ))
            };
            let is_new = |(new, _): &(AnswerSubject, BoundQuery)| {
                !variants.iter().any(|(known, _)| known.dates == new.dates && known.coverage == new.coverage)
            };
            variants.extend(variant().filter(is_new));
        }
    }
    variants
}

fn answer(
    scan: Option<&SharedScan>,
    due: &DuePattern,
    variants: Variants,
    context: &BatchContext,
) -> (Computed, Option<EncodedAnswers>) {
    // One pattern must not push out all others.
    let mut room = (context.budget / 8).min(MOST_BYTES);
    let mut answers = Vec::new();
    for (subject, query) in variants {
        // One that fails would fail for its caller, too.
        let Some(Ok(QueryResult { rows, quality, .. })) = scan.map(|scan| scan.answer(&query, &due.pattern.caller))
        else {
            continue;
        };
        let kept = KeptAnswer { subject, rows, quality };
        let Some(left) = room.checked_sub(kept.size()) else { break };
        room = left;
        answers.push(kept);
    }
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
