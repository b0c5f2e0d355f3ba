//! Collects a join's rows, and decides which of them the table has. Pure.
//!
//! Invariant: that depends on the row alone, so a row is retracted exactly if it was counted.

use std::ops::{AddAssign, Range};

use anyhow::{Result, ensure};
use arrow::array::{Array, make_array};
use holdfast_model::position::Position;
use holdfast_model::schema::Table;
use holdfast_tiers::join_index::entry::{JoinEntry, JoinedState};
use xxhash_rust::xxh3::xxh3_64;

use super::layout::JoinLayout;
use super::left_join::JoinSide;
use super::marked_rows::{MarkedRows, RowMark};
use crate::position::SPREAD_BITS;
use crate::rows::notable::converted_row_name;
use crate::rows::row_buffer::BufferSize;

pub const TOO_MANY_CHILDREN: &str = "more children have changed at once than [capture] join_memory allows";

/// The change that a row follows from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinCause {
    pub position: Position,
    pub side: JoinSide,
}

/// Sums of children's weights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JoinCounts {
    /// They have a key, and no parent is known to have it.
    pub unmatched: i64,
    /// The table leaves them out, since their inherited owner or key is null, or since it archives and they have no parent.
    pub without_owner: i64,
}

impl AddAssign for JoinCounts {
    fn add_assign(&mut self, other: Self) {
        self.unmatched += other.unmatched;
        self.without_owner += other.without_owner;
    }
}

pub struct JoinResult {
    pub rows: MarkedRows,
    /// One of the rows that have become unreadable here.
    pub unreadable: Option<String>,
    pub counts: JoinCounts,
}

struct OutputRow {
    mark: RowMark,
    own: Range<usize>,
    /// Of the inherited values, which follow. There are none without a parent.
    end: usize,
}

pub struct JoinOutput {
    rows: Vec<OutputRow>,
    bytes: Vec<u8>,
    most_bytes: usize,
    /// Where the last row with a doubtful parent ends, and why.
    trouble: Option<(usize, &'static str)>,
    counts: JoinCounts,
}

impl JoinOutput {
    pub fn new(most_bytes: usize) -> Self {
        Self { rows: Vec::new(), bytes: Vec::new(), most_bytes, trouble: None, counts: JoinCounts::default() }
    }

    pub fn push(
        &mut self,
        (child, parent): (JoinEntry<'_>, Option<JoinEntry<'_>>),
        state: JoinedState,
        cause: JoinCause,
    ) {
        let own = self.bytes.len()..self.bytes.len() + child.values().len();
        self.bytes.extend_from_slice(child.values());
        self.bytes.extend_from_slice(parent.map_or(&[], JoinEntry::values));
        let spread = if cause.side == JoinSide::Child { 0 } else { (xxh3_64(child.row) >> (64 - SPREAD_BITS)) as u16 };
        let mark = RowMark { weight: child.weight, state, cause, spread };
        self.rows.push(OutputRow { mark, own, end: self.bytes.len() });
    }

    pub fn explain_last(&mut self, trouble: &'static str) {
        self.trouble = Some((self.bytes.len(), trouble));
    }

    pub fn count_unmatched(&mut self, weight: i32) {
        self.counts.unmatched += i64::from(weight);
    }

    pub fn size(&self) -> BufferSize {
        BufferSize { rows: self.rows.len(), bytes: self.bytes.len() + size_of_val(&self.rows[..]) }
    }

    pub fn check_size(&self) -> Result<()> {
        ensure!(self.size().bytes <= self.most_bytes, TOO_MANY_CHILDREN);
        Ok(())
    }

    pub fn finish(mut self, layout: &JoinLayout) -> Result<JoinResult> {
        self.rows.sort_by_key(|row| (row.mark.cause.position, row.mark.spread));
        let values = self.rows.iter().map(|row| (&self.bytes[row.own.clone()], &self.bytes[row.own.end..row.end]));
        let mut rows =
            MarkedRows { columns: layout.decode(values)?, marks: self.rows.iter().map(|it| it.mark).collect() };
        let doubtful =
            |(end, why): (usize, &str)| Some((self.rows.iter().position(|it| it.end == end)?, why.to_owned()));
        let table = layout.table();
        let mut counts = self.counts;
        // Such a row may be counted already, with the values of a parent that was purged.
        for (row, mark) in self.rows.iter().zip(&mut rows.marks).filter(|_| table.history.archives()) {
            if row.end == row.own.end && mark.state == JoinedState::Readable {
                counts.without_owner += i64::from(std::mem::take(&mut mark.weight));
            }
        }
        let troubles =
            [self.trouble.and_then(doubtful), filter(table, &mut rows), check_nulls(table, &mut rows, &mut counts)?];
        let trouble = troubles.into_iter().flatten().find(|(row, _)| rows.marks[*row].weight > 0);
        let unreadable = trouble.map(|(row, why)| format!("{}: {why}", converted_row_name(table, &rows.columns, row)));
        Ok(JoinResult { rows, unreadable, counts })
    }
}

/// A row's index, and why it is unreadable.
type Trouble = Option<(usize, String)>;

fn filter(table: &Table, MarkedRows { columns, marks }: &mut MarkedRows) -> Trouble {
    let (filter, mut trouble) = (table.filter.as_ref()?, None);
    let needed = filter.columns();
    filter.evaluate(columns, |row, matches| match (marks[row].state, matches) {
        (JoinedState::Readable, Ok(false)) => marks[row].weight = 0,
        (JoinedState::Readable, Err(error)) => {
            marks[row].state = JoinedState::Unreadable;
            trouble = Some((row, format!("where: {error}")));
        }
        // A value that cannot be read is null.
        (JoinedState::Unreadable, Ok(false)) if needed.iter().all(|at| columns[*at].is_valid(row)) => {
            marks[row].weight = 0
        }
        _ => {}
    });
    trouble
}

/// A null in an inherited owner or key leaves the row out. One in its own makes it unreadable.
fn check_nulls(
    table: &Table,
    MarkedRows { columns, marks }: &mut MarkedRows,
    counts: &mut JoinCounts,
) -> Result<Trouble> {
    let mut trouble = None;
    for (column, values) in table.columns.iter().zip(columns).filter(|(it, all)| !it.nullable && all.null_count() > 0) {
        let readable =
            marks.iter_mut().enumerate().filter(|(_, it)| it.state == JoinedState::Readable && it.weight != 0);
        for (row, mark) in readable.filter(|(row, _)| values.is_null(*row)) {
            if column.inherited {
                counts.without_owner += i64::from(std::mem::take(&mut mark.weight));
            } else {
                mark.state = JoinedState::Unreadable;
                trouble = Some((row, format!("{}: it is null", column.name)));
            }
        }
        *values = make_array(values.to_data().into_builder().nulls(None).build()?);
    }
    Ok(trouble)
}
