//! Where each row of a window stands: its partition, its peers and its frame. Pure.
//!
//! Invariant: places count in the sorted rows. A frame lies within its partition, and may be empty.

use std::ops::Range;

use arrow::array::ArrayRef;
use sqlparser::ast::WindowFrameUnits;

use super::batch::LazyBatch;
use super::sort::SortedGroups;
use super::workspace::joined;
use crate::QueryError;
use crate::engine::order::{RowComparator, SortOrder};
use crate::relational::budget::WorkBudget;
use crate::relational::plan::{FrameBound, WindowFrame};

pub struct WindowLayout<'a> {
    pub sorted: SortedGroups,
    /// Where each group of rows that tie begins, and at last the number of rows.
    peer_starts: Vec<u32>,
    /// Of the first key.
    direction: Option<SortOrder>,
    budget: &'a WorkBudget,
}

pub struct WindowPlace<'a> {
    pub place: usize,
    pub partition: Range<usize>,
    /// Which of the partition's groups of peers it is in.
    pub peer_group: usize,
    /// Where those begin, and at last where the partition ends.
    peer_starts: &'a [u32],
}

impl WindowPlace<'_> {
    /// Where the group of peers begins that comes so many after its own.
    pub fn peers_start(&self, later: i64) -> usize {
        let group = self.peer_group.saturating_add_signed(later as isize);
        self.peer_starts[group.min(self.peer_starts.len() - 1)] as usize
    }
}

impl<'a> WindowLayout<'a> {
    pub fn new(
        sorted: SortedGroups,
        keys: &[(ArrayRef, SortOrder)],
        budget: &'a WorkBudget,
    ) -> Result<Self, QueryError> {
        let (order, mut peer_starts) = (RowComparator::new(keys), Vec::new());
        for partition in sorted.ranges() {
            for place in partition.clone() {
                budget.check_at(place)?;
                if place == partition.start || order.compare(sorted.rows[place - 1], sorted.rows[place]).is_ne() {
                    peer_starts.push(place as u32);
                }
            }
        }
        peer_starts.push(sorted.rows.len() as u32);
        Ok(Self { sorted, peer_starts, direction: keys.first().map(|key| key.1), budget })
    }

    /// A value for each row, in the order that the rows had before sorting.
    pub fn map<T: Clone + Default>(&self, value: impl Fn(&WindowPlace<'_>) -> T) -> Result<Vec<T>, QueryError> {
        let (mut values, mut rest) = (vec![T::default(); self.sorted.rows.len()], &self.peer_starts[..]);
        for partition in self.sorted.ranges() {
            let groups = rest.iter().take_while(|start| (**start as usize) < partition.end).count();
            let mut at =
                WindowPlace { place: 0, partition: partition.clone(), peer_group: 0, peer_starts: &rest[..=groups] };
            for place in partition {
                self.budget.check_at(place)?;
                at.place = place;
                at.peer_group += usize::from(place == at.peers_start(1));
                values[self.sorted.rows[place] as usize] = value(&at);
            }
            rest = &rest[groups..];
        }
        Ok(values)
    }

    /// The frame of each row, in the order of `map`.
    pub fn frames(&self, frame: WindowFrame, rows: &mut LazyBatch) -> Result<Vec<Range<u32>>, QueryError> {
        let starts = self.bounds(frame.start, frame.units, false, rows)?;
        let ends = self.bounds(frame.end, frame.units, true, rows)?;
        Ok(starts.into_iter().zip(ends).map(|(start, end)| start..end.max(start)).collect())
    }

    /// An end is the place behind the frame's last row.
    fn bounds(
        &self,
        bound: FrameBound,
        units: WindowFrameUnits,
        is_end: bool,
        rows: &mut LazyBatch,
    ) -> Result<Vec<u32>, QueryError> {
        let behind = |offset: i64| offset.saturating_add(i64::from(is_end));
        match bound {
            FrameBound::Unbounded => self.map(|at| (if is_end { at.partition.end } else { at.partition.start }) as u32),
            FrameBound::Offset(offset) if units == WindowFrameUnits::Rows => self.map(|at| {
                at.place.saturating_add_signed(behind(offset) as isize).clamp(at.partition.start, at.partition.end)
                    as u32
            }),
            FrameBound::Offset(offset) => self.map(|at| at.peers_start(behind(offset)) as u32),
            FrameBound::Value { key, limit } => {
                // In one column, so that one comparator orders both.
                let both = rows.columns(&[key, limit], self.budget)?;
                let keys = [(joined(&both, both[0].data_type())?, self.direction.expect("a range has an order"))];
                let (order, sorted) = (RowComparator::new(&keys), &self.sorted.rows);
                self.map(|at| {
                    let limit = sorted[at.place] + sorted.len() as u32;
                    let is_before = |row: &u32| (order.compare(*row, limit) as i8) < i8::from(is_end);
                    (at.partition.start + sorted[at.partition.clone()].partition_point(is_before)) as u32
                })
            }
        }
    }
}
