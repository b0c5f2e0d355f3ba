//! A maintained view over captured and pushed tables, with a metric on it.
//!
//! Invariant: the expected numbers are those of the database's own join.

use serde_json::json;

use crate::captured_shop::{CapturedShop, LONG};
use crate::client::number;
use crate::services::database::Kind;
use crate::services::eventually;

/// The seller is on the product, and the time on the order.
const LINES: &str = r#"
[[table]]
name = "items"
key = ["id"]
columns = { id = "int", order_id = "int", product_id = "int", units = "text" }

[[table]]
name = "products"
key = ["id"]
columns = { id = "int", shop = "int" }

[[table]]
name = "bonuses"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", amount = "int", at = "timestamp" }

[[view]]
name = "lines"
maintained = true
owner = "shop"
time = "at"
sql = """
select p.shop, o.at, cast(i.units as int) * 2 as amount
from items i join moments o on o.id = i.order_id join products p on p.id = i.product_id"""

[[table]]
name = "moments"
key = ["id"]
columns = { id = "int", at = "timestamp" }

[[metric]]
name = "sold"
table = "lines"
select = ["sum(amount) as total"]
windows = ["day"]
"#;
const JOIN: &str = "shop.items i join shop.moments o on o.id = i.order_id join shop.products p on p.id = i.product_id";

