//! The state machine that reads one partition's blocks: it asks one origin after the other until an answer suffices. Pure: each step says
//! what to do next.
//!
//! Invariant: a result comes from a single read of a single origin. If the record of that read does not cover all of
//! it, the result has a caveat (design §7).

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::id::Epoch;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::Record;
use holdfast_model::units::Millis;
use holdfast_tiers::cold::Columns;
use holdfast_tiers::{STATE, SinkQuery, SinkRead, TierError};

use super::blocks::{BlockOrigin, DecodedBlock, LocalBlocks, ReadKey, RecentRead};
use super::cold_reading::ColdAnswer;
use crate::admission::QueryRefusal;
use crate::failure_reason::FailureReason;
use crate::quality::{Caveat, ColdTrouble, PartitionEvidence, ServedBy};
use crate::settings::Settings;

/// The blocks of one partition, and what is known of their quality.
#[derive(Debug, Clone)]
pub struct PartitionRead {
    pub key: ReadKey,
    pub evidence: PartitionEvidence,
    pub blocks: ReadBlocks,
}

#[derive(Debug, Clone)]
pub enum ReadBlocks {
    /// Decoded earlier, for another query.
    Recent(Arc<RecentRead>),
    Stored {
        origin: BlockOrigin,
        read_at_ms: i64,
        blocks: Vec<(BlockKey, StoredBlock)>,
    },
    /// Rows of many blocks together, and blocks of the partition's owner that are newer.
    Cold {
        rows: Vec<RecordBatch>,
        newer: Vec<(BlockKey, StoredBlock)>,
    },
}

impl PartitionRead {
    pub fn block_count(&self) -> usize {
        match &self.blocks {
            ReadBlocks::Recent(read) => read.blocks.len(),
            // A batch has the work of many blocks.
            ReadBlocks::Cold { rows, newer } => {
                rows.iter().map(|rows| rows.num_rows() / COLD_ROWS_OF_A_BLOCK).sum::<usize>() + newer.len()
            }
            ReadBlocks::Stored { blocks, .. } => blocks.len(),
        }
    }

    /// Cold's rows come decoded.
    pub fn encoded_bytes(&self) -> usize {
        if let ReadBlocks::Cold { newer, .. } = &self.blocks { bytes_of(newer) } else { self.stored_bytes() }
    }

    pub fn stored_bytes(&self) -> usize {
        match &self.blocks {
            ReadBlocks::Recent(read) => read.stored_bytes,
            ReadBlocks::Stored { blocks, .. } => bytes_of(blocks),
            ReadBlocks::Cold { rows, newer } => {
                rows.iter().map(RecordBatch::get_array_memory_size).sum::<usize>() + bytes_of(newer)
            }
        }
    }
}

/// To estimate the work on rows of cold.
const COLD_ROWS_OF_A_BLOCK: usize = 64;

fn bytes_of(blocks: &[(BlockKey, StoredBlock)]) -> usize {
    blocks.iter().map(|(_, block)| block.rows.len()).sum()
}

/// What a query needs of a read.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequirement {
    /// The caller does not accept an older answer.
    pub max_age_ms: Option<i64>,
    /// The caller may not accept an incomplete answer.
    pub must_be_complete: bool,
    /// Read from hot: the cache returned damaged blocks.
    pub skip_cache: bool,
    /// The answer must have everything that this state of the partition's owner had.
    pub shows: Option<(Epoch, u64)>,
    /// Owners with an older epoch did not know the metric: their records say nothing of it, and their blocks, if it was defined once
    /// before, are of that time.
    pub since: Epoch,
    /// So many blocks are asked for that cold is faster than the other tiers.
    pub is_broad: bool,
    /// Cold's own record suffices, however old: the other tiers have more to read than a query may.
    pub accepts_old_cold: bool,
    /// What the query needs of cold's rows.
    pub columns: Columns,
}

