//! Answers queries from the owner's own state, where no sink has the blocks. The part of `partition` that deals with queries.
//!
//! Invariant: an answer is one moment of the state, with the record that an emission of that moment would have. An owner that has not
//! caught up, or whose state is withheld, gives none (design I1).

use std::sync::Arc;

use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::commit::Commit;
use holdfast_model::doubt::Doubt;
use holdfast_model::id::Tip;
use holdfast_model::quality::{EMISSION_BITS, Record};
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId};
use holdfast_model::token::RowPlace;
use holdfast_model::units::ByteSize;
use holdfast_tiers::cold::{ChangesSinceCold, NewerBlocks};
use holdfast_tiers::owner_moment::{MomentBlocks, MomentQuery, OwnerMoment};
use holdfast_tiers::{STATE, SinkName, SinkQuery, SinkRead, TierError};

use super::Partition;
use super::phase::PartitionPhase;
use super::rolled_back::{RolledBack, date_back};
use crate::history_load::MANY_BLOCKS;

/// The size of an answer is checked after so many blocks.
const BLOCKS_AT_ONCE: usize = 64;

/// More blocks that cold lacks are joined. Those of a single key must not push the kept ones out.
const APART_BLOCKS: usize = if cfg!(test) { 0 } else { 64 };

/// So few rows of a moment come from memory sooner than from cold.
const FEW_ROWS: usize = if cfg!(test) { 4 } else { 2_048 };
/// Of all reads of a moment, since counting waits for it. The sinks serve larger ones, and get only patches for them.
const MOMENT_ROWS: usize = if cfg!(test) { 64 } else { 1 << 17 };

/// The blocks that the owner gives for one read of a moment.
struct ChosenBlocks {
    names: Vec<BlockKey>,
    /// The record of cold that has all others. `None`: there are no others.
    beside: Option<Tip>,
}

fn unavailable(reason: impl Into<String>) -> TierError {
    TierError::Unavailable { tier: STATE, reason: reason.into() }
}

fn too_large(most: ByteSize) -> TierError {
    let way_out = "query fewer partition keys or days, or raise [slave] state_bytes";
    unavailable(format!("an owner gives no more than {most} at once: {way_out}"))
}

/// In order, each once.
fn with_rolled_back(mut names: Vec<BlockKey>, earlier: Option<&RolledBack>) -> Vec<BlockKey> {
    names.extend(earlier.iter().flat_map(|earlier| &earlier.names).cloned());
    names.sort();
    names.dedup();
    names
}

impl Partition {
    /// `after`: a change that the answer must have.
    pub fn read_state(&mut self, query: &SinkQuery, after: Option<&RowPlace>) -> Result<SinkRead, TierError> {
        self.read_state_at(query, after, None)
    }

    /// The same at a commit, if that is possible.
    pub fn read_state_at(
        &mut self,
        query: &SinkQuery,
        after: Option<&RowPlace>,
        commit: Option<Commit>,
    ) -> Result<SinkRead, TierError> {
        self.prepare_answer(after)?;
        if let Some(change) = after {
            let [hot, cache, cold] = &mut self.sinks;
            cache.set_awaited();
            hot.set_awaited();
            self.closing.on_awaited();
            let closed = &self.state.closed;
            let are_many_late =
                !hot.omitted().is_empty() && closed.has_waiting(MANY_BLOCKS) && !closed.are_reads_failing();
            if cold.is_owned() && !cold.is_failing() && (are_many_late || self.history.cold_lacks(change)) {
                if self.history.load_ends_ms().is_some() && !are_many_late {
                    cold.skip_pause();
                }
                return Err(unavailable("the partition's owner writes a load of history to cold"));
            }
        }
        if *query == SinkQuery::record_only(query.table) {
            // All tables share the record, also those of rows.
            return self.answer(&[], None);
        }
        // While a changed metric changes over, owners that have it staged answer. Their records say nothing of what it lacks.
        let staged = self.catalog.staged_tables().iter().find(|it| it.id == query.table);
        let is_ready =
            staged.is_some_and(|table| self.metric_gaps().missing_history_of(table).iter().all(Doubt::is_expired));
        if !is_ready && !self.catalog.is_in_force(query.table) {
            return Err(unavailable("the partition's owner does not have this metric yet"));
        }
        if self.state.closed.has_days(query.table, &query.days) {
            return Err(unavailable("the partition's owner does not have all of these days in memory"));
        }
        let earlier = commit.and_then(|commit| RolledBack::new(&self.state, &self.catalog, query, commit));
        self.answer(&with_rolled_back(self.state.fold.find(query), earlier.as_ref()), earlier)
    }

