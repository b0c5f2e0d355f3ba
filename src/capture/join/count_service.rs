//! Counts the children that a join leaves without a parent or an owner: those in its index on a thread of its own, and later ones as
//! they come.
//!
//! Invariant: the counts follow from the index alone, so nothing is stored, and a restart or a replay gives the same.

use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow, ensure};
use holdfast_model::position::Position;
use holdfast_tiers::join_index::run_service::{JoinRun, MergedEntries};

use super::erased_owners::ErasedOwners;
use super::layout::JoinLayout;
use super::output::{JoinCounts, JoinOutput};

/// So many rows are decoded at once.
const DECODED_ROWS: usize = 4_096;

pub struct JoinCounter {
    /// Without those of the index while `scan` runs.
    counts: JoinCounts,
    scan: Option<JoinHandle<Result<JoinCounts>>>,
    /// The thread gives up once this is dropped.
    _wanted: Arc<()>,
}

impl JoinCounter {
    /// `runs`: all of the index.
    pub fn start(layout: Arc<JoinLayout>, runs: Vec<Arc<JoinRun>>, erased: ErasedOwners) -> Result<Self> {
        let wanted = Arc::new(());
        let mut scanning = None;
        if layout.may_leave_rows_out() || layout.has_text_key() {
            let wanted = Arc::downgrade(&wanted);
            let thread = std::thread::Builder::new().name("join-count".into());
            scanning = Some(thread.spawn(move || scan(&layout, &runs, &erased, &wanted))?);
        }
        Ok(Self { counts: JoinCounts::default(), scan: scanning, _wanted: wanted })
    }

    pub fn add(&mut self, change: JoinCounts) {
        self.counts += change;
    }

    /// Takes the result of a scan that has ended. It never waits.
    pub fn poll(&mut self) -> Result<()> {
        if let Some(scan) = self.scan.take_if(|scan| scan.is_finished()) {
            self.counts += scan.join().map_err(|_| anyhow!("a count of its rows has panicked"))??;
        }
        Ok(())
    }

    /// Is one known of?
    pub fn has_unmatched(&self) -> bool {
        self.counts.unmatched > 0
    }

    /// `None`: the index is still being counted.
    pub fn rows_without_owner(&self) -> Option<u64> {
        self.scan.is_none().then(|| u64::try_from(self.counts.without_owner).unwrap_or(0))
    }
}

fn scan(layout: &JoinLayout, runs: &[Arc<JoinRun>], erased: &ErasedOwners, wanted: &Weak<()>) -> Result<JoinCounts> {
    let mut entries = MergedEntries::new(runs)?;
    let mut join = layout.join(erased);
    let mut out = JoinOutput::new(usize::MAX);
    let mut counts = JoinCounts::default();
    // Only its values show whether a row lacks such a key.
    let inherits_key = layout.inherits_key();
    while let Some(entry) = entries.next_entry()? {
        ensure!(wanted.strong_count() > 0, "its index is closed");
        if inherits_key {
            join.scan(entry, &mut Position(0), &mut out);
        } else {
            join.scan_orphans(entry, &mut out);
        }
        if out.size().rows >= DECODED_ROWS {
            counts += std::mem::replace(&mut out, JoinOutput::new(usize::MAX)).finish(layout)?.counts;
        }
    }
    counts += out.finish(layout)?.counts;
    Ok(counts)
}
