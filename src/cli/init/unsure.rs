//! Finds the guesses of `init` for which the rows give no evidence, or evidence against. Pure.
//!
//! Invariant: each names the flag that settles it, and none is left once that flag is given.

use holdfast_model::column_name::words;
use holdfast_model::schema::ColumnType;

use super::line_totals::LineEvidence;
use super::proposal::ColumnChoices;
use super::sales_query::SalesQuery;
use super::schema::ShopSchema;
use super::survey::SurveyedColumn;
use super::{cancelled, meaning};
use crate::ingest_file::listed;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuessFlag {
    Table,
    Merchant,
    Amount,
    Where,
}

impl GuessFlag {
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "--table",
            Self::Merchant => "--merchant",
            Self::Amount => "--amount",
            Self::Where => "--where",
        }
    }

    pub fn names_what(self) -> &'static str {
        match self {
            Self::Table => "the table with the sales",
            Self::Merchant => "the seller's column",
            Self::Amount => "what is added up",
            Self::Where => "the rows that count",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsureGuess {
    pub flag: GuessFlag,
    pub reason: String,
}

/// `query`: `None` if no revenue was found. `is_table_named`: by `--table`.
pub fn find(
    schema: &ShopSchema,
    query: Option<&SalesQuery>,
    choices: &ColumnChoices,
    is_table_named: bool,
) -> Vec<UnsureGuess> {
    let Some(query) = query else {
        let wants_revenue = !is_table_named && choices.amount.is_none() && choices.time.as_deref() != Some("");
        let reason = "no column looks like the amount of a sale".into();
        return Vec::from_iter(wants_revenue.then_some(UnsureGuess { flag: GuessFlag::Amount, reason }));
    };
    let reasons = [
        (GuessFlag::Table, of_table(schema, query).filter(|_| !is_table_named)),
        (GuessFlag::Merchant, of_merchant(schema, query).filter(|_| choices.merchant.is_none())),
        (GuessFlag::Amount, of_amount(schema, query).filter(|_| choices.amount.is_none())),
        (GuessFlag::Where, of_rows(schema, query).filter(|_| choices.filter.is_none())),
    ];
    reasons.into_iter().filter_map(|(flag, reason)| Some(UnsureGuess { flag, reason: reason? })).collect()
}

fn of_table(schema: &ShopSchema, query: &SalesQuery) -> Option<String> {
    let sales = &schema.tables[query.sales];
    let is_order = |name: &str| meaning::is_orders_table(name) || meaning::is_lines_table(name);
    let orders =
        schema.tables.iter().find(|it| meaning::is_orders_table(&it.name) && !it.is_empty && !is_order(&sales.name));
    match orders {
        _ if sales.is_empty => Some(format!("'{}' has no rows, so nothing confirms the guesses", sales.name)),
        Some(orders) if !schema.has_lines(query.sales) => {
            Some(format!("'{}' is taken for the sales, and not '{}'", sales.name, orders.name))
        }
        _ => None,
    }
}

fn of_merchant(schema: &ShopSchema, query: &SalesQuery) -> Option<String> {
    let of_columns = schema
        .tables
        .iter()
        .flat_map(|table| table.columns.iter().map(|it| (&it.name, format!("{}.{}", table.name, it.name))));
    let mut names = schema.tables.iter().map(|table| (&table.name, table.name.clone())).chain(of_columns);
    let (_, hint) = names.find(|(name, _)| meaning::mentions_seller(name))?;
    match query.roles.merchant.as_ref().map(|it| &it.value) {
        Some(merchant) if query.roles.has_real_merchant && meaning::is_seller(&schema.column(merchant).name) => None,
        None if query.has_seller() => None,
        Some(merchant) => Some(format!("{} stands in for the seller, though there is {hint}", schema.label(merchant))),
        None => Some(format!("it is taken for one shop, though there is {hint}")),
    }
}

fn of_amount(schema: &ShopSchema, query: &SalesQuery) -> Option<String> {
    let columns = &schema.tables[query.sales].columns;
    let is_money = |it: &&SurveyedColumn| query.factors.contains(&it.name) && meaning::quantity(&it.name).is_none();
    let amount = columns.iter().find(is_money)?;
    let is_cents = words(&amount.name).iter().any(|word| word == "cents");
    let is_ignored = |it: &&SurveyedColumn| it.discounts.is_some() && query.discount.as_ref() != Some(&it.name);
    let sum = query.factors.join(" * ");
    if query.lacks_amounts {
        return Some(format!("{sum} is null or zero in all of the last rows"));
    }
    if let Some(LineEvidence::Differ { orders, compared, total }) = &query.lines {
        return Some(format!("{sum} does not add up to {total} in {orders} of the last {compared} orders"));
    }
    if let Some(other) = columns.iter().find(|it| meaning::are_net_and_gross(&amount.name, &it.name)) {
        return Some(format!("{} is added up, and not {}", amount.name, other.name));
    }
    match columns.iter().find(is_ignored).filter(|_| query.lines != Some(LineEvidence::AddUp)) {
        _ if amount.kind == Ok(ColumnType::Int) && !is_cents => {
            Some(format!("{} has whole numbers, which may be cents", amount.name))
        }
        _ if is_cents && query.needs_view && query.roles.currency.is_some() => {
            Some(format!("{} is divided by 100, also in currencies that no row has yet", amount.name))
        }
        Some(discount) => {
            Some(format!("rows have a {}, and {} may be the amount before it", discount.name, amount.name))
        }
        None => None,
    }
}

fn of_rows(schema: &ShopSchema, query: &SalesQuery) -> Option<String> {
    let of_status = query.roles.statuses.iter().find_map(|status| {
        let (table, column, label) = (&schema.tables[status.table], schema.column(status), schema.label(status));
        let unclear: Vec<&String> = column.values.iter().filter(|value| cancelled::is_unclear(value)).collect();
        match column.kind {
            _ if !cancelled::is_sale_status(table, column) => None,
            Ok(ColumnType::Int) if column.unsold.is_none() => {
                Some(format!("{label} is a number that nothing explains, so all rows count"))
            }
            _ => (!unclear.is_empty()).then(|| format!("rows count whose {label} is {}", listed(&unclear))),
        }
    });
    let has_types = |it: &&SurveyedColumn| meaning::is_row_type(&it.name) && it.values.len() > 1;
    let types = schema.tables[query.sales].columns.iter().find(has_types);
    of_status.or(types.map(|it| format!("rows of every {} count: {}", it.name, listed(&it.values))))
}
