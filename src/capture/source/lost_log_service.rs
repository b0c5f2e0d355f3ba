//! Decides whether a server whose log is lost is recent enough to be read again.
//!
//! Invariant: watermarks cannot go back, so neither may the rows.

use std::future::ready;

use holdfast_model::position::Position;

use super::log_follower_service::followed_tables;
use super::parts_service::CaptureParts;
use crate::blocking_error::WorkError;
use crate::checkpoint::{LogCheckpoint, Resume};
use crate::interface::SourceSession;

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

    /// Gives whether the server counts as promoted.
    pub async fn check_current(
        &mut self,
        parts: &CaptureParts,
        session: &mut dyn SourceSession,
        mut is_promoted: bool,
    ) -> Result<bool, WorkError> {
        // The write that showed a replica's promotion may be lost with the log. The next one will do.
        if !is_promoted && session.is_replica() {
            self.searched = self.search(parts, session).await.ok();
            is_promoted = self.searched.as_ref().is_some_and(|it| it.is_promoted);
        }
        session.check_current(self.noticed_ms, is_promoted).await.map(|()| is_promoted)
    }

    async fn search(&mut self, parts: &CaptureParts, session: &mut dyn SourceSession) -> Result<Resume, WorkError> {
        let end = session.log_end(&parts.tables).await?;
        let Some(resume) = self.searched.take() else { return Ok(end) };
        let from = LogCheckpoint { position: resume.place.position(), resume, ..LogCheckpoint::default() };
        let mut log = session.log(&from, followed_tables(parts))?;
        log.open(Box::pin(ready(Position::ZERO))).await?;
        // One buffer of rows is enough, and so are those before an error.
        let reading = async { while !log.reach((0, end.place), false) && log.read().await == Ok(false) {} };
        let _ = tokio::time::timeout(parts.settings.answer.duration(), reading).await;
        Ok(Resume { is_promoted: log.resume().is_promoted, ..end })
    }
}
