//! The cold tier in Elasticsearch or OpenSearch: each file is a document, found by its id.
//!
//! | index | documents |
//! |---|---|
//! | `holdfast-roots` | the roots |
//! | `holdfast-files-2026.11` | files of results that begin in that month |
//! | `holdfast-files-archive` | the archive; and files of results whose month's index cannot be made, as at the limit of shards |
//!
//! Documents are read by id, which shows every write at once and needs no search. Only lists are searches, after a refresh.
//!
//! Invariant: a search that some shards did not answer is an error, never a shorter list. So is an index that is closed. The indices of
//! roots and archive are made once, when a process starts: one that goes later is unavailable, not empty.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::http_client::{HttpClient, HttpFailure, Trust};
use holdfast_runtime::secret::Secret;
use holdfast_runtime::sent_secrets::SentSecrets;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64;

use super::TIER;
use super::file_store::{FileStore, ListedFile};
use super::parquet_objects::unavailable;
use crate::{TierError, TierFuture};

/// A file has about a megabyte, and four thirds of it as text.
const ANSWER_BYTES: usize = 256 << 20;
/// Files in one answer of a search; its server allows 10,000.
const LISTED: usize = 5_000;
/// Of our templates. Overlapping ones must differ in it: the server's own for `logs-*-*` and `metrics-*-*` have 100, Fleet's 200.
pub const TEMPLATE_PRIORITY: u32 = 500;
/// One copy of each shard, but none on a single node, where it would only count towards the limit.
pub const REPLICAS: &str = "0-1";
/// A pattern may match nothing, but no index that it matches is left out.
const ALL_INDICES: &str = "allow_no_indices=true&expand_wildcards=open,closed";

/// The `[tiers.cold.elasticsearch]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// `http://host:9200`. Filled in from `[tiers.cold]`.
    #[serde(skip)]
    pub url: String,
    /// All indices begin with it.
    pub prefix: String,
    pub user: String,
    pub password: Option<Secret>,
    /// PEM file with the authority that signed the server's certificate. Without it: the system's.
    pub authority: Option<PathBuf>,
    /// For one request.
    pub deadline: Millis,
    /// Larger files are stored in pieces.
    pub cut_above: ByteSize,
}

/// Why a search engine cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ElasticsearchError {
    #[error("[tiers.cold] {key}: {reason}")]
    Setting { key: &'static str, reason: String },
    /// It may work later.
    #[error("[tiers.cold] cannot use Elasticsearch: {0}")]
    Away(String),
    #[error("[tiers.cold] Elasticsearch refuses: {0}")]
    Refused(String),
}

impl ElasticsearchError {
    /// Does the configuration have to change?
    pub fn is_config(&self) -> bool {
        matches!(self, Self::Setting { .. })
    }

    /// Can a retry succeed without any change by an operator?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Away(_))
    }

    /// The setting was given by another key.
    pub fn at(self, usual: &str, given: &'static str) -> Self {
        match self {
            Self::Setting { key, reason } if key == usual => Self::Setting { key: given, reason },
            other => other,
        }
    }
}

fn wrong(key: &'static str, reason: impl ToString) -> ElasticsearchError {
    ElasticsearchError::Setting { key, reason: reason.to_string() }
}

/// A search engine, as both its documents and its indices need it.
#[derive(Clone)]
pub struct Elasticsearch {
    client: HttpClient,
    base: String,
    authorization: Option<String>,
    secrets: SentSecrets,
    pub prefix: String,
    pub clock: Clock,
    /// Without a template, the first file would decide how all can be searched.
    is_set_up: Arc<OnceCell<()>>,
}

const NO_INDEX: &str = "index_not_found_exception";

/// An answer that was read whole.
pub struct Answer {
    pub status: StatusCode,
    pub body: Bytes,
    /// A proxy's page may repeat the request's headers.
    secrets: SentSecrets,
}

impl Answer {
    pub fn json(&self) -> Result<Value, TierError> {
        serde_json::from_slice(&self.body).map_err(|error| unavailable(format!("its answer is not JSON: {error}")))
    }

    /// The type of the error, such as `index_not_found_exception`.
    pub fn error_type(&self) -> String {
        let found = self.json().ok().and_then(|answer| answer.pointer("/error/type")?.as_str().map(str::to_owned));
        found.unwrap_or_default()
    }

