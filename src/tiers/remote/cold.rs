//! The cold tier in another process.
//!
//! Invariant: as for `sink`. Rows are decoded only with the schema that was asked for.

use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_model::rows::decode_rows;
use holdfast_model::staged_copy::cold_tables;
use holdfast_net::envelope::Message;

use super::client::RemoteStore;
use super::reply::EncodedColdRead;
use super::request::TierCall;
use crate::cold::{Cold, ColdQuery, ColdRead, PartitionFiles, TIER, read_schema};
use crate::metric_tables::MetricTables;
use crate::{SinkHead, SinkName, SinkWrite, TierError, TierFuture};

pub struct RemoteCold {
    store: Arc<RemoteStore>,
    schemas: MetricTables<SchemaRef>,
}

fn schemas(catalog: &Catalog) -> impl Iterator<Item = (MetricTableId, SchemaRef)> {
    cold_tables(catalog).map(|table| (table.id, table.schema.clone()))
}

impl RemoteCold {
    pub fn new(store: &Arc<RemoteStore>, catalog: &Catalog) -> Self {
        Self { store: store.clone(), schemas: MetricTables::new(schemas(catalog)) }
    }

    fn decode(&self, read: EncodedColdRead, query: &ColdQuery) -> Result<ColdRead, TierError> {
        // Probes ask for the record alone, by a metric that may be gone by now.
        if read.rows.is_empty() {
            return Ok(ColdRead { record: read.record, rows: Vec::new() });
        }
        let damaged = |source| TierError::Damaged { tier: TIER, place: "the store's reply".into(), source };
        let schema = self.schemas.get(query.blocks.table).map(|schema| read_schema(&schema, query.columns));
        let schema = schema
            .ok_or_else(|| TierError::Unavailable { tier: TIER, reason: "a metric is not defined here".into() })?;
        let rows = read.rows.iter().map(|rows| decode_rows(&schema, rows).map_err(damaged));
        Ok(ColdRead { record: read.record, rows: rows.collect::<Result<_, _>>()? })
    }
}

impl Cold for RemoteCold {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.store.call(TIER, partition, TierCall::SinkHead(SinkName::Cold), Vec::new()).boxed()
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        let mut rows = Vec::with_capacity(write.blocks.len());
        let call = TierCall::SinkWrite(SinkName::Cold, write.split(&mut rows));
        self.store.call(TIER, partition, call, rows).boxed()
    }

    fn read(&self, partition: PartitionId, query: ColdQuery) -> TierFuture<'_, ColdRead> {
        async move {
            let call = TierCall::ColdRead(query.clone());
            let read = self.store.call::<EncodedColdRead>(TIER, partition, call, Vec::new()).await?;
            self.decode(read, &query)
        }
        .boxed()
    }

    fn define(&self, catalog: &Catalog) {
        self.schemas.define(schemas(catalog));
    }
}

impl PartitionFiles for RemoteCold {
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()> {
        let call = TierCall::PutFile { name, bytes: bytes.len() as u64 };
        self.store.call(TIER, partition, call, vec![bytes]).boxed()
    }

    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        self.store.call(TIER, partition, TierCall::File(name), Vec::new()).boxed()
    }

    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        self.store.call(TIER, partition, TierCall::FilePart(name, part), Vec::new()).boxed()
    }

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        self.store.call(TIER, partition, TierCall::RemoveFiles(names), Vec::new()).boxed()
    }

    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        self.store.call(TIER, partition, TierCall::Files(folder), Vec::new()).boxed()
    }
}
