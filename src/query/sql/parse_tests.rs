//! Accepted and refused texts, with the positions of errors.

use proptest::prelude::*;

use super::super::normalised_sql::{NormalisedSql, TextLimits};
use super::*;

const LIMITS: TextLimits = TextLimits { tokens: 4_000, nesting: 40 };

fn parsed(text: &str) -> Result<Option<SelectClauses>, SqlError> {
    let shape = NormalisedSql::of_any(text, LIMITS)?;
    drop(parse(text, shape.with_placeholders(), None, LIMITS));
    parse(text, shape.tokens, None, LIMITS)
}

#[test]
fn all_clauses_are_read() {
    let query = parsed(
        "select channel as c, sum(gmv) / 2 total, * from gmv_hour g where merchant_id = 42 and not (a < 3) \
         group by channel, 2 having sum(gmv) > 1.5 order by total desc nulls last, 1 asc, c limit 5 offset 2;",
    )
    .expect("a query")
    .expect("a plain one");
    assert_eq!(query.items.len(), 3);
    assert!(matches!(query.items[2], SelectItem::All(_)));
    assert_eq!((query.table.value.as_str(), query.table_alias.expect("an alias").value.as_str()), ("gmv_hour", "g"));
    assert_eq!((query.group_by.len(), query.order_by.len()), (2, 3));
    let orders: Vec<_> = query.order_by.iter().map(|item| (item.descending, item.nulls_first)).collect();
    assert_eq!(orders, [(true, Some(false)), (false, None), (false, None)]);
    assert!(query.having.is_some() && query.limit.is_some() && query.offset.is_some());
}

#[test]
fn any_other_clause_is_left_to_the_relational_planner() {
    for text in [
        "select a",
        "select t.* from t",
        "select distinct on (a) b from t",
        "select top 1 a from t",
        "select a into u from t",
        "select a from t.u",
        "select a from 't'",
        "select a from t(1)",
        "select a from t u (b)",
        "select a from t tablesample system (1)",
        "select a from t, u",
        "select a from t left join u using (a)",
        "select a from t group by a with rollup",
        "select a from t qualify a",
        "select a from t window w as ()",
        "select a from t union all values (1)",
        "select a from t fetch first 1 row only",
        "select a from t for update",
        "with t as (values (1)) select a from t",
        "explain select a from t",
        "(select a from t)",
    ] {
        assert_eq!(parsed(text), Ok(None), "{text}");
    }
}

#[test]
fn wrong_syntax_is_refused_with_its_position() {
    for (text, column, message) in [
        ("select", 7, "expected an expression"),
        ("select a from", 14, "expected identifier"),
        ("select a from 5", 15, "expected identifier"),
        ("select a from t where", 22, "expected an expression"),
        ("select a from t where a = 1 limit 5 group by a", 37, "in this order"),
        ("select a from t order by a nulls", 28, "found nulls"),
        ("select a from t; select b from t", 18, "one statement"),
        ("select a from t limit 5, 10, 15", 28, "expected the end"),
        ("select a from t limit 5 offset 1, 2", 33, "expected the end"),
        ("select a a a from t", 12, "found a"),
        ("select a from t where (a = 1", 29, "expected"),
    ] {
        let error = parsed(text).expect_err(text);
        assert!(error.message.contains(message), "{text}: {error}");
        assert_eq!(error.column, column, "{text}: {error}");
    }
}

#[test]
fn pathological_texts_are_errors_and_never_exhaust_the_stack() {
    let megabyte = 1 << 20;
    for piece in [
        "(",
        "not ",
        "- ",
        "case when ",
        "a + ",
        "a or ",
        "f(",
        "[",
        "array<",
        "cast(a as ",
        "a.",
        "'",
        "\"",
        "/*",
        "::int",
        "a in (",
        "a between ",
        "interval ",
        "extract(a from ",
        "a is not null and ",
        "x'",
        "e'\\",
        "$$",
        ";",
        "{",
        "a::",
    ] {
        for length in [50, 3_900, megabyte] {
            let text = format!("select {}", piece.repeat(length / piece.len() + 1));
            // The stack size of an HTTP worker.
            let worker = std::thread::Builder::new().stack_size(1 << 20);
            let run = worker.spawn(move || drop(parsed(&text))).expect("a thread");
            run.join().unwrap_or_else(|_| panic!("{piece} × {length}"));
        }
    }
}

proptest! {
    #[test]
    fn random_texts_never_panic(text in "\\PC{0,60}") {
        let _ = parsed(&text);
    }

    #[test]
    fn random_words_never_panic(
        words in prop::collection::vec(
            prop::sample::select(vec![
                "select", "from", "where", "group", "by", "order", "limit", "case", "when", "then", "end", "(", ")", ",",
                "*", "+", "-", "/", "=", "<", ">", "'a'", "1", "1.5", "a", "t", "and", "or", "not", "in", "between",
                "like", "is", "null", "interval", "date", "cast", "as", "int", "::", ".", "count", "sum", "over",
                "filter", "nulls", "first", "extract", "now", "timestamp", "decimal", "\"q\"", ";", "exists", "any",
                "trim", "substring", "position", "at", "time", "zone", "collate", "within", "distinct", "all",
            ]),
            0..40,
        ),
    ) {
        let _ = parsed(&format!("select {}", words.join(" ")));
    }
}
