//! Carries out an operator's order `pass`: records in the checkpoint what to skip.
//!
//! Invariant: lost changes stay a gap, since no span ever covers their position.

use holdfast_model::position::Position;
use mysql_async::Conn;

use super::parts_service::{CaptureParts, tier_failure};
use super::snapshot_service::{defined, save_checkpoint};
use super::source_service::SourceWorker;
use super::state::{Skipped, SourceWork};
use crate::blocking_error::WorkError;
use crate::checkpoint::{Checkpoint, Stage};
use crate::mysql;
use crate::rows::source_tables::DefinedTable;

impl SourceWorker {
    /// The definitions that the tables have now: what was skipped may have changed them.
    async fn current_definitions(&self, conn: &mut Conn) -> Result<Vec<DefinedTable>, WorkError> {
        let mut tables = Vec::new();
        for captured in &self.parts.tables {
            let found = mysql::tables::find(&self.client, conn, captured, self.name_case, false).await?;
            tables.extend(defined(captured, &found, Position::ZERO)?);
        }
        Ok(tables)
    }

    /// Records in the checkpoint what to skip.
    pub async fn skip(&mut self, skipped: Skipped) -> Result<SourceWork, WorkError> {
        // Everything before the error must reach mq first. If mq is down, the order waits.
        if tokio::time::timeout(self.parts.settings.answer.duration(), self.settle_blocked()).await.is_err() {
            return Err(WorkError::Failed("mq does not have everything before the error yet".into()));
        }
        let CaptureParts { source, epoch, checkpoints, .. } = &self.parts;
        self.checkpoint = checkpoints.load(&source.name, *epoch).await.map_err(tier_failure)?;
        let Some(Checkpoint { stage: Stage::Log(mut log), .. }) = self.checkpoint.clone() else {
            return Ok(SourceWork::LoadCheckpoint);
        };
        let (Skipped::Lost(place) | Skipped::Purged(place)) = skipped;
        if !matches!(skipped, Skipped::Purged(_)) && log.position < place.position() {
            // The checkpoint has not reached the error yet. Read the log once more from there; the source will stop at
            // the same place.
            self.accepted_skip = if self.accepted_skip == Some(skipped) { None } else { Some(skipped) };
            return Ok(SourceWork::Follow);
        }
        match skipped {
            Skipped::Lost(place) => {
                // No span ever covers this position, so the gap stays.
                (log.skip_to, log.position) = (place.position(), place.row_position(u32::MAX));
            }
            Skipped::Purged(place) => (log.resume, log.position) = (place, place.position()),
        }
        let mut conn = self.client.connect().await?;
        if let Skipped::Purged(place) = skipped {
            // The transactions before that place are not those that were read.
            let is_maria = mysql::is_maria(&self.check_server(&mut conn).await?);
            log.gtids =
                if is_maria { mysql::maria_gtids(&self.client, &mut conn, &log.log, place).await? } else { None };
        }
        log.tables = self.current_definitions(&mut conn).await?;
        let before = self.checkpoint.take().expect("it was loaded");
        save_checkpoint(self, Checkpoint { stage: Stage::Log(log), ..before }).await?;
        self.accepted_skip = None;
        Ok(SourceWork::Follow)
    }
}
