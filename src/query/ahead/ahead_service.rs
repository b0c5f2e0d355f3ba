//! Runs questions ahead, keeps their answers, and gives them when cold is away.
//!
//! Invariant: it takes a configured part of the time and one query's place, however much there is to do. An answer that was kept says
//! so, and as of when it is.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;

use super::kept_answers::{AheadLimits, KeptAnswer, KeptAnswers};
use crate::model::block::{Day, MetricTableId};
use crate::query::admission::ClientId;
use crate::query::caller_view::CallerView;
use crate::query::quality::{Quality, ServedBy};
use crate::query::query_service::{QueryRequest, QueryResult, QueryService, QueryTiming};
use crate::query::settings::Settings;
use crate::query::sql::parameters::QueryText;
use crate::query::sql::plan_cache::PreparedQuery;
use crate::query::text;
use crate::rpc::caller::Caller;
use crate::runtime::clock::instant;
use crate::runtime::locks::lock;

/// The questions of one node.
pub struct Ahead(Mutex<KeptAnswers>);

/// Under this name the query log shows what running ahead costs.
const NAME: &str = "run ahead";
const CLIENT: ClientId = ClientId(u64::MAX);
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time between two looks for work: a new day is noticed this soon.
const REST: Duration = Duration::from_secs(15);
/// Questions that nobody asks for so many days are forgotten: more than a month, for monthly reports.
const FORGOTTEN_DAYS: i64 = 35;

impl Ahead {
    pub fn new(settings: &Settings) -> Self {
        Self(Mutex::new(KeptAnswers::new(AheadLimits {
            questions: settings.ahead_questions,
            bytes: settings.ahead_memory.bytes(),
            days: FORGOTTEN_DAYS,
            refresh_ms: settings.ahead_refresh.as_i64(),
        })))
    }

    /// For lists and for operators' orders.
    pub fn with<T>(&self, look: impl FnOnce(&mut KeptAnswers) -> T) -> T {
        look(&mut lock(&self.0))
    }
}

impl QueryService {
    /// The table, and the first and last window that a question covers now. `None`: rows depend on the time in other ways, too.
    fn covered_windows(
        &self,
        prepared: &PreparedQuery,
        caller: &Caller,
        now_ms: i64,
    ) -> Option<(MetricTableId, RangeInclusive<i64>)> {
        if prepared.plan.rows_depend_on_now() {
            return None;
        }
        let catalog = self.catalog();
        let bound = CallerView::of(prepared, &catalog, caller, now_ms.saturating_mul(1_000)).ok()?.bound;
        let (calendar, kind) = (catalog.calendar(), prepared.plan.table.window);
        let (from, to) = bound.scan.windows_us.into_inner();
        let first = match from {
            i64::MIN => i64::MIN,
            from if calendar.window_start(kind, from) < from => calendar.window_end(kind, from),
            from => from,
        };
        let last = if to == i64::MAX { i64::MAX } else { calendar.window_start(kind, to) };
        Some((prepared.plan.table.id, first..=last))
    }

    /// A question was answered with the help of cold: people will ask it again.
    pub(in crate::query) fn note_for_later(&self, text: QueryText<'_>, caller: &Arc<Caller>, answer: &QueryResult) {
        if caller.tenant == Some(CLIENT.0) || !answer.quality.served_by.contains(&ServedBy::Cold) {
            return;
        }
        let now_ms = self.now_ms();
        let Ok(prepared) = self.plans().prepare(text) else { return };
        if let Some(kept) = self.kept(&prepared, caller, now_ms, answer) {
            self.ahead().with(|ahead| ahead.asked(now_ms, self.today(now_ms), caller, &prepared.text, kept));
        }
    }

    fn kept(&self, prepared: &PreparedQuery, caller: &Caller, now_ms: i64, answer: &QueryResult) -> Option<KeptAnswer> {
        let (table, windows_us) = self.covered_windows(prepared, caller, now_ms)?;
        let (rows, quality, took) = (answer.rows.clone(), answer.quality.clone(), answer.timing.total());
        Some(KeptAnswer { table, rows, quality, windows_us, computed_ms: now_ms, day: self.today(now_ms), took })
    }

    fn today(&self, now_ms: i64) -> Day {
        self.catalog().calendar().day_of(now_ms.saturating_mul(1_000))
    }

    /// Cold is away: gives the answer that was computed ahead, if there is one that the caller accepts.
    pub(in crate::query) fn answer_from_before(
        &self,
        request: QueryRequest<'_>,
        caller: &Caller,
    ) -> Option<QueryResult> {
        let now_ms = self.now_ms();
        let prepared = self.plans().prepare(request.text).ok()?;
        let (table, windows_us) = self.covered_windows(&prepared, caller, now_ms)?;
        let kept =
            self.ahead().with(|ahead| ahead.find(now_ms, caller, &prepared.text)).filter(|kept| kept.table == table)?;
        let mut quality = Quality { served_by: vec![ServedBy::Precomputed], modes: self.modes(), ..kept.quality };
        quality.age_ms = quality.as_of_ms.map(|as_of_ms| now_ms.saturating_sub(as_of_ms).max(0));
        if kept.windows_us != windows_us {
            // With `now()` in it, the same text covers other hours by now.
            let what = format!("windows since {}", text::rfc3339_ms(kept.computed_ms));
            quality.add_unavailable(&what, "the cold tier is away; this was computed then");
        }
        // A request's own rows may have come later.
        if request.after.is_some() || quality.check(request.requirement).is_err() {
            return None;
        }
        Some(QueryResult { rows: kept.rows, quality, timing: QueryTiming::default(), turn: None })
    }

    /// Runs questions ahead, for as long as the node runs.
    pub async fn run_ahead(self: Arc<Self>) {
        let percent = u32::from(self.settings().ahead_percent.clamp(1, 100));
        loop {
            let rest = match self.run_next_ahead().await {
                Some(took) => PAUSE.max(took * (100 - percent) / percent),
                None => REST,
            };
            sleep(rest).await;
        }
    }

    /// Runs the question that is due, if there is one, and says how long it took.
    pub(super) async fn run_next_ahead(&self) -> Option<Duration> {
        let now_ms = self.now_ms();
        let today = self.today(now_ms);
        let due = self.ahead().with(|ahead| ahead.next_due(now_ms, today))?;
        // What the caller may not see is not computed, either.
        let (tenant, name) = (Some(CLIENT.0), NAME.into());
        let by = Caller { tenant, name, is_operator: false, sees_rows: false, ..Caller::clone(&due.caller) };
        let request = QueryRequest::plain(&due.text, CLIENT);
        let started = instant();
        let answer = self.answer_for(request, &Arc::new(by)).await;
        let kept = match &answer {
            Ok(answer) => {
                self.plans().prepare(&*due.text).ok().and_then(|it| self.kept(&it, &due.caller, now_ms, answer))
            }
            Err(error) => {
                debug!(%error, "cannot run a question ahead");
                None
            }
        };
        self.ahead().with(|ahead| ahead.computed(now_ms, today, &due, kept));
        Some(started.elapsed())
    }
}

#[cfg(test)]
#[path = "ahead_service_tests.rs"]
mod tests;
