//! Emits a partition's state to its sinks: takes them over, collects changed blocks, and states with each emission what is missing.
//! The part of `partition` that deals with sinks.
//!
//! Invariant: all sinks get the same blocks from one state. A state that is withheld emits no blocks.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::block::{BlockKey, Day};
use holdfast_model::doubt::{Doubt, DoubtCode, SourceSpan};
use holdfast_model::gap_note::{GapNote, GapReason};
use holdfast_model::id::BatchKind;
use holdfast_model::metric::MetricTable;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::position::{Position, Span};
use holdfast_model::quality::Unavailable;
use holdfast_model::row_choice::{self, RowChoices};
use holdfast_model::suspicion::{SuspicionCause, SuspicionGap};
use holdfast_model::topic_gap::TopicGap;
use holdfast_model::unreadable::UnreadablePart;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::cold::{self, BlockPlace};
use holdfast_tiers::{SINKS, SinkHead, SinkName, TierError};

use super::events::Effect;
use super::file_tasks::{FileTask, StatesFor};
use super::phase::PartitionPhase;
use super::{KvRead, Partition};
use crate::closed_days::state_runs::ReadStates;
use crate::emission::{EmissionInput, OwnerState, QualityStatement, SinkWriter, WriteOutcome};
use crate::fold::Fold;
use crate::fold::states::BlockStates;
use crate::state::gap_ledger::Gap;
use crate::state::undo_log::UndoLogs;

const HOUR_MS: i64 = 3_600_000;
/// So long emissions wait for the rest of a transaction.
const COMMIT_WAIT_MS: i64 = 2_000;
/// So long hot waits to see whether a load of history has begun, unless a caller waits for it.
const LOAD_WAIT_MS: i64 = 500;

impl Partition {
    pub(super) fn on_sink_head(&mut self, now_ms: i64, name: SinkName, result: Result<SinkHead, TierError>) {
        self.collect();
        let blocks = self.state.whole_blocks();
        let owner = OwnerState { state: &self.state, blocks, is_withheld: self.loss.is_some() };
        let sink = &mut self.sinks[name as usize];
        sink.on_sink_head(now_ms, result, owner);
        // A takeover sets a pause, and counting may wait for the emission that has failed.
        // Until cold has all blocks again, queries over closed days get nothing newer than its record.
        if self.closing.waits_for(name) || sink.lacks_any() && !self.state.closed.is_empty() {
            sink.skip_pause();
        }
        if let Some(found) = sink.fenced_by() {
            self.phase.fence(found.to_string());
        }
    }

    pub(super) fn has_inherited_sink(&self) -> bool {
        self.sinks.iter().any(SinkWriter::is_inherited)
    }

    pub(super) fn on_written(
        &mut self,
        now_ms: i64,
        name: SinkName,
        result: Result<(), TierError>,
        effects: &mut Vec<Effect>,
    ) {
        let outcome = self.sinks[name as usize].on_written(now_ms, result, &self.settings, self.share);
        self.go_on_writing(now_ms, name, outcome, effects);
    }

    pub(super) fn go_on_writing(
        &mut self,
        now_ms: i64,
        name: SinkName,
        outcome: WriteOutcome,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(outcome, WriteOutcome::Done { .. }) {
            self.closing.on_emitted(name);
            if name == SinkName::Cold {
                self.history.on_cold_written();
                self.state.staged.on_written();
            }
        }
        match outcome {
            WriteOutcome::Write(write) => effects.push(Effect::Write(name, write)),
            WriteOutcome::ReadClosed => self.read_closed(now_ms, name, effects),
            WriteOutcome::Done { waiting_ms } if name == SinkName::Hot && !waiting_ms.is_empty() => {
                effects.push(Effect::Visible { at_ms: waiting_ms });
            }
            WriteOutcome::Done { .. } | WriteOutcome::Failed => {}
        }
        if let Some(found) = self.sinks[name as usize].fenced_by() {
            self.phase.fence(found.to_string());
        }
    }

