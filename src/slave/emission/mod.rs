//! Writes changed blocks to one sink, each write chained on the one before. Pure.
//!
//! In Kafka's words: a transactional producer, fenced by its epoch. A record closes each emission, as a commit marker does.
//!
//! Invariant: everything that a block contains is announced in the sink before the block is written, and the record comes last. An owner
//! that does not know the sink's tip reads its head first. It writes no blocks before it has counted everything that is announced there.
//! Then it writes every block again, unless the previous owner's checkpoint shows what the sink has. An owner whose state is withheld
//! writes records alone. What the sink lacks is a set of names and bounded patches, however long it is unavailable (design I1, I5, I6).

mod closed_blocks;
pub mod cpu_contention;
pub mod events;
mod heartbeat;
pub mod in_flight_write;
pub mod pacer;
mod patch_chains;
mod skipped_blocks;
mod takeover;

use std::collections::BTreeSet;

use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::id::{Epoch, SourceId, Tip};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::{EMISSION_BITS, Record};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Retry;
use holdfast_tiers::{SinkQuery, SinkWrite, TierError};

use super::fold::ChangedBlock;
use super::settings::Settings;
use super::state::AggregateState;
use super::state::deficit::{Announcements, Deficit};
use cpu_contention::CpuShare;
pub use events::{
    EmissionInput, EmissionReport, OwnerState, PendingWork, QualityStatement, SinkCheckpoint, WriteOutcome,
};
use heartbeat::Heartbeat;
use in_flight_write::{ClosedBatch, InFlightWrite, cut};
use pacer::{EmissionCost, EmissionPacer};
use patch_chains::PatchChains;
use skipped_blocks::SkippedBlocks;

/// Who may write to the sink, as far as this owner knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SinkLease {
    /// The sink's tip is unknown: the owner is new, or the sink refused a write because its tip had moved.
    Unclaimed,
    /// The outcome of the last write is unknown.
    Uncertain { before: Tip, after: Tip },
    /// The sink stands at `tip`, unless another owner writes.
    Owned { tip: Tip },
    /// A newer owner has written.
    Fenced { found: Tip },
}

/// The call in flight.
#[derive(Debug)]
enum InFlight {
    Nothing,
    ReadingHead,
    Writing(Box<InFlightWrite>),
}

/// Emissions of one partition to one sink.
#[derive(Debug)]
pub struct SinkWriter {
    epoch: Epoch,
    lease: SinkLease,
    in_flight: InFlight,
    /// Blocks that the sink does not have in their present form.
    dirty: BTreeSet<BlockKey>,
    patches: PatchChains,
    /// Of these days the sink gets only removals, so that nothing of a deleted key stays.
    omitted: OmittedDays,
    /// Sources of which more was counted than announced.
    unannounced: BTreeSet<SourceId>,
    /// Requests that were announced and need not be remembered any more.
    forgotten: BTreeSet<SourceId>,
    /// When the changes were made that the sink does not show yet; a bounded sample, Unix milliseconds.
    waiting_ms: Vec<i64>,
    /// The highest number of a tip or version that this owner used, or found in its epoch. It never goes back, not even when the sink is
    /// taken over again: a block that a failed emission left must not look like one of a later emission.
    number: u64,
    /// The previous owner's checkpoint, until the sink is taken over.
    inherited: Option<SinkCheckpoint>,
    /// The first emission that wrote every block.
    base: Option<Tip>,
    /// The sink may lack any block. So it gets all, also those that are not in memory.
    lacks_any: bool,
    /// Dirty blocks that have left memory. Only an emission of all blocks brings those.
    skipped: SkippedBlocks,
    /// Metrics of which the sink may have blocks of an earlier time.
    anew: Vec<MetricTableId>,
    /// The last record written.
    written: Option<Record>,
    /// The sink's record to which `dirty` relates: the sink has every other block. `None`: it may lack more.
    shown: Option<Tip>,
    retry: Retry,
    pacer: EmissionPacer,
    /// Processor time of emissions since the last one that succeeded, microseconds.
    cost_us: i64,
    last_ms: Option<i64>,
    last_duration_ms: i64,
    heartbeat: Heartbeat,
    /// After a takeover, the first emission waits this long.
    first_after: Millis,
    /// Earlier owners have announced more here than this one has counted.
    deficit: Option<Deficit<Announcements>>,
    trouble: Option<String>,
}

