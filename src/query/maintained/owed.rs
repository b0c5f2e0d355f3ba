//! The rows that a view's table lacks or has too many: what its SQL gives, less what was read of the table. Pure.
//!
//! They wait in memory. Once that is full, new ones are spilled until all inputs are read. Then they come back in the order of their days.
//!
//! Invariant: they shrink only by what is read back, never by what is sent (design V4). Rows of deleted keys and of removed days are never
//! owed (design V9).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use anyhow::{Context, Result};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::datatypes::{Date32Type, Int64Type, TimestampMicrosecondType};
use arrow::row::{RowConverter, SortField};
use holdfast_model::block::Day;
use holdfast_model::id::{Key, KeyValue, PartitionId, partition_of_text, partitions_of_ints};
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::ColumnType;
use holdfast_tiers::join_index::entry::{FamilySlot, JoinEntry};
use serde::{Deserialize, Serialize};

use super::ViewLimits;
use super::keyed_rows::stored_weight;
use super::store::ViewStore;

/// A row's bytes begin with its day, and then its owner.
const DAY_BYTES: usize = 4;
/// What a row takes in memory beside its bytes.
const ENTRY_BYTES: usize = 64;

/// Of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwedShare {
    rows: BTreeMap<Box<[u8]>, i64>,
    first_day: Day,
}

pub struct OwedRows {
    view: Arc<MaintainedView>,
    limits: ViewLimits,
    /// The table's columns that are not dropped. The owner is first.
    columns: Vec<usize>,
    converter: RowConverter,
    shares: Vec<OwedShare>,
    bytes: usize,
    deleted_keys: BTreeSet<Key>,
    /// As rows have them.
    deleted_owners: BTreeSet<Vec<u8>>,
    is_spilling: bool,
    is_draining: bool,
}

/// For one batch.
pub struct DueRows {
    pub rows: RecordBatch,
    /// The partition is owed no others.
    pub are_all: bool,
}

fn day_bytes(day: Day) -> [u8; DAY_BYTES] {
    day.abs_diff(Day::MIN).to_be_bytes()
}

impl OwedRows {
    pub fn new(view: Arc<MaintainedView>, limits: ViewLimits) -> Result<Self> {
        let table = &view.table;
        let others = (0..table.columns.len()).filter(|it| *it != table.partition_by && !table.columns[*it].dropped);
        let columns: Vec<usize> = [table.partition_by].into_iter().chain(others).collect();
        let converter =
            RowConverter::new(columns.iter().map(|it| SortField::new(table.columns[*it].kind.arrow())).collect())?;
        Ok(Self {
            shares: vec![OwedShare { rows: BTreeMap::new(), first_day: Day::MIN }; limits.partitions.into()],
            view,
            limits,
            columns,
            converter,
            bytes: 0,
            deleted_keys: BTreeSet::new(),
            deleted_owners: BTreeSet::new(),
            is_spilling: false,
            is_draining: false,
        })
    }

    /// For a checkpoint. They are all, unless it `has_spilled`.
    pub fn shares(&self) -> &[OwedShare] {
        &self.shares
    }

    pub fn restore(&mut self, shares: Vec<OwedShare>) {
        self.shares = shares;
        self.count_bytes();
    }

    pub fn has_spilled(&self) -> bool {
        self.is_spilling || self.is_draining
    }

    /// No more can come back from the disk until some are counted.
    pub fn is_half_full(&self) -> bool {
        self.bytes >= self.limits.owed_bytes / 2
    }

    pub fn has_any(&self, partition: PartitionId) -> bool {
        !self.shares[usize::from(partition.0)].rows.is_empty()
    }

    /// Changes of earlier days are ignored.
    pub fn first_day(&self, partition: PartitionId) -> Day {
        self.shares[usize::from(partition.0)].first_day
    }