    /// Is it clear that this owner goes on with its state? A stalled one does in any case. One whose state is withheld emits the reason,
    /// but not during a read of kv: a write in flight would keep it from starting again from kv's snapshot.
    pub(super) fn may_emit(&self) -> bool {
        let emits_reason = self.withheld_reason().is_some() && matches!(self.kv_read, KvRead::None);
        let is_settled = !self.is_comparing() || emits_reason;
        self.phase.emits() && (is_settled || matches!(self.phase, PartitionPhase::Stalled { .. }))
    }

    /// Before each emission.
    pub(super) fn watch_commits(&mut self, now_ms: i64) {
        // Until all of a deleted key's blocks are gone, the state is of no commit.
        if !self.deleted_keys.is_empty() && self.removed_keys().len() < self.deleted_keys.len() {
            self.state.undo = UndoLogs::default();
            self.state.views.forget_steps();
        }
        let since_ms = self.uncommitted_since_ms.unwrap_or(now_ms).min(now_ms);
        self.uncommitted_since_ms = self.state.undo.has_open_transaction().then_some(since_ms);
    }

    /// No emission begins before this time, Unix milliseconds.
    pub(super) fn emissions_held_until_ms(&self) -> i64 {
        let retractions_ms = self.state.retractions.held_until_ms().filter(|_| self.phase.counts());
        self.commit_awaited_until_ms().max(retractions_ms.unwrap_or(i64::MIN))
    }

    fn commit_awaited_until_ms(&self) -> i64 {
        // While days are being closed, counting waits for emissions.
        let can_come = self.phase == PartitionPhase::Counting && !self.closing.holds_counting;
        self.uncommitted_since_ms.filter(|_| can_come).map_or(i64::MIN, |since_ms| since_ms + COMMIT_WAIT_MS)
    }

    /// Begins emissions that are due; gives their sinks.
    pub(super) fn emit(&mut self, now_ms: i64, effects: &mut Vec<Effect>) -> Vec<SinkName> {
        if !self.may_emit() {
            return Vec::new();
        }
        let today = self.confirmed_today(now_ms);
        self.uncollected |= self.state.fold.remove(today, &self.deleted_keys);
        let is_stopping = self.phase == PartitionPhase::Stopping;
        // Nobody waits for cold: the next owner goes on from the checkpoint.
        let names = SINKS.into_iter().filter(|name| !is_stopping || *name != SinkName::Cold);
        for name in names.clone() {
            let sink = &mut self.sinks[name as usize];
            if self.loss.is_none() {
                sink.recheck_deficit();
            }
            if !is_stopping && sink.should_read_head(now_ms) {
                sink.reading_head();
                effects.push(Effect::ReadSinkHead(name));
            }
        }
        self.pace_load(now_ms);
        if self.sinks[SinkName::Cold as usize].is_idle() && self.awaited_copies().next().is_some() {
            self.sinks[SinkName::Cold as usize].skip_pause();
        }
        let can_write = names.clone().any(|name| self.sinks[name as usize].can_write(now_ms, is_stopping));
        if !can_write || now_ms < self.emissions_held_until_ms() {
            return Vec::new();
        }
        self.omit_history(now_ms, today);
        self.collect();
        if self.state.closed.hold_emission(now_ms) {
            return Vec::new();
        }
        let (stated, mut due) = (self.quality_statement(), Vec::new());
        for name in names {
            let mut quality = stated.clone();
            if name == SinkName::Cold {
                quality.staged_copies =
                    self.copied_tables().map(|table| self.metric_gaps().staged_copy(table)).collect();
            }
            let sink = &mut self.sinks[name as usize];
            if name == SinkName::Hot && self.history.may_begin_load(now_ms) {
                sink.pacer().delay(now_ms + LOAD_WAIT_MS);
            }
            if !sink.can_write(now_ms, is_stopping) {
                continue;
            }
            quality.omitted.extend(sink.omitted().entries(&self.catalog));
            if sink.should_write(now_ms, &quality, is_stopping) {
                sink.drop_omitted(|name| self.state.fold.has(name));
                due.push((name, quality));
            }
        }
        self.begin_emissions(now_ms, &due, effects);
        due.into_iter().map(|(name, _)| name).collect()
    }

