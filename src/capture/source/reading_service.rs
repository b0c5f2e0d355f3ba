//! Reads a source's log from a server, and publishes, saves and reports in between.
//!
//! Invariant: rows that were read survive a lost connection. Before a source stops at an error, everything before the
//! error is published and saved.

use std::collections::BTreeMap;

use holdfast_runtime::clock::instant;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::fitness_service::check_followed;
use super::log_follower_service::LogFollower;
use super::pending_reading_service::ReadingSource;
use super::retraction_service::furthest_published;
use super::server_failover_service;
use super::source_service::{SourceWorker, stop_requested};
use super::state::SourceWork;
use super::verification_service::TableWatcher;
use crate::blocking_error::{BlockingError, WorkError};
use crate::checkpoint::{Checkpoint, Stage};
use crate::interface::SourceSession;
use crate::position::without_time;

impl SourceWorker {
    pub async fn follow(&mut self) -> Result<SourceWork, WorkError> {
        let mut stop_signal = self.stop_signal.clone();
        let (mut follower, is_new) = match self.follower.take() {
            Some(follower) => (follower, false),
            None => tokio::select! {
                () = stop_requested(&mut stop_signal) => return Err(WorkError::Failed("the source was stopped".into())),
                follower = self.follower_at_checkpoint() => match follower? {
                    Some(follower) => (follower, true),
                    None => return server_failover_service::begin(self).await,
                },
            },
        };
        follower.note_tables(&self.parts);
        let result = tokio::select! {
        biased;
        // The next owner reads again what was cut and not published by now.
        () = stop_requested(&mut stop_signal) => {
            follower.drain_and_save(&self.parts).await;
            return Err(WorkError::Failed("the source was stopped".into()));
        }
        result = self.stream_log(&mut follower, is_new) => result, };
        follower.log.close();
        follower.note_tables(&self.parts);
        if result == Ok(SourceWork::Follow) {
            // Read again from the checkpoint: mq now gets the rows that only gates had, and they count once.
            follower.save(&self.parts);
            follower.finish_saving(&self.parts).await;
            self.reload_after(&follower).await;
            return result;
        }
        match result {
            Ok(SourceWork::FailOver) => {
                self.blocked_follower = Some(follower);
                self.settle_blocked().await;
                server_failover_service::begin(self).await?;
            }
            // Report the error first: mq may be away for long.
            Err(WorkError::Blocked(ref error)) => {
                follower.blocked_at = error.place;
                self.blocked_follower = Some(follower);
            }
            _ => self.follower = Some(follower),
        }
        result
    }

    /// Publishes and saves everything before the error. If the future is dropped, some of it may have to be read again.
    pub async fn settle_blocked(&mut self) {
        let Some(follower) = &mut self.blocked_follower else { return };
        follower.flush(&self.parts, true).await;
        follower.drain_and_save(&self.parts).await;
        // The next piece of work starts from the checkpoint.
        self.checkpoint = Some(follower.saved().clone());
        self.blocked_follower = None;
        self.reload_checkpoint().await;
    }

    /// `None`: the url leads to another server.
    async fn checked_session(&self, server: &str) -> Result<Option<Box<dyn SourceSession>>, WorkError> {
        let mut session = self.source.connect().await?;
        if session.server() != server {
            return Ok(None);
        }
        check_followed(&self.parts, &mut *session).await.map(|()| Some(session))
    }

    async fn follower_at_checkpoint(&self) -> Result<Option<LogFollower>, WorkError> {
        let Some(checkpoint @ Checkpoint { stage: Stage::Log(log), .. }) = &self.checkpoint else {
            return Err(WorkError::Failed("the source has no checkpoint in a log".into()));
        };
        let Some(session) = self.checked_session(&checkpoint.server).await? else { return Ok(None) };
        Ok(Some(LogFollower::new(&self.parts, self.source.clone(), &*session, checkpoint, log).await?))
    }

    /// Reloads the checkpoint after the follower was given up. If the masters do not answer, the last one that they
    /// accepted is used.
    pub async fn reload_after(&mut self, follower: &LogFollower) {
        self.checkpoint = Some(follower.saved().clone());
        self.reload_checkpoint().await;
    }

