//! Measures how long a thread ran and how long it waited for a processor, as Linux reports it.
//!
//! Invariant: the figures are read on the thread itself. If the kernel has none, the thread counts as never waiting.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use holdfast_runtime::clock;
use holdfast_runtime::locks::lock;

use crate::emission::cpu_contention::{CpuContention, CpuShare, ThreadCpuTime};

/// Over shorter times the figures vary too much to predict anything.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);

/// A thread that partitions share.
#[derive(Debug, Default)]
pub struct SharedThread {
    partitions: AtomicU32,
    measurements: Mutex<Measurements>,
}

#[derive(Debug, Default)]
struct Measurements {
    contention: CpuContention,
    first: Option<Instant>,
    last: Option<Instant>,
}

impl SharedThread {
    pub fn set_partitions(&self, partitions: u32) {
        self.partitions.store(partitions, Ordering::Relaxed);
    }

    /// Each partition's share of this thread's processor. Must be called on the thread.
    pub fn share(&self) -> CpuShare {
        let measurements = &mut *lock(&self.measurements);
        let now = clock::instant();
        if measurements.last.is_none_or(|last| now.duration_since(last) >= MEASURE_INTERVAL) {
            measurements.last = Some(now);
            let first = *measurements.first.get_or_insert(now);
            let wall_ns = u64::try_from(now.duration_since(first).as_nanos()).unwrap_or(u64::MAX);
            if let Some(time) = thread_cpu_time(wall_ns) {
                measurements.contention.measured(time);
            }
        }
        measurements.contention.share(self.partitions.load(Ordering::Relaxed))
    }
}

/// The first two figures of the calling thread's `schedstat` (Linux, Documentation/scheduler/sched-stats.rst).
fn thread_cpu_time(wall_ns: u64) -> Option<ThreadCpuTime> {
    let text = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let mut figures = text.split_ascii_whitespace().map(str::parse);
    Some(ThreadCpuTime { run_ns: figures.next()?.ok()?, wait_ns: figures.next()?.ok()?, wall_ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_says_how_long_this_thread_ran() {
        let begun_at = clock::instant();
        let before = thread_cpu_time(0).expect("Linux says it");
        // Measured by the thread's own time: no figure contains what the host takes from a virtual machine.
        let begun = clock::thread_time();
        let mut sum = 0u64;
        while clock::thread_time() - begun < Duration::from_millis(50) {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        let after = thread_cpu_time(0).expect("Linux says it");
        let had_ns = after.run_ns + after.wait_ns - before.run_ns - before.wait_ns;
        let most_ns = (begun_at.elapsed() + Duration::from_millis(20)).as_nanos() as u64;
        assert!((20_000_000..most_ns).contains(&had_ns), "{before:?} {after:?}");
    }
}
