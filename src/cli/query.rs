//! `holdfast query "SQL"`: sends a query, and prints the answer as a table, JSON or CSV.
//!
//! Invariant: if an answer is old or not exact, stderr says so, and what is missing.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, ValueEnum};
use holdfast_admin::format::duration;
use holdfast_admin::status::view::parse_rfc3339;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::mode::Mode;
use holdfast_model::report::OLD_MS;
use holdfast_model::units::Millis;
use reqwest::header::ACCEPT;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::client::ServerAddress;
use super::failure::CommandFailure;
use super::output::visible;
use super::table::{Align, render};
use super::{Outcome, output};

/// Query metrics, e.g. `holdfast query "select * from gmv_hour where merchant_id = 42"`.
#[derive(Debug, Args)]
pub struct QueryArgs {
    sql: String,
    /// The value of $1 or the first ?, then of the next: a number, true, false, null, or else a text. '"42"' is a text.
    #[arg(long = "param", value_name = "VALUE", allow_hyphen_values = true)]
    params: Vec<String>,
    /// Read only this partition key, whatever the SQL says. Repeat it for several.
    #[arg(long = "key", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<String>,
    /// The zone of the merchant's clocks, for now() and current_date over metrics with zone_by.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// The quality that you need; an answer below it becomes an error (exit code 5).
    #[arg(long, default_value = "any")]
    require: Require,
    /// Greatest age of the answer, e.g. 5s.
    #[arg(long)]
    max_age: Option<Millis>,
    /// The token of an ingest request: fail (exit code 5) unless the answer includes that request's rows.
    #[arg(long, value_name = "TOKEN")]
    after: Option<String>,
    #[arg(long, short, default_value = "table")]
    output: QueryOutput,
    /// With `--output csv`: do not escape texts that a spreadsheet would run as formulas, such as =1+1. By default they get a leading
    /// apostrophe.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Require {
    Any,
    Exact,
    Consistent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum QueryOutput {
    Table,
    Json,
    Csv,
}

#[derive(Debug, Deserialize)]
struct Answer {
    columns: Vec<Column>,
    rows: Vec<Vec<Value>>,
    quality: Quality,
}

#[derive(Debug, Deserialize)]
struct Column {
    name: String,
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Debug, Deserialize)]
struct Quality {
    exact: bool,
    as_of: Option<String>,
    age_ms: Option<u64>,
    #[serde(default)]
    lag_hidden: bool,
    missing_changes: Option<u64>,
    #[serde(default)]
    served_by: Vec<String>,
    /// By tier.
    #[serde(default)]
    modes: BTreeMap<String, Mode>,
    #[serde(default)]
    missing: Vec<Missing>,
    #[serde(default)]
    unavailable: Vec<Unavailable>,
    /// What a number is, where it is easily misread.
    #[serde(default)]
    notes: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Missing {
    /// Servers up to 0.3.0 give none.
    code: Option<DoubtCode>,
    table: String,
    partition: u16,
    from: Option<String>,
    to: Option<String>,
    changes: Option<u64>,
    reason: String,
}

#[derive(Debug, Deserialize)]
struct Unavailable {
    code: Option<DoubtCode>,
    what: String,
    reason: String,
}

#[derive(Serialize)]
struct Body {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    params: Vec<Box<RawValue>>,
    #[serde(flatten)]
    rest: Value,
}

/// As it was written, so that a number keeps all its digits.
fn parameter(written: &str) -> Box<RawValue> {
    let is_one_value = written.trim() == written && !written.starts_with(['[', '{']);
    let json = RawValue::from_string(written.to_owned()).ok().filter(|_| is_one_value);
    json.unwrap_or_else(|| to_raw_value(written).expect("a text is JSON"))
}

impl QueryArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let mut body = json!({ "sql": self.sql });
        match self.require {
            Require::Any => {}
            Require::Exact => body["require"] = json!("exact"),
            Require::Consistent => body["require"] = json!("consistent"),
        }
        if let Some(age) = self.max_age {
            body["max_age_ms"] = json!(age.0);
        }
        if let Some(token) = self.after {
            body["after"] = json!(token);
        }
        if !self.keys.is_empty() {
            body["keys"] = json!(self.keys);
        }
        if let Some(zone) = self.timezone {
            body["timezone"] = json!(zone);
        }
        let body = Body { params: self.params.iter().map(|value| parameter(value)).collect(), rest: body };
        let accept = match self.output {
            QueryOutput::Csv if self.raw => "text/csv; texts=raw",
            QueryOutput::Csv => "text/csv",
            QueryOutput::Table | QueryOutput::Json => "application/json",
        };
        let response = client.send(client.post("/api/v1/query").header(ACCEPT, accept).json(&body)).await?;
        let quality =
            response.headers().get("Holdfast-Quality").and_then(|value| value.to_str().ok()).map(str::to_owned);
        let text = response.text().await.map_err(|error| client.unreachable(&error))?;
        let unreadable = |error| CommandFailure::failed(format!("the server's answer cannot be read: {error}"));
        match self.output {
            QueryOutput::Csv => {
                output::print_data(&text)?;
                if let Some(quality) = quality {
                    note(&serde_json::from_str(&quality).map_err(unreadable)?);
                }
            }
            QueryOutput::Json => {
                output::print_data(&(text.trim_end().to_owned() + "\n"))?;
                note(&serde_json::from_str::<Answer>(&text).map_err(unreadable)?.quality);
            }
            QueryOutput::Table => {
                let answer: Answer = serde_json::from_str(&text).map_err(unreadable)?;
                output::print(table(&answer))?;
                note(&answer.quality);
            }
        }
        Ok(())
    }
}

