//! What is refused, and what a measure is taken for. Values are compared in tests/checks/dashboards/arithmetic.py.

use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::window::Calendar;

use super::*;

pub(super) const SHOP: &str = r#"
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
pub(super) const RATES: &str = "[money]\ncurrency = 'EUR'\nrates = 'rates'\n";

pub(super) fn catalog(more: &str) -> Result<Catalog, DefinitionMistake> {
    let all: DefinitionSet = toml::from_str(&format!("{SHOP}\n{more}")).expect("definitions");
    let mut catalog = Catalog::new(&all.tables, &all.metrics, Calendar::utc()).expect("tables and metrics");
    catalog.present_with(all.presentation());
    all.views.into_iter().for_each(|view| catalog.add_view(view).expect("a view"));
    add_to(&mut catalog).map(|_| catalog)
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
        (value("from = 'rates', value = 'balance(count(*))'"), "measure.m.value", "has no time"),
        (value("value = 'rolling(balance(sold.n), 7)'"), "measure.m.value", "another level"),
        (value("value = 'rolling(sold.n, 0)'"), "measure.m.value", "1 to 366 days"),
        (value("value = 'open(sold.n, kind)'"), "measure.m.value", "time at which a row is closed"),
        (value("value = 'new(sold.price)'"), "measure.m.value", "say who is new"),
        (value("from = 'sales', value = 'returning(max(price), buyer)'"), "measure.m.value", "sums, counts"),
        (value("from = 'sales', value = 'median(kind)'"), "measure.m.value", "needs numbers"),
        ("[money]\namounts = ['price']\nfactors = ['Price']".into(), "money.factors", "listed as money"),
        ("[money]\nrates = 'rates'".into(), "money.rates", "need `currency`"),
        ("[money]\ncurrency = 'EUR'\nrates = 'sales'".into(), "money.rates", "no owner"),
    ] {
        let mistake = catalog(&more).expect_err(&more);
        assert!(mistake.path.join(".") == path && mistake.reason.contains(part), "{more}: {mistake:?}");
    }
}

#[test]
fn a_measure_that_may_make_whole_units_a_second_time_is_refused() {
    let define = |value: &str| {
        format!("[money]\nminor_units = ['price']\n[measure]\nm = {{ from = 'sales', value = '{value}' }}")
    };
    for value in ["sum(price) / 100", "0.01 * sold.price", "avg(price) / 1000.0", "sum(price) / (100 * count(*))"] {
        let mistake = catalog(&define(value)).expect_err(value);
        assert!(mistake.reason.contains("in whole units already"), "{value}: {mistake:?}");
    }
    for value in ["sum(price) * 0.03", "sum(price) / max(price) / 100", "count(*) / 100"] {
        assert!(catalog(&define(value)).is_ok(), "{value}");
    }
}

#[test]
fn minor_units_that_may_be_of_either_of_two_currencies_are_refused_until_the_measure_says_which() {
    let define = |from: &str, value: &str| {
        let measure = format!("m = {{ from = '{from}', value = \"{value}\", currency = 'USD' }}");
        format!("[money]\nminor_units = ['price']\n[measure]\n{measure}")
    };
    for (from, column) in [("sales", "price"), ("sold", "price"), ("lines", "doubled")] {
        let mistake = catalog(&define(from, &format!("sum({column})"))).expect_err(from);
        assert!(mistake.reason.contains("may be those of USD"), "{from}: {mistake:?}");
        assert!(catalog(&define(from, &format!("sum({column} * minor_unit('USD'))"))).is_ok(), "{from}");
    }
}

#[test]
fn minor_unit_is_refused_for_a_views_column_that_is_in_whole_units_already() {
    let view = "[[view]]\nname = 'v'\nsql = 'select at, currency, buyer * minor_unit(currency) as x from sales'";
    for money in ["", "[money]\nminor_units = ['buyer']"] {
        let define = |value: &str| format!("{view}\n{money}\n[measure]\nm = {{ from = 'v', value = '{value}' }}");
        assert_eq!(measure(&define("sum(x)"), "m").format, MeasureFormat::Money);
        let mistake = catalog(&define("sum(x * minor_unit(currency))")).err().map(|it| it.reason);
        assert!(mistake.is_some_and(|it| it.contains("change its unit twice")), "{money}");
    }
}

#[test]
fn without_rows_a_measure_is_its_arithmetic_over_zeros() {
    use arrow::util::display::array_value_to_string;
    for (value, expected) in [("sold.n", "0"), ("2 * (sold.n + 50)", "100"), ("sold.n / sold.n", ""), ("sold.mean", "")]
    {
        let found = measure(&format!("[measure]\nm = {{ value = '{value}' }}"), "m").formula.without_rows();
        assert_eq!(
            found.map(|it| array_value_to_string(&it, 0).expect(value)).unwrap_or_default(),
            expected,
            "{value}"
        );
    }
}

#[test]
fn a_metrics_measure_reads_its_rows_only_for_a_column_or_clocks_that_the_metric_lacks() {
    let price = measure("", "sold.price");
    let reads = |measure: Measure| measure.sources()[0].read_as().to_owned();
    assert_eq!(price.with_columns(&["kind"]).map(reads).as_deref(), Some("sold_day"));
    assert_eq!(price.with_columns(&["kind", "buyer"]).map(reads).as_deref(), Some("sales"));
    assert!(price.with_columns(&["nonsense"]).is_none() && price.dimension("buyer").is_none());
    assert_eq!(reads(price.by_other_clocks(true)), "sales");
}

#[test]
fn a_measure_that_may_convert_its_amounts_is_doubted_also_where_it_needs_rows() {
    let converted = measure("[measure]\nm = { from = 'sales', value = 'sold.price * max(price)' }", "m");
    let by_buyer = converted.with_columns(&["buyer"]).expect("the rows have a buyer");
    assert!(converted.is_ambiguous() && by_buyer.is_ambiguous());
}
