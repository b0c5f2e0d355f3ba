//! Adds up what the server has said of the requests of a load, and puts it into words.
//!
//! Invariant: memory does not grow with the file.

use std::collections::BTreeSet;

use holdfast_gate::parse::row_options::Currencies;
use holdfast_model::schema::Table;
use serde::Deserialize;

use super::cut::RowFormat;
use super::ingest_file::listed;
use super::ingest_outcome::LoadOutcome;
use super::ingest_wait::LastRows;
use super::output;

/// Names of columns that are told, if they were left out.
const MOST_LEFT_OUT: usize = 200;
const MOST_WARNINGS: usize = 10;

/// The server's acknowledgement.
#[derive(Debug, Default, Deserialize)]
pub struct Acknowledged {
    pub accepted: u64,
    pub shed: u64,
    pub duplicate: u64,
    durability: String,
    #[serde(default)]
    token: String,
    #[serde(default)]
    ignored_columns: BTreeSet<String>,
    #[serde(default)]
    without_time: u64,
    #[serde(default)]
    pub total_row: Option<u64>,
    #[serde(default)]
    currencies: Currencies,
    #[serde(default)]
    warnings: Vec<String>,
}

/// The result of the whole load.
#[derive(Debug, Default)]
pub struct Totals {
    accepted: u64,
    pub shed: u64,
    duplicate: u64,
    durability: String,
    pub last_rows: LastRows,
    pub outcome: LoadOutcome,
    ignored_columns: BTreeSet<String>,
    without_time: u64,
    /// The line of a last row with totals.
    total_row: Option<u64>,
    currencies: Currencies,
    warnings: BTreeSet<String>,
}

impl Totals {
    /// An error if the request had another currency than earlier ones.
    pub fn add(&mut self, acknowledged: Acknowledged, parallel: usize) -> Result<(), String> {
        self.accepted += acknowledged.accepted;
        self.shed += acknowledged.shed;
        self.duplicate += acknowledged.duplicate;
        self.without_time += acknowledged.without_time;
        self.total_row = self.total_row.or(acknowledged.total_row);
        let room = MOST_LEFT_OUT.saturating_sub(self.ignored_columns.len());
        self.ignored_columns.extend(acknowledged.ignored_columns.into_iter().take(room));
        // The load is as durable as its least durable request.
        let weakness = |durability: &str| ["mq", "kv", "memory"].iter().position(|known| *known == durability);
        if self.durability.is_empty() || weakness(&acknowledged.durability) > weakness(&self.durability) {
            self.durability = acknowledged.durability;
        }
        self.last_rows.add(&acknowledged.token, parallel);
        self.outcome.add(&acknowledged.token, acknowledged.accepted);
        let room = MOST_WARNINGS.saturating_sub(self.warnings.len());
        self.warnings.extend(acknowledged.warnings.into_iter().take(room));
        for (column, currency) in acknowledged.currencies {
            let known = self.currencies.entry(column.clone()).or_insert_with(|| currency.clone());
            if *known != currency {
                return Err(format!(
                    "'{column}' has amounts in {known} and in {currency}, and both are counted by now. A column is added up, so it has \
                     one currency: convert the amounts, and load the file again"
                ));
            }
        }
        Ok(())
    }

    pub fn rows(&self) -> u64 {
        self.accepted + self.shed + self.duplicate
    }

    /// What a user should know of rows that were sent.
    pub fn remarks(&self, format: RowFormat, table: &Table) -> Vec<String> {
        let mut remarks = Vec::new();
        // Those of a CSV file were told before.
        if format == RowFormat::Ndjson && !self.ignored_columns.is_empty() {
            let names = listed(&self.ignored_columns.iter().collect::<Vec<_>>());
            remarks.push(format!("left out, since '{}' has no such columns: {names}", table.name));
        }
        if let Some(line) = self.total_row {
            remarks.push(format!("line {line} has totals, and was left out"));
        }
        if self.without_time > 0 {
            let (rows, time) = (output::grouped(self.without_time), &table.columns[table.time].name);
            remarks.push(format!("rows without '{time}', which are in no metric: {rows}"));
        }
        if self.duplicate > 0 {
            let rows = output::grouped(self.duplicate);
            remarks.push(format!(
                "rows that an earlier load or attempt has delivered, and that count once: {rows}. To count a file twice on purpose, use --id NAME"
            ));
        }
        remarks.extend(self.warnings.iter().cloned());
        remarks
    }

    pub fn summary(&self, seconds: f64) -> String {
        let rows = self.rows();
        let rate = (rows as f64 / seconds.max(1e-9)) as u64;
        let noun = if rows == 1 { "row" } else { "rows" };
        let mut text = format!("{} {noun} in {seconds:.2} s ({} rows/s)", output::grouped(rows), output::grouped(rate));
        let counts = [("accepted", self.accepted), ("duplicate", self.duplicate), ("shed", self.shed)];
        for (name, count) in counts.into_iter().filter(|(name, count)| *count > 0 || *name == "accepted") {
            text.push_str(&format!(", {} {name}", output::grouped(count)));
        }
        if !self.durability.is_empty() {
            text.push_str(&format!(", durable in {}", self.durability));
        }
        text + "\n"
    }
}
