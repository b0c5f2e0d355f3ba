//! Messages without old rows, as under PostgreSQL's default replica identity.

use std::path::{Path, PathBuf};

use serde_json::Value::Null;

use super::*;
use crate::erasure::{ERASED, files_with};

const UNREADABLE: &str = "cannot be counted";

fn updated(id: i64, shop: i64, amount: i64) -> Value {
    envelope("u", Null, row(id, shop, amount))
}

/// Debezium invents the values that are outside of the key.
fn deleted(id: i64) -> Value {
    envelope("d", json!({ "id": id, "shop": 0, "amount": null, "at": "1970-01-01T00:00:00Z", "note": null }), Null)
}

fn keeping(topic: &Topic) -> String {
    topic.config("debezium").replace("[capture]", "[capture]\nsave = '100ms'") + "keep_owners = true\n"
}

fn indexes(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|it| if folder.ends_with("join-index") { vec![it] } else { indexes(&it) }).collect()
}

fn damage_indexes(sandbox: &Sandbox) {
    let files = indexes(&sandbox.path("data"));
    assert!(!files.is_empty());
    files.iter().for_each(|file| std::fs::write(file, "damaged").expect("it is a file"));
}

#[test]
fn the_advice_to_keep_owners_makes_moves_and_deletes_without_old_rows_count_through_crashes() {
    let Some(topic) = Topic::new("keys-only", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1)), created(row(2, 1, 2)), created(row(3, 2, 4)), updated(1, 2, 8), deleted(2)]);
    let shop = Shop::of(&topic);
    shop.lacks(UNREADABLE, "set keep_owners = true");
    let shop = shop.restart(|sandbox| sandbox.configure(&keeping(&topic)));
    shop.has("2 2 12");
    assert!(shop.sandbox.run(&["doctor"]).status.success());
    topic.send(&[updated(3, 3, 4), created(row(2, 1, 16))]);
    let shop = shop.crash();
    topic.send(&[updated(3, 1, 32), deleted(1), deleted(9)]);
    shop.has("1 2 48");
    let shop = shop.restart(|_| topic.expire());
    topic.send(&[deleted(2)]);
    shop.has("1 1 32");
}

#[test]
fn i1_without_its_index_a_table_is_counted_again_or_says_which_merchants_it_lacks() {
    let Some(topic) = Topic::new("lost-owners", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1)), created(row(2, 1, 2)), created(row(3, 2, 4))]);
    let saved = |shop: &Shop| eventually("a copy", WITHIN, || indexes(&shop.sandbox.path("data")).len() > 1);
    let shop = Shop::start(&keeping(&topic));
    shop.has("1 2 3, 2 1 4");
    saved(&shop);
    let shop = shop.restart(damage_indexes);
    topic.send(&[deleted(1)]);
    shop.has("1 1 2, 2 1 4");
    let shop = shop.restart(|sandbox| {
        damage_indexes(sandbox);
        topic.expire();
    });
    topic.send(&[deleted(2)]);
    assert!(!shop.first_answer(SALES, |_| true).exact);
}

/// Its first row was counted, and its message was gone, before merchants were kept.
fn keeping_too_late(topic: &Topic, format: &str) -> Shop {
    let shop = Shop::start(&topic.config(format).replace("[capture]", "[capture]\nsave = '100ms'"));
    shop.has("1 1 1");
    shop.restart(|sandbox| {
        topic.expire();
        sandbox.configure(&keeping(topic).replace("'debezium'", &format!("'{format}'")));
    })
}

#[test]
fn i1_a_change_of_an_unknown_merchant_stays_missing_when_it_is_read_again() {
    let Some(topic) = Topic::new("late-owners", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1))]);
    let shop = keeping_too_late(&topic, "debezium");
    topic.send(&[deleted(1)]);
    shop.lacks(UNREADABLE, "may be counted under another merchant");
    shop.order("reread");
    topic.send(&[created(row(2, 2, 2))]);
    eventually("it is read again", WITHIN, || shop.lacks(UNREADABLE, "at offset 1") == "1 1 1, 2 1 2");
}

#[test]
fn i1_an_unwrapped_row_that_may_have_moved_is_in_doubt_until_its_topic_begins_anew() {
    let Some(mut topic) = Topic::new("late-unwrapped", 1, &[]) else { return };
    let of_shop = |shop| with(row(1, shop, 1), "__deleted", "false");
    topic.send(&[of_shop(1)]);
    let shop = keeping_too_late(&topic, "json");
    topic.send(&[of_shop(2)]);
    shop.lacks(UNREADABLE, "delete their topic first");
    let shop = shop.restart(|_| {
        topic.delete();
        topic.create(1, &[]);
        topic.send(&[of_shop(2)]);
    });
    shop.lacks("has lost messages", "created again");
    shop.order("reread");
    shop.has("2 1 1");
    topic.send(&[of_shop(3)]);
    shop.has("3 1 1");
    let shop = shop.restart(|sandbox| sandbox.configure(&topic.config("json")));
    topic.send(&[with(row(2, 3, 2), "__deleted", "false")]);
    shop.has("3 2 3");
}

#[test]
fn i1_a_key_that_moves_to_an_added_partition_with_another_merchant_is_not_guessed() {
    let Some(mut topic) = Topic::new("moved-owners", 1, &[]) else { return };
    topic.send(&[created(row(1, 1, 1)), created(row(2, 1, 2))]);
    let shop = Shop::start(&keeping(&topic));
    shop.has("1 2 3");
    topic.grow(2);
    topic.send_to(1, &[updated(1, 1, 4)]);
    shop.has("1 2 6");
    topic.send_to(1, &[updated(2, 2, 2)]);
    shop.lacks(UNREADABLE, "nothing orders the two");
    shop.order("pass");
    shop.has("1 2 6");
    topic.send_to(1, &[updated(2, 2, 8)]);
    assert_eq!(shop.lacks(UNREADABLE, "nothing orders the two"), "1 2 6");
}

#[test]
fn erasure_covers_the_kept_merchants() {
    let Some(topic) = Topic::new("erased-owners", 1, &[]) else { return };
    let of = |shop: &str, id| with(row(id, 0, id), "shop", shop);
    topic.send(&[created(of(ERASED, 1)), created(of("other", 2))]);
    let hurried = "[gate]\nmq_keep = '2s'\n[slave]\narchive_grace = '1s'\nsnapshot_interval = '500ms'\nkv_keep = '1s'";
    let shop = Shop::start(&keeping(&topic).replace("shop = \"int\"", "shop = \"text\"").replace("[slave]", hurried));
    let in_index =
        || files_with(&shop.sandbox.path("data"), ERASED).iter().any(|it| it.iter().any(|it| it == "join-index"));
    eventually("the index has the merchant", WITHIN, in_index);
    assert!(shop.sandbox.run(&["delete-key", ERASED, "--yes"]).status.success());
    eventually("the key is erased", WITHIN, || shop.sandbox.run(&["delete-key", ERASED, "--status"]).status.success());
    assert!(!in_index());
    topic.send(&[deleted(1), envelope("u", Null, of("third", 2))]);
    shop.has("third 1 2");
}
