//! What the threads of this process do, from Linux's /proc, and their priority. On other systems nothing is known.
//!
//! Invariant: it takes no lock of the process, so it works while others are stuck.

use std::cell::Cell;
use std::fs;

use rustix::process::{getpid, getpriority_process, setpriority_process};

/// The number of the calling thread.
pub fn current() -> Option<u32> {
    fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
}

thread_local!(static HAS_LOW_PRIORITY: Cell<bool> = const { Cell::new(false) });

/// The calling thread, and those that it starts, get a tenth of the time of others that want their core. It cannot be undone.
pub fn lower_priority() {
    // Elsewhere this would affect the whole process. If it is refused, the thread runs as before.
    if !HAS_LOW_PRIORITY.replace(true) && cfg!(target_os = "linux") {
        // Not relative to its own, which it may have inherited.
        getpriority_process(Some(getpid())).and_then(|usual| setpriority_process(None, usual + 10)).ok();
    }
}

/// Has the calling thread called `lower_priority`?
pub fn has_low_priority() -> bool {
    HAS_LOW_PRIORITY.get()
}

/// Does it run, or wait for a core?
pub fn is_busy(thread: u32) -> bool {
    // The state follows the name in parentheses, which may contain anything.
    let stat = read(thread, "stat").unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'))
}

/// Such as `thread 4711 waits in futex_wait`.
pub fn describe(thread: u32) -> String {
    match read(thread, "wchan").filter(|place| place != "0") {
        _ if is_busy(thread) => format!("thread {thread} computes"),
        Some(place) => format!("thread {thread} waits in {place}"),
        None => format!("thread {thread} waits"),
    }
}

fn read(thread: u32, file: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/self/task/{thread}/{file}")).ok()
}
