//! Writes `[money]`, and a first dashboard over the sales with its measures and dimensions. Pure.
//!
//! Invariant: it shows only what the proposed metric has, and never a sum over currencies that the metric keeps apart. Each measure and
//! dimension is a TOML table of its own, so that more can be appended in any style.

use arrow::datatypes::{Field, Schema};
use holdfast_model::column_name::words;
use holdfast_model::money::Money;
use holdfast_model::schema::ColumnType;

use super::meaning;
use super::names::sql_name;
use super::proposal::{ProposedColumn, TableProposal};
use super::text::{comment, list, setting, string};

/// In English and Chinese.
pub type Wording = (&'static str, &'static str);

/// What a row of the sales is: the names and labels of its count and of its average amount.
struct RowKind {
    count: (&'static str, Wording),
    average: (&'static str, Wording),
}

const ORDERS: RowKind = RowKind {
    count: ("orders", ("Orders", "订单数")),
    average: ("average_order", ("Average order value", "平均订单金额")),
};
const ITEMS: RowKind = RowKind {
    count: ("items", ("Items sold", "销售件数")),
    average: ("average_item", ("Average item price", "平均单价")),
};
const LINES: RowKind = RowKind {
    count: ("order_lines", ("Order lines", "订单行数")),
    average: ("average_line", ("Average line value", "平均每行金额")),
};
const SALES: RowKind = RowKind {
    count: ("sales", ("Sales", "销售笔数")),
    average: ("average_sale", ("Average sale", "平均每笔金额")),
};

/// Empty if no table has a metric.
pub fn sections(tables: &[TableProposal], warning: Option<Wording>) -> String {
    let Some(sales) = tables.iter().find(|table| table.has_metric()) else { return String::new() };
    let (kind, has_revenue) = (row_kind(sales), !summed_amounts(sales).is_empty());
    let (main, figures) = match has_revenue {
        true => ("revenue", vec!["revenue", kind.count.0, kind.average.0]),
        false => (kind.count.0, vec![kind.count.0]),
    };
    let mut text = [money(sales, tables), measures(sales, kind)].concat();
    let mut tiles = vec![format!("figures = {}", list(&figures)), format!("series = \"{main}\"")];
    let is_group = |name: &&String| !sales.currencies.value.contains(name);
    let (types, statuses): (Vec<_>, Vec<_>) =
        sales.group_by.iter().filter(is_group).partition(|name| meaning::is_row_type(name));
    for (names, wording) in [(&statuses, ("Status", "状态")), (&types, ("Type", "类型"))] {
        let Some(name) = names.first() else { continue };
        text.push_str(&format!("\n[dimension.{name}]\n{}", label(wording)));
        tiles.push(format!("breakdown = \"{main}\", by = {}", string(name)));
    }
    if let Some(merchant) = sales.merchant.value.as_ref().filter(is_group) {
        let wording = merchant_wording(merchant).map(label);
        let names = merchant_names(sales, merchant, tables).map(|names| format!("names = {}\n", string(&names)));
        let keys: String = wording.into_iter().chain(names).collect();
        text.extend((!keys.is_empty()).then(|| format!("\n[dimension.{merchant}]\n{keys}")));
        tiles.push(format!("ranking = \"{main}\", by = {}, limit = 10", string(merchant)));
    }
    text + &overview(&tiles, statuses.get(1..).unwrap_or_default(), warning)
}

/// `why`: further columns that may explain a change.
pub fn overview(tiles: &[String], why: &[&String], warning: Option<Wording>) -> String {
    let mut text = "\n[[dashboard]]\n".to_owned();
    text.push_str(&setting("name", string("overview"), "Shown at /dashboard."));
    text.push_str("title = { en = \"Sales overview\", zh = \"销售概览\" }\n");
    text.extend((!why.is_empty()).then(|| format!("why = {}\n", list(why))));
    let warning = warning.map(|(en, zh)| format!("section = {{ en = \"{en}\", zh = \"{zh}\" }}"));
    let tiles: String = warning.iter().chain(tiles).map(|tile| format!("  {{ {tile} }},\n")).collect();
    format!("{text}tiles = [\n{tiles}]\n")
}

pub fn label((en, zh): Wording) -> String {
    format!("label = {{ en = \"{en}\", zh = \"{zh}\" }}\n")
}

fn is_decimal(column: &ProposedColumn) -> bool {
    matches!(column.kind, ColumnType::Decimal { .. })
}

/// The argument and the name of one of the metric's aggregates, as SQL.
fn aggregate(table: &TableProposal, place: usize) -> Option<(&str, &str)> {
    let (call, name) = table.select.value.get(place).filter(|_| table.has_metric())?.rsplit_once(" as ")?;
    Some((call.split_once('(')?.1.strip_suffix(')')?, name))
}

/// The numbers that the metric's sum is computed from.
fn summed_numbers(table: &TableProposal) -> Vec<&ProposedColumn> {
    let (argument, _) = aggregate(table, 1).unwrap_or_default();
    let named: Vec<&str> = argument.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    let is_summed = |column: &&ProposedColumn| {
        (is_decimal(column) || matches!(column.kind, ColumnType::Int | ColumnType::Double))
            && named.iter().any(|name| name.eq_ignore_ascii_case(&column.name))
    };
    table.columns.iter().filter(is_summed).collect()
}

/// A quantity, or the fraction that is taken off.
fn is_multiplier(table: &TableProposal, column: &ProposedColumn) -> bool {
    meaning::quantity(&column.name).is_some() || table.discount.as_ref() == Some(&column.from)
}

/// Beside a currency, they could be taken for exchange rates.
fn fractional_quantities(sales: &TableProposal) -> Vec<&str> {
    let has_currency = currency(sales).or(found_currency(sales, &Money::default())).is_some();
    let is_meant = |it: &&ProposedColumn| it.kind != ColumnType::Int && is_multiplier(sales, it);
    summed_numbers(sales).into_iter().filter(|it| has_currency && is_meant(it)).map(|it| it.name.as_str()).collect()
}

/// The columns of the metric's sum that are money: all numbers but a quantity.
fn summed_amounts(table: &TableProposal) -> Vec<&ProposedColumn> {
    let (argument, _) = aggregate(table, 1).unwrap_or_default();
    let numbers: Vec<_> = summed_numbers(table).into_iter().filter(|it| !is_multiplier(table, it)).collect();
    // Of a product only one factor is money. The others count something, such as nights.
    let is_named_as_money = |it: &&ProposedColumn| is_cents(it) || meaning::price(&it.name).is_some();
    let is_product = argument.contains('*') && !argument.contains(['+', '-']) && numbers.iter().any(is_named_as_money);
    let is_factor = |it: &&ProposedColumn| is_product && it.kind == ColumnType::Int && !is_named_as_money(it);
    numbers.into_iter().filter(|it| !is_factor(it)).collect()
}

fn is_cents(column: &ProposedColumn) -> bool {
    words(&column.name).iter().any(|word| word == "cents")
}

/// The amounts of the sales, if they are all cents, and a row's currency is not just a number.
fn minor_units(sales: &TableProposal) -> Vec<&str> {
    let amounts = summed_amounts(sales);
    let is_number = |name: &String| sales.columns.iter().any(|it| it.name == *name && it.kind != ColumnType::Text);
    let are_known = amounts.iter().copied().all(is_cents) && !currency(sales).is_some_and(is_number);
    amounts.into_iter().filter(|_| are_known && !ignores_currency(sales)).map(|it| it.name.as_str()).collect()
}

/// With --currency "" the metric is not grouped by the column, and no amount is to be checked against it.
fn ignores_currency(sales: &TableProposal) -> bool {
    aggregate(sales, 1).is_some() && currency(sales).is_none() && found_currency(sales, &Money::default()).is_some()
}

/// If there are two, the later one is the amount's own.
fn currency(table: &TableProposal) -> Option<&String> {
    table.currencies.value.last()
}

/// The column in which queries will look for the currency.
fn found_currency<'a>(table: &'a TableProposal, money: &Money) -> Option<&'a String> {
    let fields: Vec<_> = table.columns.iter().map(|it| Field::new(&it.name, it.kind.arrow(), true)).collect();
    money.currency_field(&Schema::new(fields)).map(|place| &table.columns[place].name)
}

