//! Decides which answers are outdated by what partitions report, and as of when the others still hold. Pure.
//!
//! Invariant: an answer's `as_of` advances only while no later state has changed its keys, and its partitions report the gaps that it
//! was read with. It does not matter whether a change is heard of before or after the answer.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use holdfast_model::doubt::Doubt;
use holdfast_model::id::PartitionId;
use holdfast_model::quality::{Record, state_of};
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId, RecentChanges, TableKey};
use holdfast_model::report::CLOCK_OFF_MAX_MS;

use super::DELAYED_MS;
use super::reads::{Reads, WatchedRead};

pub type SubscriptionId = u64;

/// What an answer must hear of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Topic {
    Key(TableKey),
    /// Any key of this table.
    Table(u64),
    /// Whatever is not about one key: gaps, delays, another owner.
    Partition(PartitionId),
    /// That the sinks have what this partition's owner has.
    Sinks(PartitionId),
}

#[derive(Debug, Default)]
pub struct Watches {
    partitions: HashMap<PartitionId, PartitionWatch>,
    answers: HashMap<SubscriptionId, WatchedAnswer>,
    topics: HashMap<Topic, HashSet<SubscriptionId>>,
}

#[derive(Debug)]
struct PartitionWatch {
    latest: OwnerChanges,
    is_delayed: bool,
}

#[derive(Debug)]
struct WatchedAnswer {
    reads: Reads,
    /// When its computation began and ended. Whether it is delayed was decided in between.
    computed_ms: [i64; 2],
    as_of_ms: Option<i64>,
    /// It had all that was known when it was made, and nothing has changed since.
    holds: bool,
    /// Something has changed since it was made.
    is_outdated: bool,
}

impl Watches {
    /// Replaces a subscription's answer. False: it lacks something that is known already, or may get better by itself.
    pub fn watch(&mut self, id: SubscriptionId, reads: Reads, computed_ms: [i64; 2]) -> bool {
        self.forget(id);
        for topic in topics_of(&reads) {
            self.topics.entry(topic).or_default().insert(id);
        }
        let [_, now_ms] = computed_ms;
        let is_behind = |read: &WatchedRead| is_behind(read, self.partitions.get(&read.partition), computed_ms, now_ms);
        let holds = !reads.needs_retry && !reads.iter().any(is_behind);
        let as_of_ms = reads.as_of_ms();
        self.answers.insert(id, WatchedAnswer { reads, computed_ms, as_of_ms, holds, is_outdated: false });
        holds
    }

    pub fn forget(&mut self, id: SubscriptionId) {
        let Some(answer) = self.answers.remove(&id) else { return };
        for topic in topics_of(&answer.reads) {
            if self.topics.get_mut(&topic).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.topics.remove(&topic);
            }
        }
    }

    pub fn is_outdated(&self, id: SubscriptionId) -> bool {
        self.answers.get(&id).is_some_and(|answer| answer.is_outdated)
    }

    pub fn outdate_all(&mut self) {
        self.answers.values_mut().for_each(WatchedAnswer::outdate);
    }

    /// Does an answer depend on it? If not, what is known of it is dropped.
    pub fn is_wanted(&mut self, partition: PartitionId) -> bool {
        let is_wanted = self.topics.contains_key(&Topic::Partition(partition));
        if !is_wanted {
            self.partitions.remove(&partition);
        }
        is_wanted
    }

    pub fn reads_sinks(&self, partition: PartitionId) -> bool {
        self.topics.contains_key(&Topic::Sinks(partition))
    }

    /// The last state that was heard of.
    pub fn known(&self, partition: PartitionId) -> Option<OwnerStateId> {
        self.partitions.get(&partition).map(|watch| watch.latest.changes.last())
    }

    /// A sink's record in the place of the owner's news. It names no keys, so a later state changes all of them.
    pub fn news_of_sink(&self, partition: PartitionId, record: Arc<Record>) -> Option<OwnerChanges> {
        let (state, latest) = (state_of(record.version), self.partitions.get(&partition).map(|watch| &watch.latest));
        let is_news = latest.is_none_or(|it| (state, record.as_of_ms) >= (it.changes.last(), it.record.as_of_ms));
        let archive_gaps = latest.map(|latest| latest.archive_gaps.clone()).unwrap_or_default();
        is_news.then(|| OwnerChanges { record, archive_gaps, changes: RecentChanges::starting_at(state) })
    }

    /// Gives the subscriptions whose answers become outdated. Without news a partition only grows older.
    pub fn update(&mut self, partition: PartitionId, news: Option<OwnerChanges>, now_ms: i64) -> Vec<SubscriptionId> {
        let keys = news.iter().flat_map(|news| news.changes.keys());
        let mut topics: HashSet<_> = keys.flat_map(|key| [Topic::Key(key), Topic::Table(key.table)]).collect();
        let is_for_all = match (self.partitions.get_mut(&partition), news) {
            (Some(watch), news) => watch.update(news, now_ms),
            (None, Some(latest)) => {
                let is_delayed = is_delayed(latest.record.as_of_ms, now_ms);
                self.partitions.insert(partition, PartitionWatch { latest, is_delayed });
                true
            }
            (None, None) => false,
        };
        topics.extend(is_for_all.then_some(Topic::Partition(partition)));
        let (watch, mut outdated) = (self.partitions.get(&partition), Vec::new());
        for id in topics.iter().filter_map(|topic| self.topics.get(topic)).flatten() {
            let Some(answer) = self.answers.get_mut(id).filter(|answer| !answer.is_outdated) else { continue };
            let is_changed =
                |read: &WatchedRead| read.partition == partition && is_behind(read, watch, answer.computed_ms, now_ms);
            if answer.reads.iter().any(is_changed) {
                answer.outdate();
                outdated.push(*id);
            }
        }
        outdated
    }

    /// The latest time as of which the answer is known to be true. This may find it outdated, by its age.
    pub fn as_of_ms(&mut self, id: SubscriptionId, now_ms: i64) -> Option<i64> {
        let answer = self.answers.get_mut(&id)?;
        if answer.holds {
            let (mut oldest_ms, mut is_outdated) = (now_ms, false);
            for read in answer.reads.iter() {
                let as_of_ms = advanced_ms(read, self.partitions.get(&read.partition), now_ms);
                is_outdated |= has_other_delay(read, as_of_ms, answer.computed_ms, now_ms);
                oldest_ms = oldest_ms.min(as_of_ms);
            }
            answer.as_of_ms = answer.as_of_ms.max(Some(oldest_ms));
            if is_outdated {
                answer.outdate();
            }
        }
        answer.as_of_ms
    }
}

