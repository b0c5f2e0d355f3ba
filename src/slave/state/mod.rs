//! The aggregates of a partition, and `Applied`, which names the changes in them. Pure.
//!
//! Invariant: `applied` covers every change that is in the archive or deferred. So a replayed span counts once (design I3).
//! A batch that cannot be decoded is an error, never skipped.

pub mod awaited_marks;
pub mod change_journal;
pub mod deficit;
pub mod erasure;
pub mod gap_ledger;
pub mod metric_gaps;
mod new_metrics;
pub mod receipts;
pub mod skipped_requests;
pub mod staged_changes;
pub mod undo_log;
pub mod upserts;
pub mod view_listing;
pub mod view_tables;
mod zone_changes;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Decimal128Type, Int64Type};
use awaited_marks::AwaitedMarks;
use change_journal::ChangeJournal;
use erasure::Erasure;
use gap_ledger::GapLedger;
use holdfast_model::applied::{Applied, NewPart, Progress};
use holdfast_model::batch::{Batch, BatchHeader, Chunk};
use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Key, SourceId};
use holdfast_model::position::{FULL_SPAN, Position, Span};

use holdfast_model::receipt::RowOutcomes;
use holdfast_model::request_rows::RequestRows;
use holdfast_model::rows::{POSITION, WEIGHT, body_schema, changes, decode_table_rows, weights};
use holdfast_model::schema::Table;
use holdfast_model::unreadable::{UnreadableCounts, as_unreadable};
use holdfast_model::view_batch::ViewBatchStep;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;
use receipts::Receipts;
use skipped_requests::SkippedRequests;
use staged_changes::StagedChanges;
use thiserror::Error;
use upserts::upsert_table;

use self::undo_log::UndoLogs;
use self::view_tables::ViewTables;
use crate::archive::Archive;
use crate::archive::backfill::Backfill;
use crate::archive::refills::Refills;
use crate::archive::retractions::Retractions;
use crate::closed_days::ClosedDays;
use crate::files::replaced::ReplacedFiles;
use crate::files::unreadable::UnreadableFiles;
use crate::fold::counting::EvaluationFailure;
use crate::fold::{ChangedBlock, Fold};
use crate::key_index::{KeyIndex, UpsertBatch};

/// Why a batch cannot be counted. A retry does not help.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum CountError {
    #[error("a batch is of table '{table}', which is not defined")]
    UnknownTable { table: Arc<str> },
    #[error("a batch was written with other columns of table '{table}' than are defined now")]
    OtherSchema { table: Arc<str> },
    #[error("a batch of table '{table}' is damaged: {error}")]
    Damaged { table: Arc<str>, error: CodecError },
}

/// Everything counted of one partition.
#[derive(Debug)]
pub struct AggregateState {
    /// Decides the forms of its snapshots and records.
    pub cluster_version: ClusterVersion,
    pub fold: Fold,
    pub applied: Applied,
    /// Known gaps: their reasons, and how many changes are missing.
    pub ledger: GapLedger,
    pub marks: AwaitedMarks,
    pub skipped: SkippedRequests,
    /// The table of each stream, to name gaps.
    pub tables: BTreeMap<SourceId, Arc<str>>,
    /// Idempotency keys that were last seen up to then may be forgotten, Unix milliseconds.
    pub keys_pruned_ms: i64,
    /// Requests of replayed chunks whose keys are forgotten, so that it is unknown whether they were counted.
    pub uncertain_requests: u64,
    /// Rows counted.
    pub rows: u64,
    /// These rows themselves.
    pub archive: Archive,
    /// The latest captured ones, with their positions.
    pub undo: UndoLogs,
    pub views: ViewTables,
    /// What metrics that were defined later still lack of them.
    pub backfill: Backfill,
    /// Extremes that need them again.
    pub refills: Refills,
    /// Of append-only tables: were the rows sent that changes take back?
    pub retractions: Retractions,
    /// Metric tables whose blocks go to no sink yet: they are staged, or rows from before would change them again and again.
    pub unpublished: BTreeSet<MetricTableId>,
    /// Cold gets copies of the staged ones.
    pub staged: StagedChanges,
    /// The latest row of each key.
    pub key_index: KeyIndex,
    pub receipts: Receipts,
    /// Results that are not in the fold.
    pub closed: ClosedDays,
    /// Files of these three that count no more, and those that cannot be read.
    pub replaced: ReplacedFiles,
    pub unreadable: UnreadableFiles,
    /// Archive and key index get no rows of these.
    pub deleted_keys: Arc<BTreeSet<Key>>,
    pub erasure: Erasure,
    /// Since the log was last told: why a metric cannot be computed over some rows.
    pub failure: Option<EvaluationFailure>,
    /// Rows that this owner has added to metrics. With them the memory of results may grow.
    pub folded: u64,
    /// Since sinks were last told: blocks are gone whose names are not known.
    pub is_rewritten: bool,
    /// This owner has computed a metric from the archive. An earlier one may have got further, and shown that in sinks.
    pub has_built: bool,
    /// Blocks that tables had when this owner published them.
    pub published_blocks: usize,
    /// For subscriptions.
    pub journal: ChangeJournal,
}

