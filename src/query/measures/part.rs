//! One aggregate of a measure: its rows, when they count, and what each adds. Pure.
//!
//! Invariant: an amount without an exchange rate is null, and is counted as lacking one.

use std::sync::Arc;

use super::ambiguity::Ambiguity;
use super::conversion::{own_rate, rate_column};
use super::levels::MeasureLevel;
use super::source::MeasureSource;
use crate::sql::builder::{SqlCast, SqlExpr, call, column, number, text};

/// An average is two of them.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    pub source: Arc<MeasureSource>,
    pub function: PartFunction,
    /// Over the source's columns. It is null for rows that do not take part.
    pub argument: SqlExpr,
    pub is_whole_number: bool,
    /// Its result is rounded to a decimal, which is what dashboards compute with.
    pub sums_doubles: bool,
    pub money: Option<PartMoney>,
    /// Its source has minor units, of which `argument` makes whole ones.
    pub counts_minor_units: bool,
    /// Its measure has a `currency`, and `argument` may have rates to it.
    pub converts_itself: bool,
    /// It is a typical value of a column that may be an exchange rate.
    pub may_be_rate: bool,
    pub ambiguity: Option<Ambiguity>,
    /// Of a merchant's rows with one value of this, only the earliest count.
    pub first_by: Option<SqlExpr>,
    /// `None`: a row counts at its own time.
    pub level: Option<MeasureLevel>,
    /// To the currency that a request asks for.
    pub exchange: Option<Exchange>,
    /// For a part of a metric: the same over the rows that it counts, which have more columns and exact times.
    pub over_rows: Option<Arc<Part>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartFunction {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Percentile { fraction: SqlExpr, interpolates: bool, descending: bool },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartMoney {
    /// In this currency, if that is known.
    In(Option<String>),
    /// In the currency of each row.
    OfRow,
    /// In the currency of each row, times its rate.
    Converted { is_by_day: bool },
}

/// `None` is the currency that `[money] rates` convert to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exchange {
    pub from: Option<String>,
    pub to: Option<String>,
    pub is_by_day: bool,
}

impl PartFunction {
    pub fn is_zero_without_rows(&self) -> bool {
        matches!(self, Self::Sum | Self::Count | Self::CountDistinct)
    }

    /// A sum of no rows is zero.
    pub fn over(&self, argument: SqlExpr, condition: Option<SqlExpr>) -> SqlExpr {
        match self {
            Self::Sum => call("sum", [argument]).filtered(condition).or_else(number(0)),
            Self::Count => call("count", [argument]).filtered(condition),
            Self::CountDistinct => call("count", [argument]).distinct().filtered(condition),
            Self::Min => call("min", [argument]).filtered(condition),
            Self::Max => call("max", [argument]).filtered(condition),
            Self::Percentile { fraction, interpolates, descending } => {
                let name = if *interpolates { "percentile_cont" } else { "percentile_disc" };
                let order = if *descending { argument.descending() } else { argument.ascending() };
                call(name, [fraction.clone()]).within_group(order).filtered(condition)
            }
        }
    }
}

impl Part {
    /// A sum of whole numbers that are no money.
    pub fn tally(source: Arc<MeasureSource>, argument: SqlExpr) -> Self {
        Self {
            source,
            function: PartFunction::Sum,
            argument,
            is_whole_number: true,
            sums_doubles: false,
            money: None,
            counts_minor_units: false,
            converts_itself: false,
            may_be_rate: false,
            ambiguity: None,
            first_by: None,
            level: None,
            exchange: None,
            over_rows: None,
        }
    }

    /// Do the same rows count at the same times?
    pub fn has_rows_of(&self, other: &Self) -> bool {
        self.source == other.source && self.first_by == other.first_by && self.level == other.level
    }

    /// Does each row need the rate of its own currency?
    pub fn reads_rates(&self) -> bool {
        matches!(self.money, Some(PartMoney::Converted { .. }))
    }

    pub fn is_converted(&self) -> bool {
        self.reads_rates() || self.exchange.is_some()
    }

    /// A window that is longer than a day has no single rate, and a level may be asked for at the end of any day.
    pub fn needs_days(&self) -> bool {
        self.money == Some(PartMoney::Converted { is_by_day: true })
            || self.exchange.as_ref().is_some_and(|it| it.is_by_day)
            || self.level.is_some()
    }

    /// Can a row outside of a span change its value for that span?
    pub fn looks_back(&self) -> bool {
        self.level.is_some() || self.first_by.is_some()
    }

    /// What one row adds.
    pub fn row_value(&self) -> SqlExpr {
        let value = self.converted();
        if !self.is_converted() || self.function == PartFunction::Sum {
            return value;
        }
        // Zero needs no rate, and may be the least amount, or the middle one.
        value.or_else(number(0).only_if(self.argument.clone().equals(number(0))))
    }

    fn converted(&self) -> SqlExpr {
        let own = self.argument.clone();
        let mut value = if self.reads_rates() { own.clone().times(own_rate(&self.source)) } else { own.clone() };
        let Some(Exchange { from, to, .. }) = &self.exchange else { return value };
        if let Some(from) = from {
            value = value.times(column(&rate_column(from)));
        }
        let Some(to) = to else { return value };
        value = value.divided_by(column(&rate_column(to)));
        match self.source.currency_column().filter(|_| self.reads_rates()) {
            Some(currency) => own.if_else(column(currency).cast(SqlCast::Text).equals(text(to)), value),
            None => value,
        }
    }

    /// 1 for a row whose amount has no exchange rate, and otherwise null.
    pub fn row_lack(&self) -> SqlExpr {
        let needed = if self.exchange.is_some() { self.converted() } else { own_rate(&self.source) };
        number(1).only_if(needed.missing().and(self.argument.clone().differs_from(number(0))))
    }
}
