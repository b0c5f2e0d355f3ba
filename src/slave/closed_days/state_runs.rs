//! Runs of files with the states of blocks, and reads of them. Pure.
//!
//! Invariant: of two runs the later one has the later state of a block, and all of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_tiers::cold::BlockPlace;

use super::state_file::{StateFile, StatePage};
use super::state_merge::StateMerge;
use crate::files::run::{Run, RunJob};
use crate::fold::states::BlockStates;

pub type StateRun = Run<StateFile>;
pub type StateRunJob = RunJob<StateFile, Arc<BlockStates>>;

/// Blocks of one metric table whose states are to be read.
#[derive(Debug, Clone, PartialEq)]
pub struct WantedStates {
    pub table: MetricTableId,
    pub blocks: BTreeSet<BlockPlace>,
    /// The pages that may have them: those of the latest run first.
    pub pages: Vec<StatePage>,
}

/// What is left to read of several metric tables.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StateReader(pub Vec<StateMerge>);

/// The next blocks of a reader.
#[derive(Debug, Clone, PartialEq)]
pub struct ReadStates {
    pub reader: StateReader,
    /// `None`: there are no more.
    pub next: Option<BlockStates>,
}
