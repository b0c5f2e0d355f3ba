//! Decides which partitions get a batch of a view, and says how good the view is with it. Pure.
//!
//! Invariant: a batch starts at the tip of the listing that its rows were compared with, and no two batches have one end (design V5).
//! Its quality has every doubt of the inputs that can touch its partition (design V6).

use anyhow::Result;
use holdfast_model::batch::Batch;
use holdfast_model::block::Day;
use holdfast_model::commit::Commit;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_model::view_batch::{ViewBatchStep, ViewQuality};

use super::dataflow::Dataflow;
use super::follower::{OwnerNews, REPLAY_MS, SILENT_MS};
use super::owed::{DueRows, OwedRows};
use super::tally::LeftOutRows;

/// Without changes, a partition gets a batch once its inputs have advanced so far.
const HEARTBEAT_MS: i64 = 250;
/// So long all partitions wait for a batch that is under way, so that they show the same commits.
const LOCKSTEP_MS: i64 = 500;
/// So long after mq has answered, a batch that the owner does not show counts as lost.
const RESEND_MS: i64 = 2_000;
/// Records list only so many.
const MOST_DOUBTS: usize = 8;

struct SentStep {
    step: ViewBatchStep,
    /// Unix milliseconds.
    made_ms: i64,
    answered_ms: Option<i64>,
}

impl SentStep {
    fn is_under_way(&self, news: &OwnerNews) -> bool {
        let may_come = |answered_ms: i64| (news.heard_ms - answered_ms).abs() < RESEND_MS;
        self.answered_ms.is_none_or(|answered_ms| news.view_tip == self.step.start && may_come(answered_ms))
    }

    /// Does the partition have all that a batch of this quality would say?
    fn says(&self, quality: &ViewQuality, news: &OwnerNews) -> bool {
        let sent = &self.step.quality;
        news.view_tip == self.step.end
            && (&sent.doubts, sent.commit.is_some()) == (&quality.doubts, quality.commit.is_some())
            && (quality.as_of_ms - sent.as_of_ms).abs() < HEARTBEAT_MS
    }
}

/// All that batches are made of, at one moment.
pub struct PublishedState<'a> {
    pub dataflow: &'a Dataflow,
    /// Of all partitions.
    pub news: Vec<&'a OwnerNews>,
    pub owed: &'a OwedRows,
    pub left_out: &'a LeftOutRows,
}

pub struct ViewPublisher {
    epoch: Epoch,
    /// By partition.
    sent: Vec<Option<SentStep>>,
    /// When it could first have published, Unix milliseconds.
    ready_ms: Option<i64>,
}

impl ViewPublisher {
    pub fn new(epoch: Epoch, partitions: u16) -> Self {
        Self { epoch, sent: (0..partitions).map(|_| None).collect(), ready_ms: None }
    }

    /// mq has taken the partition's last batch, or has failed.
    pub fn on_answered(&mut self, now_ms: i64, partition: PartitionId) {
        self.sent[usize::from(partition.0)].iter_mut().for_each(|sent| sent.answered_ms = Some(now_ms));
    }

    pub fn batches(&mut self, now_ms: i64, state: &PublishedState<'_>) -> Result<Vec<(PartitionId, Batch)>> {
        let shared = SharedInputs::of(state);
        if shared.as_ref().is_some_and(|shared| self.awaits_owners(now_ms, shared, state)) {
            return Ok(Vec::new());
        }
        let (mut ready, mut is_awaited) = (Vec::new(), false);
        for (partition, (sent, news)) in (0..).map(PartitionId).zip(self.sent.iter().zip(&state.news)) {
            match sent {
                Some(sent) if sent.is_under_way(news) => is_awaited |= (now_ms - sent.made_ms).abs() < LOCKSTEP_MS,
                // A later task has taken over.
                _ if news.view_tip.epoch > self.epoch => {}
                _ => {
                    let quality = quality(state, &shared, partition);
                    let is_due =
                        state.owed.has_any(partition) || sent.as_ref().is_none_or(|it| !it.says(&quality, news));
                    ready.push((partition, quality, is_due));
                }
            }
        }
        let is_at_commit = ready.iter().any(|(_, quality, _)| quality.commit.is_some());
        let is_any_due = ready.iter().any(|(.., is_due)| *is_due);
        ready.retain(|(.., is_due)| if is_at_commit { is_any_due && !is_awaited } else { *is_due });
        ready
            .into_iter()
            .map(|(partition, quality, _)| Ok((partition, self.batch(now_ms, state, partition, quality)?)))
            .collect()
    }

