//! The queries that are precomputed: learns them from the log, says which are due, and keeps them within their budgets. Pure.
//!
//! Invariant: queries, their texts and their answers are bounded. What is used least leaves first; pinned queries stay.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_model::task::NodeName;
use holdfast_rpc::caller::Caller;
use holdfast_tiers::cache::AnswerId;
use serde::{Deserialize, Serialize};

use super::analysis_message::{ListedQuery, PrecomputedList, Survival};
use super::cold_log::{LogSegment, Occasion, QueryPattern, QueryUses};
use super::date_habit::DatedText;
use super::habit::{DAY_MS, Habit};
use super::kept_answer::deleted_among;

/// Queries that nobody asks for so long are forgotten: more than a month, for monthly reports.
const FORGOTTEN_MS: i64 = 35 * DAY_MS;
const HABITS_OF_A_PATTERN: usize = 16;
const RETRY_MS: i64 = 60_000;
/// An answer that is not exact may be so for a moment only.
const INEXACT_REFRESH_MS: i64 = 300_000;
/// Nodes whose place in their log is remembered.
const MOST_NODES: usize = 1_024;

/// From `[query]`.
#[derive(Debug, Clone, Copy)]
pub struct PrecomputeLimits {
    pub queries: usize,
    /// For the answers; as much again for the texts.
    pub bytes: usize,
    pub refresh_ms: i64,
}

/// What the cache tier has of a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Computed {
    pub at_ms: i64,
    pub day: Day,
    /// `None`: the query is not valid by the present definitions.
    pub table: Option<MetricTableId>,
    /// Those that have an answer. Empty: the cache has nothing.
    pub dates: Vec<Vec<Day>>,
    pub as_of_ms: Option<i64>,
    pub is_exact: bool,
    pub deleted: usize,
    pub bytes: usize,
    pub took_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    pattern: QueryPattern,
    habits: Vec<Habit>,
    computed: Option<Computed>,
    /// Its answers are of use, but others are needed.
    is_outdated: bool,
    /// The last attempt, if it has failed.
    failed_ms: Option<i64>,
}

/// A pattern to compute now.
#[derive(Debug, Clone)]
pub struct DuePattern {
    pub id: AnswerId,
    pub pattern: QueryPattern,
    pub habits: Vec<Habit>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrequentQueries {
    entries: BTreeMap<AnswerId, Entry>,
    last_id: u64,
    /// The last segment of each node's log that is in here.
    merged: BTreeMap<NodeName, u64>,
    survival: BTreeMap<Day, Survival>,
    /// The fingerprint of the definitions that answers were computed by.
    definitions: u64,
    /// What the cache must no longer have. After a restart `compare_with_cache` finds it.
    #[serde(skip)]
    obsolete: BTreeSet<AnswerId>,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.computed.as_ref().map_or(0, |computed| computed.bytes)
    }

    fn is_in_cache(&self) -> bool {
        self.bytes() > 0
    }

    /// Since when it waits, if its answers are older than `refresh_ms` or lack something.
    fn due_since(&self, now_ms: i64, today: Day, refresh_ms: i64) -> Option<i64> {
        if let Some(failed_ms) = self.failed_ms {
            return (now_ms - failed_ms >= RETRY_MS).then_some(failed_ms);
        }
        let Some(computed) = self.computed.as_ref().filter(|_| !self.is_outdated) else { return Some(i64::MIN) };
        let refresh_ms = if computed.is_exact { refresh_ms } else { refresh_ms.min(INEXACT_REFRESH_MS) };
        (computed.day != today || now_ms - computed.at_ms >= refresh_ms).then_some(computed.at_ms)
    }
}

impl FrequentQueries {
    pub fn merged(&self) -> &BTreeMap<NodeName, u64> {
        &self.merged
    }

