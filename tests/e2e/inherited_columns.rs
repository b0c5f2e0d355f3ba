//! Captured items that have their order's owner and time.
//!
//! Invariant: the expected numbers are those of the database's own join.

use std::time::Duration;

use crate::captured_shop::{CapturedShop, LONG};
use crate::erasure::{ERASED, KEPT, files_with};
use crate::sandbox::{BINARY, Sandbox, run_bounded};
use crate::services::database::Kind;
use crate::services::eventually;
use crate::services::python;

const ITEMS: &str = r#"
[[table]]
name = "items"
key = ["id"]
parent = { table = "orders", column = "order_id" }
partition_by = "shop"
time = "at"
[table.columns]
id = "int"
order_id = "int"
amount = "int"
note = "text"
shop = { type = "int", inherited = true }
at = { type = "timestamp", inherited = true }
whole = { type = "int", inherited = true, from = "amount" }
"#;

/// The items are added while all runs. Also gives the configuration with them.
fn shop_with_items(edit: impl Fn(String) -> String) -> Option<(CapturedShop, String)> {
    let shop = CapturedShop::start(Kind::MariaDb, "save = '50ms'", edit)?;
    shop.database.sql(
        "use shop; create table items (id int primary key, order_id int, amount int, note text); \
         insert into items select seq, seq div 3, seq % 7, '' from seq_0_to_3099",
    );
    let config = shop.config.replace(r#""shop.orders""#, r#""shop.orders", "shop.items""#) + ITEMS;
    shop.edit_and_apply(&config);
    agrees(&shop, "items", "true");
    Some((shop, config))
}

fn agrees(shop: &CapturedShop, table: &str, condition: &str) {
    let join = format!("shop.items i join shop.orders o on o.id = order_id where {condition}");
    let wanted = shop.in_database(&format!("select sum(i.amount * shop + o.amount) from {join}"));
    let ours = format!("select sum(amount * shop + whole) from {table}");
    eventually(&format!("{ours} gives {wanted}"), LONG, || shop.server.client.settled_number(&ours) == wanted);
}

#[test]
fn consistent_answers_over_three_levels_equal_the_database_at_a_commit_through_failures_and_all_converge() {
    let (sandbox, mut check) = (Sandbox::new(""), python::check("sources.joins"));
    check.args([BINARY, "--seeds", "6", "--jobs", "2"]).env("TMPDIR", sandbox.path(""));
    let finished = run_bounded(check, Duration::from_secs(900));
    assert_eq!(finished.code(), 0, "{}{}", String::from_utf8_lossy(&finished.output.stdout), finished.stderr());
}

#[test]
fn verification_repairs_the_index_and_a_parents_where_holds_for_its_children() {
    let Some((shop, config)) = shop_with_items(|config| config) else { return };
    // The second order has no items yet, so only the index differs.
    shop.database.sql("delete from shop.items where order_id = 6");
    for (table, order) in [("items", 5), ("orders", 6)] {
        shop.unlogged(&format!("update orders set shop = 9 where id = {order}"));
        assert_eq!(shop.run(&["verify", table]).0, 10);
        shop.database.sql(&format!("insert into shop.items values (900{order}, {order}, 5, '')"));
        agrees(&shop, "items", "true");
    }
    shop.edit_and_apply(&config.replacen("time = \"at\"", "time = \"at\"\nwhere = 'amount > 3'", 1));
    shop.database
        .sql("use shop; xa start 'x'; update orders set amount = id % 9; xa end 'x'; xa prepare 'x'; xa commit 'x'");
    agrees(&shop, "items", "o.amount > 3");
    assert_eq!(shop.run(&["verify"]).0, 0);
}

#[test]
fn a_second_source_reads_a_parent_and_its_child_under_other_names_and_mistakes_are_refused() {
    let Some((shop, config)) = shop_with_items(|config| config) else { return };
    for (right, wrong, remedy) in [
        (r#""shop.orders", "#, "", "must capture its parent"),
        (r#""shop.items""#, r#""shop.orders as items""#, "second [[source]]"),
        ("kind = \"mysql\"", "kind = \"mysql\"\nsnapshot = false", "snapshot = true"),
        ("}\npartition_by = \"shop\"", "}", "inherit 'shop'"),
        ("[table.columns]", "archived_after_days = 9\n[table.columns]", "needs the same archived_after_days"),
        ("[table.columns]", "captured_from = '2020-01-01'\n[table.columns]", "captured_from"),
        ("from = \"amount\"", "from = \"net\"", "has no column 'net'"),
        ("from = \"amount\"", "from = \"at\"", "one type"),
    ] {
        let (code, said) = shop.apply(&config.replace(right, wrong));
        assert!(code != 0 && said.split_whitespace().collect::<Vec<_>>().join(" ").contains(remedy), "{said}");
    }
    let mut again = config[config.find("[[table]]").expect("it has tables")..].to_owned();
    for name in ["orders", "items", "sales", "db"] {
        again = again.replace(&format!("\"{name}\""), &format!("\"{name}_2\""));
        again = again.replace(&format!("shop.{name}"), &format!("shop.{name} as {name}_2"));
    }
    shop.edit_and_apply(&(config + &again));
    agrees(&shop, "items_2", "true");
    shop.database.sql("update shop.orders set shop = id % 3");
    ["items", "items_2"].iter().for_each(|table| agrees(&shop, table, "true"));
}

#[test]
fn erasure_covers_the_index_its_copies_and_later_children_without_reading_the_database_again() {
    let hurried = "[gate]\nmq_keep = '2s'\n[slave]\narchive_grace = '1s'\nsnapshot_interval = '500ms'\nkv_keep = '1s'";
    let Some((shop, _)) = shop_with_items(|config| config.replace("[slave]", hurried)) else { return };
    let in_index = |text| {
        files_with(&shop.sandbox.path("data"), text).iter().filter(|it| it.iter().any(|it| it == "join-index")).count()
    };
    // Values are stored in pieces of 8 bytes.
    let (erased, kept, read_ms) = (&ERASED[..8], &KEPT[..8], shop.agreed_ms());
    shop.database.sql(&format!("update shop.items set note = '{erased}' where order_id = 14"));
    eventually("the disk and cold have the row", LONG, || in_index(erased) >= 2);
    assert_eq!(shop.run(&["delete-key", "4", "--yes"]).0, 0);
    eventually("the key is erased", LONG * 2, || shop.run(&["delete-key", "4", "--status"]).0 == 0);
    assert_eq!(in_index(erased), 0);
    shop.database.sql(&format!("insert into shop.items values (9000, 24, 1, '{erased}'), (9001, 25, 1, '{kept}')"));
    eventually("the disk and cold have the other row", LONG, || in_index(kept) >= 2);
    agrees(&shop, "items", "shop <> 4");
    assert_eq!((in_index(erased), shop.agreed_ms()), (0, read_ms));
    shop.database.sql("update shop.orders set shop = 5 where id = 34");
    agrees(&shop, "items", "shop <> 4");
    assert_eq!(in_index(erased), 0);
}

#[test]
fn a_parents_new_zone_reaches_its_children_and_a_contradicting_foreign_key_is_refused() {
    let Some((shop, config)) = shop_with_items(|config| config) else { return };
    shop.database.sql("use shop; alter table orders modify at datetime; update orders set at = '2026-01-02 12:00'");
    for (zone, hour) in [("datetime_zone = 'Asia/Tokyo'", 3), ("", 12)] {
        shop.edit_and_apply(&config.replacen("time = \"at\"", &format!("time = \"at\"\n{zone}"), 1));
        let count = format!("select count(*) from items where at = '2026-01-02T{hour:02}:00:00Z'");
        eventually(&count, LONG, || shop.server.client.settled_number(&count) == 3_000);
    }
    shop.database.sql(
        "use shop; set foreign_key_checks = 0; create index net on orders (net); \
         alter table items add foreign key (order_id) references orders (net)",
    );
    let (code, said) = shop.apply(&config.replace("from = \"amount\"", "from = \"id\""));
    assert!(code != 0 && said.contains("'net'"), "{said}");
}

#[test]
fn the_gap_for_a_merchants_unreadable_rows_ends_with_its_erasure() {
    let Some((shop, _)) = shop_with_items(|config| config) else { return };
    shop.database.sql(
        "alter table shop.items modify amount bigint unsigned; update shop.items set amount = ~0 where order_id = 4",
    );
    eventually("the gap", LONG, || {
        shop.server.client.query("select count(*) from items").body.to_string().contains("mend them")
    });
    assert_eq!(shop.run(&["delete-key", "4", "--yes"]).0, 0);
    agrees(&shop, "items", "shop <> 4");
}
