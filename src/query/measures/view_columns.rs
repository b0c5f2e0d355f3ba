//! Follows money through a view's plan, so that a computed column means what the same expression over its table would. Pure.
//!
//! Invariant: an amount that the view may have converted itself is unclear, and so is all money that is computed from it.
//! Only `minor_unit` changes a unit.

use std::collections::BTreeMap;

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::Function;
use sqlparser::ast;

use super::amounts::{self, calls_minor_unit};
use super::column_kinds::{has_fractions, kind_in, may_be_rate, risks_in, unit_in};
use super::own_rates::{Factors, OwnConversion, may_convert, operands};
use super::source::ColumnKind;
use super::stored_money::StoredMoney;
use super::unit_scales::may_be_scale;
use crate::relational::RelationalPlan;
use crate::relational::columns::{ColumnNumber, QueryColumns};
use crate::relational::plan::{
    GroupCall, GroupFunction, PlanNode, PlanOperator, Recursion, SubqueryResult, TableScan, WindowFunction,
};
use crate::relational::scalar::Scalar;

#[derive(Debug, Clone, Copy, Default)]
pub struct Meaning {
    pub kind: ColumnKind,
    /// Like `kind`, but it tells only minor from whole units. It is unclear if there are both, or if it may have changed.
    pub unit: ColumnKind,
    /// The first one that its values come from.
    table: Option<MetricTableId>,
    /// That table has a currency in each row, as one of exchange rates has.
    is_by_currency: bool,
    is_currency: bool,
    /// It may be the number of minor units in a whole one, or its inverse.
    is_scale: bool,
    pub conversion: OwnConversion,
    role: FactorRole,
}

/// What a number is known to do to an amount that it multiplies. Of several inputs, the greatest counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum FactorRole {
    #[default]
    Unknown,
    /// `[money] factors` says that it is no exchange rate.
    Listed,
    MayBeRate,
}

pub struct Meanings<'a> {
    plan: &'a RelationalPlan,
    catalog: &'a Catalog,
    known: BTreeMap<ColumnNumber, Meaning>,
    /// Then a number from any other table may be an exchange rate.
    joins_by_currency: bool,
}

impl<'a> Meanings<'a> {
    /// It needs a stack of `PLANNER_STACK_BYTES`.
    pub fn new(plan: &'a RelationalPlan, catalog: &'a Catalog) -> Self {
        let mut meanings = Self { plan, catalog, known: BTreeMap::new(), joins_by_currency: false };
        plan.facts.shared.iter().chain([&plan.result]).for_each(|relation| meanings.follow(&relation.plan));
        meanings
    }

    fn columns(&self) -> &QueryColumns {
        &self.plan.facts.columns
    }

    pub fn of(&self, column: ColumnNumber) -> Meaning {
        self.known.get(&column).copied().unwrap_or_default()
    }

    /// For a column of the result, which may be money by its name or type alone. `is_listed`: `[money]` says that it is in
    /// its row's currency.
    pub fn take_for(&mut self, column: ColumnNumber, kind: ColumnKind, is_listed: bool) {
        let meaning = self.known.entry(column).or_default();
        if !meaning.kind.is_money() && kind.is_money() {
            meaning.kind = kind;
        }
        meaning.conversion.may_be_converted &= !is_listed;
    }

    /// `column` has the values of any of `sources`.
    fn copy(&mut self, column: ColumnNumber, sources: impl IntoIterator<Item = ColumnNumber>) {
        let all: Vec<_> = sources.into_iter().map(|source| self.of(source)).collect();
        let kind = amounts::common(all.iter().map(|it| it.kind)).unwrap_or(ColumnKind::UnclearAmount);
        let unit = amounts::common(all.iter().map(|it| it.unit)).unwrap_or(ColumnKind::UnclearAmount);
        let is_scale = all.iter().any(|it| it.is_scale);
        let conversion = all.iter().map(|it| it.conversion).fold(OwnConversion::default(), OwnConversion::or);
        let role = all.iter().map(|it| it.role).max().unwrap_or_default();
        let first = all.first().copied().unwrap_or_default();
        self.known.insert(column, Meaning { kind, unit, is_scale, conversion, role, ..first });
    }

