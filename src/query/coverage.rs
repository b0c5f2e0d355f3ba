//! Which rows a query is about at one time. Pure.
//!
//! Invariant: over the same results, one text gives the same answer at all times at which it has the same coverage.

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::expr::Expr;
use holdfast_model::metric::MetricTable;
use holdfast_model::window::Calendar;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::relational::RelationalPlan;
use super::relational::clock_use::{self, ClockUse};
use super::relational::outline::PlannedRead;
use super::relational::plan::TableScan;
use super::sql::plan::{BoundPlan, QueryPlan};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    pub table: MetricTableId,
    /// The first and last `window_start`; `i64::MIN` and `MAX` if open.
    pub first_us: i64,
    /// For a relational plan: a hash of the windows of all its reads, and of the time as far as it uses it.
    pub last_us: i64,
    /// A hash of the keys, the limit, the offset, the rules of the time zone, the collation, a metric view's definition, and
    /// the tables' `where`, inheritance and `unconfirmed`.
    pub selection: u64,
}

/// Tables without a `where`, inheritance or `unconfirmed` leave it as it is.
fn with_row_choices<'a>(selection: u64, tables: impl Iterator<Item = &'a MetricTable>) -> u64 {
    let tables = tables.map(|table| &table.metric.table);
    tables.flat_map(|table| [table.row_choice, table.is_unconfirmed.into()]).fold(selection, u64::wrapping_add)
}

impl Coverage {
    /// `None`: the answer depends on the time in other ways, too.
    pub fn of(plan: &QueryPlan, bound: &BoundPlan, calendar: &Calendar) -> Option<Self> {
        Self::of_read(plan, bound, calendar).filter(|_| !plan.rows_depend_on_now())
    }

    /// Of the rows that are read, whatever is computed from them.
    fn of_read(plan: &QueryPlan, bound: &BoundPlan, calendar: &Calendar) -> Option<Self> {
        if plan.filter.iter().any(Expr::depends_on_now) || plan.table.is_of_rows() {
            return None;
        }
        let (mark, calendar) = (calendar.mark(), plan.table.metric.calendar(calendar));
        let (kind, (from, to)) = (plan.table.window, bound.scan.windows_us.clone().into_inner());
        let first_us = first_window(&plan.table, from, calendar);
        let last_us = if to == i64::MAX { i64::MAX } else { calendar.window_start(kind, to) };
        let selection = xxh3_64(&codec::to_bytes(&(&bound.scan.keys, bound.slice.offset, bound.slice.limit)));
        let selection = selection ^ mark.map_or(0, |mark| mark.digest);
        let selection = selection ^ plan.view.as_ref().map_or(0, |used| used.view.fingerprint);
        let looked_up = plan.view.iter().flat_map(|used| &used.view.lookup_tables).map(|lookup| &lookup.table);
        let selection = with_row_choices(selection, looked_up.chain([&plan.table]).map(|table| &**table));
        let selection =
            if plan.collation.is_bytes() { selection } else { selection ^ xxh3_64(plan.collation.name().as_bytes()) };
        Some(Self { table: plan.table.id, first_us, last_us, selection })
    }

    /// `None`: it reads no metric table.
    pub fn of_relational(plan: &RelationalPlan, reads: &[PlannedRead], catalog: &Catalog, now_us: i64) -> Option<Self> {
        let calendar = catalog.calendar();
        let first = reads.iter().find(|read| !read.table().is_of_rows())?;
        let each: Vec<_> =
            reads.iter().map(|read| Self::of_read(&read.prepared.plan, &read.view.bound, calendar)).collect();
        let today = calendar.day_of(now_us);
        let own_days = reads.iter().map(|read| read.table().metric.calendar(calendar).day_of(read.view.now_us));
        // A read lacks the conditions that go by another collation.
        let is_covered = |scan: &TableScan| {
            each[scan.index].is_some() && scan.conditions.iter().all(|it| it.scalar.fits_scope(catalog.collation()))
        };
        let time: Vec<i64> = match clock_use::of_plan(plan, is_covered) {
            ClockUse::Never => Vec::new(),
            ClockUse::Date => own_days.chain([today]).map(i64::from).collect(),
            ClockUse::Instant => vec![now_us],
        };
        // With the first kept day, so that no answer outlives a day that it has.
        let of_table = |it: &MetricTable| (it.id, it.metric.table.fingerprint, it.first_kept_day(today));
        let tables: Vec<_> = reads.iter().map(|read| (of_table(read.table()), &read.scan().keys)).collect();
        // The text has the definitions of measures written out.
        let texts = (&first.prepared.text, &plan.facts.view_texts, catalog.collation().name());
        let selection = xxh3_64(&codec::to_bytes(&(tables, texts, calendar.mark().map(|mark| mark.digest))));
        Some(Self {
            table: first.table().id,
            first_us: first_window(first.table(), *first.scan().windows_us.start(), calendar),
            last_us: xxh3_64(&codec::to_bytes(&(each, time))) as i64,
            selection: with_row_choices(selection, reads.iter().map(|read| -> &MetricTable { read.table() })),
        })
    }
}

/// The start of the first window that begins at or after `from_us`.
pub fn first_window(table: &MetricTable, from_us: i64, calendar: &Calendar) -> i64 {
    if from_us == i64::MIN {
        return from_us;
    }
    let start = calendar.window_start(table.window, from_us);
    if start < from_us { calendar.window_end(table.window, start) } else { start }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_model::work_limit::Unlimited;
    use holdfast_rpc::caller::Caller;

    use super::*;
    use crate::serve::bound_query_service::BoundQuery;
    use crate::settings::Settings;
    use crate::sql::plan_cache::PlanCache;

    #[test]
    fn an_exact_answer_that_was_kept_does_not_stand_for_a_views_table_that_is_unconfirmed_now() {
        let coverage = |unconfirmed: bool| {
            let definitions = format!(
                "[[table]]\nname = 't'\nkey = []\npartition_by = 'shop'\ntime = 'at'\nunconfirmed = {unconfirmed}\n\
                 columns = {{ shop = 'int', at = 'timestamp' }}\n\
                 [[metric]]\nname = 'm'\ntable = 't'\nselect = ['count(*) as n']\nwindows = ['day']"
            );
            let catalog = Arc::new(crate::fixture::catalog_of(&definitions, Calendar::utc()));
            let prepared = PlanCache::new(catalog.clone(), &Settings::for_tests()).prepare("select sum(n) from m_day");
            let query = BoundQuery::at(prepared.unwrap(), &catalog, &Caller::local(), 0, &Unlimited);
            query.unwrap().coverage(&catalog).unwrap()
        };
        assert_eq!(coverage(false), coverage(false));
        assert_ne!(coverage(false), coverage(true));
    }
}
