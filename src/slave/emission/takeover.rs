//! How an owner takes a sink over, and what the next one gets to know of it. The part of `emission` that deals with changes of owners.
//!
//! Invariant: nothing is written before this owner has counted all that earlier ones announced.

use std::collections::BTreeSet;

use holdfast_tiers::{SinkHead, TierError};

use super::{InFlight, OwnerState, SinkCheckpoint, SinkLease, SinkWriter, SkippedBlocks};
use crate::state::deficit::{Announcements, Deficit};

impl SinkWriter {
    /// For an owner that starts again from another state: takes the sink over again and writes every block. Nothing may be in flight.
    pub fn restarted(self) -> Self {
        assert!(self.is_idle(), "a result would arrive that belongs to the old state");
        Self {
            lease: SinkLease::Unclaimed,
            dirty: BTreeSet::new(),
            unannounced: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            inherited: None,
            base: None,
            lacks_any: true,
            skipped: SkippedBlocks::default(),
            anew: Vec::new(),
            written: None,
            shown: None,
            ..self
        }
    }

    /// Goes on from the previous owner's checkpoint: this owner has started from the snapshot that it was saved with.
    pub fn resume_from(&mut self, checkpoint: Option<SinkCheckpoint>) {
        // They are of an earlier snapshot. In this one they may have left memory, and would be taken for empty.
        self.dirty.clear();
        self.omitted = checkpoint.as_ref().map(|checkpoint| checkpoint.omitted.clone()).unwrap_or_default();
        self.inherited = checkpoint;
    }

    /// Is it still to be taken over from a checkpoint? Then it may show whatever is counted now.
    pub fn is_inherited(&self) -> bool {
        self.inherited.is_some()
    }

    /// For an owner that starts from this one's present state. `None`: it must write every block.
    pub fn checkpoint(&self) -> Option<SinkCheckpoint> {
        if let Some(mut inherited) = self.inherited.clone().filter(|_| self.deficit.is_none()) {
            inherited.dirty.extend(self.dirty.iter().cloned());
            return Some(inherited);
        }
        // A write whose outcome is unknown is like one that is under way.
        let (SinkLease::Owned { tip } | SinkLease::Uncertain { before: tip, .. }, Some(base), None, false) =
            (self.lease, self.base, &self.deficit, self.lacks_any)
        else {
            return None;
        };
        let mut dirty = self.dirty.clone();
        if let InFlight::Writing(flight) = &self.in_flight {
            if flight.has_closed {
                return None;
            }
            dirty.extend(flight.names.iter().cloned());
        }
        Some(SinkCheckpoint { tip, base, dirty, anew: self.anew.clone(), omitted: self.omitted.clone() })
    }

    pub fn on_sink_head(&mut self, now_ms: i64, result: Result<SinkHead, TierError>, owner: OwnerState<'_>) {
        assert!(matches!(self.in_flight, InFlight::ReadingHead), "a head follows a read");
        self.in_flight = InFlight::Nothing;
        let head = match result {
            Ok(head) => head,
            Err(error) => return self.failed(now_ms, &error),
        };
        let tip = head.tip;
        match self.lease {
            _ if tip.epoch > self.epoch => self.lease = SinkLease::Fenced { found: tip },
            // Nothing was lost and no other owner wrote: the sink lacks only what is dirty.
            SinkLease::Uncertain { before, after } if tip == before || tip == after => {
                self.lease = SinkLease::Owned { tip }
            }
            _ => self.take_over(now_ms, head, owner),
        }
    }

    fn take_over(&mut self, now_ms: i64, head: SinkHead, owner: OwnerState<'_>) {
        self.lease = SinkLease::Unclaimed;
        self.patches.end_all();
        let state = owner.state;
        self.deficit = Deficit::<Announcements>::of(now_ms, self.deficit.take(), &head.announced, state);
        if let Some(deficit) = self.deficit.as_ref().filter(|_| !owner.is_withheld) {
            self.retry.failed(now_ms);
            self.trouble = Some(format!("silent: {deficit}"));
            return;
        }
        self.lease = SinkLease::Owned { tip: head.tip };
        // The next write may be minutes away.
        self.trouble = None;
        let beside = state.applied.beside(&head.announced);
        let forgotten =
            beside.filter(|(source, theirs, ours)| ours.is_none() && state.may_have_forgotten(source, theirs));
        self.forgotten.extend(forgotten.map(|(source, ..)| source.clone()));
        if head.tip.epoch == self.epoch {
            self.number = self.number.max(head.tip.number);
        }
        let is_valid = |checkpoint: &SinkCheckpoint| {
            !owner.is_withheld && checkpoint.covers(&head) && state.has_all_of(&head.announced)
        };
        self.written = None;
        self.shown = None;
        self.pacer.postpone(now_ms.saturating_add(self.first_after.as_i64()));
        match self.inherited.take().filter(is_valid) {
            Some(SinkCheckpoint { base, dirty, anew, .. }) => {
                self.shown = Some(head.tip);
                self.anew = anew;
                (self.base, self.lacks_any) = (Some(base), false);
                self.dirty.extend(dirty);
            }
            None => {
                (self.base, self.lacks_any) = (None, true);
                self.dirty.extend(owner.blocks);
            }
        }
        // What is announced already is not announced again: that can be thousands of requests.
        let beside = head.announced.beside(&state.applied);
        let new = beside.filter(|(_, ours, theirs)| theirs.is_none_or(|theirs| !theirs.covers(ours)));
        self.unannounced = new.map(|(source, ..)| source.clone()).collect();
    }
}