/// What is known of a chunk: may its batches have been counted before?
#[derive(Debug, Clone, Copy)]
pub struct ReplayContext {
    /// When the gate made the chunk, Unix milliseconds. It is the same for all owners, whenever they count.
    pub at_ms: i64,
    /// The chunk is replayed, or it replaces chunks that kv lost.
    pub is_replay: bool,
    /// This very chunk was counted.
    pub is_counted: bool,
    pub offsets: OffsetCoverage,
    /// A sink goes on from the checkpoint of an earlier owner, who may have counted these batches in another order.
    pub is_inherited: bool,
}

/// How many of the mq offsets that a chunk covers were counted before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetCoverage {
    None,
    Some,
    /// Then the batches that kv got from these offsets were counted, too.
    All,
}

impl AggregateState {
    pub fn new(catalog: &Catalog) -> Self {
        Self {
            cluster_version: ClusterVersion::default(),
            fold: Fold::new(catalog),
            applied: Applied::default(),
            ledger: GapLedger::default(),
            marks: AwaitedMarks::default(),
            skipped: SkippedRequests::default(),
            tables: BTreeMap::new(),
            keys_pruned_ms: i64::MIN,
            uncertain_requests: 0,
            rows: 0,
            archive: Archive::default(),
            undo: UndoLogs::default(),
            views: ViewTables::default(),
            backfill: Backfill::default(),
            refills: Refills::default(),
            retractions: Retractions::default(),
            unpublished: catalog.staged_tables().iter().map(|table| table.id).collect(),
            staged: StagedChanges::default(),
            key_index: KeyIndex::default(),
            receipts: Receipts::default(),
            closed: ClosedDays::default(),
            replaced: ReplacedFiles::default(),
            unreadable: UnreadableFiles::default(),
            deleted_keys: Arc::default(),
            erasure: Erasure::default(),
            failure: None,
            folded: 0,
            is_rewritten: false,
            has_built: false,
            published_blocks: 0,
            journal: ChangeJournal::default(),
        }
    }

    /// Names the blocks that changed since the last call: those that are published and whole, and the others.
    /// `are_ours`: as in `ClosedDays::changed`.
    pub fn settle(
        &mut self,
        catalog: &Catalog,
        are_ours: bool,
        patch_rows: usize,
    ) -> (Vec<ChangedBlock>, Vec<ChangedBlock>) {
        for table in catalog.metric_tables() {
            match self.backfill.is_building(table.id) {
                true => self.has_built = true,
                false => self.publish(table.id),
            }
        }
        let are_ours = are_ours && !self.has_built;
        // An earlier owner may have published a block that is empty by now.
        let is_for_sinks = |ChangedBlock { name, is_empty, .. }: &ChangedBlock| {
            !self.unpublished.contains(&name.table) || *is_empty && catalog.is_in_force(name.table)
        };
        let mut changed = self.fold.settle_with_rows(patch_rows);
        self.staged.on_changed(changed.iter().map(|block| &block.name));
        let others =
            changed.extract_if(.., |block| !is_for_sinks(block) || !self.closed.changed(block, are_ours)).collect();
        (changed, others)
    }

