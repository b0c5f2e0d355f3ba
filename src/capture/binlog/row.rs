//! Decodes a rows event into rows, each as the cells of the columns that are captured. Pure.
//!
//! Invariant: the rows consume all bytes of the event, or it is an error. Every row has all captured columns.

use super::cell::{CellError, decode_cell};
use super::event::{ByteReader, RowsHeader, Truncated};
use super::table_map::StorageType;
use crate::rows::cell::SourceCell;

/// Why a row cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowDecodeError {
    #[error(transparent)]
    Short(#[from] Truncated),
    #[error("the event has {found} columns, its table map {expected}")]
    Columns { found: usize, expected: usize },
    /// Index among the columns of the `[[table]]`.
    #[error("the row does not have the column")]
    Absent(usize),
    #[error("{1}")]
    Cell(usize, CellError),
    #[error("one statement has deleted rows, and rows that may cascade to them")]
    DeletedTwice,
}

/// Decodes the rows of one event. For updates, rows before and after the change alternate.
pub struct RowDecoder<'a, 'e> {
    columns: &'a [StorageType],
    /// By column of the `[[table]]`: its index in the log's rows.
    places: &'a [usize],
    event: RowsHeader<'e>,
    input: ByteReader<'e>,
    is_after: bool,
    /// The length of a row's bitmap of nulls, before and after an update.
    null_bytes: [usize; 2],
    /// Reused: the bytes of each column of the log.
    found: Vec<Option<&'e [u8]>>,
    cells: Vec<SourceCell<'e>>,
}

impl<'a, 'e> RowDecoder<'a, 'e> {
    pub fn new(columns: &'a [StorageType], places: &'a [usize], event: RowsHeader<'e>) -> Result<Self, RowDecodeError> {
        if event.columns != columns.len() {
            return Err(RowDecodeError::Columns { found: event.columns, expected: columns.len() });
        }
        for present in [Some(event.present), event.present_after].into_iter().flatten() {
            if let Some(absent) = places.iter().position(|place| !bit(present, *place)) {
                return Err(RowDecodeError::Absent(absent));
            }
        }
        // Padding bits after the last column may be set.
        let length = |present| (0..columns.len()).filter(|index| bit(present, *index)).count().div_ceil(8);
        let null_bytes = [length(event.present), event.present_after.map_or(0, length)];
        let (input, found) = (ByteReader(event.rows), vec![None; columns.len()]);
        Ok(Self {
            columns,
            places,
            event,
            input,
            is_after: false,
            null_bytes,
            found,
            cells: Vec::with_capacity(places.len()),
        })
    }

    /// The next row, and whether it is the row after an update.
    pub fn read_next(&mut self) -> Result<Option<(bool, &[SourceCell<'e>])>, RowDecodeError> {
        if self.input.is_empty() {
            // The last update lacks its row after the change.
            return if self.is_after { Err(Truncated.into()) } else { Ok(None) };
        }
        let is_after = self.is_after;
        let present = if is_after { self.event.present_after.unwrap_or_default() } else { self.event.present };
        self.is_after = self.event.present_after.is_some() && !is_after;
        if is_after && self.event.is_partial {
            self.skip_json_options(present)?;
        }
        self.read(present, self.null_bytes[usize::from(is_after)])?;
        self.cells.clear();
        for (column, place) in self.places.iter().enumerate() {
            let value = match self.found[*place] {
                None => SourceCell::Null,
                Some(bytes) => {
                    decode_cell(self.columns[*place], bytes).map_err(|error| RowDecodeError::Cell(column, error))?
                }
            };
            self.cells.push(value);
        }
        Ok(Some((is_after, &self.cells)))
    }

    /// If a row has json values in parts, a bit for each json column comes first. The parts have lengths, as whole values
    /// do, so that they can be skipped.
    fn skip_json_options(&mut self, present: &[u8]) -> Result<(), Truncated> {
        const PARTIAL_JSON: u64 = 1;
        if self.input.length()? & PARTIAL_JSON != 0 {
            let is_json = |(index, column): &(usize, &StorageType)| {
                matches!(column, StorageType::Json(_)) && bit(present, *index)
            };
            let count = self.columns.iter().enumerate().filter(is_json).count();
            self.input.take(count.div_ceil(8))?;
        }
        Ok(())
    }

    fn read(&mut self, present: &[u8], null_bytes: usize) -> Result<(), RowDecodeError> {
        let nulls = self.input.take(null_bytes)?;
        let mut number = 0;
        for (index, (column, found)) in self.columns.iter().zip(&mut self.found).enumerate() {
            *found = None;
            if !bit(present, index) {
                continue;
            }
            if !bit(nulls, number) {
                *found = Some(column.take(&mut self.input)?);
            }
            number += 1;
        }
        Ok(())
    }
}

#[inline]
fn bit(bits: &[u8], index: usize) -> bool {
    bits.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn event(rows: &[u8], update: bool) -> RowsHeader<'_> {
        RowsHeader {
            table_id: 1,
            columns: 3,
            present: &[7],
            present_after: update.then_some(&[7]),
            is_partial: false,
            rows,
        }
    }

    const COLUMNS: [StorageType; 3] = [StorageType::Int(4), StorageType::Bytes(1), StorageType::Int(1)];

    #[test]
    fn rows_before_and_after_alternate_and_nulls_take_no_bytes() {
        let rows = [0, 1, 0, 0, 0, 2, b'h', b'i', 9, 0b110, 2, 0, 0, 0];
        let raw = |value, bytes| SourceCell::Raw { value, bytes };
        let mut reader = RowDecoder::new(&COLUMNS, &[2, 0], event(&rows, true)).expect("all columns");
        assert_eq!(reader.read_next(), Ok(Some((false, [raw(9, 1), raw(1, 4)].as_slice()))));
        assert_eq!(reader.read_next(), Ok(Some((true, [SourceCell::Null, raw(2, 4)].as_slice()))));
        assert_eq!(reader.read_next(), Ok(None));
        let mut half = RowDecoder::new(&COLUMNS, &[2, 0], event(&rows[..9], true)).expect("all columns");
        assert!(half.read_next().is_ok());
        assert_eq!(half.read_next(), Err(RowDecodeError::Short(Truncated)));
    }

    #[test]
    fn a_row_without_a_captured_column_is_an_error() {
        let partial = RowsHeader { present: &[0b101], ..event(&[], false) };
        assert_eq!(RowDecoder::new(&COLUMNS, &[1], partial).err(), Some(RowDecodeError::Absent(0)));
        assert!(RowDecoder::new(&COLUMNS, &[2, 0], partial).is_ok());
    }

    proptest! {
        #[test]
        fn no_bytes_panic(rows in prop::collection::vec(any::<u8>(), 0..60), update: bool) {
            let mut reader = RowDecoder::new(&COLUMNS, &[0, 1, 2], event(&rows, update)).expect("all columns");
            while let Ok(Some(_)) = reader.read_next() {}
        }
    }
}
