//! Plans window functions. Pure.
//!
//! Invariant: calls with the same partitions and order share one operator, so they see rows that tie in the same order.

use arrow::array::AsArray;
use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::function_name;
use holdfast_model::aggregate_table::{SqlWindowFunction, aggregate_named, all_names, window_function_named};
use holdfast_model::sql_error::SqlErrorKind;
use sqlparser::ast::{
    self, BinaryOperator, NamedWindowExpr, Spanned, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
};
use sqlparser::tokenizer::Span;

use super::aggregates::break_ties;
use super::{Binder, Planned};
use crate::QueryError;
use crate::relational::columns::ColumnNumber;
use crate::relational::currencies;
use crate::relational::plan::{
    FrameBound, GroupFunction, PlanNode, PlanOperator, SortKey, WindowBy, WindowCall, WindowFrame, WindowFunction,
};
use crate::relational::trees::{binary, has_part, nested, written};
use crate::sql::rewrite::{children, size};

pub fn is_window(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Function(ast::Function { over: Some(_), .. }))
}

impl Binder<'_> {
    /// Replaces `over w` by what `window w as (…)` says.
    pub(super) fn expand_named_window(&mut self, expr: &mut ast::Expr) -> Planned<()> {
        let ast::Expr::Function(ast::Function { over: Some(over), .. }) = expr else { return Ok(()) };
        let based_on = |name: &ast::Ident| WindowSpec {
            window_name: Some(name.clone()),
            partition_by: Vec::new(),
            order_by: Vec::new(),
            window_frame: None,
        };
        let mut spec = match over {
            WindowType::NamedWindow(name) => based_on(name),
            WindowType::WindowSpec(spec) => spec.clone(),
        };
        // A window builds only on those before it.
        let mut known = &self.names().windows[..];
        while let Some(name) = spec.window_name.take() {
            let Some(index) = known.iter().rposition(|window| window.0.value.eq_ignore_ascii_case(&name.value)) else {
                return self.fail_as(
                    SqlErrorKind::UnknownName,
                    name.span,
                    format!("there is no window '{}'", name.value),
                );
            };
            let mut base = match &known[index].1 {
                NamedWindowExpr::NamedWindow(name) => based_on(name),
                NamedWindowExpr::WindowSpec(base) => base.clone(),
            };
            if !spec.partition_by.is_empty()
                || !spec.order_by.is_empty() && !base.order_by.is_empty()
                || spec.window_frame.is_some() && base.window_frame.is_some()
            {
                return self
                    .fail(name.span, format!("only an order or a frame that '{}' lacks can be added", name.value));
            }
            base.order_by.extend(spec.order_by);
            (spec, known) =
                (WindowSpec { window_frame: spec.window_frame.or(base.window_frame), ..base }, &known[..index]);
        }
        *over = WindowType::WindowSpec(spec);
        if children(expr).into_iter().any(|child| has_part(child, &mut is_window)) {
            return self.fail(expr.span(), "window functions cannot be nested: use a subquery");
        }
        self.grow(size(expr), expr.span())
    }

    /// Adds the window functions in `above` to `plan`, and replaces them by their columns.
    pub(super) fn windows(&mut self, plan: &mut PlanNode, mut above: Vec<&mut ast::Expr>) -> Planned<()> {
        let mut windows: Vec<(WindowSpec, WindowBy)> = Vec::new();
        while let Some(expr) = above.pop() {
            let ast::Expr::Function(call @ ast::Function { over: Some(WindowType::WindowSpec(spec)), .. }) = &*expr
            else {
                above.extend(children(expr));
                continue;
            };
            let is_alike =
                |known: &WindowSpec| known.partition_by == spec.partition_by && known.order_by == spec.order_by;
            let index = windows.iter().position(|(known, _)| is_alike(known)).unwrap_or(windows.len());
            if index == windows.len() {
                windows.push((spec.clone(), self.window(plan, spec)?));
            }
            let (window, place) = (&mut windows[index].1, call.name.span());
            let frame = self.frame(plan, spec.window_frame.as_ref(), &window.order, place)?;
            let (function, output) = self.window_function(plan, call, frame)?;
            window.calls.push(WindowCall { output, function, frame });
            *expr = output.at(place);
        }
        windows.into_iter().for_each(|(_, window)| plan.push(PlanOperator::Window(window)));
        Ok(())
    }

    fn window(&mut self, plan: &mut PlanNode, spec: &WindowSpec) -> Planned<WindowBy> {
        let partition = spec.partition_by.iter().map(|key| self.column(plan, key.clone(), None));
        let partition: Vec<_> = partition.collect::<Planned<_>>()?;
        self.note_groups(&partition);
        let key = |key: &ast::OrderByExpr| Ok((self.column(plan, key.expr.clone(), None)?, self.direction(key)?));
        let (order, compiler) = (spec.order_by.iter().map(key).collect::<Planned<_>>()?, self.compiler());
        Ok(WindowBy {
            collations: compiler.key_collations(&partition),
            partition,
            order: compiler.order_by(order),
            calls: Vec::new(),
        })
    }

    fn window_function(
        &mut self,
        plan: &mut PlanNode,
        call: &ast::Function,
        frame: WindowFrame,
    ) -> Planned<(WindowFunction, ColumnNumber)> {
        use SqlWindowFunction::*;
        let name = function_name(call).unwrap_or_default();
        let bare = |function| self.plain_arguments(call, 0..=0).map(|_| function);
        let function = match window_function_named(&name) {
            Some(RowNumber) => bare(WindowFunction::RowNumber)?,
            Some(Rank) => bare(WindowFunction::Rank)?,
            Some(DenseRank) => bare(WindowFunction::DenseRank)?,
            Some(PercentRank) => bare(WindowFunction::PercentRank)?,
            Some(CumeDist) => bare(WindowFunction::CumeDist)?,
            Some(Ntile) => WindowFunction::Ntile(self.at_least(1, &self.plain_arguments(call, 1..=1)?[0], &name)?),
            Some(Lag | Lead) => self.shift(plan, self.plain_arguments(call, 1..=3)?, &name)?,
            Some(end @ (FirstValue | LastValue)) => {
                let value = self.column(plan, self.plain_arguments(call, 1..=1)?.remove(0), None)?;
                WindowFunction::Nth { value, place: (end == FirstValue).then_some(0) }
            }
            Some(NthValue) => {
                let mut arguments = self.plain_arguments(call, 2..=2)?;
                let place = Some(self.at_least(1, &arguments[1], &name)? - 1);
                WindowFunction::Nth { value: self.column(plan, arguments.remove(0), None)?, place }
            }
            None if aggregate_named(&name).is_some() => {
                let mut planned = self.group_call(plan, call)?;
                currencies::check_window(&mut planned, plan, &mut self.facts.columns);
                break_ties(std::slice::from_mut(&mut planned));
                let can_move = matches!(planned.function, GroupFunction::Plain(_) | GroupFunction::Dispersion(_));
                if !frame.is_partition() && (planned.is_distinct || !can_move) {
                    let what = if can_move { "distinct" } else { &name };
                    let message = format!("{what} is not supported over moving frames: leave out order by");
                    return self.fail(call.span(), message);
                }
                WindowFunction::Aggregate(planned)
            }
            None => {
                let known = all_names().collect::<Vec<_>>().join(", ");
                return self.fail(call.span(), format!("'{name}' is not a window function; known: {known}"));
            }
        };
        let columns = &mut self.facts.columns;
        let output = match &function {
            WindowFunction::Aggregate(planned) => planned.output,
            WindowFunction::Shift { value, .. } | WindowFunction::Nth { value, .. } => {
                let output = columns.derive(&name, columns[*value].data_type.clone(), &[*value]);
                columns[output].shown = columns[*value].shown.clone();
                output
            }
            WindowFunction::PercentRank | WindowFunction::CumeDist => columns.derive(&name, DataType::Float64, &[]),
            _ => columns.add_int(&name),
        };
        Ok((function, output))
    }

    fn shift(&mut self, plan: &mut PlanNode, arguments: Vec<ast::Expr>, name: &str) -> Planned<WindowFunction> {
        let rows = arguments.get(1).map_or(Ok(1), |rows| self.at_least(0, rows, name))? as i64;
        let default = arguments.get(2).cloned().unwrap_or_else(|| written("null"));
        let [value, default] = self.columns_of_one_type(plan, [arguments[0].clone(), default])?;
        Ok(WindowFunction::Shift { value, by: if name == "lag" { -rows } else { rows }, default })
    }

    fn columns_of_one_type(&mut self, plan: &mut PlanNode, both: [ast::Expr; 2]) -> Planned<[ColumnNumber; 2]> {
        let ((to, shown), [one, other]) = (self.compiler().unrounded_type(both.to_vec())?, both);
        // They go together, so only a constant that is too large for the digits of a quotient can fail.
        let may_fit = shown.is_some() && self.input.width.wider().is_some();
        let mut column = |value| match self.column(plan, value, Some(&to)) {
            Err(QueryError::Sql(error)) if may_fit => Err(QueryError::Overflow(error.message)),
            other => other,
        };
        let both = [column(one)?, column(other)?];
        both.iter().for_each(|column| self.facts.columns[*column].shown.clone_from(&shown));
        Ok(both)
    }

    fn at_least(&self, least: usize, expr: &ast::Expr, what: &str) -> Planned<usize> {
        let count = self.count(expr, what)?.filter(|count| *count >= least);
        count.map_or_else(|| self.fail(expr.span(), format!("{what} needs a number from {least} on")), Ok)
    }

    fn frame(
        &mut self,
        plan: &mut PlanNode,
        frame: Option<&ast::WindowFrame>,
        order: &[SortKey],
        place: Span,
    ) -> Planned<WindowFrame> {
        use WindowFrameBound::{CurrentRow, Following, Preceding};
        if frame.is_none() && order.is_empty() {
            return Ok(WindowFrame::PARTITION);
        }
        let ast::WindowFrame { units, start_bound, end_bound } = frame.cloned().unwrap_or_default();
        let bounds = (start_bound, end_bound.unwrap_or(CurrentRow));
        if let (Following(None), _)
        | (_, Preceding(None))
        | (CurrentRow, Preceding(_))
        | (Following(_), CurrentRow | Preceding(_)) = bounds
        {
            return self.fail(place, "the frame ends before it starts");
        }
        let mut bound = |bound: WindowFrameBound| {
            let (distance, sign) = match bound {
                CurrentRow => return Ok(FrameBound::Offset(0)),
                Preceding(None) | Following(None) => return Ok(FrameBound::Unbounded),
                Preceding(Some(distance)) => (*distance, -1),
                Following(Some(distance)) => (*distance, 1),
            };
            match (units, order) {
                (WindowFrameUnits::Range, [key]) => self.range_bound(plan, *key, distance, sign < 0),
                (WindowFrameUnits::Range, _) => self.fail(place, "range with a distance needs one column in order by"),
                _ => Ok(FrameBound::Offset(sign * self.at_least(0, &distance, "a frame")? as i64)),
            }
        };
        Ok(WindowFrame { units, start: bound(bounds.0)?, end: bound(bounds.1)? })
    }

    fn range_bound(
        &mut self,
        plan: &mut PlanNode,
        (key, direction): SortKey,
        distance: ast::Expr,
        precedes: bool,
    ) -> Planned<FrameBound> {
        let (place, distance) = (distance.span(), nested(distance));
        let is_interval = has_part(&mut distance.clone(), &mut |part| matches!(part, ast::Expr::Interval(_)));
        let zero = written(if is_interval { "timestamp '2000-01-01'" } else { "0" });
        let leads_on = binary(binary(zero.clone(), BinaryOperator::Plus, distance.clone()), BinaryOperator::GtEq, zero);
        if self.constant(&leads_on, None, "a frame")?.as_boolean().true_count() == 0 {
            return self.fail(place, "the distance of a frame is neither negative nor null");
        }
        self.note_asked_days(key);
        let operator = if precedes == direction.descending { BinaryOperator::Plus } else { BinaryOperator::Minus };
        let [key, limit] =
            self.columns_of_one_type(plan, [key.at(place), binary(key.at(place), operator, distance)])?;
        Ok(FrameBound::Value { key, limit })
    }
}
