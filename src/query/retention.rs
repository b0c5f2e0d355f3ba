//! What `keep_days` means for one query. Pure.
//!
//! Invariant: no answer has anything of a day that is not kept, whatever the tiers still hold. An answer that such days could change is
//! exact only if the query says nothing about time: then it is about the days that are kept, and a note says so.

use std::cell::Cell;

use holdfast_model::block::Day;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::expr::{EvaluationContext, Expr, TimeSpan};

use super::failure_reason::FailureReason;
use super::lookups::metric_view::ViewUse;
use super::named_data::NamedData;
use super::note::{AnswerNote, NoteKind};
use super::quality::{Quality, UnavailablePart};
use super::sql::matching_days::{STEPS, ends_of};
use super::sql::plan::{Grouping, QueryPlan};
use super::sql::pruning::Scan;
use super::text;

/// A query reaches back beyond the days that its table keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionCut {
    /// The first that is kept.
    pub first_day: Day,
    /// The query asks for earlier days, not just for all that there are.
    pub is_asked_for: bool,
}

impl RetentionCut {
    /// Takes the days that are not kept out of `scan`. `None`: it has none.
    pub fn apply(plan: &QueryPlan, scan: &mut Scan, context: &EvaluationContext<'_>) -> Option<Self> {
        let first_day = plan.table.first_kept_day(context.calendar.day_of(context.now_us))?;
        if scan.is_empty() || *scan.days.start() >= first_day {
            return None;
        }
        // Rows without a time are of no day, and stay. So the reader of rows cuts them itself.
        if !plan.table.is_of_rows() {
            scan.narrow(&(first_day..=Day::MAX), context.calendar);
        }
        let in_groups = || plan.grouping.as_ref().is_some_and(|it| groups_ask_for_days(plan, it, first_day, context));
        let in_view = || plan.view.as_ref().is_some_and(ViewUse::asks_for_days);
        Some(Self { first_day, is_asked_for: plan.pruning.has_time_condition() || in_view() || in_groups() })
    }

    pub fn state(&self, plan: &QueryPlan, quality: &mut Quality) {
        let (first, days) = (text::day(self.first_day), plan.table.metric.keep_days.unwrap_or_default());
        let (what, reason) = (format!("{} before {first}", plan.table.name), format!("kept for {days} days"));
        let names = NamedData::table(&plan.table.name);
        if self.is_asked_for {
            let time = plan.table.schema.field(0).name();
            let reason = format!("{reason}; to leave them out, add where {time} >= '{first}'");
            let part = UnavailablePart::new(DoubtCode::Expired, what, FailureReason::own(reason), names);
            quality.add_unavailable(part.during((Day::MIN, self.first_day - 1)));
        } else {
            let kind = NoteKind::DaysNotKept { without_name: format!("without data before {first}: {reason}") };
            quality.notes.push(AnswerNote::new(format!("without {what}: {reason}"), names).of_kind(kind));
        }
    }
}

/// Is there a condition on time outside of `where`, or a group, such as a month, of which only the later days are kept?
fn groups_ask_for_days(plan: &QueryPlan, grouping: &Grouping, first_day: Day, context: &EvaluationContext<'_>) -> bool {
    if plan.read_columns.first() != Some(&0) {
        return false;
    }
    let reads_time = |expr: &&Expr| expr.columns().first() == Some(&0);
    // What each column of the grouping is computed from.
    let keys = grouping.keys.iter().map(|key| vec![key]);
    let aggregates = grouping.aggregates.iter().map(|it| it.argument.iter().chain(&it.filter).collect());
    let sources: Vec<Vec<&Expr>> = keys.chain(aggregates).collect();
    let mut in_having = grouping.having.iter().flat_map(Expr::columns).flat_map(|column| &sources[column]);
    if sources.iter().flatten().any(|expr| expr.tests_column(0)) || in_having.any(reads_time) {
        return true;
    }
    let ends = ends_of(first_day - 1..=first_day, plan.table.schema.field(0).data_type(), context.calendar);
    let steps = Cell::new(STEPS);
    let across = TimeSpan::new(ends, context, &steps);
    let mut by_time = grouping.keys.iter().filter(reads_time).peekable();
    by_time.peek().is_some() && by_time.all(|key| across.is_steady(key))
}

#[cfg(test)]
#[path = "retention_tests.rs"]
mod tests;
