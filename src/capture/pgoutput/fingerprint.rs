//! Notices what may have changed a table's rows without a message: a converted or other column, a partition, the publication. Pure.
//!
//! Invariant: while a fingerprint holds, the snapshot that it was taken in and the messages since give the table's rows.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::window::DAY_US;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{CatalogRelation, GeneratedKind};
use super::layout::{TableTree, stored_type};
use super::lsn::Lsn;
use super::setup::TableSetup;
use super::value::PrintedForm;
use crate::rows::rows_part::{PartTimes, RowsPart};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableFingerprint {
    /// The snapshot has the commits below this.
    pub since: Lsn,
    /// By oid: its hash, and where in the log it was read or found empty.
    relations: BTreeMap<u32, (u64, Lsn)>,
    /// By the hash of an enum's label: from where on its text means it.
    labels: BTreeMap<u64, Lsn>,
    /// The versions of the captured columns, and from where on they have had them, and so their names.
    columns: (u64, Lsn),
    pub is_partitioned: bool,
    /// By the oid of a partition: all its rows' times are among these, if they are read as UTC.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub times: BTreeMap<u32, PartTimes>,
    /// By oid: what its rows have in the `[[table]]`'s column for the schema.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    tenants: BTreeMap<u32, String>,
    /// By oid: its earlier changes are left out, since its part is read again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    read_again_at: BTreeMap<u32, Lsn>,
    /// The latest relations that have left the table, and whose archived rows stay counted. The log may still have changes of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    archived: Vec<ArchivedPartition>,
    /// Of a table that archives: the partitions that leave the publication when they leave the table.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    published_by_parent: BTreeSet<u32>,
    /// Of a table that archives, by oid: a hash of each way in which the relation is published, and of the schema's name that its rows get.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    publications: BTreeMap<u32, BTreeSet<u64>>,
    /// Likewise: a hash of each such name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    schemas: BTreeSet<u64>,
    /// By the oid of a relation whose rewrites can be judged.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    files: BTreeMap<u32, RelationFile>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct RelationFile {
    number: u32,
    /// A hash of the versions of the relation's captured columns.
    columns: u64,
}