    /// What the server says of the failure.
    pub fn failure(&self) -> TierError {
        let reason = self.json().ok().and_then(|answer| answer.pointer("/error/reason")?.as_str().map(str::to_owned));
        let page = || self.secrets.hide(&String::from_utf8_lossy(&self.body)).chars().take(200).collect();
        let reason = reason.map_or_else(page, |reason| self.secrets.hide(&reason));
        let reason = match self.error_type().as_str() {
            "index_closed_exception" => {
                let index = self.json().ok().and_then(|answer| answer.pointer("/error/index").cloned());
                format!("the index {} is closed; open it", index.unwrap_or_default())
            }
            NO_INDEX => format!("{reason}; restore it, or run `holdfast doctor` to continue with an empty one"),
            _ => format!("{}: {reason}", self.status),
        };
        match self.status {
            StatusCode::TOO_MANY_REQUESTS => TierError::Busy { tier: TIER, reason },
            _ => unavailable(reason),
        }
    }
}

impl Elasticsearch {
    /// Opens no connection. `secrets`: the folder that relative file names start from.
    pub fn new(settings: &Settings, secrets: &Path, clock: Clock) -> Result<Self, ElasticsearchError> {
        let address: Uri =
            settings.url.parse().map_err(|_| wrong("url", "an address like http://host:9200 is needed"))?;
        let scheme = address.scheme_str().filter(|scheme| ["http", "https"].contains(scheme));
        if scheme.is_none() || address.authority().is_none_or(|authority| authority.as_str().contains('@')) {
            return Err(wrong("url", "an address like http://host:9200 is needed, without user and password"));
        }
        let authority = settings.authority.as_ref().map(|file| secrets.join(file));
        let trust = authority.as_deref().map_or(Trust::in_system(scheme), Trust::Authority);
        let tls = trust.tls().map_err(|error| wrong("elasticsearch.authority", error))?;
        let password = settings.password.as_ref().map(|password| password.reveal(secrets)).transpose();
        let password = password.map_err(|error| wrong("elasticsearch.password", error))?;
        let login = password.as_ref().map(|password| BASE64.encode(format!("{}:{password}", settings.user)));
        Ok(Self {
            client: HttpClient::new(tls, settings.deadline.duration(), ANSWER_BYTES),
            base: settings.url.trim_end_matches('/').to_owned(),
            secrets: SentSecrets::new(password.iter().chain(&login).map(String::as_str)),
            authorization: login.map(|login| format!("Basic {login}")),
            prefix: settings.prefix.clone(),
            clock,
            is_set_up: Arc::default(),
        })
    }

