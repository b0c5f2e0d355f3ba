//! Patches in every sink, made by a real fold with groups of every type.
//!
//! Invariant: a read gives the rows that the fold encodes, in its order.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use holdfast::model::block::{BlockKey, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{Key, Tip};
use holdfast::model::patch::{self, BlockPatch};
use holdfast::model::rows::decode_rows;
use holdfast::slave::fold::{ChangedBlock, Fold};
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::hot::embedded::EmbeddedHot;
use holdfast::tiers::hot::memory::MemoryHot;
use holdfast::tiers::remote::sink::RemoteSink;
use holdfast::tiers::{Sink, SinkQuery, SinkWrite, TierError};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::remote_nodes::{RemoteStoreNodes, in_memory};
use crate::sink::record;
use crate::{CACHE_BYTES, P0, PARTITIONS, metric_rows, tip, wait};

pub fn catalog() -> Catalog {
    metric_rows::catalog(
        "[[table]]
         name = 'sales'
         key = []
         partition_by = 'shop'
         time = 'at'
         columns = { shop = 'int', at = 'timestamp', is_new = 'bool', due = 'date', name = 'text', price = 'decimal(12,2)',
                     piece = 'int', rate = 'double' }
         [[metric]]
         name = 'sold'
         table = 'sales'
         group_by = ['is_new', 'due', 'name', 'price', 'piece']
         select = ['count(*) as n', 'avg(price) as mean', 'max(rate) as highest', 'min(name) as first_name']
         windows = ['hour']",
    )
}

/// Writes patches wherever its fold has the changed rows.
pub struct PatchingOwner {
    catalog: Catalog,
    fold: Fold,
    at: Tip,
    versions: BTreeMap<BlockKey, Tip>,
    patches: usize,
}

impl PatchingOwner {
    /// Has written the rows 0 to 199, of two shops.
    pub fn new(sink: &dyn Sink) -> Self {
        let (catalog, at, versions) = (catalog(), Tip::default(), BTreeMap::new());
        let mut owner = Self { fold: Fold::new(&catalog), catalog, at, versions, patches: 0 };
        owner.count(0..200, 1);
        owner.emit(sink).unwrap();
        owner
    }

    /// A row's values follow from its number.
    pub fn count(&mut self, numbers: std::ops::Range<u64>, weight: i64) {
        let table = self.catalog.tables().iter().find(|table| &*table.name == "sales").unwrap();
        let columns = table.schema.fields().iter().map(|field| {
            let value =
                |number| match (field.name().as_str(), (xxh3_64_with_seed(field.name().as_bytes(), number) % 4) as i64)
                {
                    ("shop", _) => Some(number as i64 % 2),
                    ("at", drawn) => Some(drawn * 1_800_000_000),
                    (_, drawn) => (drawn > 0).then_some((drawn - 2) * 300),
                };
            let values: ArrayRef = Arc::new(numbers.clone().map(value).collect::<Int64Array>());
            let values =
                if *field.data_type() == DataType::Date32 { cast(&values, &DataType::Int32).unwrap() } else { values };
            cast(&values, field.data_type()).unwrap()
        });
        let rows = RecordBatch::try_new(table.schema.clone(), columns.collect()).unwrap();
        self.fold.apply(table, &rows, Some(&vec![weight; rows.num_rows()])).unwrap();
    }

    fn next_write(&mut self) -> SinkWrite {
        let version = tip(1, self.at.number + 1);
        let mut write =
            SinkWrite { expect: self.at, tip: version, record: Some(record(version)), ..SinkWrite::default() };
        for ChangedBlock { name, rows, .. } in self.fold.settle_with_rows(2) {
            match (self.versions.insert(name.clone(), version).zip(rows), self.fold.encode([&name]).remove(0)) {
                (Some((previous, rows)), _) => {
                    write.patches.push((name, BlockPatch { previous, version, changes: vec![rows] }))
                }
                (None, Some(rows)) => write.blocks.push((name, StoredBlock { version, rows })),
                (None, None) => write.remove.extend(self.versions.remove_entry(&name).map(|(name, _)| name)),
            }
        }
        (self.at, self.patches) = (version, self.patches + write.patches.len());
        write
    }

    pub fn emit(&mut self, sink: &dyn Sink) -> Result<(), TierError> {
        wait(sink.write(P0, self.next_write()))
    }

    pub fn query(&self) -> SinkQuery {
        SinkQuery { table: self.catalog.metric_tables()[0].id, keys: None, days: 0..=0 }
    }

