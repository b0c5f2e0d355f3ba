//! One run: a generated view over generated changes, first with faults, then without until the view has converged.
//!
//! Invariant: the seed decides everything.

use std::rc::Rc;

use holdfast::model::batch::Batch;
use holdfast::model::id::{Key, PartitionId};
use holdfast::model::units::ByteSize;
use holdfast::model::view_batch::ViewBatchStep;
use holdfast::query::maintained::ViewLimits;
use holdfast::tiers::archive::encoded_rows::EncodedRows;
use holdfast::tiers::archive::rows_file::partition_keys;

use super::ViewBug;
use super::checks::{self, CheckedAnswers, ViewChecker};
use super::cluster::Cluster;
use super::feed::Feed;
use super::generator::SqlGenerator;
use super::market::{self, Market, SELLERS, VIEW};
use super::memory_store::MemoryStore;
use super::task::{Checkpoint, ViewTask};
use crate::checkers::{Checked, Violation, ensure};
use crate::random::Random;
use crate::shop::{self, DAY_MS, LAST_DAY, PARTITIONS};

const TICK_MS: i64 = 100;
const TROUBLED_TICKS: usize = 120;
/// After the last fault and the last change, the view has so long to converge.
const CALM_TICKS: usize = 150;
/// It must then send no row for so long.
const QUIET_TICKS: usize = 10;

/// A batch on its way to mq.
struct SentBatch {
    arrives_ms: i64,
    partition: PartitionId,
    batch: Batch,
}

pub struct ViewRun {
    random: Random,
    pub now_ms: i64,
    bug: Option<ViewBug>,
    has_one_source: bool,
    limits: ViewLimits,
    market: Market,
    feed: Feed,
    pub cluster: Cluster,
    pub task: ViewTask,
    /// One that was replaced, and does not know.
    zombie: Option<ViewTask>,
    checkpoints: Vec<Checkpoint>,
    sent: Vec<SentBatch>,
    sent_rows: u64,
    /// Of those, the ones whose seller the task knew to be deleted.
    deleted_rows: usize,
    checker: ViewChecker,
}

impl ViewRun {
    pub fn new(seed: u64, bug: Option<ViewBug>) -> Self {
        let mut random = Random::new(seed);
        let has_one_source = random.percent(40);
        let sql = SqlGenerator { random: &mut random, has_one_source, may_mix_sellers: false }.view();
        let catalog = market::catalog(&sql, true).unwrap_or_else(|refusal| panic!("{sql}: {refusal}"));
        let mut cluster = Cluster::new(catalog, ByteSize(*random.pick(&[4_000, 20_000, 200_000])));
        let (owed_bytes, batch_bytes) = (*random.pick(&[1_500, 1 << 20, 1 << 20]), *random.pick(&[400, 1 << 20]));
        let limits = ViewLimits { partitions: PARTITIONS, owed_bytes, batch_bytes };
        let (mut market, now_ms) = (Market::default(), i64::from(LAST_DAY) * DAY_MS + DAY_MS / 2);
        (0..40).for_each(|_| market.transact(&mut random, now_ms));
        Self {
            task: ViewTask::start(&mut cluster, limits, None, bug),
            random,
            now_ms,
            bug,
            has_one_source,
            limits,
            market,
            feed: Feed::default(),
            cluster,
            zombie: None,
            checkpoints: Vec::new(),
            sent: Vec::new(),
            sent_rows: 0,
            deleted_rows: 0,
            checker: ViewChecker::default(),
        }
    }

    pub fn run(mut self) -> Result<CheckedAnswers, Violation> {
        for _ in 0..TROUBLED_TICKS {
            if self.random.percent(60) {
                self.market.transact(&mut self.random, self.now_ms);
            }
            if self.random.percent(12) {
                self.fault();
            }
            self.tick(true)?;
        }
        self.converge()?;
        Ok(self.checker.checked)
    }

