//! Metrics that come, change and go while a folder has data.

use std::time::Duration;

use crate::client::{Answer, CSV, now_ms, number};
use crate::sandbox::{Running, Sandbox};
use crate::shop;

/// Small files, so that there are many, and merges.
const SLAVE: &str = "[slave]\narchive_memory = \"16KiB\"\ncold_interval = \"500ms\"\n";

const STATUSES: &str = r#"
[[metric]]
name = "statuses"
table = "orders"
group_by = ["status"]
select = ["count(*) as orders", "sum(amount) as gmv", "count(distinct buyer_id) as buyers"]
windows = ["hour", "day"]
"#;

const ROWS: i64 = 2_000;

/// One of three orders is open. All are of forty days.
fn body(first: i64) -> String {
    let mut text = shop::ORDERS_HEADER.to_owned();
    for id in first..first + ROWS {
        let (status, day, month) = (if id % 3 == 0 { "open" } else { "paid" }, id % 20 + 1, id / 7 % 2 + 1);
        text.push_str(&format!(
            "{id},{},{status},web,{}.25,{},2026-{month:02}-{day:02}T10:00:00Z\n",
            id % 50,
            id % 90,
            id % 11
        ));
    }
    text
}

#[test]
fn a_metric_that_is_added_later_has_all_rows_from_before() {
    let before = shop::config_with(SLAVE);
    let sandbox = Sandbox::new(&before);
    let running = sandbox.start();
    let send = |running: &Running, first| {
        let receipt = running.client.ingest("orders", CSV, None, body(first)).receipt();
        assert_eq!(receipt.accepted as i64, ROWS);
    };
    let acknowledged_ms: Vec<i64> = (0..10).inspect(|turn| send(&running, turn * ROWS)).map(|_| now_ms()).collect();
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 10 * ROWS);
    running.kill();
    // One more metric, one window less, and one metric less.
    let at = before.find("[[table]]\nname = \"ticks\"").expect("it is there");
    let fewer = before[..at].replacen("windows = [\"hour\", \"day\"]", "windows = [\"day\"]", 1);
    sandbox.configure(&format!(
        "{fewer}{}{STATUSES}",
        &before[at..before.find("[[metric]]\nname = \"ticking\"").expect("it is there")]
    ));
    let running = sandbox.start();
    // Answers are exact, or say that they are not, from the first one on: the tiers have results of the former definitions.
    let open_of = |requests: usize| (0..requests as i64 * ROWS).filter(|id| id % 3 == 0).count() as i64;
    let first =
        std::iter::repeat_with(|| running.client.query("select sum(orders) from statuses_day where status = 'open'"));
    let exact =
        first.take(10_000).filter(|reply| reply.status == 200).map(|reply| reply.answer()).find(|answer| answer.exact);
    // The kill may have cost kv its last chunks. Until they are back from mq, answers are as of earlier.
    let exact = exact.expect("an exact answer");
    let least = open_of(acknowledged_ms.partition_point(|at_ms| Some(*at_ms) <= exact.as_of_ms));
    assert!((least..=open_of(10)).contains(&number(&exact.rows[0][0])), "{exact:?}, {acknowledged_ms:?}");
    send(&running, 10 * ROWS);
    let open = open_of(11);
    let asked = "select sum(orders), count(*) from statuses_day where status = 'open'";
    let answer = running.client.settled(asked, now_ms());
    assert_eq!(number(&answer.rows[0][0]), open, "{answer:?}");
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 11 * ROWS);
    assert_eq!(running.client.settled_number("select sum(orders) from gmv_day"), 11 * ROWS - open);
    assert_eq!(running.client.query("select sum(orders) from gmv_hour").status, 404, "it is dropped");
    let sum = |table: &str| format!("select sum(gmv) * 100 from {table}");
    let all = running.client.settled(&sum("placed_day"), now_ms());
    assert_eq!(running.client.settled(&sum("statuses_hour"), now_ms()).rows, all.rows);
    assert!(running.terminate(Duration::from_secs(20)).success());
    // As it was at first, after a clean stop.
    sandbox.configure(&before);
    let running = sandbox.start();
    assert_eq!(running.client.settled_number("select sum(orders) from gmv_hour"), 11 * ROWS - open);
}

