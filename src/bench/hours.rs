//! `holdfast bench hours`: memory of the bypass buffer, compared with the size of its batches.
//!
//! Invariant: the store is the product's own, with the shipped limit. Every batch has its own memory, as batches from
//! the network have.

use anyhow::{Result, ensure};
use bytes::Bytes;
use holdfast::config::Layers;
use holdfast::config::Loaded;
use holdfast::gate::partition::events::IngestRequest;
use holdfast::model::applied::Applied;
use holdfast::model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use holdfast::model::id::{PartitionId, SourceId, Tip};
use holdfast::model::position::{Position, Span};
use holdfast::tiers::kv::{Append, Head, Kv};
use holdfast::tiers::stand_in::store::StandInStore;

use super::direct::{PARTITIONS, requests};
use super::machine;
use super::stats::short;

/// Rows of a batch, as gates make them under load.
const ROWS: usize = 500;
/// Bytes are sent at this multiple of the store's limit.
const TIMES: usize = 10;
/// Memory for each byte of batches.
const GOAL: f64 = 1.5;

/// The writer's state of one partition.
#[derive(Default)]
struct PartitionWriter {
    tip: Tip,
    next: Position,
    applied: Applied,
}

impl PartitionWriter {
    fn append(&mut self, request: &IngestRequest) -> (Append, usize) {
        let source = SourceId::push(&request.table.name, 1);
        let span = Span::new(self.next, self.next.plus(u64::from(request.rows)));
        let header = BatchHeader {
            source: source.clone(),
            span,
            table: request.table.name.clone(),
            schema: request.table.fingerprint,
            rows: request.rows,
            weighted: false,
            positioned: false,
            time: BatchTime::watermark(1),
            hours: request.hours,
        };
        let batch = Batch { header, body: Bytes::copy_from_slice(&request.body) };
        let (bytes, previous) = (batch.size(), self.tip);
        (self.tip, self.next) = (Tip::new(1, previous.number + 1), span.to);
        self.applied.add(&source, span, 1);
        let chunk = Chunk { id: self.tip, previous, at_ms: self.tip.number as i64, batches: vec![batch] };
        let applied = self.applied.delta([&source]);
        (Append { chunk, offset: self.tip.number, applied, forget: Vec::new() }, bytes)
    }
}

/// Measures the store when it is three quarters full, and after ten times as much as it can hold.
pub async fn hours() -> Result<()> {
    println!("{}", machine::describe());
    let limit = Loaded::new(Layers::new(None, []))?.config.slave.hour_store.bytes();
    let (requests, store) = (requests(ROWS)?, StandInStore::new(PARTITIONS, limit));
    let mut writers: Vec<PartitionWriter> = requests.iter().map(|_| PartitionWriter::default()).collect();
    for partition in 0..PARTITIONS {
        store.stand_in(PartitionId(partition), 1, Some(Head::default()));
    }
    let resident = || machine::usage_of(std::process::id()).resident_bytes as f64;
    let (before, mut sent, mut held, mut most) = (resident(), 0, None, 0f64);
    while sent < TIMES * limit {
        for (index, (writer, request)) in writers.iter_mut().zip(&requests).enumerate() {
            let (append, bytes) = writer.append(request);
            store.append(PartitionId(index as u16), append).await?;
            sent += bytes;
        }
        ensure!(store.bytes() <= limit, "the store counts more than its limit: {}", store.bytes());
        if held.is_none() && sent >= limit / 4 * 3 {
            held = Some((resident() - before) / sent as f64);
        }
        most = most.max(resident() - before);
    }
    let (held, most) = (held.unwrap_or_default(), most / limit as f64);
    println!("memory for each byte of batches: {held:.2} (goal {GOAL})");
    println!("{TIMES} times {} MB were sent: memory at most {most:.2} of that limit", short(limit as f64 / 1e6));
    ensure!(held <= GOAL && most <= GOAL, "the goal is not met");
    Ok(())
}
