use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_config::{ConfigFile, Layers, Loaded};

use super::cells::{CellChoice, CellComparison, CellName, Cells};
use super::definitions::ReportDefinitions;
use super::shape::ReportShape;
use super::*;
use crate::init::declared::declared;
use crate::init::proposal::ColumnChoices;

const TABLES: [(&str, &str); 2] = [
    (
        "orders",
        "id:int seller_id:int status:varchar(9) total:decimal(9,2) cents:int paid_at:datetime photo:blob code:char(5) \
         refunded:decimal(9,2)",
    ),
    ("items", "id:int order_id:int status:varchar(9) cents:bigint"),
];

fn read_table(name: &str) -> ReadTable {
    let column = |text: &str| {
        let (name, sql_type) = text.split_once(':').unwrap();
        (
            DeclaredColumn {
                name: name.into(),
                sql_type: sql_type.into(),
                charset: Some("utf8mb4".into()),
                rules: None,
            },
            name == "refunded",
        )
    };
    let columns: Vec<_> = TABLES.iter().find(|table| table.0 == name).unwrap().1.split(' ').map(column).collect();
    let survey = declared(name, &columns, vec!["id".into()]);
    ReadTable { name: TableName::new("shop", name), survey, collations: Vec::new(), cascades_from: Vec::new() }
}

fn defined(sql: &str) -> String {
    defined_for(SourceKind::Postgres, sql)
}

/// The definitions and the remarks, or the error.
fn defined_for(server: SourceKind, sql: &str) -> String {
    let define = || {
        let report = Report::parse(sql, server)?;
        let tables: Vec<_> = report.tables().iter().map(|named| read_table(&named.table)).collect();
        let shape = ReportShape::new(&report, &tables, &ColumnChoices::default())?;
        let check = |definitions: &ReportDefinitions<'_>| {
            let file = ConfigFile { file: "a.toml".into(), text: definitions.sections(false) };
            Loaded::new(Layers::new(Some(file), [])).map(drop).map_err(|error| error.to_string())
        };
        Ok::<_, String>(ReportDefinitions::new(&shape, check)?.sections(false) + &shape.remarks.join("\n"))
    };
    define().unwrap_or_else(|error| format!("error: {error}"))
}

/// A part that begins with `!` must be absent.
#[track_caller]
fn assert_has(sql: &str, parts: &[&str]) {
    let text = defined(sql);
    for part in parts {
        assert_eq!(text.contains(part.trim_start_matches('!')), !part.starts_with('!'), "{part}: {text}");
    }
}

#[test]
fn a_report_over_one_table_becomes_a_metric_and_its_arithmetic_a_measure() {
    assert_has(
        "select seller_id, paid_at::date, round(sum(total) / count(*), 2) as basket, sum(total) filter (where cents > 0) gmv \
         from orders where status = 'paid' group by 1, 2",
        &[
            "!maintained",
            "where = \"status = 'paid'\"",
            "[\"gmv\", \"basket\"]",
            "sales.total_value_2 / sales.count_value",
            "!photo",
        ],
    );
}

#[test]
fn only_the_columns_that_a_report_reads_are_captured() {
    let text = defined(
        "select seller_id, paid_at, i.cents from orders o join items i on i.order_id = o.id where o.status = 'x'",
    );
    assert_eq!((text.matches("status = \"text\"").count(), text.matches("cents = \"int\"").count()), (1, 1), "{text}");
}

#[test]
fn postgres_drops_the_remainder_only_of_whole_numbers() {
    let of = |amount: &str| {
        format!("select seller_id, date(paid_at), {amount} from orders o join items i on i.id = o.id group by 1, 2")
    };
    assert_has(&of("sum(o.cents) / 100"), &["trunc(", "the view keeps the query's groups"]);
    assert_has(&of("sum(o.cents / 100)"), &["trunc(", "!the view keeps"]);
    for exact in
        ["sum(i.cents) / 100", "sum(o.cents) / 100.0", "sum(o.cents)::numeric / 100.0", "sum(o.cents::numeric / 100)"]
    {
        assert_has(&of(exact), &["[measure.revenue]", "!trunc("]);
    }
}

