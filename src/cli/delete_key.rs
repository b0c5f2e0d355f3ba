//! `holdfast delete-key`: removes everything that was counted for one partition key, such as a merchant, and shows that it is gone.
//!
//! Invariant: without `--yes` nothing is deleted.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use super::client::{Client, ServerAddress};
use super::failure::CommandFailure;
use super::operate::encoded;
use super::output::{grouped, print};
use super::table::{Align, render};
use crate::model::units::Millis;
use crate::runtime::clock;

/// Delete all results of one partition key, such as a merchant, for good: rows of it count no longer.
#[derive(Debug, Args)]
pub struct DeleteKeyArgs {
    /// The value of the key, such as 42.
    key: String,
    /// Delete it. Without this, only what would be deleted is shown.
    #[arg(long)]
    yes: bool,
    /// How long to wait until no answer has it any more.
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    deadline: Millis,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Deserialize)]
struct Definitions {
    metric_tables: Vec<MetricTableColumns>,
}

#[derive(Debug, Deserialize)]
struct MetricTableColumns {
    name: String,
    /// `window_start`, then the partition key.
    columns: Vec<ColumnType>,
}

#[derive(Debug, Deserialize)]
struct ColumnType {
    name: String,
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Debug, Deserialize)]
struct Counted {
    rows: Vec<Vec<Value>>,
}

/// What other places have of the key.
const ELSEWHERE: &str = "\
These still hold something of it for a while:
  cold         until its next write ([slave] cold_interval, 5m); its archive of rows until it is merged, minutes later
  kv, mq       its rows, until they are trimmed ([slave] kv_keep, [gate] mq_keep; Kafka: the topic's retention)
  the store    unused parts of the embedded tiers' files, until later writes replace them
  query nodes  answers that were computed ahead, for up to an hour ([query] ahead_refresh)
Databases, files and backups that the rows came from are not touched.
";

const POLL: Duration = Duration::from_millis(300);

impl DeleteKeyArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let response = client.send(client.get("/api/v1/metrics-catalog")).await?;
        let definitions: Definitions = response.json().await.map_err(|error| client.unreachable(&error))?;
        let questions =
            definitions.metric_tables.iter().filter_map(|table| Some((&*table.name, question(&self.key, table)?)));
        let questions: Vec<(&str, String)> = questions.collect();
        let before = count(&client, &questions).await?;
        let rows = |count: &u64| grouped(*count);
        if !self.yes {
            print(table(&questions, &["rows"], &before.iter().map(|it| vec![rows(it)]).collect::<Vec<_>>()))?;
            eprintln!("nothing was deleted; to delete it for good, add --yes");
            return Ok(());
        }
        client.send(client.put(&format!("/api/v1/deleted-keys/{}", encoded(&self.key)))).await?;
        let deadline = clock::instant() + Duration::from_millis(self.deadline.0);
        let after = loop {
            let after = count(&client, &questions).await?;
            if after.iter().all(|count| *count == 0) || clock::instant() > deadline {
                break after;
            }
            tokio::time::sleep(POLL).await;
        };
        let cells: Vec<_> = before.iter().zip(&after).map(|(before, after)| vec![rows(before), rows(after)]).collect();
        print(table(&questions, &["rows before", "rows now"], &cells))?;
        print(ELSEWHERE)?;
        if after.iter().any(|count| *count > 0) {
            let reason = format!(
                "the deletion is stored, but answers still have rows after {}; `holdfast status` may say why. Repeat the command to look again",
                self.deadline
            );
            return Err(CommandFailure::failed(reason));
        }
        Ok(())
    }
}

/// Counts the key's rows in a metric table. `None`: the table's keys are numbers, and this is none.
fn question(key: &str, table: &MetricTableColumns) -> Option<String> {
    let column = table.columns.get(1)?;
    let value = match column.kind.as_str() {
        "int" => key.trim().parse::<i64>().ok()?.to_string(),
        _ => format!("'{}'", key.replace('\'', "''")),
    };
    Some(format!("select count(*) as n from {} where {} = {value}", table.name, column.name))
}

async fn count(client: &Client, questions: &[(&str, String)]) -> Result<Vec<u64>, CommandFailure> {
    let mut counts = Vec::new();
    for (_, sql) in questions {
        let response = client.send(client.post("/api/v1/query").json(&json!({ "sql": sql }))).await?;
        let answer: Counted = response.json().await.map_err(|error| client.unreachable(&error))?;
        counts.push(answer.rows.first().and_then(|row| row.first()).and_then(Value::as_u64).unwrap_or(0));
    }
    Ok(counts)
}

fn table(questions: &[(&str, String)], headings: &[&str], cells: &[Vec<String>]) -> String {
    let headings = headings.iter().map(|name| ((*name).to_owned(), Align::Right));
    let headings: Vec<_> = [("metric table".to_owned(), Align::Left)].into_iter().chain(headings).collect();
    let row = |((name, _), cells): (&(&str, String), &Vec<String>)| {
        [(*name).to_owned()].into_iter().chain(cells.iter().cloned()).collect::<Vec<_>>()
    };
    render(&headings, &questions.iter().zip(cells).map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_asked_for_as_its_tables_type_it() {
        let asked = |key: &str, kind: &str| {
            let column = |name: &str, kind: &str| ColumnType { name: name.into(), kind: kind.into() };
            let columns = vec![column("window_start", "timestamp"), column("site", kind)];
            question(key, &MetricTableColumns { name: "visits_day".into(), columns })
        };
        let form = |value: &str| Some(format!("select count(*) as n from visits_day where site = {value}"));
        assert_eq!(asked("42", "int"), form("42"));
        assert_eq!(asked("42", "text"), form("'42'"));
        assert_eq!(asked("o'hara; x", "text"), form("'o''hara; x'"));
        assert_eq!(asked("o'hara", "int"), None);
    }
}
