//! Turns the plan of a view into stages, or says why the view cannot be maintained. Pure.
//!
//! Invariant: the rows of an input with an owner reach only that owner's rows of the view (design V1). Tokens restrict every read, so
//! anything else would show tenants the values of others.

use holdfast_model::catalog::Catalog;
use holdfast_model::collation::Collation;
use holdfast_model::sql_error::SqlError;
use holdfast_model::view::View;
use sqlparser::tokenizer::Span;

use super::dataflow::{InputScan, Outlet, PlannedStages, StageOperator, ViewStage};
use super::join::{JoinedSide, ViewJoin};
use super::keyed_rows::KeyedRows;
use super::regroup::{Regroup, Regrouping};
use crate::QueryError;
use crate::relational::columns::{ColumnNumber, ColumnSet, QueryColumns};
use crate::relational::plan::{ALL_ROWS, GroupBy, PlanNode, PlanOperator, Relation, TableScan, WindowBy};
use crate::relational::run::workspace::cheapest_first;
use crate::relational::scalar::{Predicate, Scalar};
use crate::relational::{RelationalPlan, view_plan};
use crate::sql::plan_cache::PLANNER_STACK_BYTES;

/// A `with` query has stages of its own for each use, so a short text can stand for many.
const MOST_STAGES: usize = 500;

type Planned<T> = Result<T, QueryError>;

/// What the stages above want of a part of the plan.
#[derive(Clone)]
struct Demand {
    columns: ColumnSet,
    /// In all rows that matter, these equal the view's owner.
    owners: ColumnSet,
    /// What would have kept the owner, if there is none.
    owner_remedy: &'static str,
    outlet: Outlet,
}

struct StagePlanner<'a> {
    view: &'a View,
    shared: &'a [Relation],
    stages: PlannedStages,
}

pub fn plan(view: &View, catalog: &Catalog) -> Planned<PlannedStages> {
    stacker::grow(PLANNER_STACK_BYTES, || {
        let RelationalPlan { result, facts, .. } = view_plan(view, catalog)?;
        if facts.depends_on_now || facts.has_constants_of_now.into_inner() {
            return Err(refusal(view, "it depends on the present time", "put that condition into the queries over it"));
        }
        let named: Vec<_> = result.names.iter().cloned().zip(result.columns.iter().copied()).collect();
        let is_owner = |name: &str| view.owner.as_ref().is_some_and(|owner| owner.eq_ignore_ascii_case(name));
        let demand = Demand {
            columns: result.columns.iter().copied().collect(),
            owners: named.iter().filter(|(name, _)| is_owner(name)).map(|(_, column)| *column).collect(),
            owner_remedy: "select it unchanged as the owner, or join it to the owner with =",
            outlet: Outlet::View,
        };
        let is_unconfirmed = facts.view_texts.keys().filter_map(|name| catalog.view(name)).any(|it| it.unconfirmed);
        let texts = [view.sql.clone()].into_iter().chain(facts.view_texts.into_values()).collect();
        let stages = PlannedStages {
            columns: facts.columns,
            list: Vec::new(),
            scans: Vec::new(),
            indexes: 0,
            result: named,
            texts,
            reads_unconfirmed_view: is_unconfirmed,
        };
        let mut planner = StagePlanner { view, shared: &facts.shared, stages };
        planner.add(&result.plan, demand)?;
        Ok(planner.stages)
    })
}

pub fn refusal(view: &View, reason: &str, way_out: &str) -> QueryError {
    let message =
        format!("it cannot be maintained, since {reason}: {way_out}. Without `maintained` it is a plain view");
    SqlError::at(&view.sql, Span::empty(), message).into()
}

/// Adds the columns that these pairs make equal to one of `owners`.
fn with_equals(mut owners: ColumnSet, pairs: &[(ColumnNumber, ColumnNumber)]) -> ColumnSet {
    while let Some((_, other)) = pairs.iter().find(|(one, other)| owners.contains(one) && !owners.contains(other)) {
        owners.insert(*other);
    }
    owners
}

fn equal_columns(conditions: &[Predicate]) -> Vec<(ColumnNumber, ColumnNumber)> {
    conditions.iter().flat_map(Predicate::equal_columns).collect()
}

fn inputs_of<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> ColumnSet {
    scalars.into_iter().flat_map(|scalar| scalar.inputs.iter().copied()).collect()
}

