//! Follows the topics of one table into mq.
//!
//! Invariant: a watermark is published only after mq has all messages before it, and together with their gaps. A reading from the
//! beginning is in the checkpoint, and stated as a gap, before its first row. A connector's repeat is stated before its rows, too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_model::batch::BatchTime;
use holdfast_model::id::{PartitionId, generation};
use holdfast_model::position::Position;
use holdfast_model::topic_gap::{STATUS_STREAM, TopicGap};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::SourceLabel;
use holdfast_tiers::archive::file_service::{Compute, OffThread};
use tokio::sync::watch;
use tracing::warn;

use super::checkpoint_service::{KeptRuns, TopicCheckpoints};
use super::decode::TopicMessage;
use super::entry::TopicEntry;
use super::fetched::{LaneOffsets, TopicExtent};
use super::heartbeat_service::{ConnectorWatch, StoppedConnector};
use super::kafka::TopicClient;
use super::kafka_settings::TopicSettings;
use super::keyed_rows::RowRules;
use super::owner_index_service::OwnerIndex;
use super::progress::{TableProgress, TopicProgress};
use super::reader::TopicReader;
use super::registry_service::SchemaRegistry;
use super::status::StatusStream;
use crate::checkpoint::{TableGeneration, stream_incarnation};
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::captured_table::CapturedTable;
use crate::source::held_runs_service::is_disk_full;
use crate::source::parts_service::{CaptureParts, CaptureReport};
use crate::source::publishing_service::BatchPublisher;

const OTHER_ROWS: &str = "it has rows that are not known to be from these topics. Order `reread` to replace them by what the \
    topics still have";

/// A changing index is saved at every so many saves of the checkpoint: each time costs a file in cold storage.
const SAVE_FACTOR: u32 = 5;

/// By topic.
type Extents = BTreeMap<String, TopicExtent>;

/// What the tables of a source share.
pub struct TopicSource {
    pub parts: CaptureParts,
    pub kafka: TopicSettings,
    pub checkpoints: TopicCheckpoints,
    pub report: watch::Sender<CaptureReport>,
}

pub struct TableFollower<'a> {
    source: &'a TopicSource,
    table: &'a str,
    status: &'a mut StatusStream,
    /// Shared with the thread that decodes.
    reader: Arc<Mutex<TopicReader>>,
    /// Likewise. `None`: the table keeps no merchants.
    owners: Option<Arc<Mutex<OwnerIndex>>>,
    next_flush: Instant,
    client: TopicClient,
    registry: Option<SchemaRegistry>,
    publisher: BatchPublisher,
    topics: BTreeSet<String>,
    connectors: ConnectorWatch,
    is_assigned: bool,
    /// Where the lanes ended at a time (Unix milliseconds), until reading gets there.
    ends: Option<(i64, LaneOffsets)>,
}

impl<'a> TableFollower<'a> {
    pub async fn open(
        source: &'a TopicSource,
        captured: &'a CapturedTable,
        status: &'a mut StatusStream,
    ) -> Result<Self, String> {
        let TopicSource { parts, kafka, checkpoints, .. } = source;
        let (rules, entries) = (kafka.rules(&parts.source, captured), TopicEntry::all_of(captured)?);
        let (progress, runs) = resume(source, captured, &rules).await?;
        let index = |runs| OwnerIndex::new(parts, &captured.table, runs, progress.has_all_owners);
        let owners = runs.clone().map(index).transpose().map_err(|error| format!("{error:#}"))?;
        checkpoints.settle(&captured.table.name, &progress, runs).await.map_err(|error| error.to_text())?;
        status.restate();
        let topics = entries.iter().map(|entry| entry.topic.clone()).collect();
        Ok(Self {
            source,
            table: &captured.table.name,
            status,
            connectors: ConnectorWatch::new(kafka.format, &topics),
            topics,
            reader: Arc::new(Mutex::new(TopicReader::new(rules, entries, progress, parts.partitions))),
            owners: owners.map(|index| Arc::new(Mutex::new(index))),
            next_flush: instant(),
            client: TopicClient::new(&parts.source.url, kafka, &parts.settings)?,
            registry: SchemaRegistry::new(kafka, &parts.settings)?,
            publisher: BatchPublisher::new(parts.mq.clone(), parts.settings.clone()),
            is_assigned: false,
            ends: None,
        })
    }