    fn begin_emissions(&mut self, now_ms: i64, due: &[(SinkName, QualityStatement)], effects: &mut Vec<Effect>) {
        let single = self.encode(due.iter().map(|(name, _)| *name).filter(|name| *name != SinkName::Cold));
        for (name, quality) in due {
            let are_joined = *name == SinkName::Cold;
            let joined = if are_joined { self.begin_cold_emission(quality) } else { None };
            let sink = &mut self.sinks[*name as usize];
            // All blocks of an emission are of one moment.
            let closed = sink.lacks_any().then(|| self.state.closed.reader_without(sink.omitted()));
            let input = EmissionInput {
                applied: &self.state.applied,
                quality,
                blocks_version: self.blocks_version,
                blocks: joined.as_ref().or(single.as_ref()),
                has_closed: closed.as_ref().is_some_and(|reader| !reader.0.is_empty()),
                are_joined,
            };
            effects.push(Effect::Write(*name, sink.begin(now_ms, input, &self.settings)));
            self.closed_readers[*name as usize] = closed.filter(|_| sink.lacks_closed());
        }
    }

    /// Gives the blocks that cold needs, as it takes them. `None`: the state is withheld.
    fn begin_cold_emission(&mut self, quality: &QualityStatement) -> Option<HashMap<BlockKey, Option<Bytes>>> {
        self.closing.on_cold_begun();
        self.history.on_cold_begun(Some(&self.state.applied).filter(|_| !self.state.closed.has_waiting(1)));
        let cold = &mut self.sinks[SinkName::Cold as usize];
        if cold.has_skipped() {
            cold.write_skipped(self.state.whole_blocks());
        }
        let copies = self.state.staged.encode(&quality.staged_copies, &mut self.state.fold, cold.lacks_any());
        copies.replaced.into_iter().for_each(|table| cold.replace_table(table));
        let dirty = self.sinks[SinkName::Cold as usize].dirty();
        let is_withheld = self.withheld_reason().is_some();
        (!is_withheld).then(|| self.state.fold.encode_joined(dirty).into_iter().chain(copies.blocks).collect())
    }

    /// Cold gets the rest of a load when that pauses. It gets its first record before another sink sends readers there.
    fn pace_load(&mut self, now_ms: i64) {
        let [hot, cache, cold] = &mut self.sinks;
        cold.pacer().set_deadline(self.history.load_ends_ms());
        let is_first = cold.lacks(None).is_none() && self.state.closed.is_empty() && self.loss.is_none();
        // A cold tier that fails holds nothing up.
        if is_first && self.history.is_loading(now_ms) && cold.is_owned() && !cold.is_failing() {
            cold.skip_pause();
            [hot, cache]
                .into_iter()
                .for_each(|sink| sink.pacer().postpone(now_ms + self.settings.emit_interval.as_i64()));
        }
    }

    /// Decides which days hot and the cache do not get.
    fn omit_history(&mut self, now_ms: i64, today: Option<Day>) {
        // A store that is a task begins empty, often before the clock is confirmed. Omitted days are only read from elsewhere.
        let local_day = || self.catalog.calendar().day_of(now_ms * 1_000);
        let today = today.or_else(|| self.settings.is_kv_volatile.then(local_day));
        let kept = Some(self.settings.sink_keep_days).filter(|days| *days > 0 && self.has_cold);
        self.history.set_first_kept(&self.catalog, kept.and_then(|days| Some(today?.saturating_sub_unsigned(days))));
        for (name, capacity) in [(SinkName::Hot, None), (SinkName::Cache, self.cache_capacity)] {
            let sink = &self.sinks[name as usize];
            let is_loading = self.history.load_ends_ms().is_some() && self.history.is_loading(now_ms);
            if !sink.is_owned() || sink.lacks_closed() || !(sink.lacks_any() || is_loading) {
                continue;
            }
            let mut days: OmittedDays = match capacity {
                _ if !sink.lacks_any() => sink.omitted().clone(),
                // Each restart empties the embedded cache. It must not cost a read of all the years, which would only evict each other.
                Some(bytes) => self.state.closed.days_if_above(bytes),
                // Likewise each new store. It would drop those days again.
                None if self.settings.is_kv_volatile => {
                    sink.omitted().union(&self.state.closed.days_if_above(0)).intersection(self.history.days())
                }
                None => sink.omitted().intersection(self.history.days()),
            };
            if is_loading {
                days = days.union(self.history.days());
            }
            if days.union(sink.omitted()) != days {
                self.collect();
                self.sinks[name as usize].mark_dirty(self.state.whole_blocks());
            }
            self.sinks[name as usize].omit(days);
        }
    }

