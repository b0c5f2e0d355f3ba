//! Tables that have only some of a database table's rows, or the same rows by another time and owner.
//!
//! Invariant: the expected numbers are the database's own.

use crate::captured_shop::{CapturedShop, LONG};
use crate::client::CSV;
use crate::services::database::Kind;
use crate::services::eventually;

const PAYMENTS: &str = r#"
[[table]]
name = "payments"
key = ["id"]
partition_by = "payee"
time = "paid"
where = "paid is not null"
columns = { id = "int", payee = { type = "int", from = "net" }, amount = "int", paid = "timestamp" }
"#;
const CHILDREN: &str = r#"
[[table]]
name = "items"
key = ["id"]
parent = { table = "orders", column = "order_id" }
where = "id % 2 = 0"
columns = { id = "int", order_id = "int" }

[[table]]
name = "taxes"
key = ["id"]
parent = { table = "items", column = "item_id" }
columns = { id = "int", item_id = "int" }
"#;

fn with_where(config: &str, condition: &str) -> String {
    config.replacen("time = \"at\"", &format!("time = \"at\"\nwhere = \"{condition}\""), 1)
}

fn agrees(shop: &CapturedShop, ours: &str, theirs: &str) {
    let wanted = shop.in_database(theirs);
    eventually(&format!("{ours} gives {wanted}"), LONG, || shop.server.client.settled_number(ours) == wanted);
}

fn has_rows_where(shop: &CapturedShop, condition: &str) {
    for ours in ["select sum(total) from sales_day", "select sum(amount) from orders"] {
        agrees(shop, ours, &format!("select sum(amount) from shop.orders where {condition}"));
    }
}

#[test]
fn rows_enter_and_leave_a_table_by_its_where_also_after_that_has_changed() {
    let first = "shop is not null and amount >= 10";
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", |config| with_where(&config, first)) else { return };
    for statement in [
        "update orders set amount = 3 where id < 300",
        "update orders set amount = 12, shop = shop + 1 where id < 100",
        "update orders set shop = null where id % 7 = 0; update orders set amount = null where id % 11 = 0",
        "update orders set shop = 2 where id % 14 = 0; delete from orders where id % 5 = 0",
    ] {
        shop.database.sql(&format!("use shop; {statement}"));
        has_rows_where(&shop, first);
    }
    assert_eq!(shop.run(&["verify"]).0, 0);

    let second = "shop > 4 and amount < 12";
    let before = shop.total();
    shop.database.sql("alter user holdfast@'127.0.0.1' account lock; kill user holdfast");
    shop.edit_and_apply(&shop.config.replace(first, second));
    eventually("the former rows are not exact", LONG, || shop.answer() == Some((before, false)));
    shop.database.sql("alter user holdfast@'127.0.0.1' account unlock");
    has_rows_where(&shop, second);
    shop.edit_and_apply(&shop.config);
    has_rows_where(&shop, first);
    shop.server.kill();
    shop.sandbox.configure(&shop.config.replace(first, second));
    shop.server = shop.sandbox.start();
    has_rows_where(&shop, second);
    assert_eq!(shop.run(&["verify"]).0, 0);
}

#[test]
fn a_where_that_could_not_be_kept_to_is_refused() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    let filtered = with_where(&shop.config, "amount > 0");
    for (config, reason) in [
        (with_where(&shop.config, "net > 0"), "'net'"),
        (with_where(&shop.config, "amount"), "a condition is bool"),
        (with_where(&shop.config, "at < now()"), "now()"),
        (filtered.replacen("key =", "archived_after_days = 30\nkey =", 1), "old rows could not be filtered"),
        (format!("{filtered}snapshot = false"), "needs snapshot = true"),
        (format!("{filtered}{PAYMENTS}"), "no [[source]] captures it"),
    ] {
        let (code, said) = shop.apply(&config);
        assert!(code != 0 && said.contains(reason), "{reason}: {said}");
    }
    shop.edit_and_apply(&filtered);
    shop.edit_and_apply(&format!("{filtered}dropped = true"));
    eventually("pushed rows are refused", LONG, || {
        let reply = shop.server.client.ingest("orders", CSV, None, "id,shop,amount,at\n1,1,0,2026-01-01 00:00:00\n");
        assert_eq!(reply.status, 409);
        reply.body.to_string().contains("`where`")
    });
}

#[test]
fn deletes_cascade_through_rows_that_a_where_leaves_out() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    shop.database.sql(
        "use shop; \
         create table items (id int primary key, order_id int, foreign key (order_id) references orders (id) on delete cascade); \
         create table taxes (id int primary key, item_id int, foreign key (item_id) references items (id) on delete cascade); \
         insert into items select id, id div 2 from orders; insert into taxes select id, id from items",
    );
    let all =
        with_where(&shop.config, "id >= 5").replace("\"shop.orders\"", "'shop.orders', 'shop.items', 'shop.taxes'");
    shop.edit_and_apply(&(all + CHILDREN));
    for below in [0, 10] {
        shop.database.sql(&format!("delete from shop.orders where id < {below}"));
        agrees(&shop, "select count(*) from items", "select count(*) from shop.items where id % 2 = 0");
        agrees(&shop, "select count(*) from taxes", "select count(*) from shop.taxes");
    }
}

#[test]
fn a_metric_moves_to_a_second_table_of_the_same_rows_with_another_time_and_owner() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config) else { return };
    shop.database.sql("use shop; alter table orders add paid timestamp null; update orders set paid = '2026-03-04 12:00' where id < 400");
    let (code, said) = shop.apply(&shop.config.replace("partition_by = \"shop\"", "partition_by = \"amount\""));
    assert!(code != 0 && said.contains("`partition_by` of table 'orders'") && said.contains("`into`"), "{said}");

    let source = shop.config[shop.config.find("[[source]]").expect("it has one")..].replace("\"db\"", "\"paid\"");
    let both = format!("{}{source}into = 'payments'\n{PAYMENTS}", shop.config);
    let paid = "select sum(amount) from shop.orders where date(paid) = '2026-03-04'";
    shop.edit_and_apply(&both);
    shop.database.sql("update shop.orders set amount = 11, paid = '2026-03-04 13:00' where id % 3 = 0");
    agrees(&shop, "select sum(amount) from payments", paid);
    shop.assert_equal();

    let (before, after) = (shop.total(), shop.in_database(paid));
    shop.edit_and_apply(&both.replace("table = \"orders\"", "table = \"payments\""));
    eventually("the metric has moved", LONG, || {
        let total = shop.total();
        assert!([before, after].contains(&total), "{total}");
        total == after
    });
    let moved =
        both.replace("table = \"orders\"", "table = \"payments\"").replacen("key =", "dropped = true\nkey =", 1);
    assert!(shop.apply(&moved).1.contains("mark source 'db' with dropped = true"));
    let moved = moved.replacen("kind =", "dropped = true\nkind =", 1);
    eventually("the old table is dropped", LONG, || shop.apply(&moved).0 == 0);
    shop.database.sql("update shop.orders set paid = null where id < 50");
    agrees(&shop, "select sum(total) from sales_day where payee = 7 and window_start = '2026-03-04'", paid);
}
