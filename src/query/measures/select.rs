//! Builds the query of some measures: what to select from, and each one's value. Pure.
//!
//! Invariant: rows of several branches are put one below the other, never joined. So each counts once in its own parts, and not in others.

use std::sync::Arc;

use holdfast_model::doubt::DoubtCode;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::window::WindowKind;

use super::Measure;
use super::branch::{Branch, BranchColumn, BranchShape, QueryTimes};
use super::conversion::RATE;
use super::formula::Formula;
use super::levels;
use super::part::{Part, PartFunction, PartMoney};
use super::source::{Dimension, MeasureSource, shared_dimensions};
use crate::quality::add_new;
use crate::sql::builder::{SqlCast, SqlExpr, SqlFrom, all_of, boolean, call, column, count_rows, null, number, text};
use crate::sql::tree_edits::doubt_unless;

/// Has the exchange rate of a row's own amounts been missing?
const LACKS_RATE: &str = "lacks rate";

/// The rows that some measures are computed from.
#[derive(Debug)]
pub struct MeasureSelect<'a> {
    parts: Vec<&'a Arc<Part>>,
    branches: Vec<Branch<'a>>,
    grain: WindowKind,
    /// The sole source is named in `from`, which the faster executor can answer. Otherwise it is a subquery with a column for each part.
    is_direct: bool,
    truncates: bool,
    times: QueryTimes,
    /// The only one that the query asks for.
    chosen_window: Option<SqlExpr>,
}

impl<'a> MeasureSelect<'a> {
    /// The measures have this grain. Queries must use `time`, `in_span` and `conditions`.
    pub fn new(measures: &[&'a Measure], grain: WindowKind, times: QueryTimes) -> Self {
        let mut parts = Vec::new();
        add_new(&mut parts, measures.iter().flat_map(|measure| measure.formula.parts()));
        let branches = Branch::all_of(&parts);
        let is_direct = matches!(&branches[..], [sole] if sole.is_plain());
        Self { is_direct, parts, branches, grain, truncates: false, times, chosen_window: None }
    }

    /// Like a metric table: it has `window_start`, and needs no `conditions`.
    pub fn of_windows(measures: &[&'a Measure], grain: WindowKind) -> Self {
        let select = Self::new(measures, grain, QueryTimes::default());
        let is_metric_table = |branch: &Branch<'_>| {
            let source = branch.source();
            source.is_metric && source.time.as_deref() == Some(WINDOW_START) && branch.window(grain) == grain
        };
        Self { is_direct: select.is_direct && select.branches.iter().all(is_metric_table), truncates: true, ..select }
    }

    pub fn within(self, chosen_window: Option<SqlExpr>) -> Self {
        Self { chosen_window, ..self }
    }

    /// Those of its sole source that are no dimension, which `relation` shows, too.
    pub fn inner_columns(&self) -> Vec<&'a str> {
        let source = self.branches[0].source();
        let is_inner =
            |name: &&str| Some(*name) != source.time.as_deref() && source.dimensions.iter().all(|it| it.name != *name);
        let all = source.schema.fields().iter().map(|field| field.name().as_str()).chain([RATE]);
        all.filter(is_inner).filter(|_| self.is_direct).collect()
    }

    /// With a column for each part.
    pub fn into_subquery(self) -> Self {
        Self { is_direct: false, ..self }
    }