/// Samples of waiting changes; more would not make the histogram better.
const MAX_WAITING: usize = 256;
/// Writes of joined blocks are so many times larger: cold stores all but the last write of an emission twice.
const JOINED_FACTOR: usize = 2;

impl SinkWriter {
    /// The first emission of a new owner waits this long. For a sink that nobody waits for: partitions take turns.
    pub fn first_after(self, first_after: Millis) -> Self {
        Self { first_after, ..self }
    }

    /// For a sink that takes patches: of blocks with so many rows.
    pub fn with_patches(self, least_rows: usize) -> Self {
        Self { patches: PatchChains::new(least_rows), ..self }
    }

    /// Writes changes about once each `interval`.
    pub fn new(epoch: Epoch, interval: Millis, settings: &Settings) -> Self {
        Self {
            epoch,
            lease: SinkLease::Unclaimed,
            in_flight: InFlight::Nothing,
            dirty: BTreeSet::new(),
            patches: PatchChains::new(usize::MAX),
            omitted: OmittedDays::default(),
            unannounced: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            waiting_ms: Vec::new(),
            number: 0,
            inherited: None,
            base: None,
            lacks_any: true,
            skipped: SkippedBlocks::default(),
            anew: Vec::new(),
            written: None,
            shown: None,
            retry: Retry::new(settings.retry),
            pacer: EmissionPacer::new(interval),
            cost_us: 0,
            last_ms: None,
            last_duration_ms: 0,
            heartbeat: Heartbeat::new(settings.heartbeat.max(interval)),
            first_after: Millis(0),
            deficit: None,
            trouble: None,
        }
    }

    /// The blocks that the sink does not have in their present form, and the record that it has. `None`: it may lack more of what
    /// `query` reads, or more of anything if none is given.
    pub fn lacks(&self, query: Option<&SinkQuery>) -> Option<(Tip, impl Iterator<Item = &BlockKey> + use<'_>)> {
        if self.has_skipped() && query.is_none_or(|query| self.skipped.may_affect(query)) {
            return None;
        }
        let under_way = match &self.in_flight {
            InFlight::Writing(flight) => Some(&flight.names),
            _ => None,
        };
        Some((self.shown?, self.dirty.iter().chain(under_way.into_iter().flatten())))
    }

    /// The sink needs these blocks whole.
    pub fn mark_dirty(&mut self, names: impl IntoIterator<Item = BlockKey>) {
        self.dirty.extend(names.into_iter().inspect(|name| self.patches.end(name)));
    }

    /// `withheld`: changes that the sink must not get yet. Later patches cannot skip them.
    pub fn on_settled(&mut self, changed: &[ChangedBlock], withheld: &[ChangedBlock]) {
        withheld.iter().for_each(|block| self.patches.end(&block.name));
        let written = changed.iter().filter(|block| !self.omitted.include(&block.name) || block.is_empty);
        for ChangedBlock { name, rows, .. } in written.clone() {
            match rows {
                Some(rows) => self.patches.extend(name, rows),
                None => self.patches.end(name),
            }
        }
        let names = written.map(|block| block.name.clone());
        // Sorting many names costs less than inserting each.
        if changed.len() > self.dirty.len() {
            self.dirty.append(&mut names.collect());
        } else {
            self.dirty.extend(names);
        }
    }

    /// The dirty blocks that have no patch.
    pub fn needs_whole(&self) -> impl Iterator<Item = &BlockKey> {
        self.dirty.iter().filter(|name| !self.patches.has_patch(name))
    }

    /// More of `source` was counted. `at_ms`: when the change was made.
    pub fn counted(&mut self, source: &SourceId, at_ms: Option<i64>) {
        if !self.unannounced.contains(source) {
            self.unannounced.insert(source.clone());
        }
        self.waiting_ms.extend(at_ms.filter(|_| self.waiting_ms.len() < MAX_WAITING));
    }

    /// A caller waits until the sink has what is counted.
    pub fn set_awaited(&mut self) {
        self.pacer.set_awaited(!self.dirty.is_empty());
    }

    /// For a while, each new watermark is written as a change is.
    pub fn quicken_heartbeat(&mut self, now_ms: i64) {
        self.heartbeat.quicken(now_ms);
    }