    /// Marks blocks that changed since the last call as dirty in all sinks.
    pub(super) fn collect(&mut self) {
        if self.uncollected || self.state.is_rewritten {
            self.joined_changes.clear();
        }
        if std::mem::take(&mut self.uncollected) {
            self.blocks_version += 1;
            let are_ours = self.sinks.iter().all(SinkWriter::has_written);
            let (changed, withheld) = self.state.settle(&self.catalog, are_ours, self.settings.patch_rows);
            self.sinks.iter_mut().for_each(|sink| sink.on_settled(&changed, &withheld));
            self.history.on_settled(&changed);
            self.history
                .on_changed(changed.iter().map(|block| &block.name), self.sinks[SinkName::Hot as usize].omitted());
            self.state.journal.note_blocks(changed.iter().chain(&withheld).map(|block| &block.name));
            self.review_extremes();
            self.state.journal.close_state((self.epoch, self.blocks_version));
        }
        if std::mem::take(&mut self.state.is_rewritten) {
            self.note_unknown_change();
            let blocks = self.state.whole_blocks();
            self.sinks.iter_mut().for_each(|sink| sink.write_all(blocks.iter().cloned()));
        }
    }

    /// Makes subscriptions read everything again, by a state that the journal lacks.
    pub(super) fn note_unknown_change(&mut self) {
        self.blocks_version += u64::from(self.state.journal.is_kept());
    }

    /// The blocks that these sinks need whole, each encoded once. `None`: the state is withheld.
    fn encode(&mut self, names: impl Iterator<Item = SinkName>) -> Option<HashMap<BlockKey, Option<Bytes>>> {
        if self.withheld_reason().is_some() {
            return None;
        }
        let dirty: BTreeSet<_> = names.flat_map(|name| self.sinks[name as usize].needs_whole()).cloned().collect();
        let encoded = self.state.fold.encode(&dirty);
        Some(dirty.into_iter().zip(encoded).collect())
    }

    pub(super) fn quality_statement(&self) -> QualityStatement {
        let mut gaps = self.state.ledger.gaps(&self.state.applied);
        let is_of_dropped = |note: &GapNote| self.is_dropped(&note.table, note.reason.unreadable_part());
        gaps.retain(|gap| !gap.note.as_ref().is_some_and(is_of_dropped));
        let more = gaps.len().saturating_sub(self.settings.missing_most);
        gaps.truncate(self.settings.missing_most);
        let deficits = self.deficit_spans();
        let unavailable =
            |reason: &String| Unavailable { what: format!("partition {}", self.id), reason: reason.clone() };
        let (as_of_ms, unread) = self.watermarks.stated(&self.catalog);
        let of_rows = gaps.into_iter().map(|gap| self.missing(gap)).chain(self.state.key_index.missing());
        QualityStatement {
            as_of_ms,
            missing: of_rows
                .chain(self.state.retractions.missing(self.catalog.calendar()))
                .chain(self.state.skipped.doubts())
                .flat_map(|gap| self.with_gaps_of_items(gap))
                .chain(unread)
                .chain(self.metric_gaps().view_gaps())
                .chain(self.lost_pushes())
                .chain(self.removed_days())
                .chain(self.metric_gaps().missing_history())
                .chain(self.state.closed.missing(&self.catalog))
                .chain(self.half_deleted_keys())
                .collect(),
            missing_more: more as u64 + self.state.uncertain_requests + deficits,
            restored_ms: self.restored.map(|restored| restored.at_ms),
            unavailable: self.withheld_reason().into_iter().map(unavailable).collect(),
            omitted: Vec::new(),
            zone_rules: self.catalog.calendar().mark().map(|mark| mark.digest),
            row_choices: match self.state.cluster_version.has_sections() {
                true => row_choice::of_tables(self.catalog.tables()),
                false => RowChoices::new(),
            },
            deleted_keys: match self.state.cluster_version.has_sections() {
                true => self.state.fold.removals.keys().len() as u32,
                false => 0,
            },
            commits: self.state.undo.shown().collect(),
            views: self.state.views.progress(&self.catalog),
            staged_copies: Vec::new(),
            cluster_version: self.state.cluster_version,
        }
    }

