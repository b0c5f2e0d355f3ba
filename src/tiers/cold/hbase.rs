//! The cold tier in HBase, through its REST gateway: each file is a cell.
//!
//! Row keys begin with two digits that depend on the partition, so that partitions spread over the regions.
//!
//! Invariant: a new root is put on condition that its row has none, which HBase checks and does in one step. The gateway says "not found"
//! of every row of a disabled table, so only a scan that succeeds shows that a file is absent.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::http_client::{HttpClient, Trust};
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::json;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::file_store::{FileStore, ListedFile};
use super::parquet_objects::unavailable;
use crate::{TierError, TierFuture};

/// Longer than any cell.
const ANSWER_BYTES: usize = 256 << 20;
const BYTES: &str = "application/octet-stream";
const JSON: &str = "application/json";
/// The file, and a small cell that lists read in its place.
const DATA: &str = "f:data";
const MARK: &str = "f:mark";

/// The `[tiers.cold.hbase]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The REST gateway's: `http://host:8080`. Filled in from `[tiers.cold]`.
    #[serde(skip)]
    pub url: String,
    pub table: String,
    /// PEM file with the authority that signed the gateway's certificate. Without it: the system's.
    pub authority: Option<PathBuf>,
    /// For one request.
    pub deadline: Millis,
    /// Larger files are stored in pieces.
    pub cut_above: ByteSize,
}

/// Why HBase cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum HbaseError {
    #[error("[tiers.cold] {key}: {reason}")]
    Setting { key: &'static str, reason: String },
    /// It may work later.
    #[error("[tiers.cold] cannot use HBase: {0}")]
    Away(String),
}

impl HbaseError {
    /// Does the configuration have to change?
    pub fn is_config(&self) -> bool {
        matches!(self, Self::Setting { .. })
    }

    /// Can a retry succeed without any change by an operator?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Away(_))
    }
}

fn wrong(key: &'static str, reason: impl ToString) -> HbaseError {
    HbaseError::Setting { key, reason: reason.to_string() }
}

#[derive(Clone)]
pub struct Hbase {
    client: HttpClient,
    /// Of the table.
    base: String,
    table: String,
    /// A table that goes later is not made again: it may be in the middle of a restore.
    was_there: Arc<AtomicBool>,
}

/// Rows as the gateway sends them.
#[derive(Deserialize)]
struct Rows {
    #[serde(rename = "Row", default)]
    rows: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    key: String,
    #[serde(rename = "Cell")]
    cells: Vec<Cell>,
}

#[derive(Deserialize)]
struct Cell {
    timestamp: i64,
}

/// A file's row: no slash, which would end the key in an address.
fn row_key(path: &str) -> String {
    let partition = path.split('/').find(|part| part.starts_with("partition=")).unwrap_or(path);
    format!("{:02x}!{}", xxh3_64(partition.as_bytes()) as u8, path.replace('/', "!"))
}

fn failure(answer: &Response<Bytes>) -> TierError {
    let text: String = String::from_utf8_lossy(answer.body()).chars().take(200).collect();
    unavailable(format!("{}: {}", answer.status(), text.trim()))
}

impl Hbase {
    /// Opens no connection. `secrets`: the folder that relative file names start from.
    pub fn new(settings: &Settings, secrets: &Path) -> Result<Self, HbaseError> {
        let address: Uri =
            settings.url.parse().map_err(|_| wrong("url", "an address like http://host:8080 is needed"))?;
        let scheme = address.scheme_str().filter(|scheme| ["http", "https"].contains(scheme));
        if scheme.is_none() {
            return Err(wrong("url", "the address of HBase's REST gateway is needed, like http://host:8080"));
        }
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "_-.:".contains(character);
        if settings.table.is_empty() || !settings.table.chars().all(is_plain) {
            return Err(wrong("hbase.table", "letters, digits and _ - . : are allowed"));
        }
        let authority = settings.authority.as_ref().map(|file| secrets.join(file));
        let trust = authority.as_deref().map_or(Trust::in_system(scheme), Trust::Authority);
        let tls = trust.tls().map_err(|error| wrong("hbase.authority", error))?;
        let client = HttpClient::new(tls, settings.deadline.duration(), ANSWER_BYTES);
        let base = format!("{}/{}", settings.url.trim_end_matches('/'), settings.table);
        Ok(Self { client, base, table: settings.table.clone(), was_there: Arc::default() })
    }

    /// `path`: below the table. `kind`: of the body, and of the answer.
    async fn ask(&self, method: Method, path: &str, kind: &str, body: Bytes) -> Result<Response<Bytes>, TierError> {
        let request = Request::builder().method(method).uri(format!("{}/{path}", self.base)).header(ACCEPT, kind);
        let request = request.header(CONTENT_TYPE, kind).body(body).map_err(unavailable)?;
        self.client.request(request).await.map_err(unavailable)
    }

