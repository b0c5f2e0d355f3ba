//! Reads the requests of a load as the server will, for what the server cannot see in one of them: a second currency.
//!
//! Invariant: only rows that can be read set a column's currency.

use std::sync::Arc;

use super::cut::{Cut, RowFormat};
use crate::gate::parse::file_form::KnownForms;
use crate::gate::parse::partitioned_rows::{PushMode, RequestLimits};
use crate::gate::parse::row_error::RowError;
use crate::gate::parse::row_options::RowOptions;
use crate::gate::parse::row_reader::{Parsed, RowReader};
use crate::gate::parse::value::ValueError;
use crate::model::schema::Table;

/// If so many rows show no currency, the others are not read twice. The server's answers still show it.
const TELLING_ROWS: usize = 20_000;

#[derive(Clone)]
pub struct RowCheck {
    table: Arc<Table>,
    pub format: RowFormat,
    forms: KnownForms,
    pub options: RowOptions,
    rows: usize,
}

impl RowCheck {
    pub fn new(table: Arc<Table>, format: RowFormat, forms: KnownForms, options: RowOptions) -> Self {
        Self { table, format, forms, options, rows: 0 }
    }

    /// Reads the next body.
    pub fn read(&mut self, body: &[u8]) -> Result<Parsed, RowError> {
        // The server keeps its own limits.
        let limits = RequestLimits { row_bytes: usize::MAX, rows: u64::MAX, decoded_bytes: usize::MAX };
        let reader = RowReader::new(self.format.into(), self.table.clone(), 1, limits).knowing(self.forms);
        let mut reader = reader.in_mode(PushMode::of(&self.table)).with_options(self.options.clone());
        reader.feed(body)?;
        let parsed = reader.finish()?;
        self.options.currencies.clone_from(&parsed.currencies);
        Ok(parsed)
    }

    /// The first row of the next request whose currency is another one. All other faults are the server's to name.
    pub fn other_currency(&mut self, cut: &Cut) -> Option<RowError> {
        if self.rows >= TELLING_ROWS && self.options.currencies.is_empty() {
            return None;
        }
        self.rows += cut.rows;
        let error = self.read(&cut.body).err().filter(|it| it.message == ValueError::OtherCurrency.to_string())?;
        Some(RowError { line: cut.input_line(error.line), ..error })
    }
}
