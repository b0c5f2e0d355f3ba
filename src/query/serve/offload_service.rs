//! Runs work on a caller's text, and moves it off the workers once it outlasts a slice. `share_service` has the steps.
//!
//! Invariant: work stops once nobody waits for it, and keeps its places until it has. What stopped work gives is never used.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use holdfast_model::work_limit::{WorkLimit, WorkStep};
use holdfast_runtime::clock::{instant, thread_time};
use holdfast_runtime::linux_threads;
use holdfast_runtime::locks::lock;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::idle_threads_service::{self, work_time};
use super::places_service::PoolPlace;
use super::share_service::{QueryShare, ShareNeed};
use crate::QueryError;
use crate::relational::budget::stopped;

/// The processor time of one piece of work on a worker. A point query takes a twentieth of it.
const SLICE: Duration = Duration::from_millis(1);
/// To read a thread's processor time is a system call, which shorter work is spared.
const UNMEASURED: Duration = Duration::from_micros(200);
/// A step over so much text may take a slice.
pub(crate) const SLICE_BYTES: usize = 128 << 10;
/// The processor time of work in a quick turn, and with the usual priority.
const QUICK: Duration = Duration::from_millis(10);

/// The limit of work on a worker. It never waits.
struct SliceLimit {
    began: Instant,
    /// The thread's processor time when it was first read. By the clock, a busy machine would make any work long.
    measured_from: OnceLock<Duration>,
    is_over: AtomicBool,
}

impl SliceLimit {
    fn has_time(&self) -> bool {
        let elapsed = instant() - self.began;
        if elapsed < UNMEASURED {
            return true;
        }
        let from = *self.measured_from.get_or_init(thread_time);
        elapsed < SLICE || thread_time() - from < SLICE - UNMEASURED
    }
}

impl WorkLimit for SliceLimit {
    fn allows(&self, step: WorkStep) -> bool {
        let fits = match step {
            WorkStep::Short => true,
            WorkStep::Long => false,
            WorkStep::Holding(bytes) => bytes <= SLICE_BYTES,
        };
        let is_allowed = fits && !self.is_over.load(Ordering::Relaxed) && self.has_time();
        self.is_over.store(!is_allowed, Ordering::Relaxed);
        is_allowed
    }
}

/// The limit of work on a thread of its own, and on those that this starts. It blocks until the query has what a step needs.
pub struct ThreadLimit {
    share: Arc<QueryShare>,
    quick_turn: Mutex<Option<PoolPlace>>,
    began: Instant,
    /// Closed once nobody waits for the work.
    needs: mpsc::Sender<(ShareNeed, oneshot::Sender<()>)>,
}

impl ThreadLimit {
    pub fn take(&self, need: ShareNeed) -> Result<(), QueryError> {
        if self.share.has(need) {
            return Ok(());
        }
        lock(&self.quick_turn).take();
        let (granted, is_granted) = oneshot::channel();
        self.needs.blocking_send((need, granted)).map_err(|_| stopped())?;
        is_granted.blocking_recv().map_err(|_| stopped())
    }
}

impl WorkLimit for ThreadLimit {
    fn allows(&self, step: WorkStep) -> bool {
        let has_outlasted =
            || !linux_threads::has_low_priority() && instant() - self.began > QUICK && work_time() > QUICK;
        let (need, is_long) = match step {
            WorkStep::Holding(bytes) if self.share.is_large(bytes) => (Some(ShareNeed::Memory(bytes)), true),
            WorkStep::Long => (Some(ShareNeed::Turn), true),
            _ if has_outlasted() => (Some(ShareNeed::Turn), true),
            WorkStep::Holding(bytes) if bytes > SLICE_BYTES => (Some(ShareNeed::Turn), false),
            _ => (None, false),
        };
        if is_long {
            linux_threads::lower_priority();
        }
        need.is_none_or(|need| self.take(need).is_ok()) && !self.needs.is_closed()
    }
}

/// Runs `work` here. `None`: it needs a thread. For point queries, which so copy nothing that only a thread would need.
pub(crate) fn within_slice<T>(share: &QueryShare, work: impl FnOnce(&dyn WorkLimit) -> T) -> Option<T> {
    if share.has(ShareNeed::Turn) {
        return None;
    }
    let slice = SliceLimit { began: instant(), measured_from: OnceLock::new(), is_over: AtomicBool::new(false) };
    let done = work(&slice);
    (!slice.is_over.into_inner()).then_some(done)
}

/// Runs `work` here. If it outlasts a slice, it runs again from its start, on a thread.
pub(crate) async fn compute<T: Send + 'static>(
    share: &Arc<QueryShare>,
    work: impl Fn(&dyn WorkLimit) -> T + Send + 'static,
) -> Result<T, QueryError> {
    if let Some(done) = within_slice(share, &work) {
        return Ok(done);
    }
    // Boxed, since every query's future would have room for it otherwise.
    Box::pin(on_thread(share, move |limit| work(&**limit))).await
}

/// Not on tokio's pool: a priority cannot be raised again, and ingestion must never wait for a pool that queries use.
pub async fn on_thread<T: Send + 'static>(
    share: &Arc<QueryShare>,
    work: impl FnOnce(&Arc<ThreadLimit>) -> T + Send + 'static,
) -> Result<T, QueryError> {
    let quick_turn = if share.has(ShareNeed::Turn) { None } else { Some(share.quick_turn().await) };
    let (needs, mut needed) = mpsc::channel(1);
    let limit = Arc::new(ThreadLimit { share: share.clone(), quick_turn: quick_turn.into(), began: instant(), needs });
    let (done, result) = oneshot::channel();
    let started = idle_threads_service::start(Box::new(move || drop(done.send(work(&limit)))));
    started.map_err(|error| QueryError::Internal(format!("cannot start a thread for the query: {error}")))?;
    while let Some((need, granted)) = needed.recv().await {
        share.take(need).await?;
        // It fails only if the thread has panicked.
        let _ = granted.send(());
    }
    result.await.map_err(|_| QueryError::Internal("the query's thread has panicked".into()))
}

/// For work that belongs to no client.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, QueryError> {
    spawn_blocking(work).await.map_err(|error| QueryError::Internal(error.to_string()))
}

/// The limit of such work.
pub(crate) fn until(deadline: Instant) -> impl WorkLimit {
    move |_| instant() <= deadline
}
