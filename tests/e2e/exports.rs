//! `holdfast ingest` with files as people have them: the right numbers, or a message that names cause and way out.
//!
//! Invariant: expected numbers are written by hand, from the files' text.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;

use crate::client::now_ms;
use crate::sandbox::{BINARY, Sandbox};

const CONFIG: &str = r#"
[cluster]
name = "exports"
partitions = 4
timezone = "Asia/Shanghai"

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "shop"
time = "paid_at"
columns = { order_id = { type = "int", from = ["订单号", "Bestellung"] }, shop = { type = "text", from = ["店铺"] },
            amount = { type = "decimal(12,2)", from = ["Total", "Summe", "金额"] },
            paid_at = { type = "timestamp", from = ["付款时间", "Bezahlt am"] } }

[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(amount) as revenue"]
windows = ["day"]
"#;

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn ingest(sandbox: &Sandbox, name: &str, bytes: &[u8], more: &[&str]) -> Output {
    fs::write(sandbox.path(name), bytes).expect("writing the file");
    sandbox.run(&[&["ingest", "orders", name], more].concat())
}

#[test]
fn exports_of_every_kind_are_loaded_right_and_only_once() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let german = "Umsätze des Geschäfts;;;;\r\n\r\nBestellung;Shop;Bezahlt am;Summe;Straße\r\n\
        1;Müller;22.11.2026 10:03;1.234,50 €;Königsallee\r\n2;Müller;22.11.2026 23:59;1.000;Größe\r\nSumme;;;2.234,50 €;\r\n";
    let german = encoding_rs::WINDOWS_1252.encode(german).0;
    // 20:30 in Shanghai is the same day there.
    let chinese = "订单号,店铺,付款时间,金额,买家留言\n\"=\"\"1001\"\"\",甲店,2026-12-21 20:30:00,99.00,请尽快发货\n1002\t,甲店,2026/12/21 9:30,10.00,谢谢老板\n";
    let chinese = encoding_rs::GBK.encode(chinese).0;
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    packed.write_all(b"order_id\tshop\tpaid_at\tamount\r1\tpacked\t2026-11-22T02:03:00Z\t12.50\r").expect("packing");
    let packed = packed.finish().expect("packing");
    let json = r#"[ { "order_id": 5, "shop": "json", "paid_at": 1795312980000, "Total": 1.5,
                      "customer": { "id": 3 } } ]"#;
    for (name, bytes, remark) in [
        ("german.csv", &*german, "'Straße'"),
        ("chinese.csv", &*chinese, "'买家留言'"),
        ("packed.csv.gz", &packed, ""),
        ("array.json", json.as_bytes(), "'customer'"),
    ] {
        for is_first in [true, false] {
            let output = ingest(&sandbox, name, bytes, &[]);
            let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), stderr(&output));
            assert!(output.status.success() && stderr.contains(remark), "{name}: {stderr}");
            assert_eq!(stdout.contains(" 0 changed nothing"), is_first, "{name}: {stdout}");
        }
    }
    let sql = "select shop, date_trunc('day', window_start)::date as day, orders, revenue from sales_day order by shop";
    assert_eq!(
        json!(running.client.settled(sql, now_ms()).rows),
        json!([
            ["Müller", "2026-11-22", 2, "2234.50"],
            ["json", "2026-11-22", 1, "1.50"],
            ["packed", "2026-11-22", 1, "12.50"],
            ["甲店", "2026-12-21", 2, "109.00"]
        ])
    );
}

#[test]
fn rows_that_cannot_be_read_are_kept_with_their_reason_and_the_others_are_loaded() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let text = "order_id,shop,paid_at,amount\n1,a,2026-11-22 10:00:00,1.00\nx,a,2026-11-22 10:00:00,2.00\n3,a,2026-02-30,4.00\n\
        4,a,2026-11-22 10:00:00,8.00\n";
    let refused = ingest(&sandbox, "orders.csv", text.as_bytes(), &[]);
    assert!(refused.status.code() == Some(1) && stderr(&refused).contains("--skip-bad"), "{}", stderr(&refused));
    for rows in ["1", "2"] {
        let output = ingest(
            &sandbox,
            "orders.csv",
            text.as_bytes(),
            &["--batch-rows", rows, "--id", rows, "--skip-bad", "bad.csv"],
        );
        assert!(output.status.success() && stderr(&output).contains("could not be read: 2;"), "{}", stderr(&output));
    }
    let bad = fs::read_to_string(sandbox.path("bad.csv")).expect("the refused rows");
    let lines: Vec<&str> = bad.lines().collect();
    assert_eq!(lines[0], "order_id,shop,paid_at,amount,_refused");
    assert!(
        lines[1].starts_with("x,a,2026-11-22 10:00:00,2.00,\"line 3, column 'order_id': not a whole number"),
        "{bad}"
    );
    assert!(lines[2].starts_with("3,a,2026-02-30,4.00,\"line 4, column 'paid_at': no such day"), "{bad}");
    let mended = bad.replace("x,a", "2,a").replace("2026-02-30", "2026-11-22");
    assert!(ingest(&sandbox, "bad.csv", mended.as_bytes(), &[]).status.success());
    // The good rows were loaded twice, and those that were mended once.
    assert_eq!(running.client.settled_number("select sum(orders) from sales_day"), 4);
}

