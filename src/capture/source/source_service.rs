//! Runs one source: does what `state` decides, from loading the checkpoint to following the log.
//!
//! Invariant: a source does one piece of work at a time. A panic in the database driver does not end the source.

use std::sync::Arc;
use std::time::Duration;

use holdfast_model::task::SourceOrder;
use holdfast_runtime::backoff::Retry;
use holdfast_runtime::clock::Clock;
use holdfast_tiers::TierError;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::changed_settings::{self, Refresh};
use super::log_follower_service::LogFollower;
use super::lost_log_service::LostLog;
use super::parts_service::{CaptureParts, CaptureReport, tier_failure};
use super::pending_reading_service::PendingReadings;
use super::state::{Effect, Input, Skipped, SourceMachine, SourceState, SourceWork, skippable};
use super::{changed_part_service, server_failover_service, snapshot_service};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::{Checkpoint, Stage, TableReadings};
use crate::interface::ChangeSource;
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::settings::Settings;

/// What all pieces of work share.
pub struct SourceWorker {
    pub parts: CaptureParts,
    pub source: Arc<dyn ChangeSource>,
    /// Set from the loss of the log until the new one is followed.
    pub lost_log: Option<LostLog>,
    pub report: Arc<watch::Sender<CaptureReport>>,
    pub stop_signal: watch::Receiver<bool>,
    /// Follows the log. Kept over lost connections.
    pub follower: Option<LogFollower>,
    /// The follower of a blocked source, until mq and the checkpoint have everything before the error.
    pub blocked_follower: Option<LogFollower>,
    pub readings: PendingReadings,
    pub checkpoint: Option<Checkpoint>,
    /// An order `pass` that was accepted before the checkpoint had reached the error. The log is read again up to
    /// there.
    pub accepted_skip: Option<Skipped>,
    /// Tables to read again, and why.
    pub refresh: Option<Refresh>,
    /// The place in the log that last had tables read again, and which.
    pub refreshed_for: Option<(LogPlace, Vec<Arc<str>>)>,
    /// From when on tables that need one snapshot may be read again (Unix milliseconds).
    pub refresh_after_ms: i64,
    /// When the last reading began.
    pub refreshed_at: Option<Instant>,
    /// The current work got further than the attempt before it.
    pub made_progress: bool,
    /// How often in short succession another client took our `server_id`, and when it last happened (Unix
    /// milliseconds).
    pub id_conflicts: (u32, i64),
}

/// A former owner that has not noticed its loss disconnects the new one once or twice. More than that means that
/// another client uses our `server_id`.
const MAX_ID_CONFLICTS: u32 = 5;
const ID_CONFLICT_WINDOW_MS: i64 = 60_000;
/// Partitions remember each reading's id permanently, and the log stands still while one begins.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the source, and restarts it after a panic: the database driver may panic at bytes that it does not expect.
pub async fn supervise(
    parts: CaptureParts,
    source: Result<Arc<dyn ChangeSource>, BlockingError>,
    order: mpsc::Receiver<SourceOrder>,
    report: watch::Sender<CaptureReport>,
    mut stop_signal: watch::Receiver<bool>,
) {
    let (report, order) = (Arc::new(report), Arc::new(tokio::sync::Mutex::new(order)));
    let mut failures = 0;
    loop {
        let mut running = tokio::task::JoinSet::new();
        running.spawn(run(parts.clone(), source.clone(), order.clone(), report.clone(), stop_signal.clone()));
        match running.join_next().await {
            Some(Err(panic)) if panic.is_panic() => {}
            _ => return,
        }
        failures += 1;
        let wait = parts.settings.retry().delay(failures);
        error!(source = parts.source.name, wait_ms = wait.0, "capture panicked, restarting it");
        parts.metrics.actor_restarts.inc();
        tokio::select! {
            () = tokio::time::sleep(wait.duration()) => {}
            () = stop_requested(&mut stop_signal) => return,
        }
    }
}

