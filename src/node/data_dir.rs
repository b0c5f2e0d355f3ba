//! The data folder: used by one process at a time, and only with definitions that go on with its data.
//!
//! Invariant: two processes never write to one folder. Metrics may come, change and go, because slaves compute them from
//! the rows counted before; everything else that stored data means stays. The folder also counts its starts, for people
//! only: the epochs of tasks come from the masters' catalog.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use holdfast_config::Config;
use holdfast_model::definition_set::{DefinitionSet, needs_version_6};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::Epoch;
use holdfast_model::left_out::keep_left_out;
use holdfast_model::nesting;
use holdfast_model::store_claim::StoreOrigin;
use holdfast_model::stored_meaning::{ChangeRefusal, StoredMeaning, changes};
use holdfast_model::table_filter;
use holdfast_model::zone::ZoneDatabase;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use holdfast_tiers::cold::embedded::WAS_MARKED;
use holdfast_tiers::join_index::folder_service::{JOIN_FOLDER, VIEW_FOLDER};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tracing::info;

use super::cold_copies::COPIES_FOLDER;
use super::record_store;

/// Stored in the state file; a build with a lower number refuses the folder. It rises with the cluster version, so a node can go back
/// to the former release until then.
const fn format_of(version: ClusterVersion) -> u32 {
    version.0 + 4
}
const FORMAT: u32 = format_of(ClusterVersion::NEWEST);
const FIRST_WRITTEN_FORMAT: u32 = format_of(ClusterVersion::POSITIONAL);
/// Its stores had no write-ahead log. They open as they are.
const FIRST_RELEASED_FORMAT: u32 = 4;
pub const STATE_FILE: &str = "node.json";
/// The file's first member is the checksum of all bytes behind it.
const BEFORE_CHECKSUM: &str = "{\n  \"checksum\": \"";
pub const LOCK_FILE: &str = "lock";
/// Of the embedded cold tier. It may be all that is left of a data folder.
pub const COLD_FOLDER: &str = "cold";
const OWN_FOLDERS: [&str; 13] = [
    "mq",
    "kv",
    "hot",
    COLD_FOLDER,
    COPIES_FOLDER,
    WAS_MARKED,
    "master",
    "spool",
    "key-cache",
    "query-log",
    "alerts",
    JOIN_FOLDER,
    VIEW_FOLDER,
];

/// Why a folder cannot be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    #[error("another holdfast process uses {}; stop it, or give this one another --data folder", folder.display())]
    InUse { folder: PathBuf },
    #[error("cannot use the data folder {}: {source}", folder.display())]
    Io { folder: PathBuf, source: io::Error },
    #[error(
        "{} is not empty and not a data folder of holdfast; give another --data folder",
        folder.display()
    )]
    Foreign { folder: PathBuf },
    #[error("{} cannot be read: {reason}", file.display())]
    Damaged { file: PathBuf, reason: String },
    #[error("cannot start on {}: {reason}", folder.display())]
    OtherCold { folder: PathBuf, reason: String },
    #[error(
        "{}: {refusal}. Results that were computed with one definition cannot be continued with another. Start with the --config that has it, or give another \
         --data folder and load the rows again",
        folder.display()
    )]
    Changed { folder: PathBuf, refusal: ChangeRefusal },
    #[error(
        "the {what} has changed, and {} was last used by a release that kept no rows to compute it from. Start holdfast \
         for a minute with the definition as it was: {before}. Rows are kept from then on",
        folder.display()
    )]
    WithoutRows { folder: PathBuf, what: String, before: String },
    #[error(
        "{}: `minor_units`, `factors`, `metric.NAME` and `table.NAME` need cluster version 6, which this node has not seen yet. \
         Start without them, and add them once `holdfast status` shows that version",
        folder.display()
    )]
    NeedsVersion { folder: PathBuf },
}

/// The content of the state file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct State {
    format: u32,
    epoch: Epoch,
    /// Everything that the meaning of the stored data depends on, by its name.
    made_with: StoredMeaning,
    /// Slaves keep the rows that they count. Those of earlier releases did not.
    #[serde(default)]
    keeps_rows: bool,
    /// Of the definitions in the configuration file at the last start. `None`: the masters may not have them yet.
    #[serde(default)]
    file: Option<u64>,
    /// The definitions that were in force last. Operators may have changed them since that start.
    #[serde(default)]
    definitions: Option<DefinitionSet>,
    /// The id of the cluster's record, as this node's master has last written it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_id: Option<u64>,
    /// Its id as a store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<(u64, StoreOrigin)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    masters: Option<LaterMasters>,
}

