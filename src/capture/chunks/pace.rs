//! How many rows the next chunk has, and how long the database rests before it. Pure.
//!
//! Invariant: a chunk grows at most fourfold, so a slow server or link is found by a small one.

use std::time::Duration;

use crate::settings::Settings;

/// For one chunk's transaction. Several times as long still holds up no migration.
const TARGET: Duration = Duration::from_millis(300);
/// Over a slow link, round trips alone outlast `TARGET`, and fewer rows would not help. A chunk then takes so many times as long as its setup.
const SETUP_FACTOR: u32 = 2;
const FIRST_ROWS: u64 = 1_000;
const LEAST_ROWS: u64 = 16;
const MOST_GROWTH: f64 = 4.0;
/// A chunk is in memory until the log has passed it. It has so many batches at most.
const MOST_BATCHES: u64 = 32;
const MOST_BYTES_IN_BATCHES: usize = 4;
/// A server that takes so many times as long for a row as it lately did is busy.
const BUSY_FACTOR: f64 = 3.0;
/// With each chunk, the best time counts for so much less, since rows and caches differ within a table.
const FORGETTING: f64 = 1.05;

#[derive(Debug, Clone, Copy)]
pub struct MeasuredChunk {
    pub rows: u64,
    pub bytes: usize,
    pub took: Duration,
    /// To begin its transaction. It is no part of `took`.
    pub setup: Duration,
}

#[derive(Debug)]
pub struct ChunkPace {
    /// `None`: the key does not divide the further rows.
    rows: Option<u64>,
    most_rows: u64,
    most_bytes: usize,
    /// For a row.
    best_seconds: f64,
    last_setup: Duration,
}

impl ChunkPace {
    pub fn new(settings: &Settings, most_rows: u64) -> Self {
        let most_rows = most_rows.min(settings.batch_rows as u64 * MOST_BATCHES).max(LEAST_ROWS);
        let first = FIRST_ROWS.min(settings.batch_rows as u64).clamp(LEAST_ROWS, most_rows);
        let most_bytes = settings.batch_bytes.bytes() * MOST_BYTES_IN_BATCHES;
        Self { rows: Some(first), most_rows, most_bytes, best_seconds: f64::MAX, last_setup: Duration::MAX }
    }

    pub fn rows(&self) -> Option<u64> {
        self.rows
    }

    /// A chunk whose rows are much wider than those before is given up beyond this.
    pub fn byte_limit(&self) -> usize {
        if self.rows > Some(LEAST_ROWS) { self.most_bytes * 2 } else { usize::MAX }
    }

    /// Gives the time to rest.
    pub fn on_read(&mut self, chunk: MeasuredChunk) -> Duration {
        // One setup may have waited for a lock.
        let setup = chunk.setup.min(std::mem::replace(&mut self.last_setup, chunk.setup));
        let by_time = TARGET.max(setup * SETUP_FACTOR).as_secs_f64() / chunk.took.as_secs_f64();
        let by_size = self.most_bytes as f64 / chunk.bytes as f64;
        let rows = chunk.rows as f64 * by_time.min(by_size).min(MOST_GROWTH);
        self.rows = Some((rows as u64).clamp(LEAST_ROWS, self.most_rows));
        let seconds = chunk.took.as_secs_f64() / chunk.rows as f64;
        self.best_seconds = seconds.min(self.best_seconds * FORGETTING);
        if seconds > self.best_seconds * BUSY_FACTOR { chunk.took } else { Duration::ZERO }
    }

    /// All of a chunk's rows had the same key, as far as it can be compared.
    pub fn on_undivided(&mut self) {
        self.rows = self.rows.filter(|rows| *rows < self.most_rows).map(|rows| (rows * 2).min(self.most_rows));
    }

    pub fn on_failure(&mut self) {
        self.rows = self.rows.map(|rows| (rows / 4).max(LEAST_ROWS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pace: &mut ChunkPace, micros_a_row: u64, row_bytes: usize) -> Duration {
        let rows = pace.rows().expect("it is read in ranges");
        pace.on_read(MeasuredChunk {
            rows,
            bytes: rows as usize * row_bytes,
            took: Duration::from_micros(rows * micros_a_row),
            setup: Duration::ZERO,
        })
    }

    #[test]
    fn a_chunk_grows_until_it_takes_its_time_or_its_memory() {
        for (micros_a_row, row_bytes, rows) in [(10, 50, 30_000), (1, 1 << 20, 32), (0, 50, 320_000)] {
            let mut pace = ChunkPace::new(&Settings::defaults(), u64::MAX);
            (0..8).for_each(|_| assert_eq!(read(&mut pace, micros_a_row, row_bytes), Duration::ZERO));
            assert!(pace.rows().is_some_and(|found| found.abs_diff(rows) <= 1), "{pace:?}");
        }
    }

    #[test]
    fn chunks_stay_large_over_a_link_whose_round_trips_take_longer_than_a_chunk_should() {
        let mut pace = ChunkPace::new(&Settings::defaults(), u64::MAX);
        let setup = Duration::from_millis(500);
        for _ in 0..20 {
            let rows = pace.rows().expect("it is read in ranges");
            pace.on_read(MeasuredChunk { rows, bytes: 1, took: setup + Duration::from_micros(rows * 10), setup });
        }
        assert!(pace.rows().is_some_and(|rows| (45_000..=50_000).contains(&rows)), "{pace:?}");
    }

    #[test]
    fn a_server_that_has_become_slow_rests_as_long_as_it_has_worked() {
        let mut pace = ChunkPace::new(&Settings::defaults(), 10_000);
        assert_eq!([2, 2, 5].map(|micros| read(&mut pace, micros, 50)), [Duration::ZERO; 3]);
        assert_eq!(read(&mut pace, 10, 50), Duration::from_millis(100));
    }

    #[test]
    fn rows_that_the_largest_chunk_does_not_divide_are_read_without_a_limit() {
        let mut pace = ChunkPace::new(&Settings::defaults(), 3_000);
        let limits = [(); 3].map(|()| {
            pace.on_undivided();
            pace.rows()
        });
        assert_eq!(limits, [Some(2_000), Some(3_000), None]);
    }
}
