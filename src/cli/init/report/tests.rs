use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_config::{ConfigFile, Layers, Loaded};
use holdfast_model::window::Calendar;

use super::cells::{CellChoice, CellComparison, CellName, Cells, GroupSpellings};
use super::definitions::ReportDefinitions;
use super::shape::ReportShape;
use super::*;
use crate::init::declared::declared;
use crate::init::proposal::ColumnChoices;
use crate::init::survey::SourceType;

const TABLES: [(&str, &str); 3] = [
    (
        "orders",
        "id:int seller_id:int status:varchar(9) total:decimal(9,2) cents:int paid_at:datetime photo:blob code:char(5) \
         refunded:decimal(9,2) note:varchar(9) email:varchar(9) stage:enum('new','paid') token:varchar(36) cutoff:time span:time(3) weight:float seen_at:timestamp(3) share:double season:year(4) sent_at:datetime net:double(14,2)",
    ),
    ("items", "id:int order_id:int status:varchar(9) cents:bigint"),
    ("rates", "id:int code:varchar(5)"),
];

/// What PostgreSQL's catalog would say, where MySQL has no such type.
fn postgres_type(table: &str, column: &str) -> Option<&'static str> {
    Some(match column {
        "code" if table == "orders" => "bpchar",
        "code" | "status" => "varchar",
        "email" => "citext",
        "token" => "uuid",
        _ => return None,
    })
}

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
            ["refunded", "sent_at"].contains(&name),
        )
    };
    let columns: Vec<_> = TABLES.iter().find(|table| table.0 == name).unwrap().1.split(' ').map(column).collect();
    let mut survey = declared(name, &columns, vec!["id".into()]);
    for column in &mut survey.columns {
        column.source_type = postgres_type(name, &column.name).map_or(column.source_type, SourceType::of_postgres);
    }
    ReadTable { name: TableName::new("shop", name), survey, collations: Vec::new(), cascades_from: Vec::new() }
}

fn defined(sql: &str) -> String {
    defined_for(SourceKind::Postgres, sql)
}

/// The definitions and the remarks, or the error.
fn defined_for(server: SourceKind, sql: &str) -> String {
    defined_in("Europe/Berlin", server, sql)
}

