//! The rows behind a measure, one by one. Pure.
//!
//! Invariant: they are chosen by the conditions that choose them for the measure's value.

use std::sync::Arc;

use super::Measure;
use super::branch::{Branch, BranchColumn, BranchShape, QueryTimes};
use super::part::{Part, PartMoney};
use super::source::MeasureSource;
use crate::sql::builder::{SqlExpr, SqlFrom, column};

const COUNTS: &str = "row counts";

/// Those of one source that count at the same times.
#[derive(Debug, Clone)]
pub struct RowsBehind {
    parts: Vec<Arc<Part>>,
    /// What the measure takes for that of their amounts.
    pub currency: Option<String>,
}

impl Measure {
    /// Behind a metric are the rows of its table.
    pub fn counted_rows(&self) -> Vec<RowsBehind> {
        let all: Vec<_> =
            self.formula.parts().into_iter().map(|part| part.over_rows.as_ref().unwrap_or(part)).collect();
        let currency = |source: &MeasureSource| {
            all.iter().filter(|part| *part.source == *source).find_map(|part| match &part.money {
                Some(PartMoney::In(code)) => code.clone(),
                _ => None,
            })
        };
        let unconverted = |part: &&Arc<Part>| Arc::new(Part { money: None, exchange: None, ..Part::clone(part) });
        let parts: Vec<_> = all.iter().map(unconverted).collect();
        let branches = Branch::all_of(&parts.iter().collect::<Vec<_>>()).into_iter().map(|branch| RowsBehind {
            currency: currency(&branch.parts[0].source),
            parts: branch.parts.into_iter().cloned().collect(),
        });
        branches.collect()
    }
}

impl RowsBehind {
    pub fn source(&self) -> &MeasureSource {
        &self.parts[0].source
    }

    /// They are only each buyer's earliest.
    pub fn are_first(&self) -> bool {
        self.parts[0].first_by.is_some()
    }

    /// They count at a moment, whatever their own time is.
    pub fn are_of_level(&self) -> bool {
        self.parts[0].level.is_some()
    }

    /// It has these columns, and `window_start` by the query's clocks. The query must add `condition`.
    pub fn table(&self, columns: impl IntoIterator<Item = (String, SqlExpr)>, times: &QueryTimes) -> SqlFrom {
        let counts = self.parts.iter().map(|part| part.argument.clone().present()).reduce(SqlExpr::or);
        let all = columns.into_iter().chain(counts.map(|counts| (COUNTS.to_owned(), counts)));
        let own = all.map(|(name, value)| BranchColumn { name, value, function: None }).collect();
        let shape = BranchShape { grain: self.source().tables[0].0, truncates: false, times };
        Branch { parts: self.parts.iter().collect() }.single_rows(own, &shape)
    }

    pub fn condition() -> SqlExpr {
        column(COUNTS)
    }
}
