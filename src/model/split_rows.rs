//! Encodes many parts of one batch of rows. For a few rows, arrays and a description of their own cost far more than the rows.
//!
//! All parts have the same description but for its numbers. So it is made once, and the numbers are filled in.
//!
//! Invariant: a part decodes as `encode_rows` of its slice does, and its bytes depend on its own rows alone.

use std::ops::Range;

use arrow::array::{ArrayData, RecordBatch};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::DataType;
use arrow::ipc;

use super::rows::{Compression, encode_rows, split_message};

/// Of buffers, and the length of what precedes the description.
const WORD: usize = 8;

pub struct PartEncoder {
    columns: Vec<ArrayData>,
    description: Vec<u8>,
    /// Where its numbers stand. Nodes and buffers are lists of pairs.
    body_len_at: usize,
    rows_at: usize,
    nodes_at: usize,
    buffers_at: usize,
}

impl PartEncoder {
    /// For the column types of metric tables. There must be a row: a description leaves out numbers that are zero.
    pub fn new(rows: &RecordBatch) -> Self {
        let first = encode_rows(&rows.slice(0, 1), Compression::Plain);
        let (message, header, body_at) = split_message(&first).expect("it was just encoded");
        let place = |list: &[u8]| list.as_ptr().addr() - first.as_ptr().addr();
        let field = |table_at: usize, offset: u16| WORD + table_at + usize::from(offset);
        Self {
            columns: rows.columns().iter().map(|column| column.to_data()).collect(),
            description: first[..body_at].to_vec(),
            body_len_at: field(message._tab.loc(), message._tab.vtable().get(ipc::Message::VT_BODYLENGTH)),
            rows_at: field(header._tab.loc(), header._tab.vtable().get(ipc::RecordBatch::VT_LENGTH)),
            nodes_at: place(header.nodes().expect("there are columns").bytes()),
            buffers_at: place(header.buffers().expect("there are columns").bytes()),
        }
    }

    pub fn encode(&self, rows: Range<usize>) -> Vec<u8> {
        let body_at = self.description.len();
        let body_len: usize = self.columns.iter().map(|column| encoded_len(column, &rows)).sum();
        let mut part = Part { bytes: Vec::with_capacity(body_at + body_len), body_at, buffer_at: self.buffers_at };
        part.bytes.extend_from_slice(&self.description);
        for (number, column) in self.columns.iter().enumerate() {
            let nulls = part.add_validity(column, &rows);
            part.add_values(column, &rows);
            part.set(self.nodes_at + number * 2 * WORD, [rows.len(), nulls]);
        }
        part.set(self.rows_at, [rows.len()]);
        part.set(self.body_len_at, [part.bytes.len() - body_at]);
        part.bytes
    }
}

fn width(column: &ArrayData) -> usize {
    column.data_type().primitive_width().expect("all other columns of metric tables have a fixed width")
}

fn text_range(column: &ArrayData, rows: &Range<usize>) -> Range<usize> {
    let offsets = column.buffer::<i32>(0);
    offsets[rows.start] as usize..offsets[rows.end] as usize
}

/// `None`: these rows have none, and need no bitmap.
fn nulls(column: &ArrayData, rows: &Range<usize>) -> Option<NullBuffer> {
    column.nulls().map(|all| all.slice(rows.start, rows.len())).filter(|nulls| nulls.null_count() > 0)
}

fn encoded_len(column: &ArrayData, rows: &Range<usize>) -> usize {
    let bits = rows.len().div_ceil(8);
    let validity = nulls(column, rows).map_or(0, |_| bits);
    let buffers = match column.data_type() {
        DataType::Boolean => [validity, bits, 0],
        DataType::Utf8 => [validity, (rows.len() + 1) * size_of::<i32>(), text_range(column, rows).len()],
        _ => [validity, rows.len() * width(column), 0],
    };
    buffers.iter().map(|len| len.next_multiple_of(WORD)).sum()
}

struct Part {
    bytes: Vec<u8>,
    body_at: usize,
    /// Where the next buffer is described.
    buffer_at: usize,
}

