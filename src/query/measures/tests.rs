//! What is refused, and what a measure is taken for. Values are compared in tests/checks/dashboards/arithmetic.py.

use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::window::Calendar;

use super::*;
use crate::dashboards::definition::add_to;
use crate::sql::normalised_sql::TextLimits;

const SHOP: &str = r#"
[[table]]
name = "sales"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "int", currency = "text", kind = "text", price = "decimal(12,2)", at = "timestamp" }

[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }

[[metric]]
name = "sold"
table = "sales"
group_by = ["currency", "kind"]
select = ["count(*) as n", "sum(price) as price", "avg(price) as mean", "count(distinct buyer) as buyers"]
windows = ["day"]

[[metric]]
name = "mixed"
table = "sales"
select = ["sum(price) as price"]
windows = ["month"]

[[view]]
name = "lines"
owner = "seller"
sql = "select seller, at, buyer, price * 2 as doubled from sales"
"#;
const RATES: &str = "[money]\ncurrency = 'EUR'\nrates = 'rates'\n";

fn catalog(more: &str) -> Result<Catalog, DefinitionMistake> {
    let all: DefinitionSet = toml::from_str(&format!("{SHOP}\n{more}")).expect("definitions");
    let mut catalog = Catalog::new(&all.tables, &all.metrics, Calendar::utc()).expect("tables and metrics");
    catalog.present_with(all.presentation());
    all.views.into_iter().for_each(|view| catalog.add_view(view).expect("a view"));
    add_to(&mut catalog).map(|()| catalog)
}

fn measure(more: &str, name: &str) -> Arc<Measure> {
    Measures::new(&catalog(more).expect(more)).expect(more).get(name).expect(name).clone()
}

#[test]
fn format_and_currency_follow_from_the_formula() {
    use MeasureFormat::{Money, Number, Percent};
    let (apart, euro) = (MeasureCurrency::Apart("currency".into()), MeasureCurrency::One("EUR".into()));
    for (money, keys, format, currency) in [
        ("", "value = 'sold.price / sold.n'", Money, apart.clone()),
        ("", "value = 'sold.price / (2 * sold.price)'", Percent, apart),
        (RATES, "value = '-sold.price / 100'", Money, euro),
        (RATES, "value = 'sold.n / sold.buyers'", Number, MeasureCurrency::Unknown),
        (RATES, "from = 'lines', value = 'sum(doubled)', currency = 'USD'", Money, MeasureCurrency::One("USD".into())),
        (RATES, "from = 'lines', value = 'sum(doubled)', format = 'number'", Number, MeasureCurrency::Unknown),
    ] {
        let found = measure(&format!("{money}[measure]\nm = {{ {keys} }}"), "m");
        assert_eq!((found.format, &found.currency), (format, &currency), "{keys}");
    }
}

#[test]
fn what_a_metrics_rows_cannot_tell_is_computed_from_the_tables() {
    let reads = |name| measure("", name).sources()[0].read_as().to_owned();
    assert_eq!(
        ["sold.price", "sold.mean", "sold.buyers", "mixed.price"].map(reads),
        ["sold_day", "sales", "sales", "sales"]
    );
}

#[test]
fn an_aggregate_that_would_depend_on_a_metrics_windows_is_computed_from_the_rows_that_it_counts() {
    for (value, table) in [
        ("sum(price) filter (where kind = 'a')", "sold_day"),
        ("count(distinct kind)", "sold_day"),
        ("sum(price) filter (where price > 9)", "sales"),
        ("max(price)", "sales"),
        ("count(*)", "sales"),
    ] {
        let found = measure(&format!("[measure]\nm = {{ from = 'sold', value = \"{value}\" }}"), "m");
        assert_eq!(found.sources()[0].read_as(), table, "{value}");
    }
}

