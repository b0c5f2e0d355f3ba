//! Gives what only the masters know, and takes it back after they have lost it. The part of `catalog` that deals with a lost log.
//!
//! Invariant: a recovery takes nothing back that the catalog has, but for checkpoints. Afterwards every task has an epoch of a new era, so
//! its owner fences all that the lost log had made, and names no file as they did (design I5).

use std::sync::Arc;

use holdfast_model::cluster_record::{DecidedCheckpoint, DecidedDefinitions, MasterDecisions, next_era};

use super::checkpoints::{StoredCheckpoint, StoredCheckpoints};
use super::command::Effect;
use super::{ClusterCatalog, DefinitionText, Definitions, PushedRows, nothing};

impl ClusterCatalog {
    pub fn decisions(&self) -> MasterDecisions {
        let replaces = |(table, rows): (&Arc<str>, &PushedRows)| (table.clone(), *rows == PushedRows::Replace);
        let definitions = self.definition_text.as_ref().map(|known| DecidedDefinitions {
            version: self.definitions.version,
            fingerprint: self.definitions.fingerprint,
            text: known.text.clone(),
            file: known.file,
            tables_since: self.tables_since.clone(),
            replaces: self.pushed_rows.iter().map(replaces).collect(),
        });
        let checkpoint = |(source, stored): (&Arc<str>, &StoredCheckpoint)| {
            (source.clone(), DecidedCheckpoint { at_ms: stored.at_ms, state: stored.state.clone() })
        };
        MasterDecisions {
            last_epoch: self.last_epoch,
            definitions,
            deleted_keys: self.deleted_keys.clone(),
            checkpoints: self.checkpoints.iter().map(checkpoint).collect(),
            push_history: self.push_history.clone(),
            cluster_version: self.cluster_version,
            cluster_id: self.cluster_id,
        }
    }

    /// `found`: what the tiers show. Its checkpoints are the only ones afterwards.
    pub(super) fn recover(&mut self, found: MasterDecisions, effects: &mut Vec<Effect>) {
        let MasterDecisions {
            last_epoch,
            definitions,
            deleted_keys,
            checkpoints,
            push_history,
            cluster_version,
            cluster_id,
        } = found;
        self.cluster_id = self.cluster_id.or(cluster_id);
        self.push_history.recover(push_history);
        self.cluster_version = self.cluster_version.max(cluster_version);
        self.last_epoch = next_era(self.last_epoch.max(last_epoch));
        if let Some(found) = definitions.filter(|found| found.version >= self.definitions.version) {
            let rows = |replaces| if replaces { PushedRows::Replace } else { PushedRows::Add };
            self.pushed_rows = found.replaces.into_iter().map(|(table, replaces)| (table, rows(replaces))).collect();
            self.tables_since = found.tables_since;
            self.definition_text = Some(DefinitionText { text: found.text, since: self.last_epoch, file: found.file });
            // Nodes may know other definitions under the same version.
            self.definitions = Definitions { version: found.version + 1, fingerprint: found.fingerprint };
        }
        Arc::make_mut(&mut self.deleted_keys).extend(deleted_keys.iter().cloned());
        effects.push(Effect::KeysDeleted);
        self.checkpoints = StoredCheckpoints::default();
        for (source, DecidedCheckpoint { at_ms, state }) in checkpoints {
            if let Err(reason) = self.checkpoints.save(source, StoredCheckpoint { epoch: 0, at_ms, state }) {
                nothing(reason, effects);
            }
        }
        for (task, assignment) in &mut self.tasks {
            let before = Some(assignment.clone());
            self.last_epoch += 1;
            assignment.epoch = self.last_epoch;
            effects.push(Effect::Assigned { task: task.clone(), now: assignment.clone(), before });
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::catalog::command::{CatalogChange, Command, Move, NodeProfile};
    use holdfast_model::definition_set::NewDefinitions;
    use holdfast_model::id::{Key, PartitionId};
    use holdfast_model::task::{NodeName, Role, Task};

    const TASK: Task = Task::Compute(PartitionId(0));

    fn apply(catalog: &mut ClusterCatalog, change: CatalogChange) {
        catalog.apply(Command { at_ms: 1, change });
        catalog.assert_sound();
    }

    fn define(text: &str) -> CatalogChange {
        CatalogChange::Redefine(NewDefinitions { text: text.into(), ..NewDefinitions::default() })
    }

    fn begun() -> ClusterCatalog {
        let (name, roles) = (NodeName::new("a"), [Role::Slave].into());
        let node = NodeProfile { name: name.clone(), boot: 1, roles, listen: None, http: None, host: None, weight: 1 };
        let moves = vec![Move { task: TASK, expect: 0, owner: Some(name), standby: None }];
        let mut catalog = ClusterCatalog::default();
        apply(&mut catalog, define("first"));
        apply(&mut catalog, CatalogChange::JoinNode { node, moves });
        catalog
    }

    #[test]
    fn i5_new_masters_and_those_with_a_cut_log_go_on_behind_what_was_lost() {
        let mut lost = begun();
        apply(&mut lost, define("second"));
        apply(&mut lost, CatalogChange::DeleteKeys(vec![Key::int(42)]));
        let mut found = lost.decisions();
        found.checkpoints.insert("shop".into(), DecidedCheckpoint { at_ms: 5, state: Bytes::from_static(b"place") });
        for mut catalog in [ClusterCatalog::default(), begun()] {
            assert!(catalog.decisions().lack(&found));
            apply(&mut catalog, CatalogChange::Recover(Box::new(found.clone())));
            let now = catalog.decisions();
            assert!(!now.lack(&found) && now.last_epoch > found.last_epoch + 1_000_000);
            assert_eq!((now.deleted_keys, now.checkpoints), (found.deleted_keys.clone(), found.checkpoints.clone()));
            let known = catalog.definition_text().expect("they are back");
            assert_eq!(&*known.text, "second");
            assert!(catalog.tasks().all(|(_, now)| now.epoch >= known.since && now.epoch > found.last_epoch));
        }
    }

    #[test]
    fn an_older_record_takes_no_definition_and_no_deletion_back() {
        let mut catalog = begun();
        let found = MasterDecisions { last_epoch: 9, ..catalog.decisions() };
        apply(&mut catalog, define("second"));
        apply(&mut catalog, CatalogChange::DeleteKeys(vec![Key::int(42)]));
        let before = catalog.decisions();
        apply(&mut catalog, CatalogChange::Recover(Box::new(found)));
        assert_eq!(MasterDecisions { last_epoch: before.last_epoch, ..catalog.decisions() }, before);
    }
}