fn defined_in(zone: &str, server: SourceKind, sql: &str) -> String {
    let define = || {
        let report = Report::parse(sql, server)?;
        let tables: Vec<_> = report.tables().iter().map(|named| read_table(&named.table)).collect();
        let shape = ReportShape::new(&report, &tables, &ColumnChoices::default())?;
        let check = |definitions: &ReportDefinitions<'_>| {
            let file = ConfigFile { file: "a.toml".into(), text: definitions.sections(None) };
            Loaded::new(Layers::new(Some(file), [])).map(drop).map_err(|error| error.to_string())
        };
        let differences = shape.remarks.differences_in(&Calendar::new(zone).unwrap());
        let roundings = shape.remarks.roundings.iter().map(|it| format!("unsure: {it} (last digits)\n"));
        let differences: String = differences.iter().map(|it| format!("unsure: {it}\n")).chain(roundings).collect();
        let sections = ReportDefinitions::new(&shape, check)?.sections(None);
        let differences = differences + &format!("zeros: {:?}\n", shape.zero_dates().captured_as);
        Ok::<_, String>(format!("{sections}{differences}{}", shape.remarks.notes.join("\n")))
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
fn a_reports_aggregates_become_a_metric_and_its_arithmetic_a_measure() {
    assert_has(
        "select seller_id, paid_at::date, round(sum(total) / count(*), 2) as basket, sum(total) filter (where cents > 0) gmv \
         from orders where status = 'paid' group by 1, 2",
        &["status = 'paid'", "[\"gmv\", \"basket\"]", "sales.total_value_2 / sales.count_value", "!photo"],
    );
}

#[test]
fn a_cast_to_numeric_gives_the_digits_of_postgresql_or_is_named() {
    let of = |amount: &str| format!("select seller_id, date(paid_at), {amount} from orders group by 1, 2");
    assert_has(&of("sum((weight)::numeric * cents)"), &["within_scale(real_digits((weight)), 9)", "!unsure"]);
    assert_has(&of("sum(weight::numeric(9,2))"), &["real_digits(weight)", "!within_scale", "!unsure"]);
    assert_has(&of("sum(note::numeric)"), &["within_scale(note, 9)", "!is cast to 9"]);
    assert_has(&of("sum((weight * 2)::numeric)"), &["unsure: 'weight' is a float"]);
    assert_has(&of("sum(share::numeric)"), &["unsure: share is cast to 9 digits after the point\n"]);
    assert_has(&of("sum(share::numeric(9,2))"), &["unsure: the database rounds share to 15 digits"]);
}

#[test]
fn a_report_over_one_table_becomes_a_view_too_since_its_time_may_be_null_later() {
    assert_has("select seller_id, date(paid_at), sum(total) from orders group by 1, 2", &["maintained = true"]);
}

#[test]
fn a_time_that_is_selected_in_another_zone_than_the_dashboards_is_named() {
    let is_named = |zone: &str, sql: &str| defined_in(zone, SourceKind::Postgres, sql).contains("are shifted");
    let grouped = "select seller_id, (seen_at at time zone 'Asia/Tokyo')::date, sum(total) from orders group by 1, 2";
    let nested = "with d as (select seller_id, paid_at at time zone 'UTC' at time zone 'Asia/Tokyo' as paid, total from orders) \
                  select seller_id, paid, total from d";
    for sql in [grouped, nested] {
        assert!(is_named("UTC", sql) && !is_named("Asia/Tokyo", sql), "{sql}");
    }
    let moved =
        |by: &str| format!("select seller_id, (seen_at + interval '{by}')::date, sum(total) from orders group by 1, 2");
    for (by, is_shift) in [("8 hours", true), ("330 minutes", true), ("1 month", false)] {
        assert_eq!(is_named("UTC", &moved(by)), is_shift, "{}", defined(&moved(by)));
    }
    assert!(defined(&moved("05:30")).starts_with("error"));
    assert!(!is_named("UTC", &sales_where("seen_at at time zone 'Asia/Tokyo' > '2026-01-01'")));
}

#[test]
fn the_other_numbers_of_a_report_without_sums_are_named() {
    assert_has(
        "with d as (select seller_id, date(paid_at) as day, sum(total) as revenue, count(*) as sold from orders group by 1, 2) \
         select seller_id, day, revenue, sold from d",
        &["the dashboard lacks 'sold', since the query gives rows"],
    );
    assert_has("select seller_id, paid_at, total, id, status from orders", &["!lacks"]);
}

#[test]
fn mysql_compares_rounded_doubles_to_their_digits_which_is_named() {
    let is_named = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition)).contains("unsure:");
    assert!(is_named("round(share, 2) + 0.1 >= total") && is_named("floor(share) + 0.1 + 0.2 = 0.3"));
    assert!(!is_named("share + 0.1 >= total") && !is_named("round(total, 1) + 0.1 >= total"));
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
        ("select seller_id, paid_at, total from orders where status ->> -2 = 'a'", "from an array's end is -1"),
        ("select seller_id, paid_at, total from orders join rates using (code)", "write `on` in place of"),
        ("select seller_id, paid_at, total from orders where stage >= 'paid'", "Name its labels"),
        ("select seller_id, paid_at, total from orders where token in ('A0EEBC99')", "in lower case"),
        ("select seller_id, paid_at, total from orders where cutoff between '09:00' and '17:00:00'", "like '09:30:00'"),
        ("select seller_id, paid_at, total from orders where span >= '7 days'", "only the text"),
        ("select seller_id, paid_at, total from orders where status ? 'a'", "is not null"),
        ("select seller_id, paid_at, total from orders where left(paid_at::text, 4) = '2026'", "Use to_char"),
        ("select distinct on (id) seller_id, paid_at, total from orders", "row_number()"),
        ("select seller_id, paid_at at time zone 'Europe/Berlin' as at, total from orders", "Name both zones"),
        ("select seller_id, date_trunc('hour', paid_at) at time zone 'UTC' as at, total from orders", "both zones"),
        ("select seller_id, seen_at::timestamp at time zone 'UTC' as at, total from orders", "Name both zones"),
        ("select seller_id, coalesce(paid_at, seen_at) at time zone 'UTC' as at, total from orders", "to timestamptz"),
        (
            "select seller_id, paid_at at time zone 'UTC' at time zone '+08:00' as at, total from orders",
            "name the zone",
        ),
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
    for condition in [
        "code = 'ab '",
        "code is distinct from 'ab '::bpchar",
        "code = any (array['ab ', 'c'])",
        "coalesce(code, 'x') in ('ab  ', 'c')",
        "nullif(code, 'ab ') is null",
        "case code when 'ab ' then true end",
    ] {
        assert_has(&sales_where(condition), &["'ab'", "!'ab ", "!error"]);
    }
    for condition in ["status = 'ab '", "code::text = 'ab '", "code = 'ab '::text", "code || 'ab ' = 'x'"] {
        assert_has(&sales_where(condition), &["'ab '", "!error"]);
    }
}