    /// `path`: from the first slash on.
    pub async fn ask(&self, method: Method, path: &str, body: Bytes) -> Result<Answer, TierError> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.base));
        if !body.is_empty() {
            // Each document on a line of its own, if there are several.
            let kind = if path.contains("/_bulk") { "application/x-ndjson" } else { "application/json" };
            request = request.header(CONTENT_TYPE, kind);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(body).map_err(unavailable)?;
        let answer = self.client.request(request).await.map_err(|failure| match failure {
            HttpFailure::TooLong(_) => unavailable(format!("{failure}; query fewer days")),
            other => unavailable(other),
        })?;
        let status = answer.status();
        let body = answer.into_body();
        Ok(Answer { status, body, secrets: self.secrets.clone() })
    }

    /// A request without a body that has to succeed.
    pub async fn ask_json(&self, method: Method, path: &str) -> Result<Value, TierError> {
        let answer = self.ask(method, path, Bytes::new()).await?;
        if answer.status.is_success() { answer.json() } else { Err(answer.failure()) }
    }

    /// Searches, and fails unless all shards have answered.
    pub async fn search(&self, indices: &str, query: &Value) -> Result<Value, TierError> {
        let path = format!("/{indices}/_search?{ALL_INDICES}&allow_partial_search_results=false");
        let answer = self.ask(Method::POST, &path, query.to_string().into()).await?;
        if !answer.status.is_success() {
            return Err(answer.failure());
        }
        let found = answer.json()?;
        let is_late = found.get("timed_out").and_then(Value::as_bool).unwrap_or(true);
        // A shard that no node holds does not count as failed.
        let shards = |name: &str| found.get("_shards").and_then(|shards| shards.get(name)?.as_u64());
        let (answered, all) = (shards("successful").unwrap_or(0), shards("total").unwrap_or(1));
        if is_late || answered < all {
            let reason = format!(
                "a search of {indices} is incomplete: {answered} of {all} shards answered, timed out: {is_late}"
            );
            return Err(unavailable(reason));
        }
        Ok(found)
    }

    /// Makes the template of the files' indices, and the two that are always needed. Does nothing once that has succeeded.
    pub async fn check(&self) -> Result<Vec<String>, ElasticsearchError> {
        self.is_set_up.get_or_try_init(|| self.make_indices()).await.map(|()| Vec::new())
    }

    async fn make_indices(&self) -> Result<(), ElasticsearchError> {
        // Documents are found by id and path, and their content is not searched.
        let template = json!({
            "index_patterns": [format!("{}-files-*", self.prefix), self.roots()],
            "priority": TEMPLATE_PRIORITY,
            "template": {
                "settings": { "number_of_shards": 1, "auto_expand_replicas": REPLICAS },
                "mappings": { "dynamic": false, "properties": {
                    "path": { "type": "keyword" }, "written_ms": { "type": "long", "index": false }
                } }
            }
        });
        self.put_template(&format!("{}-files", self.prefix), &template).await?;
        for index in [self.roots(), self.archive()] {
            let path = format!("/{index}");
            // At the limit of shards, the server refuses to make an index before it sees that there is one.
            let found = self.ask(Method::HEAD, &path, Bytes::new()).await;
            if !found.is_ok_and(|found| found.status.is_success()) {
                self.set_up(&path, &json!({})).await?;
            }
        }
        Ok(())
    }

    /// If it is refused, also says whether the server is too old.
    pub async fn put_template(&self, name: &str, template: &Value) -> Result<(), ElasticsearchError> {
        let put = self.set_up(&format!("/_index_template/{name}"), template).await;
        if matches!(put, Err(ElasticsearchError::Refused(_)))
            && let Ok(server) = self.ask_json(Method::GET, "/").await
            && server.pointer("/version/distribution").is_none()
            && let Some(version) = server.pointer("/version/number").and_then(Value::as_str)
            && version.split('.').map_while(|part| part.parse::<u32>().ok()).lt([7, 8])
        {
            return Err(ElasticsearchError::Refused(format!("its version is {version}; 7.8 or later is needed")));
        }
        put
    }

    /// Puts a template, a mapping or an index.
    pub async fn set_up(&self, path: &str, body: &Value) -> Result<(), ElasticsearchError> {
        let away = |error: TierError| ElasticsearchError::Away(error.to_string());
        let answer = self.ask(Method::PUT, path, body.to_string().into()).await.map_err(away)?;
        match answer.status {
            status if status.is_success() => Ok(()),
            _ if answer.error_type() == "resource_already_exists_exception" => Ok(()),
            status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Err(away(answer.failure()))
            }
            _ => Err(ElasticsearchError::Refused(answer.failure().to_string())),
        }
    }

    /// Lets searches see all that was written.
    pub async fn refresh(&self, indices: &str) -> Result<(), TierError> {
        let refreshed = self.ask_json(Method::POST, &format!("/{indices}/_refresh?{ALL_INDICES}")).await?;
        match refreshed.pointer("/_shards/failed").and_then(Value::as_u64) {
            Some(0) => Ok(()),
            _ => Err(unavailable(format!("some shards of {indices} cannot be refreshed"))),
        }
    }

    /// Differs for documents elsewhere, and from that of releases that kept them by month.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(format!("{}/{}/years", self.base, self.prefix).as_bytes())
    }

    pub async fn used_bytes(&self) -> Result<u64, TierError> {
        let answer = self.ask(Method::GET, &format!("/{}-*/_stats/store", self.prefix), Bytes::new()).await?;
        if !answer.status.is_success() {
            return Err(answer.failure());
        }
        // Without any index there is no size.
        Ok(answer.json()?.pointer("/_all/total/store/size_in_bytes").and_then(Value::as_u64).unwrap_or(0))
    }

    fn roots(&self) -> String {
        format!("{}-roots", self.prefix)
    }

    fn archive(&self) -> String {
        format!("{}-files-archive", self.prefix)
    }

    /// The indices that may have a file: that of its month, for results; and one that is always there.
    fn indices(&self, path: &str) -> (Option<String>, String) {
        let name = path.rsplit('/').next().unwrap_or(path);
        match path {
            _ if path.contains("/roots/") => (None, self.roots()),
            _ if path.starts_with("archive/") => (None, self.archive()),
            // The name begins with a date.
            _ => {
                let month = name.get(..7).unwrap_or(name).replace('-', ".");
                (Some(format!("{}-files-{month}", self.prefix)), self.archive())
            }
        }
    }

    /// A request about a file's document.
    async fn ask_file(
        &self,
        method: Method,
        (index, action): (&str, &str),
        path: &str,
        body: Bytes,
    ) -> Result<Answer, TierError> {
        self.check().await.map_err(unavailable)?;
        self.ask(method, &format!("/{index}/{action}/{}", path.replace('/', "!")), body).await
    }

    fn document(&self, path: &str, bytes: &Bytes) -> Bytes {
        json!({ "path": path, "written_ms": self.clock.now_ms(), "data": BASE64.encode(bytes) }).to_string().into()
    }
}