impl ReadRequirement {
    /// The origins, in the order in which they are asked.
    fn origins(&self) -> VecDeque<BlockOrigin> {
        use BlockOrigin::{Cache, Cold, Hot, State};
        let order = if self.is_broad { [Cold, Cache, Hot, State] } else { [Cache, Hot, Cold, State] };
        order.into_iter().filter(|origin| *origin != Cache || !self.skip_cache).collect()
    }

    pub fn is_shown_by(&self, record: &Record) -> bool {
        record.version.epoch >= self.since && self.shows.is_none_or(|state| record.shows(state))
    }
}

#[derive(Debug)]
pub enum ReadStep {
    /// Read from this origin, then call `on_answer`, `on_cold` or `on_timeout`.
    Read(BlockOrigin, SinkQuery),
    /// Wait, then call `after_pause`.
    Pause {
        pause_ms: u64,
    },
    Done(PartitionRead),
    /// Only hot could answer, and it is at its limit.
    Refused(QueryRefusal),
}

/// Might the same read give more in a moment?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    Useless,
    /// Cold has answered alone, behind the other tiers. Their record is of `sinks_as_of_ms`: if that is recent, the owner may only be restarting.
    MayBeNewer {
        sinks_as_of_ms: i64,
        is_too_old: bool,
    },
    /// The owner is busy, or restarts with a new metric.
    AwaitsOwner,
}

/// What one origin returned.
#[derive(Debug)]
enum ReadResult {
    /// The record covers everything that was asked for.
    Complete(SinkRead),
    /// An emission is in progress: some blocks are newer than the record.
    Uncommitted(SinkRead),
    /// Some blocks are missing here that exist elsewhere.
    Partial(SinkRead),
    /// There is no record, or none that is new enough: nothing was published here yet, or it was evicted.
    Absent,
    Failed(FailureReason),
}

/// A read in progress.
#[derive(Debug)]
pub struct PartitionReading {
    key: ReadKey,
    requirement: ReadRequirement,
    started_ms: i64,
    /// The current origin, and how often it has answered.
    origin: BlockOrigin,
    attempts: u32,
    /// The origins after it.
    rest: VecDeque<BlockOrigin>,
    from_cache: ReadResult,
    from_hot: ReadResult,
    /// `None`: it has not answered.
    from_cold: Option<Result<ColdAnswer, FailureReason>>,
    from_state: ReadResult,
    /// The cache says that its owner has not written some of the days. Then hot hardly has them.
    needs_cold: bool,
    /// A sink's record is from before the metric. Its next owner will bring it.
    awaits_owner: bool,
    /// The same of cold's record.
    cold_awaits_owner: bool,
    repetition: Repetition,
}

impl PartitionReading {
    pub fn new(now_ms: i64, key: ReadKey, requirement: ReadRequirement) -> Self {
        let mut rest = requirement.origins();
        Self {
            key,
            requirement,
            started_ms: now_ms,
            origin: rest.pop_front().expect("only the cache can be left out"),
            attempts: 0,
            rest,
            from_cache: ReadResult::Absent,
            from_hot: ReadResult::Absent,
            from_cold: None,
            from_state: ReadResult::Absent,
            needs_cold: false,
            awaits_owner: false,
            cold_awaits_owner: false,
            repetition: Repetition::Useless,
        }
    }

    pub fn key(&self) -> &ReadKey {
        &self.key
    }

    /// Once it is done.
    pub fn repetition(&self) -> Repetition {
        self.repetition
    }

    /// The timeout of the current origin; `None`: wait as long as it takes. Cold and the owner get little time if another answer will do,
    /// since they may hang.
    pub fn timeout(&self, settings: &Settings) -> Option<Millis> {
        let has_something = |result: &ReadResult| result.incomplete().is_some();
        let is_of_use =
            !self.requirement.must_be_complete && [&self.from_cache, &self.from_hot].into_iter().any(has_something);
        let has_alternative = match self.origin {
            BlockOrigin::Cache | BlockOrigin::Hot => false,
            BlockOrigin::Cold => !self.rest.is_empty() && !self.requirement.accepts_old_cold,
            BlockOrigin::State => is_of_use || matches!(self.from_cold, Some(Ok(_))),
        };
        let is_needed = self.origin == BlockOrigin::Cold && self.needs_cold;
        has_alternative.then_some(if is_needed {
            settings.state_deadline.max(settings.state_patience)
        } else {
            settings.state_patience
        })
    }