    /// A new task does not know how far its predecessor had come. An owner far behind the others is probably still replaying its log.
    fn awaits_owners(&mut self, now_ms: i64, shared: &SharedInputs, state: &PublishedState<'_>) -> bool {
        let ready_ms = *self.ready_ms.get_or_insert(now_ms);
        self.sent.iter().all(Option::is_none)
            && (now_ms - ready_ms).abs() < REPLAY_MS
            && state.news.iter().any(|news| news.as_of_ms - shared.as_of_ms > SILENT_MS)
    }

    fn batch(
        &mut self,
        now_ms: i64,
        state: &PublishedState<'_>,
        partition: PartitionId,
        mut quality: ViewQuality,
    ) -> Result<Batch> {
        let (sent, table) = (&mut self.sent[usize::from(partition.0)], &state.dataflow.view.table);
        let DueRows { rows, are_all } = state.owed.due(partition)?;
        quality.doubts.extend((!are_all).then(|| Doubt::new(DoubtCode::ViewBeingComputed, &table.name)));
        let end = Tip::new(self.epoch, sent.as_ref().map_or(0, |sent| sent.step.end.number) + 1);
        let step = ViewBatchStep { start: state.news[usize::from(partition.0)].view_tip, end, quality };
        let batch = step.to_batch(table, &rows);
        *sent = Some(SentStep { step, made_ms: now_ms, answered_ms: None });
        Ok(batch)
    }
}

/// A row of an input without an owner may belong to any partition of the view.
struct SharedInputs {
    as_of_ms: i64,
    /// All partitions are listed at this one.
    commit: Option<Commit>,
    doubts: Vec<Doubt>,
}

impl SharedInputs {
    /// `None`: all inputs have an owner.
    fn of(PublishedState { dataflow, news, .. }: &PublishedState<'_>) -> Option<Self> {
        let view = &dataflow.view;
        let inputs: Vec<usize> = (0..view.inputs.len()).filter(|input| !view.inputs[*input].has_owner()).collect();
        let mut doubts = Vec::new();
        for doubt in news.iter().flat_map(|news| inputs.iter().flat_map(|input| &news.doubts[*input])) {
            // Its keys are no owners.
            add_doubt(&mut doubts, dataflow, Doubt { key_hashes: None, ..doubt.clone() });
        }
        let commit = news[0].commit.filter(|first| news.iter().all(|news| news.commit == Some(*first)));
        let as_of_ms = news.iter().map(|news| news.as_of_ms).min().filter(|_| !inputs.is_empty())?;
        Some(Self { as_of_ms, commit, doubts })
    }
}

/// A change of any day may change the view on any other, and nobody knows how many of its rows.
fn add_doubt(all: &mut Vec<Doubt>, dataflow: &Dataflow, doubt: Doubt) {
    let Doubt { code, details, table, key_hashes, column, .. } = doubt;
    if column.is_some_and(|column| !dataflow.reads_column(&table, column.into())) {
        return;
    }
    let is_full = all.len() >= MOST_DOUBTS;
    match all.iter_mut().find(|known| known.code == code && (known.key_hashes == key_hashes || is_full)) {
        Some(known) if known.key_hashes != key_hashes => known.key_hashes = None,
        Some(_) => {}
        None => all.push(Doubt { details, key_hashes, ..Doubt::new(code, &dataflow.view.table.name) }),
    }
}

fn quality(state: &PublishedState<'_>, shared: &Option<SharedInputs>, partition: PartitionId) -> ViewQuality {
    let (view, news) = (&state.dataflow.view, state.news[usize::from(partition.0)]);
    let mut doubts = shared.as_ref().map(|shared| shared.doubts.clone()).unwrap_or_default();
    let owned = view.inputs.iter().zip(&news.doubts).filter(|(input, _)| input.has_owner());
    owned.flat_map(|(_, doubts)| doubts).for_each(|doubt| add_doubt(&mut doubts, state.dataflow, doubt.clone()));
    doubts.extend(state.left_out.doubts(&view.table.name, partition, state.news.len() as u16));
    // A new owner has days that its predecessor had removed.
    let ignored: Option<Day> = Some(state.owed.first_day(partition)).filter(|first| *first > news.view_first_day);
    let hours = ignored.map(|first| (0, view.planned_with.calendar().day_start(first).div_euclid(1_000)));
    doubts.extend(hours.map(|hours| Doubt::new(DoubtCode::RowsNotArchived, &view.table.name).during(hours)));
    let (as_of_ms, commit) = shared.as_ref().map_or((news.as_of_ms, news.commit), |it| (it.as_of_ms, it.commit));
    ViewQuality { digest: view.table.row_choice, as_of_ms, commit, doubts }
}