fn money(sales: &TableProposal, tables: &[TableProposal]) -> String {
    let money = Money { column: currency(sales).cloned(), ..Money::default() };
    let mut text = "\n[money]\n".to_owned();
    text.extend(money.column.iter().map(|column| {
        let why = match meaning::currency(column).is_none() && sales.merchant.value.as_ref() == Some(column) {
            true => "Each has its own currency, so they are shown apart.",
            false => "Has a row's currency. Currencies are shown apart.",
        };
        setting("column", string(column), why)
    }));
    for table in tables.iter().filter(|table| aggregate(table, 1).is_some()) {
        let other = currency(table).filter(|own| Some(*own) != found_currency(table, &money));
        text.extend(
            other.map(|own| comment(&format!("Not seen as a currency: {}.{own}. Group by it yourself.", table.name))),
        );
    }
    text.push_str(&match amounts(sales, tables) {
        Some(amounts) => setting("amounts", list(&amounts), "The columns that are money. Add those of later tables."),
        None => comment("Every decimal column counts as money. To name them instead: amounts = [\"price\"]"),
    });
    let cents = minor_units(sales);
    let why = "By their names. 5000 is 50 EUR, or 5000 JPY.";
    text.extend((!cents.is_empty()).then(|| setting("minor_units", list(&cents), why)));
    let factors = fractional_quantities(sales);
    text.extend(
        (!factors.is_empty()).then(|| setting("factors", list(&factors), "Quantities, and no exchange rates.")),
    );
    text.push_str(&comment(match money.column {
        Some(_) => "To convert them by a table of (currency, rate, day): currency = \"EUR\" and rates = \"rates\"",
        None => "To name the currency of amounts: currency = \"EUR\"",
    }));
    text
}

