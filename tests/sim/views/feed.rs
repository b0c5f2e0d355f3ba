//! Publishes the marketplace's changes to each partition, late, in pieces, and with gaps that are filled later.
//!
//! Invariant: a watermark is never ahead of a change that is still to be cut, and a marker stands only between transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Decimal128Array, Int64Array, RecordBatch};
use holdfast::model::applied::Applied;
use holdfast::model::applied::NewPart;
use holdfast::model::batch::{self, Batch, BatchHeader, BatchTime};
use holdfast::model::catalog::Catalog;
use holdfast::model::commit::CommitMarker;
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::{Position, Span};
use holdfast::model::rows::{Compression, body_schema, encode_rows};

use super::market::{self, Change, Market, ORIGINS, Origin};
use crate::random::Random;
use crate::shop;

/// Of the last of so many changes. Heartbeats lie between two.
fn position(changes: usize) -> Position {
    Position((changes as u128) << 64)
}

fn source(catalog: &Catalog, table: &str) -> SourceId {
    let captured = |name: &Arc<str>| SourceId::Stream { name: name.clone(), incarnation: 1 };
    catalog.stream(table).map_or_else(|| SourceId::push(table, 1), captured)
}

/// Does a state have the change in this place of its log?
pub fn is_counted(catalog: &Catalog, applied: &Applied, place: usize, change: &Change) -> bool {
    applied.admit(&source(catalog, change.table), Span::new(Position(position(place + 1).0 - 1), position(place + 1)))
        == NewPart::None
}

pub fn is_before(commit: Position, place: usize) -> bool {
    position(place + 1) <= commit
}

#[derive(Debug, Clone, Copy, Default)]
struct LogPlace {
    changes: usize,
    at_ms: i64,
}

impl LogPlace {
    fn position(self) -> Position {
        position(self.changes).plus(self.at_ms as u64)
    }
}

#[derive(Default)]
pub struct Feed {
    /// How far a log was cut for a partition.
    cut: BTreeMap<(Origin, PartitionId), LogPlace>,
    /// Each with the time at which it is published after all.
    lost: Vec<(i64, PartitionId, Batch)>,
}

impl Feed {
    /// `trouble`: decides what is late or lost.
    pub fn batches(
        &mut self,
        market: &Market,
        catalog: &Catalog,
        now_ms: i64,
        mut trouble: Option<&mut Random>,
    ) -> Vec<(PartitionId, Batch)> {
        let late = self.lost.extract_if(.., |(at_ms, ..)| *at_ms <= now_ms);
        let mut all: Vec<_> = late.map(|(_, partition, batch)| (partition, batch)).collect();
        for (origin, partition) in ORIGINS.into_iter().flat_map(|origin| shop::partitions().map(move |it| (origin, it)))
        {
            // A push is acknowledged once mq has it.
            let mut trouble = trouble.as_deref_mut().filter(|_| origin != Origin::Pushes);
            if trouble.as_mut().is_some_and(|random| random.percent(50)) {
                continue;
            }
            let (log, from) = (market.log(origin), self.cut.get(&(origin, partition)).copied().unwrap_or_default());
            let most = trouble.as_mut().map_or(log.len(), |random| from.changes + random.below(12));
            let piece = LogPiece { log, partition, from, to: LogPlace { changes: log.len().min(most), at_ms: now_ms } };
            self.cut.insert((origin, partition), piece.to);
            for batch in piece.batches(catalog, origin) {
                match trouble.as_mut().and_then(|random| random.permille(4).then(|| random.between(200, 1_500))) {
                    Some(delay_ms) => self.lost.push((now_ms + delay_ms, partition, batch)),
                    None => all.push((partition, batch)),
                }
            }
        }
        all
    }
}

struct LogPiece<'a> {
    log: &'a [Change],
    partition: PartitionId,
    from: LogPlace,
    to: LogPlace,
}

impl LogPiece<'_> {
    fn batches(&self, catalog: &Catalog, origin: Origin) -> Vec<Batch> {
        let mut batches: Vec<Batch> = origin.tables().iter().map(|table| self.batch(catalog, origin, table)).collect();
        if origin == Origin::Database && self.log[..self.to.changes].last().is_none_or(|change| change.ends_transaction)
        {
            let marker = CommitMarker::new(batches.iter().map(|batch| (&batch.header.source, self.to.position())));
            marker.put_behind(batches.last_mut().unwrap());
        }
        batches
    }

    fn batch(&self, catalog: &Catalog, origin: Origin, name: &str) -> Batch {
        let is_here = |place: &usize| self.log[*place].table == name && self.log[*place].partition() == self.partition;
        let places: Vec<usize> = (self.from.changes..self.to.changes).filter(is_here).collect();
        let (table, changes) = (catalog.table(name).unwrap(), || places.iter().map(|place| &self.log[*place]));
        let mut columns = market::columns(table, &changes().map(|change| &change.row).collect::<Vec<_>>(), "none");
        columns.push(Arc::new(Int64Array::from_iter_values(changes().map(|change| change.weight))));
        let positions = Decimal128Array::from_iter_values(places.iter().map(|place| position(place + 1).0 as i128));
        columns.push(Arc::new(positions.with_precision_and_scale(38, 0).unwrap()));
        let rows = RecordBatch::try_new(body_schema(table, true, true), columns).unwrap();
        let header = BatchHeader {
            source: source(catalog, name),
            span: Span::new(self.from.position(), self.to.position()),
            table: table.name.clone(),
            schema: table.fingerprint,
            rows: places.len() as u32,
            weighted: true,
            positioned: true,
            time: match origin {
                Origin::Pushes => BatchTime::Created(self.to.at_ms),
                _ => BatchTime::watermark(self.log.get(self.to.changes).map_or(self.to.at_ms, |next| next.made_ms)),
            },
            hours: batch::hours(rows.column(table.time)),
        };
        let body = if places.is_empty() { Vec::new() } else { encode_rows(&rows, Compression::Plain) };
        Batch { header, body: body.into() }
    }
}
