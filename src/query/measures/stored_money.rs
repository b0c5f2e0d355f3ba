//! Tells which columns of a table are money. Those of a maintained view are what they would be in the plain view. Pure.
//!
//! Invariant: storing a view ends no doubt about an amount's currency or unit. A name of its own in `[money]` says its currency.

use std::collections::BTreeMap;

use arrow::datatypes::Field;
use holdfast_model::catalog::Catalog;
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::schema::Table;

use super::column_kinds::{derived_kinds, guessed_kinds, is_listed_for_view, kind_of, risks_of_view};
use super::source::ColumnKind;
use crate::relational::view_plan;
use crate::sql::plan_cache::PLANNER_STACK_BYTES;

#[derive(Debug, Clone, Copy)]
struct ViewColumnMoney {
    kind: ColumnKind,
    has_unclear_unit: bool,
    /// The column with the currency may not be its own.
    has_foreign_currency: bool,
}

pub struct StoredMoney<'a> {
    pub catalog: &'a Catalog,
    /// By their names. Empty for a table that is no view.
    of_view: BTreeMap<String, ViewColumnMoney>,
    /// It is a view with amounts of a table that has currencies, and it has none.
    pub has_lost_currency: bool,
}

impl<'a> StoredMoney<'a> {
    pub fn new(table: &Table, catalog: &'a Catalog) -> Self {
        let mut stored = Self { catalog, of_view: BTreeMap::new(), has_lost_currency: false };
        if let Some(kept) = catalog.maintained_view(&table.name) {
            stacker::grow(PLANNER_STACK_BYTES, || stored.follow(kept));
        }
        stored
    }

    fn follow(&mut self, kept: &MaintainedView) {
        let catalog = &*kept.planned_with;
        let money = catalog.money();
        let plan = view_plan(&kept.view, catalog).expect("its table was made of this plan");
        let kinds = derived_kinds(&plan, &guessed_kinds(&plan, catalog), catalog);
        let drops_currency = money.currency_column(&kept.table).is_none()
            && kept.inputs.iter().any(|input| money.currency_column(input).is_some());
        for (place, risks) in risks_of_view(&plan, &kinds, catalog).into_iter().enumerate() {
            let kind = kinds[place];
            let is_derived = kind.is_money() && !is_listed_for_view(&plan, place, catalog);
            let is_unclear = is_derived && risks.conversion.may_be_converted;
            // An unclear amount is never divided as a minor one.
            let has_unclear_unit = risks.has_other_unit_than(kind) || is_unclear && kind == ColumnKind::MinorAmount;
            let kind = if is_unclear { ColumnKind::UnclearAmount } else { kind };
            let has_foreign_currency = is_derived && risks.has_foreign_currency;
            let column = ViewColumnMoney { kind, has_unclear_unit, has_foreign_currency };
            self.of_view.insert(plan.result.names[place].clone(), column);
            self.has_lost_currency |= is_derived && drops_currency;
        }
    }

    /// Of one of the table's columns.
    pub fn kind(&self, field: &Field) -> ColumnKind {
        self.of_view.get(field.name()).map_or_else(|| kind_of(field, self.catalog), |column| column.kind)
    }

    pub fn has_foreign_currency(&self, field: &Field) -> bool {
        self.of_view.get(field.name()).is_some_and(|column| column.has_foreign_currency)
    }

    pub fn has_unclear_unit(&self, field: &Field) -> bool {
        self.of_view.get(field.name()).is_some_and(|column| column.has_unclear_unit)
    }
}
