//! Pushed orders with their items inside.
//!
//! Invariant: an order counts with all its items, or is refused with the place and a way out.

use std::fs;

use serde_json::{Value, json};

use crate::client::{CSV, NDJSON, Reply, now_ms};
use crate::sandbox::{Running, Sandbox};

pub const SHOP: &str = r#"
cluster.partitions = 2

[[metric]]
name = "sold"
table = "items"
where = "status = 'paid'"
select = ["count(*) as items", "max(quantity) as most", "sum(quantity * price) as revenue"]
windows = ["day"]

[[table]]
name = "orders"
key = ["id"]
version = "version"
partition_by = "shop"
time = "day"
columns = { id = "int", shop = "int", version = "int", status = "text", day = "date", line_items = "text" }

[[table]]
name = "items"
key = ["order_id", "id"]
parent = { table = "orders", column = "order_id", array = "line_items" }
partition_by = 'shop'
time = "day"
[table.columns]
id = "int"
order_id = "int"
quantity = "int"
price = { type = "decimal(8,2)", from = "price_set.shop_money.amount" }
shop = { type = "int", inherited = true }
status = { type = "text", inherited = true }
day = { type = "date", inherited = true }
"#;
const OF_ORDERS: &str = "[[metric]]\nname = 'placed'\ntable = 'orders'\nwindows = ['day']\n";

pub fn run(sandbox: &Sandbox, command: &str, succeeds: bool) -> String {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{command}: {said}");
    said
}

pub fn rows(running: &Running, sql: &str) -> Value {
    json!(running.client.settled(sql, now_ms()).rows)
}

fn apply(sandbox: &Sandbox, config: &str, succeeds: bool) -> String {
    fs::write(sandbox.path("next.toml"), config).expect("writing the file");
    run(sandbox, "definitions apply --config next.toml", succeeds)
}

