//! HBase's REST gateway as a mock, which answers as that of HBase 2.6.1 does when its table is disabled or gone.
//!
//! Invariant: a file is absent only if its table is in service.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::tiers::cold::cut_files::{CutFiles, PIECE_BYTES};
use holdfast::tiers::cold::file_store::FileStore;
use holdfast::tiers::cold::hbase::{Hbase, Settings};
use serde_json::{Value, json};

use crate::http_mock::{Asked, HttpMock, Reply, reply};
use crate::wait;

const CELL_BYTES: usize = 300 << 10;
const FILE: &str = "archive/partition=0/orders/1-1.latest";

pub fn hbase(url: &str, table: &str) -> Hbase {
    let (url, table) = (url.to_owned(), table.to_owned());
    let settings = Settings { url, table, authority: None, deadline: Millis(60_000), cut_above: ByteSize(9 << 20) };
    Hbase::new(&settings, ".".as_ref()).unwrap()
}

#[derive(Default)]
struct Table {
    exists: bool,
    /// For so many requests.
    disabled: usize,
    /// So many puts succeed.
    puts: Option<usize>,
    rows: BTreeMap<String, Vec<u8>>,
}

impl Table {
    fn answer(&mut self, asked: &Asked) -> Reply {
        let (path, is_up) = (&asked.path["/files/".len()..], self.exists && self.disabled == 0);
        self.disabled = self.disabled.saturating_sub(1);
        match (asked.method.as_str(), path.split_once('*')) {
            ("GET", _) if path == "schema" && self.exists => reply(200, "{}"),
            ("GET", _) if path == "schema" => reply(404, "Not found\r\norg.apache.hadoop.hbase.TableNotFoundException"),
            ("PUT", _) if path == "schema" => {
                self.exists = true;
                reply(201, "")
            }
            ("GET", Some(_)) if !is_up => reply(500, "Request failed."),
            ("GET", Some((prefix, _))) => {
                let row = |key| json!({ "key": BASE64.encode(key), "Cell": [{ "timestamp": 1 }] });
                let rows: Vec<Value> = self.rows.keys().filter(|key| key.starts_with(prefix)).map(row).collect();
                reply(200, json!({ "Row": rows }).to_string())
            }
            ("GET", None) => match self.rows.get(path.trim_end_matches("/f:data")).filter(|_| is_up) {
                Some(cell) => reply(200, cell.clone()),
                None => reply(404, "Not found"),
            },
            _ if !self.exists => reply(404, "Not found\r\norg.apache.hadoop.hbase.TableNotFoundException"),
            _ if !is_up => reply(503, "Unavailable\r\norg.apache.hadoop.hbase.TableNotEnabledException"),
            ("DELETE", _) => {
                self.rows.remove(path);
                reply(200, "")
            }
            _ => {
                let body: Value = serde_json::from_slice(&asked.body).unwrap();
                let cell = BASE64.decode(body["Row"][0]["Cell"][1]["$"].as_str().unwrap()).unwrap();
                if cell.len() > CELL_BYTES || self.puts == Some(0) {
                    return reply(503, "KeyValue size too large");
                }
                self.puts = self.puts.map(|puts| puts - 1);
                self.rows.insert(path.to_owned(), cell);
                reply(200, "")
            }
        }
    }
}

fn gateway() -> (HttpMock, Arc<Mutex<Table>>, Hbase) {
    let table = Arc::new(Mutex::new(Table::default()));
    let served = table.clone();
    let mock = HttpMock::start(move |asked| served.lock().unwrap().answer(asked));
    let files = hbase(&mock.url, "files");
    wait(files.check()).unwrap();
    (mock, table, files)
}