#[test]
fn a_with_query_may_have_the_name_of_its_table() {
    let report = Report::parse(
        "with orders as (select * from orders), b as (select 1) select 1 from orders, b, x.items",
        SourceKind::Postgres,
    );
    let tables: Vec<_> = report.unwrap().tables().into_iter().map(|it| (it.database, it.table)).collect();
    assert_eq!(tables, [(None, "orders".to_owned()), (Some("x".to_owned()), "items".to_owned())]);
}

#[test]
fn a_report_that_gives_no_dashboard_is_refused_with_the_way_out() {
    for (sql, way_out) in [
        ("delete from orders", "one select"),
        ("select 1; drop table orders", "one select"),
        ("select * from orders", "name the columns"),
        ("select seller_id, sum(total) from orders group by 1", "a day or a time"),
        ("select seller_id, date(paid_at), count(*) from orders group by 1, 2", "an amount"),
        ("select seller_id, date_trunc('month', paid_at), sum(total) from orders group by 1, 2", "group it by day"),
        (
            "select seller_id, date(paid_at), sum(sum(total)) over (order by 2) from orders group by 1, 2",
            "added up over days",
        ),
        ("select seller_id, date(paid_at), sum(total) - 5 from orders group by 1, 2", "added up over days"),
        ("select seller_id, paid_at, total from orders where code like 'ab'", "padding of code"),
        ("select seller_id, paid_at, total from orders where coalesce(code, 'x') like '%b'", "Cast it to text"),
        ("select seller_id, paid_at, total from (select *, code as c from orders) o where c like '%b'", "padding of c"),
        ("select seller_id, paid_at, total from orders where code ~ 'ab$'", "padding of code"),
        ("select seller_id, paid_at, total from orders where concat(code, id) = 'ab1'", "padding of code"),
        ("select seller_id, paid_at, total from orders where status -> 'a' > '20'", "Take its text with ->>"),
        ("select seller_id, paid_at, total from orders where (status -> 'a')::text = '1'", "Take its text with ->>"),
        ("select seller_id, paid_at, total from orders limit 10", "leave its limit out"),
        ("select seller_id, paid_at, total from orders where paid_at > now()", "the present time"),
        ("select seller_id, paid_at, total from orders where photo is null", "orders.photo cannot be captured"),
    ] {
        assert_has(sql, &["error: ", way_out]);
    }
}

#[test]
fn a_difference_of_sums_is_computed_for_each_day_if_one_of_them_may_be_null() {
    let of = |amount: &str, join: &str| {
        format!("select seller_id, date(paid_at), {amount} from orders o {join} items i on i.id = o.id group by 1, 2")
    };
    for (amount, join, part) in [
        ("sum(total) - sum(refunded)", "join", "sum(refunded)"),
        ("round(sum(total) - 2 * sum(total - refunded), 2)", "join", "sum(total - refunded)"),
        ("sum(total) + sum(i.cents)", "left join", "sum(i.cents)"),
        ("sum(total) + sum(o.cents)", "right join", "sum(total), 0) and coalesce(sum(o.cents)"),
        ("sum(total) - sum(total) filter (where o.id > 5)", "join", "sum(total) FILTER"),
        ("sum(total) - sum(case when o.id > 5 then total end)", "join", "sum(CASE"),
        ("sum(total) - nullif(sum(o.cents), 0)", "join", "nullif("),
    ] {
        assert_has(&of(amount, join), &["the view keeps the query's groups", &format!("write coalesce({part}")]);
    }
    for amount in [
        "sum(total) - sum(o.cents)",
        "sum(total - refunded)",
        "sum(total) - coalesce(sum(refunded), 0)",
        "sum(total) - sum(coalesce(refunded, i.cents, 0))",
        "sum(total) - sum(case when o.id > 5 then total else 0 end)",
        "sum(total), sum(refunded) / nullif(count(*), 0)",
    ] {
        assert_has(&of(amount, "left join"), &["[measure.revenue]", "!the view keeps", "!write coalesce"]);
    }
}

