//! Decides when the next emission to a sink may begin. Pure.
//!
//! Under load, emissions get a configured share of the thread's time and of the sink's time, and also the thread's idle time, so that
//! counting keeps up. Once the load pauses, dirty blocks are emitted at once. The more that costs, the longer the pause must be, unless a
//! caller waits: a bulk load has many short ones. The cost of an emission is a moving average: one that the machine held up causes no long
//! pause.
//!
//! Invariant: the pause after an emission is at least the interval and at most the configured limits.

use holdfast_model::units::Millis;

use super::cpu_contention::CpuShare;
use crate::settings::Settings;

/// The cost of an emission.
#[derive(Debug, Clone, Copy, Default)]
pub struct EmissionCost {
    /// From its start until the sink had acknowledged it.
    pub duration_ms: i64,
    /// Processor time of this thread, microseconds.
    pub cpu_us: i64,
}

/// The weight of the last emission in the moving average is one part of so many.
const SMOOTHING: i64 = 4;
/// The same for processor time, which varies less by chance.
const CPU_SMOOTHING: i64 = 2;
/// While the partitions of a thread emit, none counts. So only a pause of more such rounds is one of the load.
const QUIET_ROUNDS: i64 = 3;
/// The cache gets so many times the share of another sink then.
const SECOND_SHARE: i64 = 3;

impl EmissionCost {
    /// The exponentially weighted moving average with the cost of one more emission.
    fn smoothed(self, now: Self) -> Self {
        let toward = |before: i64, now: i64, parts: i64| before.saturating_add(now.saturating_sub(before) / parts);
        Self {
            duration_ms: toward(self.duration_ms, now.duration_ms, SMOOTHING),
            cpu_us: toward(self.cpu_us, now.cpu_us, CPU_SMOOTHING),
        }
    }
}

/// The pace of one partition's emissions to one sink.
#[derive(Debug)]
pub struct EmissionPacer {
    interval: Millis,
    average: EmissionCost,
    /// When the interval since the last emission has passed. The next one may begin then if no rows arrive.
    least_pause_ms: i64,
    /// When the next emission may begin even while rows arrive.
    due_ms: i64,
    /// The same if a caller waits.
    awaited_ms: i64,
    /// For such a caller, so long a pause of the load is its end.
    awaited_quiet: Millis,
    /// When it may begin without regard to the interval.
    affordable_ms: i64,
    deadline_ms: i64,
    delayed_ms: Option<i64>,
    /// When rows were last counted.
    counted_ms: i64,
    /// A caller waits for rows that no emission has taken yet.
    is_awaited: bool,
    share: CpuShare,
}

impl EmissionPacer {
    /// The first emission is due at once, the next ones about once each `interval`.
    pub fn new(interval: Millis) -> Self {
        let (never_ms, average, share) = (i64::MIN, EmissionCost::default(), CpuShare::default());
        Self {
            interval,
            average,
            least_pause_ms: never_ms,
            due_ms: never_ms,
            awaited_ms: i64::MAX,
            awaited_quiet: interval,
            affordable_ms: never_ms,
            deadline_ms: i64::MAX,
            delayed_ms: None,
            counted_ms: never_ms,
            is_awaited: false,
            share,
        }
    }

    /// No emission may begin before this time, Unix milliseconds.
    pub fn postpone(&mut self, until_ms: i64) {
        (self.least_pause_ms, self.due_ms) = (self.least_pause_ms.max(until_ms), self.due_ms.max(until_ms));
    }

    /// Rows were counted.
    pub fn counted(&mut self, now_ms: i64) {
        self.counted_ms = now_ms;
    }

    /// Does a caller wait for the next emission?
    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// How long it takes until each partition of the thread has made an emission like this one's.
    fn round_ms(&self) -> i64 {
        self.share.round(self.average.cpu_us) / 1_000
    }

    /// An emission that began at `started_ms` is complete. `share`: the partition's share of its thread's processor.
    pub fn emitted(&mut self, started_ms: i64, cost: EmissionCost, settings: &Settings, share: CpuShare) {
        let percent = |configured: u8| u32::from(configured.clamp(1, 100));
        self.average = self.average.smoothed(cost);
        (self.share, self.delayed_ms) = (share, None);
        let pause = |took_ms: i64, percent: u32, most: Millis| {
            (took_ms.saturating_mul(100) / i64::from(percent)).min(most.as_i64())
        };
        // Every partition of the thread gets as much processor time as this one. Idle time goes to emissions on top of that.
        let round_ms = self.round_ms();
        // On busy processors, other threads need that time. Emissions that fit into their interval take little of it.
        let is_needed = share.is_contended() && round_ms > settings.emit_interval.as_i64();
        let of_thread = percent(settings.emit_percent).max(if is_needed { 0 } else { share.idle_percent.min(100) });
        let thread_ms = pause(round_ms, of_thread, settings.emit_pause_most);
        // A busy sink shows by how long an emission takes.
        let sink_ms = pause(self.average.duration_ms, percent(settings.sink_percent), settings.sink_pause_most);
        let least_ms = self.interval.as_i64();
        self.least_pause_ms = started_ms.saturating_add(least_ms);
        self.affordable_ms = started_ms.saturating_add(thread_ms.max(sink_ms));
        self.awaited_ms = self.affordable_ms.max(self.least_pause_ms);
        self.awaited_quiet = settings.emit_interval.min(self.interval);
        // Hot is read only where the cache lacks something, so it gives way while processors are short.
        let is_second = self.interval > settings.emit_interval && is_needed;
        let patient_ms = if is_second {
            pause(round_ms.saturating_mul(SECOND_SHARE), of_thread, settings.sink_pause_most)
        } else {
            0
        };
        self.due_ms = self.awaited_ms.max(started_ms.saturating_add(patient_ms));
    }