async fn run(
    parts: CaptureParts,
    source: Result<Arc<dyn ChangeSource>, BlockingError>,
    order: Arc<tokio::sync::Mutex<mpsc::Receiver<SourceOrder>>>,
    report: Arc<watch::Sender<CaptureReport>>,
    mut stop_signal: watch::Receiver<bool>,
) {
    let mut order = order.lock().await;
    let (settings, clock) = (parts.settings.clone(), parts.clock.clone());
    let (mut machine, mut effects) = SourceMachine::new(Retry::new(settings.retry()), settings.retry_most.as_i64());
    let source = match source {
        Ok(source) => source,
        Err(error) => {
            machine.step(clock.now_ms(), Input::Blocked(error));
            report_state(&parts, &report, machine.state());
            let _ = stop_signal.wait_for(|stop_signal| *stop_signal).await;
            return;
        }
    };
    let mut worker = SourceWorker {
        parts,
        source,
        lost_log: None,
        report,
        stop_signal: stop_signal.clone(),
        follower: None,
        blocked_follower: None,
        readings: PendingReadings::default(),
        checkpoint: None,
        accepted_skip: None,
        refresh: None,
        refreshed_for: None,
        refresh_after_ms: 0,
        refreshed_at: None,
        made_progress: false,
        id_conflicts: (0, 0),
    };
    loop {
        // Report before the effects: `Effect::End` returns.
        report_state(&worker.parts, &worker.report, machine.state());
        let mut work = None;
        for effect in std::mem::take(&mut effects) {
            match effect {
                Effect::Do(next) => work = Some(next),
                Effect::End => return,
            }
        }
        let input = match work {
            Some(work) => tokio::select! {
                biased;
                () = stop_deadline(&mut stop_signal, work, &settings) => break,
                result = worker.work(work) => input_of(result),
            },
            None => tokio::select! {
                biased;
                () = stop_requested(&mut stop_signal) => break,
                () = sleep_until(&clock, machine.wake_ms()) => Input::Tick,
                Some(order) = order.recv() => Input::Order(order),
                () = worker.settle_blocked(), if worker.blocked_follower.is_some() => continue,
            },
        };
        if *stop_signal.borrow() {
            break;
        }
        // Orders were meant for the state that the operator saw. Discard those that arrived during the work.
        while order.try_recv().is_ok() {}
        if std::mem::take(&mut worker.made_progress) {
            machine.step(clock.now_ms(), Input::Progress);
        }
        log_input(&worker.parts.source.name, &input);
        effects = machine.step(clock.now_ms(), input);
    }
    report_state(&worker.parts, &worker.report, &SourceState::Ended);
}

/// Resolves when the source has to stop.
pub async fn stop_requested(stop_signal: &mut watch::Receiver<bool>) {
    // An error means that the handle is gone, which stops the source, too.
    let _ = stop_signal.wait_for(|stop_signal| *stop_signal).await;
}

/// Resolves when work has to be aborted after a stop. Following the log gets time to publish and save.
async fn stop_deadline(stop_signal: &mut watch::Receiver<bool>, work: SourceWork, settings: &Settings) {
    stop_requested(stop_signal).await;
    if work == SourceWork::Follow {
        tokio::time::sleep(settings.answer.duration()).await;
    }
}

fn input_of(result: Result<SourceWork, WorkError>) -> Input {
    match result {
        Ok(work) => Input::Next(work),
        Err(WorkError::Failed(reason) | WorkError::DiskFailed(reason) | WorkError::ServerIdConflict(reason)) => {
            Input::Failed { reason, tier: None }
        }
        Err(WorkError::TierFailed { tier, reason }) => Input::Failed { reason, tier: Some(tier) },
        Err(WorkError::Blocked(error) | WorkError::TruncatedLog(error)) => Input::Blocked(error),
        Err(WorkError::Fenced) => Input::Fenced,
    }
}

fn log_input(source: &str, input: &Input) {
    match input {
        Input::Next(work) => info!(source, ?work, "capture continues"),
        Input::Failed { reason, .. } => warn!(source, reason, "capture failed, retrying"),
        Input::Blocked(error) => error!(source, %error, "capture stopped"),
        Input::Fenced => warn!(source, "another owner captures the source"),
        Input::Order(order) => info!(source, ?order, "received an operator's command"),
        Input::Progress | Input::Tick => {}
    }
}