    /// Returns when it has to begin again, at other offsets.
    pub async fn run(mut self) -> Result<(), String> {
        let CaptureParts { settings, clock, known, .. } = &self.source.parts;
        loop {
            let now_ms = clock.now_ms();
            let (extents, absent) = self.extents().await?;
            let mut has_moved = self.check_marks(&extents).await?;
            has_moved |= self.observe(&extents, now_ms);
            if self.reconsider(now_ms).await? {
                return Ok(());
            }
            if has_moved && self.is_assigned {
                return self.flush_all().await;
            }
            let parked = absent.or_else(|| lock(&self.reader).progress.has_other_rows.then(|| OTHER_ROWS.to_owned()));
            if let Some(reason) = parked {
                // Its gap is stated, so it need not hold back the time of other tables.
                self.ends = None;
                known.change(self.table, |table| (table.gap, table.trouble) = (Some(reason), None));
                self.state(Some(TopicGap::Parked), now_ms).await;
                tokio::time::sleep(settings.heartbeat.duration()).await;
                continue;
            }
            self.aim(&extents, now_ms).await?;
            self.connectors.look(&self.client, now_ms, settings.retry_most.as_i64()).await;
            let (mut is_stated, until) = (false, instant() + settings.heartbeat.duration());
            while !is_stated || instant() < until {
                if !is_stated && (self.has_reached() || instant() >= until) {
                    self.heartbeat().await?;
                    is_stated = true;
                } else if self.read(&extents).await?.is_break() {
                    return Ok(());
                }
            }
            // The next round may move lanes.
            let batches = lock(&self.reader).cut(false);
            self.publisher.publish_all(batches).await;
            known.change(self.table, |table| table.trouble = None);
        }
    }

    /// Those of all topics that can be read, and why another cannot.
    async fn extents(&self) -> Result<(Extents, Option<String>), String> {
        let (mut extents, mut absent) = (BTreeMap::new(), None);
        for topic in &self.topics {
            match self.client.extent(topic).await? {
                Ok(extent) => _ = extents.insert(topic.clone(), extent),
                Err(reason) => absent = Some(reason),
            }
        }
        Ok((extents, absent))
    }

    /// True: a topic without an id was created again.
    async fn check_marks(&mut self, extents: &Extents) -> Result<bool, String> {
        let mut found = BTreeMap::new();
        for (name, extent) in extents {
            let wanted = lock(&self.reader).progress.topic(name).marks.wanted(extent);
            if let Some(mark) = wanted {
                found.insert(name, self.client.messages_from(name, mark.partition, mark.offset, 1).await?);
            }
        }
        let mut reader = lock(&self.reader);
        let mut is_another = false;
        for (name, extent) in extents {
            let topic = reader.progress.topic(name);
            if !topic.marks.check(extent, found.get(name).and_then(|messages| messages.first())) {
                topic.note_created_again();
                is_another = true;
            }
        }
        Ok(is_another)
    }

    fn add_marks(&self, extents: &Extents, messages: &[TopicMessage]) {
        for (name, _) in extents.iter().filter(|(_, extent)| extent.id == 0) {
            if let Some(last) = messages.iter().rfind(|message| message.topic == *name) {
                lock(&self.reader).progress.topic(name).marks.add(last);
            }
        }
    }

    /// True: a lane goes on at another offset.
    fn observe(&self, extents: &Extents, now_ms: i64) -> bool {
        self.note_lateness(extents);
        let (mut reader, mut has_moved) = (lock(&self.reader), false);
        extents.iter().for_each(|(name, extent)| has_moved |= reader.progress.topic(name).observe(extent, now_ms));
        has_moved
    }

    /// Tells the reader where compaction may be ahead of it.
    fn note_lateness(&self, extents: &Extents) {
        let CaptureParts { settings, clock, .. } = &self.source.parts;
        let TopicReader { progress, compacted, .. } = &mut *lock(&self.reader);
        // The cleaner leaves the newest segment alone, so a reader that keeps up is safe.
        let grace_ms = if self.is_assigned { settings.silence.as_i64() } else { 0 };
        for (name, extent) in extents {
            let Some(lag_ms) = extent.cleanup.compacts_after_ms else { continue };
            *compacted.entry(name.clone()).or_default() |= match progress.was_read {
                true => clock.now_ms() - progress.read_ms > lag_ms.max(grace_ms),
                false => !self.is_assigned && progress.topic(name).lanes.values().any(|lane| !lane.columns.is_empty()),
            };
        }
    }

