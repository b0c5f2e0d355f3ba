//! Tells on which side of a chunk's bound the keys of some rows are. Pure.
//!
//! Invariant: holdfast never orders texts itself, since a collation's rules differ even between two builds of a server.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use arrow::error::ArrowError;
use hashbrown::HashMap;
use holdfast_model::rows::weights;
use holdfast_model::unreadable::UnreadablePart;

use super::key_bound::{KeyBound, KeyCollation, KeyPart, OrderedColumn};

pub struct KeyComparison {
    bound: KeyBound,
    /// By the bound's part: how that compares with each text that the database was asked about.
    answers: Vec<HashMap<String, Ordering>>,
}

/// For the database: is `bound` less than, equal to or greater than each of the texts?
pub struct TextQuestion {
    pub collation: KeyCollation,
    pub bound: String,
    pub texts: Vec<String>,
    part: usize,
}

impl KeyComparison {
    pub fn new(bound: &KeyBound) -> Self {
        Self { bound: bound.clone(), answers: vec![HashMap::new(); bound.values.len()] }
    }

    /// What has to be answered before these rows can be compared.
    pub fn questions(&self, rows: &[RecordBatch]) -> Vec<TextQuestion> {
        let question = |(part, (column, value)): (usize, (&OrderedColumn, &KeyPart))| {
            let (Some(collation), KeyPart::Text(bound)) = (&column.collation, value) else { return None };
            let texts = rows.iter().flat_map(|rows| {
                let texts = rows.column(column.index).as_string::<i32>();
                (0..texts.len()).map(|row| texts.value(row))
            });
            let new = BTreeSet::from_iter(texts.filter(|text| !self.answers[part].contains_key(*text)));
            let texts = Vec::from_iter(new.into_iter().map(str::to_owned));
            (!texts.is_empty()).then(|| TextQuestion {
                collation: collation.clone(),
                bound: bound.clone(),
                texts,
                part,
            })
        };
        self.bound.columns.iter().zip(&self.bound.values).enumerate().filter_map(question).collect()
    }

    pub fn learn(&mut self, question: TextQuestion, answer: Vec<Ordering>) {
        self.answers[question.part].extend(question.texts.into_iter().zip(answer));
    }

    /// Is the bound greater than the row's key? A null, as in a row that was counted before its column was added, is the lowest.
    pub fn is_above(&self, rows: &RecordBatch, row: usize) -> bool {
        let compare = |(part, OrderedColumn { index, .. }): (usize, &OrderedColumn)| {
            let text = || rows.column(*index).as_string::<i32>().value(row);
            match &self.bound.values[part] {
                _ if rows.column(*index).is_null(row) => Ordering::Greater,
                KeyPart::Int(own) => own.cmp(&rows.column(*index).as_primitive::<Int64Type>().value(row)),
                KeyPart::Uuid(own) => own.as_str().cmp(text()),
                KeyPart::Text(_) => *self.answers[part].get(text()).expect("the database was asked about it"),
            }
        };
        self.bound.columns.iter().enumerate().map(compare).find(|order| order.is_ne()) == Some(Ordering::Greater)
    }

    /// A key that cannot be read, such as an unsigned number beyond 63 bits, leaves null, 0 or an empty text in its row.
    pub fn may_lack_key(&self, rows: &RecordBatch, row: usize) -> bool {
        let is_placeholder = |OrderedColumn { index, .. }: &OrderedColumn| {
            let values = rows.column(*index);
            values.is_null(row)
                || values.as_primitive_opt::<Int64Type>().is_some_and(|all| all.value(row) == 0)
                || values.as_string_opt::<i32>().is_some_and(|all| all.value(row).is_empty())
        };
        match weights(rows).and_then(|all| UnreadablePart::of(all[row])) {
            None => false,
            Some(UnreadablePart::Row) => self.bound.columns.iter().any(is_placeholder),
            Some(UnreadablePart::Value { column }) => {
                self.bound.columns.iter().any(|it| it.index == usize::from(column))
            }
        }
    }

    pub fn rows_where_above(&self, rows: &RecordBatch, is_above: bool) -> Result<RecordBatch, ArrowError> {
        filter_record_batch(rows, &(0..rows.num_rows()).map(|row| Some(self.is_above(rows, row) == is_above)).collect())
    }

    /// Of rows in the order of their keys, those below the bound. It looks at none before the last of those.
    pub fn rows_below(&self, rows: &RecordBatch) -> RecordBatch {
        rows.slice(0, (0..rows.num_rows()).rfind(|row| self.is_above(rows, *row)).map_or(0, |last| last + 1))
    }
}