#[test]
fn a_table_that_is_disabled_or_gone_is_unavailable_and_not_empty() {
    let (_, table, files) = gateway();
    wait(files.put(FILE, "rows".into())).unwrap();
    for (exists, disabled) in [(true, usize::MAX), (false, 0)] {
        let mut now = table.lock().unwrap();
        (now.exists, now.disabled) = (exists, disabled);
        drop(now);
        let error = wait(files.get(FILE)).unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("table files"), "{error}");
        assert!(wait(files.list("archive/partition=0")).is_err() && wait(files.remove(FILE)).is_err());
        assert!(wait(files.check()).unwrap_err().is_retryable());
    }
    let mut now = table.lock().unwrap();
    assert!(!std::mem::replace(&mut now.exists, true), "no empty table takes its place");
    now.disabled = 1;
    drop(now);
    assert_eq!(wait(files.get(FILE)), Ok(Some("rows".into())), "it is enabled between two requests");
    assert_eq!(wait(files.get(FILE.trim_end_matches('t'))), Ok(None));
}

#[test]
fn a_schema_is_put_only_if_hbase_says_that_there_is_no_table() {
    for (status, body) in [(503, "Unavailable"), (500, "Request failed."), (404, "no backend"), (403, "Forbidden")] {
        let mock = HttpMock::start(move |_| reply(status, body));
        assert!(wait(hbase(&mock.url, "files").check()).is_err());
        assert!(mock.asked().iter().all(|asked| asked.method == "GET"), "{status}");
    }
}

fn large() -> Bytes {
    (0..PIECE_BYTES * 3 + 1_000).map(|at| (at % 251) as u8).collect::<Vec<_>>().into()
}

#[test]
fn a_file_larger_than_a_cell_is_stored_and_a_part_of_it_is_read_alone() {
    let (mock, table, plain) = gateway();
    let (files, large) = (CutFiles::new(plain.clone(), CELL_BYTES), large());
    assert!(wait(plain.put(FILE, large.clone())).is_err());
    wait(files.put(FILE, large.clone())).unwrap();
    assert!(wait(files.get(FILE)) == Ok(Some(large.clone())));
    let end = large.len();
    for (part, requests) in
        [(5..9, 2), (PIECE_BYTES - 2..PIECE_BYTES + 2, 3), (end - 4..end + 9, 2), (end * 2..end * 3, 1)]
    {
        mock.asked();
        let found = wait(files.get_part(FILE, part.start as u64..part.end as u64));
        assert_eq!(found, Ok(Some(large.slice(part.start.min(end)..part.end.min(end)))), "{part:?}");
        assert_eq!(mock.asked().len(), requests, "{part:?}");
    }
    let listed = wait(files.list("archive/partition=0")).unwrap();
    assert_eq!(listed.iter().map(|file| file.path.as_str()).collect::<Vec<_>>(), [FILE]);
    table.lock().unwrap().rows.retain(|row, _| !row.ends_with("~1"));
    assert!(wait(files.get(FILE)) == Ok(Some(large.slice(..PIECE_BYTES))), "it ends where a piece is missing");
    wait(files.remove(FILE)).unwrap();
    assert_eq!(table.lock().unwrap().rows.len(), 0);
    // Releases without pieces read and write small files, too.
    wait(files.put(FILE, "new".into())).unwrap();
    assert_eq!(wait(plain.get(FILE)), Ok(Some("new".into())));
    wait(plain.put(FILE, "old".into())).unwrap();
    assert_eq!(wait(files.get(FILE)), Ok(Some("old".into())));
}

#[test]
fn a_large_file_whose_put_fails_is_not_there_and_its_pieces_can_be_removed() {
    let (_, table, plain) = gateway();
    let files = CutFiles::new(plain, CELL_BYTES);
    // All pieces, but not the header.
    table.lock().unwrap().puts = Some(5);
    assert!(wait(files.put(FILE, large())).is_err());
    assert_eq!(wait(files.get(FILE)), Ok(None));
    let listed = wait(files.list("archive/partition=0")).unwrap();
    wait(files.remove(&listed[0].path)).unwrap();
    assert_eq!(table.lock().unwrap().rows.len(), 0);
}
