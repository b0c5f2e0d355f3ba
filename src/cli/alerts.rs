//! `holdfast alerts`: which alerts are firing, clear or unknown.
//!
//! Invariant: whatever was given up, or could not be sent, is shown.

use clap::Args;
use holdfast_query::alerts::alerts_http::{AlertDocument, AlertsDocument};

use super::Outcome;
use super::client::ServerAddress;
use super::output::{grouped, print, print_data};
use super::table::{Align, render};

/// Show which alerts are firing, clear or unknown.
#[derive(Debug, Args)]
pub struct AlertsArgs {
    /// Only this alert, with all keys that it fires for.
    name: Option<String>,
    /// Print the server's JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerAddress,
}

/// Keys in an alert's line.
const FEW_KEYS: usize = 5;

impl AlertsArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let name =
            self.name.iter().flat_map(|name| name.bytes()).map(|byte| format!("%{byte:02X}")).collect::<String>();
        let path = if self.name.is_some() { format!("/api/v1/alerts?name={name}") } else { "/api/v1/alerts".into() };
        let response = client.send(client.get(&path)).await?;
        let found: AlertsDocument = response.json().await.map_err(|error| client.unreachable(&error))?;
        if self.json {
            return print_data(&(serde_json::to_string(&found).expect("plain data") + "\n"));
        }
        if found.alerts.is_empty() {
            eprintln!("no alert is defined; add [[alert]] to the configuration, and run `holdfast definitions apply`");
            return Ok(());
        }
        print(table(["alert", "state", "checked", "detail"], found.alerts.iter().map(line).collect()))?;
        match found.alerts.first().filter(|alert| self.name.is_some() && !alert.firing.is_empty()) {
            None => Ok(()),
            Some(alert) => {
                let state = |is_current| if is_current { "firing" } else { "unknown, was firing" }.to_owned();
                let rows = alert.firing.iter().map(|it| vec![it.key.to_string(), state(it.current), it.since.clone()]);
                print(format!("\n{}", table(["key", "state", "since"], rows.collect())))
            }
        }
    }
}

fn table<const N: usize>(headings: [&str; N], rows: Vec<Vec<String>>) -> String {
    render(&headings.map(|name| (name.to_owned(), Align::Left)), &rows)
}

fn line(alert: &AlertDocument) -> Vec<String> {
    let mut details = Vec::new();
    let keys: Vec<String> =
        alert.firing.iter().filter(|it| it.current && !it.key.is_null()).map(|it| it.key.to_string()).collect();
    if !keys.is_empty() {
        let shown = keys.len().min(FEW_KEYS);
        let more = if alert.firing_count > shown {
            format!(" and {} more", grouped((alert.firing_count - shown) as u64))
        } else {
            String::new()
        };
        details.push(format!("for {}{more}", keys[..shown].join(", ")));
    }
    if let Some(first) = alert.unknown.first() {
        let place = match (first.partition, alert.unknown.len()) {
            (None, _) => String::new(),
            (Some(partition), 1) => format!(" in partition {partition}"),
            (_, count) => format!(" in {count} partitions"),
        };
        details.push(format!("unknown{place} since {}: {}", first.since, first.reason));
    }
    let counts = [
        (alert.notices_waiting as u64, "notices wait for the webhook"),
        (alert.notices_given_up, "notices given up"),
        (alert.checks_given_up, "checks given up"),
    ];
    details.extend(
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{what}: {}", grouped(*count))),
    );
    details.extend(alert.webhook_error.iter().map(|error| format!("webhook: {error}")));
    vec![
        alert.name.clone(),
        alert.state.clone(),
        alert.checked.clone().unwrap_or_else(|| "not yet".into()),
        details.join("; "),
    ]
}