#[test]
fn a_definition_that_would_give_a_wrong_number_is_refused_at_its_key() {
    let tile = |keys: &str| format!("[[dashboard]]\nname = 'd'\ntiles = [{{ series = 'sold.n' }}, {{ {keys} }}]");
    let value = |keys: &str| format!("[measure]\nm = {{ {keys} }}");
    for (more, path, part) in [
        (value("from = 'sold', value = 'sum(buyers)'"), "measure.m.value", "cannot be combined"),
        (value("from = 'sold', value = 'max(n)'"), "measure.m.value", "each stand for many"),
        (value("value = 'sold.price - sold.n'"), "measure.m.value", "only one side"),
        (value("from = 'lines', value = 'sum(doubled)'"), "measure.m.value", "would add currencies"),
        (
            value("from = 'lines', value = 'sold.price / count(*)'"),
            "measure.m.value",
            "all its sources need 'currency'",
        ),
        (value("from = 'sold', value = 'sum(n)', format = 'money'"), "measure.m.value", "[money] amounts"),
        (value("from = 'sales', value = 'avg(price / price)'"), "measure.m.value", "no exchange rate converts"),
        (value("value = 'm + 1'"), "measure.m.value", "defined by itself"),
        (value("value = 'sold.prize'"), "measure.m.value", "did you mean 'sold.price'"),
        (value("from = 'line', value = 'count(*)'"), "measure.m.from", "did you mean 'lines'"),
        (value("from = 'rates', value = 'count(*)'"), "measure.m.from", "has no time"),
        ("[money]\nrates = 'rates'".into(), "money.rates", "need `currency`"),
        ("[money]\ncurrency = 'EUR'\nrates = 'sales'".into(), "money.rates", "no owner"),
        ("[dimension]\nkind = { names = 'rates.rate' }".into(), "dimension.kind.names", "single column"),
        (tile("breakdown = 'sold.buyers', by = 'buyer'"), "dashboard.0.tiles.1", "cannot be split by 'buyer'"),
        (tile("series = 'sold.n', cohorts = 'sold.buyers'"), "dashboard.0.tiles.1", "a tile has one of"),
        (tile("series = 'sold.n', limit = 3"), "dashboard.0.tiles.1", "`limit`"),
        (tile("cohorts = 'sold.n'"), "dashboard.0.tiles.1", "count(distinct"),
        (tile("funnel = ['sold.n', 'sold.price']"), "dashboard.0.tiles.1", "several currencies"),
        (tile("rows = 'lines', columns = ['byer']"), "dashboard.0.tiles.1", "did you mean 'buyer'"),
    ] {
        let mistake = catalog(&more).expect_err(&more);
        assert!(mistake.path.join(".") == path && mistake.reason.contains(part), "{more}: {mistake:?}");
    }
}

fn expanded(sql: &str, caller: &Caller) -> Result<Option<String>, String> {
    let catalog = catalog("[measure]\nitems = { value = 'sold.n' }\nheads = { value = 'sold.buyers' }").expect("valid");
    let (measures, limits) = (Measures::new(&catalog).expect("valid"), TextLimits { tokens: 2_000, nesting: 40 });
    let expansion = expansion::expand(sql, limits, &measures, &catalog, caller).map_err(|error| error.message)?;
    Ok(expansion.map(|it| it.sql.split_whitespace().collect::<Vec<_>>().join(" ")))
}

#[test]
fn only_the_select_over_a_table_of_measures_is_rewritten() {
    let sql = "select sum(items) from (select 'é', measure(`items`) from `measures_day` m group by kind) t";
    let plain = r#"select sum(items) from (select 'é', (coalesce(sum(("n")), 0)) as "items" from "sold_day" m group by kind) t"#;
    assert_eq!(expanded(sql, &Caller::local()), Ok(Some(plain.into())));
    for sql in
        ["with measures_day as (select 1 as items) select sum(items) from measures_day", "select 'from measures_day'"]
    {
        assert_eq!(expanded(sql, &Caller::local()), Ok(None), "{sql}");
    }
}

