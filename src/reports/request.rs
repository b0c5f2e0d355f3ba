//! The one request behind every figure: measures, groups, filters, a period and a currency. Pure.
//!
//! Invariant: how a measure is computed follows from that measure and the scope alone, never from the others that are asked with it.

use holdfast_model::window::DAY_US;
use holdfast_query::measures::Measure;
use holdfast_query::measures::conversion::ExchangeRates;
use holdfast_query::sql::builder::SqlExpr;

use crate::filter::ColumnFilter;
use crate::period::{HOUR_US, Period};

/// A level may count the rows of so many days before a span.
const LOOKED_BACK_DAYS: i32 = 366;

/// What the requests of one dashboard have in common.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestScope {
    /// With the comparison, the grain and the zone.
    pub period: Period,
    pub filters: Vec<ColumnFilter>,
    /// What amounts are converted to, in place of `[money] currency`.
    pub currency: Option<String>,
}

#[derive(Debug, Clone)]
pub struct MeasureRequest {
    /// As `RequestScope::fit` gives them.
    pub measures: Vec<Measure>,
    /// Columns that all measures have.
    pub groups: Vec<String>,
    /// Each window of the period's grain is a group, too.
    pub is_by_window: bool,
    pub scope: RequestScope,
}

impl MeasureRequest {
    /// For the whole span, without groups.
    pub fn total(measure: &Measure, scope: &RequestScope) -> Self {
        Self { measures: vec![measure.clone()], groups: Vec::new(), is_by_window: false, scope: scope.clone() }
    }

    pub fn by(self, groups: &[String]) -> Self {
        Self { groups: groups.to_vec(), ..self }
    }

    /// Windows are never cut.
    pub fn by_window(self) -> Self {
        Self { is_by_window: true, scope: self.scope.with_period(self.scope.period.uncut()), ..self }
    }
}

impl RequestScope {
    pub fn of(period: Period) -> Self {
        Self { period, filters: Vec::new(), currency: None }
    }

    pub fn with_period(&self, period: Period) -> Self {
        Self { period, ..self.clone() }
    }

    pub fn filtered_columns(&self) -> impl Iterator<Item = &str> {
        self.filters.iter().map(|filter| filter.column.name.as_str())
    }

    pub fn conditions(&self) -> impl Iterator<Item = SqlExpr> {
        self.filters.iter().map(ColumnFilter::condition)
    }

    /// The measure as this scope needs it. `None`: it lacks one of the groups, or a filter's column.
    pub fn fit(&self, measure: &Measure, groups: &[&str], rates: Option<&ExchangeRates>) -> Option<Measure> {
        let columns: Vec<_> = groups.iter().copied().chain(self.filtered_columns()).collect();
        let mut measure = measure.with_columns(&columns)?;
        if self.period.zone.is_some() {
            measure = measure.by_other_clocks(self.shares_hours());
        }
        let converted = self.currency.as_deref().zip(rates).and_then(|(code, rates)| measure.in_currency(code, rates));
        Some(converted.unwrap_or(measure))
    }

    /// Do the hours of its zone begin when the cluster's do?
    fn shares_hours(&self) -> bool {
        let Period { zone, calendar, .. } = &self.period;
        let days = self.period.all_days();
        let is_shared = |day: i32| {
            let at_us = i64::from(day) * DAY_US;
            zone.is_none_or(|zone| (zone.calendar().offset_us(at_us) - calendar.offset_us(at_us)) % HOUR_US == 0)
        };
        (days.start - LOOKED_BACK_DAYS..=days.end + 1).all(is_shared)
    }
}