    /// Only the blocks that cold does not have in their present form. An error if it may lack others, too.
    pub fn changes_since_cold(&mut self, query: &SinkQuery) -> Result<ChangesSinceCold, TierError> {
        self.changes_since_cold_at(query, None)
    }

    /// The same at a commit, if that is possible. Cold may have later forms of blocks, so those are given, too.
    pub fn changes_since_cold_at(
        &mut self,
        query: &SinkQuery,
        commit: Option<Commit>,
    ) -> Result<ChangesSinceCold, TierError> {
        self.prepare_answer(None)?;
        self.check_late_changes(query)?;
        let (than, names) = self.lacked_by_cold(query)?;
        let earlier = commit.and_then(|commit| RolledBack::new(&self.state, &self.catalog, query, commit));
        let names = with_rolled_back(names, earlier.as_ref());
        let is_joined = earlier.is_none() && names.len() > APART_BLOCKS;
        let state = if is_joined { self.joined_answer(&names)? } else { self.answer(&names, earlier)? };
        let places = names.into_iter().map(|name| (name.day, name.key)).collect();
        Ok(ChangesSinceCold { state, newer: NewerBlocks { than, places } })
    }

    /// Fails while one of them waits for its earlier state, which mostly takes a moment.
    fn check_late_changes(&self, query: &SinkQuery) -> Result<(), TierError> {
        let closed = &self.state.closed;
        let has_late = closed.late().iter().any(|name| name.table == query.table && query.days.contains(&name.day));
        if has_late && closed.missing(&self.catalog).iter().any(|doubt| doubt.concerns(query.keys.as_deref())) {
            return Err(TierError::busy_owner());
        }
        Ok(())
    }

    /// Cold's record, and those of the query's blocks that have changed since, in order.
    fn lacked_by_cold(&self, query: &SinkQuery) -> Result<(Tip, Vec<BlockKey>), TierError> {
        let lacks = self.sinks[SinkName::Cold as usize].lacks(Some(query));
        let (than, names) =
            lacks.ok_or_else(|| unavailable("the partition's owner has not written all results to cold yet"))?;
        let is_asked = |name: &&BlockKey| {
            let has_key = || query.keys.as_ref().is_none_or(|keys| keys.contains(&name.key));
            name.table == query.table && query.days.contains(&name.day) && has_key()
        };
        Ok((than, with_rolled_back(names.filter(is_asked).cloned().collect(), None)))
    }

    /// All that a document reads, in one step, so that its figures agree with each other. It gives all or nothing.
    pub fn moment(&mut self, query: &MomentQuery) -> Result<OwnerMoment, TierError> {
        self.prepare_answer(None)?;
        if !query.accepts_waiting {
            query.blocks.iter().try_for_each(|query| self.check_late_changes(query))?;
        }
        let chosen = query.blocks.iter().map(|query| self.choose_blocks(query)).collect::<Result<Vec<_>, _>>()?;
        if chosen.iter().map(|it| self.rows_in(&it.names)).sum::<usize>() > MOMENT_ROWS {
            return Err(unavailable("the partition's owner has too many rows to give them at once"));
        }
        let empty = self.answer(&[], None)?;
        let mut bytes = 0;
        let mut moment = OwnerMoment::default();
        for ChosenBlocks { names, beside } in chosen {
            let encoded = self.state.fold.encode_joined(&names).into_iter();
            let stored =
                |(name, rows): (_, Option<_>)| Some((name, StoredBlock { version: Tip::default(), rows: rows? }));
            let state = SinkRead { blocks: encoded.filter_map(stored).collect(), ..empty.clone() };
            bytes += state.blocks.iter().map(|(_, block)| block.rows.len()).sum::<usize>();
            if bytes > self.settings.state_bytes.bytes() {
                return Err(too_large(self.settings.state_bytes));
            }
            moment.blocks.push(match beside {
                None => MomentBlocks::All(state),
                Some(than) => {
                    let places = names.into_iter().map(|name| (name.day, name.key)).collect();
                    MomentBlocks::SinceCold(ChangesSinceCold { state, newer: NewerBlocks { than, places } })
                }
            });
        }
        moment.archives = query.tables.iter().map(|table| self.archived_rows(table)).collect::<Result<_, _>>()?;
        Ok(moment)
    }

    fn choose_blocks(&self, query: &SinkQuery) -> Result<ChosenBlocks, TierError> {
        let is_in_memory =
            self.catalog.is_in_force(query.table) && !self.state.closed.has_days(query.table, &query.days);
        let all = is_in_memory.then(|| self.state.fold.find(query));
        let since_cold = || self.lacked_by_cold(query).map(|(than, names)| ChosenBlocks { names, beside: Some(than) });
        match all {
            None => since_cold(),
            Some(names) if self.rows_in(&names) <= FEW_ROWS => Ok(ChosenBlocks { names, beside: None }),
            Some(names) => Ok(since_cold().unwrap_or(ChosenBlocks { names, beside: None })),
        }
    }

