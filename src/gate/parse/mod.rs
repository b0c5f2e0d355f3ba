//! Parses the rows of an ingest request: from CSV or NDJSON text to columns, sorted by partition. Pure.
//!
//! Invariant: a request is read whole, or rejected with the line and column of its first error.

pub mod cell_reader;
pub mod column_builders;
pub mod csv_lines;
pub mod csv_rows;
pub mod date_form;
pub mod file_form;
mod item_arrays;
pub mod json_lines;
mod json_paths;
pub mod ndjson_rows;
pub mod number_form;
pub mod partition_order;
pub mod partitioned_rows;
pub mod plain_csv;
pub mod rewriter;
pub mod row_error;
pub mod row_options;
pub mod row_reader;
pub mod timestamp;
pub mod value;
