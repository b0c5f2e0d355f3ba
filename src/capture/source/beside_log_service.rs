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
use tokio::sync::{Semaphore, oneshot};

use crate::blocking_error::WorkError;
use crate::checkpoint::LogCheckpoint;
use crate::checkpoint::pending::PendingReading;
use crate::chunks::seen_changes::CommittedIds;
use crate::interface::CutChanges;
use crate::kept::index_service::KeptIndex;
use crate::kept::old_rows::KeyedChange;
use crate::rows::row_buffer::PartitionBuffer;

/// Each has up to three connections, and a chunk in memory.
const MOST_READINGS: usize = 4;

pub struct BesideLog {
    taps: Mutex<Vec<Weak<Mutex<TappedChanges>>>>,
    /// By table.
    offers: Mutex<BTreeMap<Arc<str>, OfferedIndex>>,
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
    /// In place of the rows, while the index of kept rows is filled.
    pub keyed: Vec<KeyedChange>,
    pub ids: CommittedIds,
}

/// It has all rows of its table, apart from the changes in the tap.
struct OfferedIndex {
    index: KeptIndex,
    tap: LogTap,
    taken: oneshot::Sender<Position>,
}

pub struct FilledIndex {
    pub table: Arc<str>,
    pub index: KeptIndex,
    /// It still lacks these.
    pub changes: Vec<KeyedChange>,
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
            offers: Mutex::default(),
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

    /// To be called for each cut, before it is published. `from`: where it begins.
    pub fn pass_on(&self, from: Position, cut: &CutChanges, index_of: impl Fn(&str) -> Option<usize>) {
        let mut taps = lock(&self.taps);
        taps.retain(|tap| tap.strong_count() > 0);
        for tap in taps.iter().filter_map(Weak::upgrade) {
            let mut tap = lock(&tap);
            let table = index_of(&tap.table);
            let rows = table.and_then(|at| cut.rows.get(at)).map_or(&[][..], Vec::as_slice);
            let keyed = table.and_then(|at| cut.keyed.get(&at)).map_or(&[][..], Vec::as_slice);
            tap.add(Span { from, to: cut.to }, &cut.ids, rows, keyed);
        }
    }

    /// Resolves with the position at which the follower has taken the index over. It fails if the tap has missed changes.
    pub fn offer(&self, table: &Arc<str>, index: KeptIndex, tap: LogTap) -> oneshot::Receiver<Position> {
        let (taken, position) = oneshot::channel();
        lock(&self.offers).insert(table.clone(), OfferedIndex { index, tap, taken });
        position
    }

    /// For the follower, after a cut at this commit. A tap is further while a new follower reads the log again.
    pub fn take_filled(&self, at: Position) -> Vec<FilledIndex> {
        let mut offers = lock(&self.offers);
        let is_due = |(_, offer): &(_, OfferedIndex)| offer.taken.is_closed() || offer.tap.followed_to() == at;
        let (due, others): (BTreeMap<_, _>, _) = std::mem::take(&mut *offers).into_iter().partition(is_due);
        *offers = others;
        let take = |(table, OfferedIndex { index, tap, taken })| {
            let changes = tap.take().ok()?.0.into_iter().flat_map(|cut| cut.keyed).collect();
            taken.send(at).ok().map(|()| FilledIndex { table, index, changes })
        };
        due.into_iter().filter_map(take).collect()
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
    fn add(&mut self, cut: Span, ids: &CommittedIds, parts: &[PartitionBuffer], keyed: &[KeyedChange]) {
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
        let keyed = &keyed[keyed.partition_point(|change| change.position <= known)..];
        self.bytes += keyed.iter().map(KeyedChange::bytes).sum::<usize>();
        self.has_missed |= cut.from > known || self.bytes > self.most_bytes && !self.cuts.is_empty();
        if !self.has_missed && (!rows.is_empty() || !keyed.is_empty()) {
            self.cuts.push(TappedCut { rows, keyed: keyed.to_vec(), ids: ids.clone() });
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