async fn sleep_until(clock: &Clock, at_ms: Option<i64>) {
    match at_ms {
        Some(at_ms) => {
            let wait = u64::try_from(at_ms - clock.now_ms()).unwrap_or(0);
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
        None => std::future::pending().await,
    }
}

fn report_state(parts: &CaptureParts, report: &watch::Sender<CaptureReport>, state: &SourceState) {
    let (name, reason, error) = match state {
        SourceState::Working(SourceWork::LoadCheckpoint) => ("loading", None, None),
        SourceState::Working(SourceWork::Snapshot | SourceWork::Refresh) => ("snapshot", None, None),
        SourceState::Working(SourceWork::Follow) => (parts.following_state(), None, None),
        SourceState::Working(SourceWork::FailOver) => ("moving", None, None),
        SourceState::Working(SourceWork::Skip(_)) => ("passing", None, None),
        SourceState::BackingOff { reason, .. } => ("pausing", Some(reason.clone()), None),
        SourceState::Blocked { error, .. } => ("stopped", Some(error.to_string()), Some(error.clone())),
        SourceState::Ended => ("ended", None, None),
    };
    report.send_modify(|report| {
        (report.state, report.reason, report.blocked_by) = (name, reason, error);
        report.failing_tier = if let SourceState::BackingOff { tier, .. } = state { *tier } else { None };
    });
}

impl SourceWorker {
    async fn work(&mut self, work: SourceWork) -> Result<SourceWork, WorkError> {
        // No reading has the rows that were purged, and their last changes may not be readable with its definitions.
        let archives = self.parts.tables.iter().any(|it| it.table.history.archives());
        if work == SourceWork::Refresh && (archives || changed_part_service::may_be_enough(self)) {
            let _ = tokio::time::timeout(self.parts.settings.answer.duration(), self.settle_blocked()).await;
        }
        if !matches!(work, SourceWork::Skip(_)) {
            // Whatever mq does not have yet is read again from the checkpoint. A save that is under way must not replace
            // what the work saves.
            if let Some(mut follower) = self.blocked_follower.take() {
                follower.finish_saving(&self.parts).await;
                self.reload_after(&follower).await;
            }
        }
        let result = match work {
            SourceWork::LoadCheckpoint => self.load_checkpoint().await,
            SourceWork::Snapshot => snapshot_service::snapshot(self).await,
            SourceWork::Refresh => match self.refresh.take() {
                Some(refresh) => self.read_again(refresh).await.inspect_err(|_| self.refreshed_for = None),
                None => Ok(SourceWork::LoadCheckpoint),
            },
            SourceWork::Follow => self.follow().await,
            SourceWork::FailOver => server_failover_service::fail_over(self).await,
            SourceWork::Skip(skipped) => self.skip(skipped).await,
        };
        let reads_log = matches!(work, SourceWork::Follow | SourceWork::FailOver);
        let mut skips_log =
            matches!(&result, Err(WorkError::Blocked(error) | WorkError::TruncatedLog(error)) if error.is_of_log());
        match result.map_err(|error| if reads_log { self.read_again_if_possible(error) } else { error }) {
            Err(WorkError::Blocked(BlockingError {
                kind: BlockingErrorKind::Refresh { mut tables },
                reason,
                place,
                changed_relations,
                ..
            })) => {
                // A table that is gone has no place from which on the log counts. Only a reading of all gets past that one.
                let cause = place.map(|place| (place, tables.clone()));
                if cause.is_some() && std::mem::replace(&mut self.refreshed_for, cause.clone()) == cause {
                    tables = self.parts.tables.iter().map(|captured| captured.table.name.clone()).collect();
                    skips_log = true;
                }
                self.refresh = Some(Refresh { tables, reason, skips_log, changed_relations });
                Ok(SourceWork::Refresh)
            }
            Err(WorkError::Blocked(error)) => {
                match self.accepted_skip.filter(|accepted| skippable(&error) == Some(*accepted)) {
                    Some(accepted) => Ok(SourceWork::Skip(accepted)),
                    None => Err(WorkError::Blocked(error)),
                }
            }
            Err(WorkError::ServerIdConflict(reason)) => Err(self.server_id_conflict(reason).await),
            result => result,
        }
    }

    async fn read_again(&mut self, mut refresh: Refresh) -> Result<SourceWork, WorkError> {
        if changed_part_service::take_parts(self, &mut refresh).await? && refresh.tables.is_empty() {
            return Ok(SourceWork::Follow);
        }
        snapshot_service::refresh(self, refresh).await
    }

    /// Statements that repeat within `REFRESH_INTERVAL` share one reading.
    pub async fn await_turn_to_refresh(&mut self) {
        if let Some(last) = self.refreshed_at {
            tokio::time::sleep_until(last + REFRESH_INTERVAL).await;
        }
    }

    /// If a part of the log cannot be read, or the server has it no more, the tables themselves still have their rows.
    fn read_again_if_possible(&self, error: WorkError) -> WorkError {
        match error {
            WorkError::Blocked(error) | WorkError::TruncatedLog(error)
                if self.parts.source.snapshot && error.is_of_log() =>
            {
                let tables = self.parts.tables.iter().map(|captured| captured.table.name.clone()).collect();
                BlockingError { kind: BlockingErrorKind::Refresh { tables }, ..error }.into()
            }
            WorkError::Blocked(error) | WorkError::TruncatedLog(error)
                if error.kind == BlockingErrorKind::Unreadable =>
            {
                let remedy = format!(
                    "{}. The command `pass` continues at the log's end, and leaves a permanent gap",
                    error.remedy
                );
                BlockingError { remedy, ..error }.into()
            }
            error => error,
        }
    }

    /// MySQL disconnects a reader when another client connects with the same `server_id`. Two owners of one source
    /// would disconnect each other forever: a former owner learns from a refused checkpoint that it is fenced, but may
    /// never read far enough to save one. So ask the masters who owns the source.
    async fn server_id_conflict(&mut self, reason: String) -> WorkError {
        match self.parts.checkpoints.confirm(&self.parts.source.name, self.parts.epoch).await {
            Err(TierError::Fenced { .. }) => WorkError::Fenced,
            Err(_) => {
                // Without an answer, back off longer each time: the source may belong to another owner.
                self.made_progress = false;
                WorkError::Failed(reason)
            }
            Ok(()) => {
                let (times, last_ms) = self.id_conflicts;
                let now_ms = self.parts.clock.now_ms();
                let times = if now_ms - last_ms <= ID_CONFLICT_WINDOW_MS { times + 1 } else { 1 };
                self.id_conflicts = (times, now_ms);
                if times < MAX_ID_CONFLICTS {
                    return WorkError::Failed(reason);
                }
                BlockingError::new(
                    BlockingErrorKind::Server,
                    reason,
                    "give the [[source]] a server_id that no other client uses",
                )
                .into()
            }
        }
    }

    async fn load_checkpoint(&mut self) -> Result<SourceWork, WorkError> {
        self.follower = None;
        let loaded =
            self.parts.checkpoints.load(&self.parts.source.name, self.parts.epoch).await.map_err(tier_failure)?;
        let work = match loaded.as_ref().map(|checkpoint| &checkpoint.stage) {
            None | Some(Stage::Snapshot | Stage::Topics(_)) => {
                self.parts.known.resume(&TableReadings::new());
                SourceWork::Snapshot
            }
            Some(stage @ (Stage::Log(log) | Stage::FailingOver { log, .. })) => {
                self.parts.known_zones = changed_settings::kept_zones(log, &self.parts.tables);
                let parts = &self.parts;
                parts.known.resume(&changed_settings::readings(log, &parts.tables));
                for captured in &parts.tables {
                    let defined = changed_settings::defined(log, captured).cloned().collect();
                    parts.known.change(&captured.table.name, |table| table.defined = defined);
                }
                let zone = |captured: &CapturedTable| parts.zone(captured).name_with_rules();
                self.refresh = changed_settings::tables_to_read(log, &parts.tables, zone, parts.source.snapshot)?;
                match stage {
                    _ if self.refresh.is_some() => SourceWork::Refresh,
                    Stage::FailingOver { .. } => SourceWork::FailOver,
                    _ => SourceWork::Follow,
                }
            }
        };
        self.checkpoint = loaded;
        Ok(work)
    }
}
