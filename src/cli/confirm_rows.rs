//! `holdfast confirm-rows`: ends the gaps of pushed rows, which only their senders can know to be closed.
//!
//! Invariant: nothing is confirmed without `--yes`.

use clap::Args;

use super::client::ServerAddress;
use super::failure::CommandFailure;
use super::{Outcome, output};

/// Confirm that missing pushed rows were sent again, or are given up. Answers are then exact again.
#[derive(Debug, Args)]
pub struct ConfirmRowsArgs {
    /// Confirm it. Rows that are still missing are not reported any more.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: ServerAddress,
}

impl ConfirmRowsArgs {
    pub async fn run(self) -> Outcome {
        if !self.yes {
            return Err(CommandFailure::failed(
                "nothing was confirmed. holdfast cannot check that all lost rows were sent again, and answers would \
                 say exact without them. Resend them first, then add --yes",
            ));
        }
        let client = self.server.connect()?;
        client.send(client.post("/api/v1/confirm-rows")).await?;
        output::print("confirmed: pushed rows that were lost until now are not reported any more\n")
    }
}
