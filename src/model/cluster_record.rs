//! What the masters have decided and nobody else knows, in the form that cold storage and backups keep. Pure.
//!
//! Invariant: masters that know less than a record, or than any tier, have lost their log or a part of it. They go on in a new era: their
//! next epoch is above all that the lost log can have given out, also those that no tier shows.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::block::MetricTableId;
use super::cluster_id::ClusterId;
use super::codec::{self, CodecError};
use super::format::lead::{Lead, WithLead};
use super::format::sections::SectionTag;
use super::format::version::ClusterVersion;
use super::id::{Epoch, Key};
use super::push_history::PushHistory;

/// An era has so many epochs.
const ERA: Epoch = 10_000_000;
/// The form before sections. Later ones are numbered by their cluster version, so a release refuses the data of a cluster that is ahead.
const FIRST_FORM: u32 = 1;
const WHAT: &str = "cluster record";
const PUSH_HISTORY: SectionTag<PushHistory> = SectionTag::required(40);

pub fn era(epoch: Epoch) -> u64 {
    epoch / ERA
}

/// Where epochs go on after a loss, at least half an era above the highest one that anybody shows.
pub fn next_era(highest: Epoch) -> Epoch {
    (era(highest + ERA / 2) + 1) * ERA
}

/// The part of the masters' catalog that cannot be made again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct MasterDecisions {
    #[serde(skip)]
    pub last_epoch: Epoch,
    pub definitions: Option<DecidedDefinitions>,
    pub deleted_keys: Arc<BTreeSet<Key>>,
    /// By the source's name.
    pub checkpoints: BTreeMap<Arc<str>, DecidedCheckpoint>,
    #[serde(skip)]
    pub push_history: PushHistory,
    #[serde(skip)]
    pub cluster_version: ClusterVersion,
    #[serde(skip)]
    pub cluster_id: Option<ClusterId>,
}

const CLUSTER_ID: SectionTag<Option<ClusterId>> = SectionTag::required(50);

impl WithLead for MasterDecisions {
    fn split(&self) -> (Lead, Cow<'_, Self>) {
        let mut lead = Lead::new(self.cluster_version, self.last_epoch);
        lead.sections.put(CLUSTER_ID, &self.cluster_id);
        lead.sections.put(PUSH_HISTORY, &self.push_history);
        (lead, Cow::Borrowed(self))
    }

    fn join(&mut self, lead: &mut Lead) -> Result<(), CodecError> {
        self.last_epoch = lead.first;
        self.push_history = lead.sections.take(PUSH_HISTORY)?;
        self.cluster_version = lead.version;
        self.cluster_id = lead.sections.take(CLUSTER_ID)?;
        Ok(())
    }
}

crate::serde_with_lead!(MasterDecisions);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedDefinitions {
    pub version: u64,
    pub fingerprint: u64,
    /// A `DefinitionSet` as JSON.
    pub text: Arc<str>,
    /// The fingerprint of the configuration file that was taken over last.
    pub file: u64,
    pub tables_since: BTreeMap<MetricTableId, Epoch>,
    /// For each table with a key: do pushed rows replace one another?
    pub replaces: BTreeMap<Arc<str>, bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedCheckpoint {
    /// Unix milliseconds.
    pub at_ms: i64,
    #[serde(with = "codec::byte_string")]
    pub state: Bytes,
}

impl MasterDecisions {
    /// Zero before the first definitions.
    pub fn version(&self) -> u64 {
        self.definitions.as_ref().map_or(0, |definitions| definitions.version)
    }

    /// Do `others` have anything that masters with these decisions cannot have decided?
    pub fn lack(&self, others: &Self) -> bool {
        others.last_epoch > self.last_epoch
            || others.cluster_version > self.cluster_version
            || others.version() > self.version()
            || others.cluster_id.is_some() && self.cluster_id.is_none()
            || !others.deleted_keys.is_subset(&self.deleted_keys)
    }
}

/// Who may use a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreState {
    /// The masters that have written the record.
    InUse,
    /// Nobody: a restore has begun, and has not ended.
    Restoring,
    /// The next masters that start: an operator has said that the former ones are gone.
    Released,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Random. Masters that take a store over choose another, so that former ones cannot take it back.
    pub id: u64,
    pub name: String,
    pub partitions: u16,
    pub timezone: String,
    pub state: StoreState,
    pub decisions: MasterDecisions,
}

impl ClusterRecord {
    pub fn encode(&self) -> Bytes {
        let version = self.decisions.cluster_version;
        let form = if version.has_sections() { version.0 } else { FIRST_FORM };
        codec::encode(&(form, codec::to_bytes(self))).into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match codec::decode::<(u32, Vec<u8>)>(WHAT, bytes)? {
            (form, record) if form <= ClusterVersion::NEWEST.0 => codec::from_bytes(WHAT, &record),
            (form, _) => Err(CodecError::malformed(WHAT, format!("a later release has written it, in form {form}"))),
        }
    }

    /// Why a cluster with these settings cannot go on with the record's data, and the way out.
    pub fn other_settings(&self, partitions: u16, timezone: &str) -> Option<String> {
        (self.partitions != partitions || self.timezone != timezone).then(|| {
            format!(
                "the data of cluster '{}' needs [cluster] partitions = {} and timezone = \"{}\", and the configuration has \
                 {partitions} and \"{timezone}\"; set those",
                self.name, self.partitions, self.timezone
            )
        })
    }

    /// Why no cluster with these settings may start on the store that has this record.
    pub fn refusal(&self, partitions: u16, timezone: &str) -> Option<String> {
        let unfinished = "a restore into it has not ended; run `holdfast restore` again";
        let unfinished = (self.state == StoreState::Restoring).then(|| unfinished.to_owned());
        unfinished.or_else(|| self.other_settings(partitions, timezone))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i5_a_new_era_is_far_above_the_highest_epoch_that_is_known() {
        for highest in [0, 1, ERA / 2 - 1, ERA / 2, ERA - 1, ERA, 7 * ERA + 3] {
            assert!(next_era(highest) >= highest + ERA / 2 && era(next_era(highest)) > era(highest), "{highest}");
        }
    }

    #[test]
    fn a_record_is_read_only_if_it_is_whole() {
        let decisions = MasterDecisions { deleted_keys: Arc::new([Key::int(42)].into()), ..MasterDecisions::default() };
        let (name, timezone) = ("shop".to_owned(), "UTC".to_owned());
        let record = ClusterRecord { id: 7, name, partitions: 2, timezone, state: StoreState::InUse, decisions };
        let mut bytes = record.encode().to_vec();
        assert_eq!(ClusterRecord::decode(&bytes), Ok(record));
        bytes[20] ^= 1;
        assert!(ClusterRecord::decode(&bytes).is_err());
    }
}