fn sales_where(condition: &str) -> String {
    format!("select seller_id, paid_at, total from orders where {condition}")
}

#[test]
fn a_varchar_loses_its_trailing_spaces_beside_a_padded_text_or_is_named() {
    assert_has(&sales_where("code = status"), &["code = rtrim(status)", "!spaces at the end"]);
    assert_has(&sales_where("note::varchar <> code"), &["rtrim(note", "!spaces at the end", "!error"]);
    assert_has(&sales_where("code = note and code = lower(status)"), &["!rtrim", "!error"]);
    assert_has(&sales_where("coalesce(code, note) = 'x'"), &["spaces at the end of note"]);
    assert_has(&sales_where("status in (code, note)"), &["spaces at the end of status"]);
    let union = |other: &str| {
        format!(
            "select seller_id, paid_at, total from (select seller_id, paid_at, total, code from orders \
             union all select seller_id, paid_at, total, {other} from orders) o where code = 'x'"
        )
    };
    assert_has(&union("status"), &["spaces at the end of status"]);
    assert_has(&union("'ab'"), &["!spaces at the end", "!error"]);
}

#[test]
fn a_comparison_that_postgresql_does_not_make_by_bytes_is_named() {
    assert_has(&sales_where("email = 'a'"), &["'email' is a citext"]);
    assert_has(&sales_where("span = '10:00'"), &["as the text that the database prints"]);
    assert_has(&sales_where("weight * 2 > 2"), &["unsure: 'weight' is a float with 6 digits"]);
    assert_has(&sales_where("weight::numeric = total"), &["real_digits(weight)", "!unsure"]);
    assert_has(&sales_where("net > total"), &["unsure: 'net' is a double with fixed digits"]);
    for short in ["total::real", "total::float4", "total::float(10)", "0.1::real"] {
        assert_has(&sales_where(&format!("{short} > 0")), &["unsure: holdfast computes these by its own rules"]);
    }
    assert_has(&sales_where("total::float > 0"), &["[[metric]]", "!unsure"]);
    assert_has(
        "select seller_id, paid_at::date, sum(weight) from orders group by 1, 2",
        &["unsure: 'weight' is a float with 6 digits", "!(last digits)"],
    );
    assert_has(&sales_where("extract(epoch from paid_at) > 2"), &["gives whole seconds"]);
    assert_has(&sales_where("note < 'm'"), &["orders note by its bytes"]);
    let same = "stage = any('{new, paid}') and cutoff between '09:00:00' and '17:00:00' and note = 'm' and paid_at > '2026-01-01' \
                and token in ('a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11') and token > 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'";
    assert_has(&sales_where(same), &["[measure.revenue]", "!its bytes", "!database prints", "!citext"]);
}

#[test]
fn a_rounded_quotient_is_named_where_it_may_decide_a_step() {
    let is_named = |amount: &str| {
        let rows = "select *, total / 3 as third from orders";
        let text = defined(&format!("select seller_id, date(paid_at), {amount} from ({rows}) o group by 1, 2"));
        assert!(text.contains("[measure.revenue]"), "{text}");
        text.contains("before it goes on")
    };
    for amount in [
        "sum(floor(total / 3 * 3))",
        "sum(ceil(third * cents))",
        "sum((total / 3 + refunded / 3)::int)",
        "sum(case when total / 3 * 3 = total then total end)",
        "sum(round(total / 1.2 * 0.3, 2))",
        "floor(sum(total / 3))",
    ] {
        assert!(is_named(amount), "{amount}");
    }
    for amount in [
        "sum(total / 3 * 3)",
        "sum(floor(total * 3 / 3))",
        "sum(floor(cents / 3 * 3))",
        "sum(floor(total / 100 * 3))",
        "sum(floor(round(third, 4) * 3))",
        "sum(round(total - total / 1.19, 2))",
        "sum(round(100 * third, 2))",
        "round(sum(total / 1.19), 2)",
    ] {
        assert!(!is_named(amount), "{amount}");
    }
}

