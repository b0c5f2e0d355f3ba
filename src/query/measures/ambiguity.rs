//! Why a measure's definition can be read in two ways. Pure.
//!
//! Invariant: such a measure is accepted, since earlier releases did, and none of its answers is exact.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ambiguity {
    /// `from` is this name of a table, and of a metric that leaves out some of its rows.
    Source(String),
    /// It is unclear whether this column of a view is money, or in which currency.
    Money(String),
    /// A view's column with the currency may not be that of this one.
    Currency(String),
    /// This column of a view may have both minor and whole units, or not those of its name.
    Units(String),
    /// This value is taken to be in its row's currency, and a factor in it may be an exchange rate.
    Converted(String),
    /// This value is in its row's currency by `[money]`, and in one currency by its measure.
    Relabelled(String),
    /// This value is summed or averaged, and several rows may have the same one.
    Repeated(String),
    /// It adds a number to money, and is asked for in another currency.
    FixedAmount,
}

/// With the way out.
impl fmt::Display for Ambiguity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FixedAmount => write!(out, "no day's rate converts the number that it adds; ask in its own currency"),
            Self::Source(name) => write!(
                out,
                "'{name}' is a table, and a metric with a `where`; write \"table.{name}\" or \"metric.{name}\""
            ),
            Self::Money(column) => write!(
                out,
                "the view's '{column}' may be no money, or converted already. If it is in one currency, set `currency`; \
                 if it is no money, set format = \"number\". If it is in its row's currency, add it to [money] amounts, \
                 or what it is multiplied by to [money] factors"
            ),
            Self::Currency(column) => write!(
                out,
                "the view's currency may not be that of '{column}'. Select it from the row that has the amount, and group \
                 or partition by it; if the amounts are all in one currency, set the measure's `currency`"
            ),
            Self::Units(column) => write!(
                out,
                "the view's '{column}' may have both minor and whole units, or not those of its name. Change a unit \
                 only by minor_unit, and before any rate: `cents * minor_unit(currency)`, `fee / minor_unit(currency)`"
            ),
            Self::Converted(value) => write!(
                out,
                "'{value}' may be converted already. If so, set `currency`, and multiply minor units by \
                 minor_unit(currency) first. If its factors are no exchange rates, add them to [money] factors. To \
                 choose currencies, use `filter`. Or let a view compute it under a new name, and add that to [money] amounts"
            ),
            Self::Relabelled(value) => write!(
                out,
                "'{value}' has an amount in its row's currency, and `currency` does not convert it. Multiply each amount by \
                 its rate; or none, and leave `currency` out, so that [money] rates convert. A column that is in that \
                 currency in every row does not belong in [money] amounts"
            ),
            Self::Repeated(value) => write!(
                out,
                "'{value}' may count several times, as an order's amount does for each of its items. Take it `from` its \
                 own table; or join the other tables by their whole `key`, or group them by what they are joined on. \
                 Under a collation, a key may have several spellings: group its table by it, or, if only equal bytes \
                 are to match, join by `collate \"binary\"`"
            ),
        }
    }
}
