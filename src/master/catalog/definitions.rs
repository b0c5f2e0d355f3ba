//! Which tables and metrics are defined, since when, and what pushed rows do in each table. The part of `catalog` that keeps them.
//!
//! Invariant: what pushed rows do in a table never changes: rows that were added up cannot be told apart later. Every change has a version
//! of its own, and an epoch that tells which owners have it.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_model::definition_set::{ConfiguredTables, NewDefinitions, differ_only_in_queries};
use holdfast_model::id::Epoch;
use serde::{Deserialize, Serialize};

use super::command::Effect;
use super::{ClusterCatalog, nothing};

/// Every node gets them with each directory.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The tables and metrics in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definitions {
    /// Grows with each change; zero before the first.
    pub version: u64,
    pub fingerprint: u64,
}

/// The definitions themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionText {
    /// A `DefinitionSet` as JSON.
    pub text: Arc<str>,
    /// Owners with an older epoch have earlier definitions.
    pub since: Epoch,
    /// The fingerprint of the configuration file that was taken over last.
    pub file: u64,
}

/// What a pushed row does to the one with its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushedRows {
    /// Both count. So it was before rows could replace others, and what was counted so cannot be told apart.
    Add,
    Replace,
}

impl ClusterCatalog {
    pub(super) fn redefine(&mut self, new: NewDefinitions, effects: &mut Vec<Effect>) {
        let NewDefinitions { tables, text, expect, file } = new;
        if expect.is_some_and(|version| version != self.definitions.version) {
            return nothing("the definitions have changed meanwhile; look at them, and try again", effects);
        }
        if text.len() > TEXT_BYTES_MAX {
            return nothing("the definitions are too long", effects);
        }
        let (version, before) = (self.definitions.version, self.definition_text.take());
        let file = file.or(before.as_ref().map(|before| before.file)).unwrap_or_default();
        let is_same = before.as_ref().is_some_and(|before| before.text == text);
        let counts_the_same = before.filter(|before| is_same || differ_only_in_queries(&before.text, &text));
        let since = counts_the_same.map_or(self.last_epoch + 1, |before| before.since);
        self.define_all(tables, effects);
        if !is_same && self.definitions.version == version {
            self.definitions.version += 1;
        }
        self.definition_text = Some(DefinitionText { text, since, file });
    }

    pub(super) fn define_all(&mut self, tables: ConfiguredTables, effects: &mut Vec<Effect>) {
        let ConfiguredTables { fingerprint, metric_tables, keyed_tables, can_replace } = tables;
        let is_older = self.definitions.version > 0 && self.pushed_rows.is_empty();
        let pushed_rows = if is_older || !can_replace { PushedRows::Add } else { PushedRows::Replace };
        for table in keyed_tables {
            self.pushed_rows.entry(table).or_insert(pushed_rows);
        }
        self.define_tables(fingerprint, metric_tables, effects);
    }

    pub(super) fn define_tables(
        &mut self,
        fingerprint: u64,
        tables: BTreeSet<MetricTableId>,
        effects: &mut Vec<Effect>,
    ) {
        let before = std::mem::take(&mut self.tables_since);
        // Releases before this one knew only the fingerprint.
        let is_known =
            self.definitions.version == 0 || before.is_empty() && self.definitions.fingerprint == fingerprint;
        let since = if is_known { 0 } else { self.last_epoch + 1 };
        let with_epoch = |table: MetricTableId| (table, before.get(&table).copied().unwrap_or(since));
        self.tables_since = tables.into_iter().map(with_epoch).collect();
        let Definitions { version, fingerprint: known } = self.definitions;
        match version > 0 && known == fingerprint {
            true => effects.push(Effect::Defined { version, fingerprint }),
            false => self.define(fingerprint, effects),
        }
    }

    pub(super) fn define(&mut self, fingerprint: u64, effects: &mut Vec<Effect>) {
        if self.definitions.version > 0 && self.definitions.fingerprint == fingerprint {
            return nothing("the definitions have not changed", effects);
        }
        let version = self.definitions.version + 1;
        self.definitions = Definitions { version, fingerprint };
        effects.push(Effect::Defined { version, fingerprint });
    }
}