fn order(id: i64, version: i64, items: &str) -> String {
    format!(r#"{{"id":{id},"version":{version},"status":"paid","day":"2020-01-01","line_items":{items}}}"#) + "\n"
}

fn push(running: &Running, key: Option<&str>, body: String) -> Reply {
    running.client.ingest("orders?set.shop=42", NDJSON, key, body)
}

#[test]
fn a_token_and_an_idempotency_key_cover_the_items() {
    let sandbox = Sandbox::new(SHOP);
    let running = sandbox.start();
    let revenue = |after: &Reply| {
        let query = json!({ "sql": "select revenue from sold_day", "after": after.body["token"], "keys": [42] });
        json!(
            running.client.block_on(running.client.http.post_query(query.to_string())).expect("it runs").answer().rows
        )
    };
    let items =
        r#"[{"id":1,"quantity":2,"price_set":{"shop_money":{"amount":"1.5"}},"status":"sent"},{"id":2,"price":4}]"#;
    let first = push(&running, Some("a"), order(1, 1, items));
    assert_eq!(revenue(&first), json!([["3.00"]]));
    let told = json!([first.body["ignored_columns"], first.body["missing_columns"]]);
    assert_eq!(told, json!([["line_items.status"], ["line_items.quantity"]]));
    assert_eq!(
        rows(&running, "select id, quantity, price from items order by 1"),
        json!([[1, 2, "1.50"], [2, null, "4.00"]])
    );
    assert_eq!(push(&running, Some("a"), order(1, 1, items)).receipt().duplicate, 1);
    push(&running, Some("a"), order(1, 1, &items.replace("1.5", "1.6"))).assert_problem(422, "another item");
    assert_eq!(revenue(&push(&running, None, order(1, 2, r#"[{"id":2,"quantity":1,"price":4}]"#))), json!([["4.00"]]));
    assert_eq!(revenue(&push(&running, None, order(1, 3, "[]"))), json!([]));
}

#[test]
fn a_bad_array_fails_its_request_and_a_load_can_skip_its_order() {
    let sandbox = Sandbox::new(SHOP);
    let (running, good) = (sandbox.start(), order(1, 1, r#"[{"id":1}]"#));
    for (bad, column, reason) in [
        (order(2, 1, r#"[{"id":1},{"id":2,"price":1.234}]"#), "line_items.1.price", "digits after the point"),
        (order(2, 1, r#"[{"id":1},{"id":"1"}]"#), "line_items.1", "the key of item 0"),
        (order(2, 1, r#"[{"sku":1}]"#), "line_items.0.id", "'sku'"),
        (order(2, 1, r#"[{"id":1,"_op":"delete"}]"#), "line_items.0._op", "all items that remain"),
        (order(2, 1, "[null]"), "line_items.0", "must be a JSON object"),
        (order(2, 1, r#"{"id":1}"#), "line_items", "not a JSON array"),
        (order(2, 1, &json!(vec![0; 10_001]).to_string()), "line_items", "more than 10000"),
        (order(2, 1, "[]").replace("line_items", "lines"), "line_items", "partial=true"),
        (order(2, 1, "[]").replace("paid", &"x".repeat(4_097)), "status", "each item inherits"),
    ] {
        let Reply { status, body, .. } = push(&running, None, good.clone() + &bad);
        assert_eq!(json!([status, body["line"], body["column"]]), json!([422, 2, column]), "{body}");
        assert!(body["reason"].to_string().contains(reason), "{body}");
    }
    let header = "id,shop,version,day,line_items\n";
    for array in ["", "x"] {
        running.client.ingest("orders", CSV, None, format!("{header}1,42,1,,{array}\n")).assert_problem(422, array);
    }
    running.client.ingest("items", NDJSON, None, r#"{"id":1}"#).assert_problem(409, "items alone");
    assert_eq!(rows(&running, "select id from orders union all select id from items"), json!([]));
    fs::write(sandbox.path("a.json"), good + &order(2, 1, r#"[{"id":2},{"id":"x"}]"#)).expect("it is ours");
    run(&sandbox, "ingest orders a.json --set shop=42 --skip-bad bad.json", true);
    assert!(fs::read_to_string(sandbox.path("bad.json")).expect("it is there").contains("line_items.1.id"));
    fs::write(sandbox.path("b.csv"), format!(r#"{header}3,42,1,2020-01-01,"[{{""id"":5}}]""#)).expect("it is ours");
    run(&sandbox, "ingest orders b.csv", true);
    assert!(run(&sandbox, "ingest items b.csv", false).contains("inside those of 'orders'"));
    assert_eq!(rows(&running, "select order_id, id from items order by 1"), json!([[1, 1], [3, 5]]));
}

#[test]
fn an_item_has_the_values_that_a_plain_row_would() {
    let columns = "columns = { id = 'int', n = 'int', d = 'decimal(28,3)', f = 'double', t = 'text', b = 'bool', at = 'timestamp', day = 'date' }";
    let sandbox = Sandbox::new(&format!(
        "cluster = {{ partitions = 1, timezone = 'Asia/Tokyo' }}\n[[table]]\nname = 'plain'\nkey = ['id']\n{columns}\n\
         [[table]]\nname = 'items'\nkey = []\nparent = {{ table = 'events', column = 'id', array = 'lines' }}\n{columns}\n\
         [[table]]\nname = 'events'\nkey = ['id']\n\
         columns = {{ id = 'int', lines = {{ type = 'text', from = 'data.lines' }}, n = {{ type = 'int', from = 'lines.0.n' }} }}"
    ));
    let values = r#"[{"id":1,"n":-9223372036854775808,"d":-0.005,"f":1e-300,"t":"\"ü\\\n\u0000","b":"t","at":"0001-01-02T00:00:00.000001Z","day":"0001-01-01"},
        {"id":2,"n":"7","d":"9999999999999999999999999.999","f":0.1,"t":12,"b":false,"at":"22.11.2026 10:03","day":"9999-12-31"},
        {"id":3,"n":8,"d":0,"t":"","at":null},{"id":4}]"#;
    let running = sandbox.start();
    running.client.ingest("plain", NDJSON, None, values).receipt();
    let events = format!(r#"[{{"id":1,"lines":{values}}},{{"id":2,"data":{{"lines":{values}}}}}]"#);
    running.client.ingest("events", NDJSON, None, events).receipt();
    let of = |table: &str| rows(&running, &format!("select n, d, f, t, b, at, day from {table} order by n"));
    assert_eq!([of("items where id = 1"), of("items where id = 2")], [of("plain"), of("plain")]);
    let changes = format!(
        r#"[{{"_op":"delete","id":1,"lines":[{{"n":1}}]}},{{"_op":"update","id":3,"lines":[{{"n":5}},{{"n":5}}],"_before":{{"id":2,"data":{{"lines":{values}}}}}}}]"#
    );
    running.client.ingest("events", NDJSON, None, changes).receipt();
    assert_eq!(rows(&running, "select id, n from items"), json!([[3, 5], [3, 5]]));
}

#[test]
fn items_and_their_columns_can_be_added_while_orders_come() {
    let (orders, _) = SHOP[SHOP.find("[[table]]").expect("a table")..].split_once("\n\n").expect("two tables");
    let sandbox = Sandbox::new(&format!("cluster.partitions = 2\n{}", orders.replace(r#", line_items = "text""#, "")));
    let (running, items) = (sandbox.start(), r#"[{"id":1,"sku":"a"}]"#);
    push(&running, None, order(1, 1, items) + &order(4, 1, items)).receipt();
    let shop = SHOP.replace(r#"line_items = "text""#, "line_items = { type = 'text', added = true }");
    apply(&sandbox, &shop, true);
    push(&running, None, order(1, 2, items) + &order(2, 2, items) + &order(3, 2, items)).receipt();
    let more = shop
        + "sku = { type = 'text', added = true }\nv = { type = 'int', added = true, inherited = true, from = 'version' }";
    apply(&sandbox, &more, true);
    push(&running, None, order(2, 3, items) + &order(3, 3, "[]")).receipt();
    assert_eq!(rows(&running, "select order_id, sku, v from items order by 1"), json!([[1, null, null], [2, "a", 3]]));
    let other = more.replace("from = 'version'", "from = 'id'");
    assert!(apply(&sandbox, &other, false).contains("are fixed"));
    running.kill();
    sandbox.configure(&other);
    assert!(run(&sandbox, "up --data data --config holdfast.toml", false).contains("are fixed"));
}

#[test]
fn definitions_of_items_that_cannot_be_right_are_refused() {
    let plain = SHOP.replace(r#", array = "line_items""#, "");
    let sandbox = Sandbox::new(&plain.replace(", inherited = true", ""));
    let _running = sandbox.start();
    let url = sandbox.url().replace("http://", "mysql://user@");
    let source = &format!("[[source]]\nname = 'db'\nkind = 'mysql'\nurl = '{url}'\ntables = ['shop.orders']");
    for (config, reason) in [
        (plain, "nothing fills them"),
        (SHOP.to_owned(), "it must be new"),
        (SHOP.replace(r#""int", inherited = true"#, r#""int""#), "For a seller on the item"),
        (SHOP.replace("partition_by = 'shop'", ""), "must have the owner"),
        (SHOP.replace(r#", line_items = "text""#, ""), "needs a column for the array"),
        (SHOP.replace(r#"["order_id", "id"]"#, "['status']"), "may be null"),
        (SHOP.replace("'shop'", "'shop'\nversion = 'quantity'"), "follow their parent"),
        ([SHOP, "line_items = { type = 'text', inherited = true }"].concat(), "cannot be inherited"),
        (format!("{SHOP}{OF_ORDERS}select = ['count(*) as n']\ngroup_by = ['line_items']"), "is an array"),
        (format!("{SHOP}{OF_ORDERS}select = ['count(line_items) as n']"), "is an array"),
        ([SHOP, source].concat(), "is for pushed rows"),
    ] {
        let said = apply(&sandbox, &config, false);
        assert!(said.contains(reason), "{reason}: {said}");
    }
}

/// `-1` inserts, `12` updates and `2-` deletes. A row is a quantity with the note "x"; `a` and `n` are 1 with another note and with none.
fn lines_of(shop: usize, changes: &str) -> String {
    let row = |name: char, ids: [i64; 2]| {
        let note = (name != 'n').then_some(if name == 'a' { "a" } else { "x" });
        let items =
            ids.map(|id| json!({ "id": id, "quantity": name.to_digit(10).unwrap_or(1), "price": id, "note": note }));
        json!({ "id": 1, "shop": shop, "version": 1, "day": "2020-01-01", "note": note, "line_items": items })
    };
    let line = |change: &str| {
        let [old, new] = [0, 1].map(|at| char::from(change.as_bytes()[at]));
        let mut sent = row(if new == '-' { old } else { new }, [1, 2]);
        match (old, new) {
            ('-', _) => {}
            (_, '-') => sent["_op"] = json!("delete"),
            _ => (sent["_op"], sent["_before"]) = (json!("update"), row(old, [2, 1])),
        }
        sent.to_string() + "\n"
    };
    changes.split_whitespace().map(line).collect()
}

#[test]
fn old_rows_cancel_their_rows_whatever_the_order_of_items_and_across_changes_of_columns() {
    let shop = SHOP.replace("version = \"version\"", "").replace("quantity * price", "quantity");
    let note = "note = { type = 'text', added = true }";
    for next in [
        format!("{shop}{note}"),
        format!("{shop}version = {{ type = 'int', added = true, inherited = true }}"),
        shop.replace(r#"line_items = "text""#, &format!("line_items = 'text', {note}")),
        shop.replace(r#"from = "price_set.shop_money.amount""#, "dropped = true"),
    ] {
        let sandbox = Sandbox::new(&shop);
        let running = sandbox.start();
        // Before the change of columns, after it, and the quantities if they are exact.
        let histories = [
            ("-1 23 12", "", Some(json!([[3]]))),
            ("-1 23", "12", Some(json!([[3]]))),
            ("-1 2-", "12", Some(json!([]))),
            ("-1", "12 21", Some(json!([[1]]))),
            ("-2 13", "2a a1", Some(json!([[3]]))),
            ("-1 12 23", "12", None),
            ("-1 12 23", "12 -3", Some(json!([[3]]))),
            ("", "-n a2 na", Some(json!([[2]]))),
            ("-1", "an na", None),
        ];
        let histories = || histories.iter().enumerate().filter(|(_, it)| next.contains(note) || !it.1.contains('a'));
        let send = |lines: String| running.client.ingest("orders?wait=20s", NDJSON, None, lines).receipt();
        send(histories().map(|(shop, it)| lines_of(shop, it.0)).collect());
        fs::write(sandbox.path("next.toml"), &next).expect("writing the file");
        run(&sandbox, "definitions apply --yes --config next.toml", true);
        send(histories().map(|(shop, it)| lines_of(shop, it.1)).collect());
        for (shop, (before, after, expected)) in histories() {
            let found = exact_rows(&running, &format!("select quantity from items where shop = {shop} and id = 1"));
            assert_eq!(found, *expected, "{before}, then {after}: {next}");
        }
    }
}

fn exact_rows(running: &Running, sql: &str) -> Option<Value> {
    let reply =
        running.client.block_on(running.client.http.post_query(json!({ "sql": sql }).to_string())).expect("it runs");
    reply.body["quality"]["exact"].as_bool().expect(sql).then(|| reply.body["rows"].clone())
}

#[test]
fn the_forms_of_a_file_apply_to_its_items_only_if_those_agree() {
    let sandbox =
        Sandbox::new(&(SHOP.replace("status = \"text\",", "status = 'text', total = 'double',") + "sent = 'date'"));
    let running = sandbox.start();
    let load = |prices: [&str; 2], succeeds| {
        let items = json!([{ "id": 1, "price": prices[0], "sent": "03/04/2020" }, { "id": 2, "price": prices[1], "sent": "23/04/2020" }]);
        let items = items.to_string().replace('"', "\"\"");
        let file = format!("id;shop;version;day;total;line_items\n1;42;1;2020-01-01;12,50;\"{items}\"\n");
        fs::write(sandbox.path("a.csv"), file).expect("it is ours");
        run(&sandbox, "ingest orders a.csv", succeeds)
    };
    assert!(load(["12.500", "1"], false).contains("line_items.0.price"));
    for (prices, first) in [(["12.500", "1,50"], "12500.00"), (["12.50", "1"], "12.50")] {
        load(prices, true);
        assert_eq!(rows(&running, "select price, sent from items where id = 1"), json!([[first, "2020-04-03"]]));
    }
}

#[test]
fn an_array_shows_only_as_its_items_and_can_be_renamed() {
    let sandbox = Sandbox::new(SHOP);
    let running = sandbox.start();
    push(&running, None, order(1, 1, r#"[{"id":1}]"#)).receipt();
    assert_eq!(rows(&running, "select * from orders"), json!([["2020-01-01", 42, 1, 1, "paid"]]));
    let renamed = SHOP
        .replace("line_items", "lines")
        .replace(r#"lines = "text""#, "lines = { type = 'text', was = 'line_items' }");
    let said = apply(&sandbox, &renamed, true);
    assert!(said.contains("renamed to 'lines'") && !said.contains("parent"), "{said}");
}
