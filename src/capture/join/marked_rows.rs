//! A table's changes on their way from one join to the next, and into batches. Pure.
//!
//! Invariant: a row's position in its batch depends only on its cause and its values, never on where the log was cut.

use std::ops::Range;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{Decimal128Type, Int64Type};
use arrow::error::ArrowError;
use holdfast_model::id::{partition_of_text, partitions_of_ints};
use holdfast_model::position::Position;
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_model::unreadable::{as_unreadable, unreadable};
use holdfast_tiers::join_index::entry::JoinedState;

use super::left_join::JoinSide;
use super::output::JoinCause;
use crate::position::joined_position;
use crate::rows::row_buffer::{PartitionBuffer, UncutRows};
use crate::settings::Settings;

#[derive(Debug, Clone, Copy)]
pub struct RowMark {
    /// 0: the table does not have the row.
    pub weight: i32,
    pub state: JoinedState,
    pub cause: JoinCause,
    /// Spreads the rows of one cause over many positions, so that they can be split into batches.
    pub spread: u16,
}

/// Joined rows are in the order of their positions.
#[derive(Debug, Clone)]
pub struct MarkedRows {
    pub columns: Vec<ArrayRef>,
    pub marks: Vec<RowMark>,
}

impl MarkedRows {
    pub fn of_cut(table: &Table, cut: &[PartitionBuffer]) -> Result<Self, ArrowError> {
        let schema = cut.first().map_or_else(|| body_schema(table, true, true), |part| part.rows.schema());
        let (_, mut columns, _) = concat_batches(&schema, cut.iter().map(|part| &part.rows))?.into_parts();
        let more = columns.split_off(table.columns.len());
        let mark = |(weight, position): (&i64, &i128)| RowMark {
            weight: as_unreadable(*weight).unwrap_or(*weight) as i32,
            state: if as_unreadable(*weight).is_some() { JoinedState::Unreadable } else { JoinedState::Readable },
            cause: JoinCause { position: Position(*position as u128), side: JoinSide::Child },
            spread: 0,
        };
        let (weights, positions) = (more[0].as_primitive::<Int64Type>(), more[1].as_primitive::<Decimal128Type>());
        Ok(Self { columns, marks: weights.values().iter().zip(positions.values()).map(mark).collect() })
    }

    /// A partition may get several parts, one after the other.
    pub fn cut(&self, table: &Table, partitions: u16, settings: &Settings) -> Vec<PartitionBuffer> {
        let weight = |mark: &RowMark| match mark.state {
            JoinedState::Readable => mark.weight.into(),
            JoinedState::Unreadable => unreadable(mark.weight.into()),
            JoinedState::Erased => 0,
        };
        let rows = UncutRows {
            columns: self.columns.clone(),
            weights: self.marks.iter().map(weight).collect(),
            positions: self.marks.iter().map(|it| joined_position(it.cause.position, it.spread).0 as i128).collect(),
            partition_of: partitions_of(&self.columns[table.partition_by], partitions),
        };
        let bytes: usize = self.columns.iter().map(|column| column.get_buffer_memory_size()).sum();
        let most = settings.batch_rows.min(settings.batch_bytes.bytes() / (bytes / self.marks.len().max(1) + 1));
        rows.by_partition(table, partitions).into_iter().flat_map(|part| split(table, part, most.max(1))).collect()
    }
}

fn partitions_of(keys: &ArrayRef, partitions: u16) -> Vec<u16> {
    if let Some(numbers) = keys.as_primitive_opt::<Int64Type>() {
        return partitions_of_ints(numbers.values(), partitions).into_iter().map(|it| it.0).collect();
    }
    let mut scratch = Vec::new();
    keys.as_string::<i32>().iter().map(|it| partition_of_text(it.unwrap_or(""), partitions, &mut scratch).0).collect()
}

/// Into parts of about `most` rows. Those of one position stay together.
fn split(table: &Table, part: PartitionBuffer, most: usize) -> Vec<PartitionBuffer> {
    if part.rows.num_rows() <= most * 2 {
        return vec![part];
    }
    let positions = part.positions();
    let after = |before: &Range<usize>| {
        let last = positions[before.end..].iter().take(most).next_back()?;
        Some(before.end..positions.partition_point(|position| position <= last))
    };
    let ranges = std::iter::successors(after(&(0..0)), after);
    ranges.map(|range| PartitionBuffer::new(table, part.partition, part.rows.slice(range.start, range.len()))).collect()
}