#[test]
fn a_time_with_a_zone_is_shown_in_another_and_one_without_is_converted_only_if_both_are_named() {
    let of = |time: &str| format!("select seller_id, {time} as sold_at, total from orders");
    assert_has(&of("seen_at at time zone 'Asia/Tokyo'"), &["seen_at AT TIME ZONE", "!error"]);
    assert_has(
        &of("(coalesce(paid_at, paid_at + interval '1 day') at time zone 'UTC') at time zone 'Asia/Tokyo'"),
        &["convert_tz(coalesce(", "!error"],
    );
}

#[test]
fn what_mysql_takes_for_a_number_or_for_bytes_is_refused_with_the_way_out() {
    for (condition, way_out) in [
        ("stage", "Name its labels"),
        ("stage = 2", "Name its labels"),
        ("stage = true", "Name its labels"),
        ("stage in (2, 3)", "Name its labels"),
        ("id > 0 and not stage", "Name its labels"),
        ("if(stage, 1, 0)", "Name its labels"),
        ("cast(stage as unsigned) > 1", "Name its labels"),
        ("stage & 1", "Name its labels"),
        ("cutoff >= \"9:00\"", "like '09:30:00'"),
        ("binary note = 'web'", "cast(COLUMN as binary)"),
        ("note = binary 'web'", "cast(COLUMN as binary)"),
        ("date(paid_at) + 1 > 5", "datediff"),
    ] {
        let text = defined_for(SourceKind::Mysql, &sales_where(condition));
        assert!(text.starts_with("error: ") && text.contains(way_out), "{condition}: {text}");
    }
    let same = "stage >= 'paid' and if(id, stage, 'x') in ('new') and paid_at + interval 1 day > '2026-01-01'";
    let text = defined_for(SourceKind::Mysql, &sales_where(same));
    assert!(text.contains("[measure.revenue]"), "{text}");
}

#[test]
fn zero_dates_are_unreadable_if_the_database_may_keep_a_sale_that_has_one() {
    let are_unreadable = |condition: &str| {
        let text = defined_for(SourceKind::Mysql, &sales_where(condition));
        assert!(text.contains("zeros: "), "{text}");
        text.contains("zeros: Unreadable")
    };
    for condition in [
        "paid_at is not null",
        "paid_at < '2027-01-01'",
        "paid_at not between '2026-01-01' and '2026-02-01'",
        "year(paid_at) <> 2025",
        "paid_at >= '2026-01-01' or paid_at < '2025-01-01'",
        "(paid_at >= '2026-01-01' or id = 1) and paid_at < '2027-01-01'",
    ] {
        assert!(are_unreadable(condition), "{condition}");
    }
    for condition in [
        "id > 0",
        "paid_at > '0000-00-00'",
        "year(paid_at) = 2026",
        "paid_at is not null and id > 0 and paid_at <> '0000-00-00 00:00:00'",
        "date(paid_at) between '2026-01-01' and '2026-02-01'",
        "paid_at < '2027-01-01' and (paid_at >= date '2026-01-01')",
    ] {
        assert!(!are_unreadable(condition), "{condition}");
    }
    let warned = defined_for(SourceKind::Mysql, &sales_where("paid_at is not null and seen_at is null"));
    assert!(warned.contains("'paid_at'") && warned.contains("'seen_at'") && warned.contains("zeros: Null"), "{warned}");
}

#[test]
fn zero_dates_matter_by_whichever_way_a_time_is_tested_unless_each_reading_of_its_table_leaves_them_out() {
    let risk = |from: &str| {
        let text =
            defined_for(SourceKind::Mysql, &format!("select seller_id, date(paid_at) as day, sum(total) from {from}"));
        assert!(text.contains("zeros: "), "{text}");
        text.contains("zeros: Unreadable") || text.contains("a zero date from null")
    };
    let earlier = "select seller_id, total, paid_at, lag(paid_at) over (partition by seller_id order by id) as earlier from orders";
    let (guard, all) = ("paid_at > '0000-00-00'", "select seller_id, total, paid_at from orders");
    for (from, matters) in [
        (format!("({earlier}) t where earlier is null and {guard} group by 1, 2"), true),
        (format!("({earlier} where {guard}) t where earlier is null group by 1, 2"), false),
        ("orders group by 1, 2 having day is not null".into(), true),
        ("(select *, date(paid_at) as own from orders) t where own < '2027-01-01' group by 1, 2".into(), true),
        ("orders join (select seller_id, paid_at from orders) b using (seller_id, paid_at) group by 1, 2".into(), true),
        (format!("({all} where {guard} union all {all}) t group by 1, 2"), true),
        (format!("({all} where {guard} union all {all} where {guard}) t group by 1, 2"), false),
    ] {
        assert_eq!(risk(&from), matters, "{from}");
    }
}

