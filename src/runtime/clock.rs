//! The only file that reads a clock.
//!
//! Invariant: all other code takes `now` as an argument or holds a `Clock`, so that tests and the simulator control
//! time. A process's time never goes back, even if the machine's clock does: what was due in a minute is then due
//! within two. A node's time follows a jump of the machine's clock only once the masters have confirmed it (design I15).
//! The time that most clocks agree on goes on by the monotonic clock, so it needs no masters once it is known.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use holdfast_model::clock_standing::ClockStanding;
use holdfast_model::report::CLOCKS_AGREE_MS;
use rustix::time::{ClockId, clock_gettime};

use super::locks::lock;

/// Wall-clock time in Unix milliseconds and a monotonic time for durations.
#[derive(Debug, Clone)]
pub enum Clock {
    System,
    /// For tests; changes only by `advance`.
    Manual(Arc<AtomicI64>),
}

impl Clock {
    pub fn manual(now_ms: i64) -> Self {
        Self::Manual(Arc::new(AtomicI64::new(now_ms)))
    }

    /// Unix milliseconds.
    #[expect(clippy::disallowed_methods, reason = "the one place that reads it")]
    pub fn now_ms(&self) -> i64 {
        match self {
            Self::System => {
                let wall_ms = without_jump(self.machine_ms());
                let last_ms = LAST_MS.fetch_max(wall_ms, Ordering::AcqRel);
                if wall_ms >= last_ms {
                    return wall_ms;
                }
                let now_ms = lock(&SET_BACK).now_ms(wall_ms, last_ms, Instant::now());
                LAST_MS.fetch_max(now_ms, Ordering::AcqRel).max(now_ms)
            }
            Self::Manual(now) => now.load(Ordering::Acquire),
        }
    }

    /// The machine's clock as it is, Unix milliseconds. Only for comparing it with others.
    #[expect(clippy::disallowed_methods, reason = "the one place that reads it")]
    pub fn machine_ms(&self) -> i64 {
        match (self, SystemTime::now().duration_since(UNIX_EPOCH)) {
            (Self::Manual(now), _) => now.load(Ordering::Acquire),
            (Self::System, Ok(since)) => since.as_millis() as i64,
            (Self::System, Err(before)) => -(before.duration().as_millis() as i64),
        }
    }

    /// The masters have found this recent value of `machine_ms` right.
    pub fn confirm(&self, confirmed_ms: i64) {
        let machine_ms = self.machine_ms();
        if matches!(self, Self::System) && (machine_ms - confirmed_ms).abs() <= CLOCKS_AGREE_MS {
            ORIGIN_MS.store(machine_ms - elapsed_ms(), Ordering::Release);
        }
    }

    /// This process is a node. From now on its time needs a majority.
    pub fn await_vote(&self) {
        let first = || CLUSTER_ORIGIN_MS.compare_exchange(NO_CLUSTER, UNCONFIRMED, Ordering::AcqRel, Ordering::Acquire);
        if matches!(self, Self::System) && first().is_ok() {
            AWAITS_VOTE.store(true, Ordering::Release);
        }
    }

    /// Have the masters not answered any reading of this node's clock yet?
    pub fn awaits_vote(&self) -> bool {
        matches!(self, Self::System) && AWAITS_VOTE.load(Ordering::Acquire)
    }

    /// `cluster_ms`: the time now, if a majority has given it. `is_accused`: the latest votes are against this clock.
    pub fn set_vote(&self, cluster_ms: Option<i64>, is_accused: bool) {
        if matches!(self, Self::System) {
            if let Some(cluster_ms) = cluster_ms {
                CLUSTER_ORIGIN_MS.store(cluster_ms.saturating_sub(elapsed_ms()), Ordering::Release);
            }
            IS_ACCUSED.store(is_accused, Ordering::Release);
            AWAITS_VOTE.store(false, Ordering::Release);
        }
    }

    /// Of `now_ms`, which this clock has just given.
    pub fn standing(&self, now_ms: i64) -> ClockStanding {
        let ahead_ms = match (self, CLUSTER_ORIGIN_MS.load(Ordering::Acquire)) {
            (Self::Manual(_), _) | (_, NO_CLUSTER) => Some(0),
            (_, UNCONFIRMED) => None,
            (_, origin_ms) => Some(now_ms.saturating_sub(origin_ms.saturating_add(elapsed_ms()))),
        };
        ClockStanding::of(ahead_ms, IS_ACCUSED.load(Ordering::Acquire))
    }

    /// Is it outvoted or disputed? Reads no clock unless it is accused, since each query asks.
    pub fn is_disputed(&self) -> bool {
        IS_ACCUSED.load(Ordering::Acquire) && !self.standing(self.now_ms()).is_confirmed()
    }

    /// Moves a manual clock forward.
    pub fn advance(&self, by_ms: i64) {
        match self {
            Self::System => panic!("the system clock cannot be set"),
            Self::Manual(now) => now.fetch_add(by_ms, Ordering::AcqRel),
        };
    }
}

