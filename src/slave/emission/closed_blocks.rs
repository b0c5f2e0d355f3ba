//! Writes blocks that are not in the owner's memory to a sink that may lack any. The part of `emission` that deals with them.
//!
//! Invariant: a block that memory has in a later form is not replaced by one from a file.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_model::block::BlockKey;
use holdfast_model::omitted_days::OmittedDays;

use super::{EmissionPacer, InFlight, SinkWriter, WriteOutcome};

impl SinkWriter {
    /// Writes every block again, so that all others are obsolete. `blocks`: those in memory.
    pub fn write_all(&mut self, blocks: impl IntoIterator<Item = BlockKey>) {
        (self.inherited, self.base, self.shown, self.lacks_any) = (None, None, None, true);
        self.patches.end_all();
        self.dirty.extend(blocks);
    }

    /// May blocks leave memory that the sink lacks?
    pub fn can_skip(&self) -> bool {
        self.shown.is_some() && !self.skipped.is_full()
    }

    /// These blocks have left memory. If the sink lacks some, its next emission is one of all blocks.
    pub fn on_closed(&mut self, names: &BTreeSet<BlockKey>) {
        for name in names.iter().filter(|name| self.dirty.remove(name)) {
            self.skipped.add(name);
            self.lacks_any = true;
        }
    }

    pub fn has_skipped(&self) -> bool {
        !self.skipped.is_empty()
    }

    /// Prepares the emission of all blocks that follows skipped ones. `blocks`: those in memory. Until it ends, queries about other keys or tables still join the sink's record.
    pub fn write_skipped(&mut self, blocks: impl IntoIterator<Item = BlockKey>) {
        let shown = self.shown;
        self.write_all(blocks);
        self.shown = shown;
    }

    /// Is the next emission one of all blocks?
    pub fn lacks_any(&self) -> bool {
        self.lacks_any
    }

    pub fn omitted(&self) -> &OmittedDays {
        &self.omitted
    }

    /// From the next emission on, whose record must say so. Fewer days than before need an emission of all blocks.
    pub fn omit(&mut self, days: OmittedDays) {
        assert!(!self.lacks_closed(), "the record of this emission is made");
        if days != self.omitted {
            self.omitted = days;
            self.patches.end_all();
        }
    }

    /// Forgets the dirty blocks of omitted days, unless they are to be removed.
    pub fn drop_omitted(&mut self, has_rows: impl Fn(&BlockKey) -> bool) {
        if !self.omitted.is_empty() {
            self.dirty.retain(|name| !self.omitted.include(name) || !has_rows(name));
        }
    }

    /// Does the sink need this block from memory?
    pub fn needs(&self, name: &BlockKey) -> bool {
        let is_under_way = matches!(&self.in_flight, InFlight::Writing(flight) if flight.names.contains(name));
        let is_inherited = self.inherited.as_ref().is_some_and(|checkpoint| checkpoint.dirty.contains(name));
        self.dirty.contains(name) || is_under_way || is_inherited
    }

    /// Does the emission under way still need blocks that are not in memory?
    pub fn lacks_closed(&self) -> bool {
        matches!(&self.in_flight, InFlight::Writing(flight) if flight.lacks_closed)
    }

    /// Does the emission under way need this block from a file? Not if memory has it in a later form.
    pub fn needs_from_file(&self, name: &BlockKey) -> bool {
        let is_in_memory = matches!(&self.in_flight, InFlight::Writing(flight) if flight.names.contains(name));
        !is_in_memory && !self.omitted.include(name)
    }

    /// Goes on with blocks that it needs from files. `None`: there are no more.
    pub fn write_closed(&mut self, blocks: Option<Vec<(BlockKey, Bytes)>>) -> WriteOutcome {
        let InFlight::Writing(flight) = &mut self.in_flight else { panic!("only an emission asks for them") };
        flight.lacks_closed = blocks.is_some();
        flight.closed.add(blocks.unwrap_or_default(), flight.record.version);
        if flight.lacks_closed && !flight.closed.is_full() {
            return WriteOutcome::ReadClosed;
        }
        if let Some(write) = flight.closed.take() {
            flight.rest.push_front(write);
        }
        WriteOutcome::Write(flight.next(self.epoch, &mut self.number).expect("the record is still to come"))
    }

    /// Changes are written as soon as the sink's pace allows, without regard to the interval.
    pub fn hurry(&mut self) {
        self.pacer.hurry();
    }

    pub fn is_failing(&self) -> bool {
        self.retry.failures() > 0
    }

    pub fn pacer(&mut self) -> &mut EmissionPacer {
        &mut self.pacer
    }

    /// Changes are written now, whatever that costs.
    pub fn skip_pause(&mut self) {
        self.pacer.skip_pause();
    }
}