    /// From the next `settle` on, sinks get the blocks of this table, which is in force.
    pub fn publish(&mut self, table: MetricTableId) {
        if !self.fold.is_stopped(table) && self.unpublished.remove(&table) {
            self.fold.mark_changed(table);
            self.published_blocks += self.fold.block_count_of(table);
        }
    }

    /// Of tables that this owner has published, or is yet to publish.
    pub fn new_metric_blocks(&self) -> usize {
        self.published_blocks + self.unpublished.iter().map(|table| self.fold.block_count_of(*table)).sum::<usize>()
    }

    /// An estimate of the memory held.
    pub fn bytes(&self) -> usize {
        let of_rows = self.archive.bytes() + self.key_index.bytes() + self.retractions.bytes();
        of_rows + self.fold.bytes() + self.closed.bytes() + self.undo.bytes() + self.archive.tail_bytes()
    }

    /// The names of all published blocks that are whole, and of those that were emptied. To be called after `settle`: what was counted since may have
    /// begun a block that is late.
    pub fn whole_blocks(&self) -> BTreeSet<BlockKey> {
        let published = self.fold.blocks().filter(|name| !self.unpublished.contains(&name.table));
        let whole = published.filter(|name| !self.closed.late().contains(name));
        whole.chain(self.closed.emptied().iter().cloned()).collect()
    }

    /// Counts the new changes of `batch`; `upsert`: with its keys, if that was done. Gives their number; `None`: the whole span was counted before.
    pub fn count(
        &mut self,
        catalog: &Catalog,
        (batch, upsert): (&Batch, Option<UpsertBatch>),
        replay: ReplayContext,
    ) -> Result<Option<u64>, CountError> {
        let header = &batch.header;
        if header.source.is_view() {
            return self.count_view_step(catalog, batch, replay);
        }
        match self.compare_generation(catalog, header) {
            Ordering::Less => {
                self.applied.add(&header.source, FULL_SPAN, header.seen_ms(replay.at_ms));
                return Ok(None);
            }
            Ordering::Equal => {}
            Ordering::Greater => {
                self.begin_anew(catalog, &header.source, &header.table);
                // An earlier owner may have shown rows that will never count here. So it is with a seal, below.
                self.is_rewritten |= replay.is_inherited;
            }
        }
        let new_part = self.applied.admit(&header.source, header.span);
        if self.skips_reused_key(catalog, batch, &new_part) || new_part == NewPart::None {
            return Ok(None);
        }
        // Upserts may count again.
        let replaced = upsert_table(catalog, header);
        if replaced.is_none() && self.is_uncertain(header, replay) {
            if self.ledger.is_gone(&header.source, header.span) {
                return Ok(None);
            }
            // Direct appends have no offset in mq.
            let is_from_mq = header.time.watermark_ms().is_some();
            let is_known = replay.is_counted || (replay.offsets == OffsetCoverage::All && is_from_mq);
            // Counted, it might count twice; skipped, it might be lost. Answers must not say `exact` in either case.
            self.uncertain_requests += u64::from(!is_known);
            // Known again from now on, with its old time, so that it is the first to be forgotten.
            self.applied.add(&header.source, header.span, header.seen_ms(replay.at_ms));
            return Ok(None);
        }
        let new = match replaced {
            _ if header.rows == 0 || catalog.is_dropped(&header.table) => {
                self.ledger.counted(&header.source, header.span, |_| Some(0));
                0
            }
            Some(table) => {
                let damaged = |error| CountError::Damaged { table: header.table.clone(), error };
                let upsert = upsert.map_or_else(|| UpsertBatch::new(table, batch), Ok).map_err(damaged)?;
                // Rows that count for the second time would all look unchanged.
                let outcomes =
                    self.replace_rows(upsert, replay.is_inherited).filter(|_| !self.is_uncertain(header, replay));
                self.receipts.note(batch, true, outcomes);
                self.ledger.counted(&header.source, header.span, |_| None);
                header.rows.into()
            }
            None => self.fold_rows(catalog, batch, &new_part)?,
        };
        if matches!(header.source, SourceId::Stream { .. }) && !self.tables.contains_key(&header.source) {
            self.tables.insert(header.source.clone(), header.table.clone());
        }
        self.applied.add(&header.source, header.span, header.seen_ms(replay.at_ms));
        self.is_rewritten |= replay.is_inherited && self.is_sealed(&header.source);
        self.undo.counted(catalog, batch, &self.applied);
        self.rows += new;
        Ok(Some(new))
    }