impl WatchedAnswer {
    fn outdate(&mut self) {
        (self.holds, self.is_outdated) = (false, true);
    }
}

impl PartitionWatch {
    /// True if more has changed than the keys that are named.
    fn update(&mut self, news: Option<OwnerChanges>, now_ms: i64) -> bool {
        let mut is_for_all = false;
        if let Some(OwnerChanges { record, archive_gaps, changes }) = news {
            let latest = &mut self.latest;
            is_for_all = !latest.changes.append(&changes)
                || latest.archive_gaps != archive_gaps
                || !has_same_gaps(&latest.record, (&record, &[]), |_| true);
            (latest.record, latest.archive_gaps) = (record, archive_gaps);
        }
        let is_delayed = is_delayed(self.latest.record.as_of_ms, now_ms);
        std::mem::replace(&mut self.is_delayed, is_delayed) != is_delayed || is_for_all
    }
}

fn topics_of(reads: &Reads) -> Vec<Topic> {
    let mut topics = Vec::new();
    for read in reads.iter() {
        topics.push(Topic::Partition(read.partition));
        topics.extend(read.is_of_sink.then_some(Topic::Sinks(read.partition)));
        match read.table_keys() {
            (_, Some(keys)) => topics.extend(keys.into_iter().map(Topic::Key)),
            (table, None) => topics.push(Topic::Table(table)),
        }
    }
    topics
}

/// Would the read give something else now, or of another quality?
fn is_behind(read: &WatchedRead, watch: Option<&PartitionWatch>, computed_ms: [i64; 2], now_ms: i64) -> bool {
    let differs = |PartitionWatch { latest, .. }: &PartitionWatch| {
        let (table, keys) = read.table_keys();
        let is_read = |key: TableKey| key.table == table && keys.as_ref().is_none_or(|keys| keys.contains(&key));
        let archive_gaps = if read.table.is_of_rows() { &latest.archive_gaps[..] } else { &[] };
        latest.changes.has_changed(state_of(read.record.version), is_read)
            || !has_same_gaps(&read.record, (&latest.record, archive_gaps), |gap| read.is_concerned_by(gap))
    };
    watch.is_some_and(differs) || has_other_delay(read, advanced_ms(read, watch, now_ms), computed_ms, now_ms)
}

/// `more`: gaps that `other` has besides.
fn has_same_gaps(one: &Record, (other, more): (&Record, &[Doubt]), matters: impl Fn(&Doubt) -> bool) -> bool {
    // An answer does not show positions.
    let shown = |gap: &Doubt| Doubt { positions: None, ..gap.clone() };
    let theirs = other.missing.iter().chain(more).filter(|gap| matters(gap)).map(shown);
    (one.missing_more, &one.unavailable, one.zone_rules) == (other.missing_more, &other.unavailable, other.zone_rules)
        && (&one.row_choices, one.deleted_keys) == (&other.row_choices, other.deleted_keys)
        && one.missing.iter().filter(|gap| matters(gap)).map(shown).eq(theirs)
}

/// The `as_of` of a read that nothing has changed. An earlier state than its own says nothing of it.
fn advanced_ms(read: &WatchedRead, watch: Option<&PartitionWatch>, now_ms: i64) -> i64 {
    let latest = watch.map(|watch| &watch.latest).filter(|it| it.changes.last() >= state_of(read.record.version));
    let believed_ms =
        latest.map(|it| read.as_of_ms_in(&it.record)).filter(|as_of_ms| *as_of_ms <= now_ms + CLOCK_OFF_MAX_MS);
    read.as_of_ms_in(&read.record).max(believed_ms.unwrap_or(i64::MIN))
}

fn has_other_delay(read: &WatchedRead, as_of_ms: i64, computed_ms: [i64; 2], now_ms: i64) -> bool {
    computed_ms
        .iter()
        .any(|then_ms| is_delayed(read.as_of_ms_in(&read.record), *then_ms) != is_delayed(as_of_ms, now_ms))
}

fn is_delayed(as_of_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(as_of_ms) > DELAYED_MS
}

#[cfg(test)]
#[path = "watches_tests.rs"]
mod tests;
