//! Counts mq's batches as partitions do, and tells captures what is counted.
//!
//! Invariant: `Applied` alone decides which rows count.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use actix::{Actor, Context, Handler};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::FutureExt;
use holdfast::capture::chunks::seen_changes::{positions_of, rows_where};
use holdfast::model::applied::{Applied, NewPart};
use holdfast::model::batch::Batch;
use holdfast::model::block::Day;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::{FULL_SPAN, Position};
use holdfast::model::rows::{body_schema, decode_rows, weights};
use holdfast::model::schema::Table;
use holdfast::rpc::counted_service::ReadCounted;
use holdfast::rpc::counted_table::{CountedPlaces, CountedTable};
use holdfast::tiers::TierError;
use holdfast::tiers::archive::encoded_rows::EncodedRows;
use holdfast::tiers::mq::memory::MemoryMq;
use holdfast::tiers::mq::{Mq, Offset};

use super::database::{COLUMNS, Row};

/// Of one table in one partition.
#[derive(Default)]
pub struct CountedRows {
    pub applied: Applied,
    pub sums: BTreeMap<Row, i64>,
    batches: Vec<RecordBatch>,
}

impl CountedRows {
    fn add(&mut self, table: &Table, Batch { header, body }: &Batch) {
        let (stream, generation) = header.source.captured().unwrap();
        let newest = self.applied.newest_generation(stream).unwrap_or(0);
        if generation < newest {
            return;
        }
        if generation > newest {
            (self.sums, self.batches) = Default::default();
            let earlier = Vec::from_iter(self.applied.iter().map(|(source, _)| source.clone()));
            earlier.iter().for_each(|source| self.applied.add(source, FULL_SPAN, 0));
        }
        let new = match self.applied.admit(&header.source, header.span) {
            NewPart::None => Vec::new(),
            NewPart::All => vec![header.span],
            NewPart::Some(spans) => spans,
        };
        self.applied.add(&header.source, header.span, 0);
        if header.rows == 0 {
            return;
        }
        let all = decode_rows(&body_schema(table, true, true), body).unwrap();
        let is_new = |row: usize| Some(new.iter().any(|span| span.contains(Position(positions_of(&all)[row] as u128))));
        let rows = rows_where(&all, is_new).unwrap();
        let columns = COLUMNS.map(|name| rows.column_by_name(name).unwrap().as_primitive::<Int64Type>());
        for (row, weight) in weights(&rows).unwrap().iter().enumerate() {
            *self.sums.entry(columns.map(|column| column.value(row))).or_default() += weight;
        }
        self.sums.retain(|_, sum| *sum != 0);
        self.batches.push(rows.project(&Vec::from_iter(0..=table.columns.len())).unwrap());
    }

    /// The position up to which it has the log. `None`: its answers would not be exact.
    pub fn exact_at(&self) -> Option<Position> {
        let own = self
            .applied
            .iter()
            .filter(|(source, _)| matches!(source, SourceId::Stream { name, .. } if name.starts_with("db/")));
        let newest = own
            .map(|(_, progress)| progress.high())
            .filter(|high| (Position(1 << 96)..Position::LAST).contains(high))
            .last();
        newest.filter(|_| self.applied.is_gapless())
    }
}

pub struct Counter {
    pub mq: Arc<MemoryMq>,
    pub catalog: Arc<Catalog>,
    pub offsets: Vec<Offset>,
    pub tables: BTreeMap<(PartitionId, Arc<str>), CountedRows>,
}

impl Counter {
    /// Counts the partition's next batch, if there is one, and gives its table.
    pub fn count(&mut self, partition: PartitionId) -> Option<Arc<str>> {
        let next = &mut self.offsets[usize::from(partition.0)];
        let (_, batch) = self.mq.read(partition, *next, 1).now_or_never()?.ok()?.batches.pop()?;
        *next += 1;
        let table = self.catalog.table(&batch.header.table).unwrap();
        self.tables.entry((partition, table.name.clone())).or_default().add(table, &batch);
        Some(table.name.clone())
    }
}

pub struct Owners(pub Arc<Mutex<Counter>>);

impl Actor for Owners {
    type Context = Context<Self>;
}

impl Handler<ReadCounted> for Owners {
    type Result = Result<CountedTable, TierError>;

    fn handle(&mut self, read: ReadCounted, _: &mut Context<Self>) -> Self::Result {
        let Counter { catalog, tables, .. } = &mut *self.0.lock().unwrap();
        let (table, counted) =
            (catalog.table(&read.table).unwrap(), tables.entry((read.partition, read.table.clone())).or_default());
        let rows = || {
            let all = counted
                .batches
                .first()
                .map(|first| arrow::compute::concat_batches(&first.schema(), &counted.batches).unwrap());
            CountedPlaces {
                files: Vec::new(),
                waiting: Vec::from_iter(all.map(|rows| EncodedRows::encode(table, &rows))),
                deleted_keys: Arc::default(),
            }
        };
        Ok(CountedTable {
            sources: counted.applied.iter().map(|(source, progress)| (source.clone(), progress.clone())).collect(),
            is_empty: counted.batches.is_empty(),
            has_pushed: false,
            complete_from: Day::MIN,
            unreadable: Default::default(),
            has_rejected: false,
            rows: read.with_rows.then(rows),
        })
    }
}
