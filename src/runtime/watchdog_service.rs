//! Notices that a part of the process hangs, says so, and ends the process on a signal all the same.
//!
//! A process has one watchdog or none, so it is not passed around: threads and stores register wherever they are made.
//!
//! Invariant: the watchdog has a thread of its own and waits for nothing that another thread may hold, not even for the log. It
//! ends the process only after a signal.

use std::io;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;
use tracing::{error, info};

use super::linux_threads;
use super::locks::lock;
use super::progress::{PartId, PartsProgress, WatchedPart};

/// Checks in one `hang_timeout`.
const CHECKS: u64 = 60;
/// Parts show progress once in so many checks.
const CHECKS_PER_PROBE: u32 = 3;
/// After a signal a part hangs sooner: supervisors wait half a minute, often.
const CHECKS_AFTER_SIGNAL: u64 = CHECKS / 3;
const SHORTEST_CHECK: Duration = Duration::from_millis(10);
/// Lines that wait for a log that is stuck. More are dropped.
const LINES: usize = 16;
/// For the last line to be written.
const LAST_WORDS: Duration = Duration::from_millis(200);
const EXIT_HUNG: i32 = 1;

static WATCHDOG: OnceLock<Watchdog> = OnceLock::new();

struct Watchdog {
    progress: Mutex<PartsProgress>,
    /// Between two checks.
    pause: Duration,
}

/// What the watchdog has to say.
enum Line {
    Hangs(String),
    GoesOn,
    Ends(String),
}

/// Starts this process's watchdog. From now on a second signal ends the process at once.
///
/// `stop_timeout`: the longest time that an orderly stop takes.
pub fn start(hang_timeout: Duration, stop_timeout: Duration) -> io::Result<()> {
    let pause = (hang_timeout / CHECKS as u32).max(SHORTEST_CHECK);
    let watchdog = WATCHDOG.get_or_init(|| Watchdog { progress: Mutex::default(), pause });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signals = {
        let _within = runtime.enter();
        [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]
    };
    let (log, lines) = mpsc::sync_channel(LINES);
    thread::Builder::new().name("watchdog-log".into()).spawn(move || lines.into_iter().for_each(write))?;
    let stop_checks = CHECKS + (stop_timeout.as_millis() / pause.as_millis()) as u64;
    let run = move || std::process::exit(runtime.block_on(watchdog.run(signals, stop_checks, log)));
    thread::Builder::new().name("watchdog".into()).spawn(run).map(drop)
}

fn write(line: Line) {
    match line {
        Line::Hangs(stuck) => error!(stuck, "this process hangs: /livez fails, and SIGTERM ends it. Start it again"),
        Line::GoesOn => info!("this process makes progress again"),
        Line::Ends(reason) => error!(reason, "ending without an orderly stop; acknowledged rows are safe"),
    }
}

/// What hangs; `None`: nothing does.
pub fn stuck() -> Option<String> {
    let parts = lock(&WATCHDOG.get()?.progress).stuck(CHECKS);
    (!parts.is_empty()).then(|| parts.iter().map(|part| part.name.as_str()).collect::<Vec<_>>().join(", "))
}

/// Watches the thread that runs this future, until the future is dropped.
pub async fn watch_thread(name: String) {
    watch(name, || std::future::ready(())).await;
}

/// Watches a part, until this future is dropped: it hangs if `probe` does not end. Ends at once without a watchdog.
pub async fn watch<F: Future>(name: String, probe: impl Fn() -> F) {
    let Some(watchdog) = WATCHDOG.get() else { return };
    let part = Registered(watchdog, lock(&watchdog.progress).add(name, linux_threads::current()));
    loop {
        sleep(watchdog.pause * CHECKS_PER_PROBE).await;
        probe().await;
        lock(&watchdog.progress).progressed(part.1);
    }
}

struct Registered(&'static Watchdog, PartId);

impl Drop for Registered {
    fn drop(&mut self) {
        lock(&self.0.progress).remove(self.1);
    }
}

impl Watchdog {
    /// Resolves with the exit code if the process has to be ended.
    async fn run(&self, [mut terminate, mut interrupt]: [Signal; 2], stop_checks: u64, log: SyncSender<Line>) -> i32 {
        let say = |line| drop(log.try_send(line));
        // The number of checks since the first signal.
        let (mut stopping, mut known) = (None, 0);
        let reason = loop {
            let code = tokio::select! {
                () = sleep(self.pause) => None,
                _ = terminate.recv() => Some(143),
                _ = interrupt.recv() => Some(130),
            };
            stopping = match (code, stopping) {
                (Some(code), Some(_)) => return code,
                (Some(_), None) => Some(0),
                (None, checks) => checks.map(|checks| checks + 1),
            };
            let stuck = {
                let mut progress = lock(&self.progress);
                progress.check(u64::from(CHECKS_PER_PROBE) + 1, linux_threads::is_busy);
                progress.stuck(if stopping.is_some() { CHECKS_AFTER_SIGNAL } else { CHECKS })
            };
            match stopping {
                Some(_) if !stuck.is_empty() => break format!("stuck: {}", described(&stuck)),
                Some(checks) if checks > stop_checks => break "the stop takes too long".to_owned(),
                _ if stuck.len() > known => say(Line::Hangs(described(&stuck))),
                _ if stuck.is_empty() && known > 0 => say(Line::GoesOn),
                _ => {}
            }
            known = stuck.len();
        };
        say(Line::Ends(reason));
        sleep(LAST_WORDS).await;
        EXIT_HUNG
    }
}

fn described(parts: &[WatchedPart]) -> String {
    let described = |part: &WatchedPart| match part.thread {
        Some(thread) => format!("{} ({})", part.name, linux_threads::describe(thread)),
        None => part.name.clone(),
    };
    parts.iter().map(described).collect::<Vec<_>>().join(", ")
}
