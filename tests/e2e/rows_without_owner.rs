//! Children that are left out, since they inherit no owner.
//!
//! Invariant: the expected counts are those of the database's own join.

use serde_json::{Value, json};

use crate::captured_shop::{CapturedShop, LONG};
use crate::sandbox::Running;
use crate::services::database::Kind;
use crate::services::eventually;

const SECRET: &str = "-has-a-token-of-enough-letters";
const ITEMS: &str = r#"
[[table]]
name = "items"
key = ["id"]
parent = { table = "orders", column = "order_id" }
partition_by = "shop"
where = "id > 0"
columns = { id = "int", order_id = "int", shop = { type = "int", inherited = true } }
"#;
const COUNT: &str = "select count(*) from items";

fn wait_for_count(shop: &CapturedShop) {
    let join = "shop.items i left join shop.orders o on o.id = order_id";
    let rows = shop.in_database(&format!("select count(*) from {join} where i.id > 0 and shop is null"));
    let client = &shop.server.client;
    eventually(&format!("the status counts {rows} rows without an owner"), LONG, || {
        shop.get("/api/v1/cluster")["rows_without_owner"] == json!({ "items": rows })
    });
    let gauge = format!(r#"holdfast_rows_without_owner{{source="db",table="items"}} {rows}"#);
    eventually(&gauge, LONG, || shop.get("/metrics").as_str().is_some_and(|text| text.lines().any(|it| it == gauge)));
    eventually("exact answers count them", LONG, || {
        let quality = &client.query(COUNT).body["quality"];
        quality["exact"] == true && quality["rows_without_owner"].as_i64().unwrap_or(0) == rows
    });
}

fn token(name: &str, key: &str) -> String {
    format!("[[http.tokens]]\nname = '{name}'\ntoken = '{name}{SECRET}'\nscopes = ['query', 'rows']\n{key}\n")
}

fn count_for(server: &Running, name: &str) -> Value {
    let bearer = format!("Bearer {name}{SECRET}");
    let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
    let reply =
        server.client.send(reqwest::Method::POST, "/api/v1/query", &headers, json!({ "sql": COUNT }).to_string());
    assert!(reply.status == 200 || reply.is_busy(), "{}", reply.body);
    reply.body["quality"]["rows_without_owner"].clone()
}

#[test]
fn rows_without_an_owner_are_counted_across_a_crash_until_their_parent_comes() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "save = '50ms'", |config| config) else { return };
    shop.database.sql(
        "use shop; create table items (id int primary key, order_id int); \
         insert into items values (-1, 2000), (1, 4), (2, 5), (3, 2000), (4, 2000), (5, 2001), (6, null)",
    );
    let config = shop.config.replace(r#""shop.orders""#, r#""shop.orders", "shop.items""#) + ITEMS;
    shop.edit_and_apply(&config);
    wait_for_count(&shop);
    assert!(shop.run(&["status"]).1.contains("items leaves out rows without an owner: 4"));
    let of_one = shop.server.client.query("select count(*) from items where shop = 4").answer();
    assert_eq!(of_one.quality["rows_without_owner"], Value::Null);

    shop.database.sql("use shop; delete from orders where id = 5; insert into items values (7, 2001)");
    wait_for_count(&shop);
    shop.server.kill();
    shop.database.sql("insert into shop.orders values (2000, 4, 1, 1, now())");
    let shop = CapturedShop { server: shop.sandbox.start(), ..shop };
    wait_for_count(&shop);

    shop.database.sql("update shop.items set order_id = 2000");
    wait_for_count(&shop);

    shop.server.terminate(LONG);
    shop.database.sql("insert into shop.items values (8, 2002)");
    shop.sandbox.configure(&[config, token("operator", ""), token("merchant", "key = 4")].concat());
    let server = shop.sandbox.start();
    eventually("an operator is told", LONG, || count_for(&server, "operator") == 1);
    assert_eq!(count_for(&server, "merchant"), Value::Null);
}
