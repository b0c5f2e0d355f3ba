//! The routes that `holdfast backup` reads a cluster by: the masters' record, each partition's state, and the files that it names.
//!
//! Invariant: a node writes nowhere but to its tiers; the caller keeps the backup. A file's `ETag` is its checksum.

use std::sync::Arc;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::cluster_record::ClusterRecord;
use holdfast_model::codec;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_runtime::problem::{Problem, ProblemDocument};
use holdfast_tiers::archive::checksum_in;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const BYTES: &str = "application/octet-stream";

/// A partition as one snapshot has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// It has all changes up to then, Unix milliseconds.
    pub as_of_ms: i64,
    pub epoch: Epoch,
    #[serde(with = "codec::byte_string")]
    pub snapshot: Bytes,
    pub files: Vec<BackupFile>,
}

/// A file that a snapshot names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    pub name: Arc<str>,
    /// Where its parts begin that end with a checksum, and its end. Empty: it has no such parts.
    pub seals: Vec<u32>,
}

impl BackupFile {
    /// Are these the bytes that its owner has written, as far as checksums tell?
    pub fn is_sound(&self, bytes: &[u8]) -> bool {
        checksum_in(&self.name).is_none_or(|checksum| checksum == crc32fast::hash(bytes))
            && codec::are_sealed(bytes, &self.seals)
    }
}

/// Why a part of a backup cannot be given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupError {
    NotFound(String),
    /// It may work later.
    Unavailable(String),
    Refused(String),
}

/// What the handlers need from the node.
pub trait BackupSource: Send + Sync {
    /// The record, and a time after it was read.
    fn begin(&self) -> BoxFuture<'_, Result<(ClusterRecord, i64), BackupError>>;

    /// With all rows that were acknowledged by `after_ms`.
    fn partition(&self, partition: PartitionId, after_ms: i64) -> BoxFuture<'_, Result<PartitionBackup, BackupError>>;

    /// The file's checksum, and its bytes unless that checksum is among those `known`.
    fn file(&self, partition: PartitionId, name: Arc<str>, known: Vec<u128>) -> BoxFuture<'_, FileForBackup>;
}

pub type FileForBackup = Result<(u128, Option<Bytes>), BackupError>;

pub fn checksum(bytes: &[u8]) -> u128 {
    xxhash_rust::xxh3::xxh3_128(bytes)
}

pub fn entity_tag(checksum: u128) -> String {
    format!("\"{checksum:032x}\"")
}

/// The inverse of `entity_tag`.
pub fn tagged_checksum(tag: &str) -> Option<u128> {
    u128::from_str_radix(tag.trim().trim_matches('"'), 16).ok()
}

/// Needs `web::Data<dyn BackupSource>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .route("/api/v1/backup", web::get().to(begin))
        .route("/api/v1/backup/{partition}", web::post().to(partition))
        .route("/api/v1/backup/{partition}/file", web::get().to(file));
}

/// What a backup starts with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupBeginning {
    /// By this node's clock, Unix milliseconds.
    pub at_ms: i64,
    /// Settings, definitions and deleted keys, in holdfast's own form; base64.
    pub record: String,
}

#[derive(Debug, Deserialize)]
struct PartitionQuery {
    after_ms: i64,
}

#[derive(Debug, Deserialize)]
struct FileQuery {
    name: String,
}

/// Starts a backup: returns the masters' metadata and the current time.
#[utoipa::path(get, path = "/api/v1/backup", tag = "backup", responses(
    (status = 200, description = "The metadata for a new backup", body = BackupBeginning),
    (status = 409, description = "The cluster has no cold tier", body = ProblemDocument),
    (status = 503, description = "No active master", body = ProblemDocument),
))]
pub async fn begin(source: web::Data<dyn BackupSource>) -> Result<web::Json<BackupBeginning>, Problem> {
    let (record, at_ms) = source.begin().await.map_err(problem)?;
    Ok(web::Json(BackupBeginning { at_ms, record: STANDARD.encode(record.encode()) }))
}

/// Saves a partition's state, and returns it with the names of its files.
#[utoipa::path(post, path = "/api/v1/backup/{partition}", tag = "backup",
    params(
        ("partition" = u16, Path, description = "From 0"),
        ("after_ms" = i64, Query, description = "The state has all rows that were acknowledged by then, Unix milliseconds"),
    ),
    responses(
        (status = 200, description = "In holdfast's own form", content_type = "application/octet-stream"),
        (status = 404, description = "There is no such partition", body = ProblemDocument),
        (status = 503, description = "Not ready yet; `detail` says why", body = ProblemDocument),
    ))]
pub async fn partition(source: web::Data<dyn BackupSource>, request: HttpRequest) -> Result<HttpResponse, Problem> {
    let PartitionQuery { after_ms } = query(&request)?;
    let found = source.partition(partition_of(&request)?, after_ms).await.map_err(problem)?;
    Ok(HttpResponse::Ok().content_type(BYTES).body(codec::encode(&found)))
}

/// A file that a partition's state names.
#[utoipa::path(get, path = "/api/v1/backup/{partition}/file", tag = "backup",
    params(("partition" = u16, Path, description = "From 0"), ("name" = String, Query, description = "The file's name, as listed in the partition's state")),
    responses(
        (status = 200, description = "The file", content_type = "application/octet-stream"),
        (status = 304, description = "`If-None-Match` names its checksum"),
        (status = 404, description = "Cold storage has no such file", body = ProblemDocument),
        (status = 503, description = "Cold storage is unavailable", body = ProblemDocument),
    ))]
pub async fn file(source: web::Data<dyn BackupSource>, request: HttpRequest) -> Result<HttpResponse, Problem> {
    let FileQuery { name } = query(&request)?;
    let tags = request.headers().get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).unwrap_or_default();
    let known = tags.split(',').filter_map(tagged_checksum).collect();
    let (checksum, bytes) = source.file(partition_of(&request)?, name.into(), known).await.map_err(problem)?;
    let tag = (header::ETAG, entity_tag(checksum));
    Ok(match bytes {
        Some(bytes) => HttpResponse::Ok().insert_header(tag).content_type(BYTES).body(bytes),
        None => HttpResponse::NotModified().insert_header(tag).finish(),
    })
}

fn bad_parameter(detail: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-parameter", "A parameter is wrong", detail)
}

fn query<T: serde::de::DeserializeOwned>(request: &HttpRequest) -> Result<T, Problem> {
    let read = web::Query::<T>::from_query(request.query_string());
    read.map(web::Query::into_inner).map_err(|error| bad_parameter(error.to_string()))
}

fn partition_of(request: &HttpRequest) -> Result<PartitionId, Problem> {
    let number = request.match_info().query("partition").parse();
    number.map(PartitionId).map_err(|_| bad_parameter("a partition is a number, from 0".into()))
}

fn problem(error: BackupError) -> Problem {
    match error {
        BackupError::NotFound(detail) => {
            Problem::new(StatusCode::NOT_FOUND, "not-found", "There is nothing here", detail)
        }
        BackupError::Unavailable(detail) => {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "backup-unavailable", "It cannot be saved now", detail)
        }
        BackupError::Refused(detail) => Problem::new(StatusCode::CONFLICT, "refused", "No backup is possible", detail),
    }
}
