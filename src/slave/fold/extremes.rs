//! Lets large groups keep only candidates for `min` and `max`, and finds the blocks that run short of them. The part of `fold` that deals
//! with them.
//!
//! Invariant: what is short follows from the states alone, so no snapshot names it. A state that also counts distinct values keeps all.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;
use holdfast_model::aggregate::Supply;
use holdfast_model::block::{BlockKey, Day};
use holdfast_model::metric::MetricTable;

use super::Fold;
use super::metric_fold::{MetricFold, WindowFold};
use super::states::BlockStates;

/// Discards the surplus of groups that have changed, and gives all blocks that are short. `least`: the candidates that an extreme keeps; 0
/// keeps all. `archived_from`: the first day whose values can be read again.
pub fn review(fold: &mut Fold, least: u32, archived_from: impl Fn(&MetricTable) -> Day) -> BTreeMap<BlockKey, Supply> {
    let mut short = BTreeMap::new();
    for MetricFold { plan, groups, windows, .. } in &mut fold.metrics {
        for WindowFold { table, rows, states, .. } in windows {
            let day = |slot| fold.calendar.day_of(rows.start_us(slot));
            let first_day = std::cell::LazyCell::new(|| archived_from(table));
            for (state, functions) in plan.extremes() {
                for (slot, supply) in states[state].review(functions, least, &|slot| day(slot) >= *first_day) {
                    let name = BlockKey { table: table.id, day: day(slot), key: groups.key(rows.group(slot)) };
                    short.entry(name).and_modify(|worst| *worst = supply.max(*worst)).or_insert(supply);
                }
            }
        }
    }
    short
}

/// Takes discarded values from the same blocks, which were counted again.
pub fn refill(fold: &mut Fold, whole: &BlockStates) {
    let Some(&(metric, window)) = fold.windows.get(&whole.table) else { return };
    let (MetricFold { groups, windows, .. }, scratch) = (&mut fold.metrics[metric], &mut fold.scratch);
    let (WindowFold { rows, states, .. }, columns) = (&mut windows[window], whole.rows.columns());
    let starts = columns[0].as_primitive::<TimestampMicrosecondType>().values();
    groups.number(&columns[1..columns.len() - 1], &mut scratch.groups);
    rows.resolve((&scratch.groups, starts), groups, &fold.calendar, &mut scratch.slots);
    rows.touch(&scratch.slots, Some(&vec![0; starts.len()]));
    for (state, whole) in states.iter_mut().zip(&whole.states) {
        state.grow(rows.capacity());
        state.refill(&scratch.slots, whole);
    }
}

/// How many source rows a block has.
pub fn source_rows(fold: &Fold, name: &BlockKey) -> u64 {
    let Some(&(metric, window)) = fold.windows.get(&name.table) else { return 0 };
    let rows = &fold.metrics[metric].windows[window].rows;
    rows.slots_of(name.day, &name.key).iter().map(|slot| rows.weight(*slot).unsigned_abs()).sum()
}
