//! A table that capture suspects has no exact answers until it is verified.
//!
//! Invariant: a verification that reads a row a second stands for one that has not ended.

use crate::captured_shop::{CapturedShop, LONG, TOTAL};
use crate::client::now_ms;
use crate::services::database::Kind;
use crate::services::eventually;

const SLOWLY: &str = "verify_rate = 1\nverify_every = '0s'";

/// The codes of the doubts in an answer that has all changes so far.
fn doubts(shop: &CapturedShop, sql: &str) -> Vec<String> {
    let (since_ms, mut codes) = (now_ms(), Vec::new());
    eventually("an answer has all changes", LONG, || {
        let reply = shop.server.client.query(sql);
        let Some(answer) = (reply.status == 200).then(|| reply.answer()) else { return false };
        let missing = answer.quality["missing"].as_array().into_iter().flatten();
        codes = missing.map(|gap| gap["code"].as_str().unwrap_or_default().to_owned()).collect();
        answer.as_of_ms > Some(since_ms) && answer.exact == codes.is_empty()
    });
    codes.dedup();
    codes
}

/// Kills it, and starts it with this `verify_rate`.
fn restarted(mut shop: CapturedShop, rate: u32) -> CapturedShop {
    shop.server.kill();
    shop.sandbox.configure(&shop.config.replace("verify_rate = 1", &format!("verify_rate = {rate}")));
    shop.server = shop.sandbox.start();
    shop
}

#[test]
fn i1_a_swapped_table_is_not_exact_until_it_is_verified_also_after_a_crash() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, SLOWLY, |it| it) else { return };
    shop.database.sql(
        "use shop; create table _orders_new like orders; insert into _orders_new select * from orders where id >= 10; \
         rename table orders to _orders_old, _orders_new to orders",
    );
    assert_eq!(doubts(&shop, TOTAL), ["table-swapped"], "{:?}", shop.answer());
    let shop = restarted(shop, 1);
    assert_eq!(doubts(&shop, TOTAL), ["table-swapped"]);
    let shop = restarted(shop, 0);
    assert_eq!(shop.total(), 9_900);
}

#[test]
fn a_verification_without_a_suspicion_causes_no_doubt() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "verify_rate = 1", |it| it) else { return };
    shop.database.kill();
    shop.database.start_again();
    let activity = || shop.get("/api/v1/sources")["sources"][0]["tables"][0]["activity"].clone();
    eventually("it is verified as a precaution", LONG, || activity() == "verifying");
    assert_eq!(doubts(&shop, TOTAL), [""; 0]);
}

#[test]
fn i3_an_archived_row_that_is_inserted_again_puts_the_old_days_in_doubt_and_then_counts_once() {
    let archiving = |config: String| config.replace("key =", "archived_after_days = 50\nkey =");
    let Some(shop) = CapturedShop::start(Kind::MariaDb, SLOWLY, archiving) else { return };
    shop.database.sql(
        "use shop; create table archive select * from orders where id >= 990; delete from orders where id >= 990; \
         update orders set amount = amount + 2 * id - 1601 where id in (800, 801); insert into orders values (5000, 1, 5, 0, now())",
    );
    assert_eq!(doubts(&shop, TOTAL), [""; 0], "neither a purge nor an update of an old row's values is suspected");
    shop.database.sql("update shop.orders set shop = shop + 1 where id = 800");
    assert_eq!(doubts(&shop, TOTAL), ["old-row-inserted"], "that shop may have an archived row with its key and time");
    shop.database.sql(
        "use shop; update archive set at = at - interval 5 day where id = 996; update archive set shop = shop + 1 where id = 997; \
         insert into orders values (996, 1, 5, 0, now()); delete from orders where id = 996; \
         insert into orders select * from archive where id = 996; insert into orders select * from archive where id in (995, 997)",
    );
    assert_eq!(doubts(&shop, TOTAL), ["old-row-inserted"], "{:?}", shop.answer());
    assert_eq!(doubts(&shop, &format!("{TOTAL} where window_start >= current_date - interval '40 days'")), [""; 0]);
    assert_eq!(restarted(shop, 0).total(), 10_005, "as it was, with another time, and with another shop");
}

#[test]
fn i1_more_changed_rows_than_a_checkpoint_lists_stay_in_doubt_until_an_operator_has_the_table_read_again() {
    let archiving = |config: String| config.replace("key =", "archived_after_days = 50\nkey =");
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, SLOWLY, archiving) else { return };
    shop.database.sql(
        "use shop; create table archive select * from orders where id >= 700; delete from orders where id >= 700; \
         update archive set at = at - interval 1 hour; insert into orders select * from archive",
    );
    assert_eq!(doubts(&shop, TOTAL), ["old-row-inserted"]);
    // A clean end saves a checkpoint behind the inserts. From an earlier one they would all be listed again.
    assert!(shop.server.terminate(LONG).success());
    shop.sandbox.configure(&shop.config.replace("verify_rate = 1", "verify_rate = 0"));
    shop.server = shop.sandbox.start();
    eventually("the verification has ended", LONG, || doubts(&shop, TOTAL) == ["old-row-ambiguous"]);
    shop.database.sql("use shop; update orders set at = at + interval 1 hour where id >= 700");
    shop.run(&["verify", "orders"]);
    // Capture may see the update only after that has begun. Its doubt then ends with a verification of its own.
    eventually("only the lasting doubt is left", LONG, || doubts(&shop, TOTAL) == ["old-row-ambiguous"]);
    assert_eq!(shop.run(&["source", "db", "reread", "orders"]).0, 0);
    assert_eq!(shop.total(), 10_000);
}

#[test]
fn i1_a_label_that_may_be_damaged_is_in_doubt_unless_a_snapshot_has_confirmed_it() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, SLOWLY, |it| it) else { return };
    let sql = |statements: &str| shop.database.sql(&format!("set names utf8mb4; use shop; {statements}"));
    sql("alter table orders add mood enum('ok', 'why?', 'glad 😀'); update orders set mood = 'why?' where id = 1");
    let config = shop.config.replace("\"timestamp\" }", "\"timestamp\", mood = { type = 'text', added = true } }");
    shop.totals_while_read_again(|| shop.edit_and_apply(&config));
    sql("update orders set mood = 'why?' where id = 2; update orders set mood = 'ok' where id = 3");
    assert_eq!(doubts(&shop, TOTAL), [""; 0]);
    sql("update orders set mood = 'glad 😀' where id = 4");
    assert_eq!(doubts(&shop, TOTAL), ["label-unknown"]);
    let shop = restarted(CapturedShop { config, ..shop }, 0);
    assert_eq!(shop.server.client.settled_number("select count(*) from orders where mood = 'glad 😀'"), 1);
}