impl Part {
    fn set<const COUNT: usize>(&mut self, at: usize, numbers: [usize; COUNT]) {
        let (words, _) = self.bytes[at..at + COUNT * WORD].as_chunks_mut::<WORD>();
        for (index, word) in words.iter_mut().enumerate() {
            *word = (numbers[index] as u64).to_le_bytes();
        }
    }

    fn add_buffer(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        write(&mut self.bytes);
        let len = self.bytes.len() - start;
        self.bytes.resize(start + len.next_multiple_of(WORD), 0);
        self.set(self.buffer_at, [start - self.body_at, len]);
        self.buffer_at += 2 * WORD;
    }

    fn add_bytes(&mut self, buffer: &[u8]) {
        self.add_buffer(|bytes| bytes.extend_from_slice(buffer));
    }

    fn add_bits(&mut self, bits: &BooleanBuffer) {
        // Not a copy of whole bytes: the last one has bits of the next part.
        let words = bits.bit_chunks();
        self.add_buffer(|bytes| {
            bytes.extend(words.iter_padded().flat_map(u64::to_le_bytes).take(bits.len().div_ceil(8)))
        });
    }

    /// Gives the number of nulls.
    fn add_validity(&mut self, column: &ArrayData, rows: &Range<usize>) -> usize {
        let nulls = nulls(column, rows);
        match &nulls {
            Some(nulls) => self.add_bits(nulls.inner()),
            None => self.add_bytes(&[]),
        }
        nulls.map_or(0, |nulls| nulls.null_count())
    }

    fn add_values(&mut self, column: &ArrayData, rows: &Range<usize>) {
        let (values, first) = (&column.buffers()[0], column.offset() + rows.start);
        match column.data_type() {
            DataType::Boolean => self.add_bits(&BooleanBuffer::new(values.clone(), first, rows.len())),
            DataType::Utf8 => {
                let offsets = &column.buffer::<i32>(0)[rows.start..=rows.end];
                self.add_buffer(|bytes| bytes.extend(offsets.iter().flat_map(|at| (at - offsets[0]).to_le_bytes())));
                self.add_bytes(&column.buffers()[1][text_range(column, rows)]);
            }
            _ => self.add_bytes(&values[first * width(column)..][..rows.len() * width(column)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BooleanArray, Date32Array, Decimal128Array, StringArray, UInt32Array};
    use arrow::compute::take_record_batch;

    use super::*;
    use crate::rows::decode_rows;

    #[test]
    fn every_part_decodes_as_its_slice_and_has_nothing_of_its_neighbours() {
        let numbers = || (0..30).map(|number| (number > 12 || number % 5 != 0).then_some(number));
        let columns: [(&str, ArrayRef); 4] = [
            ("day", Arc::new(Date32Array::from_iter(numbers()))),
            ("sum", Arc::new(Decimal128Array::from_iter(numbers().map(|it| it.map(i128::from))))),
            ("name", Arc::new(StringArray::from_iter(numbers().map(|it| it.map(|it| "ß".repeat(it as usize % 4)))))),
            ("is", Arc::new(BooleanArray::from_iter(numbers().map(|it| it.map(|it| it % 3 == 0))))),
        ];
        let rows = RecordBatch::try_from_iter(columns).expect("columns of one length").slice(1, 29);
        let encoder = PartEncoder::new(&rows);
        for part in (0..29).flat_map(|start| (start + 1..=29).map(move |end| start..end)) {
            let (bytes, slice) = (encoder.encode(part.clone()), rows.slice(part.start, part.len()));
            assert_eq!(bytes.len(), bytes.capacity());
            let alone =
                take_record_batch(&slice, &UInt32Array::from_iter_values(0..part.len() as u32)).expect("a copy");
            assert_eq!(bytes, PartEncoder::new(&alone).encode(0..part.len()), "{part:?}");
            assert_eq!(decode_rows(&rows.schema(), &bytes.into()), Ok(slice), "{part:?}");
        }
    }
}
