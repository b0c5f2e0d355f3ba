//! `init`, `doctor` and `config check` for topics.

use super::formats::{TEN_MS, canal, with_schema};
use super::*;

#[track_caller]
fn says(sandbox: &Sandbox, command: &str, succeeds: bool, what: &str) {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() == succeeds && said.contains(what), "{command}: {said}");
}

#[test]
fn init_makes_a_configuration_that_counts_and_asks_for_what_no_message_says() {
    let (insert, mut kept) = (canal("INSERT", &[("1", "1", "2")], Value::Null), Vec::new());
    let unitless = created(with(row(1, 1, 3), "at", TEN_MS));
    for (name, messages, (asked, flags), sum) in [
        ("init.schemas", vec![with_schema(1, "2", ("Timestamp", TEN_MS))], ("", ""), "12.50"),
        ("init.units", vec![unitless], ("--unit at=ms", " --unit at=local_ms"), "3"),
        ("init.canal", vec![with(insert.clone(), "table", "others"), insert], ("shop.others", " --table orders"), "2"),
        ("init.orders", vec![row(1, 1, 5)], ("", ""), "5"),
    ] {
        let Some(topic) = Topic::new(name, 2, &[]) else { return };
        topic.send(&messages);
        let (sandbox, init) = (Sandbox::new(""), format!("init --force {}", topic.url()));
        says(&sandbox, &init, false, name);
        says(&sandbox, &format!("{init}/{name}"), asked.is_empty(), asked);
        says(&sandbox, &format!("{init}/{name}{flags}"), true, "merchant  shop");
        let written = std::fs::read_to_string(sandbox.path("holdfast.toml")).expect("it was written");
        sandbox.configure(&written.replace("[cluster]", "[cluster]\npartitions = 3"));
        let sql = "select sum(amount) from orders_hour where window_start = '2026-11-22T10:00:00Z'";
        assert_eq!(Shop::resume(sandbox).exact(sql), sum);
        // Kafka would end with it.
        kept.push(topic);
    }
}

#[test]
fn init_leaves_out_what_looks_like_a_secret_unless_a_flag_uses_it() {
    let Some(topic) = Topic::new("init.secrets", 1, &[]) else { return };
    topic.send(&[with(with(row(1, 1, 5), "signing_key", "made-up"), "gateway", "0a1b2c3d4e5f6a7b8c9d0e1f")]);
    let sandbox = Sandbox::new("");
    let init = format!("init --force {}/init.secrets", topic.url());
    says(&sandbox, &init, true, "'signing_key'  (it may hold secrets)");
    says(&sandbox, &init, true, "'gateway'  (its values look like secrets)");
    says(&sandbox, &format!("{init} --keep gateway --where signing_key<>''"), true, "6 columns");
}

#[test]
fn doctor_reads_the_newest_messages_and_tells_what_no_message_shows() {
    let Some(topic) = Topic::new("doctor", 1, &[("cleanup.policy", "compact")]) else { return };
    topic.send(&[created(row(1, 1, 1))]);
    for (config, succeeds, what) in [
        (topic.config("debezium"), true, "replace.null.with.default=false"),
        (topic.config("debezium"), true, "min.compaction.lag.ms"),
        (topic.config("debezium").replace("note =", "remark ="), true, "no message has the column 'remark'"),
        (topic.config("debezium").replace("[\"id\"]", "['note']"), true, "its `key` lacks 'id'"),
        (topic.config("canal"), false, "offset 0: it is not a flat message of Canal"),
        (config(&topic.url(), "absent", "json"), false, "there is no topic absent"),
    ] {
        says(&Sandbox::new(&config), "doctor --config holdfast.toml", succeeds, what);
    }
}

#[test]
fn a_configuration_that_asks_more_than_a_topic_can_give_is_refused() {
    let child = "[[table]]\nname = 'items'\nkey = ['id']\nparent = { table = 'orders', column = 'of' }\npartition_by = 'shop'\n\
        columns = { id = 'int', of = 'int', shop = { type = 'int', inherited = true } }\n[[metric]]";
    let valid = config("kafka://127.0.0.1:9092", "a.b.c", "debezium");
    for (config, what) in [
        (valid.replace("[[metric]]", child).replace("['a.b", "['items', 'a.b"), "cannot have inherited columns"),
        (valid.replace("time =", "where = 'id > 1'\ntime ="), "cannot have `where`"),
        (valid.replace("time =", "version = 'at'\ntime ="), "cannot have `version`"),
        (valid.replace("time =", "archived_after_days = 90\ntime ="), "cannot have archived_after_days"),
        (valid.replace("[\"id\"]", "[]"), "needs its primary key"),
        (valid.replace("debezium", "canal"), "topic/database.table"),
        (valid.replace("a.b.c", "a.%"), "only tables may have '%'"),
        (valid.replace("kind =", "tls = true\nkind ="), "[source.kafka] security"),
        (valid.replace("[source.kafka]\nformat", "#"), "needs [source.kafka]"),
        (valid.clone() + "units.'orders.note' = 'ms'", "not for a text"),
    ] {
        says(&Sandbox::new(&config), "config check --config holdfast.toml", false, what);
    }
}
