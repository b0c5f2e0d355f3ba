//! The key of a row as bytes, and its hash. Pure.
//!
//! Format: the key columns, then the partition column if it is not among them. Numbers are big-endian with the sign flipped; a text ends
//! with two zero bytes, and a zero byte within it is followed by a one.
//!
//! Invariant: the order of bytes is the order of values, on every platform and in every release. So rows that were made one after the other
//! stand side by side in files.

use std::ops::Range;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use holdfast_model::schema::Table;
use memchr::memchr;
use xxhash_rust::xxh3::xxh3_128;

/// Of 2^64 keys two have the same hash, on average.
pub type KeyHash = u128;

/// The key columns of some rows.
pub struct KeyColumns<'a>(Vec<KeyColumn<'a>>);

enum KeyColumn<'a> {
    Int(&'a [i64]),
    Decimal(&'a [i128]),
    Double(&'a [f64]),
    Date(&'a [i32]),
    Bool(&'a BooleanArray),
    Text(&'a StringArray),
}

impl<'a> KeyColumns<'a> {
    pub fn of(table: &Table, rows: &'a RecordBatch) -> Self {
        let column = |index: usize| {
            let values = rows.column(index);
            match values.data_type() {
                DataType::Int64 => KeyColumn::Int(values.as_primitive::<Int64Type>().values()),
                DataType::Timestamp(..) => KeyColumn::Int(values.as_primitive::<TimestampMicrosecondType>().values()),
                DataType::Decimal128(..) => KeyColumn::Decimal(values.as_primitive::<Decimal128Type>().values()),
                DataType::Float64 => KeyColumn::Double(values.as_primitive::<Float64Type>().values()),
                DataType::Date32 => KeyColumn::Date(values.as_primitive::<Date32Type>().values()),
                DataType::Boolean => KeyColumn::Bool(values.as_boolean()),
                _ => KeyColumn::Text(values.as_string()),
            }
        };
        Self(table.row_key().map(column).collect())
    }

    /// Replaces `key` by that of a row.
    #[inline]
    pub fn write(&self, row: usize, key: &mut Vec<u8>) {
        key.clear();
        self.append(row, key);
    }

    #[inline(always)]
    fn append(&self, row: usize, key: &mut Vec<u8>) {
        for column in &self.0 {
            match column {
                KeyColumn::Int(values) => key.extend_from_slice(&(values[row] ^ i64::MIN).to_be_bytes()),
                KeyColumn::Decimal(values) => key.extend_from_slice(&(values[row] ^ i128::MIN).to_be_bytes()),
                KeyColumn::Date(values) => key.extend_from_slice(&(values[row] ^ i32::MIN).to_be_bytes()),
                KeyColumn::Double(values) => {
                    // As `f64::total_cmp` orders them; both zeros are one.
                    let bits = (values[row] + 0.0).to_bits().cast_signed();
                    let ordered = bits ^ ((bits >> 63).cast_unsigned() >> 1).cast_signed();
                    key.extend_from_slice(&(ordered ^ i64::MIN).to_be_bytes());
                }
                KeyColumn::Bool(values) => key.push(u8::from(values.value(row))),
                KeyColumn::Text(values) => write_text(values.value(row).as_bytes(), key),
            }
        }
    }

    /// The keys of all rows, one after the other.
    pub fn all(&self, rows: usize) -> Keys {
        // The most common key: an id, and its merchant.
        if let [KeyColumn::Int(ids), KeyColumn::Int(owners)] = self.0[..] {
            let key = |(id, owner): (&i64, &i64)| [(id ^ i64::MIN).to_be_bytes(), (owner ^ i64::MIN).to_be_bytes()];
            let bytes = Vec::from_iter(ids[..rows].iter().zip(owners).map(key)).into_flattened().into_flattened();
            return Keys { bytes, ends: (0..rows).map(|row| (row + 1) * size_of::<[i64; 2]>()).collect() };
        }
        let size = |column: &KeyColumn<'_>| match column {
            KeyColumn::Text(texts) => (texts.value_offsets()[rows] - texts.value_offsets()[0]) as usize + 2 * rows,
            _ => rows * size_of::<i64>(),
        };
        let bytes = Vec::with_capacity(self.0.iter().map(size).sum());
        let mut keys = Keys { bytes, ends: Vec::with_capacity(rows) };
        for row in 0..rows {
            self.append(row, &mut keys.bytes);
            keys.ends.push(keys.bytes.len());
        }
        keys
    }
}

fn write_text(text: &[u8], key: &mut Vec<u8>) {
    let mut rest = text;
    while let Some(zero) = memchr(0, rest) {
        key.extend_from_slice(&rest[..=zero]);
        key.push(1);
        rest = &rest[zero + 1..];
    }
    key.extend_from_slice(rest);
    key.extend_from_slice(&[0, 0]);
}

#[inline]
pub fn hash(key: &[u8]) -> KeyHash {
    xxh3_128(key)
}

/// The first bytes of a key. They nearly always decide its order, and are compared faster.
#[inline]
pub fn prefix(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

/// As `<`, mostly without a call.
#[inline(always)]
pub fn is_less(one: &[u8], other: &[u8]) -> bool {
    let (ones, others) = (prefix(one), prefix(other));
    if ones == others { one < other } else { ones < others }
}

#[derive(Debug)]
pub struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Keys {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn ascend(&self) -> bool {
        (1..self.len()).all(|row| is_less(self.get(row - 1), self.get(row)))
    }

    /// The least and the greatest.
    pub fn bounds(&self) -> Option<(&[u8], &[u8])> {
        let mut keys = (0..self.len()).map(|row| (prefix(self.get(row)), self.get(row)));
        let first = keys.next()?;
        let (least, most) = keys.fold((first, first), |(least, most), key| (least.min(key), most.max(key)));
        Some((least.1, most.1))
    }

    #[inline(always)]
    pub fn get(&self, row: usize) -> &[u8] {
        &self.bytes[row.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[row]]
    }

    /// The rows with this key, if the rows are in the order of their keys.
    pub fn find(&self, key: &[u8]) -> Range<usize> {
        let (mut from, mut to) = (0, self.len());
        while from < to {
            let middle = from.midpoint(to);
            if is_less(self.get(middle), key) { from = middle + 1 } else { to = middle }
        }
        from..(from..self.len()).find(|row| self.get(*row) != key).unwrap_or(self.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, Int64Array};
    use proptest::prelude::*;

    use super::*;
    use holdfast_model::schema::TableConfig;

    fn table() -> Table {
        let config: TableConfig = toml::from_str(
            "name = 't'\nkey = ['text', 'double']\npartition_by = 'shop'\ntime = 'at'\n\
             columns = { text = 'text', double = 'double', shop = 'int', at = 'timestamp' }",
        )
        .expect("a table");
        Table::new(&config).expect("it is consistent")
    }

    proptest! {
        #[test]
        fn keys_are_in_the_order_of_their_values(
            mut rows in prop::collection::vec(("[\\x00\\x01a]{0,3}", any::<f64>(), -2i64..2), 1..40),
        ) {
            rows.iter_mut().for_each(|row| row.1 += 0.0);
            let order = |a: &(String, f64, i64), b: &(String, f64, i64)| {
                a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)).then(a.2.cmp(&b.2))
            };
            rows.sort_by(order);
            let times: ArrayRef = Arc::new(arrow::array::TimestampMicrosecondArray::from(vec![None; rows.len()]));
            let columns: Vec<ArrayRef> = vec![
                Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.0))),
                Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| row.1))),
                Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.2))),
                times,
            ];
            let table = table();
            let batch = RecordBatch::try_new(table.schema.clone(), columns).expect("columns of the table");
            let keys = KeyColumns::of(&table, &batch).all(rows.len());
            for row in 1..rows.len() {
                prop_assert_eq!(keys.get(row - 1).cmp(keys.get(row)), order(&rows[row - 1], &rows[row]));
            }
            for row in 0..rows.len() {
                let same: Vec<usize> = (0..rows.len()).filter(|other| keys.get(*other) == keys.get(row)).collect();
                prop_assert_eq!(Vec::from_iter(keys.find(keys.get(row))), same);
            }
            prop_assert!(keys.find(b"~").is_empty());
        }
    }
}
