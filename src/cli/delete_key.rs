//! `holdfast delete-key`: removes everything that was counted for one partition key, such as a merchant, and shows that it is gone:
//! from answers at once, and with `--status` from all files.
//!
//! Invariant: without `--yes` nothing is deleted.

use std::time::Duration;

use clap::Args;
use holdfast_admin::control::erasure_view::{ErasureView, KeyPlace};
use holdfast_admin::format::clock as time_of;
use holdfast_model::units::Millis;
use holdfast_runtime::clock;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use super::client::{Client, ServerAddress};
use super::failure::{CommandFailure, Exit};
use super::operate::encoded;
use super::output::{grouped, print, print_data};
use super::table::{Align, render};

/// Permanently delete all results of one partition key, such as a merchant. Later rows with that key are ignored.
#[derive(Debug, Args)]
pub struct DeleteKeyArgs {
    /// The value of the key, such as 42.
    key: String,
    /// Delete it. Without this, only what would be deleted is shown.
    #[arg(long)]
    yes: bool,
    /// Say whether any file of holdfast still has the deleted key. Exit code 0: none has; 10: not yet; 1: it is not deleted.
    #[arg(long, conflicts_with = "yes")]
    status: bool,
    /// With --status: as JSON.
    #[arg(long, requires = "status")]
    json: bool,
    /// How long to wait for the key to disappear from answers.
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    deadline: Millis,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Deserialize)]
struct Definitions {
    tables: Vec<TableOwner>,
    metrics: Vec<MetricOrigin>,
    metric_tables: Vec<MetricTableColumns>,
}

#[derive(Debug, Deserialize)]
struct TableOwner {
    name: String,
    /// Empty: its rows have no owner.
    partition_by: String,
}

#[derive(Debug, Deserialize)]
struct MetricOrigin {
    name: String,
    table: String,
}

impl Definitions {
    /// Leaves out the results of tables without an owner, and gives the names of these tables.
    fn keep_owned(&mut self) -> Vec<String> {
        let left: Vec<_> = self.tables.extract_if(.., |it| it.partition_by.is_empty()).map(|it| it.name).collect();
        self.metrics.retain(|metric| !left.contains(&metric.table));
        self.metric_tables.retain(|table| self.metrics.iter().any(|metric| metric.name == table.metric));
        left
    }
}

#[derive(Debug, Deserialize)]
struct MetricTableColumns {
    name: String,
    metric: String,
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

const POLL: Duration = Duration::from_millis(300);

impl DeleteKeyArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        if self.status {
            return self.show_status(&client).await;
        }
        let response = client.send(client.get("/api/v1/metrics-catalog")).await?;
        let mut definitions: Definitions = response.json().await.map_err(|error| client.unreachable(&error))?;
        let left = definitions.keep_owned().join(", ");
        if !left.is_empty() {
            eprintln!("note: tables without `partition_by` keep all their rows; delete them at their source: {left}");
        }
        let questions =
            definitions.metric_tables.iter().filter_map(|table| Some((&*table.name, question(&self.key, table)?)));
        let questions: Vec<(&str, String)> = questions.collect();
        let before = count(&client, &questions).await.map_err(uncounted("nothing was deleted, because"))?;
        let rows = |count: &u64| grouped(*count);
        if !self.yes {
            print(table(&questions, &["rows"], &before.iter().map(|it| vec![rows(it)]).collect::<Vec<_>>()))?;
            eprintln!("nothing was deleted; to delete it permanently, add --yes");
            return Ok(());
        }
        client.send(client.put(&self.path())).await?;
        let deadline = clock::instant() + Duration::from_millis(self.deadline.0);
        let (after, erasure) = loop {
            let after = count(&client, &questions).await.map_err(uncounted("the deletion is stored, but"))?;
            // A server of an earlier release has no such route.
            let erasure = self.erasure(&client).await.ok();
            let has_begun = erasure.as_ref().is_none_or(|erasure| erasure.done || erasure.deadline.is_some());
            if after.iter().all(|count| *count == 0) && has_begun || clock::instant() > deadline {
                break (after, erasure);
            }
            tokio::time::sleep(POLL).await;
        };
        let cells: Vec<_> = before.iter().zip(&after).map(|(before, after)| vec![rows(before), rows(after)]).collect();
        print(table(&questions, &["rows before", "rows now"], &cells))?;
        if let Some(erasure) = erasure.filter(|erasure| erasure.deleted) {
            print(described(&erasure))?;
            eprintln!("to see when it is done: holdfast delete-key KEY --status");
        }
        if after.iter().any(|count| *count > 0) {
            let reason = format!(
                "the deletion is stored, but answers still have rows after {}; `holdfast status` may say why. Repeat the command to look again",
                self.deadline
            );
            return Err(CommandFailure::failed(reason));
        }
        Ok(())
    }

    fn path(&self) -> String {
        format!("/api/v1/deleted-keys/{}", encoded(&self.key))
    }

    async fn erasure(&self, client: &Client) -> Result<ErasureView, CommandFailure> {
        let response = client.send(client.get(&self.path())).await?;
        response.json().await.map_err(|error| client.unreachable(&error))
    }

    async fn show_status(&self, client: &Client) -> Outcome {
        let erasure = self.erasure(client).await?;
        if self.json {
            print_data(&format!("{}\n", json!(erasure)))?;
        } else if erasure.deleted {
            print(described(&erasure))?;
        }
        match (erasure.deleted, erasure.done) {
            (false, _) => Err(CommandFailure::failed(format!("{} is not deleted; --yes deletes it", self.key))),
            (true, false) => Err(CommandFailure::new(Exit::Unhealthy, "")),
            (true, true) => Ok(()),
        }
    }
}

fn described(erasure: &ErasureView) -> String {
    let lines = |places: &[KeyPlace]| -> String {
        places.iter().map(|it| format!("  {}: {}\n", it.place, it.reason)).collect()
    };
    let deadline = match erasure.deadline.as_ref().map(|deadline| time_of(deadline, "")) {
        Some(deadline) if erasure.overdue => format!(", although it was due at {deadline}; see `holdfast status`"),
        Some(deadline) => format!("; it will be by {deadline}, if all parts of the cluster work"),
        None => String::new(),
    };
    let state = match erasure.done {
        true => format!("{} is erased: no file of holdfast has its rows or results.\n", erasure.key),
        false => format!("{} is not erased yet{deadline}. It waits for:\n{}", erasure.key, lines(&erasure.remaining)),
    };
    format!("{state}holdfast cannot erase:\n{}", lines(&erasure.out_of_reach))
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

/// A query's error alone would not say what became of the key.
fn uncounted(outcome: &str) -> impl Fn(CommandFailure) -> CommandFailure {
    move |CommandFailure { exit, message, .. }| {
        CommandFailure::new(exit, format!("{outcome} the key's results cannot be queried: {message}"))
    }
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
            question(key, &MetricTableColumns { name: "visits_day".into(), metric: "visits".into(), columns })
        };
        let form = |value: &str| Some(format!("select count(*) as n from visits_day where site = {value}"));
        assert_eq!(asked("42", "int"), form("42"));
        assert_eq!(asked("42", "text"), form("'42'"));
        assert_eq!(asked("o'hara; x", "text"), form("'o''hara; x'"));
        assert_eq!(asked("o'hara", "int"), None);
    }
}
