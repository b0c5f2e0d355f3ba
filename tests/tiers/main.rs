//! One test suite for each tier trait. Every adapter must pass the suite of its trait.
//!
//! Invariant: a suite uses only the trait. What single adapters can do, such as reopening or losing writes, is tested
//! separately.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod cache;
mod cache_redis;
mod cold;
mod cold_damage;
mod cold_hbase;
mod cold_owner;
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
mod redis_faults;
mod remote;
mod remote_nodes;
#[path = "../services/mod.rs"]
mod services;
mod sink;

use std::fs;
use std::path::Path;
use std::sync::Arc;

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
    fs::create_dir_all(to).unwrap();
    let mut entries: Vec<_> = fs::read_dir(from).unwrap().map(Result::unwrap).collect();
    // The log comes last, so that it has what the other files say of it.
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}
