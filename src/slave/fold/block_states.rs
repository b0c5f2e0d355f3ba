//! Blocks leave the fold as states, and come back. The part of `fold` that deals with them.
//!
//! Invariant: what is taken out and added again is as it was. States are sums, so rows may be counted before theirs come back.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use holdfast_model::aggregate::AggregateStates;
use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::window::Calendar;
use holdfast_tiers::cold::BlockPlace;

use super::Fold;
use super::metric_fold::{MetricFold, Scratch};
use super::metric_rows::MetricRows;
use crate::fold::states::{BlockStates, row_size, state_schema};

/// Memory is given back once less than this part of many slots is in use.
const USED_PART: usize = 4;
const MANY_SLOTS: usize = if cfg!(test) { 16 } else { 1 << 10 };

impl Fold {
    /// All blocks, with the numbers of their rows, times `row_size`.
    pub fn sizes(&self) -> impl Iterator<Item = (BlockKey, usize)> {
        self.metrics.iter().flat_map(|fold| &fold.windows).flat_map(|window| {
            let name = |(day, key)| BlockKey { table: window.table.id, day, key };
            let size = row_size(&window.states);
            window.rows.sizes().map(move |(place, rows)| (name(place), rows * size))
        })
    }

    /// The states of these blocks, which are in order. `None`: there is no such table.
    pub fn states_of(&self, table: MetricTableId, places: &[BlockPlace]) -> Option<BlockStates> {
        let (metric, window) = *self.windows.get(&table)?;
        Some(self.metrics[metric].states_of(window, places))
    }

    /// Adds states to the blocks that they are of.
    pub fn add_states(&mut self, states: &BlockStates) {
        if let Some((metric, window)) = self.windows.get(&states.table) {
            self.metrics[*metric].add_states(*window, states, &self.calendar, &mut self.scratch);
        }
    }

    /// Takes different blocks out that did not change since the last `settle`.
    pub fn take_out<'a>(&mut self, table: MetricTableId, places: impl Iterator<Item = &'a BlockPlace>) {
        let Some((metric, window)) = self.windows.get(&table) else { return };
        let MetricFold { groups, windows, plan, .. } = &mut self.metrics[*metric];
        let window = &mut windows[*window];
        match window.rows.take_out(places.inspect(|place| window.large.forget(place)), groups) {
            Some(freed) => window.states.iter_mut().for_each(|state| freed.iter().for_each(|slot| state.clear(*slot))),
            None => window.states = plan.new_states(),
        }
        self.metrics[*metric].shrink(&self.calendar, &mut self.scratch);
    }
}

impl MetricFold {
    fn states_of(&self, window: usize, places: &[BlockPlace]) -> BlockStates {
        let window = &self.windows[window];
        let (mut slots, mut blocks) = (Vec::new(), Vec::with_capacity(places.len()));
        for (day, key) in places {
            let found = window.rows.slots_of(*day, key);
            slots.extend(found.iter().map(|slot| (0, *slot as usize)));
            blocks.push(((*day, key.clone()), found.len() as u32));
        }
        let numbers: Vec<u32> = slots.iter().map(|(_, slot)| window.rows.group(*slot as u32)).collect();
        let starts = slots.iter().map(|(_, slot)| window.rows.start_us(*slot as u32));
        let mut columns: Vec<ArrayRef> = vec![Arc::new(TimestampMicrosecondArray::from_iter_values(starts))];
        columns.extend((0..self.metric.group.len()).map(|column| self.groups.output(column, &numbers)));
        let weights = slots.iter().map(|(_, slot)| window.rows.weight(*slot as u32));
        columns.push(Arc::new(Int64Array::from_iter_values(weights)));
        let rows = RecordBatch::try_new(state_schema(&window.table), columns).expect("columns are made to the schema");
        let states = window.states.iter().map(|state| AggregateStates::gather(&[state], &slots)).collect();
        BlockStates { table: window.table.id, blocks, rows, states }
    }

    fn add_states(&mut self, window: usize, states: &BlockStates, calendar: &Calendar, scratch: &mut Scratch) {
        let (columns, window) = (states.rows.columns(), &mut self.windows[window]);
        let starts = columns[0].as_primitive::<TimestampMicrosecondType>().values();
        let weights = columns[columns.len() - 1].as_primitive::<Int64Type>().values();
        self.groups.number(&columns[1..columns.len() - 1], &mut scratch.groups);
        window.rows.resolve((&scratch.groups, starts), &mut self.groups, calendar, &mut scratch.slots);
        window.rows.touch(&scratch.slots, Some(weights));
        for (state, added) in window.states.iter_mut().zip(&states.states) {
            state.grow(window.rows.capacity());
            state.add(&scratch.slots, added);
        }
        states.blocks.iter().for_each(|((day, key), _)| window.rows.set_known(*day, key));
    }

    /// Moves all rows together if most of the memory is free. No block may have changed since the last `settle`.
    fn shrink(&mut self, calendar: &Calendar, scratch: &mut Scratch) {
        let sum =
            |count: fn(&MetricRows) -> usize| self.windows.iter().map(|window| count(&window.rows)).sum::<usize>();
        if sum(MetricRows::len) > 0 && sum(MetricRows::capacity) <= MANY_SLOTS.max(sum(MetricRows::len) * USED_PART) {
            return;
        }
        let tables = self.windows.iter().map(|window| window.table.clone());
        let mut dense = Self::new(self.metric.clone(), tables, calendar);
        for window in 0..self.windows.len() {
            let mut places: Vec<BlockPlace> = self.windows[window].rows.names().cloned().collect();
            places.sort_unstable();
            dense.add_states(window, &self.states_of(window, &places), calendar, scratch);
            // Nothing changed by that.
            let MetricFold { groups, windows, .. } = &mut dense;
            windows[window].rows.settle(groups, usize::MAX, |_| false);
        }
        *self = dense;
    }
}
