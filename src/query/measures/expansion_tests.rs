//! What a query over measures becomes. Values are compared in tests/checks/dashboards/in_sql.py.

use holdfast_model::work_limit::Unlimited;

use super::*;
use crate::measures::tests::{RATES, catalog};

const LIMITS: TextLimits = TextLimits { tokens: 2_000, nesting: 40 };
const MEASURES: &str =
    "[measure]\nitems.value = 'sold.n'\nheads.value = 'sold.buyers'\nso_far.value = 'balance(items)'";

fn expansion(sql: &str, catalog: &Catalog, caller: &Caller) -> Result<Option<Expansion>, QueryError> {
    let measures = &Measures::new(catalog).expect("valid");
    let guards = MeasureDoubts::default().guards();
    expand(&ExpansionInput { text: sql.into(), limits: LIMITS, measures, catalog, caller, guards, limit: &Unlimited })
}

fn expanded(sql: &str, caller: &Caller) -> Result<Option<String>, String> {
    let catalog = catalog(MEASURES).expect("valid");
    Ok(expansion(sql, &catalog, caller).map_err(|error| error.to_string())?.map(|found| edited(sql, &found)))
}

fn edited(sql: &str, found: &Expansion) -> String {
    let mut query = syntax::parse(sql, tokens(sql).expect(sql), LIMITS.nesting).expect(sql).query;
    found.edits.apply(&mut query, sql, LIMITS).expect(sql);
    query.to_string().to_lowercase()
}

#[test]
fn only_the_select_over_a_table_of_measures_is_rewritten() {
    let sql = "select sum(items) as n from (select 'é', measure(`items`) from `measures_day` m group by kind) t";
    let plain = r#"select sum(items) as n from (select 'é', (coalesce(sum("n"), 0)) as "items" from "sold_day" m group by kind) t"#;
    assert_eq!(expanded(sql, &Caller::local()), Ok(Some(plain.into())));
    for sql in
        ["with measures_day as (select 1 as items) select sum(items) from measures_day", "select 'from measures_day'"]
    {
        assert_eq!(expanded(sql, &Caller::local()), Ok(None), "{sql}");
    }
}

#[test]
fn i1_a_sum_of_what_does_not_add_up_is_guarded_unless_it_can_be_computed() {
    for (sql, is_guarded) in [
        ("select sum(heads) from (select heads from measures_day) t", false),
        ("select sum(heads), count(*) from (select heads from measures_day) t", true),
        ("select sum(heads * items) from (select heads, items from measures_day) t", false),
        ("select sum(so_far) from (select so_far from measures_day) t", true),
        ("select window_start, sum(so_far) from measures_day group by 1", false),
        ("select sum(round(2 * heads)) from measures_day", true),
        ("select sum(items) from (select kind, measure(items) from measures_day group by 1) t", false),
        ("with t (a, b) as (select kind, measure(heads) from measures_day group by 1) select sum(b) from t", true),
        ("select sum(measure(heads)) over () from measures_day group by kind", true),
    ] {
        let found = expanded(sql, &Caller::local()).expect(sql).expect(sql);
        assert_eq!(found.contains("summed-measure"), is_guarded, "{found}");
    }
}

#[test]
fn a_query_that_a_measure_cannot_answer_is_refused() {
    for (sql, part) in [
        ("select measure(items) from measures_hour", "no windows that fit into one hour"),
        ("select measure(items) from measures_day where items > 1", "into having"),
        ("select measure(items), max(items) from measures_day", "needs a subquery"),
        ("select measure(items) filter (where kind = 'a') from measures_day", "no `filter`"),
        ("select measure(nonsense.items) from measures_day", "no measure 'nonsense.items'"),
        ("select kind, measure(so_far) from measures_day group by 1", "is a level"),
        ("select 1 from measures_day a, measures_day b", "one table of measures"),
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
    use NullVisibility::{Hidden, Shown, ShownBelow};
    let catalog = catalog(&format!("{RATES}[measure]\nm = {{ value = 'sold.price' }}")).expect("valid");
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
        let found = expansion(&sql, &catalog, &Caller::local()).expect(&sql).expect(&sql);
        assert_eq!(found.nulls, expected, "{sql}");
        assert_eq!(edited(&sql, &found).contains("no-exchange-rate"), expected != Shown, "{sql}");
    }
    assert_eq!([8, 9].map(|rows| ShownBelow(9).is_hidden_among(rows)), [false, true]);
}