#[test]
fn a_column_that_is_added_later_is_null_until_rows_come_with_it() {
    let before = shop::config_with(SLAVE);
    let sandbox = Sandbox::new(&before);
    let running = sandbox.start();
    for turn in 0..10 {
        running.client.ingest("orders", CSV, None, body(turn * ROWS)).receipt();
    }
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 10 * ROWS);
    running.kill();
    let with = |column: &str| before.replacen("buyer_id = \"int\",", &format!("buyer_id = \"int\", {column},"), 1);
    sandbox.configure(&with("coupon = \"text\""));
    let refused = sandbox.run(&["up", "--data", "data", "--config", "holdfast.toml"]);
    let message = String::from_utf8_lossy(&refused.stderr).into_owned();
    let marked = "coupon = { type = \"text\", added = true }";
    assert!(!refused.status.success() && message.contains(marked), "{message}");
    let coupons = "[[metric]]\nname = \"coupons\"\ntable = \"orders\"\ngroup_by = [\"coupon\"]\n\
                   select = [\"count(*) as orders\", \"sum(amount) as gmv\"]\nwindows = [\"day\"]\n";
    sandbox.configure(&format!("{}\n{coupons}", with(marked)));
    let running = sandbox.start();
    // Metrics that were there before go on. Right after a start cold may answer alone, as of a moment before the last rows.
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 10 * ROWS);
    let by_coupon = "select coupon, sum(orders) from coupons_day group by coupon order by coupon nulls last";
    let found = |query: &str| {
        let answer = running.client.settled(query, now_ms());
        let pairs = answer.rows.iter().map(|row| (row[0].as_str().map(str::to_owned), number(&row[1])));
        pairs.collect::<Vec<_>>()
    };
    assert_eq!(found(by_coupon), [(None, 10 * ROWS)]);
    // The same rows, now with coupons, and a few without.
    let lines = body(0);
    let mut lines = lines.lines();
    let mut with_coupons = format!("{},coupon\n", lines.next().expect("a header"));
    lines.enumerate().for_each(|(at, line)| {
        with_coupons.push_str(&format!("{line},{}\n", if at % 4 == 0 { "" } else { "NOVEMBER" }));
    });
    running.client.ingest("orders", CSV, None, with_coupons).receipt();
    let used = ROWS * 3 / 4;
    assert_eq!(found(by_coupon), [(Some("NOVEMBER".into()), used), (None, 10 * ROWS - used)]);
    let of_rows = "select coupon, count(*) from orders group by coupon order by coupon nulls last";
    assert_eq!(found(of_rows), found(by_coupon));
    // Whoever does not know the column goes on sending.
    running.client.ingest("orders", CSV, None, body(10 * ROWS)).receipt();
    assert_eq!(found(by_coupon), [(Some("NOVEMBER".into()), used), (None, 11 * ROWS - used)]);
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 11 * ROWS);
}

#[test]
fn the_rows_behind_a_number_are_those_that_were_sent_last() {
    let sandbox = Sandbox::new(&shop::config_with(SLAVE));
    let running = sandbox.start();
    let send = |text: &str| {
        running.client.ingest("orders", CSV, None, text.to_owned()).receipt();
        running.client.settled("select sum(orders) from placed_day", now_ms());
    };
    (0..10).for_each(|turn| send(&body(turn * ROWS)));
    let merchant = |rest: &str| format!("select order_id, status, amount from orders where merchant_id = 7 {rest}");
    let answer = running.client.query(&merchant("order by order_id limit 3")).answer();
    assert!(answer.exact, "{answer:?}");
    let ids: Vec<i64> = answer.rows.iter().map(|row| number(&row[0])).collect();
    assert_eq!(ids, [7, 57, 107]);
    // One is cancelled, and another is moved to another day.
    let change = "_op,order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n";
    send(&format!("{change}delete,57,7,open,web,57.25,2,2026-01-18T10:00:00Z\n"));
    let answer = running.client.query(&merchant("order by order_id limit 2")).answer();
    let ids: Vec<i64> = answer.rows.iter().map(|row| number(&row[0])).collect();
    assert_eq!(ids, [7, 107], "{answer:?}");
    // Rows and metrics agree, for one merchant and for all, with conditions on the time.
    for condition in [
        "merchant_id = 7",
        "merchant_id > 0",
        "merchant_id in (1, 2) and {time} >= '2026-02-01'",
        "{time} < '2026-01-05'",
    ] {
        let of_rows =
            format!("select count(*), sum(amount) from orders where {}", condition.replace("{time}", "paid_at"));
        let of_metric = format!(
            "select sum(orders), sum(gmv) from placed_day where {}",
            condition.replace("{time}", "window_start")
        );
        // The cache may be a moment behind the owner.
        let (rows, metric) = (running.client.query(&of_rows).answer(), running.client.settled(&of_metric, now_ms()));
        let count = |answer: &Answer| (number(&answer.rows[0][0]), answer.rows[0][1].clone());
        assert!(rows.exact && count(&rows) == count(&metric), "{condition}: {rows:?} {metric:?}");
        assert!(count(&rows).0 > 0, "{condition}");
    }
}

