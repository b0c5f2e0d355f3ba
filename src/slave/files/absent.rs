//! Files that a state names, and that neither cold storage nor this slave's disk has: they waited on a disk that may be lost. Pure.
//!
//! Cold's copy of the snapshot is from before these files, and mq has all changes since. So an owner can go back to that copy.
//!
//! Invariant: no later copy is made while such files may be absent. It would replace the one to go back to, and let mq be trimmed
//! (design I9, I14).

use std::sync::Arc;

use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::Snapshot;

use super::attempts::Attempts;

/// What a search has found.
#[derive(Debug, Default)]
pub struct FoundAbsent {
    /// Without those that the copy names, too: going back would not help.
    pub names: Vec<Arc<str>>,
    /// `None`: cold has none, or no file is absent.
    pub copy: Option<Snapshot>,
}

#[derive(Debug, Default)]
pub struct AbsentFiles {
    stage: Stage,
    is_searching: bool,
    searches: Attempts,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    NoneAbsent,
    Unknown,
    /// The slave that has them may still upload them. `search_ms`: when the next search is due, Unix milliseconds.
    Awaited {
        count: usize,
        search_ms: i64,
    },
    /// None has come between two searches. `is_mq_read`: a gate has caught up with mq since, so a replay can be expected to end.
    Overdue {
        found: FoundAbsent,
        search_ms: i64,
        is_mq_read: bool,
    },
    /// Going back does not help this owner. Such files are unreadable, as any other that is missing.
    GivenUp,
}

impl AbsentFiles {
    /// Files may have waited on a disk: the owner has started from a snapshot, or cold is back.
    pub fn suspect(&mut self) {
        if matches!(self.stage, Stage::NoneAbsent) {
            self.stage = Stage::Unknown;
        }
        self.searches.retry_now();
    }

    pub fn give_up(&mut self) {
        self.stage = Stage::GivenUp;
    }

    pub fn holds_copies(&self) -> bool {
        !matches!(self.stage, Stage::NoneAbsent | Stage::GivenUp)
    }

    /// When the next search is due, Unix milliseconds.
    pub fn wake_ms(&self) -> Option<i64> {
        let search_ms = match self.stage {
            Stage::NoneAbsent | Stage::GivenUp => return None,
            Stage::Unknown => i64::MIN,
            Stage::Awaited { search_ms, .. } | Stage::Overdue { search_ms, .. } => search_ms,
        };
        (!self.is_searching).then(|| search_ms.max(self.searches.due_ms()))
    }

    /// The files to search for now. `named`: all that count.
    pub fn next_search<'a>(&mut self, now_ms: i64, named: impl Iterator<Item = &'a Arc<str>>) -> Option<Vec<Arc<str>>> {
        self.wake_ms().filter(|wake_ms| *wake_ms <= now_ms)?;
        let names: Vec<Arc<str>> = named.cloned().collect();
        if names.is_empty() {
            self.stage = Stage::NoneAbsent;
            return None;
        }
        self.is_searching = true;
        Some(names)
    }

    /// `wait`: between two searches.
    pub fn on_searched(&mut self, now_ms: i64, found: Result<FoundAbsent, TierError>, wait: Millis, backoff: Backoff) {
        if !std::mem::take(&mut self.is_searching) || !self.holds_copies() {
            return;
        }
        let Ok(found) = found else { return self.searches.failed(now_ms, backoff) };
        self.searches.succeeded();
        let search_ms = now_ms.saturating_add(wait.as_i64());
        self.stage = match self.stage {
            _ if found.names.is_empty() => Stage::NoneAbsent,
            Stage::Awaited { count, .. } if found.names.len() >= count => {
                Stage::Overdue { found, search_ms, is_mq_read: false }
            }
            Stage::Overdue { is_mq_read, .. } => Stage::Overdue { found, search_ms, is_mq_read },
            _ => Stage::Awaited { count: found.names.len(), search_ms },
        };
    }

    pub fn overdue(&self) -> &[Arc<str>] {
        if let Stage::Overdue { found, .. } = &self.stage { &found.names } else { &[] }
    }

    pub fn on_mq_drained(&mut self) {
        if let Stage::Overdue { is_mq_read, .. } = &mut self.stage {
            *is_mq_read = true;
        }
    }

    /// What to go back to, if it is time. Should the owner stay with its state, it is asked again after the next search.
    pub fn take_overdue(&mut self) -> Option<FoundAbsent> {
        let Stage::Overdue { found, search_ms, is_mq_read: true } = &mut self.stage else { return None };
        let found = std::mem::take(found);
        self.stage = Stage::Awaited { count: 0, search_ms: *search_ms };
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(absent: &mut AbsentFiles, now_ms: i64, count: usize) {
        let names: Vec<Arc<str>> = vec!["orders/1-1.parquet".into(); 3];
        assert!(absent.next_search(now_ms, names.iter()).is_some());
        let found = FoundAbsent { names: names[..count].to_vec(), copy: None };
        absent.on_searched(now_ms, Ok(found), Millis(100), Backoff { first: Millis(1), most: Millis(1) });
    }

    #[test]
    fn i9_an_owner_goes_back_only_if_no_file_comes_and_mq_works() {
        let mut absent = AbsentFiles::default();
        absent.suspect();
        search(&mut absent, 0, 3);
        search(&mut absent, 100, 2);
        absent.on_mq_drained();
        assert!(absent.take_overdue().is_none(), "another slave is uploading them");
        search(&mut absent, 200, 2);
        assert!(absent.take_overdue().is_none(), "mq may be unavailable");
        absent.on_mq_drained();
        assert!(absent.take_overdue().is_some() && absent.holds_copies());
        search(&mut absent, 300, 0);
        assert!(!absent.holds_copies());
    }
}
