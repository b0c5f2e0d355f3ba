//! An owner that writes emissions to the cold tier as slaves do, and knows what must be there.
//!
//! Invariant: `truth` is what the last complete emission wrote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use holdfast::model::block::{BlockKey, Day};
use holdfast::model::catalog::Catalog;
use holdfast::model::format::version::ClusterVersion;
use holdfast::model::id::{Key, Tip};
use holdfast::model::quality::Record;
use holdfast::model::staged_copy::{self, StagedCopy};
use holdfast::tiers::cold::{Cold, ColdQuery, ColdRead, Columns, NewerBlocks};
use holdfast::tiers::{SinkQuery, SinkWrite, TierError};

use crate::metric_rows::{DAY_US, Metric, rows};
use crate::sink::record;
use crate::{P0, wait};

pub type Place = (Day, i64);

/// Numbers that look random, and are the same for the same seed.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// What a row holds, in a form that can be compared: day, key, channel, orders, gmv, note and rate.
pub type Row = (Day, i64, Option<String>, i64, Option<i128>, Option<String>, Option<u64>);

pub fn metrics(content: u64) -> Vec<Metric<'static>> {
    const CHANNELS: [Option<&str>; 4] = [None, Some(""), Some("app"), Some("větší 🦀")];
    let metric = |channel: &Option<&'static str>| Metric {
        channel: *channel,
        orders: content as i64 - 3,
        gmv: (!content.is_multiple_of(5)).then(|| i128::from(content) << (content % 80)),
        note: (!content.is_multiple_of(3)).then_some("a text"),
        rate: (!content.is_multiple_of(4)).then_some(if content.is_multiple_of(7) {
            f64::NAN
        } else {
            0.1 * content as f64
        }),
    };
    CHANNELS[..1 + content as usize % 4].iter().map(metric).collect()
}

pub fn expected(blocks: &BTreeMap<Place, u64>) -> Vec<Row> {
    let of_block = |((day, key), content): (&Place, &u64)| {
        let row = |row: Metric<'_>| {
            let (channel, note) = (row.channel.map(str::to_owned), row.note.map(str::to_owned));
            (*day, *key, channel, row.orders, row.gmv, note, row.rate.map(f64::to_bits))
        };
        metrics(*content).into_iter().map(row).collect::<Vec<_>>()
    };
    blocks.iter().flat_map(of_block).collect()
}

pub fn shown(batches: &[RecordBatch]) -> Vec<Row> {
    let mut found = Vec::new();
    for rows in batches {
        let (starts, keys) = (rows.column(0).as_primitive::<TimestampMicrosecondType>(), rows.column(1));
        let text = |column: usize, row: usize| {
            let texts = rows.column(column).as_string::<i32>();
            texts.is_valid(row).then(|| texts.value(row).to_owned())
        };
        let (gmv, rate) =
            (rows.column(4).as_primitive::<Decimal128Type>(), rows.column(6).as_primitive::<Float64Type>());
        for row in 0..rows.num_rows() {
            found.push((
                (starts.value(row) / DAY_US) as Day,
                keys.as_primitive::<Int64Type>().value(row),
                text(2, row),
                rows.column(3).as_primitive::<Int64Type>().value(row),
                gmv.is_valid(row).then(|| gmv.value(row)),
                text(5, row),
                rate.is_valid(row).then(|| rate.value(row).to_bits()),
            ));
        }
    }
    found.sort();
    found
}

pub fn query(catalog: &Catalog, keys: Option<&[i64]>, days: std::ops::RangeInclusive<Day>) -> ColdQuery {
    let table = catalog.metric_table("gmv_day").unwrap().id;
    let keys = keys.map(|keys| keys.iter().map(|key| Key::int(*key)).collect());
    ColdQuery { blocks: SinkQuery { table, keys, days }, columns: Columns::ALL, newer: None }
}

pub fn read(cold: &dyn Cold, query: ColdQuery) -> ColdRead {
    wait(cold.read(P0, query)).unwrap()
}

/// Writes emissions as a slave does, and remembers what it has written.
pub struct Owner<'a> {
    pub cold: Arc<dyn Cold>,
    catalog: &'a Catalog,
    pub tip: Tip,
    pub version: Tip,
    base: Tip,
    pub truth: BTreeMap<Place, u64>,
    dirty: BTreeSet<Place>,
    /// The number of the last write, whatever became of it.
    used: u64,
}

impl<'a> Owner<'a> {
    /// Takes the partition over, and has to write everything again.
    pub fn new(cold: Arc<dyn Cold>, catalog: &'a Catalog, epoch: u64, truth: BTreeMap<Place, u64>) -> Self {
        let tip = wait(cold.head(P0)).unwrap().tip;
        let (version, dirty) = (Tip::new(epoch, 0), truth.keys().copied().collect());
        Self { cold, catalog, tip, version, base: Tip::default(), truth, dirty, used: 0 }
    }

