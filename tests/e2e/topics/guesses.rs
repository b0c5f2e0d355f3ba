//! Messages that look like others: nothing is guessed from them, and the advice that they get works.

use serde_json::Value::Null;

use super::*;

const UNREADABLE: &str = "cannot be counted";

fn of_database(name: &str, mut message: Value) -> Value {
    message["source"]["db"] = name.into();
    message
}

#[test]
fn the_snapshot_of_a_second_database_discards_no_rows_of_the_first() {
    let Some(topic) = Topic::new("shards", 1, &[]) else { return };
    let of = |name, part, id| of_database(name, snapshot(part, row(id, 1, id)));
    topic.send(&[of("east", "first", 1), of("west", "first", 2)]);
    let shop = Shop::of(&topic);
    assert_eq!(shop.lacks("another snapshot", "Order `pass`"), "1 2 3");
    topic.send(&[of("east", "last", 4), of("west", "last", 8)]);
    assert_eq!(shop.lacks("another snapshot", "Order `pass`"), "1 4 15");
    shop.order("pass");
    shop.has("1 4 15");

    topic.send(&[of("west", "first", 2), of("west", "last", 8)]);
    shop.lacks("another snapshot", "`pass`");
    shop.order("reread");
    assert_eq!(shop.lacks("another snapshot", "`pass`"), "1 4 15");
}

#[test]
fn a_database_that_has_replaced_another_is_counted_from_its_snapshot_on_an_order() {
    let Some(topic) = Topic::new("replaced", 1, &[]) else { return };
    let at = |message, ms: i64| with(message, "ts_ms", ms);
    topic.send(&[at(of_database("old", created(row(1, 1, 1))), 1)]);
    topic.send(
        &[("first", 2), ("last", 4)].map(|(part, id)| at(of_database("new", snapshot(part, row(id, 1, id))), id)),
    );
    let shop = Shop::of(&topic);
    shop.lacks("another snapshot", "Order `reread`");
    shop.order("reread");
    shop.has("1 2 6");
}

#[test]
fn routed_partitions_are_counted_from_a_snapshot_only_if_it_has_all_that_may_have_rows() {
    let Some(topic) = Topic::new("routed", 1, &[]) else { return };
    let of = |table: &str, mut message: Value| {
        message["source"]["table"] = table.into();
        message
    };
    let read = |table, ids: [i64; 2]| {
        let [first, last] = ids.map(|id| row(id, 1, id));
        [of(table, snapshot("first_in_data_collection", first)), of(table, snapshot("last_in_data_collection", last))]
    };
    topic.send(&[read("north", [1, 2]), read("south", [4, 8])].concat());
    let shop = Shop::of(&topic);
    shop.has("1 4 15");
    topic.send(&[of("north", created(row(16, 1, 16))), of("west", created(row(32, 1, 32)))]);
    topic.send(&[read("north", [1, 16]), read("south", [4, 8])].concat());
    shop.lacks("another snapshot", "Order `reread`");
    shop.order("reread");
    assert_eq!(shop.lacks("another snapshot", "`pass`"), "1 6 63", "the snapshot lacks the rows of west");

    topic.send(&[of("west", envelope("t", Null, Null))]);
    topic.send(&[read("north", [1, 16]), read("south", [4, 64])].concat());
    eventually("it is read", WITHIN, || shop.lacks(UNREADABLE, "truncated") == "1 7 127");
    shop.order("reread");
    shop.has("1 4 85");
}

#[test]
fn an_unwrapped_delete_removes_its_row_with_the_configuration_that_init_writes() {
    let Some(topic) = Topic::new("unwrapped.orders", 1, &[]) else { return };
    for (id, amount, is_deleted) in [(1, 1, "false"), (2, 2, "false"), (2, 4, "false"), (1, 1, "true")] {
        let message = with(row(id, 1, amount), "__deleted", is_deleted).to_string();
        topic.send_bytes(0, json!({ "id": id }).to_string().as_bytes(), Some(message.as_bytes()), None);
    }
    let sandbox = Sandbox::new("");
    assert!(sandbox.run(&["init", "--force", &format!("{}/unwrapped.orders", topic.url())]).status.success());
    let written = std::fs::read_to_string(sandbox.path("holdfast.toml")).expect("it was written");
    assert!(!written.contains("deleted"), "{written}");
    sandbox.configure(&written.replace("[cluster]", "[cluster]\npartitions = 3"));
    assert_eq!(Shop::resume(sandbox).exact("select sum(amount) from orders_day"), "4");
    Shop::start(&topic.config("json").replace("[\"id\"]", "[]")).lacks(UNREADABLE, "needs a table with a `key`");
}

#[test]
fn an_order_counts_once_it_has_a_merchant_and_a_null_of_unknown_origin_is_missing() {
    let Some(topic) = Topic::new("merchants", 1, &[]) else { return };
    let of_nobody = |id| with(row(id, 0, id), "shop", Null);
    topic.send(&[created(row(1, 1, 1)), created(of_nobody(2)), envelope("u", row(1, 1, 1), of_nobody(1))]);
    let shop = Shop::of(&topic);
    assert_eq!(shop.lacks(UNREADABLE, "it has no 'shop'"), "");
    topic.send(&[envelope("u", of_nobody(2), row(2, 1, 2)), envelope("d", of_nobody(1), Null)]);
    shop.has("1 1 2");
    topic.send(&[envelope("d", of_nobody(2), Null)]);
    shop.lacks(UNREADABLE, "it does not say which 'shop' the row had");
}

#[test]
fn a_default_is_a_real_merchant_in_a_whole_row_and_a_path_leads_into_json() {
    let Some(topic) = Topic::new("defaults", 1, &[]) else { return };
    let fields = json!([
        { "field": "shop", "type": "int32", "default": 1 },
        { "field": "amount", "type": "string", "optional": true },
        { "field": "meta", "type": "string", "optional": true, "name": "io.debezium.data.Json" },
    ]);
    let typed =
        |payload| json!({ "schema": { "fields": [{ "field": "after", "fields": fields }] }, "payload": payload });
    let order = |id, meta: Value| with(row(id, 1, id), "meta", meta);
    let from_web = order(1, r#"{"from": {"channel": "w\u0065b"}}"#.into());
    let unpaid = with(from_web.clone(), "at", Null);
    topic.send(&[created(unpaid.clone()), envelope("u", unpaid, from_web)].map(typed));
    topic.send(&[created(order(2, "{}".into())), created(order(4, Null))].map(typed));
    let column = "note = { type = 'text', from = 'meta.from.channel' }";
    let shop = Shop::start(&topic.config("debezium").replace("note = \"text\"", column));
    shop.has("1 3 7");
    assert_eq!(shop.exact("select note from orders order by id"), "web, null, null");
    topic.send(&[typed(envelope("d", json!({ "id": 2, "shop": 1, "amount": null, "at": null, "meta": null }), Null))]);
    shop.lacks(UNREADABLE, "it does not say which 'shop' the row had");
}
