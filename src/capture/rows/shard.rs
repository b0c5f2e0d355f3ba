//! Which rows of a table are one source's, if it has several. Pure.
//!
//! Invariant: each row is of exactly one source. Rows that name none of them belong to the first, which so removes them.

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::error::ArrowError;
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceShard {
    column: usize,
    /// The source's own name. For the first source, those of the others.
    pub names: Vec<String>,
    is_first: bool,
}

impl SourceShard {
    pub fn new(catalog: &Catalog, table: &Table, source: &str) -> Option<Self> {
        let others: Vec<String> = catalog.sources(&table.name).filter(|it| *it != source).map(str::to_owned).collect();
        let column = table.source_column().filter(|_| !others.is_empty())?;
        let is_first = catalog.sources(&table.name).next() == Some(source);
        Some(Self { column, names: if is_first { others } else { vec![source.to_owned()] }, is_first })
    }

    pub fn own_rows(shard: Option<&Self>, rows: RecordBatch) -> Result<RecordBatch, ArrowError> {
        let Some(Self { column, names, is_first }) = shard else { return Ok(rows) };
        let is_own = |source: Option<&str>| Some(names.iter().any(|name| Some(&**name) == source) != *is_first);
        filter_record_batch(&rows, &rows.column(*column).as_string::<i32>().iter().map(is_own).collect())
    }
}
