//! Hands the results of file tasks to their owners, waits for files that cannot be read, and removes those that count no more. The part of
//! `partition` that deals with all kinds of files.
//!
//! Invariant: unreachable is not lost (design I10). Only files of earlier owners count as orphans, and they go as replaced files do: after a
//! grace period, once kv and the copy have a later snapshot of this owner.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::gap_note::GapReason;
use holdfast_tiers::archive::FileError;

use super::Partition;
use super::events::Effect;
use super::file_tasks::{FileResult, FileTask, NamedFile};
use crate::file_names::made_by;
use crate::files::unreadable::FileHealth;
use crate::state::AggregateState;

impl Partition {
    pub(super) fn on_file_result(&mut self, now_ms: i64, result: FileResult, effects: &mut Vec<Effect>) {
        for error in result.errors() {
            if let FileError::Unreadable { name, reason } = error {
                self.state.closed.cannot_read(name, reason);
                if self.state.unreadable.add(name.clone(), reason.clone()) && named_file(&self.state, name).is_some() {
                    effects.push(Effect::Warn(self.unreadable_text(name, reason)));
                }
            }
        }
        let backoff = self.settings.retry;
        match result {
            FileResult::FileMade(name, outcome) => {
                let unneeded = self.state.archive.on_made(now_ms, &name, outcome, backoff);
                self.replace_files(unneeded);
            }
            FileResult::FileRead { table, name, rows } => self.on_file_read(now_ms, (&table, &name), rows),
            FileResult::Refilled(job, counted) => self.on_refill(now_ms, &job, counted),
            FileResult::BalancesRead(job, read) => {
                self.uncollected |= read.is_ok();
                self.state.retractions.on_read(now_ms, &job, read, backoff);
            }
            FileResult::RunMade(name, made) => {
                let unneeded = self.state.key_index.on_made(now_ms, &name, made, backoff);
                self.state.key_index.limit_indexes(self.settings.key_filter_memory.bytes());
                self.replace_files(unneeded);
            }
            FileResult::RowsFound(wanted, found) => self.on_rows_found(now_ms, &wanted, &found),
            FileResult::StatesMade(name, made) => self.on_states_made(now_ms, &name, made),
            FileResult::StatesFound(wanted, states) => self.on_states_found(now_ms, &wanted, states),
            FileResult::StatesRead(reason, read) => self.on_states_read(now_ms, reason, read, effects),
            FileResult::Listed(listed) => listed.into_iter().for_each(|names| self.on_files_listed(names)),
            FileResult::Checked(name, health) => self.on_file_checked(now_ms, &name, &health, effects),
            FileResult::Removed(removed) => self.state.replaced.on_removed(now_ms, removed.ok(), backoff),
        }
    }

    /// Other files count now, in the place of these.
    pub(super) fn replace_files(&mut self, unneeded: Vec<Arc<str>>) {
        self.state.replaced.add(unneeded);
        self.snapshots.state_changed();
    }

    pub(super) fn files_wake_ms(&self) -> Option<i64> {
        let due = [self.archive_wake_ms(), self.key_index_wake_ms(), self.closing_wake_ms()];
        due.into_iter().chain([self.state.unreadable.wake_ms()]).flatten().min().filter(|_| self.phase.counts())
    }

    /// Begins what is due.
    pub(super) fn keep_files(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if !self.phase.counts() {
            return;
        }
        let mut tasks = Vec::new();
        if let Some(name) = self.state.unreadable.next_check(now_ms) {
            match named_file(&self.state, &name) {
                Some(file) => tasks.push(FileTask::Check { file, now_ms }),
                None => self.on_file_checked(now_ms, &name, &FileHealth::Whole, &mut Vec::new()),
            }
        }
        self.keep_archive(now_ms, &mut tasks);
        let (most, names) = (self.settings.archive_memory.bytes(), (&mut self.file_names, &self.deleted_keys));
        tasks.extend(self.state.key_index.jobs(now_ms, most, names).into_iter().map(FileTask::MakeRun));
        self.keep_closed_days(now_ms, &mut tasks);
        let (kept_ms, grace) = (self.snapshots.kept_ms(), self.settings.archive_grace);
        tasks.extend(self.state.replaced.next_removal(now_ms, kept_ms, grace).map(FileTask::Remove));
        effects.extend(tasks.into_iter().map(Effect::File));
    }

    // --- files that cannot be read ---

