//! The ground truth: every batch that mq got, or kv directly, in its order, and the expected blocks after any part of
//! them.
//!
//! Invariant: the first batch with a position decides its content, rows or none. That is also the order in which gates
//! read.

use std::collections::BTreeMap;

use hashbrown::{HashMap, HashSet};
use holdfast::model::applied::{Applied, NewPart, Progress};
use holdfast::model::batch::Batch;
use holdfast::model::gap_note::GapNote;
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::{Position, Span};
use holdfast::tiers::mq::Offset;
use xxhash_rust::xxh3::xxh3_64;

use crate::shop::{self, BlockName, Change, Order};

/// A subset of all batches.
#[derive(Debug, Clone, PartialEq)]
pub enum Cut {
    /// The first batches.
    Prefix(usize),
    /// Any other set of positions.
    Set(Box<Applied>),
}

#[derive(Debug)]
struct StoredBatch {
    source: SourceId,
    span: Span,
    /// The true time of its acknowledgement.
    acknowledged_ms: Option<i64>,
    /// The changes whose positions it was the first to have.
    decided: Vec<(Position, Change)>,
}

#[derive(Debug)]
struct Partition {
    stored: Vec<StoredBatch>,
    applied: Applied,
    /// The number of first batches, by the digest of their positions.
    prefixes: HashMap<u64, usize>,
    set_digest: u64,
    by_offset: HashMap<Offset, usize>,
    /// Batches that kv got directly.
    direct: HashMap<(SourceId, Span), usize>,
    /// What mq has had: only this can be replayed.
    in_mq: Applied,
    /// Digests of the rows that clients sent, and of the batches that captures sent to gates.
    sent_rows: HashSet<u64>,
    sent_batches: HashSet<u64>,
    /// The digests of each block, with the number of batches from which each is valid.
    blocks: BTreeMap<BlockName, Vec<(usize, u64)>>,
    /// By merchant.
    rows: HashMap<i64, Vec<Change>>,
    /// Requests whose rows replace others, when they were stored once more.
    retries: Vec<Vec<Change>>,
    tags: HashSet<i64>,
    /// Digests of all batches.
    batches: HashSet<u64>,
    /// The database's changes, with the time of each row in microseconds.
    made: Vec<(Position, i64)>,
}

#[derive(Debug)]
pub struct Truth {
    partitions: Vec<Partition>,
}

impl Truth {
    pub fn new() -> Self {
        let partition = |_| Partition {
            stored: Vec::new(),
            applied: Applied::default(),
            prefixes: HashMap::from([(0, 0)]),
            set_digest: 0,
            by_offset: HashMap::new(),
            direct: HashMap::new(),
            in_mq: Applied::default(),
            sent_rows: HashSet::new(),
            sent_batches: HashSet::new(),
            blocks: BTreeMap::new(),
            rows: HashMap::new(),
            retries: Vec::new(),
            tags: HashSet::new(),
            batches: HashSet::new(),
            made: Vec::new(),
        };
        Self { partitions: shop::partitions().map(partition).collect() }
    }

    fn of(&self, partition: PartitionId) -> &Partition {
        &self.partitions[usize::from(partition.0)]
    }

    /// The database has changed a row.
    pub fn changed(&mut self, position: Position, order: &Order) {
        self.partitions[usize::from(order.partition().0)].made.push((position, order.at_us));
    }

    /// The database's changes of the partition.
    pub fn made(&self, partition: PartitionId) -> &[(Position, i64)] {
        &self.of(partition).made
    }

    /// mq has stored a batch.
    pub fn stored_in_mq(&mut self, partition: PartitionId, offset: Offset, batch: &Batch) {
        let this = &mut self.partitions[usize::from(partition.0)];
        // Gates publish empty batches to test whether mq accepts writes.
        if !batch.header.source.is_mq() {
            this.by_offset.insert(offset, this.stored.len());
            this.in_mq.add(&batch.header.source, batch.header.span, 0);
            this.add(batch);
        }
    }