    /// Learns from a segment of a node's log, unless it has done so before.
    pub fn merge(&mut self, node: &NodeName, number: u64, segment: LogSegment, deleted: &BTreeSet<Key>) {
        if self.merged.get(node).is_some_and(|merged| *merged >= number) {
            return;
        }
        self.merged.insert(node.clone(), number);
        if self.merged.len() > MOST_NODES {
            // Numbers are times.
            let oldest = self.merged.values().copied().min();
            self.merged.retain(|_, number| Some(*number) != oldest);
        }
        for (day, count) in segment.others {
            self.survival.entry(day).or_default().queries += count;
        }
        for (id, (pattern, occasions)) in segment.queries {
            if !is_of_deleted_keys(&pattern, deleted) {
                occasions.into_iter().for_each(|(occasion, uses)| self.learn(id, &pattern, occasion, uses));
            }
        }
    }

    fn learn(&mut self, id: AnswerId, pattern: &QueryPattern, occasion: Occasion, uses: QueryUses) {
        let entry = self.entries.entry(id).or_insert_with(|| Entry {
            pattern: pattern.clone(),
            habits: Vec::new(),
            computed: None,
            is_outdated: false,
            failed_ms: None,
        });
        let is_ready = entry.computed.as_ref().is_some_and(|computed| computed.dates.contains(&occasion.1));
        let survival = self.survival.entry(occasion.0).or_default();
        survival.queries += uses.asked;
        survival.precomputed += if is_ready { uses.asked - uses.failed } else { uses.served };
        let likelihood = |(at, habit): (usize, &Habit)| Some((habit.explains(&occasion)?, at));
        let at = match entry.habits.iter().enumerate().filter_map(likelihood).min() {
            Some((_, at)) => at,
            None => {
                if entry.habits.len() >= HABITS_OF_A_PATTERN {
                    let unpinned = entry.habits.iter().filter(|habit| !habit.is_pinned);
                    let Some(least) = unpinned.min_by_key(|habit| habit.worth()).map(|habit| habit.id) else { return };
                    entry.habits.retain(|habit| habit.id != least);
                }
                self.last_id += 1;
                entry.habits.push(Habit::new(self.last_id, occasion.clone()));
                entry.is_outdated = true;
                entry.habits.len() - 1
            }
        };
        entry.habits[at].seen(occasion, uses);
    }

    /// Forgets what is no longer asked, and what exceeds the limits. True: something has left.
    pub fn trim(&mut self, now_ms: i64, today: Day, limits: PrecomputeLimits) -> bool {
        self.survival.retain(|day, _| (today - 1..=today + 1).contains(day));
        let mut has_left = self.remove_habits(|habit| !habit.is_pinned && habit.uses.last_ms < now_ms - FORGOTTEN_MS);
        let size = |entry: &Entry| [entry.habits.len(), entry.bytes(), entry.pattern.size()];
        let mut total = self.entries.values().map(size).fold([0; 3], |sum, it| [0, 1, 2].map(|at| sum[at] + it[at]));
        let most = [limits.queries, limits.bytes, limits.bytes];
        if (0..3).all(|at| total[at] <= most[at]) {
            return has_left;
        }
        let worth = |entry: &Entry| entry.habits.iter().map(Habit::worth).max();
        let mut by_worth: Vec<_> = self.entries.iter().map(|(id, entry)| (worth(entry), *id, size(entry))).collect();
        by_worth.sort_unstable();
        for (worth, id, size) in by_worth {
            // Some room, so that not each new query sorts all.
            if (0..3).all(|at| total[at] <= most[at] - most[at] / 32) {
                break;
            }
            match worth {
                Some((true, _)) if total[1] <= most[1] => break,
                // Pinned answers alone exceed the budget. The query stays, and is tried again.
                Some((true, _)) => self.discard_answers(id, Some(now_ms)),
                _ => self.remove(id),
            }
            (total, has_left) = ([0, 1, 2].map(|at| total[at] - size[at]), true);
        }
        has_left
    }

    fn remove(&mut self, id: AnswerId) {
        self.entries.remove(&id);
        self.obsolete.insert(id);
    }

    fn discard_answers(&mut self, id: AnswerId, failed_ms: Option<i64>) {
        if let Some(entry) = self.entries.get_mut(&id) {
            (entry.computed, entry.failed_ms) = (None, failed_ms);
        }
        self.obsolete.insert(id);
    }