    pub fn start(&self) -> ReadStep {
        self.read()
    }

    pub fn after_pause(&self) -> ReadStep {
        self.read()
    }

    fn read(&self) -> ReadStep {
        let ReadKey { table, keys, days, .. } = &self.key;
        ReadStep::Read(self.origin, SinkQuery { table: *table, keys: keys.clone(), days: days.clone() })
    }

    /// Ends with the best answer so far, or asks the next origin.
    fn go_on(&mut self, suffices: bool) -> ReadStep {
        match self.rest.pop_front().filter(|_| !suffices) {
            Some(origin) => {
                (self.origin, self.attempts) = (origin, 0);
                self.read()
            }
            None => ReadStep::Done(self.best_read()),
        }
    }

    /// Handles cold's answer.
    pub fn on_cold(&mut self, answer: Result<ColdAnswer, TierError>) -> ReadStep {
        // A record that names a copy of the metric is of an owner that knew it.
        let since = if answer.as_ref().is_ok_and(|cold| cold.is_staged_copy) { 0 } else { self.requirement.since };
        self.cold_awaits_owner = answer.as_ref().is_ok_and(|cold| cold.record.version.epoch < since);
        self.from_cold = Some(match answer {
            Ok(answer) if !ReadRequirement { since, ..self.requirement }.is_shown_by(&answer.record) => {
                Err("it does not have these results yet".into())
            }
            // Its rows are from before the metric was dropped. The owner's changes are all that there is.
            Ok(answer) if answer.written_by < since => Ok(ColdAnswer { rows: Vec::new(), ..answer }),
            Ok(answer) => Ok(answer),
            Err(error) => Err(error.into()),
        });
        self.go_on(matches!(&self.from_cold, Some(Ok(answer)) if self.is_cold_recent(answer)))
    }

    /// The current origin has not answered within its `timeout`. Cold's read goes on, and is awaited if all others lack something.
    pub fn on_timeout(&mut self, limit: Millis) -> ReadStep {
        match self.origin {
            BlockOrigin::Cold => self.rest.push_back(BlockOrigin::Cold),
            _ => self.from_state = ReadResult::Failed(no_answer(limit).into()),
        }
        self.go_on(false)
    }

    /// May cold answer before the other tiers are asked? Without the owner's changes it is behind them, and answers would go back in time.
    fn is_cold_recent(&self, cold: &ColdAnswer) -> bool {
        let age_ms = self.started_ms.saturating_sub(cold.record.as_of_ms);
        (cold.is_current || self.requirement.accepts_old_cold)
            && age_ms <= self.requirement.max_age_ms.unwrap_or(i64::MAX)
    }

    /// Hot is at its limit. The answer of the cache or of cold must do, if it is complete.
    pub fn on_refusal(&mut self, refusal: QueryRefusal) -> ReadStep {
        match (&self.from_cache, &self.from_cold) {
            (ReadResult::Complete(_), _) | (_, Some(Ok(_))) => self.go_on(true),
            // Its read is still running, and hot would hardly have had the days.
            (_, None) if self.needs_cold => {
                self.rest = [BlockOrigin::Cold].into();
                self.go_on(false)
            }
            _ => ReadStep::Refused(refusal),
        }
    }

