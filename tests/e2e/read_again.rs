//! A captured table is read again without its numbers dropping, and keeps the history that its database has given up.
//!
//! Invariant: all totals that are answered meanwhile are looked at, not only the last.

use crate::captured_shop::{CapturedShop, LONG};
use crate::services::database::Kind;
use crate::services::eventually;

const ITEMS: &str = r#"
[[table]]
name = "items"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", at = "timestamp" }
"#;
const CREATE_ITEMS: &str = "create table shop.items (id int primary key, shop int, order_id int, at timestamp null); \
    insert into shop.items values (1, 1, 1, now())";
const CASCADE: &str =
    "alter table shop.items add constraint c foreign key (order_id) references shop.orders (id) on delete cascade";
const COUNT_ITEMS: &str = "select count(*) from items";

fn with_items(config: &str) -> String {
    config.replace(r#"["shop.orders"]"#, r#"["shop.orders", "shop.items"]"#) + ITEMS
}

fn with_keys(config: &str, keys: &str) -> String {
    config.replacen("time = \"at\"", &format!("time = \"at\"\n{keys}"), 1)
}

fn assert_done((code, said): (i32, String)) {
    assert_eq!(code, 0, "{said}");
}

#[test]
fn the_numbers_from_before_answer_while_a_table_is_read_again() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "batch_rows = 20", |config| config) else { return };
    let assert_within = |totals: Vec<i64>, least: i64, most: i64| {
        assert!(totals.iter().all(|total| (least..=most).contains(total)), "{totals:?}");
    };
    let added =
        shop.config.replace(r#"at = "timestamp" }"#, r#"at = "timestamp", net = { type = "int", added = true } }"#);
    assert_within(shop.totals_while_read_again(|| assert_done(shop.apply(&added))), 10_000, 10_000);
    assert_eq!(shop.server.client.settled_number("select sum(net) from orders"), 7_000);
    shop.unlogged("update orders set amount = 11 where id < 100");
    assert_within(shop.totals_while_read_again(|| assert_done(shop.run(&["source", "db", "reread"]))), 10_000, 10_100);
    shop.assert_equal();
    let narrowed = || drop(shop.database.sql("alter table shop.orders modify amount tinyint"));
    assert_within(shop.totals_while_read_again(narrowed), 10_100, 10_100);
    shop.unlogged("update orders set shop = shop + 1 where id between 500 and 519");
    assert_within(shop.totals_while_read_again(|| assert_done(shop.run(&["source", "db", "reread"]))), 10_100, 10_300);
    shop.assert_equal();
}

#[test]
fn a_table_whose_columns_are_read_from_others_is_read_again() {
    let named = |config: &str, amount: &str, other: &str| {
        let columns = format!(
            r#"paid = {{ type = "int", from = ["{amount}"] }}, other = {{ type = "int", from = ["{other}"] }}"#
        );
        config.replace(r#"amount = "int""#, &columns).replace("sum(amount)", "sum(paid)")
    };
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    shop.server.kill();
    std::fs::remove_dir_all(shop.sandbox.path("data")).expect("it is there");
    shop.sandbox.configure(&named(&shop.config, "amount", "net"));
    shop.server = shop.sandbox.start();
    assert_eq!(shop.total(), 10_000);
    shop.totals_while_read_again(|| assert_done(shop.apply(&named(&shop.config, "net", "amount"))));
    assert_eq!(shop.total(), 7_000, "both columns were read before, so their types do not show the change");
}

#[test]
fn a_reading_that_is_killed_again_and_again_ends_right() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "batch_rows = 10", |config| config) else { return };
    for polls in [0, 1, 3, 6] {
        shop.database.sql("set binlog_format = STATEMENT; use shop; update orders set amount = amount + 1");
        let mut seen = 0;
        eventually("it is under way, or done", LONG, || {
            let answer = shop.answer();
            seen += i32::from(answer.is_some_and(|(_, is_exact)| !is_exact));
            seen > polls || answer == Some((shop.in_database("select sum(amount) from shop.orders"), true))
        });
        shop.server.kill();
        shop.server = shop.sandbox.start();
    }
    shop.assert_equal();
    assert_done(shop.run(&["verify"]));
}

