//! Keeps documents of the rows beside the files, if a search engine is there for them.
//!
//! ```text
//!  root 41   files A      documents: as the files
//!  root 42   files B      documents: on their way from A to B, version 7     a task writes them
//!  root 43   files C      documents: on their way from A to B, version 7     it has failed, and tries again
//!  root 44   files C      documents: on their way from B to C, version 8
//!  root 45   files C      documents: as the files
//! ```
//!
//! What has to be written is the difference between two lists of files, which the root keeps until then. So whoever comes after a failure
//! or a crash finds in the root what may be half done, and finishes it first. Only writes put roots; tasks only write documents.
//!
//! Each such step has a higher version than the one before, which the order of roots decides. An owner that wakes up late has lost the
//! race for the next root, and its documents are older than those of its successor.
//!
//! Invariant: no write fails because of documents, and none waits for them beyond a limit. A partition has one task at most.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::RecordBatch;
use holdfast_model::block::MetricTableId;
use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::lock;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{info, warn};

use super::block_rows::SortedBlocks;
use super::document_store::DocumentStore;
use super::documents::DocumentVersion;
use super::file_index::{DifferentPiece, FileEntry, different_pieces};
use super::parquet_objects::{Committed, NumberedRoot, ReadError, unavailable};
use super::parquet_store::ParquetStore;
use super::root::{DocumentState, DocumentsNote, Root};
use super::row_difference::RowDifference;
use crate::TierError;

/// An emission waits so long for its documents, and half as long for each further step. Mostly they are there by then, and the files of before can go at once.
pub const DOCUMENTS_WAIT: Duration = Duration::from_secs(2);
/// Between the attempts of a task. The pause doubles.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Of one emission: a step that was under way, the search for the newest version, and the step to its own files.
const STEPS: usize = 3;

/// A file's rows, which the next piece may need, too.
type LastFile = Option<(FileEntry, SortedBlocks)>;

pub(super) struct DocumentMirror {
    pub documents: Arc<dyn DocumentStore>,
    wait: Duration,
    steps: Mutex<BTreeMap<PartitionId, Step>>,
}

/// The task that does what a root's note asks for.
struct Step {
    note: DocumentsNote,
    progress: watch::Sender<Progress>,
    task: JoinHandle<()>,
}

impl Drop for Step {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Clone)]
enum Progress {
    /// With the failure of the attempt before.
    Working(Option<TierError>),
    /// Between two attempts.
    Failed(TierError),
    /// With the highest version that a document may have.
    Done(u64),
    /// A file is damaged or missing.
    Unreadable(TierError),
    /// The newest root has another note.
    Overtaken,
}

impl Progress {
    fn failure(&self) -> Option<TierError> {
        match self {
            Self::Working(failure) => failure.clone(),
            Self::Failed(failure) => Some(failure.clone()),
            Self::Done(_) | Self::Unreadable(_) | Self::Overtaken => None,
        }
    }
}

impl ParquetStore {
    /// Also writes all rows as documents. `wait`: how long an emission waits for them.
    pub fn with_documents(mut self, documents: Arc<dyn DocumentStore>, wait: Duration) -> Self {
        self.mirror = Some(Arc::new(DocumentMirror { documents, wait, steps: Mutex::default() }));
        self
    }

    /// Why documents are behind the files, if writing them fails.
    pub fn documents_trouble(&self) -> Option<String> {
        let steps = lock(&self.mirror.as_ref()?.steps);
        let failure = steps.values().find_map(|step| step.progress.borrow().failure())?;
        Some(match failure {
            TierError::Unavailable { reason, .. } | TierError::Busy { reason, .. } => reason,
            other => other.to_string(),
        })
    }

    /// The note of the root `after`. `anew`: metric tables that begin from scratch.
    pub(super) fn documents_note(&self, before: &Root, after: &Root, anew: &[MetricTableId]) -> DocumentsNote {
        let earlier = before.files_in_force();
        let files = after.files_in_force();
        let Some(mirror) = &self.mirror else {
            // They stay as they are.
            return if files == earlier { before.documents.clone() } else { DocumentsNote::default() };
        };
        // Rows of a metric that is not defined any more cannot be read. Two definitions of a metric have the same documents, so the
        // removals of one would hit the other.
        let is_lost = |file: &FileEntry| mirror.documents.table(file.table).is_none() || anew.contains(&file.table);
        before.documents.following(mirror.documents.place(), (&earlier, &files), is_lost)
    }

    /// Brings the documents towards the files of this root, as far as that is done soon. The next emission goes on from there.
    pub(super) async fn advance_documents(&self, partition: PartitionId, mut root: Arc<NumberedRoot>) {
        let Some(mirror) = &self.mirror else { return };
        // One process of the cluster is enough.
        if partition == PartitionId(0) {
            mirror.documents.remove_unused_indices();
        }
        let mut wait = mirror.wait;
        for _ in 0..STEPS {
            let note = &root.root.documents;
            let shown = match &note.state {
                DocumentState::AsFiles => break,
                DocumentState::Unknown => None,
                DocumentState::Changing { to, .. } => Some(to.as_slice()),
            };
            let (mut progress, has_begun) = self.start_step(mirror, partition, note);
            if has_begun {
                let _ = timeout(wait, progress.wait_for(|now| !matches!(now, Progress::Working(_)))).await;
                wait /= 2;
            }
            let progress = progress.borrow().clone();
            let version = match progress {
                Progress::Done(version) => version,
                Progress::Unreadable(cause) => {
                    lock(&mirror.steps).remove(&partition);
                    // If this fails, the next emission finds the same damage.
                    let _ = self.begin_anew(partition, &root, &cause).await;
                    return;
                }
                Progress::Working(_) | Progress::Failed(_) | Progress::Overtaken => return,
            };
            let documents = DocumentsNote { version, ..note.clone() }.on_to(shown, &root.root.files_in_force());
            let next = Root { documents, ..root.root.clone() };
            let Ok(Committed::Yes(next)) = self.objects.commit(partition, &root, next).await else { return };
            self.discard_unnamed(partition, (&root, &next), &[]).await;
            root = next;
        }
        match root.root.documents.state {
            DocumentState::AsFiles => drop(lock(&mirror.steps).remove(&partition)),
            _ => drop(self.start_step(mirror, partition, &root.root.documents)),
        }
    }

