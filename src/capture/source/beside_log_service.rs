//! What the log's follower shares with the readings beside it: its changes, its checkpoints, and turns at the database.
//!
//! Invariant: a tap gives each change once, also if a new follower reads the log again. One that has missed any gives no more.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use arrow::array::RecordBatch;
use holdfast_model::id::PartitionId;
use holdfast_model::position::{Position, Span};
use holdfast_runtime::locks::lock;
use tokio::sync::Semaphore;

use crate::blocking_error::WorkError;
use crate::checkpoint::LogCheckpoint;
use crate::checkpoint::pending::PendingReading;
use crate::chunks::seen_changes::CommittedIds;
use crate::rows::row_buffer::PartitionBuffer;

/// Each has two connections, and a chunk in memory.
const MOST_READINGS: usize = 4;

pub struct BesideLog {
    taps: Mutex<Vec<Weak<Mutex<TappedChanges>>>>,
    wants_save: AtomicBool,
    saved: Mutex<SavedReadings>,
    /// Of tables.
    pub reading_turns: Semaphore,
    /// The database works on one chunk at a time.
    pub chunk_turn: Semaphore,
}

#[derive(Default)]
struct SavedReadings {
    position: Position,
    pending: BTreeMap<String, PendingReading>,
}

/// Of one cut.
pub struct TappedCut {
    pub rows: Vec<(PartitionId, RecordBatch)>,
    pub ids: CommittedIds,
}

struct TappedChanges {
    table: Arc<str>,
    /// Changes up to here are not wanted.
    floor: Position,
    /// What the follower has cut since the tap was opened.
    followed: Option<Span>,
    cuts: Vec<TappedCut>,
    bytes: usize,
    most_bytes: usize,
    has_missed: bool,
}

/// Collects the changes of one table.
pub struct LogTap(Arc<Mutex<TappedChanges>>);

impl Default for BesideLog {
    fn default() -> Self {
        Self {
            taps: Mutex::default(),
            wants_save: AtomicBool::new(false),
            saved: Mutex::default(),
            reading_turns: Semaphore::new(MOST_READINGS),
            chunk_turn: Semaphore::new(1),
        }
    }
}

impl BesideLog {
    pub fn tap(&self, table: &Arc<str>, floor: Position, most_bytes: usize) -> LogTap {
        let table = table.clone();
        let empty =
            TappedChanges { table, floor, followed: None, cuts: Vec::new(), bytes: 0, most_bytes, has_missed: false };
        let changes = Arc::new(Mutex::new(empty));
        lock(&self.taps).push(Arc::downgrade(&changes));
        LogTap(changes)
    }

    /// To be called for each cut, before it is published.
    pub fn pass_on<'a>(&self, cut: Span, ids: &CommittedIds, rows_of: impl Fn(&str) -> &'a [PartitionBuffer]) {
        let mut taps = lock(&self.taps);
        taps.retain(|tap| tap.strong_count() > 0);
        for tap in taps.iter().filter_map(Weak::upgrade) {
            let mut tap = lock(&tap);
            let rows = rows_of(&tap.table);
            tap.add(cut, ids, rows);
        }
    }

    pub fn request_save(&self) {
        self.wants_save.store(true, Ordering::Relaxed);
    }

    pub fn take_save_request(&self) -> bool {
        self.wants_save.swap(false, Ordering::Relaxed)
    }

    pub fn note_saved(&self, log: &LogCheckpoint) {
        let pending = log.readings.iter().filter_map(|(name, reading)| Some((name.clone(), reading.pending.clone()?)));
        *lock(&self.saved) = SavedReadings { position: log.position, pending: pending.collect() };
    }

    /// The position of the last checkpoint, if that has this reading.
    pub fn saved_with(&self, table: &str, pending: &PendingReading) -> Option<Position> {
        let saved = lock(&self.saved);
        (saved.pending.get(table) == Some(pending)).then_some(saved.position)
    }
}

impl TappedChanges {
    fn add(&mut self, cut: Span, ids: &CommittedIds, parts: &[PartitionBuffer]) {
        let followed = self.followed.get_or_insert(Span { from: cut.from, to: cut.from });
        let known = followed.to.max(self.floor);
        followed.to = followed.to.max(cut.to);
        let new = |part: &PartitionBuffer| {
            let first = part.positions().partition_point(|position| *position as u128 <= known.0);
            (first < part.rows.num_rows())
                .then(|| (part.partition, part.rows.slice(first, part.rows.num_rows() - first)))
        };
        let rows = Vec::from_iter(parts.iter().filter_map(new));
        // The parts of a cut share their arrays.
        self.bytes += rows.first().map_or(0, |(_, rows)| rows.get_array_memory_size() + size_of_val(&**ids));
        self.has_missed |= cut.from > known || self.bytes > self.most_bytes && !self.cuts.is_empty();
        if !self.has_missed && !rows.is_empty() {
            self.cuts.push(TappedCut { rows, ids: ids.clone() });
        }
    }
}

impl LogTap {
    /// It has the changes after this position. `None`: the follower has made no cut since it was opened.
    pub fn start(&self) -> Option<Position> {
        let tap = lock(&self.0);
        Some(tap.followed?.from.max(tap.floor))
    }

    pub fn followed_to(&self) -> Position {
        lock(&self.0).followed.map_or(Position::ZERO, |followed| followed.to)
    }

    pub fn is_half_full(&self) -> bool {
        let tap = lock(&self.0);
        tap.bytes > tap.most_bytes / 2
    }

    /// The changes since the last call, and the position at which they end.
    pub fn take(&self) -> Result<(Vec<TappedCut>, Position), WorkError> {
        let mut tap = lock(&self.0);
        if tap.has_missed {
            return Err(WorkError::Failed(
                "more rows have changed during one chunk than [capture] in_flight_bytes holds".into(),
            ));
        }
        tap.bytes = 0;
        let to = tap.followed.map_or(tap.floor, |followed| followed.to.max(tap.floor));
        Ok((std::mem::take(&mut tap.cuts), to))
    }
}
