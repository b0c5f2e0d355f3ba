//! Tells which of the log's changes a chunk has seen, or will see. Pure.
//!
//! Invariant: it needs no unique key and no order of changes: each row is decided by its own key and commit.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Decimal128Type;
use holdfast_model::position::Position;

use super::key_comparison::KeyComparison;
use crate::pgoutput::visibility::SeenTransactions;
use crate::position::{LogPlace, without_time};

/// The ids of transactions, by the places of their commits, in order. Only PostgreSQL's log gives them.
pub type CommittedIds = Arc<[(LogPlace, u32)]>;

/// The commits whose changes a transaction sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeenCommits {
    Before(LogPlace),
    /// They become visible in another order than the log has them. But the log passes on only those that are visible.
    Transactions(SeenTransactions),
}

impl SeenCommits {
    /// `read_to`: the log had come so far before the transaction began.
    pub fn include(&self, read_to: Position) -> bool {
        match self {
            Self::Before(place) => without_time(read_to) <= place.position(),
            Self::Transactions(_) => true,
        }
    }

    /// `None`: that cannot be told.
    pub fn have(&self, change: Position, ids: &CommittedIds) -> Option<bool> {
        match self {
            Self::Before(place) => Some(change <= place.position()),
            Self::Transactions(seen) => {
                let at = ids.binary_search_by_key(&LogPlace::of(change), |(place, _)| *place).ok()?;
                Some(seen.sees(ids[at].1))
            }
        }
    }
}

#[derive(Clone, Copy)]
pub struct ReadChunk<'a> {
    /// `None`: it has all further rows.
    pub until: Option<&'a KeyComparison>,
    pub seen: &'a SeenCommits,
}

/// The rows of a table that are not read yet, or only just.
#[derive(Clone, Copy)]
pub struct UnreadRows<'a> {
    /// `None`: all.
    pub from: Option<&'a KeyComparison>,
    /// It has the first of them.
    pub chunk: Option<ReadChunk<'a>>,
}

pub fn positions_of(rows: &RecordBatch) -> &[i128] {
    rows.column(rows.num_columns() - 1).as_primitive::<Decimal128Type>().values()
}

impl UnreadRows<'_> {
    /// `None`: that cannot be told.
    pub fn see(&self, rows: &RecordBatch, row: usize, ids: &CommittedIds) -> Option<bool> {
        let until = self.chunk.and_then(|chunk| chunk.until);
        if self.from.or(until).is_some_and(|bound| bound.may_lack_key(rows, row)) {
            return None;
        }
        match self.chunk {
            _ if self.from.is_some_and(|from| from.is_above(rows, row)) => Some(false),
            Some(chunk) if until.is_none_or(|until| until.is_above(rows, row)) => {
                chunk.seen.have(Position(positions_of(rows)[row] as u128), ids)
            }
            _ => Some(true),
        }
    }
}

/// `None`: one of them cannot be told.
pub fn rows_where(rows: &RecordBatch, is_meant: impl Fn(usize) -> Option<bool>) -> Option<RecordBatch> {
    let mask: Vec<bool> = (0..rows.num_rows()).map(is_meant).collect::<Option<_>>()?;
    Some(filter_record_batch(rows, &BooleanArray::from(mask)).expect("the mask has a value for each row"))
}
