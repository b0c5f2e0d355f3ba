//! One test suite for each tier trait. Every adapter must pass the suite of its trait.
//!
//! Invariant: a suite uses only the trait. What single adapters can do, such as reopening or losing writes, is tested
//! separately.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod answers;
mod cache;
mod cache_redis;
mod cold;
mod cold_copies;
mod cold_damage;
mod cold_hbase;
mod cold_owner;
mod cold_providers;
mod cold_s3;
mod cold_search;
mod damage;
mod documents;
mod hot;
mod hot_mysql;
mod http_mock;
mod kv;
mod kv_redis;
mod metric_rows;
mod mq;
mod mq_kafka;
mod mq_s3;
mod patches;
mod precomputed;
mod precomputed_week;
mod precomputed_world;
mod redis_faults;
mod remote;
mod remote_nodes;
#[path = "../services/mod.rs"]
mod services;
mod sink;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use holdfast::model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use holdfast::model::id::{PartitionId, SourceId, Tip};
use holdfast::model::position::{Position, Span};

const P0: PartitionId = PartitionId(0);
const P1: PartitionId = PartitionId(1);
const PARTITIONS: u16 = 4;
const CACHE_BYTES: usize = 8 << 20;

/// Awaits a future in a test without a runtime. Timers and connections run on another thread.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let _within = remote_nodes::runtime().enter();
    futures::executor::block_on(future)
}

fn span(from: u128, to: u128) -> Span {
    Span::new(Position(from), Position(to))
}

fn source() -> SourceId {
    SourceId::push("orders", 1)
}

/// A batch of `bytes` bytes, different for every number.
fn batch(number: u64, bytes: usize) -> Batch {
    let body: Vec<u8> = (0..bytes).map(|index| (index as u64 * 31 + number * 7 + (index as u64 >> 8)) as u8).collect();
    let header = BatchHeader {
        source: source(),
        span: span(u128::from(number), u128::from(number) + 1),
        table: Arc::from("orders"),
        schema: 7,
        rows: 1,
        weighted: false,
        positioned: false,
        time: BatchTime::watermark(number as i64),
        hours: Some((1, 2)),
    };
    Batch { header, body: Bytes::from(body) }
}

fn chunk(previous: Tip, id: Tip, at_ms: i64) -> Chunk {
    Chunk { id, previous, at_ms, batches: vec![batch(id.number, 100), batch(id.number + 1, 20_000)] }
}

fn tip(epoch: u64, number: u64) -> Tip {
    Tip::new(epoch, number)
}

/// Copies a running store's files, as a crash at this moment would leave them.
fn copy_dir(from: &Path, to: &Path) {
    // The store's threads go on, so only two equal readings are of one moment.
    let mut readings = std::iter::repeat_with(|| read_dir(from, to).ok());
    let one_moment =
        (0..1_000).find_map(|_| readings.next()?.filter(|first| readings.next().flatten().as_ref() == Some(first)));
    for (path, content) in one_moment.expect("the store comes to rest") {
        content.map_or_else(|| fs::create_dir_all(&path), |content| fs::write(&path, content)).unwrap();
    }
}

/// By their paths in `to`. A folder has no content, and comes before its files.
fn read_dir(from: &Path, to: &Path) -> io::Result<BTreeMap<PathBuf, Option<Vec<u8>>>> {
    let mut found = BTreeMap::from([(to.to_owned(), None)]);
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => found.extend(read_dir(&entry.path(), &target)?),
            false => found.extend([(target, Some(fs::read(entry.path())?))]),
        }
    }
    Ok(found)
}