impl RelationFile {
    /// A new file hides a change in three ways. `truncate` has a message. `alter column … using` gives its column another version.
    /// `set unlogged` leaves no other trace, but the server refuses it for a table that a publication names.
    fn of(setup: &TableSetup<'_>, tree: &TableTree, relation: &CatalogRelation) -> Option<Self> {
        // Another expression rewrites a generated column.
        let has_only_stored_values = tree.columns(relation).all(|column| column.generated == GeneratedKind::No);
        (relation.kind == 'r' && has_only_stored_values && setup.publishes_by_name(relation)).then(|| Self {
            number: relation.file,
            columns: hash(&Vec::from_iter(tree.columns(relation).map(|column| &column.version))),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedPartition {
    oid: u32,
    /// Behind its last change.
    pub end: Lsn,
    /// The log does not show when it left the table, so its last changes may be from afterwards.
    pub stays_published: bool,
}

const MOST_ARCHIVED: usize = 256;

fn hash(value: &impl Serialize) -> u64 {
    xxh3_64(&serde_json::to_vec(value).expect("it is plain data"))
}

/// As if the relation had this `file`.
fn relation_hash(setup: &TableSetup<'_>, tree: &TableTree, relation: &CatalogRelation, file: u32) -> u64 {
    let catalog = setup.catalog;
    let columns = Vec::from_iter(tree.columns(relation).map(|it| (it.number, stored_type(it.type_oid))));
    let parents = Vec::from_iter(catalog.lineage(relation).flat_map(|it| &it.parents).map(|it| (it.oid, &it.version)));
    let publication = catalog
        .publication(setup.publication)
        .map(|own| (own.oid, &own.version, BTreeSet::from_iter(catalog.listings(relation, own).map(|it| &it.version))));
    let stored = hash(&(file, columns, parents, publication));
    // Renaming the schema changes a value of each row.
    let stored = tree.schema_value().map_or(stored, |schema| hash(&(stored, schema)));
    // Another locale may move the point of each amount.
    let has_money = tree.forms.iter().any(|form| matches!(form, PrintedForm::Money { .. }));
    if has_money { hash(&(stored, catalog.money_scale)) } else { stored }
}

impl TableFingerprint {
    pub fn new(setup: &TableSetup<'_>, since: Lsn) -> Self {
        let (catalog, mut new) = (setup.catalog, Self { since, ..Self::default() });
        for tree in setup.trees {
            for oid in &tree.relations {
                let relation = &catalog.relations[oid];
                new.relations.insert(*oid, (relation_hash(setup, tree, relation, relation.file), since));
                new.tenants.extend(tree.schema_value().map(|schema| (*oid, schema.to_owned())));
                new.files.extend(RelationFile::of(setup, tree, relation).map(|file| (*oid, file)));
            }
            let root = &catalog.relations[&tree.root];
            let enums = tree.columns(root).filter_map(|column| catalog.labels(column));
            new.labels.extend(enums.flatten().map(|label| (hash(label), since)));
            new.columns = (hash(&(new.columns.0, Vec::from_iter(tree.columns(root).map(|it| &it.version)))), since);
            new.is_partitioned |= root.kind == 'p';
        }
        new
    }

    /// Goes on with the new files that have the same captured values, as after `vacuum full` or pg_repack. Only for the log's follower:
    /// to a transaction from before, a rewritten table may look empty.
    pub fn accept_rewrites(&mut self, now: &TableSetup<'_>) {
        for (tree, oid) in now.trees.iter().flat_map(|tree| tree.relations.iter().map(move |oid| (tree, oid))) {
            let relation = &now.catalog.relations[oid];
            let Some(before) = self.files.get(oid).filter(|before| before.number != relation.file) else { continue };
            let has_same_columns = RelationFile::of(now, tree, relation).is_some_and(|it| it.columns == before.columns);
            if let Some((known, _)) = self.relations.get_mut(oid)
                && has_same_columns
                && *known == relation_hash(now, tree, relation, before.number)
            {
                *known = relation_hash(now, tree, relation, relation.file);
            }
        }
    }

    /// Lets the partitions go that the table has no more, if all their rows are from before this time. Those rows stay counted.
    /// `end`: of the log, after the catalog was read.
    pub fn forget_archived(&mut self, now: &TableSetup<'_>, before_us: i64, end: Lsn) {
        let is_gone = |oid: &u32| now.trees.iter().all(|tree| tree.relations.binary_search(oid).is_err());
        // A time without a zone may be a day later.
        let is_old = |times: &PartTimes| times.until_us.saturating_add(DAY_US) <= before_us;
        for (oid, _) in self.times.iter().filter(|(oid, times)| is_old(times) && is_gone(oid)) {
            let partition = self.as_archived(*oid, end);
            self.archived.extend(self.relations.remove(oid).map(|_| partition));
        }
        self.archived.drain(..self.archived.len().saturating_sub(MOST_ARCHIVED));
    }

    /// For a table that is read again. The log may still have changes of the relations that it had before.
    pub fn archive_relations_of(&mut self, earlier: &Self) {
        let gone = earlier.relations.keys().filter(|oid| !self.relations.contains_key(oid));
        let gone = gone.map(|oid| earlier.as_archived(*oid, self.since));
        self.archived = earlier.archived.iter().copied().chain(gone).collect();
        self.archived.drain(..self.archived.len().saturating_sub(MOST_ARCHIVED));
    }

    fn as_archived(&self, oid: u32, end: Lsn) -> ArchivedPartition {
        ArchivedPartition { oid, end, stays_published: !self.published_by_parent.contains(&oid) }
    }

    pub fn archived(&self, oid: u32) -> Option<ArchivedPartition> {
        self.archived.iter().rfind(|partition| partition.oid == oid).copied()
    }

    /// Notes what `archive_relations_of`, `forget_archived` and `may_lack_writes_since` will need of a catalog that is gone by then.
    pub fn note_publication(&mut self, now: &TableSetup<'_>) {
        let oids = now.trees.iter().flat_map(|tree| &tree.relations).copied();
        self.published_by_parent = oids.filter(|oid| !now.publishes_alone(&now.catalog.relations[oid])).collect();
        self.schemas = now.trees.iter().filter_map(|tree| Some(hash(&tree.schema_value()?))).collect();
        let Some(own) = now.catalog.publication(now.publication) else { return };
        for tree in now.trees {
            for oid in &tree.relations {
                let listings = now.catalog.listings(&now.catalog.relations[oid], own).map(|it| it.version.as_str());
                let entries = listings.chain(own.has_all_tables.then_some("all"));
                let hashes = entries.map(|entry| hash(&(own.oid, &own.version, entry, tree.schema_value())));
                self.publications.insert(*oid, hashes.collect());
            }
        }
    }

    /// May a relation have been unpublished for a while since then, or its rows have had another schema's name? Then the log does not
    /// say what its purged rows were last.
    pub fn may_lack_writes_since(&self, earlier: &Self) -> bool {
        let has_changed = |(oid, before): (&u32, &BTreeSet<u64>)| {
            !before.is_empty() && self.publications.get(oid).is_some_and(|now| now.is_disjoint(before))
        };
        // A schema that is gone may only have a name outside the pattern, and come back under a third one.
        earlier.publications.iter().any(has_changed) || !earlier.schemas.is_subset(&self.schemas)
    }

    /// An error says why it does not hold any more. Otherwise it holds if the relations that are returned are empty.
    pub fn check(&self, now: &TableSetup<'_>) -> Result<Vec<u32>, String> {
        let (later, mut added) = (Self::new(now, self.since), Vec::new());
        for (oid, (hash, _)) in &later.relations {
            let relation @ CatalogRelation { name, .. } = &now.catalog.relations[oid];
            match self.relations.get(oid) {
                Some((known, _)) if known == hash => {}
                Some(_) => {
                    return Err(format!("{name} was rewritten, or its columns, parent or publication have changed"));
                }
                None if now.has_changes_of(relation) && self.needs_only_to_be_empty(now, *oid) => added.push(*oid),
                None => return Err(format!("{name} is new")),
            }
        }
        if self.relations.keys().any(|oid| !later.relations.contains_key(oid)) {
            return Err("a table or partition was dropped, detached or renamed".into());
        }
        let has_labels = self.labels.keys().all(|label| later.labels.contains_key(label));
        has_labels.then_some(added).ok_or_else(|| "a label of an enum was renamed".into())
    }

    /// Is this new relation a partition, or a table that is read like one that is followed already? Checkpoints have only the definitions
    /// of the last reading, and decide by those whether a changed configuration needs another.
    fn needs_only_to_be_empty(&self, now: &TableSetup<'_>, oid: u32) -> bool {
        let Some(new) = now.trees.iter().find(|tree| tree.root == oid) else {
            return now.catalog.relations[&oid].is_partition;
        };
        now.trees.iter().any(|tree| self.relations.contains_key(&tree.root) && tree.has_types_of(new))
    }

    /// As `check`, for rows that were read by the names of their columns. Those must not have been swapped and swapped back.
    pub fn check_unchanged(&self, now: &TableSetup<'_>) -> Result<(), String> {
        self.check(now)?;
        let has_same_columns = Self::new(now, self.since).columns.0 == self.columns.0;
        has_same_columns.then_some(()).ok_or_else(|| "a captured column was altered".into())
    }

    /// Has it the other's relations and labels?
    pub fn includes(&self, other: &Self) -> bool {
        other.relations.iter().all(|(oid, (hash, _))| self.relations.get(oid).is_some_and(|own| own.0 == *hash))
            && other.labels.keys().all(|label| self.labels.contains_key(label))
    }

    /// Goes on with a catalog that has passed `check`. The log had this `end` after its new relations were found empty.
    pub fn renew(&mut self, now: &TableSetup<'_>, end: Lsn) {
        let mut later = Self { since: self.since, archived: std::mem::take(&mut self.archived), ..Self::new(now, end) };
        // Only with several new labels can one have had another's text.
        if later.labels.len() == self.labels.len() + 1 {
            later.labels.values_mut().for_each(|from| *from = self.since);
        }
        later.labels.append(&mut self.labels);
        later.read_again_at.append(&mut self.read_again_at);
        later.times.extend(self.times.iter().filter(|(oid, _)| self.relations.contains_key(*oid)));
        later.relations.append(&mut self.relations);
        if later.columns.0 == self.columns.0 {
            later.columns = self.columns;
        }
        *self = later;
    }

    pub fn knows_parts(&self) -> bool {
        !self.times.is_empty() || !self.tenants.is_empty()
    }

    pub fn knows_tenant(&self, schema: &str) -> bool {
        self.tenants.values().any(|known| known == schema)
    }

    /// The relations that are new, gone, or have changed.
    pub fn changed_relations(&self, now: &TableSetup<'_>) -> BTreeSet<u32> {
        let later = Self::new(now, self.since);
        let hash = |of: &Self, oid: &u32| of.relations.get(oid).map(|(hash, _)| *hash);
        let all = self.relations.keys().chain(later.relations.keys());
        all.filter(|oid| hash(self, oid) != hash(&later, oid)).copied().collect()
    }

    /// Is it new, and as `check` accepts it if it is empty?
    pub fn may_be_added(&self, now: &TableSetup<'_>, oid: u32) -> bool {
        !self.relations.contains_key(&oid) && self.needs_only_to_be_empty(now, oid)
    }

    /// Goes on from `end` with these relations as they are `now`, and gives the rows that they have had or have. Their changes before
    /// `end` are left out. `times`: those of the partitions now. `None`: other rows may have changed, too, and it is of no more use.
    pub fn replace_relations(
        &mut self,
        now: &TableSetup<'_>,
        changed: &BTreeSet<u32>,
        times: BTreeMap<u32, PartTimes>,
        end: Lsn,
    ) -> Option<RowsPart> {
        let mut later = Self { times, ..Self::new(now, end) };
        let mut part = RowsPart::default();
        for oid in changed {
            let sides = Vec::from_iter([&*self, &later].into_iter().filter(|side| side.relations.contains_key(oid)));
            (!sides.is_empty()).then_some(())?;
            for side in sides {
                match side.tenants.get(oid) {
                    Some(schema) => part.schemas.insert(schema.clone()),
                    None if later.tenants.is_empty() && self.tenants.is_empty() => {
                        part.times.insert(*side.times.get(oid)?)
                    }
                    None => return None,
                };
            }
        }
        let is_unchanged = |tree: &&TableTree| self.relations.contains_key(&tree.root) && !changed.contains(&tree.root);
        let others = Vec::from_iter(now.trees.iter().filter(is_unchanged).cloned());
        let is_like_another = |tree: &TableTree| is_unchanged(&tree) || others.iter().any(|it| it.has_types_of(tree));
        // A label that is gone was a changed tenant's own, unless the others have a new one in its place.
        let has_labels = |of: &Self, own: &Self| of.labels.keys().all(|label| own.labels.contains_key(label));
        let has_same_labels =
            has_labels(self, &later) || has_labels(&Self::new(&TableSetup { trees: &others, ..*now }, end), self);
        (has_same_labels && now.trees.iter().all(is_like_another)).then_some(())?;
        self.labels.retain(|label, _| later.labels.contains_key(label));
        self.relations.retain(|oid, _| !changed.contains(oid));
        self.read_again_at.extend(changed.iter().map(|oid| (*oid, end)));
        self.renew(now, end);
        self.times.append(&mut later.times);
        Some(part)
    }

    /// The server sends no commit before this any more.
    pub fn forget_changes_before(&mut self, lsn: Lsn) {
        self.read_again_at.retain(|_, end| *end > lsn);
    }

    /// Earlier changes of the relation do not concern the table.
    pub fn changes_from(&self, oid: u32) -> Lsn {
        self.read_again_at.get(&oid).map_or(self.since, |end| self.since.max(*end))
    }

    /// A change of the relation below this concerns rows that may never have been counted.
    pub fn relation_from(&self, oid: u32) -> Lsn {
        self.relations.get(&oid).map_or(Lsn::NEVER, |(_, from)| *from)
    }

    pub fn label_from(&self, label: &(String, String)) -> Lsn {
        self.labels.get(&hash(label)).copied().unwrap_or(Lsn::NEVER)
    }

    pub fn names_from(&self) -> Lsn {
        self.columns.1
    }
}
