//! Blocks that are short of candidates for `min` or `max`, and when they are counted again from the archive. Pure.
//!
//! Counting goes on meanwhile: rows that come after a job was made are added to its result.
//!
//! Invariant: a block with an unknown extreme is stated as missing, and stays in memory (design I1, I4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::aggregate::Supply;
use holdfast_model::block::{BlockKey, Day};
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::Table;
use holdfast_model::units::Millis;
use holdfast_model::window::Calendar;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::FileError;

use super::Archive;
use super::refill_job::{RefillJob, has_rows_for};
use crate::files::attempts::Attempts;
use crate::files::unreadable::UnreadableFiles;
use crate::fold::{Fold, extremes};

/// A job has all values of its blocks in memory. It takes no further block once it has so many source rows.
const JOB_ROWS: u64 = 1 << 20;
/// Up to so many days of a table are stated one by one.
const STATED_DAYS: usize = 8;
/// After the archive had other rows than a block. Once may be chance: the table began from scratch meanwhile.
const AFTER_MISMATCH: Backoff = Backoff { first: Millis(500), most: Millis(3_600_000) };

#[derive(Debug, Default)]
pub struct Refills {
    short: BTreeMap<BlockKey, ShortBlock>,
    /// With the rows that were counted since it was made.
    running: Option<(Arc<RefillJob>, Box<Fold>)>,
    reads: Attempts,
}

#[derive(Debug, Default)]
struct ShortBlock {
    is_unknown: bool,
    /// The fold has all its rows.
    is_whole: bool,
    /// Unix milliseconds. The earliest goes first, so blocks take turns.
    due_ms: i64,
    /// Refills that left it short.
    mismatches: u32,
}

impl Refills {
    /// `short`: as `extremes::review` gives them.
    pub fn set_short(&mut self, short: BTreeMap<BlockKey, Supply>, is_whole: impl Fn(&BlockKey) -> bool) {
        self.short.retain(|name, _| short.contains_key(name));
        for (name, supply) in short {
            let (is_whole, block) = (is_whole(&name), self.short.entry(name).or_default());
            (block.is_unknown, block.is_whole) = (supply == Supply::UsedUp, is_whole);
        }
    }

    pub fn has(&self, name: &BlockKey) -> bool {
        self.short.contains_key(name)
    }

    /// For all rows that the archive gets.
    pub fn counted(&mut self, table: &Table, rows: &RecordBatch) {
        if let Some((job, since)) = self.running.as_mut().filter(|(job, _)| job.table == table.name) {
            job.count(since, table, rows);
        }
    }

    fn first_due(&self) -> Option<(&BlockKey, &ShortBlock)> {
        self.short.iter().filter(|(_, block)| block.is_whole).min_by_key(|(_, block)| (block.due_ms, !block.is_unknown))
    }

    /// When the next job is due, Unix milliseconds.
    pub fn wake_ms(&self) -> Option<i64> {
        self.running.is_none().then(|| Some(self.first_due()?.1.due_ms.max(self.reads.due_ms())))?
    }

    /// The store works again.
    pub fn retry_now(&mut self) {
        self.reads.retry_now();
    }

    /// The job to begin now.
    pub fn next_job(
        &mut self,
        now_ms: i64,
        (catalog, fold): (&Catalog, &Fold),
        (archive, unreadable): (&Archive, &UnreadableFiles),
        backoff: Backoff,
    ) -> Option<Arc<RefillJob>> {
        while self.wake_ms()? <= now_ms {
            let first = self.first_due()?.0.clone();
            let table = catalog.counted_tables().find(|table| table.id == first.table)?;
            let unreadable = Vec::from_iter(archive.files().iter().filter(|file| unreadable.contains(&file.name)));
            let (mut blocks, mut rows) = (Vec::new(), 0);
            let of_table = self.short.range_mut(first..).filter(|(name, _)| name.table == table.id);
            for (name, block) in of_table.filter(|(_, block)| block.is_whole && block.due_ms <= now_ms) {
                if unreadable.iter().any(|file| has_rows_for(file, table, name.day)) {
                    block.due_ms = now_ms + backoff.most.as_i64().max(1);
                } else if rows < JOB_ROWS {
                    (block.due_ms, rows) = (now_ms, rows + extremes::source_rows(fold, name));
                    blocks.push((name.day, name.key.clone()));
                }
            }
            if !blocks.is_empty() {
                blocks.sort_unstable();
                let job = Arc::new(RefillJob::new(archive, table, blocks));
                self.running = Some((job.clone(), Box::new(Fold::new(catalog))));
                return Some(job);
            }
        }
        None
    }

    /// A job has ended. If that gives true, `set_short` must follow at once: the blocks that it still names did not match.
    pub fn on_counted(
        &mut self,
        now_ms: i64,
        (job, counted): (&Arc<RefillJob>, Result<Box<Fold>, FileError>),
        fold: &mut Fold,
        backoff: Backoff,
    ) -> bool {
        let Some((_, since)) = self.running.take_if(|(running, _)| Arc::ptr_eq(running, job)) else { return false };
        let Ok(mut whole) = counted else {
            self.reads.failed(now_ms, backoff);
            return false;
        };
        self.reads.succeeded();
        let (table, mut blocks) = (job.metric_table, Vec::new());
        for (day, key) in &job.blocks {
            if let Some(block) = self.short.get_mut(&BlockKey { table, day: *day, key: key.clone() }) {
                block.mismatches += 1;
                block.due_ms = now_ms + AFTER_MISMATCH.delay(block.mismatches).as_i64();
                blocks.push((*day, key.clone()));
            }
        }
        since.states_of(table, &blocks).iter().for_each(|states| whole.add_states(states));
        whole.states_of(table, &blocks).iter().for_each(|states| extremes::refill(fold, states));
        true
    }

    /// The days and keys with unknown extremes.
    pub fn missing(&self, table: &MetricTable, calendar: &Calendar) -> Vec<Doubt> {
        let (mut missing, ms) = (Vec::new(), |day| calendar.day_start(day).div_euclid(1_000));
        for (are_gone, code) in [(false, DoubtCode::ExtremesWait), (true, DoubtCode::ExtremesLost)] {
            let mut days: BTreeMap<Day, Vec<&Key>> = BTreeMap::new();
            for (name, block) in &self.short {
                if name.table == table.id && block.is_unknown && (block.mismatches > 1) == are_gone {
                    days.entry(name.day).or_default().push(&name.key);
                }
            }
            let days = Vec::from_iter(days);
            for days in days.chunks(days.len().div_ceil(STATED_DAYS).max(1)) {
                let hours_ms = (ms(days[0].0), ms(table.window.next_first_day(days[days.len() - 1].0)));
                let keys: BTreeSet<&Key> = days.iter().flat_map(|(_, keys)| keys).copied().collect();
                missing.push(Doubt::new(code, &table.name).during(hours_ms).only_of(keys));
            }
        }
        missing
    }
}