    pub async fn reload_checkpoint(&mut self) {
        // Without an answer the older checkpoint stays in use, which only costs time.
        if let Ok(Some(checkpoint)) = self.parts.checkpoints.load(&self.parts.source.name, self.parts.epoch).await {
            self.checkpoint = Some(checkpoint);
        }
    }

    async fn stream_log(&mut self, follower: &mut LogFollower, is_checked: bool) -> Result<SourceWork, WorkError> {
        let (parts, followed) = (self.parts.clone(), follower.saved().clone());
        if !is_checked && self.checked_session(&followed.server).await?.is_none() {
            return Ok(SourceWork::FailOver);
        }
        follower.log.open(parts.log_owner(), Box::pin(furthest_published(&parts, &followed))).await?;
        (self.lost_log, follower.end_seen) = (None, None);
        let (settings, mut watching) = (parts.settings.clone(), JoinSet::new());
        watching.spawn(TableWatcher { parts, source: self.source.clone(), followed }.run());
        let (mut flush, mut save) = (interval(settings.flush.duration()), interval(settings.save.duration()));
        flush.set_missed_tick_behavior(MissedTickBehavior::Delay);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (connected, before) = (instant(), follower.log.position());
        let mut last_event = connected;
        while !follower.is_fenced {
            tokio::select! {
                biased;
                Some(acked) = follower.publisher.next_acked() => follower.acknowledged(acked),
                Some(saved) = follower.saving.join_next() => follower.on_saved(&self.parts, saved),
                _ = save.tick() => {
                    follower.save(&self.parts);
                    self.start_readings(follower.saved());
                }
                _ = flush.tick() => {
                    let (end, trouble) = follower.log.end()?;
                    follower.end_seen = follower.end_seen.or(end);
                    if last_event.elapsed() > settings.silence.duration() {
                        return Err(WorkError::silence());
                    }
                    if follower.should_reread() {
                        return Ok(SourceWork::Follow);
                    }
                    self.check_wanted_readings()?;
                    follower.note_direct_path(&self.parts);
                    follower.save_readings(&self.parts);
                    let started = instant();
                    follower.flush(&self.parts, false).await;
                    follower.check_children()?;
                    // Waiting for mq must not count as the server's silence.
                    last_event += started.elapsed();
                    follower.report(&self.parts, &self.report, trouble);
                }
                is_full = follower.log.read() => {
                    last_event = instant();
                    let is_full = is_full?;
                    // An answer from the server is not enough: the source may fail at the same event each time.
                    self.made_progress |= without_time(follower.log.position()) > before
                        || connected.elapsed() > settings.silence.duration();
                    if is_full {
                        follower.flush(&self.parts, false).await;
                        follower.check_children()?;
                        last_event = instant();
                    }
                }
            }
        }
        Err(WorkError::Fenced)
    }

    fn start_readings(&mut self, followed: &Checkpoint) {
        let Self { readings, parts, source, report, .. } = self;
        let of = || ReadingSource {
            parts: parts.clone(),
            source: source.clone(),
            report: report.clone(),
            followed: followed.clone(),
        };
        readings.start(parts, of);
    }

    /// Fails if tables are to be read again, and that may begin.
    fn check_wanted_readings(&self) -> Result<(), BlockingError> {
        if self.parts.clock.now_ms() < self.refresh_after_ms {
            return Ok(());
        }
        let names = |wanted: &BTreeMap<String, String>| wanted.keys().map(|table| table.as_str().into()).collect();
        let whole = self.parts.known.each(|table| table.wants_reading.clone());
        let in_part = self.parts.known.each(|table| table.wants_part.clone());
        match (whole.values().next(), in_part.values().next()) {
            (Some(reason), _) => Err(BlockingError::read_again(names(&whole), reason)),
            (None, Some(reason)) => Err(BlockingError::read_parts_again(names(&in_part), reason, Vec::new())),
            (None, None) => Ok(()),
        }
    }
}
