//! Gives work a thread at once. A few threads stay for later work, since a start costs as much as a partition's rows do.
//!
//! Invariant: work never waits for other work. A thread whose priority was lowered ends, since that cannot be undone.

use std::cell::Cell;
use std::io;
use std::sync::Mutex;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use holdfast_runtime::clock::thread_time;
use holdfast_runtime::linux_threads;
use holdfast_runtime::locks::lock;

/// The allocator keeps memory for each.
const MOST_IDLE: usize = 4;

type Work = Box<dyn FnOnce() + Send>;

static IDLE: IdleThreads = IdleThreads::new();

thread_local!(static EARLIER_WORK: Cell<Duration> = const { Cell::new(Duration::ZERO) });

pub fn start(work: Work) -> io::Result<()> {
    IDLE.start(work)
}

/// The processor time of the calling thread's present work.
pub fn work_time() -> Duration {
    thread_time() - EARLIER_WORK.get()
}

struct IdleThreads(Mutex<Vec<SyncSender<Work>>>);

impl IdleThreads {
    const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    fn start(&'static self, work: Work) -> io::Result<()> {
        let Some(idle) = lock(&self.0).pop() else {
            return std::thread::Builder::new().name("query".into()).spawn(move || self.serve(work)).map(drop);
        };
        idle.send(work).map_err(|_| io::Error::other("an idle thread has ended"))
    }

    fn serve(&self, first: Work) {
        let mut next = Some(first);
        while let Some(work) = next {
            work();
            EARLIER_WORK.set(thread_time());
            next = if linux_threads::has_low_priority() { None } else { self.wait_for_work() };
        }
    }

    /// `None`: enough threads are idle.
    fn wait_for_work(&self) -> Option<Work> {
        let (sender, receiver) = sync_channel(1);
        let mut idle = lock(&self.0);
        if idle.len() >= MOST_IDLE {
            return None;
        }
        idle.push(sender);
        drop(idle);
        receiver.recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use holdfast_runtime::clock::instant;

    use super::*;

    fn run<T: Send + 'static>(threads: &'static IdleThreads, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = sync_channel(1);
        threads.start(Box::new(move || drop(done.send(work())))).expect("a thread");
        result.recv().expect("the work ends")
    }

    #[test]
    fn an_idle_thread_is_used_again_and_its_earlier_time_is_not_charged() {
        static THREADS: IdleThreads = IdleThreads::new();
        const SPENT: Duration = Duration::from_millis(20);
        let first = run(&THREADS, || {
            while work_time() < SPENT {}
            thread::current().id()
        });
        let began = instant();
        while lock(&THREADS.0).is_empty() {
            assert!(began.elapsed() < Duration::from_secs(30), "the thread has not stayed");
            thread::yield_now();
        }
        let (second, is_spared) = run(&THREADS, || (thread::current().id(), work_time() + SPENT <= thread_time()));
        assert_eq!(second, first);
        assert!(is_spared);
    }

    #[test]
    fn no_work_inherits_a_low_priority() {
        for _ in 0..200 {
            run(&IDLE, linux_threads::lower_priority);
            assert!(!run(&IDLE, linux_threads::has_low_priority));
        }
    }
}