/// `None`: the decimals. That default is safer than a list, since it covers tables that are added later.
fn amounts<'a>(sales: &'a TableProposal, tables: &'a [TableProposal]) -> Option<Vec<&'a str>> {
    if ignores_currency(sales) {
        return Some(Vec::new());
    }
    let sums = tables.iter().map(summed_amounts).filter(|summed| !summed.iter().copied().any(is_decimal));
    let mut amounts: Vec<&ProposedColumn> = sums.flatten().collect();
    if amounts.is_empty() {
        return None;
    }
    let columns = tables.iter().flat_map(|table| &table.columns);
    amounts.extend(columns.filter(|it| is_decimal(it) && meaning::quantity(&it.name).is_none()));
    let mut names: Vec<&str> = amounts.iter().map(|it| it.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    Some(names)
}

fn measures(sales: &TableProposal, kind: &RowKind) -> String {
    let value = |place| aggregate(sales, place).map(|(_, name)| format!("{}.{name}", sql_name(&sales.name)));
    let measure = |(name, wording): (&str, Wording), value: &str| {
        format!("\n[measure.{name}]\nvalue = {}\n{}", string(value), label(wording))
    };
    let (count, amounts) = (measure(kind.count, &value(0).unwrap_or_default()), summed_amounts(sales));
    let Some(sum) = value(1).filter(|_| !amounts.is_empty()) else {
        return format!("\n{}{count}", comment(&format!("No revenue is shown: {}.", sales.select.reason)));
    };
    let all_are = |kind: ColumnType| amounts.iter().all(|it| it.kind == kind);
    let (sum, remark) = match () {
        () if !minor_units(sales).is_empty() => (sum, None),
        () if amounts.iter().copied().all(is_cents) => {
            (format!("{sum} / 100"), Some("In cents, by the column's name. Not all currencies have a hundred."))
        }
        () if all_are(ColumnType::Int) => {
            (sum, Some("Whole numbers are shown as they are. If they are cents, name them in [money] minor_units."))
        }
        () if all_are(ColumnType::Double) => {
            (sum, Some("The amounts are doubles. Their sum is rounded to six digits after the point."))
        }
        () => (sum, None),
    };
    // Without any currency, nothing else tells a sum of money from one of weights.
    let has_currency = currency(sales).or(found_currency(sales, &Money::default())).is_some();
    let money = |text: String| if has_currency { text } else { text + "format = \"money\"\n" };
    let revenue = money(measure(("revenue", ("Revenue", "销售额")), &sum)) + &remark.map(comment).unwrap_or_default();
    [revenue, count, money(measure(kind.average, &format!("revenue / {}", kind.count.0)))].concat()
}

fn row_kind(sales: &TableProposal) -> &'static RowKind {
    let columns = || sales.columns.iter().chain(&sales.unused);
    let has = |rank: fn(&str) -> Option<usize>| columns().any(|column| rank(&column.name).is_some());
    let is_lines = meaning::is_lines_table(&sales.name);
    // A file of orders without a key may have a row for each item.
    if !is_lines && meaning::is_orders_table(&sales.name) && !sales.key.value.is_empty() {
        return &ORDERS;
    }
    match (is_lines || has(meaning::price), has(meaning::quantity)) {
        (true, false) if is_lines => &ITEMS,
        (true, true) => &LINES,
        _ => &SALES,
    }
}

pub fn merchant_wording(column: &str) -> Option<Wording> {
    let has = |parts| meaning::part(parts, column).is_some();
    meaning::merchant(column)?;
    let known = [("seller vendor", ("Seller", "卖家")), ("shop store", ("Store", "店铺"))];
    Some(known.into_iter().find(|(parts, _)| has(parts)).map_or(("Merchant", "商家"), |(_, wording)| wording))
}

/// `sellers.name` for `seller_id`, if the key of `sellers` is that id.
fn merchant_names(sales: &TableProposal, merchant: &str, tables: &[TableProposal]) -> Option<String> {
    let kind = |table: &TableProposal, name: &str| table.columns.iter().find(|it| it.name == name).map(|it| it.kind);
    tables.iter().find_map(|table| {
        let [key] = &table.key.value[..] else { return None };
        let texts = table.columns.iter().filter(|it| it.kind == ColumnType::Text).map(|it| it.name.as_str());
        let name = meaning::merchant_name(merchant, &table.name, key, texts)?;
        (kind(table, key) == kind(sales, merchant)).then(|| format!("{}.{name}", table.name))
    })
}