#[test]
fn rows_of_a_live_stream_are_sent_as_they_come() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let mut command = Command::new(BINARY);
    command.args(["ingest", "orders", "-", "--batch-rows", "1", "--server", &sandbox.url()]);
    let mut stream = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("holdfast starts");
    let mut input = stream.stdin.take().expect("its input");
    input.write_all(b"order_id,shop,paid_at\n1,live,2026-11-22 10:00:00\n").expect("writing a row");
    let started = Instant::now();
    while running.client.query("select sum(orders) from sales_day").answer().rows != [[json!("1")]] {
        assert!(started.elapsed() < Duration::from_secs(30), "the first row waits for more");
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(input);
    assert!(stream.wait().expect("it ends").success());
}

#[test]
fn a_dry_run_shows_how_a_file_is_read_and_sends_nothing() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let text = "Report\nOrder ID;SHOP;Paid at;Total;Notes\n1;a;22.11.2026 10:03;1.234,50;x\n";
    let output = ingest(&sandbox, "orders.csv", text.as_bytes(), &["--dry-run"]);
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    for part in [
        "separated by ';', header in line 2",
        "1.234,50",
        "Asia/Shanghai",
        "Paid at",
        "'Notes'",
        "1234.50",
        "nothing was sent",
    ] {
        assert!(shown.contains(part), "{part}: {shown}\n{}", stderr(&output));
    }
    assert_eq!(running.client.query("select orders from sales_day").answer().rows.len(), 0);
}

#[test]
fn what_may_mean_two_things_is_refused_with_the_way_out() {
    let sandbox = Sandbox::new(CONFIG);
    let _running = sandbox.start();
    for (text, cause) in [
        ("", "there is no header row"),
        ("order_id,shop,amount\n1,a,5\n", "column 'paid_at': it is missing"),
        ("nr,shop,paid_at\n1,a,2026-11-22\n", "Found: 'nr', 'shop', 'paid_at'"),
        ("order_id,shop,paid_at\n1.23457E+17,a,2026-11-22\n", "digits are lost"),
        ("order_id,shop,paid_at\n1,a,03/04/2026\n", "--dates"),
        ("order_id,shop,paid_at,amount\n1,a,2026-11-22,\"1,234\"\n", "--numbers"),
    ] {
        let output = ingest(&sandbox, "orders.csv", text.as_bytes(), &[]);
        assert!(output.status.code() == Some(1) && stderr(&output).contains(cause), "{cause}: {}", stderr(&output));
    }
    let rounded = "order_id,shop,paid_at\n123456789012345000,a,\n223456789012345000,a,\n323456789012345000,a,\n";
    let output = ingest(&sandbox, "orders.csv", rounded.as_bytes(), &[]);
    let told = stderr(&output);
    assert!(
        told.contains("'order_id' end in zeros") && told.contains("rows without 'paid_at', which are in no metric: 3"),
        "{told}"
    );
    let utf16: Vec<u8> = "\u{feff}{\"order_id\":1}\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let output = ingest(&sandbox, "orders.ndjson", &utf16, &[]);
    assert!(stderr(&output).contains("JSON has to be UTF-8"), "{}", stderr(&output));
    let told = ["--dates", "dmy", "--numbers", "comma"];
    let output = ingest(&sandbox, "orders.csv", b"order_id,shop,paid_at,amount\n1,a,03/04/2026,\"1,234\"\n", &told);
    assert!(stderr(&output).contains("more than 2 digits after the point"), "1.234 has three: {}", stderr(&output));
}