    /// As `count`, for a batch of a maintained view.
    fn count_view_step(
        &mut self,
        catalog: &Catalog,
        batch: &Batch,
        replay: ReplayContext,
    ) -> Result<Option<u64>, CountError> {
        let header = &batch.header;
        let seen = self.applied.get(&header.source).map_or(Position::ZERO, Progress::top);
        if header.span.to <= seen {
            return Ok(None);
        }
        let damaged = |error| CountError::Damaged { table: header.table.clone(), error };
        let mut counted = 0;
        if !catalog.is_dropped(&header.table) {
            let (step, body) = ViewBatchStep::of_batch(batch).map_err(damaged)?;
            let table = table_of(catalog, header)?;
            let follows = step.start == self.views.tip(&table.name);
            // An earlier owner may have got a batch that is lost now, and shown another chain in the sinks.
            let is_next = follows && (header.span.to == seen.plus(1) || seen == Position::ZERO && step.end.number == 1);
            self.is_rewritten |= replay.is_inherited && !is_next;
            if follows {
                let encoded = (header.rows > 0).then(|| EncodedRows::new(header, body));
                if let Some(encoded) = &encoded {
                    self.keep_rows(table, &encoded.decode(table).map_err(damaged)?, Some(encoded.clone()));
                }
                self.views.advance(table, step, encoded);
                counted = header.rows.into();
            }
        }
        self.applied.add(&header.source, header.span, replay.at_ms);
        self.rows += counted;
        Ok(Some(counted))
    }

    /// Notes a request whose key was counted with other rows, or one that brings such rows again. `true`: none of it counts.
    fn skips_reused_key(&mut self, catalog: &Catalog, batch: &Batch, new_part: &NewPart) -> bool {
        let header = &batch.header;
        if *new_part == NewPart::All && self.skipped.is_empty() {
            return false;
        }
        let Some(sent) = RequestRows::of_batch(batch) else { return false };
        let top = self.applied.get(&header.source).map(Progress::top);
        if !top.is_some_and(|top| self.receipts.contradict(&sent, top)) {
            if top.is_some() || header.rows > 0 {
                self.skipped.counted(&sent);
            }
            return false;
        }
        let replaces = upsert_table(catalog, header).is_some();
        // Upserts that go beyond the earlier ones count whole. A replay may be of the time before its key was pruned and used again.
        if replaces && *new_part != NewPart::None || sent.created_ms <= self.keys_pruned_ms {
            return false;
        }
        // Rows beyond the earlier request's are skipped, too, so that all can be sent again. kv's head covers them.
        self.applied.add(&header.source, header.span, 0);
        // The rows that upserts replace may be of any time.
        self.skipped.add(RequestRows { hours: sent.hours.filter(|_| !replaces), ..sent });
        true
    }

    /// Compares the generation of a captured stream's batch with the newest one that is known. Equal for all others.
    pub fn compare_generation(&self, catalog: &Catalog, header: &BatchHeader) -> Ordering {
        let Some((stream, generation)) = header.source.captured() else { return Ordering::Equal };
        if let Some(newest) = self.applied.newest_generation(stream) {
            return generation.cmp(&newest);
        }
        // The stream has a new name. With a lower generation, as of a renamed source, it brings a difference.
        let former = self.former_streams(catalog, &header.table).map(|(_, generation)| generation).max();
        former.map_or(Ordering::Equal, |former| generation.cmp(&former).max(Ordering::Equal))
    }

