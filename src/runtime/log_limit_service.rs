//! Limits the lines that callers can make a node log.
//!
//! Invariant: at most `LINES` are admitted in one `INTERVAL`. The others are counted, and the count is reported when the interval or the
//! process ends.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;

use super::locks::lock;

const LINES: u64 = 10;
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct LogLimit {
    /// In the current interval, which begins with its first line.
    wanted: Arc<Mutex<u64>>,
    report_left_out: fn(u64),
}

/// Ends the interval when it is dropped, which a runtime that stops does, too.
struct OpenInterval(LogLimit);

impl LogLimit {
    pub fn new(report_left_out: fn(u64)) -> Self {
        Self { wanted: Arc::default(), report_left_out }
    }

    /// May one more line be written?
    pub fn admits(&self) -> bool {
        let number = {
            let mut wanted = lock(&self.wanted);
            *wanted += 1;
            *wanted
        };
        if number == 1 {
            let interval = OpenInterval(self.clone());
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(async move {
                    tokio::time::sleep(INTERVAL).await;
                    drop(interval);
                });
            }
        }
        number <= LINES
    }
}

impl Drop for OpenInterval {
    fn drop(&mut self) {
        let wanted = std::mem::take(&mut *lock(&self.0.wanted));
        if wanted > LINES {
            (self.0.report_left_out)(wanted - LINES);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_counted_and_the_next_interval_admits_more() {
        static LEFT_OUT: AtomicU64 = AtomicU64::new(0);
        let limit = LogLimit::new(|count| _ = LEFT_OUT.fetch_add(count, Ordering::Relaxed));
        for left_out in [15, 30] {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
            assert_eq!(runtime.block_on(async { (0..25).filter(|_| limit.admits()).count() }), 10);
            drop(runtime);
            assert_eq!(LEFT_OUT.load(Ordering::Relaxed), left_out);
        }
    }
}
