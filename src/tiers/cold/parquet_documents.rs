//! Keeps documents of the rows beside the files, if a search engine is there for them.
//!
//! ```text
//!  root 41   files A      documents: as the files
//!  root 42   files A      documents: on their way from A to B, version 7     then they are written
//!  root 43   files B      documents: as the files
//! ```
//!
//! What has to be written is the difference between two lists of files. So whoever comes after a failure or a crash finds in the root
//! what may be half done, and finishes it first. Until then readers of the tier see the files of before.
//!
//! Each such step has a higher version than the one before, which the order of roots decides. An owner that wakes up late has lost the
//! race for the next root, and its documents are older than those of its successor.
//!
//! Invariant: a root with new files is put only after their documents are there.

use std::sync::Arc;

use arrow::array::RecordBatch;

use super::block_rows::SortedBlocks;
use super::document_store::DocumentStore;
use super::documents::DocumentVersion;
use super::file_index::{DifferentPiece, FileEntry, different_pieces};
use super::parquet_objects::{NumberedRoot, unavailable};
use super::parquet_store::{ParquetStore, ReadError};
use super::root::{DocumentState, DocumentsNote, Root};
use super::row_difference::RowDifference;
use crate::model::id::PartitionId;
use crate::tiers::SinkWrite;

/// A file's rows, which the next piece may need, too.
type LastFile = Option<(FileEntry, SortedBlocks)>;

impl ParquetStore {
    /// Also writes all rows as documents.
    pub fn with_documents(mut self, documents: Arc<dyn DocumentStore>) -> Self {
        self.documents = Some(documents);
        self
    }

    /// Finishes what an earlier write has left half done, and says what documents there are now. Comes first, so that a write makes
    /// no files while documents cannot be written.
    pub(super) async fn finish_documents(
        &self,
        partition: PartitionId,
        before: &NumberedRoot,
    ) -> Result<DocumentsNote, ReadError> {
        let note = before.root.documents.clone();
        let Some(documents) = &self.documents else { return Ok(note) };
        // Rows of a metric that is not defined any more cannot be read.
        let is_known = |file: &FileEntry| documents.table(file.table).is_some();
        let state = match note.state {
            _ if note.place != documents.place() || !before.root.all_files().all(is_known) => DocumentState::Unknown,
            DocumentState::Changing { from, to } => {
                self.change_documents(partition, before, (from.as_deref(), &to), note.version).await?;
                DocumentState::Changing { from: Some(to.clone()), to }
            }
            state => state,
        };
        Ok(DocumentsNote { place: documents.place(), version: note.version, state })
    }

    /// Writes the documents that `root` needs, before it is put. `before`: the root that it follows, which is another one afterwards.
    /// `note`: what `finish_documents` said.
    pub(super) async fn write_documents(
        &self,
        partition: PartitionId,
        (before, root): (&mut Arc<NumberedRoot>, &mut Root),
        note: DocumentsNote,
        (sink_write, made): (&SinkWrite, &[FileEntry]),
    ) -> Result<(), ReadError> {
        let Some(documents) = &self.documents else {
            // They stay as they are.
            root.documents = if root.files == before.root.files { note } else { DocumentsNote::default() };
            return Ok(());
        };
        if sink_write.record.is_none() {
            // Readers see nothing of this write yet.
            root.documents = note;
            return Ok(());
        }
        let from = match note.state {
            DocumentState::Unknown => None,
            DocumentState::AsFiles => Some(before.root.files.clone()),
            DocumentState::Changing { to, .. } => Some(to),
        };
        // Two definitions of a metric have the same documents, so the removals of one would hit the other.
        let from = from.filter(|files| !files.iter().any(|file| sink_write.anew.contains(&file.table)));
        let (place, mut version) = (note.place, note.version);
        if from.as_ref() != Some(&root.files) {
            if from.is_none() {
                version = version.max(documents.newest(partition).await?);
            }
            version += 1;
            let state = DocumentState::Changing { from: from.clone(), to: root.files.clone() };
            let announced = Root { documents: DocumentsNote { place, version, state }, ..before.root.clone() };
            *before = self.replace_root(partition, before, announced, (sink_write, made)).await?;
            self.change_documents(partition, before, (from.as_deref(), &root.files), version).await?;
        }
        root.documents = DocumentsNote { place, version, state: DocumentState::AsFiles };
        Ok(())
    }

    /// Makes documents of the rows of `from` those of `to`. `None`: nobody knows what documents there are.
    async fn change_documents(
        &self,
        partition: PartitionId,
        root: &NumberedRoot,
        (from, to): (Option<&[FileEntry]>, &[FileEntry]),
        number: u64,
    ) -> Result<(), ReadError> {
        let Some(documents) = &self.documents else { return Ok(()) };
        let version = DocumentVersion { partition, number };
        let (mut last_old, mut last_new) = (None, None);
        for (done, piece) in different_pieces(from.unwrap_or_default(), to).into_iter().enumerate() {
            // Versions of removed documents are not remembered for ever. An owner that was asleep for longer must not go on.
            if done > 0 && self.objects.newest_root(partition, root.number).await?.is_some() {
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
        Ok(())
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