    /// A client sends these rows.
    pub fn rows_sent(&mut self, partition: PartitionId, rows: &[u8]) {
        self.partitions[usize::from(partition.0)].sent_rows.insert(xxh3_64(rows));
    }

    /// A capture sends this batch to a gate.
    pub fn sent_directly(&mut self, partition: PartitionId, batch: &Batch) {
        self.partitions[usize::from(partition.0)].sent_batches.insert(batch_digest(batch));
    }

    /// What mq has or has had.
    pub fn in_mq(&self, partition: PartitionId) -> &Applied {
        &self.of(partition).in_mq
    }

    /// kv has stored a batch. Returns whether kv got it before mq.
    pub fn stored_in_kv(&mut self, partition: PartitionId, batch: &Batch) -> bool {
        let this = &mut self.partitions[usize::from(partition.0)];
        let header = &batch.header;
        let is_new = is_of_source(batch) && this.applied.admit(&header.source, header.span) != NewPart::None;
        if is_new {
            this.direct.insert((header.source.clone(), header.span), this.stored.len());
            this.add(batch);
        }
        is_new
    }

    /// A sender was told that kv has a batch. For captures only mq's acknowledgement counts.
    pub fn acknowledged_by_kv(&mut self, partition: PartitionId, batch: &Batch, now_ms: i64) {
        let this = &mut self.partitions[usize::from(partition.0)];
        if !batch.header.source.is_pushed() {
            return;
        }
        if let Some(index) = this.direct.get(&(batch.header.source.clone(), batch.header.span)) {
            this.stored[*index].acknowledged_ms.get_or_insert(now_ms);
        }
    }

    /// Whether mq or the source's log still has all of this.
    pub fn is_replayable(&self, partition: PartitionId, batches: &[Batch]) -> bool {
        let in_mq = &self.of(partition).in_mq;
        let has = |batch: &Batch| in_mq.admit(&batch.header.source, batch.header.span) == NewPart::None;
        batches.iter().filter(|batch| batch.header.source.is_pushed()).all(has)
    }

    /// Whether all pushed changes that kv has are in this state, too, or came to mq since `young_ms`.
    pub fn is_kept(&self, partition: PartitionId, in_kv: &Applied, state: &Applied, young_ms: i64) -> bool {
        let this = self.of(partition);
        let in_mq = |batch: &StoredBatch| {
            batch.acknowledged_ms.is_none_or(|at_ms| at_ms >= young_ms)
                && this.in_mq.admit(&batch.source, batch.span) == NewPart::None
        };
        let has = |applied: &Applied, batch: &StoredBatch| applied.admit(&batch.source, batch.span) == NewPart::None;
        let mut pushed = this.stored.iter().filter(|batch| batch.source.is_pushed());
        pushed.all(|batch| in_mq(batch) || has(state, batch) || !has(in_kv, batch))
    }

    /// Whether no change was ever stored there.
    pub fn has_nothing(&self, partition: PartitionId, source: &SourceId, span: Span) -> bool {
        let is_there = |batch: &StoredBatch| {
            batch.source == *source && batch.decided.iter().any(|(position, _)| span.contains(*position))
        };
        !self.of(partition).stored.iter().any(is_there)
    }

    /// The sender of the batch at this offset got its acknowledgement.
    pub fn acknowledged(&mut self, partition: PartitionId, offset: Offset, now_ms: i64) {
        let partition = &mut self.partitions[usize::from(partition.0)];
        if let Some(index) = partition.by_offset.get(&offset) {
            partition.stored[*index].acknowledged_ms.get_or_insert(now_ms);
        }
    }

    pub fn batches(&self, partition: PartitionId) -> usize {
        self.of(partition).stored.len()
    }

    /// All batches.
    pub fn whole(&self, partition: PartitionId) -> Cut {
        Cut::Prefix(self.batches(partition))
    }