#[test]
fn a_zero_date_of_mysql_is_null_and_a_test_that_may_meet_one_is_named() {
    let of = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition));
    let text = of("seen_at <> '0000-00-00 00:00:00'");
    assert!(text.contains("seen_at IS NOT NULL") && !text.contains("from null in"), "{text}");
    for condition in
        ["seen_at is null", "year(seen_at) = 0", "not seen_at > 0", "nullif(seen_at, '0000-00-00') > paid_at"]
    {
        assert!(of(condition).contains(" 'seen_at'. Where that matters"), "{condition}: {}", of(condition));
    }
    for condition in ["paid_at is null or paid_at > '2026-01-01'", "date(paid_at) is null", "not paid_at is not null"] {
        assert!(of(condition).contains("from null in 'paid_at'."), "{condition}: {}", of(condition));
    }
    for condition in [
        "date(note) is not null",
        "year(cents) < 2027",
        "note + interval 1 day > '2026-01-01'",
        "note < '2027-01-01' + interval 1 day",
        "note < date_add('2027-01-01', interval 1 day)",
        "case note when paid_at then 0 else 1 end = 1",
    ] {
        assert!(of(condition).contains("by its own rules") || of(condition).starts_with("error"), "{}", of(condition));
    }
    let union = "select seller_id, paid_at, total from (select seller_id, paid_at, total, note as due from orders \
        union all select seller_id, paid_at, total, paid_at from orders) t where due is not null";
    let text = defined_for(SourceKind::Mysql, union);
    assert!(text.contains("unusual values: due"), "{text}");
    assert!(!of("year(date(paid_at) + interval 1 day) > 2000").contains("by its own rules"));
    assert!(!of("paid_at is not null").contains("zero date"));
    assert!(of("seen_at in ('0000-00-00')").contains("only by =, <> or >"));
    assert!(!of("refunded is null and paid_at >= '2026-01-01'").contains("zero date"));
}

#[test]
fn a_text_that_a_mysql_report_makes_itself_and_a_dropped_fraction_are_named() {
    let of = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition));
    for condition in ["case when id = 1 then 'Web' else 'App' end = 'web'", "dayname(paid_at) like 'sat%'"] {
        assert!(of(condition).contains("tells upper from lower case"), "{condition}");
    }
    let same = of("note = 'web' and date_format(paid_at, '%Y') = '2026' and unix_timestamp(paid_at) > 5");
    assert!(!same.contains("upper from lower") && !same.contains("whole seconds") && !same.contains("error"), "{same}");
    assert!(of("unix_timestamp(seen_at) > 5").contains("gives whole seconds"));
}

#[test]
fn a_type_is_followed_through_a_list_of_names_and_through_functions() {
    let named = "select seller_id, paid_at, total, stage from orders";
    for from in [format!("({named}) s (seller_id, paid_at, total, x)"), "sales".to_owned()] {
        let with = format!("with sales (seller_id, paid_at, total, x) as ({named})");
        let with = if from == "sales" { &with } else { "" };
        assert_has(&format!("{with} select seller_id, paid_at, total from {from} where x >= 'paid'"), &["its labels"]);
    }
    assert_has("select seller_id, paid_at, total from (select * from orders) o (a, b)", &["with `as`"]);
    for double in ["sqrt(share)", "power(id, 2) / 2", "avg(share) over (partition by seller_id)"] {
        let sql = format!("select seller_id, paid_at, round(x) total from (select *, {double} as x from orders) o");
        assert_has(&sql, &["= 0.5", "!error"]);
    }
}

#[test]
fn a_name_means_the_value_of_its_subquery_also_if_a_column_has_that_name() {
    let inner = "select seller_id, total, paid_at::timestamptz as paid_at, note::uuid as note, cents * 0.5 as cents from orders";
    for from in [format!("({inner}) s"), format!("(select * from ({inner}) a) s"), "orders s".to_owned()] {
        let with = if from == "orders s" { format!("with orders as ({inner})") } else { String::new() };
        let sales = |amount: &str, condition: &str| {
            format!("{with} select seller_id, s.paid_at, {amount} as total from {from} where {condition}")
        };
        assert_has(&sales("cents / 2", "paid_at at time zone 'UTC' > '2026-01-01'"), &["!error", "!trunc("]);
        assert_has(&sales("s.total", "s.note = 'A'"), &["write the uuid"]);
    }
    assert_has(
        "select seller_id, paid_at, sum(s.cents) / 2 as cents from (select * from orders) s group by 1, 2",
        &["trunc("],
    );
}

