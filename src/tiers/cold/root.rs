//! The root of a partition's files in the cold tier: a small object that names them all. Pure.
//!
//! Invariant: a root is whole and of one moment. Files that it does not name are not read. Readers see an emission once its record is
//! there.

use holdfast_model::id::Tip;
use holdfast_model::quality::Record;
use serde::{Deserialize, Serialize};

use super::file_index::FileEntry;
use crate::sink_state::SinkState;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    pub state: SinkState,
    /// The `base` of the last record whose emission wrote blocks.
    pub base: Tip,
    /// What the record vouches for.
    pub files: Vec<FileEntry>,
    /// The emission under way.
    pub staged: Staged,
    pub documents: DocumentsNote,
}

/// What is known of the documents that show the rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentsNote {
    /// Tells documents in one search engine from those in another.
    pub place: u64,
    /// The highest that a document may have.
    pub version: u64,
    pub state: DocumentState,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DocumentState {
    /// There may be any.
    #[default]
    Unknown,
    /// They show the rows of the root's files.
    AsFiles,
    /// Each is as in `from`, or already as in `to`. `None`: as with `Unknown`.
    Changing { from: Option<Vec<FileEntry>>, to: Vec<FileEntry> },
}

impl DocumentsNote {
    /// The note for a root with the files `after`, which follows one with this note and the files `before`. A change that is under way
    /// goes on. `is_lost`: the documents of such a file cannot be removed one by one.
    pub fn following(
        &self,
        place: u64,
        (before, after): (&[FileEntry], &[FileEntry]),
        is_lost: impl Fn(&FileEntry) -> bool,
    ) -> Self {
        let unknown = Self { place, version: self.version, state: DocumentState::Unknown };
        match &self.state {
            _ if self.place != place => unknown,
            DocumentState::AsFiles if before.iter().any(&is_lost) => unknown,
            DocumentState::AsFiles => self.on_to(Some(before), after),
            DocumentState::Changing { from, to } if from.iter().flatten().chain(to).any(&is_lost) => unknown,
            DocumentState::Changing { .. } | DocumentState::Unknown => self.clone(),
        }
    }

    /// The next step, once documents show the rows of `shown`. `None`: nobody knows what they show.
    pub fn on_to(&self, shown: Option<&[FileEntry]>, files: &[FileEntry]) -> Self {
        if shown == Some(files) {
            return Self { state: DocumentState::AsFiles, ..*self };
        }
        let state = DocumentState::Changing { from: shown.map(<[_]>::to_vec), to: files.to_vec() };
        Self { place: self.place, version: self.version + 1, state }
    }
}

/// Blocks of an emission that is not complete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    pub version: Tip,
    pub files: Vec<FileEntry>,
}

/// What a write does with the blocks of its emission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootChange {
    /// Nothing yet: more writes follow.
    Stage,
    /// They take the place of their older forms.
    Merge,
    /// They are all that there is: the owner has written every block again.
    Replace,
}

impl RootChange {
    pub fn of(root: &Root, record: Option<&Record>) -> Self {
        match record {
            None => Self::Stage,
            // An owner that withholds its state names no base, and writes no blocks.
            Some(record) if record.base == Tip::default() || record.base == root.base => Self::Merge,
            Some(_) => Self::Replace,
        }
    }
}

impl Root {
    /// The staged files of this emission. Those of an earlier one are of no use: it failed, and its blocks are written again.
    pub fn staged(&self, version: Tip) -> &[FileEntry] {
        if self.staged.version == version { &self.staged.files } else { &[] }
    }

    pub fn is_staged_copy(&self, file: &FileEntry) -> bool {
        self.state.record.as_ref().is_some_and(|record| record.is_staged_copy(file.table))
    }

    /// Those that documents are to show.
    pub fn files_in_force(&self) -> Vec<FileEntry> {
        self.files.iter().filter(|file| !self.is_staged_copy(file)).cloned().collect()
    }

    /// A file may be there several times.
    pub fn all_files(&self) -> impl Iterator<Item = &FileEntry> {
        let (from, to) = match &self.documents.state {
            DocumentState::Changing { from, to } => (from.as_deref().unwrap_or_default(), to.as_slice()),
            DocumentState::Unknown | DocumentState::AsFiles => Default::default(),
        };
        self.files.iter().chain(&self.staged.files).chain(from).chain(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(base: Tip) -> Record {
        let version = Tip::new(9, 9);
        Record { version, base, as_of_ms: 1, ..Record::default() }
    }

    #[test]
    fn an_emission_replaces_everything_only_if_its_owner_has_written_every_block() {
        let root = Root { base: Tip::new(3, 1), ..Root::default() };
        for (record, expected) in [
            (None, RootChange::Stage),
            (Some(record(Tip::new(3, 1))), RootChange::Merge),
            (Some(record(Tip::default())), RootChange::Merge),
            (Some(record(Tip::new(4, 1))), RootChange::Replace),
        ] {
            assert_eq!(RootChange::of(&root, record.as_ref()), expected);
        }
    }
}