    /// Whether exactly this batch was stored in mq, or its sender sent exactly these rows.
    pub fn has_batch(&self, partition: PartitionId, batch: &Batch) -> bool {
        let this = self.of(partition);
        // Batches without rows were made by the gate.
        let is_known = batch.header.rows == 0
            || this.sent_rows.contains(&xxh3_64(&shop::encoded_rows(batch.header.schema, &batch.body)));
        let is_offered = batch.header.source.is_pushed() && is_known;
        let digest = batch_digest(batch);
        is_offered || this.batches.contains(&digest) || this.sent_batches.contains(&digest)
    }

    pub fn has_rows_of(&self, partition: PartitionId, tag: i64) -> bool {
        self.of(partition).tags.contains(&tag)
    }

    pub fn cut(&self, partition: PartitionId, applied: &Applied) -> Cut {
        match self.of(partition).prefixes.get(&set_digest(applied)) {
            Some(batches) => Cut::Prefix(*batches),
            None => Cut::Set(Box::new(applied.clone())),
        }
    }

    /// The expected digest of a block; 0: no rows.
    pub fn digest(&self, partition: PartitionId, name: BlockName, cut: &Cut) -> u64 {
        let this = self.of(partition);
        match cut {
            Cut::Prefix(batches) => this.blocks.get(&name).map_or(0, |states| {
                let later = states.partition_point(|(from, _)| from <= batches);
                later.checked_sub(1).map_or(0, |last| states[last].1)
            }),
            Cut::Set(_) => shop::true_digest((name.0, name.1), this.changes(name.2, cut).into_iter()),
        }
    }

    /// A gate that cannot know of a request's first attempt gives its retry another arrival. The rows count once, with either.
    pub fn is_by_retry(&self, partition: PartitionId, name: BlockName, cut: &Cut, digest: u64) -> bool {
        let this = self.of(partition);
        this.retries.iter().any(|retry| {
            let (first, others): (Vec<_>, Vec<_>) =
                this.changes(name.2, cut).into_iter().partition(|it| it.tag == retry[0].tag);
            let retried = retry.iter().filter(|change| change.order.merchant == name.2);
            !first.is_empty() && digest == shop::true_digest((name.0, name.1), others.into_iter().chain(retried))
        })
    }

    /// A batch that was acknowledged before `before_ms`, but is not in the cut.
    pub fn acknowledged_but_absent(&self, partition: PartitionId, cut: &Cut, before_ms: i64) -> Option<String> {
        let this = self.of(partition);
        let absent = |index: usize, landing: &StoredBatch| match cut {
            Cut::Prefix(batches) => index >= *batches && !landing.decided.is_empty(),
            Cut::Set(applied) => {
                !landing.decided.is_empty() && applied.admit(&landing.source, landing.span) != NewPart::None
            }
        };
        let start = if let Cut::Prefix(batches) = cut { *batches } else { 0 };
        let rest = this.stored.iter().enumerate().skip(start);
        rest.filter(|(_, landing)| landing.acknowledged_ms.is_some_and(|at_ms| at_ms < before_ms))
            .find(|(index, landing)| absent(*index, landing))
            .map(|(_, landing)| format!("{} {} at {:?}", landing.source, landing.span, landing.acknowledged_ms))
    }

    /// Whether `later` contains all of `earlier`.
    pub fn covers(&self, partition: PartitionId, later: &Cut, earlier: &Cut) -> bool {
        let as_set = |cut: &Cut| match cut {
            Cut::Set(applied) => {
                let mut applied = (**applied).clone();
                applied.forget(&[SourceId::mq()]);
                applied
            }
            Cut::Prefix(batches) => {
                let mut applied = Applied::default();
                self.of(partition).stored[..*batches].iter().for_each(|l| applied.add(&l.source, l.span, 0));
                applied
            }
        };
        match (later, earlier) {
            (Cut::Prefix(later), Cut::Prefix(earlier)) => later >= earlier,
            _ => as_set(later).covers(&as_set(earlier)),
        }
    }

    pub fn set_digest(&self, partition: PartitionId) -> u64 {
        self.of(partition).set_digest
    }
}

