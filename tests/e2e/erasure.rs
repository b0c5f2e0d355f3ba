//! After `delete-key --status` says done, no file has the merchant, however it is packed.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;

use crate::client::{CSV, now_ms};
use crate::sandbox::Sandbox;
use crate::services::scripted::Scripted;

const CONFIG: &str = r#"
[cluster]
partitions = 2

[gate]
mq_keep = "2s"

[slave]
cold_interval = "500ms"
archive_grace = "1s"
snapshot_interval = "500ms"
kv_keep = "1s"

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", buyer = "text", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
group_by = ["buyer"]
select = ["count(*) as orders"]
windows = ["day"]
"#;
/// Buyers of the deleted merchant and of another. They repeat nothing, so that a text that is only packed by LZ4 shows as it is.
pub const ERASED: &str = "Zq7Xw9Jane8Doe3Kp";
pub const KEPT: &str = "Vb2Ym5John4Roe6Ht";
const PATIENCE: Duration = Duration::from_secs(90);
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Snapshots are packed, and so are the logs that they may pass through.
const PACKINGS: u32 = 2;

fn has_text(bytes: &[u8], text: &str, packings: u32) -> bool {
    let unpacked = |at: usize| {
        let mut unpacked = Vec::new();
        // What was read before an error counts: a log's stream has no end.
        let _ = zstd::Decoder::new(&bytes[at..]).and_then(|mut decoder| decoder.read_to_end(&mut unpacked));
        unpacked
    };
    let mut frames = memchr::memmem::find_iter(bytes, &ZSTD_MAGIC);
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
        || packings > 0 && frames.any(|at| has_text(&unpacked(at), text, packings - 1))
}

/// A write-ahead log's one zstd stream: it is cut into frames, whose headers begin with the length of their content.
fn unframed(mut log: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    while let Some((header, rest)) = log.split_first_chunk::<12>() {
        let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let (content, rest) = rest.split_at(length.min(rest.len()));
        stream.extend(content);
        log = rest;
    }
    stream
}

fn has_value(bytes: Vec<u8>, text: &str) -> bool {
    let Ok(rows) = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(bytes)).and_then(|it| it.build()) else {
        return false;
    };
    rows.flatten().flat_map(|batch| batch.columns().to_vec()).any(|column| {
        let values = ArrayFormatter::try_new(&column, &FormatOptions::default()).expect("a column can be shown");
        (0..column.len()).any(|row| values.value(row).to_string().contains(text))
    })
}

pub fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    // Files come and go meanwhile.
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let found = |path: PathBuf| match std::fs::read(&path) {
        Ok(bytes) if path.extension().is_some_and(|it| it == "wal") => {
            Vec::from_iter(has_text(&unframed(&bytes), text, PACKINGS).then_some(path))
        }
        Ok(bytes) => Vec::from_iter((has_text(&bytes, text, PACKINGS) || has_value(bytes, text)).then_some(path)),
        Err(_) => files_with(&path, text),
    };
    entries.flat_map(found).collect()
}

