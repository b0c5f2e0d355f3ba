//! Rows of child tables go with their parents', on every kind of server.
//!
//! Invariant: everyday deletes are followed without reading a table again. All else reads it again, or is refused.

use crate::sandbox::Sandbox;
use crate::services::database::{Kind, PASSWORD};
use crate::services::eventually;
use crate::setup::LONG;
use crate::whole_shop::{SCHEMA, WholeShop, insert_orders};

#[test]
fn children_and_their_children_go_with_their_parents_on_every_server() {
    let again = insert_orders(2..3);
    let stories = [
        "delete from orders where id = 1; delete from order_items where id = 110",
        &format!("begin; delete from orders where id = 2; {again} delete from orders where id = 2; {again} commit"),
        "replace into orders values (3, 1, 1, 1, '2026-11-01'); insert into order_items values (35, 3, 1, 1, 1)",
        "insert into orders values (4, 1, 1, 1, '2026-11-01') on duplicate key update merchant_id = 9",
        "set foreign_key_checks = 0; delete from orders where id = 5; update orders set id = 1012 where id = 12",
        "begin; update order_items set order_id = 13 - order_id where id in (60, 70); delete from orders where id = 6; commit",
        "begin; delete from orders where id = 8; rollback",
        "delete o, i from orders o join order_items i on i.order_id = o.id where i.id = 90",
        "delete o, i from orders o join order_items i on i.order_id = o.id where o.id = 10",
        // More than a batch holds, so the transaction is published in parts.
        "alter table order_items add index (price); delete from orders where id > 50",
    ];
    for kind in Kind::ALL {
        let Some(mut shop) = WholeShop::start(kind) else { continue };
        for story in stories {
            shop.sql(story);
            shop.assert_children(story);
        }
        shop.server.kill();
        shop.database.sql("delete from shop.orders where id in (3, 20)");
        shop.server = shop.sandbox.start();
        shop.assert_children("a replay");
        assert_eq!(shop.readings(), 0, "{kind:?}");
        shop.sql("delete from refunds where id = 21; update orders set id = 1021 where id = 21");
        shop.assert_children("another key");
    }
}

#[test]
fn what_cannot_be_followed_has_the_child_read_again() {
    let Some(shop) = WholeShop::start(Kind::MariaDb) else { return };
    for story in [
        "xa start 'a'; delete from orders where id = 1; xa end 'a'; xa prepare 'a'; xa commit 'a'",
        "set binlog_format = statement; delete from orders where id = 2",
        "alter table order_items drop foreign key of_order; delete from orders where id = 3",
        "set foreign_key_checks = 0; alter table order_items add foreign key (order_id) references orders (id) on delete cascade",
    ] {
        let before = shop.readings();
        shop.sql(story);
        shop.assert_children(story);
        assert!(shop.readings() > before, "{story}");
        shop.sql("delete from orders order by id desc limit 1");
        shop.assert_children("the next delete");
    }
    shop.sql("set sql_log_bin = 0; delete from orders where id = 4");
    assert_eq!(shop.run("verify").0, Some(10));
    shop.assert_children("a verification");

    shop.sql("alter table orders change total sum_total int; delete from orders where id = 5");
    let is_parked = || shop.run("status").1.contains("its rows are deleted with those of 'orders'");
    eventually("the child is parked with its parent", LONG, is_parked);
    let is_exact = || shop.server.client.query("select count(*) from item_options").body["quality"]["exact"] == true;
    eventually("its answers say so", LONG, || !is_exact());
    shop.sql("alter table orders change sum_total total int");
    shop.assert_children("the parent fits again");
}

const CARTS: &str = r#"
tables = ["shop.carts", "shop.picks"]
[[table]]
name = "carts"
key = ["code"]
columns = { code = "text" }
[[table]]
name = "picks"
key = ["id"]
parent = { table = "carts", column = "cart" }
columns = { id = "int", cart = "text" }
"#;

#[test]
fn text_keys_cascade_as_their_collation_says_and_set_null_has_the_child_read_again() {
    let schema = "use shop; create table carts (code varchar(9) primary key); create table picks (id int primary key, \
        cart varchar(9), constraint of_cart foreign key (cart) references carts (code) on delete cascade); \
        insert into carts values ('a'), ('b'), ('c'); insert into picks values (1, 'a'), (2, 'b'), (3, 'B '), (4, 'c')";
    let Some(shop) = WholeShop::start_with(Kind::MariaDb, schema, CARTS) else { return };
    let picks = "select * from picks order by id";
    for (code, readings) in [("none", 0), ("a", 0), ("b", 1)] {
        shop.sql(&format!("delete from carts where code = '{code}'"));
        shop.assert_equal(code, &[(picks, picks)]);
        assert_eq!(shop.readings(), readings, "{code}");
    }
    shop.sql(
        "alter table picks drop foreign key of_cart, add foreign key (cart) references carts (code) on delete set null",
    );
    let (code, said) = shop.run("doctor --config holdfast.toml");
    assert!(code == Some(0) && said.contains("a delete in shop.carts"), "{said}");
    for code in ["none", "c"] {
        shop.sql(&format!("insert into carts values ('x{code}'); delete from carts where code = 'x{code}'"));
        shop.assert_equal(code, &[(picks, picks)]);
    }
    assert!(shop.readings() > 2);
}

#[test]
fn init_offers_the_tables_around_the_orders_and_follows_their_cascades() {
    let sandbox = Sandbox::new("");
    let Some(database) = Kind::MariaDb.start_if_installed(&[]) else { return };
    database.sql(&format!(
        "{SCHEMA} {} create table visits (id int primary key, order_id int, \
         foreign key (order_id) references orders (id) on delete set null)",
        insert_orders(1..9)
    ));
    std::fs::write(sandbox.path("password"), PASSWORD).expect("writing the file");
    let url = database.url_of("holdfast", "shop");
    for (flags, succeeds, part) in [
        ("", true, "related tables are left out: 'order_items', 'refunds', 'visits', 'products'"),
        ("--keep visits.order_id", false, "has it read again after each delete"),
        ("--keep order_items.product_id,quantity,price,category,refunds.amount", true, "table refunds"),
    ] {
        let command = format!("init {url} --password-file password --force {flags}");
        let output = sandbox.run(&command.split_whitespace().collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() == succeeds && said.contains(part), "{flags}: {said}");
    }
    let shop = WholeShop { server: sandbox.start(), database, sandbox };
    let queries =
        ["select * from order_items order by id", "select * from products order by id", "select count(*) from refunds"];
    for statement in ["do 0", "delete from orders where id = 2"] {
        shop.sql(statement);
        shop.assert_equal(statement, &queries.map(|query| (query, query)));
    }
}

#[test]
fn an_xa_delete_that_has_a_child_read_again_still_counts_for_the_parent() {
    let schema = "use shop; create table carts (code varchar(9) primary key); create table picks (id int primary key, \
        cart varchar(9), foreign key (cart) references carts (code) on delete set null); \
        insert into carts values ('a'), ('b'); insert into picks values (1, 'a'), (2, 'b')";
    let Some(shop) = WholeShop::start_with(Kind::MariaDb, schema, &CARTS.replace("parent =", "# parent =")) else {
        return;
    };
    let queries = ["select count(cart) from picks", "select count(*) from carts"].map(|query| (query, query));
    shop.assert_equal("the snapshot", &queries);
    shop.sql("xa start 'a'; delete from carts where code = 'a'; xa end 'a'; xa prepare 'a'; xa commit 'a'");
    shop.assert_equal("the commit", &queries);
}
