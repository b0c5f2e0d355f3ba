//! `holdfast definitions show|diff|apply`: what a running cluster counts, compared with a file, and changed.
//!
//! Invariant: `apply` drops nothing without `--yes`.

use clap::{Args, Subcommand};
use holdfast_admin::control::definitions_http::{DefinitionChanges, DefinitionsDocument};
use holdfast_model::definition_set::DefinitionSet;

use super::client::{Client, ServerAddress};
use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output};

/// Show or change what a running cluster counts: its sources, tables, metrics, views, dashboards and alerts.
#[derive(Debug, Subcommand)]
pub enum DefinitionsArgs {
    /// Print the current definitions, as TOML.
    Show(ServerAddress),
    /// Say what `apply` would change.
    Diff(DefinitionFile),
    /// Apply the tables, metrics, views, dashboards and alerts of a file, without a restart.
    Apply {
        #[command(flatten)]
        wanted: DefinitionFile,
        /// Also drop metrics, views, dashboards and alerts that the file does not have, and what it marks as dropped.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct DefinitionFile {
    #[command(flatten)]
    file: File,
    #[command(flatten)]
    server: ServerAddress,
}

impl DefinitionsArgs {
    pub async fn run(self) -> Outcome {
        match self {
            Self::Show(server) => {
                let found = in_force(&server.connect()?).await?.over(DefinitionSet::default());
                // Only the tables of each source are known here, and a `[[source]]` needs more.
                let definitions = DefinitionSet { sources: Vec::new(), ..found };
                let text = toml::to_string(&definitions).map_err(|error| CommandFailure::failed(error.to_string()))?;
                output::print(text)
            }
            Self::Diff(wanted) => {
                let (client, document, cluster) = wanted.load().await?;
                show(&define(&client, &document, &cluster, true).await?)
            }
            Self::Apply { wanted, yes } => {
                let (client, document, cluster) = wanted.load().await?;
                let planned = define(&client, &document, &cluster, true).await?;
                if planned.changes.iter().any(|change| change.drops) && !yes {
                    show(&planned)?;
                    return Err(CommandFailure::failed("nothing was changed; to drop that, add --yes"));
                }
                // As they were when that was said.
                let document = DefinitionsDocument { version: Some(planned.version), ..document };
                show(&define(&client, &document, &cluster, false).await.map_err(with_unknown_outcome)?)
            }
        }
    }
}

impl DefinitionFile {
    /// Also gives the file's `[cluster]`, as parameters of a request.
    async fn load(&self) -> Result<(Client, DefinitionsDocument, String), CommandFailure> {
        let config = self.file.load()?.config;
        let cluster = match config.layers.as_ref().is_some_and(|layers| layers.has_section("cluster")) {
            true => format!(
                "&timezone={}&partitions={}",
                config.cluster.timezone.replace('+', "%2B"),
                config.cluster.partitions
            ),
            false => String::new(),
        };
        let definitions = config.definitions();
        if !definitions.sources.is_empty() {
            eprintln!(
                "note: of a [[source]], `tables`, `into` and `dropped` are sent; capture nodes read the rest from their own files"
            );
        }
        let client = self.server.connect()?;
        // A file without alerts, views or dashboards drops those that there are.
        let wanted = DefinitionsDocument::of(None, definitions).dropping_others_of(&in_force(&client).await?);
        Ok((client, wanted, cluster))
    }
}

async fn in_force(client: &Client) -> Result<DefinitionsDocument, CommandFailure> {
    let response = client.send(client.get("/api/v1/definitions")).await?;
    response.json().await.map_err(|error| client.unreachable(&error))
}

async fn define(
    client: &Client,
    wanted: &DefinitionsDocument,
    cluster: &str,
    dry_run: bool,
) -> Result<DefinitionChanges, CommandFailure> {
    let path = format!("/api/v1/definitions?dry_run={dry_run}{cluster}");
    let response = client.send(client.put(&path).json(wanted)).await?;
    response.json().await.map_err(|error| client.unreachable(&error))
}

/// The server has just answered, so it may have got the change, too.
fn with_unknown_outcome(mut failure: CommandFailure) -> CommandFailure {
    if failure.exit == Exit::Unreachable {
        failure.message += ". The change may have been applied: `holdfast definitions diff` tells";
    }
    failure
}

fn show(found: &DefinitionChanges) -> Outcome {
    if found.changes.is_empty() {
        return output::print("no change\n");
    }
    output::print(found.changes.iter().map(|change| format!("{}\n", change.text)).collect::<String>())
}
