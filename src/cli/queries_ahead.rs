//! `holdfast queries ahead`, `pin` and `drop`: the queries that are precomputed, for when the cold tier is unavailable.
//!
//! Invariant: every query node gives the same list.

use clap::{Args, Subcommand};
use holdfast_query::precomputed::analysis_message::Survival;
use holdfast_query::serve::query_log_http::{AheadDocument, PinOrder};
use reqwest::{Response, StatusCode};

use super::Outcome;
use super::client::ServerAddress;
use super::failure::CommandFailure;
use super::output::{grouped, print};
use super::queries::read_document;
use super::table::{Align, render};

#[derive(Debug, Subcommand)]
pub enum AheadCommand {
    /// Show which queries are precomputed, so that they are answered while the cold tier is unavailable.
    Ahead(AheadArgs),
    /// Keep precomputing a query, even if it is rarely used.
    Pin(PinArgs),
    /// Stop precomputing a query until it is next used.
    Drop(DropArgs),
}

#[derive(Debug, Args)]
pub struct AheadArgs {
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Args)]
pub struct PinArgs {
    /// Its number in `holdfast queries ahead`.
    id: u64,
    /// Unpin the query.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Args)]
pub struct DropArgs {
    /// Its number in `holdfast queries ahead`.
    id: u64,
    #[command(flatten)]
    server: ServerAddress,
}

fn path(id: u64) -> String {
    format!("/api/v1/queries/{id}")
}

impl AheadCommand {
    pub async fn run(self) -> Outcome {
        match self {
            Self::Ahead(AheadArgs { server }) => {
                let (_, found) = read_document(&server.connect()?, usize::MAX).await?;
                if let Some(error) = found.ahead_error {
                    return Err(CommandFailure::failed(format!("{error}. Precomputed answers are still served")));
                }
                match found.ahead.is_empty() {
                    true => eprintln!("nothing is precomputed: no query has needed the cold tier yet"),
                    false => print(table(&found.ahead))?,
                }
                if found.ahead_more > 0 {
                    eprintln!("and {} more", grouped(found.ahead_more as u64));
                }
                let days =
                    found.ahead_totals.into_iter().flat_map(|it| [("yesterday", it.yesterday), ("today", it.today)]);
                for (day, Survival { queries, precomputed }) in days.filter(|(_, day)| day.queries > 0) {
                    eprintln!(
                        "{day}: {} of {} cold queries would have survived an outage",
                        grouped(precomputed),
                        grouped(queries)
                    );
                }
                Ok(())
            }
            Self::Pin(PinArgs { id, undo, server }) => {
                let client = server.connect()?;
                let response = client.send(client.put(&path(id)).json(&PinOrder { pinned: !undo })).await?;
                done(&response, id, if undo { "is unpinned" } else { "is pinned" })
            }
            Self::Drop(DropArgs { id, server }) => {
                let client = server.connect()?;
                done(&client.send(client.delete(&path(id))).await?, id, "is no longer precomputed")
            }
        }
    }
}

fn done(response: &Response, id: u64, what: &str) -> Outcome {
    if response.status() == StatusCode::ACCEPTED {
        eprintln!("this is saved once the cold tier is back; if query nodes restart before, repeat the command");
    }
    print(format!("query {id} {what}\n"))
}

fn table(queries: &[AheadDocument]) -> String {
    let headings = [
        ("id", Align::Right),
        ("asked", Align::Right),
        ("served", Align::Right),
        ("ms", Align::Right),
        ("as of", Align::Left),
        ("caller", Align::Left),
        ("query", Align::Left),
    ]
    .map(|(name, align)| (name.to_owned(), align));
    let row = |query: &AheadDocument| {
        vec![
            format!("{}{}", query.id, if query.pinned { " pinned" } else { "" }),
            grouped(query.asked),
            grouped(query.served),
            grouped(query.took_us / 1_000),
            query.as_of.clone().unwrap_or_else(|| "not yet".into()),
            query.caller.clone(),
            query.sql.clone(),
        ]
    };
    render(&headings, &queries.iter().map(row).collect::<Vec<_>>())
}