    fn check(&mut self, sink: &dyn Sink) {
        let decode = |rows| decode_rows(&self.catalog.metric_tables()[0].schema, &rows).unwrap();
        let blocks = self.versions.clone().into_iter().zip(self.fold.encode(self.versions.keys()));
        let expected: Vec<_> = blocks.map(|((name, version), rows)| (name, version, decode(rows.unwrap()))).collect();
        for keys in [Some([-1, 0, 1, 2].map(Key::int).into()), None] {
            let read = wait(sink.read(P0, SinkQuery { keys, ..self.query() })).unwrap();
            assert!(read.is_covered() && !read.is_incomplete());
            let found = read.blocks.into_iter().map(|(name, block)| (name, block.version, decode(block.rows)));
            assert_eq!(found.collect::<Vec<_>>(), expected, "at {}", self.at);
        }
    }
}

/// Leaves the sink without blocks.
pub fn suite(sink: &dyn Sink) {
    let mut owner = PatchingOwner::new(sink);
    let (mut first, mut end) = (0, 200);
    for round in 0..60 {
        // Inserts, deletes, both, and so many that blocks are written whole.
        let (added, deleted) = if round == 30 { (90, 0) } else { [(3, 0), (0, 1), (5, 7)][round % 3] };
        owner.count(end..end + added, 1);
        owner.count(first..first + deleted, -1);
        (first, end) = (first + deleted, end + added);
        // The same group comes, changes and goes.
        owner.count(1_000..1_001, [1, 1, -1, -1][round % 4]);
        owner.emit(sink).unwrap();
        if round % 7 < 2 {
            owner.check(sink);
        }
    }
    assert_eq!(owner.patches, 98);
    owner.count(first..first + 1, -1);
    let write = owner.next_write();
    let (mut refused, head) = (write.clone(), wait(sink.head(P0)).unwrap());
    refused
        .patches
        .extend(write.patches.iter().map(|(name, patch)| (BlockKey { day: 1, ..name.clone() }, patch.clone())));
    assert!(matches!(wait(sink.write(P0, refused)), Err(TierError::Unpatchable { .. })));
    assert_eq!(wait(sink.head(P0)).unwrap(), head);
    // After a read of the head, a sink may want whole blocks.
    (owner.at, owner.versions) = (head.tip, BTreeMap::new());
    for from in (first + 1..end).step_by(6) {
        owner.count(from..end.min(from + 6), -1);
        owner.emit(sink).unwrap();
        owner.check(sink);
    }
    assert!(owner.versions.is_empty());
}

#[test]
fn sinks_in_this_process_and_in_a_store_give_patched_blocks_whole() {
    let (dir, cache) = (TempDir::new().unwrap(), MemoryCache::new(PARTITIONS, 1 << 20));
    suite(&cache);
    assert_eq!(cache.usage().bytes, 0);
    suite(&MemoryHot::new(PARTITIONS));
    suite(&EmbeddedHot::open(dir.path(), PARTITIONS, CACHE_BYTES).unwrap());
    suite(&RemoteSink::cache(&RemoteStoreNodes::of(in_memory(PARTITIONS)).store()));
}

#[test]
fn the_embedded_hot_tier_keeps_patches_when_it_is_opened_again() {
    let dir = TempDir::new().unwrap();
    let open = || EmbeddedHot::open(dir.path(), PARTITIONS, CACHE_BYTES).unwrap();
    let mut owner = PatchingOwner::new(&open());
    for numbers in [200..203, 203..205, 205..400, 400..401] {
        owner.count(numbers, 1);
        owner.emit(&open()).unwrap();
        owner.check(&open());
    }
    assert_eq!(owner.patches, 5);
}

#[test]
fn a_cache_refuses_a_patch_of_a_block_that_it_has_evicted() {
    let cache = MemoryCache::new(PARTITIONS, 4_000);
    let mut owner = PatchingOwner::new(&cache);
    owner.count(200..201, 1);
    assert_eq!(owner.emit(&cache), Err(TierError::Unpatchable { tier: "cache" }));
}

#[test]
fn a_missing_patch_is_an_error() {
    let hot = MemoryHot::new(PARTITIONS);
    let mut owner = PatchingOwner::new(&hot);
    let (_, block) = wait(hot.read(P0, owner.query())).unwrap().blocks.remove(0);
    let patches = [200, 202].map(|number| {
        owner.count(number..number + 1, 1);
        owner.next_write().patches.remove(0).1
    });
    assert!(patch::apply(block.clone(), &patches).is_ok());
    assert!(patch::apply(block, &patches[1..]).is_err());
}