    /// Handles the answer of the current origin.
    pub fn on_answer(&mut self, answer: Result<SinkRead, TierError>, settings: &Settings) -> ReadStep {
        self.attempts += 1;
        // An owner answers only for metrics that it has.
        let since = if self.origin == BlockOrigin::State { 0 } else { self.requirement.since };
        let record = answer.as_ref().ok().and_then(|read| read.record.clone());
        self.awaits_owner |= record.as_ref().is_some_and(|record| record.version.epoch < since);
        let result = ReadResult::of(answer, &self.key, ReadRequirement { since, ..self.requirement });
        if let ReadResult::Uncommitted(read) = &result
            && self.attempts <= settings.settle_tries
            && !read.is_incomplete()
        {
            return ReadStep::Pause { pause_ms: settings.settle_pause.0 };
        }
        let suffices = match self.origin {
            BlockOrigin::Cache => {
                if let Some(record) = record.filter(|_| result.incomplete().is_some()) {
                    self.prefer_cold_if_omitted(&record);
                }
                self.from_cache = result;
                self.is_fresh(&self.from_cache, settings)
            }
            BlockOrigin::Hot => {
                self.from_hot = result;
                // Sinks that accept no writes are complete but old. Then the owner may have newer data.
                [&self.from_cache, &self.from_hot].iter().any(|result| self.is_recent_enough(result))
            }
            BlockOrigin::State => {
                self.from_state = result;
                self.from_state.complete().is_some()
            }
            BlockOrigin::Cold => unreachable!("cold answers by on_cold"),
        };
        self.go_on(suffices)
    }

    fn prefer_cold_if_omitted(&mut self, record: &Record) {
        let first_written = OmittedDays::split_off(record).map(|(omitted, _)| omitted.first_written(self.key.table));
        if first_written.is_some_and(|first| *self.key.days.start() < first) {
            self.needs_cold = true;
            self.rest.make_contiguous().sort_by_key(|origin| *origin != BlockOrigin::Cold);
        }
    }

    /// Is it complete, and recent enough for the caller?
    fn is_recent_enough(&self, result: &ReadResult) -> bool {
        let max_age_ms = self.requirement.max_age_ms.unwrap_or(i64::MAX);
        matches!(result, ReadResult::Complete(read) if self.started_ms.saturating_sub(as_of_ms(read)) <= max_age_ms)
    }

    /// Is it so recent that hot need not be asked for newer data?
    fn is_fresh(&self, result: &ReadResult, settings: &Settings) -> bool {
        let max_age_ms = self.requirement.max_age_ms.unwrap_or(i64::MAX).min(settings.stale_after.as_i64());
        matches!(result, ReadResult::Complete(read) if self.started_ms.saturating_sub(as_of_ms(read)) <= max_age_ms)
    }