    /// The sink's tip and record, if it has every block, and no write is under way.
    pub fn current(&self) -> Option<(Tip, &Record)> {
        let SinkLease::Owned { tip } = self.lease else { return None };
        let has_all = self.is_idle() && self.dirty.is_empty() && !self.lacks_any && !self.has_skipped();
        Some((tip, self.written.as_ref().filter(|_| has_all)?))
    }

    /// The sink has raised its record's `as_of` without a write.
    pub fn on_renewed(&mut self, as_of_ms: i64) {
        self.written.iter_mut().for_each(|record| record.as_of_ms = as_of_ms.max(record.as_of_ms));
    }

    /// `source` need not be remembered any more.
    pub fn forget(&mut self, source: &SourceId) {
        // A source that was never announced is not named: the sink may be away for long, and the set would grow.
        if !self.unannounced.remove(source) {
            self.forgotten.insert(source.clone());
        }
    }

    pub fn fenced_by(&self) -> Option<Tip> {
        match self.lease {
            SinkLease::Fenced { found } => Some(found),
            _ => None,
        }
    }

    pub fn deficit(&self) -> Option<&Deficit<Announcements>> {
        self.deficit.as_ref()
    }

    /// What earlier owners announced here, if some of it can neither be counted nor still come. A gate had caught up with mq at
    /// `drained_ms`, and everything up to there is counted.
    pub fn lost_for_good(&mut self, drained_ms: i64, patience: Millis, state: &AggregateState) -> Option<Applied> {
        let deficit = self.deficit.as_mut()?;
        let is_final = deficit.is_final(drained_ms, patience.as_i64());
        // The changes may have arrived while the sink could not be read.
        let is_lost = is_final && !deficit.missing(state).is_empty();
        is_lost.then(|| deficit.shown().clone())
    }

    /// The state is not withheld any more. Before blocks are written, the sink's head is compared with it again.
    pub fn recheck_deficit(&mut self) {
        if self.deficit.is_some() && self.is_idle() && self.is_owned() {
            self.lease = SinkLease::Unclaimed;
        }
    }

    pub fn is_owned(&self) -> bool {
        matches!(self.lease, SinkLease::Owned { .. })
    }

    /// Has this owner finished an emission since it took the sink over?
    pub fn has_written(&self) -> bool {
        self.written.is_some()
    }

    /// The record of this owner's last finished emission.
    pub fn written(&self) -> Option<&Record> {
        self.written.as_ref()
    }

