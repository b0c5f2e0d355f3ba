//! What each format leaves out, invents or encodes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::Value::Null;

use super::*;
use crate::services::free_port;
use crate::zone_rows;

const UNREADABLE: &str = "cannot be counted";
const AT_TEN: &str = "select count(*) from orders where \"at\" = '2026-11-22T10:00:00Z'";
pub const TEN_MS: i64 = 1_795_341_600_000;

/// With Kafka Connect's schema. The amount is 1250, before its scale.
pub fn with_schema(id: i64, scale: &str, (unit, at): (&str, i64)) -> Value {
    let fields = json!([
        { "field": "id", "type": "int64", "parameters": { "__debezium.source.column.type": "BIGINT UNSIGNED" } },
        { "field": "amount", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": { "scale": scale } },
        { "field": "at", "type": "int64", "name": format!("io.debezium.time.{unit}") },
    ]);
    let payload = created(with(with(row(id, 1, 0), "amount", "BOI="), "at", at));
    json!({ "schema": { "type": "struct", "fields": [{ "field": "after", "fields": fields }] }, "payload": payload })
}

pub fn canal(kind: &str, rows: &[(&str, &str, &str)], old: Value) -> Value {
    let row = |(id, shop, note): &_| json!({ "id": id, "shop": shop, "amount": "2.0", "at": "2026-11-22 10:00:00", "note": note });
    let types = json!({ "id": "bigint", "shop": "int", "amount": "decimal(12,2)", "at": "datetime", "note": "enum('new','paid')" });
    json!({ "id": 1, "type": kind, "isDdl": false, "database": "shop", "table": "orders", "pkNames": ["id"], "mysqlType": types,
            "data": rows.iter().map(row).collect::<Vec<_>>(), "old": old })
}

#[test]
fn without_whole_old_rows_the_merchant_must_be_in_the_message_key() {
    let Some(topic) = Topic::new("identity", 1, &[]) else { return };
    topic.send(&[created(row(1, 7, 1)), created(row(2, 0, 2)), envelope("d", row(2, 0, 2), Null)]);
    let update = envelope("u", Null, row(1, 7, 4));
    topic.send_bytes(0, br#"{"id":1,"shop":7}"#, Some(update.to_string().as_bytes()), None);
    let shop = Shop::of(&topic);
    shop.has("7 1 4");
    topic.send(&[envelope("d", json!({ "id": 1, "shop": 0, "amount": null, "at": null, "note": "new" }), Null)]);
    shop.lacks(
        UNREADABLE,
        "offset 4: it does not say which 'shop' the row had; set keep_owners = true in [source.kafka], or give the table",
    );
    topic.send(&[update]);
    shop.lacks(UNREADABLE, "(2)");
}

#[test]
fn an_unavailable_value_stays_as_it_was_and_moves_along_if_the_old_row_has_it() {
    let Some(topic) = Topic::new("toast", 1, &[]) else { return };
    let toasted = |row| with(row, "note", "__debezium_unavailable_value");
    let history = [
        created(row(1, 1, 1)),
        created(row(2, 1, 2)),
        envelope("u", toasted(row(1, 1, 1)), with(toasted(row(1, 1, 1)), "amount", Null)),
        envelope("u", toasted(row(2, 1, 2)), toasted(row(2, 1, 3))),
        envelope("u", row(2, 1, 3), toasted(row(2, 2, 3))),
    ];
    let shop = Shop::of(&topic);
    for from in [0, 2, 0] {
        topic.send(&history[from..]);
        assert_eq!(shop.exact("select id, shop, amount, note from orders order by id"), "1 1 null a, 2 2 3 a");
    }
    topic.send(&[envelope("u", toasted(row(2, 2, 3)), toasted(row(2, 3, 3)))]);
    shop.lacks(UNREADABLE, "left out 'note'");
}

#[test]
fn a_tombstone_follows_its_delete_or_names_its_merchant_or_is_missing() {
    let Some(topic) = Topic::new("tombstones", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1)), created(row(3, 1, 4)), envelope("d", row(1, 1, 1), Null)]);
    let shop = Shop::of(&topic);
    shop.has("1 1 4");
    let shop = shop.restart(|_| topic.tombstone(&json!({ "id": 1 })));
    topic.send(&[created(row(2, 1, 1))]);
    topic.tombstone(&json!({ "id": 3, "shop": 1 }));
    shop.has("1 1 1");
    topic.tombstone(&json!({ "id": 2 }));
    shop.lacks(UNREADABLE, "its key has no 'shop'");
}