    /// Picks the best of all answers. Owners are asked only if no sink has everything.
    fn best_read(&mut self) -> PartitionRead {
        let from_state = std::mem::replace(&mut self.from_state, ReadResult::Absent);
        let from_cache = std::mem::replace(&mut self.from_cache, ReadResult::Absent);
        let from_hot = std::mem::replace(&mut self.from_hot, ReadResult::Absent);
        let under_way = || Some("an emission is under way".into());
        let mut why_not_hot = match &from_hot {
            ReadResult::Failed(reason) => reason.clone(),
            _ => "hot has no record of the partition yet".into(),
        };
        let why_not_cold = match self.from_cold.take() {
            Some(Ok(cold)) => {
                let complete = [&from_state, &from_hot, &from_cache].into_iter().filter_map(ReadResult::complete);
                if complete.map(as_of_ms).max().is_none_or(|as_of_ms| as_of_ms < cold.record.as_of_ms) {
                    let partial = [&from_hot, &from_cache].into_iter().filter_map(ReadResult::incomplete);
                    self.repetition = self.repetition_after(&cold, partial.map(as_of_ms).max());
                    return self.cold_read(cold);
                }
                None
            }
            Some(Err(reason)) => Some(reason),
            None => None,
        };
        match from_state {
            ReadResult::Complete(state) => return self.complete_read(BlockOrigin::State, state),
            ReadResult::Failed(reason) => why_not_hot = why_not_hot.followed_by("; ", &reason),
            _ => {}
        }
        match (from_hot, from_cache) {
            // The owner may reach hot but not the cache, so the newer record wins.
            (ReadResult::Complete(hot), ReadResult::Complete(cache)) if as_of_ms(&hot) > as_of_ms(&cache) => {
                self.complete_read(BlockOrigin::Hot, hot)
            }
            (_, ReadResult::Complete(cache)) => self.complete_read(BlockOrigin::Cache, cache),
            (ReadResult::Complete(hot), _) => self.complete_read(BlockOrigin::Hot, hot),
            (ReadResult::Uncommitted(hot), _) => self.partition_read(BlockOrigin::Hot, hot, under_way()),
            (ReadResult::Partial(hot), _) => {
                if self.cold_awaits_owner {
                    self.repetition = Repetition::AwaitsOwner;
                }
                let first_day = hot.absent.ranges().map(|(_, last)| last.saturating_add(1)).max();
                let cold_trouble =
                    why_not_cold.zip(first_day).map(|(reason, first_day)| ColdTrouble { reason, first_day });
                let reason = "hot does not keep it any more".into();
                let caveat = Caveat { reason, days: hot.absent.until(*self.key.days.end()), cold_trouble };
                self.partition_read(BlockOrigin::Hot, hot, Some(caveat))
            }
            (_, ReadResult::Uncommitted(cache)) => self.partition_read(BlockOrigin::Cache, cache, under_way()),
            (_, ReadResult::Partial(cache)) => {
                let reason =
                    FailureReason::from("not all of it is in the cache any more").followed_by(", and ", &why_not_hot);
                let caveat = Caveat { reason, days: cache.absent.until(*self.key.days.end()), cold_trouble: None };
                self.partition_read(BlockOrigin::Cache, cache, Some(caveat))
            }
            (_, ReadResult::Failed(reason)) => self.failed_read(why_not_hot.followed_by("; ", &reason).into()),
            (_, ReadResult::Absent) => self.failed_read(why_not_hot.into()),
        }
    }

    fn repetition_after(&self, cold: &ColdAnswer, sinks_as_of_ms: Option<i64>) -> Repetition {
        let age_ms = self.started_ms.saturating_sub(cold.record.as_of_ms);
        let is_too_old = self.requirement.max_age_ms.is_some_and(|most| age_ms > most);
        // The metric has just taken effect, so its partitions are restarting.
        let sinks_as_of_ms = if cold.is_staged_copy { Some(self.started_ms) } else { sinks_as_of_ms };
        match sinks_as_of_ms.filter(|as_of_ms| *as_of_ms > cold.record.as_of_ms) {
            Some(_) if cold.is_owner_busy => Repetition::AwaitsOwner,
            Some(sinks_as_of_ms) if !cold.is_current => Repetition::MayBeNewer { sinks_as_of_ms, is_too_old },
            _ => Repetition::Useless,
        }
    }

    fn cold_read(&self, cold: ColdAnswer) -> PartitionRead {
        let ColdAnswer { record, rows, newer, .. } = cold;
        PartitionRead {
            key: self.key.clone(),
            evidence: evidence(&self.key, Some(ServedBy::Cold), Some(record), None),
            blocks: ReadBlocks::Cold { rows, newer },
        }
    }

    fn complete_read(&self, origin: BlockOrigin, read: SinkRead) -> PartitionRead {
        assert!(read.is_covered() && !read.is_incomplete(), "the record covers a complete read");
        self.partition_read(origin, read, None)
    }

    fn partition_read(&self, origin: BlockOrigin, read: SinkRead, caveat: Option<Caveat>) -> PartitionRead {
        let served_by = match origin {
            BlockOrigin::Cache => ServedBy::Cache,
            BlockOrigin::Hot => ServedBy::Hot,
            BlockOrigin::Cold => ServedBy::Cold,
            BlockOrigin::State => ServedBy::State,
        };
        PartitionRead {
            key: self.key.clone(),
            evidence: evidence(&self.key, Some(served_by), read.record, caveat),
            blocks: ReadBlocks::Stored { origin, read_at_ms: self.started_ms, blocks: read.blocks },
        }
    }