/// The view is added while all runs. Its memory is so small that its rows go to the disk. Also gives the configuration with it.
fn shop_with_lines() -> Option<(CapturedShop, String)> {
    let hurried = "[query]\nview_memory = '1MiB'\n[gate]\nmq_keep = '2s'\n\
                   [slave]\narchive_grace = '2s'\nsnapshot_interval = '500ms'\nkv_keep = '1s'";
    let shop = CapturedShop::start(Kind::MariaDb, "", |config| config.replace("[slave]", hurried))?;
    shop.database.sql(
        "use shop; create table items (id int primary key, order_id int, product_id int, units varchar(9)); \
         create table products (id int primary key, shop int); create table moments (id int primary key, at timestamp null); \
         insert into moments select id, at from orders; insert into products select seq, seq % 10 from seq_0_to_99; \
         insert into items select seq, seq div 20, seq % 101, seq % 997 from seq_0_to_20999",
    );
    let tables = r#""shop.orders", "shop.items", "shop.products", "shop.moments""#;
    let config = shop.config.replace(r#""shop.orders""#, tables) + LINES;
    shop.edit_and_apply(&config);
    agrees(&shop, "2", "true");
    Some((shop, config))
}

/// The first exact answer that is new enough must be right.
fn agrees(shop: &CapturedShop, factor: &str, condition: &str) {
    let wanted = shop.in_database(&format!("select sum(units * {factor} * shop) from {JOIN} where {condition}"));
    for ours in ["select sum(amount * shop) from lines", "select sum(total * shop) from sold_day"] {
        assert_eq!(shop.server.client.settled_number(ours), wanted, "{ours}");
    }
}

#[test]
fn a_view_follows_all_its_tables_through_a_kill_changed_sql_and_a_deleted_seller() {
    let Some((mut shop, config)) = shop_with_lines() else { return };
    shop.database.sql(
        "use shop; update products set shop = 7 where id < 30; delete from moments where id % 9 = 0; \
         update moments set at = at - interval 3 day where id < 200; insert into products values (100, 3)",
    );
    agrees(&shop, "2", "true");
    let consistent = json!({ "sql": "select sum(total * shop) from sold_day", "require": "consistent" });
    let answer =
        shop.server.client.send(reqwest::Method::POST, "/api/v1/query", &[JSON], consistent.to_string()).answer();
    assert_eq!(number(&answer.rows[0][0]), shop.in_database(&format!("select sum(units * 2 * shop) from {JOIN}")));

    shop.server.kill();
    shop.database.sql("update shop.items set units = 5 where id % 50 = 0");
    shop.server = shop.sandbox.start();
    agrees(&shop, "2", "true");

    let read_ms = shop.agreed_ms();
    shop.edit_and_apply(&config.replace("* 2 as amount", "* 3 as amount, i.id as item"));
    agrees(&shop, "3", "true");
    assert_eq!(shop.server.client.settled_number("select max(item) from lines"), 19_979);
    assert_eq!(shop.agreed_ms(), read_ms, "the database was read again");

    assert_eq!(shop.run(&["delete-key", "4", "--yes"]).0, 0);
    eventually("the key is erased", LONG * 2, || shop.run(&["delete-key", "4", "--status"]).0 == 0);
    let (_, said) = shop.run(&["delete-key", "4", "--status"]);
    assert!(said.contains("products"), "it still has that seller's rows: {said}");
    shop.database.sql("update shop.products set shop = 4 where id = 31");
    agrees(&shop, "3", "shop <> 4");
}

#[test]
fn a_view_keeps_the_sales_that_its_database_purges() {
    const PURGED: &str = r#"
        [[table]]
        name = "items"
        key = ["id"]
        time = "at"
        archived_after_days = 50
        columns = { id = "int", order_id = "int", units = "int", at = "timestamp" }

        [[view]]
        name = "lines"
        maintained = true
        owner = "shop"
        time = "at"
        sql = "select o.shop, o.at, i.units * 2 as amount from items i join orders o on o.id = i.order_id"
    "#;
    let archiving = |config: String| config.replacen("time = \"at\"", "time = \"at\"\narchived_after_days = 50", 1);
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", archiving) else { return };
    shop.database.sql(
        "use shop; create table items (id int primary key, order_id int, units int, at timestamp null, \
           foreign key (order_id) references orders (id) on delete cascade); \
         insert into items select id, id, 1, at from orders",
    );
    let config = shop.config.replace(r#""shop.orders""#, r#""shop.orders", "shop.items""#) + PURGED;
    shop.edit_and_apply(&config);
    let sold = || shop.server.client.settled_number("select sum(amount) from lines");
    assert_eq!(sold(), 2_000);

    shop.database.sql("use shop; delete from items where id >= 900; delete from orders where id >= 800 or id = 1");
    assert_eq!(sold(), 1_998, "only the young order is gone");
    shop.edit_and_apply(&config.replace("units * 2", "units * 3"));
    assert_eq!(sold(), 2_997);
}

const JSON: (&str, &str) = ("Content-Type", "application/json");

#[test]
fn a_bad_row_casts_doubt_only_on_its_seller_one_without_a_seller_on_totals_and_pushed_rows_can_be_awaited() {
    let Some((shop, config)) = shop_with_lines() else { return };
    let client = &shop.server.client;
    let of_seller =
        |seller: i64| client.query(&format!("select sum(total) from sold_day where shop = {seller}")).answer();
    shop.database.sql("update shop.items set units = 'many' where id = 3");
    eventually("the doubt", LONG, || of_seller(3).quality.to_string().contains("view-uncomputable"));
    assert!((0..10).all(|seller| of_seller(seller).exact == (seller != 3)));
    shop.database.sql("update shop.items set units = 1 where id = 3");
    agrees(&shop, "2", "true");

    shop.database.sql("update shop.products set shop = null where id = 13");
    let of_all = || client.query("select sum(total) from sold_day").answer();
    eventually("the doubt about totals", LONG, || of_all().quality.to_string().contains("view-rows-without-owner"));
    assert!(!of_all().exact && (0..10).all(|seller| of_seller(seller).exact));
    let alert = "[[alert]]\nname = 'sells'\ninterval = '1s'\nquery = \"select shop from sold_day \
                 where window_start >= now() - interval '9 days' group by shop\"\n";
    shop.edit_and_apply(&format!("{config}{alert}"));
    eventually("the alert fires for each seller", LONG, || {
        shop.get("/api/v1/alerts").to_string().contains("\"state\":\"firing\"")
    });
    shop.database.sql("update shop.products set shop = 3 where id = 13");
    agrees(&shop, "2", "true");

    shop.database
        .sql("insert into shop.moments values (90000, null); insert into shop.items values (90000, 90000, 13, '1')");
    eventually("the doubt about all days", LONG, || {
        of_seller(3).quality.to_string().contains("view-rows-without-time")
    });
    let is_exact = |sql: &str| client.query(sql).answer().exact;
    assert!(!of_all().exact && (0..10).all(|seller| of_seller(seller).exact == (seller != 3)));
    assert!(is_exact("select sum(total) from sold_day where window_start >= '2000-01-01'"));
    let untimed = client.query("select count(*) from lines where at is null").answer();
    assert!(untimed.exact && untimed.rows == [[json!(1)]], "{:?}", untimed.rows);
    let of_rows = "[measure.of_rows]\nfrom = 'table.lines'\nvalue = 'sum(amount)'\n";
    let ever =
        "[[alert]]\nname = 'ever'\ninterval = '1s'\nquery = 'select shop from sold_day where shop = 3 group by shop'\n";
    shop.edit_and_apply(&format!("{config}{of_rows}{ever}"));
    assert!(!is_exact("select measure(of_rows) from measures_day where shop = 3"));
    assert!(is_exact("select measure(of_rows) from measures_day where shop = 3 and window_start >= '2000-01-01'"));
    eventually("an alert over all days is unknown", LONG, || {
        shop.get("/api/v1/alerts").to_string().contains("view-rows-without-time")
    });
    shop.database.sql("delete from shop.items where id = 90000");
    agrees(&shop, "2", "true");

    let above = "[[view]]\nname = 'above'\nmaintained = true\nowner = 'shop'\nsql = 'select shop, amount from lines'\n";
    shop.edit_and_apply(&format!(
        "{}{above}",
        config.replace("owner = \"shop\"", "owner = 'shop'\nunconfirmed = true")
    ));
    for table in ["sold_day", "lines", "above"] {
        let quality = client.query(&format!("select count(*) from {table} where shop = 1")).answer().quality;
        assert!(quality["exact"] == false && quality.to_string().contains("\"unconfirmed\""), "{table}: {quality}");
    }
    assert!(is_exact("select count(*) from items"));

    shop.edit_and_apply(
        &config.replace("i.product_id\"\"\"", "i.product_id union all select shop, at, amount from bonuses\"\"\""),
    );
    let before = client.settled_number("select sum(total) from sold_day where shop = 5");
    for amount in [100, 30] {
        let row = json!({ "id": 1, "shop": 5, "amount": amount, "at": "2026-11-22 10:00:00" });
        let token = client.ingest("bonuses", "application/x-ndjson", None, row.to_string()).body["token"].clone();
        let query = json!({ "sql": "select sum(total) from sold_day where shop = 5", "after": token });
        let answer = client.send(reqwest::Method::POST, "/api/v1/query", &[JSON], query.to_string()).answer();
        assert_eq!(number(&answer.rows[0][0]), before + amount);
    }
    let row = json!({ "shop": 5, "amount": 1, "at": "2026-11-22 10:00:00" });
    client.ingest("lines", "application/x-ndjson", None, row.to_string()).assert_problem(409, "rows for a view");
}

const COHORTS: &str = r#"
[[view]]
name = "buyer_months"
maintained = true
owner = "shop"
time = "month"
sql = """
select shop, month, min(month) over (partition by shop, buyer) as cohort
from (select distinct shop, amount as buyer, date_trunc('month', at) as month from orders) m"""

[[metric]]
name = "retention"
table = "buyer_months"
group_by = ["cohort"]
select = ["count(*) as buyers"]
windows = ["day"]

[[view]]
name = "buyer_orders"
maintained = true
owner = "shop"
time = "at"
sql = """
select shop, at, amount as buyer, date_trunc('month', min(at) over (partition by shop, amount)) as cohort from orders"""

[measure]
active = { from = "buyer_orders", value = "count(distinct buyer)" }
buyers = { from = "orders", value = "count(distinct amount)" }

[[dashboard]]
name = "both"
tiles = [{ cohorts = "buyers" }, { cohorts = "retention.buyers", by = "cohort" }, { cohorts = "active", by = "cohort" }]
"#;

#[test]
fn maintained_cohorts_equal_those_from_all_rows_also_after_first_orders_are_deleted() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "", |config| config + COHORTS) else { return };
    let mut earlier = json!(null);
    for change in ["update shop.orders set amount = crc32(id) % 40", "delete from shop.orders where id > 600"] {
        shop.database.sql(change);
        shop.server.client.settled_number("select sum(buyers) from retention_day");
        shop.server.client.settled_number("select count(*) from buyer_orders");
        shop.assert_equal();
        let tiles = shop.get("/api/v1/dashboards/both?key=3")["tiles"].clone();
        assert!(tiles[1]["quality"]["exact"] == true && tiles[1]["cohorts"] != earlier, "{tiles}");
        assert_eq!(tiles[0]["cohorts"], tiles[1]["cohorts"]);
        assert_eq!(tiles[0]["cohorts"], tiles[2]["cohorts"]);
        earlier = tiles[1]["cohorts"].clone();
    }
    let tiles = shop.get("/api/v1/dashboards/both?key=3&timezone=Asia/Tokyo")["tiles"].clone();
    assert_eq!([0, 1, 2].map(|at| tiles[at]["quality"]["exact"] == true), [true, false, false], "{tiles}");
}
