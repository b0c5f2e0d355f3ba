//! Sources, rights and schemas change while all runs.

use crate::captured_shop::{CapturedShop, LONG};
use crate::services::database::Kind;
use crate::services::eventually;

const COLUMNS: &str = "(id int primary key, shop int, amount int, at timestamp null) charset utf8mb4";

fn becomes(shop: &CapturedShop, total: i64, is_exact: bool) {
    eventually(&format!("{total}, exact: {is_exact}"), LONG, || shop.answer() == Some((total, is_exact)));
}

#[test]
fn a_shard_on_another_server_is_added_verified_dropped_and_added_again() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", |it| it) else { return };
    let other = Kind::MariaDb.start_if_installed(&[]).expect("the first has started");
    other.sql(&format!("create table shop.orders {COLUMNS}; insert into shop.orders values (1, 1, 7, now())"));
    let source = shop.config[shop.config.find("[[source]]").expect("it has one")..].replace("\"db\"", "\"east\"");
    let both = shop.config.clone() + &source.replace(&shop.database.port().to_string(), &other.port().to_string());
    assert!(shop.apply(&both).1.contains("from = \"@source\""));
    let both =
        both.replace("\"timestamp\"", "\"timestamp\", server = { type = 'text', from = '@source', added = true }");

    let (code, said) = shop.apply(&both);
    assert!(code == 0 && said.contains("files of the capture nodes"), "{said}");
    eventually("the status says why", LONG, || shop.run(&["status"]).1.contains("no such [[source]]"));
    becomes(&shop, 10_000, false);
    shop.sandbox.configure(&both);
    becomes(&shop, 10_007, true);
    assert_eq!(shop.server.client.settled_number("select sum(amount) from orders where server = 'east'"), 7);

    other.sql("insert into shop.orders values (2, null, 20, now())");
    becomes(&shop, 10_007, false);
    assert_eq!(shop.run(&["verify"]).0, 0, "each compares its own rows, also unreadable ones");
    other.sql("update shop.orders set shop = 2");
    shop.database.sql("truncate shop.orders; insert into shop.orders values (1, 1, 100, 0, now())");
    becomes(&shop, 127, true);

    shop.server.kill();
    shop.sandbox.configure(&both[..both.rfind("[[source]]").expect("it has two")]);
    shop.server = shop.sandbox.start();
    eventually("an omitted shard stays", LONG, || shop.run(&["status"]).1.contains("no such [[source]]"));

    shop.edit_and_apply(&format!("{both}dropped = true\n"));
    becomes(&shop, 100, true);
    assert_eq!(shop.get("/api/v1/sources")["sources"].as_array().map(Vec::len), Some(1));
    shop.edit_and_apply(&both);
    becomes(&shop, 127, true);
}

#[test]
fn rows_of_a_table_that_the_user_cannot_see_are_never_removed() {
    let shards = |config: String| config.replace("[\"shop.orders\"]", "['shop%.orders']\ninto = 'orders'");
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", shards) else { return };
    let tenant = |name: &str| format!("create database {name}; create table {name}.orders {COLUMNS}; ");
    shop.database.sql(&(tenant("shop2") + "insert into shop2.orders values (1, 77, 5, now())"));
    becomes(&shop, 10_005, true);
    let (code, said) = shop.run(&["verify"]);
    assert!(code == 1 && said.contains("grant select on `shop2`.`orders`"), "{said}");
    shop.run(&["source", "db", "reread"]);
    becomes(&shop, 10_005, false);
    shop.server.kill();
    shop.server = shop.sandbox.start();
    eventually("it is still known", LONG, || shop.run(&["status"]).1.contains("shop2"));
    shop.database.sql("grant select on shop2.orders to holdfast@'127.0.0.1'");
    becomes(&shop, 10_005, true);

    shop.unlogged(&tenant("shop3"));
    shop.database.sql("insert into shop3.orders values (1, 78, 1, now())");
    eventually("its first row shows it", LONG, || shop.run(&["status"]).1.contains("shop3"));
    shop.database.sql("drop database shop3");
    becomes(&shop, 10_005, true);
}

#[test]
fn a_swapped_table_is_verified_at_once_and_another_definition_has_it_read_again() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |it| it) else { return };
    shop.database.sql(
        "use shop; create table _orders_new like orders; insert into _orders_new select * from orders where id < 400; \
         rename table orders to _orders_old, _orders_new to orders",
    );
    becomes(&shop, 4_000, true);
    let verification = &shop.get("/api/v1/sources")["sources"][0]["tables"][0]["verification"];
    assert!(verification["surplus"] == 600 && verification["is_read_again"] == true, "{verification}");
    shop.unlogged("alter table orders modify amount int after net");
    shop.run(&["verify"]);
    shop.database.sql("insert into shop.orders (id, shop, amount, net, at) values (5000, 1, 3, 900, now())");
    becomes(&shop, 4_003, true);
}

#[test]
fn keys_and_statements_that_cannot_change_captured_values_cause_no_reading() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |it| it) else { return };
    let before_ms = shop.agreed_ms();
    shop.database.sql(
        "use shop; create table coupons (id int primary key); insert into coupons values (7); \
         alter table orders add foreign key (net) references coupons (id) on delete set null; delete from coupons; \
         create database percona; create table percona.checksums (n int); set binlog_format = statement; \
         replace into percona.checksums (n) select count(*) from shop.orders; set binlog_format = row; delete from orders limit 1",
    );
    becomes(&shop, 9_990, true);
    assert_eq!(shop.agreed_ms(), before_ms);
}

#[test]
fn a_widened_column_keeps_its_stored_rows_and_gets_those_that_did_not_fit() {
    let narrow =
        |it: String| it.replace("amount = \"int\"", "amount = 'decimal(3,0)'").replace("count(*)", "max(amount)");
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", narrow) else { return };
    assert_eq!(shop.run(&["backup", "rows-are-in-files-now"]).0, 0);
    shop.database.sql("insert into shop.orders values (5000, 1, 2000000, 0, now())");
    becomes(&shop, 10_000, false);
    assert!(shop.apply(&shop.config.replace("(3,0)", "(9,1)")).1.contains("digits before the point"));
    shop.edit_and_apply(&shop.config.replace("(3,0)", "(24,0)"));
    becomes(&shop, 2_010_000, true);
    assert!(shop.apply(&shop.config).1.contains("stays decimal(24,0)"));
    shop.server.kill();
    shop.server = shop.sandbox.start();
    shop.assert_equal();
    assert_eq!(shop.server.client.settled_number("select max(n) from sales_day"), 2_000_000);
    let moved = shop.config.replace("[cluster]", "[cluster]\ntimezone = 'Etc/GMT+3'");
    assert!(shop.apply(&moved).1.contains("time zone is UTC, and cannot change"));
}

#[test]
fn a_log_that_is_reset_under_a_quiet_reader_is_noticed() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |it| it) else { return };
    shop.database.sql("reset master; delete from shop.orders limit 1");
    becomes(&shop, 9_990, true);
}