    /// The next emission drops what the sink has of this table.
    pub fn replace_table(&mut self, table: MetricTableId) {
        if !self.anew.contains(&table) {
            self.anew.push(table);
        }
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.in_flight, InFlight::Nothing)
    }

    pub fn dirty(&self) -> &BTreeSet<BlockKey> {
        &self.dirty
    }

    /// The sink works again.
    pub fn retry_now(&mut self) {
        self.retry.retry_now();
    }

    /// Ends the backoff once this owner has counted what its predecessors announced here.
    pub fn retry_if_counted(&mut self, state: &AggregateState) {
        if !self.is_owned() && self.deficit.as_ref().is_some_and(|deficit| deficit.missing(state).is_empty()) {
            self.retry_now();
        }
    }

    pub fn should_read_head(&self, now_ms: i64) -> bool {
        let is_unknown = matches!(self.lease, SinkLease::Unclaimed | SinkLease::Uncertain { .. });
        is_unknown && self.is_idle() && now_ms >= self.retry.not_before_ms()
    }

    pub fn reading_head(&mut self) {
        assert!(self.is_idle(), "one call at a time");
        self.in_flight = InFlight::ReadingHead;
    }

    /// May an emission begin now, and has it anything to write? `force`: without regard to the pace.
    pub fn should_write(&self, now_ms: i64, quality: &QualityStatement, force: bool) -> bool {
        self.can_write(now_ms, force) && self.has_news(now_ms, quality, force)
    }

    pub fn can_write(&self, now_ms: i64, force: bool) -> bool {
        self.is_owned() && self.is_idle() && (force || now_ms >= self.not_before_ms())
    }

    fn has_news(&self, now_ms: i64, quality: &QualityStatement, force: bool) -> bool {
        if quality.as_of_ms == 0 && quality.unavailable.is_empty() {
            // No watermark is known yet.
            return false;
        }
        let Some(written) = &self.written else { return true };
        if quality.differs_from(written) {
            return true;
        }
        let is_withheld = !quality.unavailable.is_empty();
        let has_aged = written.as_of_ms < quality.as_of_ms || !self.unannounced.is_empty();
        let is_heartbeat_due =
            self.last_ms.is_none_or(|last| now_ms >= self.heartbeat.due_ms(last, quality.as_of_ms - written.as_of_ms));
        (!self.dirty.is_empty() || self.has_skipped()) && !is_withheld || has_aged && (is_heartbeat_due || force)
    }

    /// Begins an emission of everything that the sink lacks; gives its first write.
    pub fn begin(&mut self, now_ms: i64, input: EmissionInput<'_>, settings: &Settings) -> SinkWrite {
        let SinkLease::Owned { tip } = self.lease else { panic!("only an owned sink is written to") };
        assert!(self.is_idle(), "one emission at a time");
        self.pacer.set_awaited(false);
        self.number = self.number.max(input.blocks_version << EMISSION_BITS);
        let names = if input.blocks.is_some() { std::mem::take(&mut self.dirty) } else { BTreeSet::new() };
        let announced = std::mem::take(&mut self.unannounced);
        let forgotten = std::mem::take(&mut self.forgotten);
        let first = SinkWrite {
            announce: input.applied.delta(&announced),
            forget: forgotten.iter().cloned().collect(),
            begins_base: input.blocks.is_some() && self.base.is_none(),
            ..SinkWrite::default()
        };
        let is_all = input.blocks.is_some() && std::mem::take(&mut self.lacks_any);
        let has_closed = is_all && input.has_closed;
        let entries = input.blocks.filter(|_| input.are_joined).map(|blocks| blocks.keys().cloned().collect());
        let entries = entries.as_ref().unwrap_or(&names);
        let most_bytes = settings.emit_bytes.bytes() * if input.are_joined { JOINED_FACTOR } else { 1 };
        let mut cut = |first| cut(first, entries, &mut self.patches, input.blocks, most_bytes);
        // What is announced goes first. Closed blocks follow, and then those in memory, with the record.
        let mut rest = if has_closed { cut(SinkWrite::default()) } else { cut(first.clone()) };
        if has_closed {
            rest.push_front(first);
        }
        // The tip of the last write: so the next owner sees that the emission is whole. It is not known yet how many writes closed blocks need.
        let writes = if has_closed { 1 } else { rest.len() as u64 };
        let version = Tip::new(self.epoch, self.number + writes);
        rest.iter_mut().for_each(|write| self.patches.stamp(write, version));
        let base = match input.blocks {
            Some(_) => *self.base.get_or_insert(version),
            // Blocks older than the base count as deleted, and this emission does not write them again.
            None => Tip::default(),
        };
        let record = input.quality.clone().into_record(version, base);
        let last = rest.back_mut().expect("there is at least one write");
        last.record = Some(record.clone());
        last.anew.clone_from(&self.anew);
        let mut flight = InFlightWrite {
            names,
            announced,
            forgotten,
            waiting_ms: std::mem::take(&mut self.waiting_ms),
            record,
            started_ms: now_ms,
            rest,
            before: tip,
            after: tip,
            is_all,
            has_closed,
            lacks_closed: has_closed,
            closed: ClosedBatch::new(if input.are_joined { most_bytes } else { 0 }),
        };
        let write = flight.next(self.epoch, &mut self.number).expect("there is at least one write");
        self.in_flight = InFlight::Writing(Box::new(flight));
        write
    }

    /// Adds processor time that making or writing an emission took, in microseconds.
    pub fn add_cost(&mut self, us: i64) {
        self.cost_us = self.cost_us.saturating_add(us.max(0));
    }

    pub fn on_written(
        &mut self,
        now_ms: i64,
        result: Result<(), TierError>,
        settings: &Settings,
        share: CpuShare,
    ) -> WriteOutcome {
        let InFlight::Writing(mut flight) = std::mem::replace(&mut self.in_flight, InFlight::Nothing) else {
            panic!("a result follows a write");
        };
        if let Err(error) = result {
            self.mark_dirty(flight.names);
            self.unannounced.append(&mut flight.announced);
            self.forgotten.append(&mut flight.forgotten);
            self.waiting_ms.splice(0..0, flight.waiting_ms);
            self.waiting_ms.truncate(MAX_WAITING);
            self.lacks_any |= flight.is_all;
            // Blocks of this version may be there.
            self.number = self.number.max(flight.record.version.number);
            self.lease = match error {
                TierError::Fenced { found, .. } => SinkLease::Fenced { found },
                TierError::Moved { .. } => SinkLease::Unclaimed,
                TierError::Unpatchable { .. } => SinkLease::Owned { tip: flight.before },
                _ => SinkLease::Uncertain { before: flight.before, after: flight.after },
            };
            // A refused patch is no trouble: whole blocks follow at once.
            if !self.is_owned() {
                self.failed(now_ms, &error);
            }
            return WriteOutcome::Failed;
        }
        self.lease = SinkLease::Owned { tip: flight.after };
        flight.before = flight.after;
        if flight.lacks_closed {
            self.in_flight = InFlight::Writing(flight);
            return WriteOutcome::ReadClosed;
        }
        if let Some(write) = flight.next(self.epoch, &mut self.number) {
            self.in_flight = InFlight::Writing(flight);
            return WriteOutcome::Write(write);
        }
        self.retry.succeeded();
        self.trouble = None;
        self.anew.clear();
        if flight.is_all {
            self.skipped = SkippedBlocks::default();
        }
        // The first emission writes every block, which happens once. Its cost does not slow down the next: after a move, answers have
        // waited long enough.
        let is_first = self.written.is_none();
        self.last_duration_ms = (now_ms - flight.started_ms).max(0);
        let cost = EmissionCost { duration_ms: self.last_duration_ms, cpu_us: std::mem::take(&mut self.cost_us) };
        self.pacer.emitted(flight.started_ms, if is_first { EmissionCost::default() } else { cost }, settings, share);
        self.shown = self.base.map(|_| flight.record.version);
        self.written = Some(flight.record);
        self.last_ms = Some(now_ms);
        WriteOutcome::Done { waiting_ms: flight.waiting_ms }
    }

    fn not_before_ms(&self) -> i64 {
        self.retry.not_before_ms().max(self.pacer.not_before_ms())
    }

    fn failed(&mut self, now_ms: i64, error: &TierError) {
        self.retry.failed(now_ms);
        self.trouble = Some(error.to_string());
    }

    /// When this sink needs a step if nothing else happens, Unix milliseconds.
    pub fn wake_ms(&self, pending: PendingWork) -> Option<i64> {
        if !self.is_idle() {
            return None;
        }
        match self.lease {
            SinkLease::Fenced { .. } => None,
            SinkLease::Unclaimed | SinkLease::Uncertain { .. } => Some(self.retry.not_before_ms()),
            SinkLease::Owned { .. } => {
                let not_before_ms = self.not_before_ms();
                let Some(written) = &self.written else {
                    return (pending.as_of_ms != 0 || pending.is_withheld).then_some(not_before_ms);
                };
                let has_changed = !self.dirty.is_empty() || self.has_skipped() || pending.has_new_rows;
                if has_changed && !pending.is_withheld {
                    return Some(not_before_ms);
                }
                let has_aged = written.as_of_ms < pending.as_of_ms || !self.unannounced.is_empty();
                has_aged.then_some(
                    self.heartbeat.due_ms(self.last_ms?, pending.as_of_ms - written.as_of_ms).max(not_before_ms),
                )
            }
        }
    }

    pub fn report(&self) -> EmissionReport {
        let dirty_blocks = match &self.in_flight {
            InFlight::Writing(flight) => flight.names.len() + self.dirty.difference(&flight.names).count(),
            _ => self.dirty.len(),
        };
        EmissionReport {
            as_of_ms: self.written.as_ref().map(|record| record.as_of_ms),
            dirty_blocks,
            last_emission_ms: self.last_ms,
            last_duration_ms: self.last_duration_ms,
            failures: self.retry.failures(),
            trouble: match self.lease {
                SinkLease::Fenced { found } => Some(format!("fenced: a newer owner stands at {found}")),
                _ => self.trouble.clone(),
            },
        }
    }
}

#[cfg(test)]
mod tests;
