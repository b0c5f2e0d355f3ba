//! The items in a parent's array column, and the rows that they become. Pure.
//!
//! Format: a JSON array of objects, with columns under their first names, and without nulls. Decimals have all digits of their scale,
//! and times are in UTC. An inherited column that was added later is marked with `true`: items from before were counted without it.
//!
//! Invariant: only gates write this text, from checked values. Reading it depends on no zone or notation.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, UInt32Array, new_null_array,
};
use arrow::compute::take;
use arrow::datatypes::{Decimal128Type, DecimalType};
use chrono::{DateTime, SecondsFormat};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::nesting::NestedTable;
use crate::quality::Missing;
use crate::rows::{body_schema, weights};
use crate::schema::{ColumnType, Table};
use crate::table_history::{day_text, parse_day};

/// Items repeat their parent's texts, so they can be far larger than their batch.
const ITEMS_AT_ONCE: usize = 2_048;
const WRITTEN_BY_GATE: &str = "a gate has written these items";

/// The value of an item's column.
pub enum ItemValue<'a> {
    Int(i64),
    Decimal { digits: i128, precision: u8, scale: u8 },
    Double(f64),
    Text(&'a str),
    Bool(bool),
    Timestamp(i64),
    Date(i32),
}

impl ItemValue<'_> {
    pub fn to_json(&self) -> String {
        match *self {
            Self::Int(value) => value.to_string(),
            Self::Decimal { digits, precision, scale } => {
                Decimal128Type::format_decimal(digits, precision, scale as i8)
            }
            Self::Double(value) => format!("{value:?}"),
            Self::Text(text) => Value::from(text).to_string(),
            Self::Bool(value) => value.to_string(),
            Self::Timestamp(micros) => {
                let time = DateTime::from_timestamp_micros(micros).expect("its year has four digits");
                format!("\"{}\"", time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
            }
            Self::Date(day) => format!("\"{}\"", day_text(day)),
        }
    }
}

struct StoredItem<'a> {
    parent: u32,
    members: BTreeMap<&'a str, &'a RawValue>,
}

impl NestedTable {
    /// `values`: for each column, its own value as JSON.
    pub fn write_item(&self, values: &[Option<String>], to: &mut String) {
        let members = self.table.columns.iter().zip(values).filter_map(|(column, value)| {
            let mark = (column.added && column.is_inherited()).then_some("true");
            Some((column.first_name(), value.as_deref().or(mark)?))
        });
        to.push('{');
        for (at, (name, value)) in members.enumerate() {
            to.extend([if at == 0 { "\"" } else { ",\"" }, name, "\":", value]);
        }
        to.push('}');
    }

    /// The items of these rows, each with the weight of its parent.
    pub fn rows(&self, parents: &RecordBatch) -> impl Iterator<Item = RecordBatch> {
        let arrays = (0..).zip(parents.column(self.array).as_string::<i32>());
        let mut items = arrays.flat_map(|(parent, array)| {
            let items: Vec<_> = serde_json::from_str(array.unwrap_or("[]")).expect(WRITTEN_BY_GATE);
            items.into_iter().map(move |members| StoredItem { parent, members })
        });
        std::iter::from_fn(move || {
            let items: Vec<_> = items.by_ref().take(ITEMS_AT_ONCE).collect();
            (!items.is_empty()).then(|| self.batch(parents, &items))
        })
    }

    fn batch(&self, parents: &RecordBatch, items: &[StoredItem<'_>]) -> RecordBatch {
        let columns = self.table.columns.iter().zip(&self.origins).map(|(column, origin)| {
            let name = column.first_name();
            match origin {
                _ if column.dropped => new_null_array(&column.kind.arrow(), items.len()),
                None => read_column(column.kind, items.iter().map(|item| Some(item.members.get(name)?.get()))),
                Some(origin) => {
                    let rows =
                        items.iter().map(|it| (!column.added || it.members.contains_key(name)).then_some(it.parent));
                    take(parents.column(*origin), &rows.collect::<UInt32Array>(), None)
                        .expect("gates limit copied texts")
                }
            }
        });
        let of_parents = weights(parents);
        let weights = items.iter().map(|item| of_parents.map_or(1, |weights| weights[item.parent as usize]));
        let weights: ArrayRef = Arc::new(Int64Array::from_iter_values(weights));
        RecordBatch::try_new(body_schema(&self.table, true, false), columns.chain([weights]).collect())
            .expect(WRITTEN_BY_GATE)
    }

    /// What the items lack if their parent has this gap. Nobody knows how many they are.
    pub fn gap(&self, parent: &Table, gap: &Missing) -> Missing {
        let hours_ms = gap.hours_ms.filter(|_| self.origins[self.table.time] == Some(parent.time));
        Missing { table: self.table.name.to_string(), hours_ms, changes: None, ..gap.clone() }
    }
}

fn read_column<'a>(kind: ColumnType, values: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    fn each<'a, T, A: FromIterator<Option<T>>>(
        values: impl Iterator<Item = Option<&'a str>>,
        read: impl Fn(&str) -> Option<T>,
    ) -> A {
        values.map(|value| value.map(|json| read(json).expect(WRITTEN_BY_GATE))).collect()
    }
    let micros = |json: &str| Some(DateTime::parse_from_rfc3339(json.trim_matches('"')).ok()?.timestamp_micros());
    match kind {
        ColumnType::Int => Arc::new(each::<i64, Int64Array>(values, |json| json.parse().ok())),
        ColumnType::Decimal { .. } => {
            let digits = each::<i128, Decimal128Array>(values, |json| json.replace('.', "").parse().ok());
            Arc::new(digits.with_data_type(kind.arrow()))
        }
        ColumnType::Double => Arc::new(each::<f64, Float64Array>(values, |json| json.parse().ok())),
        ColumnType::Text => Arc::new(each::<String, StringArray>(values, |json| serde_json::from_str(json).ok())),
        ColumnType::Bool => Arc::new(each::<bool, BooleanArray>(values, |json| json.parse().ok())),
        ColumnType::Timestamp => Arc::new(each::<i64, TimestampMicrosecondArray>(values, micros)),
        ColumnType::Date => Arc::new(each::<i32, Date32Array>(values, |json| parse_day(json.trim_matches('"')))),
    }
}