#[test]
fn a_column_keeps_its_type_though_a_subquery_reads_a_table_with_that_name() {
    let sql = "select seller_id, paid_at, cents / 2 as total from orders where id in (select order_id from items where cents > 5)";
    assert_has(sql, &["AS INT)", "!keeps its fraction"]);
    let union = "select seller_id, paid_at, share v from orders union all select seller_id, paid_at, 0 from orders";
    assert_has(&format!("select seller_id, paid_at, round(v) total from ({union}) sales"), &["= 0.5"]);
}

#[test]
fn a_constant_or_a_zone_that_the_database_reads_otherwise_is_translated_or_refused() {
    assert_has(&sales_where("paid_at::date < '2026-07-01 23:59:59'"), &["< '2026-07-01'", "!error"]);
    assert_has(&sales_where("paid_at >= '2026-07-02T00:00:00Z'"), &["ignore the zone"]);
    assert_has(&sales_where("seen_at >= timestamp '2026-07-02 00:00:00+02'"), &["ignore the zone"]);
    assert_has(&sales_where("paid_at >= timestamptz '2026-07-02 00:00:00+02'"), &["!ignore the zone"]);
    assert!(
        defined_for(SourceKind::Mysql, &sales_where("seen_at > '2026-07-02 00:00:00+02:00'"))
            .contains("ignore the zone")
    );
    assert_has(&sales_where("seen_at at time zone 'CET' > paid_at"), &["what 'CET' means"]);
    assert_has(&sales_where("seen_at >= '2026-07-02 00:00:00+02' and paid_at < '2026-07-02T10:00:00'"), &["!error"]);
}

#[test]
fn whatever_is_not_known_to_equal_the_database_is_named() {
    let of = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition));
    for condition in [
        "cast(cents as unsigned) > 5",
        "note = 5",
        "paid_at > 20260101",
        "note regexp 'a'",
        "hex(id) = '1'",
        "total * '1.19' > 3",
        "cast(note as char) = 'a'",
    ] {
        assert!(of(condition).contains("by its own rules") || of(condition).starts_with("error"), "{condition}");
    }
    assert!(of("cast(cents as unsigned) > 5 and hex(id) = '1'").contains(": CAST(cents AS UNSIGNED); hex()."));
    let usual = of("status in ('paid', 'sent') and coalesce(refunded, 0) < total and paid_at >= '2026-01-01'");
    assert!(!usual.contains("by its own rules") && !usual.contains("error"), "{usual}");
}

#[test]
fn a_short_year_is_refused_and_what_depends_on_a_locale_or_on_a_change_of_clocks_is_named() {
    let of = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition));
    assert!(of("season in (2025, 26)").contains("write the year 26 with four digits"));
    assert!(!of("season = 2026").contains("error"));
    assert!(of("hour(paid_at) = 2").contains("skipped hour") && !of("hour(seen_at) = 2").contains("skipped hour"));
    assert_has(&sales_where("note ilike 'ä%'"), &["the locale C"]);
}

#[test]
fn a_condition_that_a_change_of_clocks_can_alter_is_named_only_in_such_a_zone() {
    let of = |zone: &str, condition: &str| defined_in(zone, SourceKind::Postgres, &sales_where(condition));
    for (condition, remark) in [
        ("seen_at >= '2026-10-25 02:30'", "change on 2026-10-25"),
        ("paid_at < '2026-03-29 03:00'", "change on 2026-03-29"),
        ("seen_at at time zone 'UTC' >= '2026-03-29 03:00'", "change on 2026-03-29"),
        ("date(date_trunc('day', paid_at) + interval '24 hours') > '2026-01-01'", "skipped hour"),
        ("paid_at >= seen_at at time zone 'Europe/Berlin'", "skipped hour"),
    ] {
        assert!(of("Europe/Berlin", condition).contains(remark), "{}", of("Europe/Berlin", condition));
        for zone in ["UTC", "Asia/Shanghai"] {
            assert!(!of(zone, condition).contains("unsure:"), "{}", of(zone, condition));
        }
    }
    let usual = "paid_at between '2026-03-01' and '2026-03-31 23:59:59'";
    assert!(!of("Europe/Berlin", usual).contains("unsure:"));
    assert!(of("America/Nuuk", usual).contains("counts on the next day"));
}