    fn rows_in(&self, names: &[BlockKey]) -> usize {
        names.iter().map(|name| self.state.fold.rows_in(name)).sum()
    }

    /// For the batches that end at these places. An error until all are counted.
    pub fn receipts(&self, last_rows: &[RowPlace]) -> Result<Vec<Receipt>, TierError> {
        if !last_rows.iter().all(|last| last.is_counted(&self.state.applied)) {
            return Err(unavailable("the partition's owner has not counted the rows yet"));
        }
        Ok(last_rows.iter().map(|last| self.state.receipts.of(last)).collect())
    }

    /// Which partition keys have changed after the state `known`.
    pub fn changed_keys(&mut self, known: Option<OwnerStateId>) -> Result<OwnerChanges, TierError> {
        let record = self.read_record()?.into();
        let archive_gaps =
            self.catalog.tables().iter().flat_map(|table| self.metric_gaps().archive_gaps(&table.name)).collect();
        let changes = self.state.journal.since(known, (self.epoch, self.blocks_version));
        Ok(OwnerChanges { record, archive_gaps, changes })
    }

    /// The record of this moment, as an answer would have it.
    pub(super) fn read_record(&mut self) -> Result<Record, TierError> {
        self.prepare_answer(None)?;
        let read = self.answer(&[], None)?;
        Ok(Arc::unwrap_or_clone(read.record.expect("an answer has a record")))
    }

    /// Fails if the state cannot answer now.
    pub(super) fn prepare_answer(&mut self, after: Option<&RowPlace>) -> Result<(), TierError> {
        match &self.phase {
            _ if self.may_emit() => {}
            phase if phase.emits() => return Err(unavailable("the partition's owner compares its state with kv")),
            PartitionPhase::Loading(_) | PartitionPhase::CatchingUp { .. } => {
                return Err(unavailable("the partition's owner has not caught up yet"));
            }
            _ => return Err(unavailable("the partition has another owner by now")),
        }
        if let Some(reason) = self.withheld_reason() {
            return Err(unavailable(reason.as_str()));
        }
        if self.sinks.iter().any(|sink| sink.deficit().is_some()) {
            return Err(unavailable("more was published than the partition's owner has counted"));
        }
        if after.is_some_and(|place| !place.is_counted(&self.state.applied)) {
            return Err(unavailable("the partition's owner has not counted the rows yet"));
        }
        self.collect();
        Ok(())
    }

    /// As `answer`, with the rows of many blocks together.
    fn joined_answer(&mut self, names: &[BlockKey]) -> Result<SinkRead, TierError> {
        let (empty, most) = (self.answer(&[], None)?, self.settings.state_bytes);
        let joined =
            self.joined_changes.encode(names, &mut self.state.fold, most.bytes()).ok_or_else(|| too_large(most))?;
        let blocks = joined.into_iter().map(|(name, rows)| (name, StoredBlock { version: Tip::default(), rows }));
        Ok(SinkRead { blocks: blocks.collect(), ..empty })
    }

    /// These blocks, with the record of this moment or of the earlier one. `names` are in order.
    fn answer(&mut self, names: &[BlockKey], mut earlier: Option<RolledBack>) -> Result<SinkRead, TierError> {
        let quality = self.quality_statement();
        if quality.as_of_ms == 0 {
            return Err(unavailable("the partition's owner has no watermark from some source yet"));
        }
        let (mut blocks, mut bytes, most) = (Vec::new(), 0, self.settings.state_bytes);
        for names in names.chunks(BLOCKS_AT_ONCE) {
            let encoded = match &mut earlier {
                Some(earlier) => earlier.encode(names, &mut self.state.fold),
                None => self.state.fold.encode(names),
            };
            for (name, rows) in names.iter().zip(encoded) {
                let Some(rows) = rows else { continue };
                bytes += rows.len();
                // No version: caches of queries tell these blocks apart by their bytes.
                blocks.push((name.clone(), StoredBlock { version: Tip::default(), rows }));
            }
            if bytes > most.bytes() {
                return Err(too_large(most));
            }
        }
        self.state_reads += 1;
        let version = Tip::new(self.epoch, (self.blocks_version << EMISSION_BITS) + self.state_reads);
        let mut record = quality.into_record(version, Tip::default());
        if let Some(RolledBack { table, source, commit, names, .. }) = earlier {
            date_back(&mut record, &table, source, commit, names.len());
        }
        Ok(SinkRead { record: Some(record.into()), blocks, ..SinkRead::default() })
    }
}