    fn remove_habits(&mut self, leaves: impl Fn(&Habit) -> bool) -> bool {
        let mut has_left = false;
        self.entries.retain(|id, entry| {
            if entry.habits.extract_if(.., |habit| leaves(habit)).count() > 0 {
                (has_left, entry.is_outdated) = (true, true);
            }
            self.obsolete.extend(entry.habits.is_empty().then_some(*id));
            !entry.habits.is_empty()
        });
        has_left
    }

    /// Gives up answers that may have something of deleted keys. `again`: keys that owners may still have had at their last computation.
    pub fn forget_keys(&mut self, deleted: &BTreeSet<Key>, again: &BTreeSet<Key>) -> bool {
        let is_affected = |entry: &Entry| {
            let keys = entry.pattern.keys.as_deref();
            let is_stale = |it: &Computed| it.deleted != deleted_among(keys, deleted) || deleted_among(keys, again) > 0;
            is_of_deleted_keys(&entry.pattern, deleted) || entry.computed.as_ref().is_some_and(is_stale)
        };
        let affected: Vec<AnswerId> =
            self.entries.iter().filter(|(_, it)| is_affected(it)).map(|(id, _)| *id).collect();
        for id in &affected {
            match is_of_deleted_keys(&self.entries[id].pattern, deleted) {
                true => self.remove(*id),
                false => self.discard_answers(*id, None),
            }
        }
        !affected.is_empty()
    }

    /// Gives up the answers of metrics that have changed. The others may have another retention.
    pub fn follow_definitions(&mut self, catalog: &Catalog) {
        if std::mem::replace(&mut self.definitions, catalog.fingerprint()) == catalog.fingerprint() {
            return;
        }
        let is_defined = |table| catalog.metric_tables().iter().any(|defined| defined.id == table);
        for (id, entry) in &mut self.entries {
            entry.is_outdated = true;
            self.obsolete.extend(entry.computed.take_if(|it| !it.table.is_some_and(is_defined)).map(|_| *id));
        }
    }

    /// `cached`: all that the cache tier has. It may have lost answers, or have those of an earlier owner.
    pub fn compare_with_cache(&mut self, cached: &BTreeSet<AnswerId>) {
        for (id, entry) in &mut self.entries {
            if entry.is_in_cache() && !cached.contains(id) {
                entry.computed = None;
            }
        }
        // Without `computed`, nobody knows whether they have anything of a deleted key.
        let is_known = |id: &AnswerId| self.entries.get(id).is_some_and(Entry::is_in_cache);
        self.obsolete = cached.iter().copied().filter(|id| !is_known(id)).collect();
    }

    pub fn take_obsolete(&mut self) -> BTreeSet<AnswerId> {
        std::mem::take(&mut self.obsolete)
    }

    /// The pattern that has waited longest, with others of its form. They have at most `most_keys` keys, unless there is only one.
    pub fn next_batch(
        &self,
        (now_ms, today): (i64, Day),
        refresh_ms: i64,
        partitions: u16,
        most_keys: usize,
    ) -> Vec<DuePattern> {
        let waiting =
            self.entries.iter().filter_map(|(id, it)| Some((it.due_since(now_ms, today, refresh_ms)?, id, it)));
        let place =
            |entry: &Entry| entry.pattern.keys.as_ref().map(|keys| keys.first().map(|it| it.partition(partitions)));
        let Some((_, first_id, first)) = waiting.min_by_key(|(since_ms, _, entry)| (*since_ms, place(entry))) else {
            return Vec::new();
        };
        // Those that are due soon come along, so that patterns that began at different times end up in one scan.
        let shares = |entry: &Entry| {
            entry.pattern.form == first.pattern.form
                && entry.pattern.keys.is_some() == first.pattern.keys.is_some()
                && entry.due_since(now_ms, today, refresh_ms / 2).is_some()
        };
        let mut batch: Vec<_> = self.entries.iter().filter(|(_, entry)| shares(entry)).collect();
        let first_place = place(first);
        batch.sort_by_cached_key(|(id, entry)| (*id != first_id, place(entry) < first_place, place(entry)));
        let mut keys = 0;
        let fits = |(id, entry): &(&AnswerId, &Entry)| {
            // A query over all keys is work for a batch of its own.
            keys += entry.pattern.keys.as_ref().map_or(most_keys, |keys| keys.len().max(1));
            keys <= most_keys || *id == first_id
        };
        let due = |(id, it): (&AnswerId, &Entry)| DuePattern {
            id: *id,
            pattern: it.pattern.clone(),
            habits: it.habits.clone(),
        };
        batch.into_iter().take_while(fits).map(due).collect()
    }

