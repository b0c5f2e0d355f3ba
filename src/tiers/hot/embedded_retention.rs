//! Which days the embedded hot tier keeps.
//!
//! Invariant: a small store keeps all days: they cost little, and can be asked for while cold is unavailable.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};

use holdfast_model::block::Day;
use holdfast_model::window::Calendar;
use holdfast_runtime::clock::Clock;

pub const SMALL_STORE_BYTES: u64 = 64 << 20;

/// Clones share what they know of the store's size.
#[derive(Debug, Clone)]
pub struct HotRetention {
    /// Before today; 0: all.
    keep_days: u32,
    small_bytes: u64,
    calendar: Calendar,
    clock: Clock,
    size: Arc<KnownSize>,
}

#[derive(Debug, Default)]
struct KnownSize {
    was_large: AtomicBool,
    /// Unix seconds.
    measured_s: AtomicI64,
}

impl HotRetention {
    pub fn new(keep_days: u32, small_bytes: u64, calendar: Calendar, clock: Clock) -> Self {
        Self { keep_days, small_bytes, calendar, clock, size: Arc::default() }
    }

    /// `None`: all are kept. `disk_bytes` asks the file system, so it is called once a second at most.
    pub(super) fn first_day(&self, oldest: Day, disk_bytes: impl FnOnce() -> u64) -> Option<Day> {
        let (now_ms, KnownSize { was_large, measured_s }) = (self.clock.now_ms(), &*self.size);
        let first = self.calendar.day_of(now_ms.saturating_mul(1_000)).saturating_sub_unsigned(self.keep_days);
        if self.keep_days == 0 || oldest >= first || !self.clock.standing(now_ms).is_confirmed() {
            return None;
        }
        if !was_large.load(Relaxed) && measured_s.swap(now_ms / 1_000, Relaxed) != now_ms / 1_000 {
            was_large.fetch_or(disk_bytes() >= self.small_bytes, Relaxed);
        }
        was_large.load(Relaxed).then_some(first)
    }
}