    pub fn converge(&mut self) -> Checked {
        self.market.correct_notes(self.now_ms);
        self.zombie = None;
        let (last_ms, mut quiet_ticks) = (self.now_ms, 0);
        for _ in 0..CALM_TICKS {
            let sent_rows = self.sent_rows;
            self.tick(false)?;
            let answers = shop::partitions().filter_map(|partition| checks::answer(&mut self.cluster, partition, None));
            let current: Vec<_> = answers.filter(|answer| answer.is_exact && answer.as_of_ms > last_ms).collect();
            let is_quiet = current.len() == usize::from(PARTITIONS) && sent_rows == self.sent_rows;
            quiet_ticks = if is_quiet { quiet_ticks + 1 } else { 0 };
            if quiet_ticks == QUIET_TICKS {
                return current
                    .iter()
                    .try_for_each(|answer| self.checker.check_last(&self.cluster, &self.market, answer));
            }
        }
        ensure(false, "converges", || format!("{:?}", self.task.maintainer.progress()))
    }

    /// Changes rows without any fault, and checks nothing.
    pub fn change_unchecked(&mut self, transactions: usize) {
        (0..transactions).for_each(|_| self.market.transact(&mut self.random, self.now_ms));
        (0..QUIET_TICKS).for_each(|_| self.advance(false));
    }

    /// Rows change and are counted, while the view's task is away.
    pub fn change_without_task(&mut self, duration_ms: i64) {
        for _ in 0..duration_ms / TICK_MS {
            self.now_ms += TICK_MS;
            self.market.transact(&mut self.random, self.now_ms);
            for (partition, batch) in self.feed.batches(&self.market, &self.cluster.catalog, self.now_ms, None) {
                self.cluster.publish(partition, batch);
            }
            self.cluster.tick(self.now_ms);
        }
    }

    pub fn verify(&mut self) {
        if self.task.maintainer.can_verify() {
            self.task.maintainer.begin_verification(MemoryStore::default(), self.cluster.deleted_keys.clone()).unwrap();
        }
    }

    fn fault(&mut self) {
        let partition = PartitionId(self.random.below(PARTITIONS.into()) as u16);
        match self.random.below(13) {
            0 | 1 => self.cluster.restart(partition),
            2 => {
                self.cluster.tiers.kv.clear(partition);
                self.cluster.restart(partition);
            }
            3 => {
                self.cluster.tiers.kv.lose_last_writes(partition, self.random.below(8));
                self.cluster.restart(partition);
            }
            4 | 5 => self.zombie = Some(self.replace_task()),
            6 => _ = self.replace_task(),
            7 => {
                self.checkpoints.clear();
                self.replace_task();
            }
            8 if self.cluster.deleted_keys.len() < 2 => {
                self.cluster.delete_key(Key::int(self.random.between(1, SELLERS)))
            }
            9 => self.change_sql(),
            10 => self.verify(),
            _ => self.checkpoints.extend(self.task.checkpoint()),
        }
        if self.bug == Some(ViewBug::IndexForgets) {
            self.task.maintainer.store().forget_a_key();
        }
    }

    /// Gives the one that has run so far. Any checkpoint will do.
    pub fn replace_task(&mut self) -> ViewTask {
        let mut from = self.checkpoints.get(self.random.below(self.checkpoints.len())).cloned();
        if let (Some(from), Some(ViewBug::CheckpointOfTwoMoments)) = (&mut from, self.bug) {
            from.store = self.task.maintainer.store().clone();
        }
        let next = ViewTask::start(&mut self.cluster, self.limits, from, self.bug);
        std::mem::replace(&mut self.task, next)
    }

    fn change_sql(&mut self) {
        let has_one_source = self.has_one_source;
        let sql = SqlGenerator { random: &mut self.random, has_one_source, may_mix_sellers: false }.view();
        self.use_sql(&sql);
    }

    pub fn use_sql(&mut self, sql: &str) {
        self.cluster.catalog = market::catalog(sql, true).unwrap_or_else(|refusal| panic!("{sql}: {refusal}"));
        shop::partitions().for_each(|partition| self.cluster.restart(partition));
        self.checkpoints.clear();
        self.zombie = Some(self.replace_task());
    }

