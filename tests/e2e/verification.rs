//! A captured table is compared with its database: what differs is named and corrected, and nothing else is.
//!
//! Invariant: faults are planted as people do it, with the log switched off.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::captured_shop::{CapturedShop, LONG, TOTAL};
use crate::services::database::Kind;
use crate::services::eventually;

#[test]
fn rows_that_were_changed_lost_or_doubled_are_named_and_corrected_while_the_table_is_busy() {
    for kind in [Kind::MariaDb, Kind::Mysql8] {
        let Some(shop) = CapturedShop::start(kind, "", |config| config) else { return };
        let (database, is_done) = (&shop.database, AtomicBool::new(false));
        let verify = || shop.run(&["verify", "orders"]);
        let outcomes = std::thread::scope(|scope| {
            scope.spawn(|| {
                let changes =
                    "update shop.orders set amount = amount + 1, shop = (shop + 1) % 10 where id >= 900; ".repeat(20);
                while !is_done.load(Ordering::Relaxed) {
                    database.sql(&changes);
                }
            });
            let calm = [verify(), verify()];
            shop.unlogged("update orders set amount = 99 where id = 1; delete from orders where id = 2");
            shop.unlogged("insert into orders values (5000, 3, 5, 0, now()), (5001, null, 5, 0, now())");
            database.sql(
                "insert into shop.orders values (2, 2, 10, 0, now()); update shop.orders set amount = 3 where id = 1",
            );
            let outcomes = (calm, verify(), verify());
            is_done.store(true, Ordering::Relaxed);
            outcomes
        });
        let ([first, second], (code, said), after) = outcomes;
        assert!([&first, &second, &after].iter().all(|it| it.0 == 0), "{kind:?}: {first:?} {second:?} {after:?}");
        let named = [
            "shop=1, id=1: had other values",
            "shop=2, id=2: was counted",
            "shop=3, id=5000: was missing",
            "cannot be read",
        ];
        assert!(code == 10 && named.iter().all(|row| said.contains(row)) && said.lines().count() == 5, "{said}");
        // The row without a shop is stated as missing now, until it is mended.
        eventually("it is stated", LONG, || shop.answer().is_some_and(|(_, is_exact)| !is_exact));
        database.sql("update shop.orders set shop = 4 where id = 5001");
        shop.assert_equal();
    }
}

#[test]
fn a_difference_is_found_unasked_raises_an_incident_and_answers_say_when_the_table_agreed() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "verify_every = '300ms'\nbatch_rows = 100", |it| it) else {
        return;
    };
    let verified_at = || shop.server.client.query(TOTAL).answer().quality["verified_at"].as_str().map(str::to_owned);
    eventually("answers say it", LONG, || verified_at().is_some());
    let before = verified_at();
    shop.unlogged("update orders set amount = 11 where id = 7");
    eventually("it is corrected", LONG, || shop.answer() == Some((10_001, true)));
    eventually("an incident names it", LONG, || shop.get("/api/v1/incidents").to_string().contains("shop=7, id=7"));
    eventually("answers give a later time", LONG, || verified_at() > before);
    shop.unlogged("update orders set amount = 20");
    eventually("more than a batch is corrected, too", LONG, || shop.answer() == Some((20_000, true)));
    shop.assert_equal();
}

#[test]
fn i1_segments_find_each_difference_once_and_a_row_that_cannot_be_read_in_the_last_of_them() {
    let slow = "heartbeat = '20ms'\nverify_rate = 250\ncompare_rows = 1";
    let Some(shop) = CapturedShop::start(Kind::MariaDb, slow, |it| it) else { return };
    shop.unlogged("update orders set amount = 11 where id % 100 = 0");
    let (code, said) = shop.run(&["verify", "orders"]);
    assert!(code == 10 && said.contains("10 rows were missing, 10 too many (1,000 rows"), "{said}");
    shop.assert_equal();
    shop.unlogged("update orders set shop = null where id = 999");
    let (code, said) = shop.run(&["verify", "orders"]);
    assert!(code == 10 && said.contains("cannot be read"), "{said}");
    eventually("it is stated", LONG, || shop.answer() == Some((10_000, false)));
}

#[test]
fn a_slow_verification_goes_on_beside_a_migration() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "verify_rate = 200", |it| it) else { return };
    let sent = || shop.database.sql("show global status like 'handler_read_next'");
    let before = sent();
    shop.server.client.send(reqwest::Method::POST, "/api/v1/sources/db/verify", &[], "");
    eventually("it reads the table", LONG, || sent() != before);
    shop.database.sql("set lock_wait_timeout = 30; alter table shop.orders add column note text");
    let table = || shop.get("/api/v1/sources")["sources"][0]["tables"][0].clone();
    eventually("it has ended", LONG, || table()["activity"] == "following");
    let found = &table()["verification"];
    assert!(found["error"].is_null() && found["missing"] == 0 && found["surplus"] == 0, "{found}");
}

#[test]
fn a_migration_does_not_wait_for_the_slow_verification_of_a_table_without_a_key() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "verify_rate = 1\nbatch_rows = 100", |it| it) else { return };
    shop.database.sql("alter table shop.orders drop primary key; delete from shop.orders limit 1");
    shop.assert_equal();
    shop.server.client.send(reqwest::Method::POST, "/api/v1/sources/db/verify", &[], "");
    // Its transaction holds the table's lock once nobody else can have it.
    let lock = "set lock_wait_timeout = 0; lock tables shop.orders write";
    eventually("it reads the table", LONG, || shop.database.try_sql(lock).is_err());
    shop.database.sql("set lock_wait_timeout = 30; alter table shop.orders add column note text");
    let table = || shop.get("/api/v1/sources")["sources"][0]["tables"][0].clone();
    eventually("it has ended", LONG, || table()["activity"] == "following");
    assert!(table()["verification"]["error"].as_str().is_some_and(|error| error.contains("gave way")), "{}", table());
    shop.assert_equal();
}

#[test]
fn what_cannot_be_verified_is_told() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    for (arguments, wanted) in [
        (&["verify", "items"][..], "these are: orders"),
        (&["source", "db", "reread", "items"], "it has orders"),
        (&["source", "other", "reread"], "there is no source 'other'"),
        (&["source", "db", "retry", "orders"], "only `reread` takes a table"),
    ] {
        let (code, said) = shop.run(arguments);
        assert!(code != 0 && said.contains(wanted), "{arguments:?}: {said}");
    }
}