    /// Carries out orders, new rules and recounts, now that it is known what the topics still have. True: the progress has changed.
    async fn reconsider(&mut self, now_ms: i64) -> Result<bool, String> {
        let TopicSource { parts, checkpoints, .. } = self.source;
        let orders = parts.known.get(self.table);
        // Before the consumer starts, a batch might begin a generation whose gap is not stated yet.
        if self.is_assigned {
            self.flush().await?;
        }
        let (before, rules) = {
            let reader = lock(&self.reader);
            (reader.progress.clone(), reader.rules.clone())
        };
        let (mut progress, has_key) = (before.clone(), !rules.table.key.is_empty());
        if orders.wants_pass {
            warn!(table = self.table, gap = orders.gap, "an operator does without what cannot be counted");
            progress.pass();
        }
        if orders.wants_reading.is_some() {
            progress.reread(has_key, now_ms);
        } else if progress.was_read {
            progress.heal(has_key, now_ms);
        }
        progress.use_rules(rules.digest(), has_key, now_ms);
        let has_changed = progress != before;
        if has_changed {
            let mut runs = self.flush_owners().await?;
            if let Some(runs) = runs.as_mut().filter(|_| progress.generation != before.generation) {
                runs.clear();
                progress.has_all_owners = true;
            }
            checkpoints.set(self.table, progress.clone(), runs);
            checkpoints.save().await.map_err(|error| error.to_text())?;
        }
        parts.known.change(self.table, |table| {
            table.wants_pass &= !orders.wants_pass;
            table.wants_reading.take_if(|_| orders.wants_reading.is_some());
            table.reading.get_or_insert_default().rules = progress.was_read.then_some(progress.rules);
        });
        Ok(has_changed)
    }

    /// Sets the ends to reach next, and starts the consumer.
    async fn aim(&mut self, extents: &Extents, now_ms: i64) -> Result<(), String> {
        let lanes =
            extents.iter().flat_map(|(name, it)| it.offsets.iter().map(|(at, (_, end))| (name.clone(), *at, *end)));
        let ends: LaneOffsets = lanes.collect();
        if !std::mem::replace(&mut self.is_assigned, true) {
            let TableProgress { topics, was_read, .. } = lock(&self.reader).progress.clone();
            if !was_read {
                self.state(Some(TopicGap::Reading), 0).await;
            }
            let starts = ends.iter().map(|(name, at, _)| (name.clone(), *at, topics[name].lanes[at].next)).collect();
            self.client.assign(starts).await?;
        }
        self.ends.get_or_insert((now_ms, ends));
        Ok(())
    }

    fn has_reached(&self) -> bool {
        let topics = &lock(&self.reader).progress.topics;
        self.ends
            .as_ref()
            .is_some_and(|(_, ends)| ends.iter().all(|(name, at, end)| topics[name].lanes[at].next >= *end))
    }

