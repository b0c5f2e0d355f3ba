//! Group commit: one thread makes everything written so far durable, on behalf of all writers that wait.
//!
//! Invariant: a waiter is called after a flush that began after it was enqueued, in the order of enqueueing. Writes
//! without a waiter are flushed at a fixed interval. The queue is bounded.

use std::mem;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use holdfast_runtime::locks::lock;
use tracing::warn;

use crate::TierError;

/// Called after the flush with its result. Runs on the flush thread, so it must be short.
pub type FlushCallback = Box<dyn FnOnce(&Result<(), TierError>) + Send>;

/// Limit for waiters. Each is one awaited write, so this is far above what callers have in flight.
const MAX_WAITERS: usize = 65_536;

/// The flush thread of one store.
#[derive(Debug)]
pub struct Flusher {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    wake: Condvar,
}

#[derive(Default)]
struct Queue {
    waiters: Vec<FlushCallback>,
    closing: bool,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} waiters, closing: {})", self.waiters.len(), self.closing)
    }
}

impl Flusher {
    /// `flush` must block until everything written before the call is durable. It is called at least once per `every`,
    /// so it must be cheap if there is nothing to do.
    pub fn start<F>(tier: &'static str, every: Duration, flush: F) -> Result<Self, TierError>
    where
        F: FnMut() -> Result<(), TierError> + Send + 'static,
    {
        let shared = Arc::<Shared>::default();
        let theirs = Arc::clone(&shared);
        let thread = thread::Builder::new().name(format!("{tier}-flush")).spawn(move || run(&theirs, every, flush));
        let thread = thread.map_err(|error| TierError::Unavailable { tier, reason: error.to_string() })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Is there room for one more waiter? Check it before the write, which cannot be undone.
    pub fn has_room(&self) -> bool {
        lock(&self.shared.queue).waiters.len() < MAX_WAITERS
    }

    /// Calls `waiter` after a flush that covers everything written so far.
    pub fn after_flush(&self, waiter: FlushCallback) {
        lock(&self.shared.queue).waiters.push(waiter);
        self.shared.wake.notify_one();
    }
}

impl Drop for Flusher {
    /// Flushes once more, then ends the thread.
    fn drop(&mut self) {
        lock(&self.shared.queue).closing = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the flush thread does not panic");
        }
    }
}

fn run(shared: &Shared, every: Duration, mut flush: impl FnMut() -> Result<(), TierError>) {
    loop {
        let (waiters, is_last) = {
            let idle = |queue: &mut Queue| queue.waiters.is_empty() && !queue.closing;
            let queue = shared.wake.wait_timeout_while(lock(&shared.queue), every, idle);
            let (mut queue, _) = queue.expect("no thread panics while it holds the flush queue");
            (mem::take(&mut queue.waiters), queue.closing)
        };
        let result = flush();
        if let (Err(error), true) = (&result, waiters.is_empty()) {
            warn!(%error, "periodic flush failed");
        }
        for waiter in waiters {
            waiter(&result);
        }
        if is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn many_waiters_share_a_flush_that_began_after_the_last_of_them() {
        let flushes = Arc::new(AtomicUsize::new(0));
        let (gate, opened) = mpsc::channel::<()>();
        let counted = Arc::clone(&flushes);
        let flusher = Flusher::start("test", Duration::MAX, move || {
            counted.fetch_add(1, Ordering::SeqCst);
            opened.recv().map_err(|_| TierError::Unavailable { tier: "test", reason: "gone".into() })
        })
        .unwrap();
        let (heard, hears) = mpsc::channel();
        let wait = |number: usize| {
            let heard = heard.clone();
            flusher.after_flush(Box::new(move |result| heard.send((number, result.is_ok())).unwrap()));
        };
        wait(0);
        while flushes.load(Ordering::SeqCst) == 0 {
            thread::yield_now();
        }
        (1..100).for_each(wait);
        gate.send(()).unwrap();
        assert_eq!(hears.recv().unwrap(), (0, true));
        assert!(hears.try_recv().is_err(), "a flush under way does not cover later writes");
        gate.send(()).unwrap();
        for number in 1..100 {
            assert_eq!(hears.recv().unwrap(), (number, true));
        }
        assert_eq!(flushes.load(Ordering::SeqCst), 2);
        wait(100);
        drop(gate);
        drop(flusher);
        assert_eq!(hears.recv().unwrap(), (100, false), "closing serves those who wait, and a failure is told");
    }
}
