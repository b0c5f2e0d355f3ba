//! Counts what becomes of the rows of one batch. Pure.
//!
//! Invariant: nothing here decides about a row.

use std::ops::RangeInclusive;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use holdfast_model::arrival::Moment;
use holdfast_model::receipt::RowOutcomes;
use holdfast_model::schema::Table;

/// So much of a value is shown.
const SHOWN_CHARS: usize = 40;

pub struct Tally {
    load: RangeInclusive<Moment>,
    pub outcomes: RowOutcomes,
}

/// What one change has met, and done.
#[derive(Debug, Clone, Copy)]
pub struct ChangeResult {
    /// Did a row of its key count before it, and after it?
    pub had_row: bool,
    pub has_row: bool,
    /// Does another row count than before, or none?
    pub is_changed: bool,
    /// Is the key now as the change says?
    pub holds: bool,
}

impl Tally {
    /// `load`: as in `UpsertBatch`.
    pub fn new(load: RangeInclusive<Moment>) -> Self {
        Self { load, outcomes: RowOutcomes::default() }
    }

    #[inline]
    pub fn count(&mut self, ChangeResult { had_row, has_row, is_changed, holds }: ChangeResult) {
        let outcomes = &mut self.outcomes;
        *match (had_row, has_row) {
            (false, true) => &mut outcomes.new,
            (true, false) => &mut outcomes.removed,
            _ if is_changed => &mut outcomes.replaced,
            _ if holds => &mut outcomes.unchanged,
            _ => &mut outcomes.outdated,
        } += 1;
    }

    pub fn is_of_load(&self, arrival: Moment) -> bool {
        self.load.contains(&arrival)
    }

    /// Another row of the load has the key and version of this one, and other values.
    pub fn repeats(&mut self, table: &Table, rows: &RecordBatch, row: usize) {
        let named = |column: usize| {
            let value = array_value_to_string(rows.column(column), row).unwrap_or_default();
            format!("{} = {}", table.columns[column].name, String::from_iter(value.chars().take(SHOWN_CHARS)))
        };
        self.outcomes.repeated += 1;
        self.outcomes.repeated_key.get_or_insert_with(|| table.row_key().map(named).collect::<Vec<_>>().join(", "));
    }
}
