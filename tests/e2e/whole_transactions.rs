//! Transactions move amounts between shops and days, and no consistent answer shows a part of one.
//!
//! Invariant: after each transaction, the amounts add up to the same.

use std::collections::BTreeSet;

use serde_json::json;

use crate::captured_shop::{CapturedShop, LONG, TOTAL};
use crate::client::{Reply, number};
use crate::services::database::Kind;
use crate::services::eventually;

/// Each gives the total, and a number that grows with the transactions.
const QUERIES: [&str; 4] = [
    "select sum(total), sum(n) from sales_day",
    "select sum(amount), count(*) from orders",
    "select (select sum(total) from sales_day where shop = 1) + sum(amount), count(*) from orders where shop <> 1",
    "select sum(total), sum(n) from by_shop",
];

const MORE: &str = r#"
[[view]]
name = "by_shop"
sql = "select shop, sum(total) as total, sum(n) as n from sales_day group by shop"
owner = "shop"

[[table]]
name = "visits"
key = ["shop"]
partition_by = "shop"
time = "at"
columns = { shop = "int", at = "timestamp" }
"#;

fn ask(shop: &CapturedShop, sql: &str) -> Reply {
    let body = json!({ "sql": sql, "require": "consistent" }).to_string();
    shop.server.client.send(reqwest::Method::POST, "/api/v1/query", &[("content-type", "application/json")], body)
}

/// Every tenth one is published in parts.
fn transaction(number: usize) -> String {
    let (rows, from) = (if number.is_multiple_of(10) { 400 } else { 1 }, number % 97);
    format!(
        "begin; update shop.orders set amount = amount - 1 where id >= {from} and id < {from} + {rows}; \
         insert into shop.orders values (1000 + {number}, {number} * 7 % 10, {rows}, 0, now()); commit; do sleep(0.01);"
    )
}

#[test]
fn answers_that_require_consistency_have_whole_transactions() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "batch_rows = 100", |config| config + MORE) else { return };
    let (database, mut seen, mut written) = (&shop.database, QUERIES.map(|_| BTreeSet::new()), 0);
    eventually("each query has seen many commits", LONG, || {
        let statements: String = (written..written + 100).map(transaction).collect();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| database.sql(&statements));
            for (index, sql) in QUERIES.iter().enumerate().cycle().take_while(|_| !writer.is_finished()) {
                // On a busy machine, owners may not answer in time.
                let Some(reply) = Some(ask(&shop, sql)).filter(|reply| reply.status != 503) else { continue };
                let answer = reply.answer();
                assert_eq!(
                    (number(&answer.rows[0][0]), &answer.quality["consistent"]),
                    (10_000, &json!(true)),
                    "{sql}"
                );
                seen[index].insert(number(&answer.rows[0][1]));
            }
        });
        written += 100;
        seen.iter().all(|commits| commits.len() >= 8)
    });
    eventually("a calm database is consistent unasked", LONG, || {
        shop.server.client.query(TOTAL).answer().quality["consistent"] == true
    });
    assert_eq!(shop.run(&["query", TOTAL, "--require", "consistent"]).0, 0);
    let (code, said) = shop.run(&["query", "select count(*) from visits", "--require", "consistent"]);
    assert!(code == 5 && said.contains("pushed tables"), "{code}: {said}");
}

#[test]
fn answers_are_consistent_again_after_a_correction_a_reading_and_an_erasure() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config + MORE) else { return };
    let commands: [(&[&str], i64); 3] = [
        (&["verify", "orders"], 10_001),
        (&["source", "db", "reread", "orders"], 10_002),
        (&["delete-key", "7", "--yes"], 9_000),
    ];
    for (command, total) in commands {
        shop.unlogged("update orders set amount = amount + 1 where id = 7");
        let (_, said) = shop.run(command);
        let has_it = |reply: Reply| reply.status == 200 && number(&reply.answer().rows[0][0]) == total;
        eventually(&said, LONG, || QUERIES.iter().all(|sql| has_it(ask(&shop, sql))));
    }
}
