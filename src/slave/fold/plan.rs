//! Plans what a metric evaluates for each batch of rows, so that equal expressions are evaluated once. Pure.
//!
//! Invariant: everything that can fail happens in `prepare`, before any state of the metric changes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, NullArray, RecordBatch, StringArray};
use arrow::buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};
use arrow::compute::FilterBuilder;
use arrow::datatypes::{DataType, Date32Type, Field, Schema, SchemaRef, TimestampMicrosecondType};
use hashbrown::hash_map::{Entry, HashMap};
use holdfast_model::aggregate::{AggregateKind, AggregateStates, Update};
use holdfast_model::expr::{EvaluationContext, EvaluationError, Expr};
use holdfast_model::metric::{Function, Metric};
use holdfast_model::window::{Calendar, UnknownZone};
use holdfast_model::zone::Tz;

/// One state that a metric's aggregates need; indexes into the plan's arguments and filters.
#[derive(Debug)]
struct StatePlan {
    kind: AggregateKind,
    argument: Option<usize>,
    filter: Option<usize>,
    /// Of the aggregates that share it.
    functions: Vec<Function>,
}

/// Where an aggregate's result comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResultOrigin {
    /// `count(*)` without filter: a slot's weight.
    Weight,
    State(usize),
}

#[derive(Debug)]
pub struct FoldPlan {
    arguments: Vec<Expr>,
    filters: Vec<Expr>,
    states: Vec<StatePlan>,
    /// The table's columns. Those that are not needed after the filter have type null.
    read: SchemaRef,
    /// In the order of the metric's aggregates.
    pub origins: Vec<ResultOrigin>,
}

/// A batch of rows, ready to be counted: filtered, with every expression evaluated.
#[derive(Debug)]
pub struct PreparedRows<'a> {
    /// Microseconds; never null.
    pub times: ScalarBuffer<i64>,
    /// Those that the rows name for `zone_by`.
    pub zones: BTreeSet<Tz>,
    pub groups: Vec<ArrayRef>,
    pub weights: Option<Cow<'a, [i64]>>,
    arguments: Vec<ArrayRef>,
    masks: Vec<BooleanArray>,
}

fn intern(all: &mut Vec<Expr>, expr: &Expr) -> usize {
    // Expressions have no `Eq`. Their debug text is complete, so it serves instead.
    let text = format!("{expr:?}");
    all.iter().position(|known| format!("{known:?}") == text).unwrap_or_else(|| {
        all.push(expr.clone());
        all.len() - 1
    })
}

impl FoldPlan {
    pub fn new(metric: &Metric) -> Self {
        let (arguments, filters, states, origins) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut plan = Self { arguments, filters, states, read: Arc::new(Schema::empty()), origins };
        for aggregate in &metric.aggregates {
            let kind = AggregateKind::of(aggregate.function);
            let argument = aggregate.argument.as_ref().map(|argument| intern(&mut plan.arguments, argument));
            let filter = aggregate.filter.as_ref().map(|filter| intern(&mut plan.filters, filter));
            let same = |state: &StatePlan| state.kind == kind && state.argument == argument && state.filter == filter;
            let origin = match (aggregate.function, argument, filter) {
                (Function::Count, None, None) => ResultOrigin::Weight,
                _ => ResultOrigin::State(plan.states.iter().position(same).unwrap_or_else(|| {
                    plan.states.push(StatePlan { kind, argument, filter, functions: Vec::new() });
                    plan.states.len() - 1
                })),
            };
            if let ResultOrigin::State(state) = origin {
                plan.states[state].functions.push(aggregate.function);
            }
            plan.origins.push(origin);
        }
        let mut read = metric.group.clone();
        read.push(metric.table.time);
        read.extend(metric.zone_by);
        read.extend(plan.arguments.iter().chain(&plan.filters).flat_map(Expr::columns));
        let field = |(index, field): (usize, &Arc<Field>)| match read.contains(&index) {
            true => field.as_ref().clone(),
            false => Field::new(field.name(), DataType::Null, true),
        };
        let fields: Vec<Field> = metric.table.schema.fields().iter().enumerate().map(field).collect();
        plan.read = Arc::new(Schema::new(fields));
        plan
    }

    /// The selected rows, with the columns that are needed.
    fn select(&self, rows: &RecordBatch, selected: &BooleanBuffer) -> RecordBatch {
        let predicate = FilterBuilder::new(&BooleanArray::new(selected.clone(), None)).optimize().build();
        let column = |(index, field): (usize, &Arc<Field>)| -> ArrayRef {
            match field.data_type() {
                DataType::Null => Arc::new(NullArray::new(predicate.count())),
                _ => predicate.filter(rows.column(index)).expect("the mask has one bit for each row"),
            }
        };
        let columns = self.read.fields().iter().enumerate().map(column).collect();
        RecordBatch::try_new(self.read.clone(), columns).expect("filtering keeps types")
    }

    /// The numbers of the states that serve only min and max, with those functions.
    pub fn extremes(&self) -> impl Iterator<Item = (usize, &[Function])> {
        let all = self.states.iter().map(|state| &state.functions[..]).enumerate();
        all.filter(|(_, functions)| functions.iter().all(|it| matches!(it, Function::Min | Function::Max)))
    }

    /// Empty aggregate states for one table of the metric.
    pub fn new_states(&self) -> Vec<AggregateStates> {
        let argument = |state: &StatePlan| state.argument.map(|index| self.arguments[index].data_type());
        self.states.iter().map(|state| AggregateStates::new(state.kind, argument(state))).collect()
    }