    pub fn dimensions(&self) -> Vec<&'a Dimension> {
        shared_dimensions(&self.branches.iter().map(Branch::source).collect::<Vec<&Arc<MeasureSource>>>())
    }

    /// Do currencies matter, although not all sources have them? Then each branch has a column of its own for them.
    fn has_currencies_apart(&self) -> bool {
        let is_shared = |column: &str| self.dimensions().iter().any(|dimension| dimension.name == column);
        let mut apart = self.parts.iter().filter(|part| part.money == Some(PartMoney::OfRow));
        apart.any(|part| !part.source.currency_column().is_some_and(is_shared))
    }

    /// Do rows say which span they are for?
    pub fn has_level_spans(&self) -> bool {
        self.times.moments.is_some() && self.parts.iter().any(|part| part.level.is_some())
    }

    /// For `from`. It has at least these columns of the sources.
    pub fn relation(&self, shared: &[&str]) -> SqlFrom {
        if self.is_direct {
            return self.branches[0].table(self.grain, &self.times);
        }
        let mut kept = Vec::new();
        add_new(&mut kept, shared.iter().copied());
        let columns: Vec<_> = (0..self.branches.len()).map(|place| self.own_columns(place, &kept)).collect();
        let mut names = Vec::new();
        add_new(&mut names, columns.iter().flatten().map(|it| it.name.clone()));
        names.extend(self.has_level_spans().then(|| levels::SPAN.to_owned()));
        let shape = BranchShape { grain: self.grain, truncates: self.truncates, times: &self.times };
        SqlFrom::union_all(self.branches.iter().zip(columns).map(|(branch, own)| branch.rows(&names, own, &shape)))
    }

    /// Of the branch in this place.
    fn own_columns(&self, place: usize, shared: &[&str]) -> Vec<BranchColumn> {
        let branch = &self.branches[place];
        let key = |name: String, value| BranchColumn { name, value, function: None };
        let mut columns: Vec<_> = shared.iter().map(|name| key((*name).to_owned(), column(name))).collect();
        for part in &branch.parts {
            let function = Some(part.function.clone());
            columns.push(BranchColumn { name: self.column("part", part), value: part.row_value(), function });
            if part.is_converted() {
                let name = self.column(LACKS_RATE, part);
                columns.push(BranchColumn { name, value: part.row_lack(), function: Some(PartFunction::Max) });
            }
        }
        if let Some(own) = branch.source().currency_column().filter(|_| self.has_currencies_apart()) {
            columns.push(key(currency_column(place), column(own).cast(SqlCast::Text).or_else(text(""))));
        }
        columns
    }

    /// A row's time in `relation`.
    pub fn time(&self) -> SqlExpr {
        let source = self.branches[0].source();
        match source.time.as_deref().filter(|_| self.is_direct) {
            Some(time) => self.times.local(source, time),
            None => column(WINDOW_START),
        }
    }

    /// Is a row in the span with this number? `by_time`: is its `time`? Spans overlap, so that does not tell it for a level.
    pub fn in_span(&self, span: usize, by_time: SqlExpr) -> SqlExpr {
        if self.has_level_spans() { column(levels::SPAN).equals(number(span)).or_else(by_time) } else { by_time }
    }

    /// Those that the query must add.
    pub fn conditions(&self) -> Vec<SqlExpr> {
        if self.is_direct { self.branches[0].conditions(&self.times) } else { Vec::new() }
    }

    /// A name that belongs to one part.
    pub fn column(&self, kind: &str, part: &Arc<Part>) -> String {
        let place = self.parts.iter().position(|known| *known == part).expect("it is a part of the measures");
        format!("{kind} {place}")
    }

    /// What a part aggregates.
    pub fn argument(&self, part: &Arc<Part>) -> SqlExpr {
        if self.is_direct { part.row_value() } else { column(&self.column("part", part)) }
    }

    /// Over the rows for which `condition` is true. It leaves out amounts without a rate, and adds currencies: see `checked`.
    pub fn value(&self, formula: &Formula, condition: Option<&SqlExpr>) -> SqlExpr {
        formula.expression(&|part| self.part_value(part, condition))
    }

    pub fn part_value(&self, part: &Arc<Part>, condition: Option<&SqlExpr>) -> SqlExpr {
        let value = part.function.over(self.argument(part), condition.cloned());
        if part.sums_doubles { value.cast(SqlCast::Decimal { digits: 38, scale: 6 }) } else { value }
    }

    /// More than zero if amounts have no exchange rate. `None`: none is converted.
    pub fn lacking_rates(&self, formula: &Formula, condition: Option<&SqlExpr>) -> Option<SqlExpr> {
        let lack =
            |part: &Arc<Part>| if self.is_direct { part.row_lack() } else { column(&self.column(LACKS_RATE, part)) };
        let converted = formula.parts().into_iter().filter(|part| part.is_converted());
        let mut counts = Vec::new();
        add_new(&mut counts, converted.map(|part| PartFunction::Count.over(lack(part), condition.cloned())));
        counts.into_iter().reduce(SqlExpr::plus)
    }

    /// The value, or null where it lacks a rate, has several currencies, or is a level that is not known.
    pub fn checked(&self, measure: &Measure) -> SqlExpr {
        self.value_if(self.is_known(measure), measure)
    }

    /// As `checked`, but the query stops with `QueryError::Doubt` where the null is due to currencies.
    pub fn strictly_checked(&self, measure: &Measure) -> SqlExpr {
        let code = if measure.apart_by().is_some() { DoubtCode::SeveralCurrencies } else { DoubtCode::NoExchangeRate };
        self.value_if(self.is_known(measure).map(|is_known| doubt_unless(is_known, code)), measure)
    }

    fn value_if(&self, condition: Option<SqlExpr>, measure: &Measure) -> SqlExpr {
        let levels = measure.formula.parts().into_iter().filter_map(|part| part.level.as_ref());
        let mut are_known = Vec::new();
        add_new(&mut are_known, levels.map(|it| it.is_known_for(self.window_of_group(), self.grain)));
        condition.into_iter().chain(all_of(are_known)).fold(self.value(&measure.formula, None), SqlExpr::only_if)
    }

    /// A group may have no rows. Then only the query's condition tells it.
    fn window_of_group(&self) -> SqlExpr {
        let chosen = self.chosen_window.iter().map(|chosen| {
            let start = chosen.clone().cast(SqlCast::Timestamp);
            start.clone().only_if(start.clone().truncated(self.grain.as_str()).equals(start))
        });
        chosen.fold(call("min", [column(WINDOW_START)]), SqlExpr::or_else)
    }

    /// That of a group, as a text. `None`: nothing says which.
    pub fn currency(&self, measure: &Measure) -> Option<SqlExpr> {
        let of_row = match measure.apart_by() {
            Some(_) if self.has_currencies_apart() => self.currency_of_branches(measure),
            Some(name) => column(name),
            None => return measure.sole_currency().map(|code| text(&code)),
        };
        Some(call("min", [of_row]).cast(SqlCast::Text))
    }

    fn currency_of_branches(&self, measure: &Measure) -> SqlExpr {
        let parts = measure.formula.parts();
        let is_own = |place: &usize| parts.iter().any(|part| self.branches[*place].has(part));
        let columns = (0..self.branches.len()).filter(is_own).map(|place| column(&currency_column(place)));
        call("coalesce", columns.chain([null()]))
    }

    /// A condition on a group. `None`: it always holds.
    fn is_known(&self, measure: &Measure) -> Option<SqlExpr> {
        let is_sole = |of: SqlExpr| call("min", [of.clone()]).equals(call("max", [of]));
        match measure.apart_by().map(column) {
            Some(_) if self.has_currencies_apart() => {
                Some(is_sole(self.currency_of_branches(measure)).or_else(boolean(true)))
            }
            Some(of) => {
                let count = || call("count", [of.clone()]);
                Some(count().equals(number(0)).or(count().equals(count_rows()).and(is_sole(of.clone()))))
            }
            None => self.lacking_rates(&measure.formula, None).map(|count| count.equals(number(0))),
        }
    }
}

fn currency_column(branch: usize) -> String {
    format!("currency {branch}")
}
