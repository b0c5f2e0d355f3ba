//! The rows of a batch that replace others, and what becomes of them. Pure.
//!
//! Invariant: the rank of a row follows from its values and its arrival alone, so all owners find the same row the highest.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type, TimestampMicrosecondType};
use holdfast_model::arrival::{self, Moment};
use holdfast_model::batch::Batch;
use holdfast_model::codec::CodecError;
use holdfast_model::footer::Footer;
use holdfast_model::position::Position;
use holdfast_model::rows::{
    EMPTIED_COLUMNS, OLD_ROW, PARTIAL_ROW, belongs_to_next, body_schema, decode_table_rows, weights, without_old_rows,
};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;

use super::latest_rows::{RowState, states_of, with_states};
use super::row_key::{KeyColumns, KeyHash, Keys, hash};

/// A batch with the keys of its rows.
#[derive(Debug)]
pub struct UpsertBatch {
    pub table: Arc<Table>,
    /// The table's columns, and perhaps a weight.
    pub rows: RecordBatch,
    /// As they came; `None`: they are not all the rows of one batch.
    pub encoded: Option<EncodedRows>,
    arrivals: Arrivals,
    /// The moments of all rows of the same request, or of its whole load.
    pub load: RangeInclusive<Moment>,
    pub keys: Keys,
    pub hashes: Vec<KeyHash>,
    /// Rows whose earlier versions are not in memory, in order.
    pub unread: Vec<u32>,
}

#[derive(Debug)]
enum Arrivals {
    /// Of the first row. Each further one came one later.
    From(Moment),
    Each(Vec<Moment>),
}

/// Rows to count. With weights, first the ones that are taken back; or all rows of a batch whose keys are new.
#[derive(Debug)]
pub struct CountedRows {
    pub rows: RecordBatch,
    /// The same rows, if they came in that form.
    pub encoded: Option<EncodedRows>,
    /// Further rows that might have been added or taken back, had the batches come in another order.
    pub passed_over: Vec<RecordBatch>,
}

/// Of two rows with one key the higher counts.
pub type Rank = (Option<i64>, bool, Moment);

pub fn rank(version: Option<i64>, is_deleted: bool, arrival: Moment) -> Rank {
    // An old export must not bring back a row that was deleted with its version. Where there is none, the later one counts.
    (version, is_deleted && version.is_some(), arrival)
}

/// The version of a row.
#[inline]
pub fn version(table: &Table, rows: &RecordBatch, row: usize) -> Option<i64> {
    let column = rows.column(table.version?);
    column.is_valid(row).then(|| match column.data_type() {
        DataType::Int64 => column.as_primitive::<Int64Type>().value(row),
        _ => column.as_primitive::<TimestampMicrosecondType>().value(row),
    })
}

/// Has a row any value beside its key?
pub fn has_more_than_key(table: &Table, rows: &RecordBatch, row: usize) -> bool {
    table.columns.iter().zip(rows.columns()).any(|(column, values)| column.nullable && values.is_valid(row))
}

impl UpsertBatch {
    pub fn new(table: &Arc<Table>, batch: &Batch) -> Result<Self, CodecError> {
        let header = &batch.header;
        if header.positioned {
            return Self::with_moments(table, batch);
        }
        let malformed = |reason: &str| CodecError::malformed("rows", reason);
        let (body, arrival) = arrival::split(&batch.body).ok_or_else(|| malformed("it has no arrival"))?;
        let (body, Footer { turn, .. }) = Footer::split(&body);
        let rows = decode_table_rows(table, &body_schema(table, header.weighted, false), &body)?;
        if without_old_rows(&rows) != header.rows as usize {
            return Err(malformed("another number of rows than the header says"));
        }
        table.check_items(&rows)?;
        let first = Moment::first(arrival, turn);
        let arrivals = match weights(&rows).filter(|weights| weights.len() != header.rows as usize) {
            Some(weights) => {
                let next = |at: &mut Moment, weight: &i64| {
                    Some(std::mem::replace(at, at.plus(usize::from(!belongs_to_next(*weight)))))
                };
                Arrivals::Each(weights.iter().scan(first, next).collect())
            }
            None => Arrivals::From(first),
        };
        let load = match turn.filter(|turn| turn.line > 0) {
            Some(turn) => Moment { turn: turn.first, ..first }..=Moment { turn: i64::MAX, ..first },
            None => first..=first.plus(header.rows.saturating_sub(1) as usize),
        };
        Ok(Self { load, ..Self::of(table, rows, Some(EncodedRows::new(header, body)), arrivals) })
    }