    /// The next emission waits until then, unless it is awaited or was delayed before. Unix milliseconds.
    pub fn delay(&mut self, until_ms: i64) {
        self.delayed_ms.get_or_insert(until_ms);
    }

    /// Emissions wait no longer than until then, Unix milliseconds.
    pub fn set_deadline(&mut self, at_ms: Option<i64>) {
        self.deadline_ms = at_ms.unwrap_or(i64::MAX);
    }

    /// While rows keep coming and nobody waits, the pause after the last emission is so long.
    pub fn give_way(&mut self, pause: Millis) {
        let started_ms = self.least_pause_ms.saturating_sub(self.interval.as_i64());
        // Not if the pause was skipped.
        if self.due_ms >= self.least_pause_ms {
            self.due_ms = self.due_ms.max(started_ms.saturating_add(pause.as_i64()));
        }
    }

    /// The next emission waits for nothing.
    pub fn skip_pause(&mut self) {
        (self.due_ms, self.delayed_ms) = (i64::MIN, Some(i64::MIN));
    }

    /// The next emission does not wait for the interval.
    pub fn hurry(&mut self) {
        self.due_ms = self.due_ms.min(self.affordable_ms);
    }

    /// When the next emission may begin if no more rows are counted, Unix milliseconds.
    pub fn not_before_ms(&self) -> i64 {
        // A thread that waits for its processor counts rows in bursts. A pause between two bursts is not the end of the load.
        let (quiet_ms, due_ms) = match self.is_awaited {
            true => (
                self.share.stretched(self.awaited_quiet.as_i64()),
                self.due_ms.min(self.awaited_ms.max(self.least_pause_ms)),
            ),
            false => (
                self.share.stretched(self.interval.as_i64()).max(self.round_ms().saturating_mul(QUIET_ROUNDS)),
                self.due_ms,
            ),
        };
        let paced_ms = due_ms.min(self.least_pause_ms.max(self.counted_ms.saturating_add(quiet_ms)));
        paced_ms.max(self.delayed_ms.filter(|_| !self.is_awaited).unwrap_or(i64::MIN)).min(self.deadline_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_tiers::SINKS;

    fn share(partitions: u32) -> CpuShare {
        CpuShare { partitions, ..CpuShare::default() }
    }

    /// After as many emissions of this cost that it is believed; the last one began at `started_ms`.
    fn emitted(started_ms: i64, cost: EmissionCost, settings: &Settings, share: CpuShare) -> EmissionPacer {
        let mut pace = EmissionPacer::new(settings.emit_interval);
        (0..40).for_each(|_| pace.emitted(started_ms, cost, settings, share));
        pace
    }

    #[test]
    fn under_load_emissions_take_their_share_and_when_it_pauses_none_of_it_is_waited_for() {
        let settings = Settings::for_tests();
        let mut pace = EmissionPacer::new(settings.emit_interval);
        assert_eq!(pace.not_before_ms(), i64::MIN, "the first is due at once");
        pace.counted(1_000);
        assert_eq!(pace.not_before_ms(), i64::MIN);
        // Half of the time, between two: four times as long.
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 30_100, duration_ms: 40 }, &settings, share(2));
        pace.set_awaited(true);
        assert_eq!(pace.not_before_ms(), 1_010, "quiet since it began");
        pace.counted(1_060);
        assert_eq!(pace.not_before_ms(), 1_070);
        pace.counted(1_115);
        assert_eq!(pace.not_before_ms(), 1_120, "its share, although rows keep coming");
        // A busy sink: it took longer than all partitions' turns.
        let mut pace = emitted(1_200, EmissionCost { cpu_us: 30_000, duration_ms: 83 }, &settings, share(2));
        pace.counted(1_355);
        assert_eq!(pace.not_before_ms(), 1_360);
    }

    #[test]
    fn the_pause_has_a_least_and_a_most() {
        let settings = Settings::for_tests();
        let mut pace = emitted(1_000, EmissionCost::default(), &settings, share(1));
        pace.counted(2_000);
        assert_eq!(pace.not_before_ms(), 1_010);
        let mut pace = emitted(1_900, EmissionCost { cpu_us: i64::MAX, duration_ms: 1 }, &settings, share(u32::MAX));
        pace.counted(2_095);
        assert_eq!(pace.not_before_ms(), 2_100);
    }