#[test]
fn times_without_a_zone_that_are_ordered_or_told_apart_are_named_unless_they_are_whole_days() {
    let is_named = |rows: &str| {
        let sql = format!("select seller_id, date(paid_at), sum(total) from ({rows}) o group by 1, 2");
        let text = defined(&sql);
        assert!(text.contains("[measure.revenue]"), "{text}");
        text.contains("skipped hour")
    };
    let all = "select seller_id, paid_at, total from orders";
    let numbered =
        |window: &str| format!("select seller_id, paid_at, total * rank() over ({window}) as total from orders");
    for rows in [
        all.replace("select", "select distinct"),
        format!("{all} union {all}"),
        "select seller_id, paid_at, max(total) as total from orders group by 1, 2".to_owned(),
        numbered("partition by seller_id order by paid_at"),
        format!("{all} join (select seller_id, paid_at from orders) b using (seller_id, paid_at)"),
        format!("{all} natural join (select seller_id, paid_at from orders) b"),
        format!("{all} where paid_at in (select paid_at from orders)"),
        numbered("partition by seller_id, paid_at order by id"),
    ] {
        assert!(is_named(&rows), "{rows}");
    }
    for rows in [
        format!("{all} union all {all}"),
        numbered("partition by seller_id order by seen_at"),
        numbered("partition by seller_id, date_trunc('day', paid_at) order by id"),
    ] {
        assert!(!is_named(&rows), "{rows}");
    }
    let counted = |value: &str| {
        format!("select seller_id, date(paid_at), sum(total), count(distinct {value}) from orders group by 1, 2")
    };
    assert_has(&counted("date_trunc('hour', paid_at)"), &["skipped hour"]);
    assert_has(&counted("id"), &["!skipped hour"]);
}

#[test]
fn an_array_constant_has_the_type_of_its_partner() {
    assert_has(&sales_where("id = any('{1, 2}')"), &["IN (1, 2)", "!error"]);
    assert_has(&sales_where("note = any('{\"a b\",c}')"), &["as array[…]"]);
}