    fn tick(&mut self, has_trouble: bool) -> Checked {
        self.advance(has_trouble);
        ensure(self.deleted_rows == 0, "deleted", || "rows of a deleted seller were published".into())?;
        let partition = PartitionId(self.random.below(PARTITIONS.into()) as u16);
        match self.random.percent(50) {
            true => self.checker.check(&mut self.cluster, &self.market, partition),
            false => Ok(()),
        }
    }

    fn advance(&mut self, has_trouble: bool) {
        self.now_ms += TICK_MS;
        let trouble = has_trouble.then_some(&mut self.random);
        for (partition, batch) in self.feed.batches(&self.market, &self.cluster.catalog, self.now_ms, trouble) {
            self.cluster.publish(partition, batch);
        }
        let now_ms = self.now_ms;
        let mut arrived: Vec<_> = self.sent.extract_if(.., |it| it.arrives_ms <= now_ms).collect();
        // Then a replaced task's batch comes first, and its successor's no longer starts at the tip.
        if has_trouble && self.random.percent(50) {
            arrived.reverse();
        }
        for SentBatch { partition, batch, .. } in arrived {
            let batch = if self.bug == Some(ViewBug::AnyStartCounts) { self.rebased(partition, batch) } else { batch };
            self.cluster.publish(partition, batch);
        }
        self.cluster.tick(now_ms);
        if self.maintain(has_trouble).is_err() {
            // Its checkpoint names files that are gone.
            self.checkpoints.clear();
            self.replace_task();
        }
        if let Some(mut zombie) = self.zombie.take().filter(|_| self.random.percent(90)) {
            std::mem::swap(&mut self.task, &mut zombie);
            let goes_on = self.maintain(has_trouble).is_ok();
            std::mem::swap(&mut self.task, &mut zombie);
            self.zombie = goes_on.then_some(zombie);
        }
    }

    /// One round of the task.
    fn maintain(&mut self, has_trouble: bool) -> anyhow::Result<()> {
        self.task.poll(&mut self.cluster, &self.market, self.now_ms, || !has_trouble || self.random.percent(85))?;
        let batches = self.task.work(&self.cluster, &mut self.random, self.now_ms)?;
        let witness = Rc::new(self.task.witness());
        for (partition, batch) in batches {
            self.checker.on_batch(partition, ViewBatchStep::of_batch(&batch)?.0.end, witness.clone());
            self.task.maintainer.on_answered(self.now_ms, partition);
            self.sent_rows += u64::from(batch.header.rows);
            self.deleted_rows += self.deleted_rows_in(partition, &batch);
            // It may be lost, late, or published twice.
            let delays_ms: &[i64] = match self.random.below(if has_trouble { 50 } else { 1 }) {
                1 => &[],
                2 => &[2_500],
                3 | 4 => &[0, 300],
                5..10 => &[200],
                _ => &[0],
            };
            let sent = |delay_ms| SentBatch { arrives_ms: self.now_ms + delay_ms, partition, batch: batch.clone() };
            self.sent.extend(delays_ms.iter().map(sent));
        }
        Ok(())
    }

    fn deleted_rows_in(&self, partition: PartitionId, batch: &Batch) -> usize {
        if batch.header.rows == 0 {
            return 0;
        }
        let (table, deleted) =
            (self.cluster.catalog.table(VIEW).unwrap(), &self.task.deleted_keys[usize::from(partition.0)]);
        let rows = EncodedRows::new(&batch.header, ViewBatchStep::of_batch(batch).unwrap().1).decode(table).unwrap();
        partition_keys(table, &rows).iter().filter(|key| deleted.contains(key)).count()
    }

    /// As if the owner did not look at its start.
    fn rebased(&mut self, partition: PartitionId, batch: Batch) -> Batch {
        let Some(start) = checks::tip(&mut self.cluster, partition).filter(|_| batch.header.rows > 0) else {
            return batch;
        };
        let ((step, rows), table) =
            (ViewBatchStep::of_batch(&batch).unwrap(), self.cluster.catalog.table(VIEW).unwrap());
        ViewBatchStep { start, ..step }.to_batch(table, &EncodedRows::new(&batch.header, rows).decode(table).unwrap())
    }
}