    fn unreadable_text(&self, name: &str, reason: &str) -> String {
        let path = format!("archive/partition={}/{name}", self.id);
        format!(
            "cannot read {path} ({reason}); what needs it waits. Put it back into cold storage, from a backup or from \
             a slave's folder 'spool', or give it up: holdfast declare-lost {path}"
        )
    }

    pub(super) fn unreadable_trouble(&self) -> Option<String> {
        let (name, reason) = self.state.unreadable.first()?;
        let more = Some(self.state.unreadable.len() - 1).filter(|more| *more > 0);
        Some(
            self.unreadable_text(name, reason)
                + &more.map_or(String::new(), |more| format!(" (and {more} more files)")),
        )
    }

    fn on_file_checked(&mut self, now_ms: i64, name: &Arc<str>, health: &FileHealth, effects: &mut Vec<Effect>) {
        self.state.unreadable.on_checked(now_ms, name, health, self.settings.retry);
        match health {
            FileHealth::Unreadable => return,
            // Sinks may have lost its blocks meanwhile.
            FileHealth::Whole => self.state.is_rewritten |= self.state.closed.can_read(name),
            FileHealth::DeclaredLost => {
                effects.push(Effect::Warn(format!("continues without {name}, which was declared lost")));
                self.lose_file(name);
            }
        }
        self.uncollected = true;
        self.state.retry_files_now();
    }

    fn lose_file(&mut self, name: &Arc<str>) {
        match named_file(&self.state, name) {
            None => return,
            Some(NamedFile::Rows { .. }) => {
                let (complete_from, lacking) = (self.state.archive.lose(name), self.state.backfill.take(name));
                self.state.backfill.lack_before(&lacking, complete_from.unwrap_or(Day::MIN));
            }
            Some(NamedFile::Keys { .. }) => self.state.key_index.lose(name),
            // Results are derived from rows. Without all of those, the other files have more history than a new computation would.
            Some(NamedFile::States(file)) => {
                let table = self.catalog.metric_tables().iter().find(|table| table.id == file.table);
                if table.is_some_and(|it| self.state.archive.complete_from(&it.metric.table.name) == Day::MIN) {
                    self.state.compute_again(&self.catalog, file.table);
                }
                return self.snapshots.state_changed();
            }
        }
        // What is left of it may have rows of keys that are deleted later.
        self.replace_files(vec![name.clone()]);
    }

    // --- files that no snapshot names, because their owner ended before it saved one ---

    /// Each owner looks once, after its first copy: earlier owners have ended by then, and the store works.
    pub(super) fn on_snapshot_copied(&mut self, made_ms: Option<i64>, effects: &mut Vec<Effect>) {
        self.snapshots.copied(made_ms);
        if made_ms.is_some() && self.may_find_orphans() {
            effects.push(Effect::File(FileTask::List));
        }
    }

    pub(super) fn may_find_orphans(&self) -> bool {
        !self.knows_orphans && self.phase.counts() && !self.lacks_changes()
    }

    /// Then files that it does not name may be all that is left of them.
    fn lacks_changes(&self) -> bool {
        let gaps = self.state.ledger.gaps(&self.state.applied);
        let mut reasons = gaps.into_iter().map(|gap| gap.note.map(|note| note.reason));
        let has_gap = reasons.any(|reason| !matches!(reason, Some(GapReason::Rejected | GapReason::Unreadable(_))));
        has_gap || self.withheld_reason().is_some() || self.deficit_spans() > 0
    }

    fn on_files_listed(&mut self, mut orphans: Vec<Arc<str>>) {
        let known: BTreeSet<&str> = self.state.files().chain(self.state.replaced.names()).map(|name| &**name).collect();
        orphans.retain(|name| made_by(name).is_some_and(|epoch| epoch < self.epoch) && !known.contains(&**name));
        self.knows_orphans = true;
        if !orphans.is_empty() {
            self.replace_files(orphans);
        }
    }
}

/// `None`: it does not count.
fn named_file(state: &AggregateState, name: &Arc<str>) -> Option<NamedFile> {
    let rows = state.archive.file(name).map(|it| NamedFile::Rows { table: it.table.clone(), name: name.clone() });
    let keys = state.key_index.file(name).map(|(table, it)| NamedFile::Keys { table: table.clone(), file: it.clone() });
    rows.or(keys).or_else(|| state.closed.file(name).cloned().map(NamedFile::States))
}
