//! Estimates how much processor time a partition gets: it shares its thread with other partitions, and the thread shares the processors
//! with everything else on the machine. Pure.
//!
//! Invariant: on a thread that never waits for a processor, only its own partitions count.

/// A thread's time since some start, nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ThreadCpuTime {
    /// It ran on a processor.
    pub run_ns: u64,
    /// It was ready to run and waited for a processor.
    pub wait_ns: u64,
    /// The time that has passed.
    pub wall_ns: u64,
}

/// Shorter measurements do not tell how busy the processors are.
const LEAST_NS: u64 = 20_000_000;
/// The limit of `CpuShare::percent`: pauses do not grow beyond it.
const MOST_PERCENT: u32 = 1_600;
/// From this `CpuShare::percent` on, the processors count as busy.
const CONTENDED_PERCENT: u32 = 125;

/// A partition's share of a processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuShare {
    /// Partitions on the same thread, this one included.
    pub partitions: u32,
    /// The time in which the thread ran or waited, in percent of the time in which it ran.
    pub percent: u32,
    /// The part of the time in which the thread had nothing to do.
    pub idle_percent: u32,
}

/// A whole processor without idle time.
impl Default for CpuShare {
    fn default() -> Self {
        Self { partitions: 1, percent: 100, idle_percent: 0 }
    }
}

impl CpuShare {
    /// Does the thread often wait for a processor?
    pub fn is_contended(self) -> bool {
        self.percent >= CONTENDED_PERCENT
    }

    /// How long it takes until every partition of the thread has had as much processor time as `cpu_time`.
    pub fn round(self, cpu_time: i64) -> i64 {
        self.stretched(cpu_time.saturating_mul(i64::from(self.partitions)))
    }

    /// How long something takes here that takes `duration` on a processor of its own.
    pub fn stretched(self, duration: i64) -> i64 {
        duration.saturating_mul(i64::from(self.percent)) / 100
    }
}

/// How busy the processors are, as one thread measures it.
#[derive(Debug)]
pub struct CpuContention {
    last: ThreadCpuTime,
    percent: u32,
    idle_percent: u32,
}

impl Default for CpuContention {
    fn default() -> Self {
        let CpuShare { percent, idle_percent, .. } = CpuShare::default();
        Self { last: ThreadCpuTime::default(), percent, idle_percent }
    }
}

impl CpuContention {
    /// Takes the thread's times up to now.
    pub fn measured(&mut self, now: ThreadCpuTime) {
        let run_ns = now.run_ns.saturating_sub(self.last.run_ns);
        let wait_ns = now.wait_ns.saturating_sub(self.last.wait_ns);
        let wall_ns = now.wall_ns.saturating_sub(self.last.wall_ns);
        let busy_ns = run_ns.saturating_add(wait_ns);
        if busy_ns < LEAST_NS {
            return;
        }
        self.last = now;
        let percent = busy_ns.saturating_mul(100) / run_ns.max(1);
        self.percent = u32::try_from(percent).unwrap_or(u32::MAX).min(MOST_PERCENT);
        let idle_percent = wall_ns.saturating_sub(busy_ns).saturating_mul(100) / wall_ns.max(1);
        self.idle_percent = idle_percent.min(100) as u32;
    }

    /// The share of each of so many partitions.
    pub fn share(&self, partitions: u32) -> CpuShare {
        CpuShare { partitions: partitions.max(1), percent: self.percent, idle_percent: self.idle_percent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(run: u64, wait: u64) -> ThreadCpuTime {
        ThreadCpuTime { run_ns: run * 1_000_000, wait_ns: wait * 1_000_000, wall_ns: 0 }
    }

    #[test]
    fn what_a_thread_has_to_spare_is_neither_run_nor_waited_for() {
        let mut contention = CpuContention::default();
        let turns = |wall: u64, run: u64, wait: u64| ThreadCpuTime { wall_ns: wall * 1_000_000, ..ms(run, wait) };
        contention.measured(turns(1_000, 150, 50));
        assert_eq!(contention.share(1).idle_percent, 80);
        contention.measured(turns(1_200, 250, 150));
        assert_eq!(contention.share(1).idle_percent, 0);
    }

    #[test]
    fn a_thread_that_waits_for_its_processor_shares_it_with_more_than_its_partitions() {
        let mut contention = CpuContention::default();
        assert_eq!((contention.share(8).round(10), contention.share(0).round(10)), (80, 10), "nothing is known yet");
        contention.measured(ms(100, 0));
        assert_eq!(contention.share(8).round(10), 80);
        contention.measured(ms(200, 300));
        assert_eq!(contention.share(8).round(10), 320, "of the last 400 ms it ran 100");
        assert_eq!(contention.share(8).stretched(200), 800);
        contention.measured(ms(205, 310));
        assert_eq!(contention.share(8).round(10), 320, "too short to tell");
        contention.measured(ms(400, 310));
        assert_eq!(contention.share(8).round(100), 840, "and it is over: 10 ms of waiting beside 200 ms");
    }

    #[test]
    fn a_thread_that_hardly_ever_runs_has_a_bounded_contention() {
        let mut contention = CpuContention::default();
        contention.measured(ms(0, 60_000));
        assert_eq!(contention.share(1).stretched(1), 16);
        // No time at all says nothing new.
        contention.measured(ms(0, 60_000));
        assert_eq!(contention.share(1).stretched(1), 16);
        assert!(contention.share(u32::MAX).round(i64::MAX) > 0, "and no figure is too large");
    }
}