fn wait_for(what: &str, mut is_so: impl FnMut() -> Result<(), String>) {
    let begun = Instant::now();
    while let Err(last) = is_so() {
        assert!(begun.elapsed() < PATIENCE, "{what}: {last}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn once_the_status_says_done_no_file_of_an_idle_cluster_has_the_merchant() {
    // Until the restart, mq and kv keep everything.
    let keeping =
        CONFIG.replace(r#"mq_keep = "2s""#, r#"mq_keep = "1h""#).replace(r#"kv_keep = "1s""#, r#"kv_keep = "1h""#);
    let sandbox = Sandbox::new(&keeping);
    let (running, data) = (sandbox.start(), sandbox.path("data"));
    let status = || {
        let done = sandbox.run(&["delete-key", "42", "--status", "--json"]);
        (done.status.code(), serde_json::from_slice::<Value>(&done.stdout).expect("JSON"))
    };
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive().to_string();
    let row = |id: usize| {
        let ((merchant, buyer), day) =
            ([(42, ERASED), (7, KEPT), (8, KEPT)][id % 3], [today.as_str(), "2020-02-02"][id % 2]);
        format!("{id},{merchant},{buyer},{day}T00:00:00Z\n")
    };
    let rows: String = (0..60).map(row).collect();
    running.client.ingest("orders", CSV, None, format!("order_id,merchant_id,buyer,paid_at\n{rows}")).receipt();
    assert_eq!(running.client.settled_number("select sum(orders) from sales_day where merchant_id = 42"), 20);
    wait_for("the search finds the merchant in every tier", || {
        let lacking =
            ["mq", "kv", "hot", "cold/archive"].into_iter().find(|it| files_with(&data.join(it), ERASED).is_empty());
        lacking.map_or(Ok(()), |tier| Err(tier.to_owned()))
    });
    // What a write leaves that fails before its root is there.
    let is_result = |file: &PathBuf| file.parent().is_some_and(|folder| folder.ends_with("sales_day"));
    wait_for("cold has its results", || {
        let file = files_with(&data.join("cold"), ERASED).into_iter().find(is_result).ok_or("no file")?;
        std::fs::copy(&file, file.with_file_name("2020-02-02.1-1-99.parquet")).map(drop).map_err(|it| it.to_string())
    });
    assert_eq!(status().0, Some(1), "it is not deleted");

    let deleted = sandbox.run(&["delete-key", "42", "--yes"]);
    let said = String::from_utf8_lossy(&deleted.stdout);
    assert!(deleted.status.success() && said.contains("it will be by") && said.contains("backups"), "{said}");
    let log = running.client.block_on(running.client.http.get("/api/v1/queries")).expect("it answers").body.to_string();
    assert!(!log.contains("sum(orders) from sales_day where merchant_id = 42"), "{log}");
    wait_for("the status names mq", || match status() {
        (Some(10), said) if said["remaining"].to_string().contains("mq_keep") => Ok(()),
        other => Err(format!("{other:?}")),
    });

    assert!(running.terminate(PATIENCE).success());
    sandbox.configure(CONFIG);
    let running = sandbox.start();
    wait_for("the status says done", || match status() {
        (Some(0), said) if said["done"] == true => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(files_with(&data, ERASED), Vec::<PathBuf>::new());
    assert_eq!(running.client.settled_number("select sum(orders) from sales_day"), 40);

    assert!(running.terminate(PATIENCE).success());
    assert_eq!(files_with(&data, ERASED), Vec::<PathBuf>::new(), "a stop writes nothing of it");
    assert!(!files_with(&data, KEPT).is_empty());
    sandbox.configure(&keeping);
    let _running = sandbox.start();
    assert_eq!(status().0, Some(0), "it stays done");
}

#[test]
fn a_deletion_is_done_only_once_the_log_in_the_bucket_is_trimmed() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let config = format!("{CONFIG}{}", bucket.as_mq_and_cold("shop"));
    let sandbox = Sandbox::new(&config.replace(r#"mq_keep = "2s""#, r#"mq_keep = "1h""#));
    let running = sandbox.start();
    let rows = format!("order_id,merchant_id,buyer,paid_at\n1,42,{ERASED},2020-02-02\n2,7,{KEPT},2020-02-02\n");
    running.client.ingest("orders", CSV, None, rows).receipt();
    assert!(sandbox.run(&["delete-key", "42", "--yes"]).status.success());
    let status_has = |words: &str| {
        let done = sandbox.run(&["delete-key", "42", "--status", "--json"]);
        let said = serde_json::from_slice::<Value>(&done.stdout).unwrap_or_default().to_string();
        if said.contains(words) { Ok(()) } else { Err(said) }
    };
    wait_for("the status names mq", || status_has("mq_keep"));
    running.kill();
    sandbox.configure(&config);
    let running = sandbox.start();
    wait_for("the status says done", || status_has(r#""done":true"#));
    assert_eq!(files_with(&sandbox.path("data"), ERASED), Vec::<PathBuf>::new());
    running.kill();
    assert_eq!(sandbox.start().client.settled_number("select sum(orders) from sales_day"), 1);
}

#[test]
fn a_deletion_reaches_the_copies_of_the_buckets_files_without_a_restart() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let sandbox = Sandbox::new(&format!("{CONFIG}{}", bucket.as_mq_and_cold("shop")));
    let running = sandbox.start();
    let copies = sandbox.path("data/cold-cache");
    let rows = format!("order_id,merchant_id,buyer,paid_at\n1,42,{ERASED},2020-02-02\n2,7,{KEPT},2020-02-02\n");
    running.client.ingest("orders", CSV, None, rows).receipt();
    wait_for("its results and its rows have copies", || match files_with(&copies, ERASED) {
        found if found.len() >= 2 => Ok(()),
        found => Err(format!("{found:?}")),
    });
    assert!(sandbox.run(&["delete-key", "42", "--yes"]).status.success());
    wait_for("the status says done", || match sandbox.run(&["delete-key", "42", "--status"]) {
        done if done.status.success() => Ok(()),
        done => Err(String::from_utf8_lossy(&done.stdout).into_owned()),
    });
    assert_eq!(files_with(&copies, ERASED), Vec::<PathBuf>::new());
    assert_eq!(running.client.settled_number("select count(*) from orders"), 1);
}