    /// Values of a dropped column are not captured, so no repair ends their gap. Nothing can use them.
    pub(super) fn is_dropped(&self, table: &str, part: Option<UnreadablePart>) -> bool {
        let column = part.and_then(UnreadablePart::column).zip(self.catalog.table(table));
        column.is_some_and(|(column, table)| table.columns.get(usize::from(column)).is_some_and(|it| it.dropped))
    }

    fn with_gaps_of_items(&self, gap: Doubt) -> Vec<Doubt> {
        let Some(table) = self.catalog.table(&gap.table) else { return vec![gap] };
        let mut gaps: Vec<_> = table.nested.iter().map(|nested| nested.gap(table, &gap)).collect();
        gaps.insert(0, gap);
        gaps
    }

    /// Nobody knows the tables or the times of lost rows: any that could be pushed may lack some.
    fn lost_pushes(&self) -> Vec<Doubt> {
        let is_restored_with_gap = self.restored.is_some_and(|restored| restored.is_gap);
        if !is_restored_with_gap && !self.state.marks.is_overdue(self.watermarks.pushed_until_ms()) {
            return Vec::new();
        }
        let pushed = self.catalog.tables().iter().filter(|table| self.catalog.takes_pushed_rows(&table.name));
        pushed.map(|table| Doubt::new(DoubtCode::PushedRowsLost, &table.name)).collect()
    }

    fn removed_days(&self) -> impl Iterator<Item = Doubt> {
        let tables = self.catalog.metric_tables().iter();
        tables.filter_map(|table| self.state.fold.removals.missing(table, self.catalog.calendar()))
    }

    fn missing(&self, gap: Gap) -> Doubt {
        let Gap { source, span, note } = gap;
        let doubt = match note {
            Some(GapNote { table, hours, changes, reason, .. }) => {
                let code = match reason {
                    GapReason::LostByKv => DoubtCode::TrimmedByKv,
                    GapReason::Rejected => DoubtCode::RejectedRows,
                    GapReason::Unreadable(_) => DoubtCode::InvalidValues,
                    GapReason::Emptied => DoubtCode::TiersEmptied,
                    GapReason::Shed(_) => DoubtCode::Shed,
                };
                let hours_ms = hours.map(|(first, last)| (i64::from(first) * HOUR_MS, (i64::from(last) + 1) * HOUR_MS));
                let column = reason.unreadable_part().and_then(UnreadablePart::column);
                Doubt { column, ..Doubt::new(code, &table).during(hours_ms).lacking(changes) }
            }
            None => {
                let code = match source.kind() {
                    BatchKind::MqOffsets => DoubtCode::LostByMq,
                    BatchKind::LossMarker { .. } => DoubtCode::LostByKv,
                    // The first position of a reading is published last.
                    BatchKind::Captured { .. } if span == Span::new(Position::ZERO, Position(1)) => {
                        DoubtCode::TableBeingRead
                    }
                    BatchKind::Retraction { .. } => DoubtCode::RowsDiffer,
                    BatchKind::Captured { .. }
                    | BatchKind::Pushed { .. }
                    | BatchKind::Request
                    | BatchKind::GapNote { .. }
                    | BatchKind::View => DoubtCode::NotReceived,
                };
                let table = self.state.tables.get(&source).map_or("", |table| table);
                match SuspicionCause::of(&source) {
                    Some(cause) => Doubt::new(cause.code(), table).during(SuspicionGap::ending_at(span.to).hours_ms()),
                    None => Doubt::new(TopicGap::of(&source, span).map_or(code, TopicGap::code), table),
                }
            }
        };
        Doubt { positions: Some(SourceSpan { source, span }), ..doubt }
    }

    // --- copies of staged tables ---

