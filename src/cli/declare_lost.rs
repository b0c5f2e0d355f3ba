//! `holdfast declare-lost`: lets partitions go on without files that will not come back.
//!
//! Invariant: nothing is declared without `--yes`.

use clap::Args;
use holdfast_admin::control::lost_files_http::DeclareLost;
use holdfast_tiers::archive::declared_losses::VALID_MINUTES;

use super::client::ServerAddress;
use super::failure::CommandFailure;
use super::{Outcome, output};

/// Give up files of the cold tier that are missing or damaged, and that no backup has.
///
/// Until then, what needs such a file waits for it. Files that can be read stay as they are.
#[derive(Debug, Args)]
pub struct DeclareLostArgs {
    /// As `holdfast status` names the file; or a folder above it, up to `archive`.
    path: String,
    /// Confirm the loss. Affected answers are permanently marked as incomplete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: ServerAddress,
}

impl DeclareLostArgs {
    pub async fn run(self) -> Outcome {
        let Self { path, yes, server } = self;
        if !yes {
            return Err(CommandFailure::failed(format!(
                "nothing was declared. Without a .parquet file, its rows are missing in queries of rows and in new metrics. Without a \
                 .latest file, updated rows may count twice. Results in a .states file are computed again from the rows. To give up \
                 what cannot be read of {path}, add --yes"
            )));
        }
        let client = server.connect()?;
        client.send(client.post("/api/v1/lost-files").json(&DeclareLost { path: path.clone() })).await?;
        output::print(format!(
            "files of {path} that are found missing or damaged within {VALID_MINUTES} minutes are given up\n"
        ))
    }
}