    /// Has a task work on this note. Also says whether an attempt has begun now.
    fn start_step(
        &self,
        mirror: &DocumentMirror,
        partition: PartitionId,
        note: &DocumentsNote,
    ) -> (watch::Receiver<Progress>, bool) {
        let mut steps = lock(&mirror.steps);
        let mut failure = None;
        if let Some(step) = steps.get(&partition) {
            let progress = step.progress.borrow().clone();
            let is_at_work = matches!(progress, Progress::Working(_)) && !step.task.is_finished();
            if step.note == *note && (is_at_work || matches!(progress, Progress::Done(_) | Progress::Unreadable(_))) {
                return (step.progress.subscribe(), false);
            }
            failure = progress.failure();
        }
        let (progress, watched) = watch::channel(Progress::Working(failure));
        // Without the mirror, so that tasks end with the store.
        let mut files = self.clone();
        files.mirror = None;
        let task = files.run_step(mirror.documents.clone(), partition, note.clone(), progress.clone());
        steps.insert(partition, Step { note: note.clone(), progress, task: tokio::spawn(task) });
        (watched, true)
    }

    /// Tries until it is done, or the newest root asks for something else.
    async fn run_step(
        self,
        documents: Arc<dyn DocumentStore>,
        partition: PartitionId,
        note: DocumentsNote,
        progress: watch::Sender<Progress>,
    ) {
        let mut pause = FIRST_PAUSE;
        let end = loop {
            let was_failing = progress.borrow().failure().is_some();
            let failure = match self.attempt_step(&*documents, partition, &note).await {
                Ok(version) => {
                    if was_failing {
                        info!(%partition, "documents are written again");
                    }
                    break Progress::Done(version);
                }
                Err(ReadError::Tier(failure)) => failure,
                Err(damage) => break Progress::Unreadable(damage.of_tier()),
            };
            if !was_failing {
                warn!(%partition, %failure, "cannot write documents; files are written without them, and they follow later");
            }
            progress.send_replace(Progress::Failed(failure.clone()));
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
            if self.is_overtaken(partition, &note).await.unwrap_or(false) {
                break Progress::Overtaken;
            }
            progress.send_replace(Progress::Working(Some(failure)));
        };
        progress.send_replace(end);
    }

    async fn is_overtaken(&self, partition: PartitionId, note: &DocumentsNote) -> Result<bool, TierError> {
        Ok(self.objects.fetch(partition).await?.root.documents != *note)
    }

    /// Does what the note asks for. Gives the highest version that a document may have then.
    async fn attempt_step(
        &self,
        documents: &dyn DocumentStore,
        partition: PartitionId,
        note: &DocumentsNote,
    ) -> Result<u64, ReadError> {
        let DocumentState::Changing { from, to } = &note.state else {
            return Ok(note.version.max(documents.newest(partition).await?));
        };
        let version = DocumentVersion { partition, number: note.version };
        if from.is_none() {
            documents.remove_monthly(version).await?;
        }
        let (mut last_old, mut last_new) = (None, None);
        for (done, piece) in different_pieces(from.as_deref().unwrap_or_default(), to).into_iter().enumerate() {
            // Versions of removed documents are not remembered for ever. An owner that was asleep for longer must not go on.
            if done > 0 && self.is_overtaken(partition, note).await? {
                return Err(unavailable("another owner writes the documents").into());
            }
            let table = documents.table(piece.table).ok_or_else(|| unavailable("a metric is not defined here"))?;
            let old = self.piece_rows(partition, &piece, &piece.old, &mut last_old).await?;
            let new = self.piece_rows(partition, &piece, &piece.new, &mut last_new).await?;
            let changes = move || {
                let difference = RowDifference::between(&old, &new, table.identity)?;
                table.changes(&difference, version)
            };
            let changes = self.compute(changes).await?;
            let changes = changes.map_err(|error| unavailable(format!("cannot make documents: {error}")))?;
            documents.change(changes).await?;
        }
        if from.is_none() {
            documents.remove_older(version).await?;
        }
        Ok(note.version)
    }

    async fn piece_rows(
        &self,
        partition: PartitionId,
        piece: &DifferentPiece,
        file: &Option<FileEntry>,
        last: &mut LastFile,
    ) -> Result<SortedBlocks, ReadError> {
        let Some(file) = file else {
            let rows = RecordBatch::new_empty(self.table(piece.table)?.schema.clone());
            return Ok(SortedBlocks { rows, runs: Vec::new() });
        };
        let blocks = match last.take().filter(|(last, _)| last == file) {
            Some((_, blocks)) => blocks,
            None => self.block_rows(partition, file).await?,
        };
        let from = blocks.runs.partition_point(|run| run.place < piece.from);
        let until = match &piece.until {
            Some(until) => blocks.runs.partition_point(|run| run.place < *until),
            None => blocks.runs.len(),
        };
        let rows = blocks.slice(from..until);
        *last = Some((file.clone(), blocks));
        Ok(rows)
    }
}
