//! Goes through the runs of one metric table in the order of blocks. Pure: the caller reads the pages.
//!
//! Invariant: of each block the state of the latest run is given, once. One page of each run is in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_model::block::MetricTableId;

use super::state_file::StatePage;
use crate::fold::states::BlockStates;

#[derive(Debug, Clone, PartialEq)]
pub struct StateMerge {
    pub table: MetricTableId,
    /// Oldest first.
    runs: Vec<MergedStates>,
}

#[derive(Debug, Clone, PartialEq)]
struct MergedStates {
    pages: VecDeque<StatePage>,
    /// Of the last page that was read, with the number of the next block. `None`: all are given.
    states: Option<(Arc<BlockStates>, usize)>,
}

impl StateMerge {
    /// `runs`: the pages of each, oldest run first.
    pub fn new(table: MetricTableId, runs: impl Iterator<Item = VecDeque<StatePage>>) -> Self {
        let runs = runs.map(|pages| MergedStates { pages, states: None });
        Self { table, runs: runs.collect() }
    }

    /// The next page to read, and the number of its run. `None`: `merge` can go on.
    pub fn next_page(&mut self) -> Option<(usize, StatePage)> {
        let next = |(number, run): (usize, &mut MergedStates)| Some((number, run.pages.pop_front()?));
        self.runs.iter_mut().enumerate().filter(|(_, run)| run.states.is_none()).find_map(next)
    }

    pub fn read(&mut self, run: usize, states: BlockStates) {
        self.runs[run].states = (!states.blocks.is_empty()).then(|| (Arc::new(states), 0));
    }

    /// The next blocks. `None`: all were given.
    pub fn merge(&mut self) -> Option<BlockStates> {
        // Beyond the last block of a run that goes on, its next page may have later states.
        let last = |run: &MergedStates| Some(run.states.as_ref()?.0.blocks.last()?.0.clone());
        let bound = self.runs.iter().filter(|run| !run.pages.is_empty()).filter_map(last).min();
        let (mut parts, mut found) = (Vec::new(), Vec::new());
        for run in &mut self.runs {
            let Some((states, from)) = &mut run.states else { continue };
            let to = states.blocks.partition_point(|(place, _)| bound.as_ref().is_none_or(|bound| place <= bound));
            found.extend((*from..to).map(|block| (states.blocks[block].0.clone(), (parts.len(), block))));
            parts.push(states.clone());
            *from = to;
            if to == states.blocks.len() {
                run.states = None;
            }
        }
        if found.is_empty() {
            return None;
        }
        // Stable, so that of equal blocks the latest stands last.
        found.sort_by(|(one, _), (other, _)| one.cmp(other));
        let latest = found.chunk_by(|one, other| one.0 == other.0).filter_map(|same| same.last().map(|last| last.1));
        let parts: Vec<&BlockStates> = parts.iter().map(|part| &**part).collect();
        Some(BlockStates::gather(&parts, &latest.collect::<Vec<_>>()))
    }
}