#[test]
fn schemas_give_each_message_its_scale_and_unit_and_overflows_are_unreadable() {
    let Some(topic) = Topic::new("schemas", 1, &[]) else { return };
    topic.send(&[with_schema(1, "2", ("Timestamp", TEN_MS)), with_schema(2, "3", ("MicroTimestamp", TEN_MS * 1_000))]);
    topic.send(&[with_schema(3, "0", ("MicroTimestamp", 9_223_372_036_825_200_000))]);
    let shop = Shop::of(&topic);
    assert_eq!(shop.lacks(UNREADABLE, "offset 2: at: it is not a time"), "1 2 13.75");
    topic.send(&[with_schema(3, "0", ("Timestamp", TEN_MS))]);
    shop.has("1 3 1263.75");
    assert_eq!(shop.exact(AT_TEN), "3");
    topic.send(&[with_schema(-1, "2", ("Timestamp", TEN_MS))]);
    shop.lacks(UNREADABLE, "bigint.unsigned.handling.mode");
}

#[test]
fn without_schemas_no_unit_or_scale_is_guessed_and_a_new_unit_reads_the_messages_again() {
    let Some(topic) = Topic::new("units", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1))]);
    let mut shop = Shop::of(&topic);
    shop.has("1 1 1");
    topic.expire();
    topic.send(&[created(with(row(2, 1, 2), "at", TEN_MS))]);
    shop.lacks(UNREADABLE, "does not say its unit");
    for (unit, at_ten) in [("local_ms", "2"), ("local_us", "1")] {
        shop = shop.restart(|it| it.configure(&format!("{}units.'orders.at' = '{unit}'", topic.config("debezium"))));
        assert_eq!(shop.exact(AT_TEN), at_ten);
    }
    topic.send(&[created(with(row(3, 1, 0), "amount", "1234"))]);
    shop.lacks(UNREADABLE, "decimal.handling.mode=string");
}

#[test]
fn canal_has_numbers_for_labels_partial_old_rows_and_statements() {
    let Some(topic) = Topic::new("canal", 1, &[]) else { return };
    topic.send(&[
        canal("QUERY", &[], Null),
        canal("INSERT", &[("1", "1", "1"), ("2", "1", "1"), ("5", "1", "1")], Null),
        canal("UPDATE", &[("3", "1", "2"), ("2", "1", "1")], json!([{ "id": "2", "note": "1" }, { "id": "1" }])),
        canal("UPDATE", &[("3", "2", "2")], json!([{ "shop": "1" }])),
        canal("DELETE", &[("5", "1", "1")], Null),
        with(canal("INSERT", &[("7", "1", "1")], Null), "table", "others"),
        with(canal("TRUNCATE", &[], Null), "table", "others"),
    ]);
    let shop = Shop::start(&topic.config("canal"));
    assert_eq!(shop.exact("select id, shop, note from orders order by id"), "2 1 new, 3 2 paid");
    topic.send(&[canal("TRUNCATE", &[], Null), canal("INSERT", &[("8", "3", "1")], Null)]);
    shop.lacks(UNREADABLE, "truncated");
    shop.order("reread");
    shop.has("3 1 2");
    topic.send(&[with(with(canal("ERASE", &[], Null), "table", "others"), "sql", "DROP TABLE `others`,`orders`")]);
    shop.lacks(UNREADABLE, "dropped");
}

#[test]
fn maxwell_has_bootstraps_and_partial_old_rows_and_a_lost_column_is_noticed() {
    let Some(topic) = Topic::new("maxwell", 1, &[]) else { return };
    let message = |kind, row| json!({ "database": "shop", "table": "orders", "type": kind, "ts": 1, "data": row });
    topic.send(&[
        message("bootstrap-start", json!({})),
        message("bootstrap-insert", row(1, 1, 1)),
        message("bootstrap-complete", json!({})),
        message("insert", row(2, 1, 2)),
        with(message("update", with(row(1, 2, 1), "amount", 0.29)), "old", json!({ "shop": 1, "amount": 1 })),
        message("delete", row(2, 1, 2)),
    ]);
    let shop = Shop::start(&topic.config("maxwell"));
    shop.has("2 1 0.29");
    topic.send(&[message("insert", json!({ "id": 3, "shop": 1, "total": 1 }))]);
    shop.lacks(UNREADABLE, "it lacks 'amount'");
}

#[test]
fn plain_rows_without_a_key_count_once_for_each_message_and_rubbish_holds_nothing_up() {
    let Some(topic) = Topic::new("plain", 2, &[]) else { return };
    let config = topic.config("json").replace("[\"id\"]", "[]").replace("[capture]", "[capture]\nsave = '1h'");
    topic.send(&[row(1, 1, 1), row(1, 1, 1)]);
    let shop = Shop::start(&config);
    shop.has("1 2 2");
    topic.send_bytes(1, b"", Some(b"\xff{"), None);
    topic.send_to(1, &[row(2, 2, 4)]);
    topic.send(&[row(3, 1, 8)]);
    let shop = shop.crash();
    assert_eq!(shop.lacks(UNREADABLE, "partition 1 at offset 0: it is neither JSON nor Avro"), "1 3 10, 2 1 4");
    shop.order("pass");
    shop.has("1 3 10, 2 1 4");
    topic.send(&[with(row(9, 1, 5), "_op", "delete")]);
    assert_eq!(shop.lacks(UNREADABLE, "an update or delete needs a table with a `key`"), "1 3 10, 2 1 4");
}