#[test]
fn a_table_that_cannot_be_captured_is_refused_or_parked_and_one_that_comes_back_catches_up() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    let (both, items) = (with_items(&shop.config), || shop.server.client.settled_number(COUNT_ITEMS));
    let [unfit, fit] = ["id to other", "other to id"].map(|it| format!("alter table shop.items rename column {it}"));
    shop.database.sql(&format!("{CREATE_ITEMS}; {unfit}"));
    let (code, said) = shop.apply(&both);
    assert!(code != 0 && said.contains("'id'"), "{said}");
    shop.database.sql(&fit);
    assert_done(shop.apply(&both));
    eventually("its rows count", LONG, || items() == 1);

    let (code, said) = shop.apply(&shop.config);
    assert!(code == 0 && said.contains("table 'items' is left out, and keeps its rows"), "{said}");
    shop.database
        .sql("insert into shop.items values (2, 2, 2, now()); update shop.orders set amount = 11 where id = 1");
    shop.assert_equal();
    assert_done(shop.apply(&both));
    eventually("it has caught up", LONG, || items() == 2);

    shop.database.sql(&format!("{unfit}; {CASCADE}; delete from shop.orders where id = 2"));
    shop.assert_equal();
    assert!(!shop.server.client.query(COUNT_ITEMS).answer().exact, "it may have changed unseen");
    eventually("status names it", LONG, || shop.run(&["status"]).1.contains("'items' is not captured"));
    shop.database.sql(&fit);
    assert_eq!(items(), 1);
}

#[test]
fn rows_that_the_database_archives_go_on_counting_through_verifying_and_reading_again() {
    let archiving = |config: String| with_keys(&config, "archived_after_days = 50");
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    shop.database
        .sql("delete from shop.orders where id >= 900 or id = 1; update shop.orders set amount = 15 where id = 800");
    assert_eq!(shop.total(), 9_995, "an old order may still change, and a young one be deleted");
    shop.unlogged("delete from orders where id >= 850");
    assert_done(shop.run(&["verify"]));
    let totals = shop.totals_while_read_again(|| assert_done(shop.run(&["source", "db", "reread", "orders"])));
    assert!(totals.iter().all(|total| *total == 9_995), "{totals:?}");
    shop.unlogged("update orders set shop = shop + 1 where id between 600 and 609");
    assert_eq!((shop.run(&["verify"]).0, shop.total()), (10, 9_995), "they have moved, and were not archived");
    let (code, said) = shop.apply(&shop.config.replace("archived_after_days = 50", ""));
    assert!(code == 0 && said.contains("stays with archived_after_days = 50; 65535 drops"), "{said}");
    shop.totals_while_read_again(|| {
        let (code, said) = shop.apply(&shop.config.replace("archived_after_days = 50", "archived_after_days = 65535"));
        assert!(code == 0 && said.contains("loses the rows that its database has archived"), "{said}");
    });
    shop.assert_equal();
}

#[test]
fn the_last_update_of_a_purged_row_counts_once_though_its_table_is_read_again() {
    let archiving = |config: String| with_keys(&config, "archived_after_days = 50");
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    let update_and_purge = |id: i64| {
        format!(
            "use shop; update orders set amount = 15 where id = {id}; delete from orders where id >= {id}; \
             set binlog_format = STATEMENT; delete from orders where id = {id} div 100"
        )
    };
    shop.totals_while_read_again(|| drop(shop.database.sql(&update_and_purge(900))));
    assert_eq!(shop.total(), 9_995);
    shop.server.kill();
    shop.database.sql(&format!("{}; set binlog_format = ROW; {}", update_and_purge(800), update_and_purge(700)));
    shop.server = shop.sandbox.start();
    assert_eq!(shop.total(), 9_985);
    shop.server.kill();
    shop.database.sql(
        "use shop; update orders set amount = 15 where id = 600; delete from orders where id >= 600; \
         alter table orders add extra int first; set binlog_format = STATEMENT; delete from orders where id = 6",
    );
    shop.server = shop.sandbox.start();
    assert_eq!(shop.total(), 9_980, "the columns have moved since the update");
    assert_done(shop.run(&["verify"]));
}