#[test]
fn a_query_that_a_measure_cannot_answer_is_refused() {
    for (sql, part) in [
        ("select measure(items) from measures_hour", "no windows that fit into one hour"),
        ("select measure(items) from measures_day where items > 1", "into having"),
        ("select measure(items), max(items) from measures_day", "needs a subquery"),
        ("select sum(items) filter (where kind = 'a') from measures_day", "no `filter`"),
        (
            "select kind, measure(items), measure(mixed.price) from measures_month group by 1",
            "mixed.price has no group 'kind'",
        ),
    ] {
        assert!(expanded(sql, &Caller::local()).is_err_and(|error| error.contains(part)), "{sql}");
    }
    let without_rows = expanded("select measure(heads) from measures_day", &Caller::for_tests(1, Some(&[7])));
    assert!(without_rows.is_err_and(|error| error.contains("needs the scope rows")));
}

#[test]
fn i1_an_unknown_measure_is_a_doubt_only_where_its_null_may_be_hidden() {
    use null_visibility::NullVisibility::{Hidden, Shown, ShownBelow};
    let catalog = catalog(&format!("{RATES}[measure]\nm = {{ value = 'sold.price' }}")).expect("valid");
    let (measures, limits) = (Measures::new(&catalog).expect("valid"), TextLimits { tokens: 2_000, nesting: 40 });
    for (sql, expected) in [
        ("GROUPS order by kind limit 9", Shown),
        ("GROUPS order by 1 limit 9", Shown),
        ("GROUPS order by total", Shown),
        ("GROUPS having sum(sold.n) > 0", Shown),
        ("GROUPS union all GROUPS", Shown),
        ("select round(cast(sum(m) as double) / 2, 2) from measures_day", Shown),
        ("select * from measures_day limit 9", Shown),
        ("select t.kind, t.total from (GROUPS) as t limit 9", Shown),
        ("with t as (GROUPS) select * from t", Shown),
        ("GROUPS order by 2 desc limit 9", ShownBelow(9)),
        ("GROUPS order by sum(m) limit 9", ShownBelow(9)),
        ("GROUPS order by (2) limit 9", ShownBelow(9)),
        ("select * from (GROUPS order by total) t limit 9", ShownBelow(9)),
        ("select * from (GROUPS order by total limit 9) t limit 100", ShownBelow(9)),
        ("select * from (GROUPS) t order by 2 limit 9", ShownBelow(9)),
        ("GROUPS order by total limit 9 offset 1", Hidden),
        ("GROUPS having total > 5", Hidden),
        ("select coalesce(sum(m), 0) from measures_day", Hidden),
        ("select case when sum(m) > 5 then 1 else 0 end from measures_day", Hidden),
        ("select max(m) from measures_day", Hidden),
        ("select kind from measures_day where m > 5", Hidden),
        ("select sum(m) from (select * from measures_day) t", Hidden),
        ("select sum(x) from (select total as x from (GROUPS) a) b", Hidden),
        ("select sum(b) from (GROUPS) as t (a, b)", Hidden),
        ("with t (a, b) as (GROUPS) select sum(b) from t", Hidden),
        ("select * from (GROUPS order by total limit 9) t where kind = 'a'", Hidden),
        ("select sum(m) 'x' from measures_day having x > 5", Hidden),
        ("select kind from measures_day group by 1 order by sum(m)", Hidden),
        ("select 1 where 5 < (select sum(m) from measures_day)", Hidden),
    ] {
        let sql = sql.replace("GROUPS", "select kind, sum(m) as total from measures_day group by 1");
        let found = expansion::expand(&sql, limits, &measures, &catalog, &Caller::local()).expect(&sql).expect(&sql);
        assert_eq!((found.nulls, found.strict_sql.is_some()), (expected, expected != Shown), "{sql}");
    }
    assert_eq!([8, 9].map(|rows| ShownBelow(9).is_hidden_among(rows)), [false, true]);
}