    /// Breaks if a topic is gone. The next attempt states that, and has a new consumer if the topic returns.
    async fn read(&mut self, extents: &Extents) -> Result<ControlFlow<()>, String> {
        let fetched = self.client.fetch().await?;
        self.note_lateness(extents);
        self.add_marks(extents, &fetched.messages);
        let mut messages = fetched.messages.into_iter();
        while let Some(first) = messages.as_slice().first() {
            if let Some(registry) = &self.registry {
                let mut decoder = std::mem::take(&mut lock(&self.reader).decoder);
                registry.supply(&mut decoder, first, self.source.parts.clock.now_ms()).await?;
                lock(&self.reader).decoder = decoder;
            }
            let (reader, has_registry) = (self.reader.clone(), self.registry.is_some());
            let owners = self.owners.clone();
            let work =
                move || decode(&mut lock(&reader), owners.as_deref().map(lock).as_deref_mut(), messages, has_registry);
            messages = OffThread.run(work).await;
            if let Some(error) = lock(&self.reader).index_failure.take() {
                self.source.checkpoints.forget_owners(self.table);
                return Err(format!("the index of its kept merchants has failed: {error:#}"));
            }
        }
        if self.owners.as_deref().is_some_and(|index| lock(index).is_full()) {
            self.flush_owners().await?;
        }
        fetched.reached.iter().for_each(|(name, at, offset)| lock(&self.reader).skip_to(name, *at, *offset));
        let is_repeating = lock(&self.reader).progress.topics.values().any(TopicProgress::is_repeating);
        if is_repeating && !self.status.has_gap() {
            self.state(Some(TopicGap::Repeating), 0).await;
        }
        if self.are_rows_due(extents) {
            let reader = self.reader.clone();
            self.publisher.publish_all(OffThread.run(move || lock(&reader).cut(false)).await).await;
        }
        self.report();
        if fetched.is_truncated {
            for topic in lock(&self.reader).progress.topics.values_mut() {
                topic.lost.get_or_insert_with(|| "may have lost messages in an unclean election".into());
            }
        }
        if fetched.is_truncated || fetched.is_out_of_range {
            self.flush_all().await?;
            return Err("a topic no longer has the offset that was to be read".into());
        }
        if fetched.absent.is_some() {
            self.flush_all().await?;
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// A fetch has only a few rows for each lane and partition. So those of a backlog wait for others, until the next heartbeat.
    fn are_rows_due(&self, extents: &Extents) -> bool {
        let (settings, reader) = (&self.source.parts.settings, lock(&self.reader));
        let mut unread = 0;
        for (name, extent) in extents {
            let lanes = &reader.progress.topics[name].lanes;
            unread += extent.offsets.iter().map(|(at, (_, end))| end.saturating_sub(lanes[at].next)).sum::<u64>();
        }
        reader.uncut_bytes() > if unread > settings.batch_rows as u64 { settings.batch_bytes.bytes() / 2 } else { 0 }
    }

    fn report(&self) {
        let (TopicSource { parts, report, .. }, mut reader) = (self.source, lock(&self.reader));
        for fault in reader.faults.drain(..) {
            warn!(source = parts.source.name, table = self.table, fault, "a message cannot be counted");
        }
        if let changes @ 1.. = std::mem::take(&mut reader.changes) {
            parts
                .metrics
                .changes_ingested
                .get_or_create(&SourceLabel { source: parts.source.name.clone() })
                .inc_by(changes);
            report.send_modify(|report| report.changes += changes);
        }
    }

    /// As `flush_all`. But the progress waits while the index of kept merchants is not due.
    async fn flush(&mut self) -> Result<(), String> {
        if instant() >= self.next_flush || !self.has_unflushed_owners() {
            return self.flush_all().await;
        }
        let batches = lock(&self.reader).cut(true);
        self.publish(batches).await;
        Ok(())
    }

    /// Waits until mq has all that was read, and hands the progress to the checkpoint.
    async fn flush_all(&mut self) -> Result<(), String> {
        let batches = lock(&self.reader).cut(true);
        self.publish(batches).await;
        if self.has_unflushed_owners() {
            self.next_flush = instant() + self.source.parts.settings.save.duration() * SAVE_FACTOR;
        }
        let runs = self.flush_owners().await?;
        self.source.checkpoints.set(self.table, lock(&self.reader).progress.clone(), runs);
        Ok(())
    }

    fn has_unflushed_owners(&self) -> bool {
        self.owners.as_deref().is_some_and(|index| !lock(index).is_flushed())
    }

    async fn flush_owners(&mut self) -> Result<KeptRuns, String> {
        let Some(index) = self.owners.clone() else { return Ok(None) };
        let erased = self.source.parts.erased_owners();
        let flushed = OffThread.run(move || lock(&index).flush(erased)).await;
        flushed.map(Some).map_err(|error| {
            if !is_disk_full(&error) {
                self.source.checkpoints.forget_owners(self.table);
            }
            format!("the index of its kept merchants cannot be written: {error:#}")
        })
    }

    async fn heartbeat(&mut self) -> Result<(), String> {
        let parts = &self.source.parts;
        let reached_ms = self.has_reached().then(|| self.ends.take()).flatten().map(|(at_ms, _)| at_ms);
        if let Some(at_ms) = reached_ms {
            let mut reader = lock(&self.reader);
            (reader.progress.was_read, reader.progress.read_ms) = (true, at_ms);
            reader.compacted.values_mut().for_each(|is_late| *is_late = false);
        }
        self.flush().await?;
        let (gaps, reasons): (Vec<_>, Vec<_>) = lock(&self.reader).gaps(parts.source.snapshot).into_iter().unzip();
        parts.known.change(self.table, |table| table.gap = (!reasons.is_empty()).then(|| reasons.join("; ")));
        // Before the end, a gap that a predecessor has stated may not be found again yet.
        if reached_ms.is_some() || !gaps.is_empty() {
            let watermark_ms = reached_ms.map_or(0, |at_ms| self.watermark_ms(at_ms));
            self.state(gaps.first().copied(), watermark_ms).await;
        }
        Ok(())
    }

    /// For topics that were read as far as they went at this time. Notes a connector that has stopped.
    fn watermark_ms(&self, reached_ms: i64) -> i64 {
        let stopped = self.connectors.stopped(&lock(&self.reader).progress, reached_ms);
        let reason = stopped.as_ref().map(|StoppedConnector { heartbeat_topic, .. }| {
            format!("its connector sends no more heartbeats to {heartbeat_topic}. Start it; or delete that topic if they are switched off")
        });
        self.source.parts.known.change(self.table, |table| table.stopped_connector = reason);
        stopped.map_or(reached_ms, |connector| connector.since_ms)
    }

    /// `at_ms`: the watermark, or 0.
    async fn state(&mut self, gap: Option<TopicGap>, at_ms: i64) {
        if self.status.is_restating(gap) {
            let batches = lock(&self.reader).lane_ends();
            self.publish(batches).await;
        }
        for span in self.status.heartbeat(gap) {
            let batches = lock(&self.reader).empty_batches(STATUS_STREAM, span, BatchTime::watermark(at_ms));
            self.publish(batches).await;
        }
    }

    async fn publish(&mut self, batches: Vec<OutgoingBatch>) {
        self.publisher.publish_all(batches).await;
        self.publisher.drain().await;
    }
}

/// Reads up to a message whose schema has to be fetched. Gives the rest.
fn decode(
    reader: &mut TopicReader,
    mut index: Option<&mut OwnerIndex>,
    mut messages: std::vec::IntoIter<TopicMessage>,
    has_registry: bool,
) -> std::vec::IntoIter<TopicMessage> {
    while let Some(message) =
        messages.as_slice().first().filter(|it| !has_registry || reader.decoder.lacks(it).is_none())
    {
        reader.read(message, index.as_mut().map(|index| &mut index.owners as _));
        messages.next();
    }
    messages
}

/// Also gives the index of kept merchants that goes with it.
async fn resume(
    source: &TopicSource,
    captured: &CapturedTable,
    rules: &RowRules,
) -> Result<(TableProgress, KeptRuns), String> {
    let mut progress = own_progress(source, captured, rules.digest()).await?;
    let is_new = progress.topics.is_empty();
    let runs = source.checkpoints.owners(&captured.table.name).filter(|_| rules.keeps_owners && !is_new);
    if runs.is_none() {
        progress.has_all_owners = rules.keeps_owners && is_new && !progress.has_other_rows;
    }
    if rules.keeps_owners && runs.is_none() && !is_new {
        // So its messages are read again, as far as they are left.
        progress.rules = 0;
    }
    Ok((progress, rules.keeps_owners.then(|| runs.unwrap_or_default())))
}

/// The checkpoint's progress, if the counted rows are its own. Otherwise a new one.
async fn own_progress(source: &TopicSource, captured: &CapturedTable, rules: u64) -> Result<TableProgress, String> {
    let (parts, stream) = (&source.parts, source.parts.stream(captured));
    let entries: BTreeSet<String> = captured.patterns.iter().map(|pattern| pattern.text.clone()).collect();
    let known =
        source.checkpoints.get(&captured.table.name).filter(|it| it.stream == stream && it.entries.is_subset(&entries));
    let (mut newest, mut has_other_rows) = ((0, false), false);
    for partition in (0..if known.is_some() { 1 } else { parts.partitions }).map(PartitionId) {
        let Some(counted) = &parts.counted else { break };
        // With a checkpoint, rows need not wait for an owner.
        let most = if known.is_some() { Duration::from_secs(1) } else { parts.settings.answer.duration() };
        let found = match counted.once((&captured.table, partition), most, |_| true).await {
            Err(_) if known.is_some() => break,
            found => found.map_err(|error| error.to_text())?,
        };
        let streams = found.sources.iter().filter_map(|(id, it)| Some((stream_incarnation(id, &stream)?, it.top())));
        newest = streams.map(|(id, top)| (generation(id), top == Position::LAST)).fold(newest, Ord::max);
        has_other_rows |= !found.is_empty;
    }
    Ok(match known {
        // A new entry may choose messages that were skipped.
        Some(known) if newest <= (known.generation, false) && known.entries != entries => {
            TableProgress { entries, rules: 0, ..known }
        }
        Some(known) if newest <= (known.generation, false) => known,
        _ => {
            let (has_other_rows, seen) =
                (has_other_rows || known.is_some(), TableGeneration { number: newest.0, readings: 0 });
            let generation = if has_other_rows { seen } else { seen.anew(parts.clock.now_ms()) }.number;
            TableProgress { stream, entries, generation, rules, has_other_rows, ..TableProgress::default() }
        }
    })
}