#[test]
fn a_query_may_read_more_rows_than_fit_into_memory_but_not_keep_them() {
    let sandbox = Sandbox::new(&shop::config_with(&format!("{SLAVE}[query]\nscan_limit = \"256KiB\"\n")));
    let running = sandbox.start();
    for turn in 0..10 {
        running.client.ingest("orders", CSV, None, body(turn * ROWS)).receipt();
    }
    assert_eq!(running.client.settled_number("select count(amount) from orders"), 10 * ROWS);
    let kept = running.client.query("select order_id, sum(amount) from orders group by order_id order by 2 limit 1");
    assert_eq!((kept.status, kept.body["code"].as_str()), (422, Some("scan-too-large")));
    assert_eq!(running.client.query("select count(*) from orders where merchant_id = 7").status, 200);
}

#[test]
fn definitions_change_while_rows_come_and_other_answers_stay_exact() {
    let before = shop::config_with(SLAVE);
    let sandbox = Sandbox::new(&before);
    let mut running = sandbox.start();
    let send = |running: &Running, turn: i64| {
        let receipt = running.client.ingest("orders", CSV, None, body(turn * ROWS)).receipt();
        assert_eq!(receipt.accepted as i64, ROWS);
    };
    (0..10).for_each(|turn| send(&running, turn));
    assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 10 * ROWS);
    let file = |name: &str, text: &str| std::fs::write(sandbox.path(name), text).expect("it is ours");
    let run = |arguments: &[&str]| {
        let done = sandbox.run(arguments);
        let text = [done.stdout, done.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        (done.status.success(), text)
    };
    let columns = "buyer_id = \"int\", coupon = { type = \"text\", added = true },";
    let with_coupon = before.replacen("buyer_id = \"int\",", columns, 1);
    let coupons = STATUSES.replace("statuses", "coupons").replace("\"status\"", "\"coupon\"");
    file("more.toml", &format!("{with_coupon}{STATUSES}{coupons}"));
    let (is_fine, text) = run(&["definitions", "diff", "--config", "more.toml"]);
    assert!(is_fine && text.contains("'statuses' is new") && text.contains("more columns: coupon"), "{text}");
    assert_eq!(running.client.query("select * from statuses_day").status, 404, "nothing was changed");
    // Rows go on coming, and somebody asks all the time.
    let mut turn = 10;
    std::thread::scope(|threads| {
        let changed = threads.spawn(|| run(&["definitions", "apply", "--config", "more.toml"]));
        while !changed.is_finished() || turn < 20 {
            send(&running, turn);
            turn += 1;
            let answer = running.client.query("select sum(orders) from placed_day").answer();
            assert!(answer.exact, "{answer:?}");
        }
        let (is_fine, text) = changed.join().expect("it does not panic");
        assert!(is_fine && text.contains("'statuses' is new"), "{text}");
    });
    let sent = turn * ROWS;
    let all = running.client.settled("select sum(orders), sum(gmv) * 100 from placed_day", now_ms());
    assert_eq!(number(&all.rows[0][0]), sent);
    for table in ["statuses_day", "statuses_hour", "coupons_day"] {
        let sums = running.client.settled(&format!("select sum(orders), sum(gmv) * 100 from {table}"), now_ms());
        assert_eq!(sums.rows, all.rows, "{table}");
    }
    // Rows may bring the new column now.
    let coupon = format!("{},coupon\n-1,7,open,web,5,3,2026-01-02T10:00:00Z,SAVE5\n", shop::ORDERS_HEADER.trim_end());
    running.client.ingest("orders", CSV, None, coupon).receipt();
    assert_eq!(running.client.settled_number("select sum(orders) from coupons_day where coupon = 'SAVE5'"), 1);
    // What would be lost is said first.
    file("fewer.toml", &format!("{with_coupon}{coupons}"));
    let (is_fine, text) = run(&["definitions", "apply", "--config", "fewer.toml"]);
    assert!(!is_fine && text.contains("'statuses' is dropped") && text.contains("--yes"), "{text}");
    assert!(run(&["definitions", "apply", "--config", "fewer.toml", "--yes"]).0);
    assert_eq!(running.client.query("select * from statuses_day").status, 404, "it is dropped");
    // The file was not edited, so what is in force stays, also after a crash.
    running.kill();
    running = sandbox.start();
    assert_eq!(running.client.settled_number("select sum(orders) from coupons_day"), sent + 1);
    let (is_fine, text) = run(&["definitions", "diff", "--config", "holdfast.toml"]);
    assert!(is_fine && text.contains("is left out, and stays"), "rows have coupons by now: {text}");
}