#[test]
fn i1_times_that_other_zone_rules_have_converted_are_in_doubt_until_the_topic_is_counted_from_scratch() {
    let Some(topic) = Topic::new("zone-rules", 1, &[]) else { return };
    let config = topic.config("json").replace("kind = 'kafka'", "kind = 'kafka'\ndatetime_zone = 'Asia/Tokyo'");
    topic.send(&[with(row(1, 1, 1), "at", "2026-11-22T10:00:00")]);
    let sandbox = Sandbox::new(&config);
    let shop = Shop { running: zone_rows::start(&sandbox), sandbox };
    assert_eq!(shop.exact(AT_TEN), "0");
    assert!(shop.running.terminate(WITHIN).success());
    zone_rows::change_rules(&shop.sandbox);
    let shop = Shop { running: zone_rows::start(&shop.sandbox), sandbox: shop.sandbox };
    zone_rows::assert_doubted(&shop.running, SALES, "zone-times-differ");
    shop.order("reread");
    assert_eq!(shop.exact(AT_TEN), "1");
}

#[test]
fn plain_rows_with_a_key_are_upserts_and_the_highest_version_wins() {
    let Some(topic) = Topic::new("versions", 1, &[]) else { return };
    let later = |row| with(row, "at", "2026-11-22T11:00:00Z");
    topic.send(&[later(row(1, 1, 1)), row(1, 1, 2), row(2, 1, 4), row(3, 1, 8)]);
    topic.send(&[with(row(2, 1, 4), "_op", "delete"), with(later(row(3, 2, 8)), "_before", json!({ "shop": 1 }))]);
    Shop::start(&topic.config("json").replace("time =", "version = 'at'\ntime =")).has("1 1 1, 2 1 8");
}

/// Schema 1 is an envelope that refers to its row.
fn serve_registry(listener: &TcpListener) {
    let row = json!({ "type": "record", "name": "Value", "namespace": "shop", "fields": [
        { "name": "id", "type": "int" },
        { "name": "shop", "type": "long" },
        { "name": "amount", "type": { "type": "bytes", "logicalType": "decimal", "scale": 2 } },
        { "name": "at", "type": ["null", { "type": "long", "connect.name": "io.debezium.time.Timestamp" }] },
        { "name": "note", "type": "string" },
    ] });
    let fields = json!([{ "name": "after", "type": ["null", "shop.Value"] }, { "name": "op", "type": "string" }]);
    let envelope = json!({ "type": "record", "name": "Envelope", "fields": fields }).to_string();
    for mut socket in listener.incoming().flatten() {
        let head: String =
            BufReader::new(&socket).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let (status, body) = match head.split(' ').nth(1) {
            _ if !head.contains("Basic bWU6cHc=") => (401, json!({ "error_code": 401 })),
            Some("/api/schemas/ids/1") => {
                (200, json!({ "schema": envelope, "references": [{ "subject": "row", "version": 2 }] }))
            }
            Some("/api/subjects/row/versions/2") => (200, json!({ "schema": row.to_string() })),
            _ => (404, json!({ "error_code": 40403 })),
        };
        let _ = write!(socket, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
    }
}

#[test]
fn avro_waits_for_its_registry_and_an_unknown_schema_is_missing() {
    let Some(topic) = Topic::new("avro", 1, &[]) else { return };
    let address = format!("127.0.0.1:{}", free_port());
    let shop = Shop::start(&format!(
        "{}registry = 'http://me@{address}/api'\nregistry_password = 'pw'",
        topic.config("debezium")
    ));
    shop.has("");
    topic.send_bytes(0, b"", Some(b"\0\0\0\0\x01\x02\x02\x0e\x04\x04\xe2\x02\x80\x94\x96\xab\xc0\x68\x02a\x02c"), None);
    let sent_ms = now_ms();
    eventually("it waits", WITHIN, || shop.state().contains("does not give schema 1"));
    assert!(shop.running.client.query(SALES).answer().as_of_ms < Some(sent_ms));
    let listener = TcpListener::bind(address).expect("it is free");
    std::thread::spawn(move || serve_registry(&listener));
    shop.has("7 1 12.50");
    assert_eq!(shop.exact(AT_TEN), "1");
    topic.send_bytes(0, b"", Some(b"\0\0\0\0\x09\0"), None);
    shop.lacks(UNREADABLE, "no Avro schema 9");
}