/// When `elapsed_ms` was zero, by the last confirmed clock.
static ORIGIN_MS: AtomicI64 = AtomicI64::new(UNCONFIRMED);
const UNCONFIRMED: i64 = i64::MIN;

/// When `elapsed_ms` was zero, by the last majority of clocks.
static CLUSTER_ORIGIN_MS: AtomicI64 = AtomicI64::new(NO_CLUSTER);
/// The process is no node, so it has only its own clock.
const NO_CLUSTER: i64 = i64::MAX;
static AWAITS_VOTE: AtomicBool = AtomicBool::new(false);
static IS_ACCUSED: AtomicBool = AtomicBool::new(false);

fn elapsed_ms() -> i64 {
    static START: LazyLock<Instant> = LazyLock::new(instant);
    START.elapsed().as_millis() as i64
}

fn without_jump(machine_ms: i64) -> i64 {
    let expected_ms = match ORIGIN_MS.load(Ordering::Acquire) {
        UNCONFIRMED => return machine_ms,
        origin_ms => origin_ms + elapsed_ms(),
    };
    if (machine_ms - expected_ms).abs() <= CLOCKS_AGREE_MS { machine_ms } else { expected_ms }
}

/// The latest time that `now_ms` has returned.
static LAST_MS: AtomicI64 = AtomicI64::new(i64::MIN);
static SET_BACK: Mutex<SetBack> = Mutex::new(SetBack(None));

/// Smaller differences come from threads that read the clock at the same time, or from small corrections of it. Time
/// simply stops until the clock has caught up.
const CORRECTION_MAX_MS: i64 = 100;

/// After the machine's clock was set back, time runs at half speed until the clock has caught up. Holds the time and
/// the instant at which that began.
struct SetBack(Option<(i64, Instant)>);

impl SetBack {
    fn now_ms(&mut self, wall_ms: i64, last_ms: i64, now: Instant) -> i64 {
        if last_ms - wall_ms < CORRECTION_MAX_MS {
            return last_ms;
        }
        let slow_ms = |(from_ms, since): (i64, Instant)| from_ms + now.duration_since(since).as_millis() as i64 / 2;
        match self.0.map(slow_ms).filter(|slow_ms| *slow_ms >= last_ms) {
            Some(slow_ms) => slow_ms,
            None => {
                // The clock was set back again, or for the first time.
                self.0 = Some((last_ms, now));
                last_ms
            }
        }
    }
}

/// The processor time of the calling thread. It does not grow while the thread waits for a processor.
pub fn thread_time() -> Duration {
    processor_time(ClockId::ThreadCPUTime)
}

/// The processor time of all threads of this process.
pub fn process_time() -> Duration {
    processor_time(ClockId::ProcessCPUTime)
}

fn processor_time(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the future's output and the processor time of its polls: its own work, without its waits.
pub async fn timed<F: Future>(future: F) -> (F::Output, Duration) {
    let (mut future, mut spent) = (pin!(future), Duration::ZERO);
    poll_fn(|context| {
        let started = thread_time();
        let polled = future.as_mut().poll(context);
        spent += thread_time().saturating_sub(started);
        polled.map(|output| (output, spent))
    })
    .await
}

/// The monotonic clock, for measuring durations.
#[expect(clippy::disallowed_methods, reason = "the one place that reads it")]
pub fn instant() -> Instant {
    Instant::now()
}

/// The same as timers see it. The simulator runs them in virtual time.
pub fn timer_instant() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_when_the_machines_clock_is_set_back_and_waits_for_it() {
        let (mut set_back, begun) = (SetBack(None), instant());
        let (mut last_ms, wall_ms) = (3_600_000, 3_000_000);
        let mut at = |after_ms: i64| {
            let now = begun + Duration::from_millis(after_ms as u64);
            last_ms = set_back.now_ms(wall_ms + after_ms, last_ms, now).max(wall_ms + after_ms);
            last_ms
        };
        let times: Vec<i64> = (0..2_000_000).step_by(7).map(&mut at).collect();
        assert!(times.is_sorted());
        assert_eq!((at(2_000_000) - wall_ms), 2_000_000, "it is the machine's again");
        assert_eq!(times[600_000 / 7], 3_600_000 + 599_998 / 2, "ten minutes later");
        assert_eq!(SetBack(None).now_ms(5, 20, begun), 20);
    }

    #[actix_rt::test]
    async fn a_wait_is_no_work_of_the_thread() {
        let begun = instant();
        let ((), spent) = timed(tokio::time::sleep(Duration::from_millis(50))).await;
        assert!(begun.elapsed() >= Duration::from_millis(50) && spent < Duration::from_millis(25), "{spent:?}");
        let (sum, spent) = timed(async { (0..20_000_000u64).fold(0, |sum, n| std::hint::black_box(sum ^ n)) }).await;
        assert!(spent > Duration::ZERO, "{sum}");
    }
}