#[test]
fn a_value_that_is_no_number_is_left_out_and_named() {
    assert_has(
        "select seller_id, date(paid_at), sum(total), max(paid_at) as last_sale from orders group by 1, 2",
        &["[measure.revenue]", "the dashboard lacks 'last_sale'"],
    );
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
fn an_average_that_a_subquery_of_mysql_gives_is_named_unless_it_is_rounded() {
    let is_named = |value: &str| {
        let prices = format!("(select order_id, {value} price from items group by 1) p");
        let sql =
            format!("select seller_id, paid_at, total * price as total from orders join {prices} on order_id = id");
        defined_for(SourceKind::Mysql, &sql).contains("when its subquery gives it")
    };
    assert_eq!(["avg(cents)", "sum(cents) / count(*)", "round(avg(cents), 4)"].map(is_named), [true, true, false]);
}

#[test]
fn a_constant_is_cut_to_a_date_only_where_postgresql_makes_one_of_it() {
    let late = "'2026-07-01 23:59:59'";
    for time in ["paid_at::date + interval '14 days'", "paid_at::date - '1 month'::interval"] {
        assert_has(&sales_where(&format!("{time} < {late}")), &[late, "!error"]);
    }
    for condition in [
        format!("paid_at::date + 14 < {late}"),
        format!("coalesce(paid_at::date, '2099-01-01') < {late}"),
        format!("paid_at::date between {late} and timestamp '2026-07-03 00:00'"),
    ] {
        assert_has(&sales_where(&condition), &["'2026-07-01'", "!23:59", "!error"]);
    }
}

#[test]
fn a_fraction_of_a_second_that_the_database_would_round_is_refused_or_named() {
    assert_has(&sales_where("seen_at <= '2026-07-01 23:59:59.9999999'"), &["at most 6 digits"]);
    assert_has(&sales_where("seen_at <= '2026-07-01 23:59:59.999999'"), &["!error"]);
    let is_named = |time: &str| {
        defined_for(SourceKind::Mysql, &sales_where(&format!("cast({time} as datetime) < paid_at")))
            .contains("own rules")
    };
    assert_eq!(["seen_at", "'2026-07-01 23:59:59.999'", "paid_at"].map(is_named), [true, true, false]);
}

#[test]
fn a_choice_that_mysql_makes_a_text_of_and_hours_after_a_date_are_named() {
    let of = |condition: &str| defined_for(SourceKind::Mysql, &sales_where(condition));
    assert!(of("ifnull(paid_at, '2099-01-01') <= '2026-07-01'").contains("by its own rules"));
    assert!(!of("ifnull(note, 'web') = 'web'").contains("by its own rules"));
    assert_has(&sales_where("paid_at::date + interval '24 hours' < '2026-03-30'"), &["an hour longer or shorter"]);
    assert_has(&sales_where("paid_at::date + interval '1 month' < '2026-03-30'"), &["!an hour longer", "!error"]);
    assert_has(&sales_where("seen_at > timestamp '2026-07-01 12:00' at time zone 'Asia/Tokyo'"), &["with its offset"]);
}

#[test]
fn a_quotient_that_mysql_compares_is_named_and_one_that_the_report_rounds_is_not() {
    let of = |amount: &str, condition: &str| {
        let sql = format!("select seller_id, date(paid_at), {amount} from orders group by 1, 2 having {condition}");
        defined_for(SourceKind::Mysql, &sql)
    };
    assert!(of("sum(total)", "avg(cents) >= 2.6667").contains("before it goes on"));
    let rounded = of("sum(round(total / 1.19, 4))", "round(avg(cents), 4) >= 2.6667");
    assert!(rounded.contains("[measure.revenue]") && !rounded.contains("the database rounds"), "{rounded}");
    assert!(!rounded.contains("may round it"), "{rounded}");
    assert!(of("sum(round(total / 1.19, 4) + total / 1.19)", "sum(id) > 0").contains("may round it"));
}

#[test]
fn a_rounding_that_the_dashboard_leaves_out_is_named() {
    let of = |amount: &str| format!("select seller_id, date(paid_at), {amount} as net from orders group by 1, 2");
    assert_has(&of("round(sum(total * 0.19), 2)"), &["adds 'net' up before it rounds"]);
    assert_has(&of("sum(round(total * 0.19, 2))"), &["!error", "!before it rounds"]);
}

#[test]
fn a_report_whose_groups_are_not_its_selected_columns_is_told_so() {
    let of = |day: &str, keys: &str| {
        let sql = format!("select seller_id, {day}, sum(total), count(distinct cents) n from orders o group by {keys}");
        let text = defined_for(SourceKind::Mysql, &sql);
        assert!(text.contains("[measure.revenue]"), "{text}");
        ["from any row of a group", "does not select it"].map(|remark| text.contains(remark))
    };
    assert_eq!(of("date(paid_at) as day", "o.seller_id, day"), [false, false]);
    assert_eq!(of("date(paid_at)", "1, DATE(paid_at)"), [false, false]);
    assert_eq!(of("date(paid_at)", "2"), [true, false]);
    assert_eq!(of("date(coalesce(seen_at, paid_at)) as paid_at", "1, paid_at"), [true, true]);
    assert_eq!(of("date(paid_at)", "1, 2, note"), [false, true]);
    assert_eq!(of("date(paid_at)", "id"), [false, true]);
}

#[test]
fn a_seller_has_one_cell_whichever_spelling_each_side_shows() {
    let mut spellings = GroupSpellings::new("utf8mb4_general_ci".parse().unwrap());
    let [database, holdfast] = ["acme", "ACME "].map(|seller| {
        let name = CellName { day: "2026-11-01".into(), seller: seller.into(), groups: Vec::new() };
        spellings.unified(Cells::from([(name, vec!["11".into()])]))
    });
    assert_eq!(database, holdfast);
}

#[test]
fn a_report_is_unsure_only_where_a_figure_may_differ() {
    for condition in
        ["email = 'a'", "note < 'm'", "md5(note) = 'a'", "extract(hour from paid_at) = 2", "floor(total / 3 * 3) = 1"]
    {
        assert_has(&sales_where(condition), &["unsure: "]);
    }
    assert_has(
        "select seller_id, to_char(paid_at, 'YYYY-MM-DD') as day, sum(total) from orders group by 1, 2",
        &["!unsure: ", "!error"],
    );
    let same = "select seller_id, date(paid_at), sum(cents / 100) - sum(refunded) from orders group by 1, 2";
    assert_has(same, &["drops its remainder", "counts nothing", "keeps the query's groups", "!unsure: "]);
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
        &["convert_tz(paid_at, 'UTC', 'Europe/Berlin')", "[measure.revenue]", "skipped hour"],
    );
}
