//! The items in a parent's array column, and the rows that they become. Pure.
//!
//! Format: a JSON array of objects, with columns under their first names, and without nulls. Decimals have all digits of their scale,
//! and times are in UTC. An inherited column that was added later is marked with `true`: items from before were counted without it.
//!
//! Invariant: only gates write this text, from checked values. Reading it depends on no zone or notation. A batch with
//! other text counts as damaged, so no stored row has any.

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

use crate::codec::CodecError;
use crate::doubt::Doubt;
use crate::nesting::NestedTable;
use crate::rows::{body_schema, weights};
use crate::schema::{Column, ColumnType, Table};
use crate::table_history::{day_text, parse_day};

/// Items repeat their parent's texts, so they can be far larger than their batch.
const ITEMS_AT_ONCE: usize = 2_048;
const CHECKED: &str = "their batch has passed `check_items`";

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

type Members<'a> = BTreeMap<&'a str, &'a RawValue>;

struct StoredItem<'a> {
    parent: u32,
    members: Members<'a>,
}

impl Table {
    /// Can the items of these rows be read?
    pub fn check_items(&self, rows: &RecordBatch) -> Result<(), CodecError> {
        let Some(nested) = self.nested.iter().find(|it| it.read(rows).any(|items| items.is_none())) else {
            return Ok(());
        };
        Err(CodecError::malformed("rows", format!("the items in '{}' cannot be read", self.columns[nested.array].name)))
    }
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
        self.read(parents).map(|items| items.expect(CHECKED))
    }

    /// For each of the items' own columns, one text per parent with the values of all its items; null if there is none. Neither the
    /// items' order nor a dropped column shows in them. Each comes with whether its column was added. Last is the number of items.
    pub fn comparable(&self, parents: &RecordBatch) -> Vec<(bool, ArrayRef)> {
        let own = self.table.columns.iter().enumerate().filter(|(at, _)| self.is_own(*at));
        let own: Vec<&Column> = own.map(|(_, column)| column).collect();
        let mut texts = vec![Vec::new(); own.len()];
        let mut counts = Vec::new();
        for items in self.arrays(parents) {
            let items = items.expect(CHECKED).into_iter().map(|members| {
                Vec::from_iter(own.iter().map(|it| members.get(it.first_name()).copied().map_or("", RawValue::get)))
            });
            let mut items: Vec<_> = items.collect();
            // Added columns are the last, so they leave the order of the others' values as it is.
            items.sort_unstable();
            counts.push((!items.is_empty()).then_some(items.len() as i64));
            for (at, texts) in texts.iter_mut().enumerate() {
                let values: Vec<&str> = items.iter().map(|item| item[at]).collect();
                texts.push(values.iter().any(|value| !value.is_empty()).then(|| values.join(",")));
            }
        }
        let texts = texts.into_iter().map(|texts| Arc::new(StringArray::from(texts)) as ArrayRef);
        let counts: ArrayRef = Arc::new(Int64Array::from(counts));
        own.iter().map(|column| column.added).zip(texts).chain([(false, counts)]).collect()
    }

    /// `None` for each that is no array of objects.
    fn arrays<'a>(&self, parents: &'a RecordBatch) -> impl Iterator<Item = Option<Vec<Members<'a>>>> {
        parents
            .column(self.array)
            .as_string::<i32>()
            .iter()
            .map(|array| serde_json::from_str(array.unwrap_or("[]")).ok())
    }

    /// `None` in place of items that cannot be read.
    fn read(&self, parents: &RecordBatch) -> impl Iterator<Item = Option<RecordBatch>> {
        let mut items = (0..).zip(self.arrays(parents)).flat_map(|(parent, items)| {
            let unreadable = items.is_none().then_some(None);
            items.into_iter().flatten().map(move |members| Some(StoredItem { parent, members })).chain(unreadable)
        });
        std::iter::from_fn(move || match items.by_ref().take(ITEMS_AT_ONCE).collect::<Option<Vec<_>>>() {
            Some(items) => (!items.is_empty()).then(|| self.batch(parents, &items)),
            None => Some(None),
        })
    }

    fn batch(&self, parents: &RecordBatch, items: &[StoredItem<'_>]) -> Option<RecordBatch> {
        let columns = self.table.columns.iter().zip(&self.origins).map(|(column, origin)| {
            let name = column.first_name();
            match origin {
                _ if column.dropped => Some(new_null_array(&column.kind.arrow(), items.len())),
                None => read_column(column.kind, items.iter().map(|item| Some(item.members.get(name)?.get()))),
                Some(origin) => {
                    let rows =
                        items.iter().map(|it| (!column.added || it.members.contains_key(name)).then_some(it.parent));
                    take(parents.column(*origin), &rows.collect::<UInt32Array>(), None).ok()
                }
            }
        });
        let of_parents = weights(parents);
        let weights = items.iter().map(|item| of_parents.map_or(1, |weights| weights[item.parent as usize]));
        let weights: ArrayRef = Arc::new(Int64Array::from_iter_values(weights));
        let columns = columns.chain([Some(weights)]).collect::<Option<_>>()?;
        RecordBatch::try_new(body_schema(&self.table, true, false), columns).ok()
    }

    /// What the items lack if their parent has this gap. Nobody knows how many they are.
    pub fn gap(&self, parent: &Table, gap: &Doubt) -> Doubt {
        let hours_ms = gap.hours_ms.filter(|_| self.origins[self.table.time] == Some(parent.time));
        Doubt { table: self.table.name.to_string(), hours_ms, column: None, changes: None, ..gap.clone() }
    }
}

fn read_column<'a>(kind: ColumnType, values: impl Iterator<Item = Option<&'a str>>) -> Option<ArrayRef> {
    fn each<'a, T, A: FromIterator<Option<T>>>(
        values: impl Iterator<Item = Option<&'a str>>,
        read: impl Fn(&str) -> Option<T>,
    ) -> Option<A> {
        values.map(|value| value.map_or(Some(None), |json| read(json).map(Some))).collect()
    }
    let micros = |json: &str| Some(DateTime::parse_from_rfc3339(json.trim_matches('"')).ok()?.timestamp_micros());
    Some(match kind {
        ColumnType::Int => Arc::new(each::<i64, Int64Array>(values, |json| json.parse().ok())?),
        ColumnType::Decimal { scale, .. } => {
            let digits = each::<i128, Decimal128Array>(values, |json| {
                let (whole, decimals) = json.split_once('.').unwrap_or((json, ""));
                [whole, decimals].concat().parse().ok().filter(|_| decimals.len() == usize::from(scale))
            })?;
            Arc::new(digits.with_data_type(kind.arrow()))
        }
        ColumnType::Double => Arc::new(each::<f64, Float64Array>(values, |json| json.parse().ok())?),
        ColumnType::Text => Arc::new(each::<String, StringArray>(values, |json| serde_json::from_str(json).ok())?),
        ColumnType::Bool => Arc::new(each::<bool, BooleanArray>(values, |json| json.parse().ok())?),
        ColumnType::Timestamp => Arc::new(each::<i64, TimestampMicrosecondArray>(values, micros)?),
        ColumnType::Date => Arc::new(each::<i32, Date32Array>(values, |json| parse_day(json.trim_matches('"')))?),
    })
}