    /// The captured streams that a table has had, with their generations. None if it has rows that one source cannot give again.
    fn former_streams<'a>(
        &'a self,
        catalog: &Catalog,
        table: &'a str,
    ) -> impl Iterator<Item = (&'a str, u32)> + use<'a> {
        let is_replaceable =
            catalog.table(table).is_some_and(|it| it.source_column().is_none() && !it.history.outlives_source());
        self.tables
            .iter()
            .filter(move |(_, of)| is_replaceable && ***of == *table)
            .filter_map(|(source, _)| source.captured())
    }

    /// Has a later incarnation taken this one's place? Then it says nothing of how far its table was read, as little as an older generation.
    pub fn is_sealed(&self, source: &SourceId) -> bool {
        source.captured().is_some() && self.applied.get(source).is_some_and(|it| it.top() == Position::LAST)
    }

    /// The rows of a captured table were read again: takes back what its older generations brought. They are complete
    /// from now on, so that nothing of them counts or is missing any more.
    fn begin_anew(&mut self, catalog: &Catalog, source: &SourceId, table: &str) {
        self.journal.forget();
        let cleared = self.fold.clear(table);
        self.fold.zones.begin_anew(table, &cleared);
        self.backfill.begin_anew(&cleared);
        self.replaced.add(self.archive.clear(table));
        self.replaced.add(self.key_index.clear(table));
        self.retractions.clear(table);
        let files = self.closed.clear(&cleared);
        self.is_rewritten |= !files.is_empty();
        self.replaced.add(files);
        self.ledger.begin_anew(table);
        self.receipts.pushed_tables.remove(table);
        let streams = self.former_streams(catalog, table).chain(source.captured());
        let streams: BTreeSet<&str> = streams.map(|(stream, _)| stream).collect();
        let is_old = |known: &&SourceId| known.captured().is_some_and(|(stream, _)| streams.contains(stream));
        let old: Vec<SourceId> = self.applied.iter().map(|(source, _)| source).filter(is_old).cloned().collect();
        old.iter().for_each(|source| self.applied.add(source, FULL_SPAN, 0));
    }

    /// Is this a replayed request whose key may be forgotten?
    fn is_uncertain(&self, header: &BatchHeader, replay: ReplayContext) -> bool {
        let source = &header.source;
        let unknown_request = matches!(source, SourceId::Request(_)) && self.applied.get(source).is_none();
        replay.is_replay && unknown_request && header.seen_ms(replay.at_ms) <= self.keys_pruned_ms
    }

    /// How many of the mq offsets that this chunk covers are counted.
    pub fn offsets(&self, chunk: &Chunk) -> OffsetCoverage {
        let known: Vec<_> = chunk.mq_offsets().map(|header| self.applied.admit(&header.source, header.span)).collect();
        match () {
            () if known.iter().all(|known| *known == NewPart::All) => OffsetCoverage::None,
            () if known.iter().all(|known| *known == NewPart::None) => OffsetCoverage::All,
            () => OffsetCoverage::Some,
        }
    }

    fn fold_rows(&mut self, catalog: &Catalog, batch: &Batch, new_part: &NewPart) -> Result<u64, CountError> {
        let header = &batch.header;
        let table = table_of(catalog, header)?;
        let rows = decode(table, batch).and_then(|rows| table.check_items(&rows).map(|()| rows));
        let rows = rows.map_err(|error| CountError::Damaged { table: header.table.clone(), error })?;
        if *new_part == NewPart::All {
            self.note_added(table, batch, &rows);
        }
        let rows = match new_part {
            NewPart::Some(spans) => pick(&rows, header.span.from, spans),
            _ => rows,
        };
        self.ledger.counted(&header.source, header.span, |span| changes(&rows, span));
        let rows = self.set_unreadable_aside(catalog, header, rows);
        self.undo.add_rows(table, (batch, &rows), &self.deleted_keys);
        if table.upsert_fingerprint.is_none() && catalog.stream(&table.name).is_none() {
            self.retractions.counted(table, &rows, &self.deleted_keys, catalog.calendar());
        }
        self.keep_rows(table, &rows, Some(EncodedRows::new(header, batch.body.clone())));
        Ok(rows.num_rows() as u64)
    }

    /// Rows that are marked as unreadable count nowhere; the ledger has their number.
    fn set_unreadable_aside(&mut self, catalog: &Catalog, header: &BatchHeader, rows: RecordBatch) -> RecordBatch {
        let weights = rows.column_by_name(WEIGHT).map(|column| column.as_primitive::<Int64Type>().values());
        let Some(weights) = weights.filter(|all| all.iter().any(|weight| as_unreadable(*weight).is_some())) else {
            return rows;
        };
        for (part, sum) in UnreadableCounts::of(weights).iter() {
            self.ledger.note_unreadable(catalog, (&header.source, header.span), &header.table, part, sum);
        }
        self.undo.end(&header.source);
        let mask: Vec<bool> = weights.iter().map(|weight| as_unreadable(*weight).is_none()).collect();
        filter_record_batch(&rows, &mask.into()).expect("the mask has one bit for each row")
    }

    /// Changes in `others` that are not counted here. Changes that are declared missing are left out, and so are requests whose keys may be
    /// forgotten here. A view's batches are never waited for: its task makes up for them.
    pub fn missing_from(&self, others: &Applied) -> Vec<(SourceId, Span)> {
        let mut missing = Vec::new();
        for (source, theirs, ours) in self.applied.beside(others) {
            match ours {
                Some(ours) if ours.covers(theirs) => {}
                _ if source.is_view() => {}
                None if self.may_have_forgotten(source, theirs) => {}
                Some(ours) => {
                    for span in theirs.spans() {
                        match ours.admit(span) {
                            NewPart::None => {}
                            NewPart::All => missing.push((source.clone(), span)),
                            NewPart::Some(spans) => {
                                missing.extend(spans.into_iter().map(|span| (source.clone(), span)))
                            }
                        }
                    }
                }
                None => missing.extend(theirs.spans().map(|span| (source.clone(), span))),
            }
        }
        missing.retain(|(source, span)| !self.ledger.is_gone(source, *span));
        missing
    }

    /// Is all of `others` in the fold? Changes that are declared missing are not, and with uncertain requests it is unknown.
    pub fn has_all_of(&self, others: &Applied) -> bool {
        let has = |(source, theirs, ours): (&SourceId, &Progress, Option<&Progress>)| match ours {
            Some(ours) => ours.covers(theirs),
            None => self.may_have_forgotten(source, theirs),
        };
        self.uncertain_requests == 0 && self.applied.beside(others).all(has)
    }

    /// `source` is unknown here. May it be a request that was counted and forgotten?
    pub fn may_have_forgotten(&self, source: &SourceId, theirs: &Progress) -> bool {
        matches!(source, SourceId::Request(_)) && theirs.seen_ms() <= self.keys_pruned_ms
    }

    pub fn has_counted(&self, spans: &[(SourceId, Span)]) -> bool {
        spans.iter().all(|(source, span)| self.applied.admit(source, *span) == NewPart::None)
    }

    /// Do `others` cover everything that is counted here? They may have forgotten the oldest requests. Changes of databases do not matter,
    /// because captures publish them again.
    pub fn is_within(&self, others: &Applied) -> bool {
        let requests = others.iter().filter(|(source, _)| matches!(source, SourceId::Request(_)));
        let oldest_ms = requests.map(|(_, progress)| progress.seen_ms()).min().unwrap_or(i64::MIN);
        others.beside(&self.applied).all(|(source, ours, theirs)| match theirs {
            _ if !source.is_pushed() && !source.is_mq() => true,
            Some(theirs) => theirs.covers(ours),
            None => {
                matches!(source, SourceId::Request(_)) && ours.seen_ms() < oldest_ms || ours.top() == Position::ZERO
            }
        })
    }

    /// Forgets requests that were last seen before `before_ms`, and the oldest ones if there are more than `most`.
    pub fn forget_requests(&mut self, before_ms: i64, most: usize) -> Vec<SourceId> {
        let seen_ms: Vec<i64> = self.seen_requests().collect();
        let forgotten = self.applied.forget_requests(before_ms, most, |_| false);
        self.receipts.forget(&forgotten);
        if let Some(newest) = seen_ms.into_iter().max().filter(|_| !forgotten.is_empty()) {
            // The oldest are forgotten first, so none of them was seen after the oldest that is left.
            let until = self.seen_requests().min().unwrap_or(newest);
            self.keys_pruned_ms = self.keys_pruned_ms.max(until);
        }
        forgotten
    }

    fn seen_requests(&self) -> impl Iterator<Item = i64> {
        let requests = self.applied.iter().filter(|(source, _)| matches!(source, SourceId::Request(_)));
        requests.map(|(_, progress)| progress.seen_ms())
    }

    /// The files that count.
    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.archive.files().iter().map(|file| &file.name).chain(self.key_index.files()).chain(self.closed.files())
    }

    /// The store works again, or has a file again.
    pub fn retry_files_now(&mut self) {
        self.archive.retry_now();
        self.refills.retry_now();
        self.retractions.retry_now();
        self.key_index.retry_now();
        self.closed.retry_now();
    }

    /// `rows`: all of a batch that replace nothing.
    fn note_added(&mut self, table: &Table, batch: &Batch, rows: &RecordBatch) {
        if batch.header.source.is_pushed() {
            let kept = rows_file::without_keys(table, rows, &self.deleted_keys).expect("it has the table's columns");
            let removed = weights(&kept).unwrap_or_default().iter().filter(|weight| **weight < 0).count();
            let [new, removed, erased] =
                [kept.num_rows() - removed, removed, rows.num_rows() - kept.num_rows()].map(|count| count as u64);
            self.receipts.note(batch, false, Some(RowOutcomes { new, removed, erased, ..RowOutcomes::default() }));
        }
    }
}

