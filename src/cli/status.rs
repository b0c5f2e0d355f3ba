//! `holdfast status`: prints the cluster's state, once or every second.
//!
//! Invariant: shows only what `GET /api/v1/cluster` returns. Exit code 10 means that there are complaints; notes, such as
//! drills, are none.

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args, ValueEnum};
use holdfast_admin::status::view::ClusterView;
use holdfast_model::units::Millis;

use super::client::{Client, ServerAddress};
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output, status_table};

/// Show nodes, masters, tiers, the worst partitions and incidents; exit code 10 if anything is wrong.
#[derive(Debug, Args)]
pub struct Status {
    /// Update every second, until interrupted.
    #[arg(long)]
    watch: bool,
    /// Show every partition, not only the worst.
    #[arg(long)]
    partitions: bool,
    #[arg(long, short, default_value = "table")]
    output: Output,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// A node answers within seconds, with or without masters.
const TIMEOUT: Millis = Millis(10_000);
const PAUSE: Duration = Duration::from_secs(1);
/// For files and pipes.
const WIDTH: usize = 80;
const HOME: &str = "\x1b[H";
const CLEAR_BELOW: &str = "\x1b[J";
/// Clears the rest of a longer old line.
const CLEAR_REST_OF_LINE: &str = "\x1b[K\n";

impl Status {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect_with(TIMEOUT)?;
        if !self.watch {
            let (text, view) = self.fetch(&client).await?;
            output::print(text)?;
            return failure_of(&view);
        }
        let in_place = std::io::stdout().is_terminal() && self.output == Output::Table;
        if in_place {
            output::print(format!("{HOME}{CLEAR_BELOW}"))?;
        }
        loop {
            match self.fetch(&client).await {
                Ok((text, _)) if in_place => output::print(redrawn(&text))?,
                Ok((text, view)) => {
                    output::print(text)?;
                    if let Err(failure) = failure_of(&view) {
                        failure.show();
                    }
                }
                // The server may be restarting. Meanwhile the message replaces the old state.
                Err(failure) if failure.exit == Exit::Unreachable && in_place => {
                    output::print(redrawn(&format!("{}\n", failure.message)))?;
                }
                Err(failure) if failure.exit == Exit::Unreachable => failure.show(),
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn fetch(&self, client: &Client) -> Result<(String, ClusterView), CommandFailure> {
        let response = client.send(client.get("/api/v1/cluster")).await?;
        let text = response.text().await.map_err(|error| client.unreachable(&error))?;
        let view = read(&text)?;
        let shown = match self.output {
            Output::Json => text.trim_end().to_owned() + "\n",
            Output::Table => status_table::tables(&view, self.partitions, width()),
        };
        Ok((shown, view))
    }
}

/// Of the terminal, in columns.
fn width() -> usize {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
    size.map(|size| usize::from(size.ws_col)).filter(|width| *width > 0).unwrap_or(WIDTH)
}

pub fn read(text: &str) -> Result<ClusterView, CommandFailure> {
    serde_json::from_str(text)
        .map_err(|error| CommandFailure::failed(format!("cannot read the server's answer: {error}")))
}

fn failure_of(view: &ClusterView) -> Outcome {
    if view.complaints.is_empty() {
        return Ok(());
    }
    let all: Vec<&str> = view.complaints.iter().map(|complaint| complaint.what.as_str()).collect();
    Err(CommandFailure::new(Exit::Unhealthy, all.join("; ")))
}

/// Overwrites the screen instead of clearing it, so that it does not flicker.
fn redrawn(text: &str) -> String {
    format!("{HOME}{}{CLEAR_BELOW}", text.replace('\n', CLEAR_REST_OF_LINE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_text_overwrites_a_longer_one_completely() {
        assert_eq!(redrawn("a\nb\n"), "\x1b[Ha\x1b[K\nb\x1b[K\n\x1b[J");
    }
}