    /// Of a topic's rows.
    fn with_moments(table: &Arc<Table>, batch: &Batch) -> Result<Self, CodecError> {
        let mut rows = decode_table_rows(table, &body_schema(table, true, true), &batch.body)?;
        let positions = rows.remove_column(rows.num_columns() - 1);
        let positions = positions.as_primitive::<Decimal128Type>().values().iter();
        let moments = positions.map(|it| Moment::of_position(Position(*it as u128))).collect();
        Ok(Self::of(table, rows, None, Arrivals::Each(moments)))
    }

    /// `rows`: as `latest_schema` describes them.
    pub fn of_latest(table: &Arc<Table>, rows: &RecordBatch) -> Self {
        let states = states_of(table, rows).map(|(state, arrival)| (state.weight(), arrival));
        let (weights, arrivals): (Vec<i64>, Vec<Moment>) = states.unzip();
        let weights: ArrayRef = Arc::new(Int64Array::from(weights));
        let columns = rows.columns()[..table.columns.len()].iter().cloned().chain([weights]).collect();
        let rows = RecordBatch::try_new(body_schema(table, true, false), columns).expect("one weight per row");
        Self::of(table, rows, None, Arrivals::Each(arrivals))
    }

    fn of(table: &Arc<Table>, rows: RecordBatch, encoded: Option<EncodedRows>, arrivals: Arrivals) -> Self {
        let keys = KeyColumns::of(table, &rows).all(rows.num_rows());
        let hashes = (0..rows.num_rows()).map(|row| hash(keys.get(row))).collect();
        let load = Moment::MIN..=Moment::MIN;
        Self { table: table.clone(), rows, encoded, arrivals, load, keys, hashes, unread: Vec::new() }
    }

    #[inline]
    pub fn arrival(&self, row: usize) -> Moment {
        match &self.arrivals {
            Arrivals::From(first) => first.plus(row),
            Arrivals::Each(arrivals) => arrivals[row],
        }
    }

    /// Is each row one to count, which came one after the row before?
    pub fn has_only_whole_rows_in_turn(&self) -> bool {
        matches!(self.arrivals, Arrivals::From(_)) && weights(&self.rows).unwrap_or_default().iter().all(|it| *it == 1)
    }

    /// What to count if all keys are new.
    pub fn all_rows(&self) -> CountedRows {
        CountedRows { rows: self.rows.clone(), encoded: self.encoded.clone(), passed_over: Vec::new() }
    }

    /// The same without these rows, and these rows as `latest_schema` describes them.
    pub fn split(&self, is_taken: &BooleanArray) -> (Self, RecordBatch) {
        let weights = weights(&self.rows);
        let state = |row: usize| (RowState::of_weight(weights.map_or(1, |weights| weights[row])), self.arrival(row));
        let all = with_states(&self.table, self.rows.columns(), (0..self.rows.num_rows()).map(state));
        let part = |mask: &BooleanArray| filter_record_batch(&all, mask).expect("the mask has one bit for each row");
        let others = part(&BooleanArray::new(!is_taken.values(), None));
        (Self { load: self.load.clone(), ..Self::of_latest(&self.table, &others) }, part(is_taken))
    }

    /// As `split`, for the unread rows. `None`: there are none.
    pub fn without_unread(self) -> (Self, Option<RecordBatch>) {
        if self.unread.is_empty() {
            return (self, None);
        }
        let mut is_unread = vec![false; self.rows.num_rows()];
        self.unread.iter().for_each(|row| is_unread[*row as usize] = true);
        let (others, unread) = self.split(&is_unread.into());
        (others, Some(unread))
    }

    /// Is each of these rows a removal?
    pub fn deleted(&self) -> impl Fn(usize) -> bool {
        let weights = weights(&self.rows);
        move |row| weights.is_some_and(|weights| weights[row] < 0)
    }

    /// The keys that need a log: those of partial updates and, without versions, those of old rows. A removal with more than its key is one.
    pub fn keys_to_log(&self) -> HashSet<KeyHash> {
        let needs_log = |(row, weight): &(usize, &i64)| match **weight {
            OLD_ROW | PARTIAL_ROW | EMPTIED_COLUMNS => true,
            weight => weight < 0 && self.table.version.is_none() && has_more_than_key(&self.table, &self.rows, *row),
        };
        let rows = weights(&self.rows).unwrap_or_default().iter().enumerate();
        rows.filter(needs_log).map(|(row, _)| self.hashes[row]).collect()
    }
}
