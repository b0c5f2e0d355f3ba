//! A decoded block of metric rows. It also keeps facts about its columns, which the first query computes and later ones
//! reuse.
//!
//! Invariant: the facts depend only on the rows, so any query may compute them.

use std::sync::OnceLock;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Decimal128Type, Int64Type};

use super::codes;
use super::dense_ids::DenseIds;
use super::long_texts::LongTexts;
use super::sums;

/// Rows of a metric table.
#[derive(Debug)]
pub struct Block {
    pub rows: RecordBatch,
    facts: Box<[ColumnFacts]>,
}

#[derive(Debug, Clone, Copy)]
pub struct BlockColumn<'a> {
    pub array: &'a ArrayRef,
    facts: &'a ColumnFacts,
}

/// What is known of a column; computed on demand.
#[derive(Debug, Default)]
struct ColumnFacts {
    /// `None`: the column has too many distinct values.
    dictionary: OnceLock<Option<Dictionary>>,
    is_small: OnceLock<bool>,
}

/// The distinct values of a column that has few.
#[derive(Debug)]
pub struct Dictionary {
    /// For each row the id of its value; null has an id, too. Ids are in the order of first appearance.
    pub ids: Box<[u8]>,
    /// For each id the first row that has it.
    pub first_rows: Vec<u32>,
}

/// Approximate size of a column besides its values and their ids.
const COLUMN_BYTES: usize = 256;

/// The most values whose ids fit in one byte.
const MAX_DICTIONARY_VALUES: usize = 1 << u8::BITS;

impl From<RecordBatch> for Block {
    fn from(rows: RecordBatch) -> Self {
        let columns = rows.columns().iter().map(|_| ColumnFacts::default()).collect();
        Self { rows, facts: columns }
    }
}

impl Block {
    /// Without dictionaries: to make one costs more than it saves a single query.
    pub fn for_one_query(rows: RecordBatch) -> Self {
        let facts = |_| ColumnFacts { dictionary: OnceLock::from(None), ..ColumnFacts::default() };
        Self { facts: (0..rows.num_columns()).map(facts).collect(), rows }
    }

    /// Size in memory, including all facts that may be computed.
    pub fn size(&self) -> usize {
        let rows = self.rows.num_rows();
        let facts = rows + rows.min(MAX_DICTIONARY_VALUES) * size_of::<u32>();
        let column = |column: &ArrayRef| column.to_data().get_slice_memory_size().unwrap_or(0) + facts + COLUMN_BYTES;
        self.rows.columns().iter().map(column).sum::<usize>()
    }

    pub fn column(&self, index: usize) -> BlockColumn<'_> {
        BlockColumn { array: self.rows.column(index), facts: &self.facts[index] }
    }
}

impl<'a> BlockColumn<'a> {
    /// `None` if the column has too many distinct values.
    pub fn dictionary(&self) -> Option<&'a Dictionary> {
        self.facts.dictionary.get_or_init(|| Dictionary::of(self.array)).as_ref()
    }

    /// Are all numbers of the column so small that many of them can be added in 64 bits?
    pub fn is_small(&self) -> bool {
        *self.facts.is_small.get_or_init(|| is_small(self.array))
    }
}

/// See `BlockColumn::is_small`.
pub fn is_small(array: &dyn Array) -> bool {
    match array.data_type() {
        DataType::Int64 => sums::are_small(array.as_primitive::<Int64Type>().values()),
        DataType::Decimal128(..) => sums::are_small(array.as_primitive::<Decimal128Type>().values()),
        _ => false,
    }
}

impl Dictionary {
    fn of(array: &dyn Array) -> Option<Self> {
        let nulls = array.logical_nulls().filter(|nulls| nulls.null_count() > 0);
        let mut codes = Vec::new();
        codes::encode(array, &mut LongTexts::default(), &mut codes);
        let (mut known, mut first) = (DenseIds::default(), Vec::new());
        let mut ids = Vec::with_capacity(array.len());
        for (row, code) in codes.into_iter().enumerate() {
            let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
            let id = if is_null { known.null_id() } else { known.id_of(code) };
            ids.push(u8::try_from(id).ok()?);
            if id as usize == first.len() {
                first.push(row as u32);
            }
        }
        Some(Self { ids: ids.into(), first_rows: first })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray};

    fn block(column: ArrayRef) -> Block {
        RecordBatch::try_from_iter_with_nullable([("column", column, true)]).expect("one column").into()
    }

    #[test]
    fn dictionary_ids_of_values_and_null_follow_first_appearance() {
        let texts = [Some("b"), None, Some("a"), Some("b"), None, Some("a text of more than fifteen bytes")];
        let block = block(Arc::new(StringArray::from(texts.to_vec())));
        let dictionary = block.column(0).dictionary().expect("four values");
        assert_eq!(*dictionary.ids, [0, 1, 2, 0, 1, 3]);
        assert_eq!(dictionary.first_rows, [0, 1, 2, 5]);
    }

    #[test]
    fn a_column_of_many_values_has_no_dictionary() {
        let many = |count: i64| block(Arc::new(Int64Array::from_iter_values(0..count)));
        assert!(many(MAX_DICTIONARY_VALUES as i64).column(0).dictionary().is_some());
        assert!(many(MAX_DICTIONARY_VALUES as i64 + 1).column(0).dictionary().is_none());
    }
}
