use holdfast_model::id::Key;
use proptest::prelude::*;
use serde_json::json;

use super::super::normalised_sql::tokens;
use super::super::plan_cache::PlanCache;
use super::*;
use crate::fixture::catalog;
use crate::settings::Settings;

fn plans() -> PlanCache {
    PlanCache::new(catalog(), &Settings::for_tests())
}

fn written(plans: &PlanCache, sql: &str, params: &str) -> Result<String, String> {
    let prepared = plans.prepare(QueryText { sql, params: Some(params) });
    prepared.map(|prepared| prepared.text.to_string()).map_err(|error| error.to_string())
}

#[test]
fn values_keep_their_types_and_digits_however_the_parameters_are_written() {
    let plans = plans();
    for (condition, params, expected) in [
        ("merchant_id = $1 and channel = $2", r#"[42, "it's"]"#, "merchant_id = 42 and channel = 'it''s'"),
        ("orders>$2 and orders<>$1 and gmv<$2", "[1,2]", "orders> 2 and orders<> 1 and gmv< 2"),
        (
            "gmv>=? and orders in (?,?)",
            "[12345678901234567.10, 1, -2]",
            "gmv>= 12345678901234567.10 and orders in (1, (-2))",
        ),
        ("orders > 0 order by gmv * -?", "[-2]", "orders > 0 order by gmv * - (-2)"),
        ("orders=?-1 and channel=?||?", r#"[3,"a","b"]"#, "orders= 3 -1 and channel= 'a' || 'b'"),
        (
            "(? or channel = ?)\n and channel <> '?' -- $1",
            "[true, null]",
            "(true or channel = null)\n and channel <> '?' -- $1",
        ),
        (
            "window_start >= now() - interval ? limit ?",
            r#"["7 days", 5]"#,
            "window_start >= now() - interval '7 days' limit 5",
        ),
        (
            "window_start = ? order by gmv * ?, 1",
            r#"["2026-11-22", 2]"#,
            "window_start = '2026-11-22' order by gmv * 2, 1",
        ),
    ] {
        let select = |condition| format!("select gmv from gmv_hour where {condition}");
        assert_eq!(written(&plans, &select(condition), params), Ok(select(expected)));
    }
}

#[test]
fn one_text_with_other_values_reads_other_keys_by_one_plan() {
    let plans = plans();
    let sql = "select gmv from gmv_hour where merchant_id = ?";
    let [one, other] = ["[1]", "[2]"].map(|it| plans.prepare(QueryText { sql, params: Some(it) }).expect("a plan"));
    assert!(std::sync::Arc::ptr_eq(&one.plan, &other.plan));
    let catalog = catalog();
    let bound = other.bind(&other.context(&catalog, 0)).expect("a key");
    assert_eq!(bound.scan.keys, Some(vec![Key::int(2)]));
}

#[test]
fn a_value_is_never_a_name_a_keyword_or_the_place_of_a_column() {
    let plans = plans();
    for (with_literal, sql, params) in [
        ("select gmv from 'gmv_hour'", "select gmv from ?", r#"["gmv_hour"]"#),
        ("select gmv as 'a' from gmv_hour", "select gmv as ? from gmv_hour", r#"["a"]"#),
        ("select gmv is null from gmv_hour", "select gmv is ? from gmv_hour", "[null]"),
        ("select gmv from gmv_hour order by 1", "select gmv from gmv_hour order by ?", "[1]"),
        ("select gmv from gmv_hour order by gmv, (1) desc", "select gmv from gmv_hour order by gmv, (?) desc", "[1]"),
    ] {
        // Its plan must not be used.
        let _ = plans.prepare(with_literal);
        assert!(written(&plans, sql, params).is_err(), "{sql}");
    }
}

#[test]
fn parameters_and_values_that_do_not_match_are_named() {
    let plans = plans();
    for (condition, params, reason) in [
        ("orders = ? or orders = ?", "[1]", "parameter 2 has no value"),
        ("orders = $2", "[1, 2]", "value 1 of \"params\" has no parameter"),
        ("orders = 1", "[1]", "value 1 of \"params\" has no parameter"),
        ("orders = ? or orders = $1", "[1]", "write all parameters as"),
        ("orders = $0", "[1]", "parameters are written"),
        ("orders = $name", "[1]", "parameters are written"),
        ("orders in (?)", "[[1, 2]]", "parameter 1 must be a number"),
        ("orders = ?", "{}", "must be an array"),
    ] {
        let error =
            written(&plans, &format!("select gmv from gmv_hour where {condition}"), params).expect_err(condition);
        assert!(error.contains(reason), "{error}");
    }
}

proptest! {
    #[test]
    fn any_text_is_one_value_also_where_the_query_is_written_down(text in "[ -~\\n\u{e4}\u{1f600}]{0,12}|['\\\\?$1-]{0,8}") {
        let sql = "select 'ä?'\nfrom t where a=? and b like ?||'x'";
        let (params, mut bound) = (json!([text, text]).to_string(), tokens(sql).expect("tokens"));
        let places = bind(QueryText { sql, params: Some(&params) }, &mut bound).expect("two values");
        prop_assert_eq!(&bound[places[0]].token, &Token::SingleQuotedString(text));
        let again = tokens(&with_values(sql, places.iter().map(|place| &bound[*place]))).expect("tokens");
        prop_assert!(again.iter().map(|it| &it.token).eq(bound.iter().map(|it| &it.token)));
    }
}
