//! The gain of a second core for folding alone: the same rows with one thread, and with two that share nothing.
//!
//! Invariant: the rows are counted from the bytes of batches, as slaves do. Both cores share caches, memory and clock
//! rate, so two of them seldom do twice the work of one. No cluster on this machine can gain more than this.

use std::thread;

use anyhow::{Context, Result};
use bytes::Bytes;
use holdfast::gate::parse::row_reader::{BodyFormat, RowReader};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::PartitionId;
use holdfast::model::rows::{Compression, decode_rows, encode_rows};
use holdfast::model::schema::Table;
use holdfast::runtime::clock;
use holdfast::slave::fold::Fold;

use super::orders::{self, SplitMix};
use super::stages::LIMITS;

const ROWS_A_REQUEST: u64 = 100_000;

/// The speed of two threads relative to one.
pub fn second_core(catalog: &Catalog, merchants: &[u64], partitions: u16, rows: u64) -> Result<f64> {
    let table = catalog.table("orders").context("the measured definitions have orders")?;
    let mut batches = vec![];
    let mut random = SplitMix::new(1);
    for first in (0..rows).step_by(ROWS_A_REQUEST as usize) {
        let mut text = orders::HEADER.to_owned();
        let orders = first..rows.min(first + ROWS_A_REQUEST);
        orders::append_rows_of(merchants, &mut text, &mut random, orders, rows, 0);
        let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), partitions, LIMITS);
        reader.feed(text.as_bytes())?;
        let parts = reader.finish()?.parts.into_iter();
        batches.extend(parts.map(|part| (part.partition, encode_rows(&part.rows, Compression::Lz4).into())));
    }
    let count = |share: u16, of: u16| count(catalog, table, &batches, partitions, |it| it.0 % of == share);
    let begun = clock::instant();
    count(0, 1)?;
    let one = begun.elapsed();
    let begun = clock::instant();
    thread::scope(|scope| {
        let halves = [0, 1].map(|half| scope.spawn(move || count(half, 2)));
        halves.into_iter().try_for_each(|half| half.join().expect("counting does not panic"))
    })?;
    Ok(one.as_secs_f64() / begun.elapsed().as_secs_f64())
}

fn count(
    catalog: &Catalog,
    table: &Table,
    batches: &[(PartitionId, Bytes)],
    partitions: u16,
    is_ours: impl Fn(PartitionId) -> bool,
) -> Result<()> {
    let mut folds: Vec<Fold> = (0..partitions).map(|_| Fold::new(catalog)).collect();
    for (partition, body) in batches.iter().filter(|(partition, _)| is_ours(*partition)) {
        folds[usize::from(partition.0)].apply(table, &decode_rows(&table.schema, body)?, None)?;
    }
    Ok(())
}