    fn failed_read(&mut self, caveat: Caveat) -> PartitionRead {
        if self.awaits_owner {
            self.repetition = Repetition::AwaitsOwner;
        }
        PartitionRead {
            key: self.key.clone(),
            evidence: evidence(&self.key, None, None, Some(caveat)),
            blocks: ReadBlocks::Stored { origin: BlockOrigin::Hot, read_at_ms: 0, blocks: Vec::new() },
        }
    }
}

impl ReadResult {
    fn of(answer: Result<SinkRead, TierError>, key: &ReadKey, requirement: ReadRequirement) -> Self {
        let mut read = match answer {
            Ok(read) => read,
            Err(error) => return Self::Failed(error.into()),
        };
        read.drop_superseded();
        read.drop_omitted(key.table, &key.days);
        read.blocks.retain(|(_, block)| block.version.epoch >= requirement.since);
        match () {
            () if !read.record.as_ref().is_some_and(|record| requirement.is_shown_by(record)) => Self::Absent,
            () if !read.is_covered() => Self::Uncommitted(read),
            () if read.is_incomplete() => Self::Partial(read),
            () => Self::Complete(read),
        }
    }

    fn incomplete(&self) -> Option<&SinkRead> {
        if let Self::Uncommitted(read) | Self::Partial(read) = self { Some(read) } else { None }
    }

    fn complete(&self) -> Option<&SinkRead> {
        if let Self::Complete(read) = self { Some(read) } else { None }
    }
}

pub fn no_answer(limit: Millis) -> TierError {
    TierError::Unavailable { tier: STATE, reason: format!("the partition's owner did not answer within {limit}") }
}

fn as_of_ms(read: &SinkRead) -> i64 {
    read.record.as_ref().expect("a read without a record is absent").as_of_ms
}

fn evidence(
    key: &ReadKey,
    served_by: Option<ServedBy>,
    record: Option<Arc<Record>>,
    caveat: Option<Caveat>,
) -> PartitionEvidence {
    PartitionEvidence { partition: key.partition, served_by, record, caveat }
}

/// An equal read that is not older than `within`, if it is good enough.
pub fn recent_read(
    blocks: &LocalBlocks,
    now_ms: i64,
    key: &ReadKey,
    requirement: ReadRequirement,
    within: Millis,
) -> Option<PartitionRead> {
    if within.0 == 0 || requirement.skip_cache {
        return None;
    }
    let read = blocks.recent_read(key, now_ms - within.as_i64())?;
    let age_ms = now_ms.saturating_sub(read.record.as_of_ms);
    if requirement.max_age_ms.is_some_and(|limit| age_ms > limit) || !requirement.is_shown_by(&read.record) {
        return None;
    }
    let evidence = evidence(key, Some(ServedBy::Local), Some(read.record.clone()), None);
    Some(PartitionRead { key: key.clone(), evidence, blocks: ReadBlocks::Recent(read) })
}

/// Keeps a read for the queries that follow immediately. Reads with caveats or gaps are not kept, since they may
/// improve at any moment.
pub fn remember(blocks: &LocalBlocks, read: &PartitionRead, rows: &[Arc<DecodedBlock>], settings: &Settings) {
    let ReadBlocks::Stored { read_at_ms, .. } = read.blocks else { return };
    let Some(record) = &read.evidence.record else { return };
    let is_of_use = settings.local_max_age.max(settings.uncached_max_age).0 > 0;
    if !is_of_use || read.evidence.caveat.is_some() || !record.is_complete() {
        return;
    }
    let (record, stored_bytes) = (record.clone(), read.stored_bytes());
    let recent = RecentRead { read_at_ms, record, blocks: rows.to_vec(), stored_bytes };
    blocks.remember(read.key.clone(), Arc::new(recent));
}

#[cfg(test)]
#[path = "reading_tests.rs"]
mod tests;