    #[test]
    fn one_emission_that_was_held_up_is_followed_by_no_long_pause_and_many_are() {
        let settings = Settings { sink_pause_most: Millis(10_000), sink_percent: 10, ..Settings::for_tests() };
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 0, duration_ms: 4 }, &settings, share(1));
        pace.counted(i64::MAX);
        let held_up = EmissionCost { cpu_us: 0, duration_ms: 84 };
        pace.emitted(2_000, held_up, &settings, share(1));
        let after_one = pace.not_before_ms() - 2_000;
        (0..40).for_each(|_| pace.emitted(2_000, held_up, &settings, share(1)));
        let after_many = pace.not_before_ms() - 2_000;
        assert!((200..250).contains(&after_one) && (800..850).contains(&after_many), "{after_one} {after_many}");
    }

    #[test]
    fn a_thread_with_time_to_spare_emits_more_often_and_a_busy_sink_gets_its_rest() {
        let rests = Settings { sink_pause_most: Millis(1_000), emit_percent: 10, ..Settings::for_tests() };
        let settings = Settings { sink_percent: 10, ..rests };
        let idle = CpuShare { idle_percent: 80, ..share(2) };
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 16_100, duration_ms: 4 }, &settings, idle);
        pace.counted(9_999);
        assert_eq!(pace.not_before_ms(), 1_040, "both in four fifths of the time");
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 16_000, duration_ms: 73 }, &settings, idle);
        pace.counted(9_999);
        assert_eq!(pace.not_before_ms(), 1_700, "a tenth of the sink's time");
    }

    #[test]
    fn on_a_crowded_machine_emissions_take_no_more_of_it_and_the_load_is_over_later() {
        let settings = Settings::for_tests();
        let crowded = CpuShare { partitions: 2, percent: 150, idle_percent: 0 };
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 10_100, duration_ms: 15 }, &settings, crowded);
        pace.set_awaited(true);
        pace.counted(1_000);
        assert_eq!(pace.not_before_ms(), 1_015, "quiet for one and a half times as long");
        pace.counted(1_055);
        assert_eq!(pace.not_before_ms(), 1_060, "its share: 30 ms for both, of which emissions may take a half");
    }

    #[test]
    fn costly_emissions_skip_the_short_pauses_of_a_bulk_load_unless_a_caller_waits() {
        let settings = Settings { emit_percent: 10, ..Settings::for_tests() };
        let contended = CpuShare { partitions: 1, percent: 150, idle_percent: 50 };
        let mut pace = emitted(1_000, EmissionCost { cpu_us: 10_100, duration_ms: 15 }, &settings, contended);
        pace.counted(1_020);
        assert_eq!(pace.not_before_ms(), 1_065, "three rounds");
        pace.set_awaited(true);
        assert_eq!(pace.not_before_ms(), 1_035);
        pace.counted(1_149);
        assert_eq!(pace.not_before_ms(), 1_150, "its share, without the idle time");
    }

    #[test]
    fn hot_gives_way_while_processors_are_short_unless_a_caller_waits() {
        let settings = Settings { emit_percent: 10, sink_pause_most: Millis(1_000), ..Settings::for_tests() };
        let (mut pace, contended) = (EmissionPacer::new(Millis(50)), CpuShare { percent: 200, ..share(1) });
        pace.emitted(1_000, EmissionCost { cpu_us: 90_000, duration_ms: 1 }, &settings, contended);
        pace.counted(9_999);
        assert_eq!(pace.not_before_ms(), 2_000);
        pace.set_awaited(true);
        assert_eq!(pace.not_before_ms(), 1_200);
        pace.counted(1_100);
        assert_eq!(pace.not_before_ms(), 1_120, "as soon as the cache");
    }

    #[test]
    fn each_sink_has_its_own_interval() {
        let settings = Settings { hot_interval: Millis(70), cold_interval: Millis(900), ..Settings::for_tests() };
        let [hot, cache, cold] = SINKS.map(|name| {
            let mut pace = EmissionPacer::new(settings.interval(name));
            pace.emitted(1_000, EmissionCost::default(), &settings, share(1));
            pace.not_before_ms()
        });
        assert_eq!((hot, cache, cold), (1_070, 1_010, 1_900));
    }

    #[test]
    fn a_sink_that_gives_way_is_written_when_the_load_pauses_or_a_caller_waits() {
        let mut pacer = EmissionPacer::new(Millis(500));
        pacer.emitted(0, EmissionCost::default(), &Settings::for_tests(), CpuShare::default());
        let due_ms = [100, 2_000, 9_900].map(|now_ms| {
            pacer.counted(now_ms);
            pacer.give_way(Millis(10_000));
            pacer.not_before_ms()
        });
        assert_eq!(due_ms, [600, 2_500, 10_000]);
        pacer.set_awaited(true);
        assert_eq!(pacer.not_before_ms(), 500);
    }

    #[test]
    fn an_emission_is_delayed_only_once_and_not_for_a_caller() {
        let mut pacer = EmissionPacer::new(Millis(100));
        [500, 900].into_iter().for_each(|until_ms| pacer.delay(until_ms));
        assert_eq!(pacer.not_before_ms(), 500);
        pacer.set_awaited(true);
        assert!(pacer.not_before_ms() < 0);
    }
}