#[derive(Deserialize)]
struct StoredFile {
    data: String,
}

impl FileStore for Elasticsearch {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        async move {
            let (month, always) = self.indices(path);
            for index in month.iter().chain([&always]) {
                let answer = self.ask_file(Method::GET, (index, "_source"), path, Bytes::new()).await?;
                if answer.status.is_success() {
                    let file: StoredFile = serde_json::from_slice(&answer.body).map_err(unavailable)?;
                    // What is no text of ours is damaged. The caller finds a file without bytes, and names it.
                    return Ok(Some(BASE64.decode(file.data).unwrap_or_default().into()));
                }
                match answer.error_type().as_str() {
                    "resource_not_found_exception" => {}
                    NO_INDEX if *index != always => {}
                    _ => return Err(answer.failure()),
                }
            }
            Ok(None)
        }
        .boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        async move {
            let ((month, always), document) = (self.indices(path), self.document(path, &bytes));
            if let Some(month) = month {
                let answer = self.ask_file(Method::PUT, (&month, "_doc"), path, document.clone()).await?;
                match answer.status {
                    status if status.is_success() => return Ok(()),
                    // The index cannot be made, or is being removed.
                    StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => {}
                    _ => return Err(answer.failure()),
                }
            }
            let answer = self.ask_file(Method::PUT, (&always, "_doc"), path, document).await?;
            if answer.status.is_success() { Ok(()) } else { Err(answer.failure()) }
        }
        .boxed()
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        async move {
            let (index, document) = (self.indices(path).1, self.document(path, &bytes));
            let answer = self.ask_file(Method::PUT, (&index, "_create"), path, document).await?;
            match answer.status {
                StatusCode::CONFLICT => Ok(false),
                status if status.is_success() => Ok(true),
                _ => Err(answer.failure()),
            }
        }
        .boxed()
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        async move {
            let (month, always) = self.indices(path);
            for index in month.iter().chain([&always]) {
                let answer = self.ask_file(Method::DELETE, (index, "_doc"), path, Bytes::new()).await?;
                let is_gone = answer.json().is_ok_and(|answer| answer.get("result").is_some());
                if !is_gone && (answer.error_type() != NO_INDEX || *index == always) {
                    return Err(answer.failure());
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        async move {
            self.check().await.map_err(unavailable)?;
            let indices = match folder {
                _ if folder.ends_with("/roots") => self.roots(),
                _ if folder.starts_with("archive/") => self.archive(),
                _ => format!("{},{},{}-files-*", self.roots(), self.archive(), self.prefix),
            };
            self.refresh(&indices).await?;
            let (mut files, mut after) = (Vec::new(), Value::Null);
            loop {
                let mut query = json!({
                    "size": LISTED, "_source": ["path", "written_ms"], "sort": [{ "path": { "order": "asc", "unmapped_type": "keyword" } }],
                    "query": { "prefix": { "path": format!("{folder}/") } }
                });
                if !after.is_null() {
                    query["search_after"] = after.take();
                }
                let found = self.search(&indices, &query).await?;
                let hits = found.pointer("/hits/hits").and_then(Value::as_array).cloned().unwrap_or_default();
                for hit in &hits {
                    let text = |pointer| hit.pointer(pointer);
                    let path = text("/_source/path").and_then(Value::as_str);
                    let written_ms = text("/_source/written_ms").and_then(Value::as_i64);
                    let (Some(path), Some(written_ms)) = (path, written_ms) else {
                        return Err(unavailable("a document is not a file of holdfast"));
                    };
                    files.push(ListedFile { path: path.to_owned(), written_ms });
                }
                match hits.last().filter(|_| hits.len() == LISTED).and_then(|last| last.get("sort")) {
                    Some(last) => after = last.clone(),
                    None => return Ok(files),
                }
            }
        }
        .boxed()
    }
}