/// Masters that the configuration does not name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct LaterMasters {
    /// Another list may mean another cluster.
    configured: Vec<String>,
    later: Vec<String>,
}

/// A folder that belongs to this process until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    folder: PathBuf,
    /// How often a process was started on the folder, this one included. Not the epoch of any task.
    pub epoch: Epoch,
    /// What the configuration file changes since the last start, for people.
    pub changes: Vec<String>,
    /// Those of the configuration file if it was edited since the last start, else those that were in force.
    pub definitions: DefinitionSet,
    pub is_file_edited: bool,
    /// The fingerprint of its definitions.
    pub file: u64,
    state: Mutex<State>,
    _lock: File,
}

impl State {
    /// Nodes of the former release could not read such an edit.
    fn check_version(&self, edited: &DefinitionSet, folder: &Path) -> Result<(), DataDirError> {
        let is_new = |set: &DefinitionSet| needs_version_6(&set.to_json());
        let is_allowed =
            self.format >= format_of(ClusterVersion::SECTIONS) || self.definitions.as_ref().is_some_and(is_new);
        if is_new(edited) && !is_allowed {
            Err(DataDirError::NeedsVersion { folder: folder.to_owned() })
        } else {
            Ok(())
        }
    }
}

impl DataDir {
    /// Locks the folder, checks that it was created with this configuration, and counts the start.
    pub fn open(folder: &Path, config: &Config) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { folder: folder.to_owned(), source };
        durable::create_dir_if_missing(folder).map_err(io)?;
        let state_file = folder.join(STATE_FILE);
        if !state_file.exists() && !folder.join(LOCK_FILE).exists() && is_foreign(folder).map_err(io)? {
            return Err(DataDirError::Foreign { folder: folder.to_owned() });
        }
        let lock = File::create(folder.join(LOCK_FILE)).map_err(io)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DataDirError::InUse { folder: folder.to_owned() },
            TryLockError::Error(source) => io(source),
        })?;
        let file = config.definitions();
        let file_fingerprint = file.fingerprint();
        let known = read(&state_file)?;
        // Before the folder is made with settings that it could never be used with.
        let (cold, cluster) = (folder.join(COLD_FOLDER), &config.cluster);
        let record = record_store::read_in_folder(&cold).filter(|_| known.is_none());
        if let Some(reason) = record.and_then(|record| record.refusal(cluster.partitions, &cluster.timezone)) {
            return Err(DataDirError::OtherCold { folder: cold, reason });
        }
        let is_file_edited = known.as_ref().is_some_and(|state| state.file != Some(file_fingerprint));
        known.iter().filter(|_| is_file_edited).try_for_each(|state| state.check_version(&file, folder))?;
        let in_force = known.as_ref().filter(|_| !is_file_edited).and_then(|state| state.definitions.clone());
        let before = known.as_ref().and_then(|state| state.definitions.as_ref());
        let kept = before.filter(|_| is_file_edited).map(|it| keep_left_out(&it.tables, &mut file.tables.clone()));
        let file = before.map(|before| file.clone().following(before)).unwrap_or(file);
        let of_history = before.filter(|_| is_file_edited).map(|before| before.history_changes(&file));
        let refused = |refusal| DataDirError::Changed { folder: folder.to_owned(), refusal };
        let of_filters = before.filter(|_| is_file_edited).map(|before| {
            nesting::check_change(&before.tables, &file.tables).map_err(refused)?;
            table_filter::changes(&before.tables, &file.tables, |table| config.captures(table)).map_err(refused)
        });
        let (of_filters, definitions) = (of_filters.transpose()?, in_force.unwrap_or(file));
        let made_with = made_with(config, &definitions);
        let mut state = known.unwrap_or_else(|| State {
            format: FIRST_WRITTEN_FORMAT,
            epoch: 0,
            made_with: made_with.clone(),
            keeps_rows: true,
            file: None,
            definitions: None,
            cluster_id: None,
            store: None,
            masters: None,
        });
        let changes = changes(&state.made_with, &made_with, |table| config.captures(table)).map_err(refused)?;
        let mut before = state.made_with.iter().filter(|(what, before)| made_with.get(*what) != Some(before));
        if let Some((what, before)) = before.next().filter(|_| !state.keeps_rows) {
            let (what, before) = (what.clone(), before.clone());
            return Err(DataDirError::WithoutRows { folder: folder.to_owned(), what, before });
        }
        state.epoch += 1;
        state.format = state.format.max(FIRST_WRITTEN_FORMAT);
        (state.made_with, state.keeps_rows) = (made_with, true);
        (state.file, state.definitions) = ((!is_file_edited).then_some(file_fingerprint), Some(definitions.clone()));
        write(folder, &state).map_err(io)?;
        let ZoneDatabase { version, origin, .. } = ZoneDatabase::in_use();
        info!(version, origin, "days are cut by these rules of time zones");
        let changes = changes.into_iter().chain(of_history.into_iter().chain(of_filters).flatten());
        Ok(Self {
            folder: folder.to_owned(),
            epoch: state.epoch,
            changes: changes.map(|change| change.text).chain(kept.unwrap_or_default()).collect(),
            definitions,
            is_file_edited,
            file: file_fingerprint,
            state: Mutex::new(state),
            _lock: lock,
        })
    }

    /// The node has joined its masters. Until then an edited file counts as edited at each start, so that one which fails does not lose it.
    pub fn has_joined(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        if state.file.replace(self.file).is_none() { write(&self.folder, &state) } else { Ok(()) }
    }

    /// Remembers the definitions that are in force from now on.
    pub fn define(&self, config: &Config, definitions: &DefinitionSet) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.made_with = made_with(config, definitions);
        state.definitions = Some(definitions.clone());
        write(&self.folder, &state)
    }

    /// From now on, releases that cannot read this version refuse the folder.
    pub fn set_cluster_version(&self, version: ClusterVersion) -> io::Result<()> {
        let mut state = lock(&self.state);
        let format = format_of(version);
        if format > state.format {
            write(&self.folder, &State { format, ..state.clone() })?;
            state.format = format;
        }
        Ok(())
    }

    /// Has this node seen its cluster at this version?
    pub fn has_seen(&self, version: ClusterVersion) -> bool {
        lock(&self.state).format >= format_of(version)
    }

    pub fn cluster_id(&self) -> Option<u64> {
        lock(&self.state).cluster_id
    }

    /// Remembers whose master this node is, so that it may take back what its log loses.
    pub fn belongs_to(&self, cluster_id: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        if state.cluster_id.replace(cluster_id) == Some(cluster_id) { Ok(()) } else { write(&self.folder, &state) }
    }

    /// The configured masters, and those that have joined them.
    pub fn masters(&self, configured: &[String]) -> Vec<String> {
        let known = lock(&self.state).masters.clone().filter(|known| known.configured == configured);
        configured.iter().cloned().chain(known.into_iter().flat_map(|known| known.later)).collect()
    }

    pub fn set_masters(&self, configured: Vec<String>, mut later: Vec<String>) -> io::Result<()> {
        later.retain(|master| !configured.contains(master));
        let masters = (!later.is_empty()).then_some(LaterMasters { configured, later });
        let mut state = lock(&self.state);
        if std::mem::replace(&mut state.masters, masters) == state.masters {
            Ok(())
        } else {
            write(&self.folder, &state)
        }
    }

    /// Its id as a store: `new_id`, unless it has one. To be called before the tiers make their folders.
    pub fn store_id(&self, new_id: u64, has_mq: bool) -> Result<(u64, StoreOrigin), DataDirError> {
        let known = lock(&self.state).store;
        // A restore makes the folder of cold, too, and must not pass for a store that had mq.
        let has_served =
            [if has_mq { "mq" } else { COLD_FOLDER }, "kv"].iter().any(|tier| self.folder.join(tier).is_dir());
        let store = known.unwrap_or((new_id, if has_served { StoreOrigin::Unidentified } else { StoreOrigin::New }));
        self.set_store(store).map(|()| store)
    }

    pub fn set_store(&self, store: (u64, StoreOrigin)) -> Result<(), DataDirError> {
        let mut state = lock(&self.state);
        let written = if state.store.replace(store) == Some(store) { Ok(()) } else { write(&self.folder, &state) };
        written.map_err(|source| DataDirError::Io { folder: self.folder.clone(), source })
    }

    /// Makes the names of the folders in it durable. A loss of power could take one away with all that was synced in it.
    pub fn sync(&self) -> Result<(), DataDirError> {
        let sync = || {
            for entry in fs::read_dir(&self.folder)? {
                let entry = entry?;
                // Others, such as `lost+found`, may not be ours to open.
                if OWN_FOLDERS.iter().any(|own| entry.file_name() == *own) {
                    durable::sync_dir(&entry.path())?;
                }
            }
            durable::sync_dir(&self.folder)
        };
        sync().map_err(|source| DataDirError::Io { folder: self.folder.clone(), source })
    }

    pub fn path(&self) -> &Path {
        &self.folder
    }
}

