//! Tables, columns and metrics that come while the shop sells.
//!
//! Invariant: SQL over the source says what the new ones must be, and the others stay exact.

use std::time::Duration;

use serde_json::{Value, json};

use crate::platform::Platform;
use crate::workload::Shop;

fn answered(platform: &mut Platform, sql: &str) -> Result<String, String> {
    let answer = platform.query("query-1", sql)?;
    match &answer["quality"]["exact"] {
        Value::Bool(true) => Ok(answer["rows"].to_string()),
        _ => Err(answer["quality"].to_string()),
    }
}

#[test]
fn a_column_a_table_and_metrics_come_and_go_while_the_shop_sells_and_processes_are_killed() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let shop = Shop::open(platform.source.url_of("root", "shop"), 77);
    platform.wait_sold();
    platform.wait_following();
    platform.source.sql(
        "alter table shop.orders add column coupon varchar(9) not null default 'none'; \
         update shop.orders set coupon = 'MAY' where order_id % 3 = 0; \
         create table shop.refunds (id int primary key, merchant_id int not null, amount decimal(9,2), at datetime not null); \
         insert into shop.refunds values (1, 1, 5.5, '2026-01-05'), (2, 2, 7.25, '2026-01-05'), (3, 1, 1, '2026-01-06')",
    );
    let mut wanted = platform.get("query-0", "/api/v1/definitions").expect("it is known");
    let tables = wanted["table"].as_array_mut().expect("tables");
    let orders = tables.iter_mut().find(|table| table["name"] == "orders").expect("it is there");
    orders["columns"]["coupon"] = json!({ "type": "text", "added": true });
    let columns = json!({ "id": "int", "merchant_id": "int", "amount": "decimal(9,2)", "at": "timestamp" });
    tables.push(json!({
        "name": "refunds", "key": ["id"], "partition_by": "merchant_id", "time": "at", "columns": columns
    }));
    let metrics = wanted["metric"].as_array_mut().expect("metrics");
    let select = json!(["count(*) as n", "sum(amount) as amount"]);
    metrics.push(json!({
        "name": "coupons", "table": "orders", "group_by": ["coupon"], "select": select, "windows": ["day"]
    }));
    metrics.push(json!({ "name": "refunds", "table": "refunds", "select": select, "windows": ["month"] }));
    wanted["source"][0]["tables"].as_array_mut().expect("its tables").push(json!("shop.refunds"));
    let changed = platform.put("query-0", "/api/v1/definitions", &wanted).expect("rows allow it");
    assert_eq!(changed["changes"].as_array().map(Vec::len), Some(5), "{changed}");
    for name in ["slave-0", "capture-0", "master-0", "capture-1", "slave-1"] {
        platform.node(name).kill();
        std::thread::sleep(Duration::from_millis(150));
        platform.node(name).start();
    }
    platform
        .source
        .sql("insert into shop.refunds values (4, 3, 2.5, '2026-02-06'); delete from shop.refunds where id = 2");
    std::thread::sleep(Duration::from_secs(2));
    shop.close();
    platform.wait_exact();
    let coupons = "select coupon, count(*), sum(amount) from shop.orders where paid_at is not null group by coupon order by coupon";
    let truth = platform.source.sql(coupons).replace('\t', "|");
    platform.wait("orders by coupon are what the source says", |platform| {
        let found =
            answered(platform, "select coupon, sum(n), sum(amount) from coupons_day group by coupon order by coupon")?;
        let found = found.trim_matches(['[', ']']).replace("],[", "\n").replace('"', "").replace(',', "|");
        if found == truth.trim_end() { Ok(()) } else { Err(format!("{found}\nand not\n{truth}")) }
    });
    platform.wait("refunds are what the source says", |platform| {
        let found = answered(platform, "select sum(n), sum(amount) from refunds_month")?;
        if found == r#"[["3","9.00"]]"# || found == r#"[[3,"9.00"]]"# { Ok(()) } else { Err(found) }
    });
    drop_both(&mut platform);
}

/// The database loses the column first, as it happens when nobody thinks of holdfast.
fn drop_both(platform: &mut Platform) {
    platform.source.sql("alter table shop.orders drop column coupon");
    let mut wanted = platform.get("query-0", "/api/v1/definitions").expect("it is known");
    for table in wanted["table"].as_array_mut().expect("tables") {
        match table["name"].as_str() {
            Some("orders") => table["columns"]["coupon"]["dropped"] = json!(true),
            Some("refunds") => table["dropped"] = json!(true),
            _ => {}
        }
    }
    wanted["metric"].as_array_mut().expect("metrics").retain(|it| it["name"] != "coupons" && it["name"] != "refunds");
    wanted["source"][0]["tables"].as_array_mut().expect("its tables").pop();
    platform.put("query-0", "/api/v1/definitions", &wanted).expect("both are marked");
    platform.source.sql("drop table shop.refunds; delete from shop.orders where order_id % 2 = 0");
    platform.wait_exact();
    let truth = format!("[[{}]]", platform.source.sql("select count(*) from shop.orders").trim_end());
    platform.wait("rows that came with a coupon are deleted without one", |platform| {
        let found = answered(platform, "select count(*) from orders")?;
        if found == truth { Ok(()) } else { Err(format!("{found} and not {truth}")) }
    });
    platform.wait("the serving database has no results of a dropped metric", |platform| {
        let found = platform.hot.sql("select count(*) from holdfast.coupons_day");
        if found.trim_end() == "0" { Ok(()) } else { Err(found) }
    });
}