impl Partition {
    fn changes(&self, merchant: i64, cut: &Cut) -> Vec<&Change> {
        let counted = self.stored.iter().enumerate().flat_map(|(index, batch)| {
            batch.decided.iter().filter(move |(position, _)| match cut {
                Cut::Prefix(batches) => index < *batches,
                Cut::Set(applied) => {
                    applied.admit(&batch.source, Span::new(Position(position.0 - 1), *position)) == NewPart::None
                }
            })
        });
        counted.map(|(_, change)| change).filter(|change| change.order.merchant == merchant).collect()
    }

    fn add(&mut self, batch: &Batch) {
        let header = &batch.header;
        let before = self.applied.get(&header.source).map_or(0, |progress| source_digest(&header.source, progress));
        let new = self.applied.admit(&header.source, header.span);
        self.applied.add(&header.source, header.span, 0);
        let after = self.applied.get(&header.source).map_or(0, |progress| source_digest(&header.source, progress));
        let mut decided = if new == NewPart::None { Vec::new() } else { shop::changes_of(batch) };
        if let NewPart::Some(spans) = &new {
            decided.retain(|(position, _)| spans.iter().any(|span| span.contains(*position)));
        }
        if new == NewPart::None && header.rows > 0 && shop::table().has_upserts(header.schema) {
            self.retries.push(shop::changes_of(batch).into_iter().map(|(_, change)| change).collect());
        }
        self.batches.insert(batch_digest(batch));
        self.take(&decided);
        let (source, span) = (header.source.clone(), header.span);
        self.stored.push(StoredBatch { source, span, acknowledged_ms: None, decided });
        self.set_digest = self.set_digest.wrapping_sub(before).wrapping_add(after);
        self.prefixes.insert(self.set_digest, self.stored.len());
    }

    fn take(&mut self, decided: &[(Position, Change)]) {
        let mut touched = HashSet::new();
        for (_, change) in decided {
            let merchant = change.order.merchant;
            self.rows.entry(merchant).or_default().push(change.clone());
            self.tags.insert(change.tag);
            // A row may have been in another day before.
            touched.extend(shop::DAYS.map(|day| (day, merchant)));
        }
        for (day, merchant) in touched {
            for window in shop::WINDOWS {
                let digest = shop::true_digest((window, day), self.rows[&merchant].iter());
                let states = self.blocks.entry((window, day, merchant)).or_default();
                states.push((self.stored.len() + 1, digest));
            }
        }
    }
}

/// False for a gate's own notes: skipped offsets of mq, and shed rows.
pub fn is_of_source(batch: &Batch) -> bool {
    !batch.header.source.is_mq() && GapNote::from_batch(batch).is_none()
}

fn batch_digest(batch: &Batch) -> u64 {
    let Batch { header, body } = batch;
    xxh3_64(body)
        ^ name_digest(&header.source).wrapping_mul(3)
        ^ (header.span.from.0 as u64) << 32
        ^ header.span.to.0 as u64
}

fn source_digest(source: &SourceId, progress: &Progress) -> u64 {
    let mut bytes = Vec::with_capacity(64);
    bytes.extend_from_slice(&name_digest(source).to_le_bytes());
    bytes.extend_from_slice(&progress.high().0.to_le_bytes());
    for span in progress.beyond() {
        bytes.extend_from_slice(&span.from.0.to_le_bytes());
        bytes.extend_from_slice(&span.to.0.to_le_bytes());
    }
    xxh3_64(&bytes)
}

fn name_digest(source: &SourceId) -> u64 {
    match source {
        SourceId::Stream { name, incarnation } => xxh3_64(name.as_bytes()) ^ incarnation.wrapping_mul(0x9e37_79b9),
        SourceId::Request(id) => xxh3_64(&id.to_le_bytes()),
    }
}

/// The digest of a set of positions: the sum over all sources, so that a change of one is cheap.
fn set_digest(applied: &Applied) -> u64 {
    // Offsets of mq are no changes.
    applied
        .iter()
        .filter(|(source, _)| !source.is_mq())
        .fold(0, |sum, (source, progress)| sum.wrapping_add(source_digest(source, progress)))
}
