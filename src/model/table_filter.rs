//! A captured table's `where`: which of the database's rows it has. Pure.
//!
//! Invariant: the result depends on the row alone, so a row is retracted exactly if it was counted.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};

use crate::definition_set::DescribedChange;
use crate::expr::{EvaluationContext, EvaluationError, Expr};
use crate::metric::parse_filter;
use crate::schema::{Table, TableConfig};
use crate::stored_meaning::ChangeRefusal;
use crate::window::Calendar;

#[derive(Debug, Clone)]
pub struct TableFilter {
    /// Its text, and the columns that the names in it mean.
    meaning: String,
    condition: Expr,
    /// The table's, but all columns take null: a condition may leave out the rows that have no owner.
    schema: SchemaRef,
    calendar: Calendar,
}

impl PartialEq for TableFilter {
    fn eq(&self, other: &Self) -> bool {
        self.meaning == other.meaning
    }
}

impl TableFilter {
    pub fn new(text: &str, table: &Table, calendar: &Calendar) -> Result<Self, String> {
        if table.history.outlives_source() {
            return Err("with archived_after_days or captured_from, old rows could not be filtered; \
                put the condition into the metrics"
                .into());
        }
        let fields = table.schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let condition = parse_filter(text, &schema).map_err(|error| error.message)?;
        let named = |at: usize| format!(" {}={at}", table.columns[at].name);
        let meaning = text.to_owned() + &condition.columns().into_iter().map(named).collect::<String>();
        Ok(Self { meaning, condition, schema, calendar: calendar.clone() })
    }

    /// Changes whenever other rows may match.
    pub fn meaning(&self) -> &str {
        &self.meaning
    }

    pub fn columns(&self) -> Vec<usize> {
        self.condition.columns()
    }

    /// Calls `decide` with each row's index, and whether it matches. `columns`: the table's.
    pub fn evaluate(&self, columns: &[ArrayRef], mut decide: impl FnMut(usize, Result<bool, EvaluationError>)) {
        let rows = RecordBatch::try_new(self.schema.clone(), columns.to_vec()).expect("they are the table's columns");
        let (context, mut parts) = (EvaluationContext::new(&[], 0, &self.calendar), vec![(0, rows.num_rows())]);
        // Bisection, so that an error stays with its own row.
        while let Some((first, count)) = parts.pop() {
            match self.condition.evaluate_filter(&rows.slice(first, count), &context) {
                Ok(matches) => (first..).zip(matches.values()).for_each(|(row, matches)| decide(row, Ok(matches))),
                Err(_) if count > 1 => parts.extend([(first, count / 2), (first + count / 2, count - count / 2)]),
                Err(error) => (first..first + count).for_each(|row| decide(row, Err(error.clone()))),
            }
        }
    }
}

/// Only a source can bring a table's rows in line with another condition.
pub fn changes(
    before: &[TableConfig],
    now: &[TableConfig],
    is_captured: impl Fn(&str) -> bool,
) -> Result<Vec<DescribedChange>, ChangeRefusal> {
    let mut changes = Vec::new();
    for table in now.iter().filter(|table| !table.dropped) {
        let (name, earlier) = (&table.name, before.iter().find(|it| it.first_name() == table.first_name()));
        let text = match (&table.filter, is_captured(name) || is_captured(table.first_name())) {
            (filter, _) if filter.as_ref() == earlier.and_then(|it| it.filter.as_ref()) => continue,
            (Some(_), false) => return Err(ChangeRefusal::FilterWithoutSource { table: name.clone() }),
            _ if earlier.is_none() => continue,
            (Some(filter), true) => format!("table '{name}' has only the rows where {filter}, and is read again"),
            (None, true) => format!("table '{name}' has no `where` any more, and is read again"),
            (None, false) => format!("table '{name}' has no `where` any more; rows that it left out stay out"),
        };
        changes.push(DescribedChange { text, drops: false });
    }
    Ok(changes)
}
