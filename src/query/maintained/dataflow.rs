//! A maintained view's SQL as stages that turn changes of its inputs into changes of the view. Pure.
//!
//! Invariant: the stages are a tree. Each passes its changes to one that comes before it in the list.

use std::sync::Arc;

use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::schema::Table;

use super::join::ViewJoin;
use super::planner;
use super::regroup::Regroup;
use crate::QueryError;
use crate::relational::columns::{ColumnNumber, QueryColumns};
use crate::relational::plan::SoleValue;
use crate::relational::scalar::{Predicate, Scalar};

pub struct Dataflow {
    pub view: Arc<MaintainedView>,
    pub(super) stages: PlannedStages,
}

pub(super) struct PlannedStages {
    pub columns: QueryColumns,
    pub list: Vec<ViewStage>,
    pub scans: Vec<InputScan>,
    pub indexes: usize,
    /// The view's columns.
    pub result: Vec<(String, ColumnNumber)>,
    /// The SQL of the view, and of those within it.
    pub texts: Vec<String>,
    pub reads_unconfirmed_view: bool,
}

/// Where changes go.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outlet {
    /// `side`: of a join.
    Stage {
        stage: usize,
        side: usize,
    },
    View,
}

pub(super) struct InputScan {
    pub table: Arc<Table>,
    /// Each with its place in the table.
    pub columns: Vec<(ColumnNumber, usize)>,
    pub outlet: Outlet,
}

pub(super) struct ViewStage {
    pub operator: StageOperator,
    pub outlet: Outlet,
}

pub(super) enum StageOperator {
    /// In the order in which they are checked.
    Filter(Vec<Predicate>),
    Compute(Vec<(ColumnNumber, Scalar)>),
    SoleValues(Vec<SoleValue>),
    /// Pairs of a new number and the present one.
    Rename(Vec<(ColumnNumber, ColumnNumber)>),
    Join(ViewJoin),
    Regroup(Regroup),
}

impl Dataflow {
    pub fn new(view: Arc<MaintainedView>) -> Result<Self, QueryError> {
        Ok(Self { stages: planner::plan(&view.view, &view.planned_with)?, view })
    }

    pub fn indexes(&self) -> usize {
        self.stages.indexes
    }

    /// Does the view use this column of an input?
    pub fn reads_column(&self, table: &str, column: usize) -> bool {
        let scans = self.stages.scans.iter().filter(|scan| *scan.table.name == *table);
        scans.flat_map(|scan| &scan.columns).any(|(_, place)| *place == column)
    }

    /// Differs if stored entries might mean something else.
    pub fn layout(&self) -> String {
        let described = self.stages.list.iter().filter_map(|stage| match &stage.operator {
            StageOperator::Join(join) => Some(join.sides.each_ref().map(|side| side.rows.layout()).join(" x ")),
            StageOperator::Regroup(regroup) => Some(regroup.rows.layout()),
            _ => None,
        });
        described.collect::<Vec<_>>().join("; ")
    }
}
