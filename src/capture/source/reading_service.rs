//! Reads a source's log from a server, and publishes, saves and reports in between.
//!
//! Invariant: rows that were read survive a lost connection. Before a source stops at an error, everything before the
//! error is published and saved.

use std::time::Duration;

use holdfast_runtime::clock::{Clock, instant};
use mysql_async::Conn;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use super::fitness_service::{FitFor, misfit};
use super::log_follower_service::{LogEndMark, LogFollower};
use super::parts_service::CaptureParts;
use super::server_failover_service;
use super::source_service::{SourceWorker, stop_requested};
use super::state::SourceWork;
use super::verification_service::TableWatcher;
use crate::binlog::gtid::GtidSet;
use crate::binlog::log::LogReader;
use crate::binlog::position::{BinlogPosition, without_time};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::Stage;
use crate::mysql::log::{self, LogEvent, LogStream};
use crate::mysql::server;
use crate::mysql::{self, LogEnd, SourceClient};

/// The most events read in a row before publishing and saving get a turn.
const MAX_EVENTS_PER_TURN: usize = 512;

/// Polls the end of the server's log beside the event stream.
struct LogEndPoller {
    ends: watch::Receiver<Option<LogEndMark>>,
    _task: JoinSet<()>,
}

impl LogEndPoller {
    fn start(client: &SourceClient, mut conn: Conn, query: &'static str, clock: &Clock, every: Duration) -> Self {
        let (sender, ends) = watch::channel(None);
        let (client, clock) = (client.clone(), clock.clone());
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                // Take the time before the query: its answer covers everything committed by then.
                let now_ms = clock.now_ms();
                match mysql::log_end(&client, &mut conn, query).await {
                    Ok(end) => sender.send_replace(Some((now_ms, end.place))),
                    // The stream's own connection reports what is wrong.
                    Err(_) => return,
                };
                tokio::time::sleep(every).await;
            }
        });
        Self { ends, _task: task }
    }
}

