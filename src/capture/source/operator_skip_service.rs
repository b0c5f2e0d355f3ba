//! Carries out an operator's order `pass`: records in the checkpoint what to skip.
//!
//! Invariant: lost changes stay a gap, since no span ever covers their position.

use super::parts_service::{CaptureParts, tier_failure};
use super::retraction_service::mq_ends;
use super::snapshot_service::save_checkpoint;
use super::source_service::SourceWorker;
use super::state::{Skipped, SourceWork};
use crate::blocking_error::WorkError;
use crate::checkpoint::{Checkpoint, LogCheckpoint, Resume, Stage};

impl SourceWorker {
    /// The log may be another one, so its positions get another incarnation.
    async fn skip_to_end(&mut self, before: Checkpoint) -> Result<SourceWork, WorkError> {
        let (mut session, parts) = (self.source.connect().await?, self.parts.clone());
        let mq_from = mq_ends(&parts).await?;
        let resume = Resume { is_promoted: session.server() != before.server, ..session.log_end(&parts.tables).await? };
        let (position, incarnation) = (resume.place.position(), before.incarnation + 1);
        // Its spans begin at `position`, so all before that is the gap.
        let log = LogCheckpoint {
            position,
            resume,
            mq_from,
            zones: parts.zones(),
            readings: parts.known.readings(),
            ..LogCheckpoint::default()
        };
        save_checkpoint(self, Checkpoint { server: session.server(), incarnation, stage: Stage::Log(log), ..before })
            .await?;
        Ok(SourceWork::LoadCheckpoint)
    }

    /// Records in the checkpoint what to skip.
    pub async fn skip(&mut self, skipped: Skipped) -> Result<SourceWork, WorkError> {
        // Everything before the error must reach mq first. If mq is down, the order waits.
        if tokio::time::timeout(self.parts.settings.answer.duration(), self.settle_blocked()).await.is_err() {
            return Err(WorkError::Failed("mq does not have everything before the error yet".into()));
        }
        let CaptureParts { source, epoch, checkpoints, .. } = &self.parts;
        self.checkpoint = checkpoints.load(&source.name, *epoch).await.map_err(tier_failure)?;
        let Some(before) = self.checkpoint.clone() else { return Ok(SourceWork::LoadCheckpoint) };
        let (Skipped::Lost(place) | Skipped::Purged(place)) = skipped else { return self.skip_to_end(before).await };
        let Stage::Log(mut log) = before.stage.clone() else {
            return Ok(SourceWork::LoadCheckpoint);
        };

        if !matches!(skipped, Skipped::Purged(_)) && log.position < place.position() {
            // The checkpoint has not reached the error yet. Read the log once more from there; the source will stop at
            // the same place.
            self.accepted_skip = if self.accepted_skip == Some(skipped) { None } else { Some(skipped) };
            return Ok(SourceWork::Follow);
        }
        let mut next = log.resume.place;
        match skipped {
            // No span ever covers this position, so the gap stays.
            Skipped::Lost(_) => (log.resume.skip_to, log.position) = (place.position(), place.row_position(u32::MAX)),
            _ => (next, log.position) = (place, place.position()),
        }
        log.resume = self.source.connect().await?.skip(log.resume, next, &self.parts.tables).await?;
        save_checkpoint(self, Checkpoint { stage: Stage::Log(log), ..before }).await?;
        self.accepted_skip = None;
        Ok(SourceWork::Follow)
    }
}