    /// `None`: it has failed, and earlier answers stay.
    pub fn computed(&mut self, now_ms: i64, due: &DuePattern, computed: Option<Computed>) {
        let Some(entry) = self.entries.get_mut(&due.id) else { return };
        entry.failed_ms = computed.is_none().then_some(now_ms);
        if computed.is_some() {
            entry.computed = computed;
            // Habits may have come meanwhile.
            entry.is_outdated = !entry.habits.iter().map(|it| it.id).eq(due.habits.iter().map(|it| it.id));
        }
    }

    /// Their answers may not have reached the cache.
    pub fn compute_again(&mut self, ids: &[AnswerId]) {
        for id in ids {
            self.entries.entry(*id).and_modify(|entry| entry.is_outdated = true);
        }
    }

    pub fn has_answers(&self, id: AnswerId) -> bool {
        self.entries.get(&id).is_some_and(Entry::is_in_cache)
    }

    /// False: there is no such query.
    pub fn pin(&mut self, id: u64, is_pinned: bool) -> bool {
        let mut habits = self.entries.values_mut().flat_map(|entry| &mut entry.habits);
        habits.find(|habit| habit.id == id).map(|habit| habit.is_pinned = is_pinned).is_some()
    }

    /// False: there is no such query.
    pub fn drop_query(&mut self, id: u64) -> bool {
        self.remove_habits(|habit| habit.id == id)
    }

    /// What the caller may see, beginning with pinned queries and those that were asked most.
    pub fn list(&self, caller: &Caller, today: Day, top: usize) -> PrecomputedList {
        let seen = self.entries.values().filter(|entry| caller.sees_queries_of(&entry.pattern.caller));
        let mut habits: Vec<_> = seen.flat_map(|entry| entry.habits.iter().map(move |habit| (entry, habit))).collect();
        habits.sort_unstable_by_key(|(_, habit)| (!habit.is_pinned, std::cmp::Reverse(habit.uses.asked), habit.id));
        let listed = |(entry, habit): &(&Entry, &Habit)| ListedQuery {
            id: habit.id,
            sql: DatedText::written(&entry.pattern.template, habit.last_dates()).unwrap_or_default(),
            caller: entry.pattern.caller.name.clone(),
            keys: entry.pattern.caller.only.as_ref().map(ToString::to_string),
            uses: habit.uses,
            as_of_ms: entry.computed.as_ref().and_then(|computed| computed.as_of_ms),
            took_us: entry.computed.as_ref().map_or(0, |computed| computed.took_us),
            is_pinned: habit.is_pinned,
        };
        let of_day = |day| self.survival.get(&day).copied().unwrap_or_default();
        PrecomputedList {
            count: habits.len(),
            queries: habits.iter().take(top).map(listed).collect(),
            totals: caller
                .is_operator
                .then(|| ([today - 1, today].map(of_day), self.entries.values().map(Entry::bytes).sum())),
        }
    }
}

/// Does it read nothing but deleted keys?
fn is_of_deleted_keys(pattern: &QueryPattern, deleted: &BTreeSet<Key>) -> bool {
    pattern.keys.as_ref().is_some_and(|keys| keys.iter().all(|key| deleted.contains(key)))
}

#[cfg(test)]
#[path = "frequent_queries_tests.rs"]
mod tests;
