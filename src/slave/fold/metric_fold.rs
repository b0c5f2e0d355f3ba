//! The state of one metric: its groups, and for each window its rows and aggregate states. Pure.
//!
//! Invariant: each aggregate state has as many slots as its window's rows.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::aggregate::AggregateStates;
use holdfast_model::block::MetricTableId;
use holdfast_model::metric::{Metric, MetricTable};
use holdfast_model::window::{Calendar, WindowFinder};

use super::encoding::LargeBlocks;
use super::groups::{GroupNumbers, GroupNumbersSnapshot};
use super::metric_rows::{MetricRows, MetricRowsSnapshot};
use super::plan::{FoldPlan, PreparedRows};

#[derive(Debug)]
pub(super) struct MetricFold {
    pub metric: Arc<Metric>,
    pub plan: FoldPlan,
    pub groups: GroupNumbers,
    pub windows: Vec<WindowFold>,
    pub is_stopped: bool,
}

#[derive(Debug)]
pub(super) struct WindowFold {
    pub table: Arc<MetricTable>,
    pub finder: WindowFinder,
    pub rows: MetricRows,
    pub states: Vec<AggregateStates>,
    pub large: LargeBlocks,
}

/// Buffers kept between batches, so that no batch allocates them.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    pub groups: Vec<u32>,
    pub starts: Vec<i64>,
    pub slots: Vec<u32>,
}

pub(super) type WindowSnapshot<'a> = (MetricRowsSnapshot, Cow<'a, [AggregateStates]>);

fn group_types(metric: &Metric) -> Vec<DataType> {
    metric.group.iter().map(|column| metric.table.schema.field(*column).data_type().clone()).collect()
}

impl MetricFold {
    pub fn new(metric: Arc<Metric>, tables: impl Iterator<Item = Arc<MetricTable>>, calendar: &Calendar) -> Self {
        let plan = FoldPlan::new(&metric);
        let window = |table: Arc<MetricTable>| WindowFold {
            finder: metric.calendar(calendar).finder(table.window),
            table,
            rows: MetricRows::default(),
            states: plan.new_states(),
            large: LargeBlocks::default(),
        };
        let windows = tables.map(window).collect();
        Self { groups: GroupNumbers::new(group_types(&metric)), metric, windows, plan, is_stopped: false }
    }

    pub fn tables(&self) -> impl Iterator<Item = MetricTableId> {
        self.windows.iter().map(|window| window.table.id)
    }

    /// Gives the windows that the snapshot does not have. `None`: its parts do not fit together.
    pub fn restore(
        &mut self,
        (tables, (groups, windows)): (&Vec<MetricTableId>, (GroupNumbersSnapshot, Vec<WindowSnapshot<'_>>)),
        calendar: &Calendar,
    ) -> Option<Vec<MetricTableId>> {
        if tables.len() != windows.len() {
            return None;
        }
        self.groups = GroupNumbers::restore(group_types(&self.metric), groups)?;
        let mut saved: HashMap<_, _> = tables.iter().copied().zip(windows).collect();
        let mut new = Vec::new();
        for window in &mut self.windows {
            let Some((rows, states)) = saved.remove(&window.table.id) else {
                new.push(window.table.id);
                continue;
            };
            window.rows = MetricRows::restore(rows, &self.groups, calendar)?;
            let fits = |(saved, new): (&AggregateStates, &AggregateStates)| {
                saved.is_like(new) && saved.len() == window.rows.capacity()
            };
            if states.len() != window.states.len() || !states.iter().zip(&window.states).all(fits) {
                return None;
            }
            window.states = states.into_owned();
        }
        for group in saved.values().flat_map(|(rows, _)| rows.groups()) {
            self.groups.is_used(group).then(|| self.groups.release(group))?;
        }
        Some(new)
    }

    /// `tables`: only these; `None`: all.
    pub fn count(
        &mut self,
        prepared: &PreparedRows<'_>,
        calendar: &Calendar,
        scratch: &mut Scratch,
        tables: Option<&BTreeSet<MetricTableId>>,
    ) {
        let Scratch { groups, starts, slots } = scratch;
        self.groups.number(&prepared.groups, groups);
        let is_wanted = |window: &&mut WindowFold| tables.is_none_or(|tables| tables.contains(&window.table.id));
        for window in self.windows.iter_mut().filter(is_wanted) {
            starts.clear();
            starts.extend(prepared.times.iter().map(|time| window.finder.find(*time)));
            window.rows.resolve((groups, starts), &mut self.groups, calendar, slots);
            window.rows.touch(slots, prepared.weights.as_deref());
            window.states.iter_mut().for_each(|state| state.grow(window.rows.capacity()));
            self.plan.update(&mut window.states, slots, prepared);
        }
    }
}