    /// `rows`: the table's columns, and the weight.
    pub fn add(&mut self, rows: &RecordBatch, store: &mut dyn ViewStore) -> Result<()> {
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| rows.column(*column).clone()).collect();
        let encoded = self.converter.convert_columns(&columns)?;
        let places = self.days(rows).into_iter().zip(self.partitions(&columns[0]));
        let mut bytes = Vec::new();
        for ((row, (day, partition)), weight) in encoded.iter().zip(places).zip(weights(rows).context("no weights")?) {
            bytes.clear();
            bytes.extend(day_bytes(day));
            bytes.extend_from_slice(row.data());
            if self.is_removed(partition, &bytes) || self.add_to_known(partition, &bytes, *weight) {
                continue;
            }
            // Until the drain begins, so that a row and its retraction meet.
            self.is_spilling |= self.bytes >= self.limits.owed_bytes;
            if self.is_spilling {
                let slot = FamilySlot(u128::from(day.abs_diff(Day::MIN)) << 32 | u128::from(partition.0) << 1);
                store.spill(JoinEntry { slot, row: &bytes, weight: stored_weight(*weight)? })?;
            } else {
                self.insert(partition, &bytes, *weight);
            }
        }
        Ok(())
    }

    /// Rows without a time never expire.
    fn days(&self, rows: &RecordBatch) -> Vec<Day> {
        let (times, calendar) = (rows.column(self.view.table.time), self.view.planned_with.calendar());
        match times.as_primitive_opt::<TimestampMicrosecondType>() {
            Some(times) => times.iter().map(|time| time.map_or(Day::MAX, |time| calendar.day_of(time))).collect(),
            None => times.as_primitive::<Date32Type>().iter().map(|day| day.unwrap_or(Day::MAX)).collect(),
        }
    }

    fn partitions(&self, owners: &ArrayRef) -> Vec<PartitionId> {
        let (partitions, mut scratch) = (self.limits.partitions, Vec::new());
        match owners.as_primitive_opt::<Int64Type>() {
            Some(ints) => partitions_of_ints(ints.values(), partitions),
            None => {
                let texts = owners.as_string::<i32>().iter().map(Option::unwrap_or_default);
                texts.map(|text| partition_of_text(text, partitions, &mut scratch)).collect()
            }
        }
    }

    fn is_removed(&self, partition: PartitionId, row: &[u8]) -> bool {
        row[..DAY_BYTES] < day_bytes(self.first_day(partition))[..] || is_of(&self.deleted_owners, row)
    }

    /// `false`: memory does not have this row.
    fn add_to_known(&mut self, partition: PartitionId, row: &[u8], weight: i64) -> bool {
        let rows = &mut self.shares[usize::from(partition.0)].rows;
        let Some(sum) = rows.get_mut(row) else { return false };
        *sum += weight;
        if *sum == 0 {
            rows.remove(row);
            self.bytes -= row.len() + ENTRY_BYTES;
        }
        true
    }

    fn insert(&mut self, partition: PartitionId, row: &[u8], weight: i64) {
        if weight != 0 {
            self.shares[usize::from(partition.0)].rows.insert(row.into(), weight);
            self.bytes += row.len() + ENTRY_BYTES;
        }
    }

    fn count_bytes(&mut self) {
        self.bytes = self.shares.iter().flat_map(|share| share.rows.keys()).map(|row| row.len() + ENTRY_BYTES).sum();
    }

    pub fn can_drain(&self) -> bool {
        self.has_spilled() && !self.is_half_full()
    }

    /// Takes up to so many spilled rows back, while there is room.
    pub fn drain(&mut self, store: &mut dyn ViewStore, most_rows: usize) -> Result<()> {
        for _ in 0..most_rows {
            if !self.can_drain() {
                break;
            }
            if !self.is_draining {
                store.begin_drain()?;
                (self.is_spilling, self.is_draining) = (false, true);
            }
            let Some(JoinEntry { slot, row, weight }) = store.next_drained()? else {
                self.is_draining = false;
                continue;
            };
            let (partition, weight) = (PartitionId((slot.0 >> 1) as u16), i64::from(weight));
            if weight != 0 && !self.is_removed(partition, row) && !self.add_to_known(partition, row, weight) {
                self.insert(partition, row, weight);
            }
        }
        Ok(())
    }

    pub fn remove_days(&mut self, partition: PartitionId, first_day: Day) {
        let share = &mut self.shares[usize::from(partition.0)];
        if first_day > share.first_day {
            share.first_day = first_day;
            share.rows = share.rows.split_off(&day_bytes(first_day)[..]);
            self.count_bytes();
        }
    }

    pub fn remove_keys(&mut self, keys: &BTreeSet<Key>) -> Result<()> {
        if keys.is_subset(&self.deleted_keys) {
            return Ok(());
        }
        let kind = self.view.table.columns[self.view.table.partition_by].kind;
        let converter = RowConverter::new(vec![SortField::new(kind.arrow())])?;
        for key in keys.difference(&self.deleted_keys) {
            let owner: ArrayRef = match (key.value(), kind) {
                (KeyValue::Int(int), ColumnType::Int) => Arc::new(Int64Array::from(vec![int])),
                (KeyValue::Text(text), ColumnType::Text) => Arc::new(StringArray::from(vec![text])),
                _ => continue,
            };
            self.deleted_owners.insert(converter.convert_columns(&[owner])?.row(0).data().to_vec());
        }
        self.deleted_keys.extend(keys.iter().cloned());
        self.shares.iter_mut().for_each(|share| share.rows.retain(|row, _| !is_of(&self.deleted_owners, row)));
        self.count_bytes();
        Ok(())
    }

    pub fn deleted_keys(&self) -> &BTreeSet<Key> {
        &self.deleted_keys
    }

    /// The earliest ones. They stay owed.
    pub fn due(&self, partition: PartitionId) -> Result<DueRows> {
        let (all, mut bytes) = (&self.shares[usize::from(partition.0)].rows, 0);
        let fits = |(row, _): &(&[u8], &i64)| {
            let has_room = bytes < self.limits.batch_bytes;
            bytes += row.len();
            has_room
        };
        let chosen: Vec<_> = all.iter().map(|(row, weight)| (&**row, weight)).take_while(fits).collect();
        let (table, parser) = (&self.view.table, self.converter.parser());
        let decoded = self.converter.convert_rows(chosen.iter().map(|(row, _)| parser.parse(&row[DAY_BYTES..])))?;
        let mut columns: Vec<_> =
            table.columns.iter().map(|it| new_null_array(&it.kind.arrow(), chosen.len())).collect();
        self.columns.iter().zip(decoded).for_each(|(place, values)| columns[*place] = values);
        columns.push(Arc::new(Int64Array::from_iter_values(chosen.iter().map(|(_, weight)| **weight))));
        let rows = RecordBatch::try_new(body_schema(table, true, false), columns)?;
        Ok(DueRows { rows, are_all: chosen.len() == all.len() && !self.has_spilled() })
    }

    /// How many rows in memory are owed by only one of the two, or differently. Those that one of them ignores do not count.
    pub fn differences(&self, other: &Self) -> usize {
        let of_partition = |(partition, (own, theirs)): (u16, (&OwedShare, &OwedShare))| {
            let only_theirs = theirs.rows.keys().filter(|row| !own.rows.contains_key(*row));
            let different =
                own.rows.iter().filter(|(row, weight)| theirs.rows.get(*row) != Some(weight)).map(|it| it.0);
            let partition = PartitionId(partition);
            different
                .chain(only_theirs)
                .filter(|row| !self.is_removed(partition, row) && !other.is_removed(partition, row))
                .count()
        };
        (0..).zip(self.shares.iter().zip(&other.shares)).map(of_partition).sum()
    }
}

/// No encoded owner is the beginning of another, so only the nearest can be the row's.
fn is_of(owners: &BTreeSet<Vec<u8>>, row: &[u8]) -> bool {
    let values = &row[DAY_BYTES..];
    let nearest = owners.range::<[u8], _>((Bound::Unbounded, Bound::Included(values))).next_back();
    nearest.is_some_and(|owner| values.starts_with(owner))
}