    /// Filters and evaluates `rows` of the metric's table.
    pub fn prepare<'a>(
        &self,
        metric: &Metric,
        rows: &RecordBatch,
        weights: Option<&'a [i64]>,
        calendar: &Calendar,
    ) -> Result<PreparedRows<'a>, EvaluationError> {
        let context = EvaluationContext::new(&[], 0, calendar);
        let passed = match &metric.filter {
            Some(filter) => Some(filter.evaluate_filter(rows, &context)?),
            None => None,
        };
        let selected = selected(passed.as_ref(), rows.column(metric.table.time).nulls());
        let (rows, weights) = match &selected {
            Some(selected) => {
                let weights = weights.map(|weights| selected.set_indices().map(|row| weights[row]).collect());
                (Cow::Owned(self.select(rows, selected)), weights.map(Cow::Owned))
            }
            None => (Cow::Borrowed(rows), weights.map(Cow::Borrowed)),
        };
        let masks: Vec<_> =
            self.filters.iter().map(|filter| filter.evaluate_filter(&rows, &context)).collect::<Result<_, _>>()?;
        let argument = |(index, argument): (usize, &Expr)| {
            argument.evaluate(&rows, &context).or_else(|error| match self.needed_rows(index, &masks) {
                Some(needed) => argument.evaluate_where(&rows, &needed, &context),
                None => Err(error),
            })
        };
        let times = times(rows.column(metric.table.time), calendar);
        let (times, zones) = match metric.zone_by {
            Some(zone) if *metric.table.schema.field(metric.table.time).data_type() != DataType::Date32 => {
                by_own_clocks(&times, rows.column(zone).as_string(), (metric.calendar(calendar), calendar))?
            }
            _ => (times, BTreeSet::new()),
        };
        Ok(PreparedRows {
            times,
            zones,
            groups: metric.group.iter().map(|column| rows.column(*column).clone()).collect(),
            arguments: self.arguments.iter().enumerate().map(argument).collect::<Result<_, _>>()?,
            masks,
            weights,
        })
    }

    /// Rows for which some aggregate needs this argument's value; `None`: all rows.
    fn needed_rows(&self, argument: usize, masks: &[BooleanArray]) -> Option<BooleanArray> {
        let users = self.states.iter().filter(|state| state.argument == Some(argument));
        let needed = users.map(|state| state.filter.map(|filter| masks[filter].values().clone()));
        let needed = needed.reduce(|one, other| Some(&one? | &other?))??;
        Some(BooleanArray::new(needed, None))
    }

    /// Adds prepared rows to the states of one table. `slots`: one for each row.
    pub fn update(&self, states: &mut [AggregateStates], slots: &[u32], prepared: &PreparedRows<'_>) {
        for (plan, state) in self.states.iter().zip(states) {
            state.update(Update {
                slots,
                values: plan.argument.map(|index| &prepared.arguments[index]),
                weights: prepared.weights.as_deref(),
                mask: plan.filter.map(|index| &prepared.masks[index]),
            });
        }
    }
}

impl PreparedRows<'_> {
    pub fn slice(&self, offset: usize, length: usize) -> PreparedRows<'_> {
        let cut = |arrays: &[ArrayRef]| arrays.iter().map(|array| array.slice(offset, length)).collect();
        PreparedRows {
            times: self.times.slice(offset, length),
            zones: BTreeSet::new(),
            groups: cut(&self.groups),
            weights: self.weights.as_deref().map(|weights| Cow::Borrowed(&weights[offset..offset + length])),
            arguments: cut(&self.arguments),
            masks: self.masks.iter().map(|mask| mask.slice(offset, length)).collect(),
        }
    }
}

/// Rows that passed the filter and have a time; `None`: all of them.
fn selected(passed: Option<&BooleanArray>, timed: Option<&NullBuffer>) -> Option<BooleanBuffer> {
    let passed = passed.map(|passed| match passed.nulls() {
        Some(known) => passed.values() & known.inner(),
        None => passed.values().clone(),
    });
    let selected = match (passed, timed) {
        (Some(passed), Some(timed)) => &passed & timed.inner(),
        (Some(passed), None) => passed,
        (None, Some(timed)) => timed.inner().clone(),
        (None, None) => return None,
    };
    (selected.count_set_bits() < selected.len()).then_some(selected)
}

/// The instants at which the calendar of `zone_by` shows what each row's own clocks showed, and the zones that rows name. A row without a
/// zone goes by the cluster's.
fn by_own_clocks(
    times: &ScalarBuffer<i64>,
    zones: &StringArray,
    (calendar, cluster): (&Calendar, &Calendar),
) -> Result<(ScalarBuffer<i64>, BTreeSet<Tz>), UnknownZone> {
    let (mut own, mut named) = (Vec::with_capacity(times.len()), BTreeSet::new());
    let mut known: HashMap<&str, &Calendar> = HashMap::from_iter([(cluster.name(), cluster)]);
    for (at_us, name) in times.iter().zip(zones) {
        let clocks = match known.entry(name.unwrap_or(cluster.name())) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => {
                let zone: Tz = new.key().parse()?;
                named.insert(zone);
                *new.insert(zone.calendar())
            }
        };
        own.push(calendar.as_on(clocks, *at_us));
    }
    Ok((own.into(), named))
}

pub fn times(column: &ArrayRef, calendar: &Calendar) -> ScalarBuffer<i64> {
    match column.data_type() {
        DataType::Date32 => {
            // A date counts as midnight of that day in the cluster's time zone.
            let days = column.as_primitive::<Date32Type>().values();
            let mut last = (i32::MIN, 0);
            let start = |day: &i32| {
                if last.0 != *day || *day == i32::MIN {
                    last = (*day, calendar.day_start(*day));
                }
                last.1
            };
            days.iter().map(start).collect()
        }
        _ => column.as_primitive::<TimestampMicrosecondType>().values().clone(),
    }
}
