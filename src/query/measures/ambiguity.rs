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
}

/// With the way out.
impl fmt::Display for Ambiguity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Source(name) => write!(
                out,
                "'{name}' is a table, and a metric with a `where`; write \"table.{name}\" or \"metric.{name}\""
            ),
            Self::Money(column) => write!(
                out,
                "the view's '{column}' may be no money, or converted already. If it is in its row's currency, add it to \
                 [money] amounts; if in one currency, set `currency`; if it is no money, set format = \"number\""
            ),
        }
    }
}
