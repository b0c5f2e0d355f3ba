//! Decides whether a server whose log is lost is recent enough to be read again.
//!
//! Invariant: watermarks cannot go back, so neither may the rows.

use std::future::ready;

use holdfast_model::position::Position;
use tracing::warn;

use super::log_follower_service::followed_tables;
use super::parts_service::CaptureParts;
use crate::blocking_error::WorkError;
use crate::checkpoint::{LogCheckpoint, Resume};
use crate::interface::{PublishedEnd, SourceSession};

pub struct LostLog {
    /// When it was noticed (Unix milliseconds). No watermark is later.
    noticed_ms: i64,
    /// How far the new log was searched for a sign of promotion.
    searched: Option<Resume>,
}

impl LostLog {
    pub fn new(noticed_ms: i64) -> Self {
        Self { noticed_ms, searched: None }
    }

    /// Fails if the server may be behind the watermarks. Otherwise returns whether it counts as promoted.
    pub async fn check_current(
        &mut self,
        parts: &CaptureParts,
        session: &mut dyn SourceSession,
        mut is_promoted: bool,
    ) -> Result<bool, WorkError> {
        // The write that showed a replica's promotion may be lost with the log. The next one will do.
        if !is_promoted && session.is_replica() {
            let searched = self.search(parts, session).await;
            if let Err(error) = &searched {
                warn!(source = parts.source.name, ?error, "cannot check whether the replica was promoted");
            }
            self.searched = searched.ok();
            is_promoted = self.searched.as_ref().is_some_and(|it| it.is_promoted);
        }
        session.check_current(self.noticed_ms, is_promoted).await.map(|()| is_promoted)
    }

    async fn search(&mut self, parts: &CaptureParts, session: &mut dyn SourceSession) -> Result<Resume, WorkError> {
        let end = session.log_end(&parts.tables).await?;
        let Some(resume) = self.searched.take() else { return Ok(end) };
        let from = LogCheckpoint { position: resume.place.position(), resume, ..LogCheckpoint::default() };
        let mut log = session.log(&from, followed_tables(parts))?;
        log.open(parts.log_owner(), Box::pin(ready(PublishedEnd { position: Position::ZERO, is_certain: true })))
            .await?;
        // Stops at a full buffer or an error. If that misses a write, the next attempt sees later ones.
        let reading = async { while !log.reach((0, end.place), false) && log.read().await == Ok(false) {} };
        let _ = tokio::time::timeout(parts.settings.answer.duration(), reading).await;
        Ok(Resume { is_promoted: log.resume().is_promoted, ..end })
    }
}