    fn follow(&mut self, node: &PlanNode) {
        node.inputs.iter().for_each(|input| self.follow(input));
        match &node.operator {
            PlanOperator::Scan(scan) => self.scan(scan),
            PlanOperator::Shared { index, columns } => {
                let plan = self.plan;
                columns.iter().zip(&plan.facts.shared[*index].columns).for_each(|(it, of)| self.copy(*it, [*of]));
            }
            PlanOperator::Union { columns, sources } | PlanOperator::Recursion(Recursion { columns, sources, .. }) => {
                for (place, column) in columns.iter().enumerate() {
                    self.copy(*column, sources.iter().map(|source| source[place]));
                }
            }
            PlanOperator::InnerJoin(on) | PlanOperator::OuterJoin { on, .. } => {
                let reads_currency = on.iter().flat_map(|it| &it.scalar.inputs).any(|it| self.of(*it).is_currency);
                self.joins_by_currency |= reads_currency;
            }
            PlanOperator::Compute(all) => {
                for (column, scalar) in all {
                    self.known.insert(*column, self.of_scalar(scalar));
                }
            }
            PlanOperator::Group(group) => group.calls.iter().for_each(|call| self.aggregate(call.output, call)),
            PlanOperator::SoleValues(all) => all.iter().for_each(|value| self.copy(value.output, [value.least])),
            PlanOperator::Window(window) => {
                for call in &window.calls {
                    match &call.function {
                        WindowFunction::Aggregate(aggregate) => self.aggregate(call.output, aggregate),
                        WindowFunction::Shift { value, .. } | WindowFunction::Nth { value, .. } => {
                            let mut meaning = self.of(*value);
                            // The other row may have another currency.
                            if meaning.kind.is_money() && !window.partition.iter().any(|key| self.of(*key).is_currency)
                            {
                                meaning.kind = ColumnKind::UnclearAmount;
                            }
                            self.known.insert(call.output, meaning);
                        }
                        _ => {}
                    }
                }
            }
            PlanOperator::Subquery(subquery) => {
                if let SubqueryResult::Row(pairs) = &subquery.result {
                    pairs.iter().for_each(|(output, source)| self.copy(*output, [*source]));
                }
            }
            _ => {}
        }
    }

    fn scan(&mut self, scan: &TableScan) {
        let currency = self.catalog.money().currency_field(&scan.table.schema);
        let stored = StoredMoney::new(&scan.table.metric.table, self.catalog);
        let risks = risks_in(&scan.table, &stored);
        for (place, column) in scan.columns.iter().enumerate() {
            let role = match scan.table.schema.field(place) {
                field if self.catalog.money().is_factor(field.name()) => FactorRole::Listed,
                field if may_be_rate(field, self.catalog) => FactorRole::MayBeRate,
                _ => FactorRole::Unknown,
            };
            let kind = match kind_in(&scan.table, place, &stored) {
                ColumnKind::Unsummable if self.has_fractions(*column) => ColumnKind::LikelyAmount,
                ColumnKind::Unsummable => ColumnKind::Plain,
                kind => kind,
            };
            let meaning = Meaning {
                kind,
                unit: unit_in(&scan.table, place, &stored).unwrap_or(kind),
                table: Some(scan.table.id),
                is_by_currency: currency.is_some(),
                is_currency: currency == Some(place),
                is_scale: false,
                conversion: risks[place].conversion,
                role,
            };
            self.known.insert(*column, meaning);
        }
    }

    fn has_fractions(&self, column: ColumnNumber) -> bool {
        has_fractions(&self.columns()[column].data_type)
    }

    fn aggregate(&mut self, output: ColumnNumber, call: &GroupCall) {
        let counts = matches!(call.function, GroupFunction::Plain(Function::Count | Function::CountDistinct));
        if let Some(argument) = call.argument.as_ref().filter(|_| !counts) {
            self.known.insert(output, self.of_scalar(argument));
        }
    }

