//! Makes the bytes of blocks, as sinks hold them. The part of `fold` that deals with them.
//!
//! Invariant: bytes that were kept are given only if their block has not changed since.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, TimestampMicrosecondArray};
use bytes::Bytes;
use holdfast_model::block::BlockKey;
use holdfast_model::patch::RowChanges;
use holdfast_model::split_rows::PartEncoder;
use holdfast_tiers::cold::BlockPlace;

use super::Fold;
use super::metric_fold::{MetricFold, WindowFold};
use super::plan::ResultOrigin;

/// Rows of blocks that are encoded together. A text may have 1 MiB (`[gate] row_bytes`), and an Arrow column holds 2 GiB of text.
const ENCODED_AT_ONCE: usize = if cfg!(test) { 7 } else { 1 << 10 };

/// A block of so many rows takes milliseconds to encode.
const LARGE_ROWS: usize = if cfg!(test) { 2 } else { 1 << 14 };
/// So many of a metric table are kept.
const LARGE_BLOCKS: usize = 2;

/// The bytes of the latest large blocks: each sink asks for them at another time.
#[derive(Debug, Default)]
pub(super) struct LargeBlocks(BTreeMap<BlockPlace, Bytes>);

impl LargeBlocks {
    fn get(&self, name: &BlockKey) -> Option<&Bytes> {
        self.0.iter().find(|((day, key), _)| *day == name.day && *key == name.key).map(|(_, bytes)| bytes)
    }

    fn keep(&mut self, name: &BlockKey, bytes: &Bytes) {
        self.0.insert((name.day, name.key.clone()), bytes.clone());
        if self.0.len() > LARGE_BLOCKS {
            self.0.pop_first();
        }
    }

    pub fn forget(&mut self, place: &BlockPlace) {
        self.0.remove(place);
    }

    pub fn bytes(&self) -> usize {
        self.0.values().map(Bytes::len).sum()
    }
}

/// Blocks that are encoded together.
#[derive(Default)]
struct Gathered<'a> {
    slots: Vec<u32>,
    /// Each with the end of its slots.
    blocks: Vec<(&'a BlockKey, usize)>,
}

impl Fold {
    /// As `encode`, for readers that find blocks by their rows: neighbours stand together under the first one's name. A small block's
    /// own encoding costs many times its rows. `names` are in order.
    pub fn encode_joined<'a>(
        &mut self,
        names: impl IntoIterator<Item = &'a BlockKey>,
    ) -> Vec<(BlockKey, Option<Bytes>)> {
        let (mut encoded, mut names) = (Vec::new(), names.into_iter().peekable());
        while let Some(table) = names.peek().map(|name| name.table) {
            let run = std::iter::from_fn(|| names.next_if(|name| name.table == table));
            match self.windows.get(&table) {
                Some(&(metric, window)) => self.metrics[metric].encode_joined(window, run, &mut encoded),
                None => encoded.extend(run.map(|name| (name.clone(), None))),
            }
        }
        encoded
    }

    /// Is this block in memory?
    pub fn has(&self, name: &BlockKey) -> bool {
        self.rows_in(name) > 0
    }

    pub fn rows_in(&self, name: &BlockKey) -> usize {
        let rows = self.windows.get(&name.table).map(|(metric, window)| &self.metrics[*metric].windows[*window].rows);
        rows.map_or(0, |rows| rows.slots_of(name.day, &name.key).len())
    }
}

impl MetricFold {
    /// Takes as many of the names as go together.
    fn encode_joined<'a>(
        &mut self,
        window: usize,
        names: impl Iterator<Item = &'a BlockKey>,
        encoded: &mut Vec<(BlockKey, Option<Bytes>)>,
    ) {
        let (mut slots, mut first) = (Vec::new(), None);
        for name in names {
            let before = slots.len();
            self.windows[window].rows.rows_of(name.day, &name.key, &self.groups, &mut slots);
            match slots.len() > before {
                true => first = first.or(Some(name)),
                false => encoded.push((name.clone(), None)),
            }
            if slots.len() >= ENCODED_AT_ONCE {
                break;
            }
        }
        let rows = || PartEncoder::new(&self.rows(window, &slots)).encode(0..slots.len());
        encoded.extend(first.map(|name| (name.clone(), Some(rows().into()))));
    }

    /// Builds the columns of many blocks at once and cuts them into blocks afterwards. The number of rows is limited, because an owner that
    /// takes a sink over encodes every block that it has.
    pub(super) fn encode<'a>(
        &mut self,
        window: usize,
        names: impl Iterator<Item = &'a BlockKey>,
        encoded: &mut Vec<Option<Bytes>>,
    ) {
        let mut gathered = Gathered::default();
        for name in names {
            let WindowFold { rows, large, .. } = &mut self.windows[window];
            if let Some(kept) = large.get(name).filter(|_| rows.is_settled()).cloned() {
                self.cut(window, &mut gathered, encoded);
                encoded.push(Some(kept));
                continue;
            }
            rows.rows_of(name.day, &name.key, &self.groups, &mut gathered.slots);
            gathered.blocks.push((name, gathered.slots.len()));
            if gathered.slots.len() >= ENCODED_AT_ONCE {
                self.cut(window, &mut gathered, encoded);
            }
        }
        self.cut(window, &mut gathered, encoded);
    }

    fn cut(&mut self, window: usize, gathered: &mut Gathered<'_>, encoded: &mut Vec<Option<Bytes>>) {
        let rows = self.rows(window, &gathered.slots);
        let encoder = LazyCell::new(|| PartEncoder::new(&rows));
        let mut start = 0;
        for (name, end) in gathered.blocks.drain(..) {
            let block = (start < end).then(|| Bytes::from(encoder.encode(start..end)));
            if let Some(bytes) = block.as_ref().filter(|_| end - start >= LARGE_ROWS) {
                self.windows[window].large.keep(name, bytes);
            }
            encoded.push(block);
            start = end;
        }
        gathered.slots.clear();
    }

    /// For each block that the next `settle` names, its changed rows if they are known.
    pub(super) fn changed_rows(&mut self, window: usize) -> Vec<Option<RowChanges>> {
        let changed = self.windows[window].rows.changed_slots();
        let encode = |slots: Vec<u32>| {
            let deleted: Vec<bool> = slots.iter().map(|slot| self.windows[window].rows.weight(*slot) == 0).collect();
            RowChanges::new(&self.rows(window, &slots), 1 + self.metric.group.len(), BooleanArray::from(deleted))
        };
        changed.into_iter().map(|slots| slots.map(encode)).collect()
    }

    fn rows(&self, window: usize, slots: &[u32]) -> RecordBatch {
        let WindowFold { table, rows, states, .. } = &self.windows[window];
        let numbers: Vec<u32> = slots.iter().map(|slot| rows.group(*slot)).collect();
        let starts = slots.iter().map(|slot| rows.start_us(*slot));
        let mut columns: Vec<ArrayRef> = vec![Arc::new(TimestampMicrosecondArray::from_iter_values(starts))];
        columns.extend((0..self.metric.group.len()).map(|column| self.groups.output(column, &numbers)));
        for (aggregate, origin) in self.metric.aggregates.iter().zip(&self.plan.origins) {
            columns.push(match origin {
                ResultOrigin::Weight => {
                    Arc::new(Int64Array::from_iter_values(slots.iter().map(|slot| rows.weight(*slot))))
                }
                ResultOrigin::State(index) => states[*index].output(aggregate.function, slots, &aggregate.output),
            });
        }
        RecordBatch::try_new(table.schema.clone(), columns).expect("columns are made to the table's schema")
    }
}