    /// Becomes its own successor.
    pub fn take_over(&mut self) {
        let epoch = self.version.epoch.max(self.tip.epoch) + 1;
        *self = Self::new(self.cold.clone(), self.catalog, epoch, std::mem::take(&mut self.truth));
    }

    /// The first emission of this owner, on which its records build.
    pub fn base(&self) -> Tip {
        self.base
    }

    pub fn change(&mut self, place: Place, content: Option<u64>) {
        match content {
            Some(content) => drop(self.truth.insert(place, content)),
            None => drop(self.truth.remove(&place)),
        }
        self.dirty.insert(place);
    }

    /// Writes what changed in so many parts. Gives up before the last one unless `is_whole`.
    pub fn emit(&mut self, parts: usize, is_whole: bool) {
        self.try_emit(parts, is_whole).unwrap();
    }

    /// After an error all that changed has to be written again.
    pub fn try_emit(&mut self, parts: usize, is_whole: bool) -> Result<(), TierError> {
        let version = Tip::new(
            self.version.epoch,
            self.used.max(self.tip.number * u64::from(self.tip.epoch == self.version.epoch)) + 1,
        );
        let base = if self.base == Tip::default() { version } else { self.base };
        let (kept, gone): (Vec<Place>, Vec<Place>) =
            self.dirty.iter().partition(|place| self.truth.contains_key(place));
        let (catalog, truth) = (self.catalog, &self.truth);
        let block = |place: &Place| rows(catalog, place.0, place.1, version, &metrics(truth[place]));
        let mut chunks: Vec<_> = kept.chunks(kept.len().div_ceil(parts).max(1)).collect();
        if chunks.is_empty() {
            chunks.push(&[]);
        }
        let last = chunks.len() - 1;
        self.base = base;
        for (number, chunk) in chunks.into_iter().enumerate() {
            let mut write = SinkWrite {
                expect: self.tip,
                tip: Tip::new(version.epoch, version.number + number as u64),
                blocks: chunk.iter().map(block).collect(),
                ..SinkWrite::default()
            };
            if number == last {
                if !is_whole {
                    return Ok(());
                }
                let table = catalog.metric_table("gmv_day").unwrap().id;
                write.remove =
                    gone.iter().map(|(day, key)| BlockKey { table, day: *day, key: Key::int(*key) }).collect();
                write.record = Some(Record { base, ..record(version) });
            }
            let tip = write.tip;
            self.used = tip.number;
            wait(self.cold.write(P0, write))?;
            self.tip = tip;
        }
        self.version = version;
        self.dirty.clear();
        Ok(())
    }

    pub fn check(&self, random: &mut Random) {
        let within = |keys: Option<&[i64]>, days: &std::ops::RangeInclusive<Day>| {
            let is_asked = |(day, key): &Place| days.contains(day) && keys.is_none_or(|keys| keys.contains(key));
            let blocks = self.truth.iter().filter(|(place, _)| is_asked(place));
            blocks.map(|(place, content)| (*place, *content)).collect::<BTreeMap<_, _>>()
        };
        let from = random.below(40) as Day - 5;
        let (all, few) = (Day::MIN..=Day::MAX, from..=from + random.below(12) as Day);
        let some_keys = [random.below(9) as i64, 3, 3, 77];
        for (keys, days) in
            [(None, all.clone()), (None, few.clone()), (Some(&some_keys[..]), all), (Some(&some_keys[..1]), few)]
        {
            let mut truth = within(keys, &days);
            let mut asked = query(self.catalog, keys, days);
            let found = read(&*self.cold, asked.clone());
            assert_eq!(found.record.as_ref().map(|record| record.version), Some(self.version));
            assert_eq!(shown(&found.rows), expected(&truth));
            // What the caller has newer is left out.
            let newer: Vec<Place> = truth.keys().copied().filter(|_| random.below(4) == 0).collect();
            truth.retain(|place, _| !newer.contains(place));
            let places = newer.iter().map(|(day, key)| (*day, Key::int(*key))).collect();
            asked.newer = Some(NewerBlocks { than: self.version, places });
            assert_eq!(shown(&read(&*self.cold, asked).rows), expected(&truth));
        }
    }
}

/// The emission after `expect`, with the block of day 1 and key 9 in a staged copy of `gmv_day`.
pub fn with_staged_copy(catalog: &Catalog, expect: Tip, base: Tip) -> SinkWrite {
    let tip = Tip::new(expect.epoch, expect.number + 1);
    let (name, block) = rows(catalog, 1, 9, tip, &metrics(4));
    let staged_copies = vec![StagedCopy { table: name.table, missing: Vec::new() }];
    SinkWrite {
        expect,
        tip,
        blocks: vec![(BlockKey { table: staged_copy::id_of(name.table), ..name }, block)],
        record: Some(Record { base, staged_copies, cluster_version: ClusterVersion::NEWEST, ..record(tip) }),
        ..SinkWrite::default()
    }
}
