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

static IDLE: Mutex<Vec<SyncSender<Work>>> = Mutex::new(Vec::new());

thread_local!(static EARLIER_WORK: Cell<Duration> = const { Cell::new(Duration::ZERO) });

pub fn start(work: Work) -> io::Result<()> {
    let Some(idle) = lock(&IDLE).pop() else {
        return std::thread::Builder::new().name("query".into()).spawn(move || serve(work)).map(drop);
    };
    idle.send(work).map_err(|_| io::Error::other("an idle thread has ended"))
}

/// The processor time of the calling thread's present work.
pub fn work_time() -> Duration {
    thread_time() - EARLIER_WORK.get()
}

fn serve(first: Work) {
    let mut next = Some(first);
    while let Some(work) = next {
        work();
        EARLIER_WORK.set(thread_time());
        next = if linux_threads::has_low_priority() { None } else { wait_for_work() };
    }
}

/// `None`: enough threads are idle.
fn wait_for_work() -> Option<Work> {
    let (sender, receiver) = sync_channel(1);
    let mut idle = lock(&IDLE);
    if idle.len() >= MOST_IDLE {
        return None;
    }
    idle.push(sender);
    drop(idle);
    receiver.recv().ok()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = sync_channel(1);
        start(Box::new(move || drop(done.send(work())))).expect("a thread");
        result.recv().expect("the work ends")
    }

    #[test]
    fn threads_are_used_again() {
        let threads: HashSet<_> = (0..200).map(|_| run(|| std::thread::current().id())).collect();
        assert!(threads.len() < 200);
    }

    #[test]
    fn no_work_inherits_a_low_priority() {
        for _ in 0..200 {
            run(linux_threads::lower_priority);
            assert!(!run(linux_threads::has_low_priority));
        }
    }
}
