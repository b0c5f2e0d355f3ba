//! The quality of answers: the record that a partition's owner publishes beside its blocks.
//!
//! Invariant: an answer is `exact` only where a record covers every block that was read (design §7).

use serde::{Deserialize, Serialize};

use super::commit::SourceCommits;
use super::doubt::Doubt;
use super::format::version::ClusterVersion;
use super::id::{Epoch, Tip};
use super::omitted_days::OmittedTable;
use super::row_choice::RowChoices;
use super::schema::Table;
use super::staged_copy::StagedCopy;
use super::view_batch::ViewProgress;
use super::zone_rules::RulesMark;

/// The lower bits of a version's number count the emissions of one state; the upper bits count the owner's states.
pub const EMISSION_BITS: u32 = 32;

/// The owner's state that was emitted under a version. Blocks of one state are equal in all sinks.
pub fn state_of(version: Tip) -> (Epoch, u64) {
    (version.epoch, version.number >> EMISSION_BITS)
}

/// Something for which there is no answer at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unavailable {
    pub what: String,
    pub reason: String,
}

/// The quality of a partition's blocks in a sink. The partition's owner writes it at the end of each emission.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The emission that the record closes. The record covers blocks up to this version.
    pub version: Tip,
    /// The last emission that wrote every block that its owner had. An older block is obsolete: a former owner wrote it, and
    /// its last row has been retracted since.
    pub base: Tip,
    /// Unix milliseconds: every change that the sources had up to then is in the blocks, except what `missing` lists.
    pub as_of_ms: i64,
    /// The gaps; bounded, see `missing_more`.
    pub missing: Vec<Doubt>,
    /// How many gaps did not fit into `missing`.
    pub missing_more: u64,
    /// Rows that were pushed since then may have been lost by a restore, Unix milliseconds.
    pub restored_ms: Option<i64>,
    pub unavailable: Vec<Unavailable>,
    /// Days that this sink does not get.
    pub omitted: Vec<OmittedTable>,
    /// The digest of the `RulesMark` that its days are cut by.
    pub zone_rules: Option<u64>,
    /// Those of its owner's definitions. Records without sections have none.
    pub row_choices: RowChoices,
    /// How many of the partition's keys its owner had deleted. Records without sections do not say.
    pub deleted_keys: u32,
    pub commits: Vec<SourceCommits>,
    /// The maintained views that have been computed.
    pub views: Vec<ViewProgress>,
    /// Only cold has any.
    pub staged_copies: Vec<StagedCopy>,
    /// The owner has undone later changes, to show an earlier commit.
    pub is_rolled_back: bool,
    /// Decides its stored form.
    pub cluster_version: ClusterVersion,
}

impl Record {
    /// Do the blocks have everything that the owner's `state` had? Another owner numbers its states from scratch, and one whose state is withheld
    /// writes no blocks.
    pub fn shows(&self, state: (Epoch, u64)) -> bool {
        let (epoch, number) = state_of(self.version);
        epoch == state.0 && number >= state.1 && self.unavailable.is_empty()
    }

    pub fn view(&self, table: &str) -> Option<&ViewProgress> {
        self.views.iter().find(|view| *view.table == *table)
    }

    /// `as_of_ms` for one table and its metrics.
    pub fn table_as_of_ms(&self, table: &str) -> i64 {
        self.view(table).map_or(self.as_of_ms, |view| view.as_of_ms)
    }

    /// Do the days of its blocks begin where those of a calendar with this mark do?
    pub fn is_cut_by(&self, mark: Option<RulesMark>) -> bool {
        self.zone_rules == mark.map(|mark| mark.digest)
    }

    /// Is it known to be of another `where` or inheritance than this table has?
    pub fn has_other_rows_than(&self, table: &Table) -> bool {
        self.row_choices.get(&table.name).copied().unwrap_or(0) != table.row_choice
            && self.cluster_version.has_sections()
    }

    /// Do changes wait for a file? Nobody knows which requests have brought them.
    pub fn has_waiting_changes(&self) -> bool {
        self.missing.iter().any(|gap| gap.code.is_waiting())
    }

    /// No gaps and nothing unavailable: blocks up to `version` are exact as of `as_of_ms`.
    pub fn is_complete(&self) -> bool {
        self.missing.iter().all(Doubt::is_expired)
            && self.omitted.is_empty()
            && self.missing_more == 0
            && self.unavailable.is_empty()
    }
}