fn table(answer: &Answer) -> String {
    let align = |kind: &str| {
        let is_number = ["int", "decimal", "double"].iter().any(|number| kind.starts_with(number));
        if is_number || kind == "time" { Align::Right } else { Align::Left }
    };
    let headings: Vec<_> = answer.columns.iter().map(|column| (column.name.clone(), align(&column.kind))).collect();
    let cell = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let rows: Vec<Vec<String>> = answer.rows.iter().map(|row| row.iter().map(cell).collect()).collect();
    render(&headings, &rows)
}

/// Tells on stderr what is to be known of the numbers, which tiers were not used, and why an answer is not exact.
fn note(quality: &Quality) {
    for note in &quality.notes {
        eprintln!("note: {}", visible(note));
    }
    let away = quality.modes.iter().filter(|(_, mode)| **mode != Mode::Normal);
    let away: Vec<String> = away.map(|(tier, mode)| format!("{tier} is {}", mode.as_str())).collect();
    if !away.is_empty() {
        let how = if quality.exact { "exact, though " } else { "" };
        let from = if quality.served_by.is_empty() { "nowhere".to_owned() } else { quality.served_by.join(", ") };
        eprintln!("{how}{}; answered from {from}", away.join(", "));
    }
    if quality.exact {
        if quality.age_ms.is_some_and(|age_ms| age_ms > OLD_MS as u64) {
            eprintln!("old: exact{}; later rows may be missing. `holdfast status` says why", age(quality));
        }
        return;
    }
    let mut note = format!("not exact{}", age(quality));
    if let Some(changes) = quality.missing_changes.filter(|changes| *changes > 0) {
        note.push_str(&format!(", {changes} changes missing"));
    }
    eprintln!("{note}");
    for missing in missing_lines(&quality.missing) {
        eprintln!("  missing: {}", visible(&missing));
    }
    for unavailable in &quality.unavailable {
        eprintln!("  unavailable: {}: {}", visible(&unavailable.what), visible(&unavailable.reason));
    }
    let codes = quality.missing.iter().map(|gap| gap.code).chain(quality.unavailable.iter().map(|part| part.code));
    for code in codes.flatten().collect::<BTreeSet<_>>() {
        eprintln!("  {code}: {}", code.way_out());
    }
}

/// Such as `, as of 2026-11-22T10:03:04.120Z (38 s ago)`.
fn age(quality: &Quality) -> String {
    match (&quality.as_of, quality.age_ms) {
        _ if quality.lag_hidden => ", of unknown age: the replica's lag is hidden".to_owned(),
        // A partition that has not heard from every source has its time at zero.
        (Some(as_of), _) if parse_rfc3339(as_of) == Some(0) => ", of unknown age".to_owned(),
        (Some(as_of), Some(age_ms)) => format!(", as of {as_of} ({} ago)", duration(age_ms as f64)),
        _ => String::new(),
    }
}

/// One line for all partitions that lack changes of the same hours for the same reason.
fn missing_lines(missing: &[Missing]) -> Vec<String> {
    let is_same = |one: &Missing, other: &Missing| {
        (&one.table, &one.from, &one.to, &one.reason) == (&other.table, &other.from, &other.to, &other.reason)
    };
    let mut alike: Vec<Vec<&Missing>> = Vec::new();
    for gap in missing {
        match alike.iter_mut().find(|gaps| is_same(gaps[0], gap)) {
            Some(gaps) => gaps.push(gap),
            None => alike.push(vec![gap]),
        }
    }
    let line = |gaps: Vec<&Missing>| {
        let Missing { table, partition, from, to, reason, .. } = gaps[0];
        let changes: Option<u64> = gaps.iter().map(|gap| gap.changes).sum();
        let changes = changes.map_or_else(|| "some".into(), |changes| changes.to_string());
        let partitions: BTreeSet<u16> = gaps.iter().map(|gap| gap.partition).collect();
        let place = match partitions.len() {
            1 => format!("partition {partition}"),
            count => format!("{count} partitions"),
        };
        let hours = match (from, to) {
            (Some(from), Some(to)) => format!(" from {from} to {to}"),
            _ => String::new(),
        };
        format!("{changes} changes of {table}, {place}{hours}: {reason}")
    };
    alike.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_of_one_kind_in_many_partitions_are_one_line() {
        let gap = |partition, changes, reason: &str| Missing {
            code: None,
            table: "orders".into(),
            partition,
            from: None,
            to: None,
            changes,
            reason: reason.into(),
        };
        let gaps = [gap(1, Some(3), "shed"), gap(2, Some(4), "shed"), gap(2, None, "not received")];
        assert_eq!(
            missing_lines(&gaps),
            ["7 changes of orders, 2 partitions: shed", "some changes of orders, partition 2: not received"]
        );
    }
}
