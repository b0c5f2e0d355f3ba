//! The checkpoint of a Kafka source, which its tables share.
//!
//! Invariant: it has only progress whose batches mq has acknowledged. Saves do not overtake each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use holdfast_runtime::locks::lock;
use holdfast_tiers::join_index::run_service::JoinRun;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::progress::TableProgress;
use crate::blocking_error::WorkError;
use crate::checkpoint::{Checkpoint, JoinRuns, Stage};
use crate::source::held_runs_service::{HeldRuns, fetch_runs};
use crate::source::index_copy_service::IndexCopies;
use crate::source::parts_service::{CaptureParts, tier_failure};

/// How often an advanced time alone is worth a save.
const IDLE_SAVE_MS: i64 = 60_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    /// Grows with each start, even if the masters have lost it.
    start: u64,
    /// Also those that are not captured now: their rows stay.
    tables: BTreeMap<String, TableProgress>,
    /// By table: the index of its kept merchants, as of its progress.
    #[serde(default, skip_serializing_if = "JoinRuns::is_empty")]
    owners: JoinRuns,
}

#[derive(Clone, Default)]
struct Acknowledged {
    stored: Stored,
    /// Those that `stored` is to name.
    runs: HeldRuns,
}

/// `None`: the table keeps no merchants.
pub type KeptRuns = Option<Vec<Arc<JoinRun>>>;

pub struct TopicCheckpoints {
    parts: CaptureParts,
    acknowledged: Mutex<Acknowledged>,
    saved: tokio::sync::Mutex<Stored>,
    copies: OnceLock<IndexCopies>,
}

impl TopicCheckpoints {
    pub fn new(parts: CaptureParts) -> Self {
        Self { parts, acknowledged: Mutex::default(), saved: Default::default(), copies: OnceLock::new() }
    }

    /// Gives the number of this start.
    pub async fn load(&self) -> Result<u64, WorkError> {
        let CaptureParts { checkpoints, source, epoch, clock, .. } = &self.parts;
        let stored: Stored = match checkpoints.load(&source.name, *epoch).await.map_err(tier_failure)? {
            Some(Checkpoint { stage: Stage::Topics(json), .. }) => serde_json::from_str(&json)
                .map_err(|error| WorkError::Failed(format!("another release has written its checkpoint: {error}")))?,
            _ => Stored::default(),
        };
        let start = clock.now_ms().unsigned_abs().max(stored.start + 1);
        let mut runs = HeldRuns::default();
        for (table, named) in stored.owners.iter().filter(|(table, _)| self.parts.index_of(table).is_some()) {
            match fetch_runs(&self.parts, Some(named)).await {
                Ok(fetched) => _ = runs.0.insert(table.clone(), fetched),
                Err(error) => {
                    warn!(source = source.name, table, reason = format!("{error:#}"), "its kept merchants are lost")
                }
            }
        }
        self.copies.get_or_init(|| IndexCopies::new(&stored.owners));
        *lock(&self.acknowledged) = Acknowledged { stored: Stored { start, ..stored }, runs };
        self.save().await.map(|()| start)
    }

    pub fn get(&self, table: &str) -> Option<TableProgress> {
        lock(&self.acknowledged).stored.tables.get(table).cloned()
    }

    pub fn read_ms(&self, table: &str) -> i64 {
        lock(&self.acknowledged).stored.tables.get(table).map_or(0, |it| it.read_ms)
    }

    /// The index that goes with that progress. `None`: it has none, or that is lost.
    pub fn owners(&self, table: &str) -> KeptRuns {
        lock(&self.acknowledged).runs.0.get(table).cloned()
    }

    pub fn set(&self, table: &str, progress: TableProgress, owners: KeptRuns) {
        let Acknowledged { stored, runs } = &mut *lock(&self.acknowledged);
        stored.tables.insert(table.to_owned(), progress);
        match owners {
            Some(owners) => runs.0.insert(table.to_owned(), owners),
            None => runs.0.remove(table),
        };
    }

    pub fn forget_owners(&self, table: &str) {
        lock(&self.acknowledged).runs.0.remove(table);
    }

    /// Returns once the masters know the table's generation and rounds. A successor must not go on in earlier ones.
    pub async fn settle(&self, table: &str, progress: &TableProgress, owners: KeptRuns) -> Result<(), WorkError> {
        self.set(table, progress.clone(), owners);
        if progress.was_read { Ok(()) } else { self.save().await }
    }

    pub async fn save(&self) -> Result<(), WorkError> {
        let mut saved = self.saved.lock().await;
        let Acknowledged { mut stored, runs } = lock(&self.acknowledged).clone();
        stored.owners = runs.named();
        stored.tables.values_mut().for_each(|it| it.read_ms -= it.read_ms % IDLE_SAVE_MS);
        if stored != *saved {
            let CaptureParts { checkpoints, source, epoch, .. } = &self.parts;
            let stage = Stage::Topics(serde_json::to_string(&stored).expect("it is plain data"));
            let (server, generations, open_gaps) = Default::default();
            let checkpoint = Checkpoint { server, incarnation: 0, generations, stage, open_gaps };
            let save = async { checkpoints.save(&source.name, *epoch, checkpoint.clone()).await.map(|()| checkpoint) };
            let copies = self.copies.get_or_init(|| IndexCopies::new(&JoinRuns::new())).clone();
            copies.around(self.parts.clone(), runs, save).await.map_err(tier_failure)?;
            *saved = stored;
        }
        Ok(())
    }

    pub async fn save_until_fenced(&self) {
        loop {
            tokio::time::sleep(self.parts.settings.save.duration()).await;
            match self.save().await {
                Err(WorkError::Fenced) => return,
                // Publishing goes on while the masters do not answer.
                Err(error) => warn!(source = self.parts.source.name, ?error, "the checkpoint was not saved"),
                Ok(()) => {}
            }
        }
    }
}