/// Does the folder hold anything but what is left of a data folder, or nodes' data folders? Those are allowed, since the default folder
/// of a single process is also the parent of a cluster's folders.
fn is_foreign(folder: &Path) -> io::Result<bool> {
    let has_archive = folder.join(COLD_FOLDER).join("archive").is_dir();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let is_left = has_archive && OWN_FOLDERS.iter().any(|own| entry.file_name() == *own);
        let is_new_disk = entry.file_name() == COLD_FOLDER && is_unused(&entry.path());
        if !is_left && !is_new_disk && entry.file_name() != "lost+found" && !entry.path().join(STATE_FILE).exists() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_unused(disk: &Path) -> bool {
    durable::names(disk).is_ok_and(|names| names.iter().all(|name| name == "lost+found"))
}

/// Everything that the meaning of stored data depends on.
fn made_with(config: &Config, definitions: &DefinitionSet) -> StoredMeaning {
    let mut made_with = definitions.meaning();
    made_with.insert("partition count".to_owned(), config.cluster.partitions.to_string());
    made_with.insert("time zone".to_owned(), config.cluster.timezone.clone());
    // Offsets are valid in one mq only, and another kv or hot would be empty. Slaves fill another cache or cold by themselves.
    let is_fixed = |tier: &str| !["cache", "cold"].contains(&tier);
    for (tier, kind) in config.tiers.kinds().into_iter().filter(|(tier, _)| is_fixed(tier)) {
        // With another count, partitions would leave their rows behind on their former servers.
        let servers = if tier == "hot" { config.tiers.hot.urls.len() } else { 1 };
        let kind = if servers > 1 { format!("{} on {servers} servers", kind.name()) } else { kind.name().to_owned() };
        made_with.insert(format!("kind of tier {tier}"), kind);
    }
    made_with
}

fn read(file: &Path) -> Result<Option<State>, DataDirError> {
    let damaged = |reason: String| DataDirError::Damaged { file: file.to_owned(), reason };
    let text = match fs::read(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(damaged(error.to_string())),
    };
    let unreadable = |error: &dyn Display| {
        damaged(format!(
            "{error}. Move this file away, and start with the configuration of the last start: the masters have the definitions"
        ))
    };
    let state: State = serde_json::from_slice(&text).map_err(|error| unreadable(&error))?;
    if !(FIRST_RELEASED_FORMAT..=FORMAT).contains(&state.format) {
        return Err(damaged(format!(
            "it has format {}, and this build reads formats {FIRST_RELEASED_FORMAT} to {FORMAT}; use the release that wrote \
             it, or give another --data folder and load the rows again",
            state.format
        )));
    }
    // Earlier releases wrote none.
    if let Some((found, rest)) = split_checksum(&text)
        && found != checksum(rest).as_bytes()
    {
        return Err(unreadable(&"its checksum does not match"));
    }
    Ok(Some(state))
}

fn checksum(rest: &[u8]) -> String {
    format!("{:08x}", crc32fast::hash(rest))
}

fn split_checksum(text: &[u8]) -> Option<(&[u8], &[u8])> {
    text.strip_prefix(BEFORE_CHECKSUM.as_bytes())?.split_at_checked(8)
}

/// After a crash the file is either the old or the new one.
fn write(folder: &Path, state: &State) -> io::Result<()> {
    let rest = serde_json::to_string_pretty(state)?.replacen('{', "\",", 1);
    durable::replace(
        &folder.join(STATE_FILE),
        format!("{BEFORE_CHECKSUM}{}{rest}", checksum(rest.as_bytes())).as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_config::{Layers, Loaded};
    use holdfast_model::metric::MetricConfig;

    fn config(variables: &[(&str, &str)]) -> Config {
        let variables = variables.iter().map(|(name, text)| (name.into(), text.into()));
        Loaded::new(Layers::new(None, variables)).expect("the shipped file is valid").config
    }

    #[test]
    fn every_start_has_a_higher_number_and_the_folder_to_itself() {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("new/data");
        let first = DataDir::open(&data, &config(&[])).expect("an empty folder");
        assert!(matches!(DataDir::open(&data, &config(&[])), Err(DataDirError::InUse { .. })));
        let epoch = first.epoch;
        drop(first);
        assert!(DataDir::open(&data, &config(&[])).expect("free again").epoch > epoch);
    }

    #[test]
    fn the_format_rises_only_with_the_cluster_version_and_never_falls() {
        let folder = tempfile::tempdir().expect("a folder");
        let format_after = |version| {
            let data = DataDir::open(folder.path(), &config(&[])).expect("it is ours");
            data.set_cluster_version(version).expect("it is ours");
            read(&folder.path().join(STATE_FILE)).expect("it is whole").expect("it is there").format
        };
        let versions = [ClusterVersion::POSITIONAL, ClusterVersion::SECTIONS, ClusterVersion::POSITIONAL];
        assert_eq!(versions.map(format_after), [9, 10, 10]);
    }

    #[test]
    fn a_folder_with_other_things_is_refused_and_one_with_folders_of_nodes_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(&folder.path().join("slave-1"), &config(&[])).expect("an empty folder"));
        drop(DataDir::open(folder.path(), &config(&[])).expect("it holds folders of nodes"));
        let other = tempfile::tempdir().expect("a folder");
        fs::write(other.path().join("thesis.txt"), "").expect("it is ours");
        assert!(matches!(DataDir::open(other.path(), &config(&[])), Err(DataDirError::Foreign { .. })));
    }

    #[test]
    fn what_was_changed_is_named_and_the_data_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        let other = config(&[("HOLDFAST_CLUSTER__PARTITIONS", "8")]);
        let message = DataDir::open(folder.path(), &other).expect_err("changed").to_string();
        assert!(message.contains("another partition count: 64 then, 8 now"), "{message}");
        let mut other = config(&[]);
        other.tables[0].key.clear();
        let message = DataDir::open(folder.path(), &other).expect_err("changed").to_string();
        assert!(message.contains("definition of table 'orders'"), "{message}");
        let mut shorter = config(&[]);
        shorter.metrics[0].keep_days = Some(30);
        assert!(DataDir::open(folder.path(), &shorter).is_ok(), "the same rows, for a shorter time");
        assert!(DataDir::open(folder.path(), &config(&[])).is_ok());
    }

    #[test]
    fn i11_no_flipped_bit_of_the_state_file_is_believed() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        let file = folder.path().join(STATE_FILE);
        let (sound, state) = (fs::read(&file).expect("it is ours"), read(&file).expect("it is whole"));
        for at in (0..40).chain((40..sound.len()).step_by(13)) {
            let mut flipped = sound.clone();
            flipped[at] ^= 1;
            fs::write(&file, flipped).expect("it is ours");
            match read(&file) {
                Ok(found) => assert_eq!(found, state, "byte {at}"),
                Err(error) => assert!(error.to_string().contains(STATE_FILE), "{error}"),
            }
        }
    }

    #[test]
    fn metrics_may_come_change_and_go() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut all = config(&[]);
        all.metrics.push(MetricConfig { name: "other".into(), ..all.metrics[0].clone() });
        let mut changed = all.clone();
        let opened = |config: &Config| DataDir::open(folder.path(), config).map(|data| data.changes);
        assert_eq!(opened(&all).expect("an empty folder"), [""; 0]);
        changed.metrics[0].windows.pop();
        changed.metrics.remove(1);
        let texts = opened(&changed).expect("the rows are there");
        assert!(texts.iter().any(|text| text.contains("'gmv' has changed")), "{texts:?}");
        assert!(texts.iter().any(|text| text.contains("'other' is dropped")), "{texts:?}");
        assert_eq!(opened(&changed).expect("the same again"), [""; 0]);
        let texts = opened(&all).expect("as at first");
        assert!(texts.iter().any(|text| text.contains("'other' is new")), "{texts:?}");
    }

    #[test]
    fn a_table_gets_columns_if_they_are_marked_and_its_rows_are_pushed() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        let with = |column: toml::Value| {
            let mut config = config(&[]);
            config.tables[0].columns.insert("coupon".into(), column);
            config
        };
        let message = DataDir::open(folder.path(), &with("text".into())).expect_err("no mark").to_string();
        assert!(message.contains("coupon = { type = \"text\", added = true }"), "{message}");
        let marked = toml::from_str::<toml::Table>("type = 'text'\nadded = true").expect("TOML");
        let marked = with(marked.into());
        let changes = DataDir::open(folder.path(), &marked).expect("rows from before are null in it").changes;
        assert!(changes.iter().any(|text| text.contains("more columns: coupon")), "{changes:?}");
        let before = DataDir::open(folder.path(), &config(&[])).expect("the file from before can be used again");
        assert!(before.definitions.tables[0].columns.contains_key("coupon"), "rows have it");
        assert!(
            matches!(&before.changes[..], [text] if text.contains("is left out, and stays")),
            "{:?}",
            before.changes
        );
    }

    #[test]
    fn an_edit_that_the_former_release_cannot_read_is_refused_until_the_cluster_version_has_risen() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut edited = config(&[]);
        edited.money.minor_units.push("amount".into());
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        assert!(matches!(DataDir::open(folder.path(), &edited), Err(DataDirError::NeedsVersion { .. })));
        let data = DataDir::open(folder.path(), &config(&[])).expect("the same file");
        data.set_cluster_version(ClusterVersion::SECTIONS).expect("it is ours");
        drop(data);
        assert!(DataDir::open(folder.path(), &edited).expect("another file").is_file_edited);
    }

    #[test]
    fn definitions_in_force_outlast_a_restart_until_the_file_is_edited() {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, mut edited) = (config(&[]), config(&[]));
        let data = DataDir::open(folder.path(), &file).expect("an empty folder");
        let mut in_force = data.definitions.clone();
        in_force.metrics.push(MetricConfig { name: "live".into(), ..in_force.metrics[0].clone() });
        data.define(&file, &in_force).expect("it is ours");
        drop(data);
        let data = DataDir::open(folder.path(), &file).expect("the same file");
        assert_eq!((&data.definitions, data.is_file_edited, &data.changes[..]), (&in_force, false, &[][..]));
        drop(data);
        edited.metrics[0].keep_days = Some(9);
        let data = DataDir::open(folder.path(), &edited).expect("another file");
        assert!(data.is_file_edited && data.definitions == edited.definitions());
        assert!(data.changes.iter().any(|text| text.contains("'live' is dropped")), "{:?}", data.changes);
        drop(data);
        let data = DataDir::open(folder.path(), &edited).expect("the same file");
        assert!(data.is_file_edited, "that start has ended before the masters knew of it");
        data.has_joined().expect("it is ours");
        drop(data);
        assert!(!DataDir::open(folder.path(), &edited).expect("the same file").is_file_edited);
    }

    #[test]
    fn a_folder_without_rows_says_how_to_change_a_metric() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        let file = folder.path().join(STATE_FILE);
        let state = State { keeps_rows: false, ..read(&file).expect("it is whole").expect("it was written") };
        // As earlier releases wrote it: without a checksum.
        fs::write(&file, serde_json::to_vec_pretty(&state).expect("plain data")).expect("it is ours");
        let mut other = config(&[]);
        other.metrics[0].windows.pop();
        let message = DataDir::open(folder.path(), &other).expect_err("no rows").to_string();
        assert!(message.contains("for a minute with the definition as it was"), "{message}");
        drop(DataDir::open(folder.path(), &config(&[])).expect("as it was"));
        drop(DataDir::open(folder.path(), &other).expect("rows are kept by now"));
    }

    #[test]
    fn a_damaged_state_file_names_a_way_out_that_works() {
        let folder = tempfile::tempdir().expect("a folder");
        drop(DataDir::open(folder.path(), &config(&[])).expect("an empty folder"));
        let file = folder.path().join(STATE_FILE);
        fs::write(&file, [0xff; 100]).expect("it is ours");
        let message = DataDir::open(folder.path(), &config(&[])).expect_err("damaged").to_string();
        assert!(message.contains("node.json") && message.contains("Move this file away"), "{message}");
        fs::rename(&file, folder.path().join("node.json.damaged")).expect("it is ours");
        DataDir::open(folder.path(), &config(&[])).expect("it is made again");
    }

    #[test]
    fn an_empty_disk_for_cold_may_be_mounted_before_the_first_start() {
        for (content, opens) in [("cold", true), ("cold/lost+found", true), ("cold/photos", false)] {
            let folder = tempfile::tempdir().expect("a folder");
            fs::create_dir_all(folder.path().join(content)).expect("writable");
            assert_eq!(DataDir::open(folder.path(), &config(&[])).is_ok(), opens, "{content}");
        }
    }

    #[test]
    fn a_folder_of_something_else_is_not_touched() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("thesis.tex"), "…").expect("writable");
        assert!(matches!(DataDir::open(folder.path(), &config(&[])), Err(DataDirError::Foreign { .. })));
        assert_eq!(fs::read_dir(folder.path()).expect("readable").count(), 1);
    }
}