    /// Fails unless the table is in service. Makes it, if it was never there.
    pub async fn check(&self) -> Result<Vec<String>, HbaseError> {
        let checked = async {
            if !self.was_there.load(Ordering::Relaxed) {
                self.make_table().await?;
                self.was_there.store(true, Ordering::Relaxed);
            }
            self.scan(&row_key("check"), "&limit=1").await
        };
        checked.await.map(|_| Vec::new()).map_err(|error| HbaseError::Away(error.to_string()))
    }

    async fn make_table(&self) -> Result<(), TierError> {
        let found = self.ask(Method::GET, "schema", JSON, Bytes::new()).await?;
        if found.status().is_success() {
            return Ok(());
        }
        // To put the schema of a table that exists disables it, and replaces what its operator has set.
        let says_so = String::from_utf8_lossy(found.body()).contains("TableNotFoundException");
        if found.status() != StatusCode::NOT_FOUND || !says_so {
            return Err(failure(&found));
        }
        let schema = json!({ "ColumnSchema": [{ "name": "f", "VERSIONS": "1" }] }).to_string();
        let made = self.ask(Method::PUT, "schema", JSON, schema.into()).await?;
        if made.status().is_success() { Ok(()) } else { Err(failure(&made)) }
    }

    /// The files whose rows begin so, in order. `options`: further parameters.
    async fn scan(&self, prefix: &str, options: &str) -> Result<Vec<ListedFile>, TierError> {
        let answer = self.ask(Method::GET, &format!("{prefix}*?column={MARK}{options}"), JSON, Bytes::new()).await?;
        if !answer.status().is_success() {
            let (table, status) = (&self.table, answer.status());
            return Err(unavailable(format!(
                "cannot scan the table {table} ({status}); if it is disabled, enable it; if it is gone, restore it, \
                 or run `holdfast doctor` to continue with an empty one"
            )));
        }
        let found: Rows = serde_json::from_slice(answer.body()).map_err(unavailable)?;
        let file = |row: Row| {
            let key = BASE64.decode(&row.key).ok().and_then(|key| String::from_utf8(key).ok());
            let path = key.as_ref().and_then(|key| key.split_once('!')).map(|(_, path)| path.replace('!', "/"));
            let path = path.ok_or_else(|| unavailable("a row is not a file of holdfast"))?;
            let written_ms = row.cells.iter().map(|cell| cell.timestamp).max().unwrap_or(0);
            Ok(ListedFile { path, written_ms })
        };
        found.rows.into_iter().map(file).collect()
    }

    /// Puts both cells of a file. `is_new`: only if it has none.
    async fn write(&self, path: &str, bytes: &Bytes, is_new: bool) -> Result<bool, TierError> {
        let row = row_key(path);
        let cell = |column: &str, value: &[u8]| json!({ "column": BASE64.encode(column), "$": BASE64.encode(value) });
        let mut cells = vec![cell(MARK, b"1"), cell(DATA, bytes)];
        if is_new {
            // The last cell is the condition: without a value it says that there is none.
            cells.push(cell(DATA, b""));
        }
        let body = json!({ "Row": [{ "key": BASE64.encode(&row), "Cell": cells }] }).to_string();
        let check = if is_new { "?check=put" } else { "" };
        let answer = self.ask(Method::PUT, &format!("{row}{check}"), JSON, body.into()).await?;
        match answer.status() {
            StatusCode::NOT_MODIFIED => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(failure(&answer)),
        }
    }
}

impl FileStore for Hbase {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        async move {
            let row = row_key(path);
            // The table may come back between the two requests.
            for _ in 0..2 {
                let answer = self.ask(Method::GET, &format!("{row}/{DATA}"), BYTES, Bytes::new()).await?;
                match answer.status() {
                    StatusCode::NOT_FOUND => {}
                    status if status.is_success() => return Ok(Some(answer.into_body())),
                    _ => return Err(failure(&answer)),
                }
                if self.scan(&row, "&limit=1").await?.iter().all(|file| file.path != path) {
                    return Ok(None);
                }
            }
            Err(unavailable(format!("the table {} lists {path}, but does not give it", self.table)))
        }
        .boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        async move { self.write(path, &bytes, false).await.map(drop) }.boxed()
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        async move { self.write(path, &bytes, true).await }.boxed()
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        async move {
            let answer = self.ask(Method::DELETE, &row_key(path), JSON, Bytes::new()).await?;
            // It succeeds also for a row that is not there.
            if answer.status().is_success() { Ok(()) } else { Err(failure(&answer)) }
        }
        .boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        async move { self.scan(&row_key(&format!("{folder}/")), "").await }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_partition_stand_together_and_partitions_apart() {
        let key = row_key("partition=7/roots/0001");
        assert!(key.ends_with("!partition=7!roots!0001") && !key.contains('/'), "{key}");
        assert_eq!(key[..2], row_key("partition=7/gmv_day/2026-11-22.1-1-0.parquet")[..2]);
        assert_eq!(key[..2], row_key("archive/partition=7/orders/4-17.parquet")[..2]);
        let salts: std::collections::BTreeSet<String> =
            (0..64).map(|partition| row_key(&format!("partition={partition}/"))[..2].to_owned()).collect();
        assert!(salts.len() > 40, "{salts:?}");
    }
}