#[test]
fn i1_an_update_that_a_reading_skips_puts_old_days_in_doubt_only_if_its_row_is_purged() {
    let archiving = |config: String| with_keys(&config, "archived_after_days = 50");
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    // The columns move between the cause of the reading and its start.
    let migrate = |mut shop: CapturedShop, updated: i64, purged: i64| {
        shop.server.kill();
        shop.database.sql(&format!(
            "use shop; set binlog_format = STATEMENT; delete from orders where id = {purged} div 100; set binlog_format = ROW; \
             alter table orders add extra_{updated} int first; update orders set amount = 15 where id = {updated}; \
             delete from orders where id >= {purged}"
        ));
        shop.server = shop.sandbox.start();
        shop
    };
    let shop = migrate(shop, 899, 900);
    assert_eq!(shop.total(), 9_995);
    let shop = migrate(shop, 800, 800);
    let quality = || shop.server.client.query("select sum(total) from sales_day").body["quality"].to_string();
    eventually("the doubt", LONG, || quality().contains("old-row-ambiguous"));
    let recent = "select sum(total) from sales_day where window_start > current_date - 20";
    assert!(shop.server.client.settled_number(recent) > 0);
    assert_done(shop.run(&["source", "db", "reread"]));
    assert_eq!(shop.total(), 9_985, "the operator has accepted the row as it was");
    shop.server.kill();
    shop.database
        .sql("use shop; update orders set at = now() - interval 70 day where id = 2; delete from orders where id = 2");
    shop.sandbox.configure(
        &shop.config.replace("amount = \"int\",", "amount = \"int\", net = { type = \"int\", added = true },"),
    );
    let server = shop.sandbox.start();
    eventually("the doubt about a row that has become old", LONG, || {
        server.client.query("select sum(total) from sales_day").body["quality"]
            .to_string()
            .contains("old-row-ambiguous")
    });
}

#[test]
fn i1_an_update_whose_rows_the_log_lacks_puts_the_days_of_archived_rows_in_doubt() {
    let archiving = |config: String| with_keys(&config, "archived_after_days = 50");
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    let (plain, prepared) = (["begin", "commit"], ["xa start 'a'", "xa end 'a'; xa prepare 'a'; xa commit 'a'"]);
    let (text, minimal) = ("binlog_format = STATEMENT", "binlog_row_image = MINIMAL");
    for (id, setting, [begin, end]) in [(999, text, plain), (998, minimal, plain), (997, minimal, prepared)] {
        shop.database.sql(&format!(
            "use shop; set {setting}; {begin}; update orders set amount = 15 where id = {id}; delete from orders where id = {id}; {end}"
        ));
        let quality = || shop.server.client.query("select sum(total) from sales_day").body["quality"].to_string();
        eventually(setting, LONG, || quality().contains("old-row-ambiguous"));
        assert_done(shop.run(&["source", "db", "reread"]));
        assert_eq!(shop.total(), 10_000, "the operator has accepted the row as it was");
    }
}

#[test]
fn an_update_of_an_old_row_counts_between_two_purges_that_the_log_has_no_rows_of() {
    let archiving = |config: String| with_keys(&config, "archived_after_days = 50");
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    shop.totals_while_read_again(|| {
        shop.database.sql(
            "alter table shop.orders partition by range (id) \
             (partition young values less than (800), partition old values less than (900), partition oldest values less than (1000))",
        );
        assert_done(shop.run(&["source", "db", "reread"]));
    });
    shop.server.kill();
    shop.database.sql(
        "use shop; alter table orders drop partition oldest; update orders set amount = 15 where id = 800; \
         alter table orders truncate partition old",
    );
    shop.server = shop.sandbox.start();
    assert_eq!(shop.total(), 10_005);
}

