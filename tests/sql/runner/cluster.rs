//! A query service with the shipped settings, and owners who have the rows of a file.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::ready;
use std::sync::{Arc, Mutex};

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::Int64Type;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::mode::Modes;
use holdfast_model::quality::Record;
use holdfast_model::token::RowPlace;
use holdfast_model::window::Calendar;
use holdfast_query::mysql::{ConnectionFacts, MysqlSession};
use holdfast_query::serve::query_service::{QueryDeps, QueryService};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::{OwnerReads, SinkQuery, SinkRead, TierFuture};
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use super::cells;

/// 2026-11-22T10:00:00Z
pub const NOW_MS: i64 = 1_795_341_600_000;
const PARTITIONS: u16 = 4;
const DEFAULTS: [&str; 2] = [include_str!("../../../cluster.toml"), include_str!("../../../src/config/tuning.toml")];

type Outcome<T> = Result<T, Box<dyn Error>>;
type PartitionRows = BTreeMap<(Arc<str>, PartitionId), Vec<EncodedRows>>;

#[derive(Default)]
struct Owners(Mutex<PartitionRows>);

fn complete_record() -> Arc<Record> {
    let (tip, (missing, unavailable)) = (Tip::new(1, 1), Default::default());
    Arc::new(Record { version: tip, base: tip, as_of_ms: NOW_MS, missing, unavailable, ..Record::default() })
}

impl OwnerReads for Owners {
    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        Box::pin(ready(Ok(SinkRead { record: Some(complete_record()), ..SinkRead::default() })))
    }

    fn archive(&self, partition: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        let waiting = lock(&self.0).get(&(table, partition)).cloned().unwrap_or_default();
        let rows = ArchivedRows { record: complete_record(), files: Vec::new(), waiting, deleted_keys: Arc::default() };
        Box::pin(ready(Ok(rows)))
    }
}

pub struct Cluster {
    pub service: QueryService,
    config: Table,
    owners: Arc<Owners>,
}

impl Cluster {
    pub fn new() -> Self {
        let (mut config, owners) = (Table::new(), Arc::default());
        DEFAULTS.iter().for_each(|text| merge(&mut config, text.parse().unwrap()));
        config.retain(|section, _| ["cluster", "query", "mysql"].contains(&section));
        Self { service: service(&config, &owners).unwrap(), config, owners }
    }

    pub fn configure(&mut self, text: &str) -> Outcome<()> {
        merge(&mut self.config, text.parse()?);
        self.service = service(&self.config, &self.owners)?;
        Ok(())
    }

    pub fn session(&self) -> MysqlSession {
        let (catalog, limits) = (self.service.catalog(), self.config["mysql"]["limits"].clone().try_into().unwrap());
        let (database, calendar) = (catalog.database().into(), catalog.calendar().clone());
        MysqlSession::new(
            ConnectionFacts { id: 1, user: "test".into(), database, calendar, collation: catalog.collation(), limits },
            0,
        )
    }

    /// The first line names the columns. Others are null.
    pub fn add_rows(&self, table: &str, lines: &[&str]) -> Outcome<()> {
        let (catalog, lines) = (self.service.catalog(), Vec::from_iter(lines.iter().map(|line| cells(line))));
        let table = catalog.table(table).ok_or("there is no such table")?;
        let (names, rows) = lines.split_first().ok_or("the names of the columns are missing")?;
        if names.iter().any(|name| table.column(name).is_none()) || rows.iter().any(|row| row.len() != names.len()) {
            return Err("the first line must name columns, and each row have a cell for each".into());
        }
        let columns = table.schema.fields().iter().map(|field| {
            let place = names.iter().position(|name| name == field.name());
            let texts: StringArray = rows.iter().map(|row| value_of(row[place?])).collect();
            cast_with_options(&texts, field.data_type(), &CastOptions { safe: false, ..CastOptions::default() })
        });
        let rows = RecordBatch::try_new(table.schema.clone(), columns.collect::<Result<_, _>>()?)?;
        let (keys, mut owned) = (rows.column(table.partition_by), lock(&self.owners.0));
        for row in 0..rows.num_rows() {
            let key = match keys.as_primitive_opt::<Int64Type>() {
                Some(ints) => Key::int(ints.value(row)),
                None => Key::text(keys.as_string::<i32>().value(row)),
            };
            let waiting = owned.entry((table.name.clone(), key.partition(PARTITIONS))).or_default();
            waiting.push(EncodedRows::encode(table, &rows.slice(row, 1)));
        }
        Ok(())
    }
}

fn value_of(cell: &str) -> Option<&str> {
    match cell {
        "NULL" => None,
        "(empty)" => Some(""),
        _ => cell.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).or(Some(cell)),
    }
}

fn merge(config: &mut Table, more: Table) {
    for (key, value) in more {
        match (config.get_mut(&key), value) {
            (Some(Value::Table(known)), Value::Table(more)) => merge(known, more),
            (Some(Value::Array(known)), Value::Array(more)) => known.extend(more),
            (_, value) => drop(config.insert(key, value)),
        }
    }
}

fn list<T: DeserializeOwned>(config: &Table, name: &str) -> Outcome<Vec<T>> {
    Ok(config.get(name).cloned().map(Value::try_into).transpose()?.unwrap_or_default())
}

fn service(config: &Table, owners: &Arc<Owners>) -> Outcome<QueryService> {
    let calendar = Calendar::new(config["cluster"]["timezone"].as_str().ok_or("timezone is a text")?)?;
    let mut catalog = Catalog::new(&list(config, "table")?, &list(config, "metric")?, calendar)?;
    catalog.collate_by(config["query"]["collation"].clone().try_into()?);
    list(config, "view")?.into_iter().try_for_each(|view| catalog.add_view(view))?;
    let catalog = Arc::new(catalog);
    Ok(QueryService::new(QueryDeps {
        partitions: PARTITIONS,
        cache: Arc::new(MemoryCache::new(PARTITIONS, 1 << 20)),
        hot: Arc::new(MemoryHot::new(PARTITIONS)),
        cold: Arc::new(ParquetStore::in_memory(PARTITIONS, &catalog)),
        catalog: catalog.into(),
        owners: owners.clone(),
        clock: Clock::manual(NOW_MS),
        metrics: Default::default(),
        modes: Arc::new(Modes::default),
        table_since: Arc::new(|_| 0),
        newest_epoch: Arc::new(|| u64::MAX),
        differences: Arc::default(),
        settings: config["query"].clone().try_into()?,
    }))
}