#[test]
fn a_constant_loses_its_trailing_spaces_only_beside_a_padded_text() {
    let of = |condition: &str| format!("select seller_id, paid_at, total from orders where {condition}");
    for condition in [
        "code = 'ab '",
        "code is distinct from 'ab '::bpchar",
        "code = any (array['ab ', 'c'])",
        "coalesce(code, 'x') in ('ab  ', 'c')",
        "nullif(code, 'ab ') is null",
        "case code when 'ab ' then true end",
    ] {
        assert_has(&of(condition), &["'ab'", "!'ab ", "!error"]);
    }
    for condition in ["status = 'ab '", "code::text = 'ab '", "code = 'ab '::text", "code || 'ab ' = 'x'"] {
        assert_has(&of(condition), &["'ab '", "!error"]);
    }
}

#[test]
fn a_quotient_that_mysql_may_round_in_each_row_is_named() {
    let is_named = |amount: &str| {
        let sql = format!("select seller_id, date(paid_at), {amount} from orders group by 1, 2");
        let text = defined_for(SourceKind::Mysql, &sql);
        assert!(text.contains("[measure.revenue]"), "{text}");
        text.contains("may round it in each row")
    };
    assert_eq!(["sum(cents / 3)", "sum(cents / 100)", "sum(cents) / 3"].map(is_named), [true, false, false]);
}

#[test]
fn the_concat_of_postgresql_skips_nulls() {
    assert_has("select seller_id, paid_at, total from orders where concat(id, total) <> ''", &["concat_ws('', "]);
}

fn cells(values: &[(&str, &str)]) -> Cells {
    let name = |day: &str| CellName { day: format!("2026-11-{day}"), seller: "7".into(), groups: Vec::new() };
    values.iter().map(|(day, value)| (name(day), vec![(*value).to_owned()])).collect()
}

#[test]
fn a_cell_differs_only_if_holdfast_had_the_same_value_before_and_after_the_databases_answer() {
    let mut comparison = CellComparison::default();
    let database = cells(&[("01", "5.004"), ("02", "10"), ("03", "10"), ("04", "10"), ("06", "0")]);
    comparison.add_round(&database, &cells(&[("01", "5"), ("02", "11"), ("03", "11"), ("04", "9"), ("05", "1")]));
    assert_eq!((comparison.agreed, comparison.differences.len()), (2, 0));
    let next = comparison.narrowed(&CellChoice::default()).unwrap();
    assert_eq!((next.from, next.to), ("2026-11-02".parse().ok(), "2026-11-05".parse().ok()));
    let database = cells(&[("02", "11"), ("03", "12"), ("04", "10")]);
    comparison.add_round(&database, &cells(&[("02", "11"), ("03", "13"), ("04", "9"), ("05", "1")]));
    let days = |cells: Vec<&CellName>| cells.iter().map(|cell| cell.day[8..].to_owned()).collect::<Vec<_>>();
    assert_eq!(days(comparison.differences.keys().collect()), ["04", "05"]);
    assert_eq!((comparison.agreed, days(comparison.open().collect())), (3, vec!["03".to_owned()]));
}

#[test]
fn groups_that_a_view_keeps_give_all_values_that_add_up_and_the_others_are_named() {
    assert_has(
        "select seller_id, date(paid_at), avg(total) basket, sum(total) sold, count(*) orders, sum(cents) / 100 fees from orders group by 1, 2",
        &["[\"sold\", \"orders\", \"fees\"]", "the dashboard lacks 'basket'"],
    );
}

#[test]
fn a_star_over_named_columns_and_a_time_that_is_converted_twice_are_understood() {
    assert_has(
        "with d as (select seller_id, paid_at at time zone 'UTC' at time zone 'Europe/Berlin' as paid, total from orders) select * from d",
        &["convert_tz(paid_at, 'UTC', 'Europe/Berlin')", "[measure.revenue]"],
    );
}