impl StagePlanner<'_> {
    fn refuse<T>(&self, reason: &str, way_out: &str) -> Planned<T> {
        Err(refusal(self.view, reason, way_out))
    }

    fn columns(&self) -> &QueryColumns {
        &self.stages.columns
    }

    /// Gives the way into its first side.
    fn stage(&mut self, operator: StageOperator, outlet: Outlet) -> Planned<Outlet> {
        if self.stages.list.len() == MOST_STAGES {
            return self.refuse("it expands to too many steps", "use each `with` query less often");
        }
        self.stages.list.push(ViewStage { operator, outlet });
        Ok(Outlet::Stage { stage: self.stages.list.len() - 1, side: 0 })
    }

    /// `read`: the columns that reach it.
    fn keyed(&mut self, stored: &ColumnSet, read: &ColumnSet, owners: &ColumnSet) -> Planned<KeyedRows> {
        self.stages.indexes += 1;
        let owner = owners.intersection(read).next().copied();
        KeyedRows::new(self.stages.indexes - 1, stored, owner, self.columns())
    }

    fn add(&mut self, node: &PlanNode, mut demand: Demand) -> Planned<()> {
        let own = node.columns();
        (demand.columns, demand.owners) = (&demand.columns & &own, &demand.owners & &own);
        match &node.operator {
            PlanOperator::Scan(scan) => self.scan(scan, demand),
            PlanOperator::Filter(conditions) => {
                let demand = self.filter(conditions, demand)?;
                self.add(&node.inputs[0], demand)
            }
            PlanOperator::Barrier(_) | PlanOperator::Sort { slice: ALL_ROWS, .. } => self.add(&node.inputs[0], demand),
            PlanOperator::Compute(computed) => self.compute(&node.inputs[0], computed, demand),
            PlanOperator::SoleValues(all) => {
                let wanted: Vec<_> =
                    all.iter().filter(|value| demand.columns.contains(&value.output)).cloned().collect();
                demand.columns.extend(inputs_of(wanted.iter().map(|value| &value.differs)));
                demand.columns.extend(wanted.iter().map(|value| value.least));
                demand.outlet = self.stage(StageOperator::SoleValues(wanted), demand.outlet)?;
                self.add(&node.inputs[0], demand)
            }
            PlanOperator::Union { columns, sources } => {
                let mut inputs = node.inputs.iter().zip(sources);
                inputs.try_for_each(|(input, source)| self.renamed(input, columns, source, &demand))
            }
            PlanOperator::Shared { index, columns } => {
                let shared = self.shared;
                self.renamed(&shared[*index].plan, columns, &shared[*index].columns, &demand)
            }
            PlanOperator::InnerJoin(on) => self.inner_join(&node.inputs, on, demand),
            PlanOperator::OuterJoin { on, is_full: false } => self.left_join(&node.inputs, on, demand),
            PlanOperator::Group(group) => self.group(&node.inputs[0], group, demand),
            PlanOperator::Window(window) => self.window(&node.inputs[0], window, demand),
            PlanOperator::OuterJoin { .. } => self.refuse("it has a full join", "use a union of two left joins"),
            PlanOperator::Sort { .. } => self.refuse("it has a limit", "filter on row_number() over (partition by …)"),
            PlanOperator::Subquery(_) | PlanOperator::OuterValues { .. } => {
                self.refuse("it has a subquery outside of from", "join that subquery, with distinct or group by")
            }
            PlanOperator::Values { .. } | PlanOperator::Series(_) => {
                self.refuse("it has rows that are in no table", "load them into a table, or use case")
            }
            PlanOperator::Recursion(_) | PlanOperator::LastRound { .. } | PlanOperator::Once(_) => {
                self.refuse("it is recursive", "join each level by itself")
            }
        }
    }

    fn scan(&mut self, scan: &TableScan, demand: Demand) -> Planned<()> {
        let table = &scan.table.metric.table;
        let name = &scan.table.name;
        if !scan.table.is_of_rows() {
            return self.refuse(&format!("it reads the metric table '{name}'"), "read the rows of that metric's table");
        }
        if table.keep_days.is_some() {
            let reason = format!("the rows of '{name}' expire, which would change it");
            return self.refuse(&reason, "move keep_days from that table to the view");
        }
        let Demand { columns, owners, owner_remedy, outlet } = self.filter(&scan.conditions, demand)?;
        if table.has_owner() && !owners.contains(&scan.columns[1]) {
            let column = &table.columns[table.partition_by].name;
            let reason = format!("it would mix the rows of several owners: '{name}' has the owner {column}");
            return self.refuse(&reason, owner_remedy);
        }
        let places = scan.columns.iter().copied().zip(table.columns_of_rows());
        let columns = places.filter(|(column, _)| columns.contains(column)).collect();
        self.stages.scans.push(InputScan { table: table.clone(), columns, outlet });
        Ok(())
    }

    /// Gives the demand on its input.
    fn filter(&mut self, conditions: &[Predicate], mut demand: Demand) -> Planned<Demand> {
        if !conditions.is_empty() {
            demand.columns.extend(inputs_of(conditions.iter().map(|condition| &condition.scalar)));
            demand.owners = with_equals(demand.owners, &equal_columns(conditions));
            let ordered = cheapest_first(conditions).into_iter().cloned().collect();
            demand.outlet = self.stage(StageOperator::Filter(ordered), demand.outlet)?;
        }
        Ok(demand)
    }

    fn compute(&mut self, input: &PlanNode, computed: &[(ColumnNumber, Scalar)], mut demand: Demand) -> Planned<()> {
        let mut wanted = Vec::new();
        for (column, scalar) in computed.iter().rev() {
            if demand.columns.contains(column) {
                demand.columns.extend(&scalar.inputs);
                wanted.insert(0, (*column, scalar.clone()));
            }
            if demand.owners.contains(column) {
                demand.owners.extend(scalar.as_column());
            }
        }
        demand.outlet = self.stage(StageOperator::Compute(wanted), demand.outlet)?;
        self.add(input, demand)
    }

    /// The `source` columns of `input` become `columns`.
    fn renamed(
        &mut self,
        input: &PlanNode,
        columns: &[ColumnNumber],
        source: &[ColumnNumber],
        demand: &Demand,
    ) -> Planned<()> {
        let pairs = || columns.iter().copied().zip(source.iter().copied());
        let below = |wanted: &ColumnSet| pairs().filter(|(new, _)| wanted.contains(new)).map(|(_, old)| old).collect();
        let wanted = pairs().filter(|(new, _)| demand.columns.contains(new)).collect();
        let outlet = self.stage(StageOperator::Rename(wanted), demand.outlet)?;
        self.add(
            input,
            Demand {
                columns: below(&demand.columns),
                owners: below(&demand.owners),
                owner_remedy: demand.owner_remedy,
                outlet,
            },
        )
    }

    /// Joins each input to those before it, in the written order as far as equalities allow.
    fn inner_join(&mut self, inputs: &[PlanNode], on: &[Predicate], mut demand: Demand) -> Planned<()> {
        demand.owners = with_equals(demand.owners, &equal_columns(on));
        let mut rest: Vec<&PlanNode> = inputs[1..].iter().collect();
        let (mut joined, mut steps) = (inputs[0].columns(), Vec::new());
        let mut conditions: Vec<Predicate> = on.to_vec();
        while !rest.is_empty() {
            let is_linked = |input: &&PlanNode| on.iter().any(|it| it.keys(&joined, &input.columns()).is_some());
            let input = rest.remove(rest.iter().position(is_linked).unwrap_or(0));
            let both = &joined | &input.columns();
            let on: Vec<Predicate> = conditions.extract_if(.., |it| it.scalar.is_over(&both)).collect();
            steps.push((std::mem::replace(&mut joined, both), input, on));
        }
        demand = self.filter(&conditions, demand)?;
        for (before, input, on) in steps.into_iter().rev() {
            let [left, right] = self.join([before, input.columns()], &on, false, demand)?;
            self.add(input, right)?;
            demand = left;
        }
        self.add(&inputs[0], demand)
    }

    fn left_join(&mut self, inputs: &[PlanNode], on: &[Predicate], mut demand: Demand) -> Planned<()> {
        let sides = [inputs[0].columns(), inputs[1].columns()];
        // A row without a partner stays, whatever its own columns are.
        let mut across = equal_columns(on);
        across.retain(|(one, other)| sides[0].contains(one) != sides[0].contains(other));
        let is_of_left = !demand.owners.is_disjoint(&sides[0]);
        let equal = with_equals(demand.owners.clone(), &across);
        demand.owners.extend(equal.into_iter().filter(|column| !is_of_left || sides[1].contains(column)));
        let [left, right] = self.join(sides, on, true, demand)?;
        self.add(&inputs[0], left)?;
        self.add(&inputs[1], right)
    }

    /// Gives the demands on both sides, which have these columns.
    fn join(
        &mut self,
        sides: [ColumnSet; 2],
        on: &[Predicate],
        keeps_unmatched: bool,
        demand: Demand,
    ) -> Planned<[Demand; 2]> {
        let (mut keys, mut others) = ([Vec::new(), Vec::new()], Vec::new());
        for condition in on {
            match condition.keys(&sides[0], &sides[1]) {
                Some((left, right)) => {
                    keys[0].push(left.clone());
                    keys[1].push(right.clone());
                }
                None => others.push(condition),
            }
        }
        if keys[0].is_empty() {
            return self.refuse("it has a join without =", "join on equal values, and compare the others beside them");
        }
        let kept = &demand.columns | &inputs_of(others.iter().map(|condition| &condition.scalar));
        let stage = self.stages.list.len();
        let mut plan_side = |side: usize, keys: Vec<Scalar>| -> Planned<(JoinedSide, Demand)> {
            let (stored, owners) = (&kept & &sides[side], &demand.owners & &sides[side]);
            let columns = &stored | &inputs_of(&keys);
            let rows = self.keyed(&stored, &columns, &owners)?;
            let owner_remedy =
                if demand.owners.is_empty() { demand.owner_remedy } else { "join it to the owner with =" };
            Ok((
                JoinedSide { keys, rows },
                Demand { columns, owners, owner_remedy, outlet: Outlet::Stage { stage, side } },
            ))
        };
        let [left_keys, right_keys] = keys;
        let (left, left_demand) = plan_side(0, left_keys)?;
        let (right, right_demand) = plan_side(1, right_keys)?;
        let conditions = cheapest_first(others).into_iter().cloned().collect();
        self.stage(StageOperator::Join(ViewJoin { sides: [left, right], conditions, keeps_unmatched }), demand.outlet)?;
        Ok([left_demand, right_demand])
    }

    fn group(&mut self, input: &PlanNode, group: &GroupBy, demand: Demand) -> Planned<()> {
        let [keys] = &group.sets[..] else {
            return self.refuse("it has several grouping sets", "use union all, or group in the queries over it");
        };
        if keys.is_empty() {
            return self
                .refuse("it has an aggregate without group by", "group by a key, or define a metric over the view");
        }
        if group.set_number.is_some() {
            return self.refuse("it uses grouping()", "leave that out");
        }
        let mut group = group.clone();
        group.calls.retain(|call| {
            let mut outputs = call.currencies.and_then(|check| check.output).into_iter().chain([call.output]);
            outputs.any(|output| demand.columns.contains(&output))
        });
        let read = PlanOperator::Group(group.clone()).reads();
        self.regroup(input, Regrouping::Group(group), read, Demand { owner_remedy: "add it to group by", ..demand })
    }

    fn window(&mut self, input: &PlanNode, window: &WindowBy, demand: Demand) -> Planned<()> {
        let mut wanted = window.clone();
        wanted.calls.retain(|call| demand.columns.contains(&call.output));
        if wanted.calls.is_empty() {
            return self.add(input, demand);
        }
        if window.partition.is_empty() {
            return self.refuse("it has a window without partition by", "partition it by a key, such as the buyer");
        }
        let read = &PlanOperator::Window(wanted.clone()).reads() | &(&demand.columns & &input.columns());
        self.regroup(
            input,
            Regrouping::Window(wanted),
            read,
            Demand { owner_remedy: "add it to partition by", ..demand },
        )
    }

    /// `read`: the columns of its input that it needs.
    fn regroup(&mut self, input: &PlanNode, regrouping: Regrouping, read: ColumnSet, demand: Demand) -> Planned<()> {
        let is_owner =
            |(key, collation): &(ColumnNumber, Collation)| demand.owners.contains(key) && collation.is_bytes();
        let owners = regrouping.keys().into_iter().filter(is_owner).map(|(key, _)| key).collect();
        let rows = self.keyed(&read, &read, &owners)?;
        let version = self.stages.columns.add_int("version of a key");
        let regroup = Regroup::new(regrouping, rows, version, demand.columns);
        let outlet = self.stage(StageOperator::Regroup(regroup), demand.outlet)?;
        self.add(input, Demand { columns: read, owners, owner_remedy: demand.owner_remedy, outlet })
    }
}