/// Puts definitions in force; gives what the command says.
fn apply(sandbox: &Sandbox, config: &str, more: &[&str]) -> Result<String, String> {
    std::fs::write(sandbox.path("wanted.toml"), config).expect("it is ours");
    let done = sandbox.run(&[&["definitions", "apply", "--config", "wanted.toml"], more].concat());
    let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    if done.status.success() { Ok(text) } else { Err(text) }
}

#[test]
fn columns_and_tables_are_renamed_and_dropped_and_rows_go_on_replacing_earlier_ones() {
    let before = shop::config_with(SLAVE);
    let sandbox = Sandbox::new(&before);
    let running = sandbox.start();
    for turn in 0..10 {
        running.client.ingest("orders", CSV, None, body(turn * ROWS)).receipt();
    }
    let tick = "tick_id,shop_id,at\n1,1,2026-01-01T10:00:00Z\n";
    running.client.ingest("ticks", CSV, None, tick).receipt();
    let totals = "select sum(orders), sum(gmv) from placed_day";
    let all = running.client.settled(totals, now_ms()).rows;
    let now = before[..before.find("[[metric]]\nname = \"ticking\"").expect("it is there")]
        .replace("name = \"ticks\"", "name = \"ticks\"\ndropped = true")
        .replace("name = \"orders\"", "name = \"sales\"\nwas = \"orders\"")
        .replace("table = \"orders\"", "table = \"sales\"")
        .replace("[\"order_id\"]", "[\"id\"]")
        .replace("order_id = \"int\"", "id = { type = \"int\", was = \"order_id\" }")
        .replace("amount = \"decimal(12,2)\"", "total = { type = \"decimal(12,2)\", was = \"amount\" }")
        .replace("(amount)", "(total)")
        .replace("channel = \"text\"", "channel = { type = \"text\", dropped = true }");
    let refusal = apply(&sandbox, &now, &["--yes"]).expect_err("a metric needs the column");
    assert!(refusal.contains("no column 'channel'"), "{refusal}");
    let now = now.replace("group_by = [\"channel\"]", "");
    let planned = apply(&sandbox, &now, &[]).expect_err("a drop asks first");
    for text in ["renamed to 'sales'", "renamed to 'total'", "loses its column channel", "'ticks' is dropped"] {
        assert!(planned.contains(text), "{planned}");
    }
    apply(&sandbox, &now, &["--yes"]).expect("stored rows allow it");
    // The same rows again: from a sender that knows nothing of it, and from one that does.
    running.client.ingest("orders", CSV, None, body(0)).receipt();
    running
        .client
        .ingest("sales", CSV, None, body(ROWS).replace("amount", "total").replace("order_id", "id"))
        .receipt();
    let check = |running: &Running| {
        assert_eq!(running.client.settled(totals, now_ms()).rows, all);
        let rows = running.client.settled("select count(*), sum(total) from sales", now_ms()).rows;
        assert_eq!((number(&rows[0][0]), &rows[0][1]), (10 * ROWS, &all[0][1]));
        assert_eq!(running.client.query("select * from sales limit 1").answer().rows[0].len(), 6);
        assert_eq!(running.client.ingest("ticks", CSV, None, tick).status, 404);
    };
    check(&running);
    running.kill();
    check(&sandbox.start());
}