fn table_of<'a>(catalog: &'a Catalog, header: &BatchHeader) -> Result<&'a Arc<Table>, CountError> {
    let table = (catalog.tables().iter()).find(|table| table.name == header.table);
    let table = table.ok_or_else(|| CountError::UnknownTable { table: header.table.clone() })?;
    if table.has_rows(header.schema) { Ok(table) } else { Err(CountError::OtherSchema { table: header.table.clone() }) }
}

fn decode(table: &Table, batch: &Batch) -> Result<RecordBatch, CodecError> {
    let header = &batch.header;
    let rows = decode_table_rows(table, &body_schema(table, header.weighted, header.positioned), &batch.body)?;
    if rows.num_rows() != header.rows as usize {
        return Err(CodecError::malformed("rows", format!("{} rows, not {}", rows.num_rows(), header.rows)));
    }
    Ok(rows)
}

/// The rows whose positions lie in `spans`. Without a column for them, row `i` has the position `from + 1 + i`.
fn pick(rows: &RecordBatch, from: Position, spans: &[Span]) -> RecordBatch {
    let given = rows.column_by_name(POSITION).map(|column| column.as_primitive::<Decimal128Type>().values());
    let position = |row: usize| given.map_or_else(|| from.plus(row as u64 + 1), |given| Position(given[row] as u128));
    let is_new = |row: usize| Some(spans.iter().any(|span| span.contains(position(row))));
    let mask: BooleanArray = (0..rows.num_rows()).map(is_new).collect();
    filter_record_batch(rows, &mask).expect("the mask has one bit for each row")
}

#[cfg(test)]
mod tests;
