//! Reads the requests of a load as the server will, for what its answers would show too late: a second currency, and the request that ends the load.
//!
//! Invariant: only rows that can be read set a column's currency.

use std::sync::Arc;

use holdfast_gate::parse::file_form::KnownForms;
use holdfast_gate::parse::partitioned_rows::{PushMode, RequestLimits};
use holdfast_gate::parse::row_error::{RowError, RowErrorKind};
use holdfast_gate::parse::row_options::RowOptions;
use holdfast_gate::parse::row_reader::{Parsed, RowReader};
use holdfast_model::schema::Table;

use super::cut::{Cut, RowFormat};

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

    /// Is the server likely to refuse the next request of a table that adds rows up? An error names its first row whose currency is another one. All
    /// other faults are the server's to name.
    pub fn is_suspect(&mut self, cut: &Cut) -> Result<bool, RowError> {
        let adds_up = self.table.upsert_fingerprint.is_none();
        if self.rows >= TELLING_ROWS && self.options.currencies.is_empty() && !adds_up {
            return Ok(false);
        }
        self.rows += cut.rows;
        match self.read(&cut.body) {
            Err(error) if error.kind == RowErrorKind::OtherCurrency => {
                Err(RowError { line: cut.input_line(error.line), ..error })
            }
            read => Ok(read.is_err() && adds_up),
        }
    }
}
