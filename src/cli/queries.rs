//! `holdfast queries`: shows what is asked of a node, and what it costs.
//!
//! Invariant: stderr says that other nodes have other lists.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow::error::ArrowError;
use clap::Args;
use holdfast_query::answer::{CsvTexts, csv};
use holdfast_query::serve::query_log_http::{LoggedQueryDocument, QueriesDocument};

use super::Outcome;
use super::client::{Client, ServerAddress};
use super::failure::CommandFailure;
use super::output::{grouped, print, print_data, size};
use super::queries_ahead::AheadCommand;
use super::query::QueryOutput;
use super::table::{Align, render};

/// Show a node's queries with their counts and costs, sorted by total time.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct QueriesArgs {
    #[command(subcommand)]
    ahead: Option<AheadCommand>,
    /// How many to show.
    #[arg(long, value_name = "N", default_value_t = 20)]
    top: usize,
    #[arg(long, short, default_value = "table")]
    output: QueryOutput,
    #[command(flatten)]
    server: ServerAddress,
}

impl QueriesArgs {
    pub async fn run(self) -> Outcome {
        if let Some(ahead) = self.ahead {
            return ahead.run().await;
        }
        let (text, found) = read_document(&self.server.connect()?, self.top).await?;
        match self.output {
            QueryOutput::Json => print_data(&(text.trim_end().to_owned() + "\n"))?,
            QueryOutput::Csv => {
                let rows = rows(&found.queries).map_err(|error| unreadable(&error))?;
                print_data(&String::from_utf8_lossy(&csv(&rows, CsvTexts::Guarded)))?;
            }
            QueryOutput::Table => print(table(&found.queries))?,
        }
        eprintln!("queries on this node since {}; other query nodes have their own lists", found.since);
        Ok(())
    }
}

fn unreadable(error: &dyn std::error::Error) -> CommandFailure {
    CommandFailure::failed(format!("the server's answer cannot be read: {error}"))
}

/// The node's answer as it came, and what it says.
pub async fn read_document(client: &Client, top: usize) -> Result<(String, QueriesDocument), CommandFailure> {
    let response = client.send(client.get(&format!("/api/v1/queries?top={top}"))).await?;
    let text = response.text().await.map_err(|error| client.unreachable(&error))?;
    let found = serde_json::from_str(&text).map_err(|error| unreadable(&error))?;
    Ok((text, found))
}

/// With the names of the JSON document.
fn rows(queries: &[LoggedQueryDocument]) -> Result<RecordBatch, ArrowError> {
    type Query = LoggedQueryDocument;
    let texts = |of: fn(&Query) -> Option<&str>| Arc::new(queries.iter().map(of).collect::<StringArray>()) as ArrayRef;
    let numbers = |of: fn(&Query) -> Option<u64>| {
        let numbers = queries.iter().map(|query| of(query).and_then(|number| i64::try_from(number).ok()));
        Arc::new(numbers.collect::<Int64Array>()) as ArrayRef
    };
    RecordBatch::try_from_iter_with_nullable(
        [
            ("sql", texts(|it| Some(&it.sql))),
            ("span", texts(|it| it.span.as_deref())),
            ("days", numbers(|it| it.days.map(u64::from))),
            ("caller", texts(|it| Some(&it.caller))),
            ("key", texts(|it| it.key.as_deref())),
            ("asked", numbers(|it| Some(it.asked))),
            ("exact", numbers(|it| Some(it.exact))),
            ("last_asked", texts(|it| Some(&it.last_asked))),
            ("total_us", numbers(|it| Some(it.total_us))),
            ("slowest_us", numbers(|it| Some(it.slowest_us))),
            ("read_bytes", numbers(|it| Some(it.read_bytes))),
            ("example", texts(|it| it.example.as_deref())),
        ]
        .map(|(name, column)| (name, column, true)),
    )
}

fn table(queries: &[LoggedQueryDocument]) -> String {
    let left = ["caller", "last asked", "days", "query"].map(|name| (name.to_owned(), Align::Left));
    let right = ["total ms", "asked", "exact", "mean ms", "slowest ms", "read"];
    let headings: Vec<_> = right.map(|name| (name.to_owned(), Align::Right)).into_iter().chain(left).collect();
    let millis = |micros: u64| format!("{}.{}", grouped(micros / 1_000), micros % 1_000 / 100);
    let row = |query: &LoggedQueryDocument| {
        let days = query.days.map_or_else(|| "all".to_owned(), |days| days.to_string());
        vec![
            millis(query.total_us),
            grouped(query.asked),
            grouped(query.exact),
            millis(query.total_us / query.asked.max(1)),
            millis(query.slowest_us),
            size(query.read_bytes),
            query.caller.clone(),
            query.last_asked.clone(),
            query.span.clone().unwrap_or(days),
            query.sql.clone(),
        ]
    };
    render(&headings, &queries.iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query() -> LoggedQueryDocument {
        LoggedQueryDocument {
            sql: "select gmv from gmv_day where merchant_id in (?)".into(),
            span: None,
            days: None,
            caller: "=shop".into(),
            key: Some("42".into()),
            asked: 1_200,
            exact: 1_199,
            last_asked: "2026-11-22T10:00:00.000Z".into(),
            total_us: 2_400_000,
            slowest_us: 12_345,
            read_bytes: 2_048,
            example: Some("select gmv from gmv_day where merchant_id in (1, 2)".into()),
        }
    }

    #[test]
    fn a_line_shows_what_a_query_costs() {
        let text = table(&[query(), LoggedQueryDocument { span: Some("today".into()), ..query() }]);
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split("  ").filter(|it| !it.is_empty()).collect()).collect();
        let numbers = ["2,400.0", "1,200", "1,199", "2.0", "12.3", "2.0 KiB"];
        assert_eq!(lines[2].iter().map(|cell| cell.trim()).take(6).collect::<Vec<_>>(), numbers);
        assert_eq!((lines[2][8].trim(), lines[3][8].trim()), ("all", "today"));
    }

    #[test]
    fn csv_has_every_field_and_no_formula() {
        let text = csv(&rows(&[query()]).expect("equal columns"), CsvTexts::Guarded);
        let text = String::from_utf8(text).expect("UTF-8");
        let document = serde_json::to_value(query()).expect("plain data");
        let mut names: Vec<&str> = document.as_object().expect("fields").keys().map(String::as_str).collect();
        let mut columns: Vec<&str> = text.lines().next().expect("a heading").split(',').collect();
        names.sort_unstable();
        columns.sort_unstable();
        assert_eq!(columns, names);
        assert!(text.contains(",'=shop,42,1200,1199,"), "{text}");
    }
}