#[test]
fn a_table_with_loaded_rows_is_captured_only_from_a_day_that_is_given() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config + ITEMS) else { return };
    shop.database.sql(CREATE_ITEMS);
    let export = "id,shop,at\n7,1,2020-01-01 10:00:00\n1,1,2024-01-01 10:00:00\n";
    std::fs::write(shop.sandbox.path("items.csv"), export).expect("writing the export");
    assert_done(shop.run(&["ingest", "items", "items.csv"]));
    let both = shop.config.replace(r#"["shop.orders"]"#, r#"["shop.orders", "shop.items"]"#);
    let (code, said) = shop.apply(&both);
    assert!(code != 0 && said.contains("loaded or pushed") && said.contains("captured_from"), "{said}");
    assert_done(shop.apply(&format!("{both}captured_from = '2023-01-01'")));
    let young = "select count(*) from items where at > '2025-01-01'";
    eventually("it is read", LONG, || shop.server.client.settled_number(young) == 1);
    assert_eq!(shop.server.client.settled_number("select sum(id) from items"), 8);
}

#[test]
fn rows_that_were_loaded_while_a_table_was_not_captured_stay_when_it_comes_back() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config + ITEMS) else { return };
    shop.database.sql(CREATE_ITEMS);
    assert_done(shop.apply(&shop.config.replace(r#"["shop.orders"]"#, r#"["shop.items"]"#)));
    std::fs::write(shop.sandbox.path("old.csv"), "id,shop,amount,at\n2000,1,5,2020-01-01 10:00:00\n")
        .expect("writing the export");
    assert_done(shop.run(&["ingest", "orders", "old.csv"]));
    let (code, said) = shop.apply(&shop.config);
    assert!(code != 0 && said.contains("loaded or pushed"), "{said}");
    shop.database.sql("delete from shop.orders where id = 1");
    assert_done(shop.apply(&with_keys(&shop.config, "captured_from = '2021-01-01'")));
    eventually("it is read", LONG, || shop.answer() == Some((9_995, true)));
}

#[test]
fn a_reading_that_was_ordered_outlasts_a_kill_and_a_source_is_renamed_without_one() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "verify_every = '0s'", |config| config) else { return };

    shop.unlogged("delete from orders where id = 2");
    assert_done(shop.run(&["source", "db", "reread"]));
    shop.server.kill();
    shop.server = shop.sandbox.start();
    eventually("it is read", LONG, || shop.answer() == Some((9_990, true)));

    let renamed = shop.config.replace(r#"name = "db""#, r#"name = "other""#);
    shop.sandbox.configure(&renamed);
    shop.unlogged("delete from orders where id = 3");
    assert_done(shop.apply(&renamed));
    eventually("it is read under its new name", LONG, || shop.answer() == Some((9_980, true)));
}

#[test]
fn exports_of_earlier_days_count_beside_captured_rows_and_none_twice() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    let export =
        shop.database.sql("set time_zone = '+00:00'; select concat_ws(',', id, shop, amount, at) from shop.orders");
    let export = format!("id,shop,amount,at\n2000,1,5,2020-01-01 10:00:00\n{export}");
    std::fs::write(shop.sandbox.path("export.csv"), export).expect("writing the export");
    let (code, said) = shop.run(&["ingest", "orders", "export.csv"]);
    assert!(code != 0 && said.contains("captured_from"), "{said}");
    let day = shop.database.sql("set time_zone = '+00:00'; select date(at) from shop.orders where id = 500");
    assert_done(shop.apply(&with_keys(&shop.config, &format!("captured_from = '{}'", day.trim()))));
    assert_ne!(shop.run(&["ingest", "orders", "export.csv"]).0, 0, "the database brings some of its rows");
    for id in ["first", "second"] {
        assert_done(shop.run(&["ingest", "orders", "export.csv", "--id", id, "--skip-bad", &format!("{id}.csv")]));
        assert_eq!(shop.total(), 10_005);
    }
    shop.database.sql("delete from shop.orders where id >= 900 or id = 1");
    assert_done(shop.run(&["verify"]));
    shop.totals_while_read_again(|| assert_done(shop.run(&["source", "db", "reread"])));
    assert_eq!(shop.total(), 9_995, "earlier days do not follow the database");
    assert!(shop.apply(&shop.config).1.contains("stays captured from"));
    shop.server.kill();
    shop.server = shop.sandbox.start();
    assert_done(shop.run(&["verify"]));
    assert_eq!(shop.total(), 9_995);
    shop.database.sql("update shop.orders set at = now() where id = 800");
    eventually("status names it", LONG, || shop.run(&["status"]).1.contains("moved across captured_from"));
}