    fn of_scalar(&self, scalar: &Scalar) -> Meaning {
        if let Some(column) = scalar.as_column() {
            return self.of(column);
        }
        let input = |name: &str| scalar.inputs.iter().find(|it| it.to_string() == name).map(|it| self.of(*it));
        let kind = match amounts::kind(&scalar.ast, &|name| input(name).unwrap_or_default().kind) {
            _ if !scalar.expr.data_type().is_numeric() => ColumnKind::Plain,
            Some(kind) if !kind.is_money() || !may_convert(&scalar.ast, self) => kind,
            _ => ColumnKind::UnclearAmount,
        };
        let inputs = || scalar.inputs.iter().map(|input| self.of(*input));
        let first = inputs().find(|it| it.kind.is_money()).or_else(|| inputs().next()).unwrap_or_default();
        let is_scale = !kind.is_money() && (may_be_scale(&scalar.ast) || first.is_scale);
        let is_number = scalar.expr.data_type().is_numeric();
        let conversion = if is_number { OwnConversion::of(&scalar.ast, self) } else { OwnConversion::default() };
        let operands = operands(&scalar.ast, self).into_iter().map(|it| self.of(it));
        let role = operands.map(|it| it.role).max().unwrap_or_default();
        Meaning { kind, unit: self.unit(scalar), is_currency: false, is_scale, conversion, role, ..first }
    }

    fn unit(&self, scalar: &Scalar) -> ColumnKind {
        use ColumnKind::{LikelyAmount, MinorAmount, Plain, UnclearAmount};
        let has = |unit| scalar.inputs.iter().any(|input| self.of(*input).unit == unit);
        let input = |name: &str| scalar.inputs.iter().find(|it| it.to_string() == name).map(|it| self.of(*it).unit);
        match amounts::kind(&scalar.ast, &|name| input(name).unwrap_or_default()) {
            _ if !scalar.expr.data_type().is_numeric() => Plain,
            Some(Plain) => Plain,
            _ if has(UnclearAmount) => UnclearAmount,
            // A rate is for whole units, and the two currencies may differ in their digits.
            Some(MinorAmount) if may_convert(&scalar.ast, self) => UnclearAmount,
            Some(unit) => unit,
            None if has(MinorAmount) || calls_minor_unit(&scalar.ast) => UnclearAmount,
            None => LikelyAmount,
        }
    }
}

impl Factors<ColumnNumber> for Meanings<'_> {
    fn column(&self, identifier: &ast::Expr) -> Option<ColumnNumber> {
        ColumnNumber::of(identifier)
    }

    fn has_currencies(&self) -> bool {
        self.known.values().any(|it| it.is_by_currency)
    }

    fn conversion(&self, column: ColumnNumber) -> OwnConversion {
        self.of(column).conversion
    }

    fn is_currency(&self, column: ColumnNumber) -> bool {
        self.of(column).is_currency
    }

    /// An exchange rate has fractions. What makes whole units of minor ones may be a whole number, if it divides.
    fn is_rate_for(&self, amount: ColumnNumber, factor: ColumnNumber, is_divisor: bool) -> bool {
        if amount == factor {
            return false;
        }
        let amount = self.of(amount);
        let own = self.of(factor);
        let is_minor = amount.kind == ColumnKind::MinorAmount;
        let is_looked_up = own.table != amount.table && (own.is_by_currency || self.joins_by_currency);
        let may_be_rate = match own.role {
            _ if !matches!(own.kind, ColumnKind::Plain | ColumnKind::LikelyAmount) => false,
            FactorRole::Listed => false,
            FactorRole::MayBeRate => self.has_currencies() || is_looked_up,
            FactorRole::Unknown => is_looked_up && (self.has_fractions(factor) || is_minor && is_divisor),
        };
        is_minor && own.is_scale || amount.kind.is_money() && may_be_rate
    }
}