    fn copied_tables(&self) -> impl Iterator<Item = &Arc<MetricTable>> {
        // Only a section of the record can name a copy.
        let can_copy = self.has_cold && self.state.cluster_version.has_sections();
        self.metric_gaps().ready_tables().filter(move |_| can_copy && self.withheld_reason().is_none())
    }

    /// Those whose copies cold is about to get. A change does not wait for a cold tier that fails, nor for a first watermark.
    pub(super) fn awaited_copies(&self) -> impl Iterator<Item = &Arc<MetricTable>> {
        let cold = &self.sinks[SinkName::Cold as usize];
        self.copied_tables().filter(|table| {
            let is_written = cold.written().is_some_and(|record| record.staged_copy(table.id).is_some());
            !is_written && !cold.is_failing() && self.watermarks.stated(&self.catalog).0 > 0
        })
    }

    // --- blocks of closed days ---

    pub fn is_rewriting_cold(&self) -> bool {
        !self.phase.is_over() && self.sinks[SinkName::Cold as usize].lacks_closed()
    }

    /// Reads the next blocks for a sink that gets all.
    pub(super) fn read_closed(&mut self, now_ms: i64, name: SinkName, effects: &mut Vec<Effect>) {
        match self.closed_readers[name as usize].take() {
            Some(reader) if self.phase != PartitionPhase::Stopping => {
                effects.push(Effect::File(FileTask::ReadStates(StatesFor::Sink(name), reader)));
            }
            _ => {
                self.give_up_emission(now_ms, name, TierError::Unavailable { tier: "slave", reason: "it stops".into() })
            }
        }
    }

    fn give_up_emission(&mut self, now_ms: i64, name: SinkName, error: TierError) {
        self.sinks[name as usize].on_written(now_ms, Err(error), &self.settings, self.share);
    }

    pub(super) fn on_states_read(
        &mut self,
        now_ms: i64,
        reason: StatesFor,
        result: Result<ReadStates, FileError>,
        effects: &mut Vec<Effect>,
    ) {
        match (reason, result) {
            (StatesFor::Sink(name), Ok(ReadStates { reader, next })) => {
                self.closed_readers[name as usize] = Some(reader);
                let blocks = next.map(|states| self.encode_closed(name, &states));
                let outcome = self.sinks[name as usize].write_closed(blocks);
                self.go_on_writing(now_ms, name, outcome, effects);
            }
            (StatesFor::Sink(name), Err(error)) => self.give_up_emission(now_ms, name, as_tier_error(error)),
            (StatesFor::Removal, Ok(ReadStates { reader, next: Some(states) })) => {
                self.remove_from_sinks(&states);
                effects.push(Effect::File(FileTask::ReadStates(StatesFor::Removal, reader)));
            }
            (StatesFor::Removal, Ok(ReadStates { next: None, .. })) => self.removed_closed(),
            (StatesFor::Removal, Err(_)) => self.removal.failed(now_ms, self.settings.retry),
        }
    }

    /// The blocks that this sink needs, as it takes them.
    fn encode_closed(&self, sink: SinkName, states: &BlockStates) -> Vec<(BlockKey, Bytes)> {
        let mut fold = Fold::new(&self.catalog);
        fold.add_states(states);
        let name = |(day, key): &BlockPlace| BlockKey { table: states.table, day: *day, key: key.clone() };
        let is_needed = |name: &BlockKey| {
            self.sinks[sink as usize].needs_from_file(name)
                && !self.state.fold.removals.includes(name.table, name.day, &name.key)
        };
        let names: Vec<BlockKey> = states.blocks.iter().map(|(place, _)| name(place)).filter(is_needed).collect();
        let encoded = match sink {
            SinkName::Cold => fold.encode_joined(&names),
            SinkName::Hot | SinkName::Cache => names.iter().cloned().zip(fold.encode(&names)).collect(),
        };
        encoded.into_iter().filter_map(|(name, rows)| Some((name, rows?))).collect()
    }
}

fn as_tier_error(error: FileError) -> TierError {
    match error {
        FileError::Tier(error) => error,
        unreadable => TierError::Unavailable { tier: cold::TIER, reason: unreadable.to_string() },
    }
}
