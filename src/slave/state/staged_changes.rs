//! What cold's copies of staged metric tables lack. Pure.
//!
//! Invariant: a copy gets only its changed blocks if the emission before has succeeded and had it. Otherwise it is written whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_model::block::{BlockKey, Day, MetricTableId};
use holdfast_model::staged_copy::{self, StagedCopy};
use holdfast_tiers::SinkQuery;

use crate::fold::Fold;

/// No snapshot has it, so each owner begins with whole copies.
#[derive(Debug, Default)]
pub struct StagedChanges {
    /// The tables of the last emission that began, with their blocks that have changed since.
    changed: BTreeMap<MetricTableId, BTreeSet<BlockKey>>,
    has_succeeded: bool,
}

/// What an emission brings of the copies.
#[derive(Default)]
pub struct CopiedBlocks {
    pub blocks: Vec<(BlockKey, Option<Bytes>)>,
    /// The copies that are written whole, by their ids in cold.
    pub replaced: Vec<MetricTableId>,
}

impl StagedChanges {
    pub fn on_changed<'a>(&mut self, names: impl Iterator<Item = &'a BlockKey>) {
        for name in names {
            if let Some(changed) = self.changed.get_mut(&name.table) {
                changed.insert(name.clone());
            }
        }
    }

    /// For an emission to cold that begins now, and whose record names `copies`. `is_of_all`: it replaces all that cold has.
    pub fn encode(&mut self, copies: &[StagedCopy], fold: &mut Fold, is_of_all: bool) -> CopiedBlocks {
        let goes_on = std::mem::take(&mut self.has_succeeded) && !is_of_all;
        let mut before = std::mem::take(&mut self.changed);
        let mut encoded = CopiedBlocks::default();
        for table in copies.iter().map(|copy| copy.table) {
            self.changed.insert(table, BTreeSet::new());
            let id = staged_copy::id_of(table);
            let names = match before.remove(&table).filter(|_| goes_on) {
                Some(changed) => changed.into_iter().collect(),
                None => {
                    encoded.replaced.push(id);
                    fold.find(&SinkQuery { table, keys: None, days: Day::MIN..=Day::MAX })
                }
            };
            let blocks = fold.encode_joined(&names).into_iter();
            encoded.blocks.extend(blocks.map(|(name, rows)| (BlockKey { table: id, ..name }, rows)));
        }
        encoded
    }

    pub fn on_written(&mut self) {
        self.has_succeeded = true;
    }
}
