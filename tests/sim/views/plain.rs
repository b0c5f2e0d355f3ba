//! The truth: what the executor of plain queries gives for a view's SQL.
//!
//! Invariant: it shares no operator that keeps state with a maintained view.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use arrow::util::display::array_value_to_string;
use holdfast::model::catalog::Catalog;
use holdfast::model::expr::EvaluationContext;
use holdfast::model::id::Key;
use holdfast::model::rows::weights;
use holdfast::model::view::View;
use holdfast::query::QueryError;
use holdfast::query::relational::budget::WorkBudget;
use holdfast::query::relational::plan::TableScan;
use holdfast::query::relational::run::{RunLimits, TableReader, run};
use holdfast::query::relational::view_plan;

use super::market::{self, Row};

/// How often each row is there, by its seller. None has the weight 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SellersRows(BTreeMap<(i64, String), i64>);

pub struct PlainAnswer {
    pub rows: SellersRows,
    pub has_rows_without_seller: bool,
}

impl SellersRows {
    /// Rows without a seller are left out.
    pub fn add(&mut self, rows: &RecordBatch, are_weighted: bool) {
        let sellers = rows.column(0).as_primitive::<Int64Type>();
        for row in (0..rows.num_rows()).filter(|row| sellers.is_valid(*row)) {
            let values = rows.columns()[1..4].iter().map(|values| array_value_to_string(values, row).unwrap());
            let sum = self.0.entry((sellers.value(row), values.collect::<Vec<_>>().join(","))).or_default();
            *sum += if are_weighted { weights(rows).unwrap()[row] } else { 1 };
        }
        self.0.retain(|_, sum| *sum != 0);
    }

    pub fn of(&self, seller: i64) -> Vec<(&str, i64)> {
        self.0.iter().filter(|((of, _), _)| *of == seller).map(|((_, row), sum)| (row.as_str(), *sum)).collect()
    }
}

/// By table.
pub type Inputs<'a> = BTreeMap<&'static str, Vec<&'a Row>>;

struct InputReader<'a> {
    inputs: &'a Inputs<'a>,
    poison: &'a str,
}

impl TableReader for InputReader<'_> {
    fn is_narrow(&self, _: &TableScan) -> bool {
        false
    }

    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        _: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError> {
        let table = &scan.table.metric.table;
        let rows = market::batch_of(table, &self.inputs[&*table.name], self.poison);
        Ok(vec![rows.project(&table.columns_of_rows())?.project(places)?])
    }
}

/// `catalog`: the view is a plain one there. `poison`: the number that a note has instead of being none.
pub fn query(view: &View, catalog: &Catalog, inputs: &Inputs<'_>, poison: &str) -> PlainAnswer {
    let plan = view_plan(view, catalog).unwrap();
    let context = EvaluationContext::new(&plan.params, 0, catalog.calendar());
    let limits = RunLimits { budget: &WorkBudget::new(1 << 30), threads: 1, rows: 1_000_000 };
    let (rows, _) = run(&plan, &mut InputReader { inputs, poison }, [&context; 2], limits).unwrap();
    let mut found = SellersRows::default();
    found.add(&rows, false);
    PlainAnswer { rows: found, has_rows_without_seller: rows.column(0).null_count() > 0 }
}