impl SourceWorker {
    pub async fn follow(&mut self) -> Result<SourceWork, WorkError> {
        let mut follower = match self.follower.take() {
            Some(follower) => follower,
            None => self.follower_at_checkpoint()?,
        };
        follower.reader.reread_transaction();
        let mut stop_signal = self.stop_signal.clone();
        let result = tokio::select! {
            biased;
            // The next owner reads again what was cut and not published by now.
            () = stop_requested(&mut stop_signal) => {
                follower.drain_and_save(&self.parts).await;
                return Err(WorkError::Failed("the source was stopped".into()));
            }
            result = self.follow_across_crashes(&mut follower) => result,
        };
        if result == Ok(SourceWork::Follow) {
            // Read again from the checkpoint: mq now gets the rows that only gates had, and they count once.
            follower.save(&self.parts);
            follower.finish_saving(&self.parts.source.name).await;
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

    fn follower_at_checkpoint(&self) -> Result<LogFollower, WorkError> {
        let checkpoint = self.checkpoint.as_ref();
        match checkpoint.map(|checkpoint| (checkpoint, &checkpoint.stage)) {
            Some((checkpoint, Stage::Log(log))) => Ok(LogFollower::new(self, checkpoint, log)?),
            _ => Err(WorkError::Failed("the source has no checkpoint in a log".into())),
        }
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

    /// Follows the log. If the server was killed while it wrote the log, continues in the next file.
    async fn follow_across_crashes(&mut self, follower: &mut LogFollower) -> Result<SourceWork, WorkError> {
        let truncated = match self.stream_log(follower).await {
            Err(WorkError::TruncatedLog(error)) => error,
            result => return result,
        };
        let (mut conn, place) = (self.client.connect().await?, follower.reader.place());
        let is_same = self.check_server(&mut conn).await?.identity() == follower.server;
        let files =
            if is_same { mysql::files(&self.client, &mut conn, follower.reader.log()).await? } else { Vec::new() };
        if !files.iter().any(|end| end.file == place.file) {
            // The url leads to another server now, or the file was purged. The next connection finds out which.
            return Err(WorkError::Failed(truncated.reason));
        }
        let Some(next) = files.iter().find(|end| end.file > place.file) else { return Err(truncated.into()) };
        follower.reader.continue_after_crash(BinlogPosition::new(next.file, 4)).map_err(|error| error.at(place))?;
        Err(WorkError::Failed(format!(
            "{}: the server crashed there, and its log continues in the next file",
            truncated.reason
        )))
    }

    async fn stream_log(&mut self, follower: &mut LogFollower) -> Result<SourceWork, WorkError> {
        let Some((mut stream, poller)) = self.connect(follower).await? else { return Ok(SourceWork::FailOver) };
        let settings = self.parts.settings.clone();
        let (parts, client, followed) = (self.parts.clone(), self.client.clone(), follower.saved().clone());
        let mut watching = JoinSet::new();
        watching.spawn(TableWatcher { parts, client, followed }.run());
        let (mut flush, mut save) = (interval(settings.flush.duration()), interval(settings.save.duration()));
        flush.set_missed_tick_behavior(MissedTickBehavior::Delay);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (connected, before) = (instant(), follower.reader.position());
        let mut last_event = connected;
        while !follower.is_fenced {
            tokio::select! {
                            biased;
                            Some(acked) = follower.publisher.next_acked() => follower.acknowledged(acked),
                            Some(saved) = follower.saving.join_next() => follower.on_saved(&self.parts.source.name, saved),
                            _ = save.tick() => follower.save(&self.parts),
                            _ = flush.tick() => {
                                if follower.end_seen.is_none() {
                                    follower.end_seen = *poller.ends.borrow();
                                }
                                if poller.ends.has_changed().is_err() || last_event.elapsed() > settings.silence.duration() {
                                    return Err(WorkError::Failed("the server has stopped sending".into()));
                                }
                                if follower.should_reread() {
                                    return Ok(SourceWork::Follow);
                                }
                                self.check_wanted_readings()?;
                                follower.note_direct_path(&self.parts);
                                let started = instant();
                                follower.flush(&self.parts, false).await;
            follower.check_cascades()?;
                                // Waiting for mq must not count as the server's silence.
                                last_event += started.elapsed();
                                follower.report(&self.report);
                            }
                            event = stream.next() => {
                                last_event = instant();
                                read_available(&mut stream, event, &mut follower.reader, &self.parts)?;
                                // An answer from the server is not enough: the source may fail at the same event each time.
                                self.made_progress |= without_time(follower.reader.position()) > before
                                    || connected.elapsed() > settings.silence.duration();
                                if settings.is_full(follower.reader.size()) {
                                    follower.flush(&self.parts, false).await;
            follower.check_cascades()?;
                                    last_event = instant();
                                }
                            }
                        }
        }
        Err(WorkError::Fenced)
    }

    /// Fails if tables are to be read again, and that may begin.
    fn check_wanted_readings(&self) -> Result<(), BlockingError> {
        let wanted = self.parts.known.each(|table| table.wants_reading.clone());
        match wanted.values().next().filter(|_| self.parts.clock.now_ms() >= self.refresh_after_ms) {
            Some(reason) => {
                Err(BlockingError::read_again(wanted.keys().map(|table| table.as_str().into()).collect(), reason))
            }
            None => Ok(()),
        }
    }

    /// Checks the server and opens its log. `None`: it is another server, and GTIDs may identify the same transactions
    /// there.
    async fn connect(&mut self, follower: &mut LogFollower) -> Result<Option<(LogStream, LogEndPoller)>, WorkError> {
        let mut conn = self.client.connect().await?;
        let facts = self.check_server(&mut conn).await?;
        follower.reader.set_name_case(self.name_case);
        if facts.identity() != follower.server {
            if follower.reader.has_gtids() {
                return Ok(None);
            }
            let (known, found) = (&follower.server, facts.identity());
            let reason = format!(
                "the source was read from the server {known}, whose transactions have no GTIDs, but the url leads to \
                    {found}"
            );
            let remedy = "positions in another server's log mean nothing: point the url at the old server, or capture \
                under a new source name";
            return Err(BlockingError::new(BlockingErrorKind::Server, reason, remedy).into());
        }
        for captured in self.parts.tables.iter().filter(|captured| !self.parts.is_parked(captured)) {
            match misfit((&self.parts, &self.client), (&mut conn, &facts), captured, FitFor::Following).await? {
                // The reading parks it.
                Some(error) if self.parts.source.snapshot && self.parts.tables.len() > 1 => {
                    return Err(BlockingError::read_again(vec![captured.table.name.clone()], &error.reason).into());
                }
                Some(error) => return Err(error.into()),
                None => {}
            }
            let known = self.parts.known.get(&captured.table.name);
            if known.found_cascade != known.reading.and_then(|reading| reading.cascade) {
                let reason = "the foreign key to its parent has changed, or whether the server logs its cascades";
                return Err(BlockingError::read_again(vec![captured.table.name.clone()], reason).into());
            }
        }
        let (log, place) = (follower.reader.log(), follower.reader.restart().place);
        mysql::check_retained(&self.client, &mut conn, log, place).await?;
        let settings = &self.parts.settings;
        let poller = LogEndPoller::start(
            &self.client,
            conn,
            facts.log_end_query(),
            &self.parts.clock,
            settings.flush.duration(),
        );
        let conn = self.client.connect().await?;
        let stream = log::open(&self.client, conn, self.parts.source.server_id(), (log, place), settings).await?;
        Ok(Some((stream, poller)))
    }

    /// Checks that the server is set up for capture, whatever its tables are like.
    pub async fn check_server(&mut self, conn: &mut Conn) -> Result<server::Facts, WorkError> {
        let facts = mysql::facts(&self.client, conn).await?;
        self.name_case = facts.name_case();
        server::check(&facts, self.parts.source.server_id(), self.parts.settings.log_kept)?;
        Ok(facts)
    }

    /// The transactions before a place in the log. Without them capture works, too, but cannot fail over to another
    /// server.
    pub async fn gtids(&self, facts: &server::Facts, end: &LogEnd) -> Option<GtidSet> {
        let query = async {
            // Use a connection of its own: the query may take long, and a timeout must not cost the snapshot its
            // connection.
            let mut conn = self.client.connect().await?;
            mysql::gtids(&self.client, &mut conn, facts, end).await
        };
        query.await.unwrap_or_else(|trouble: WorkError| {
            warn!(
                source = self.parts.source.name,
                ?trouble,
                "cannot read the server's GTIDs, so the source cannot move to another server"
            );
            None
        })
    }
}

/// Reads an event, and those that are already buffered.
fn read_available(
    stream: &mut LogStream,
    first: Result<LogEvent, WorkError>,
    log: &mut LogReader,
    parts: &CaptureParts,
) -> Result<(), WorkError> {
    log.read(&first?.event())?;
    // Take no event from the stream that is not read: it would be lost.
    for _ in 1..MAX_EVENTS_PER_TURN {
        if parts.settings.is_full(log.size()) {
            break;
        }
        let Some(next) = stream.next_buffered() else { break };
        log.read(&next?.event())?;
    }
    Ok(())
}
