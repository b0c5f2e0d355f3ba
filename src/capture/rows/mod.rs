//! Turns the rows of a database's table into weighted batches of a `[[table]]`. Pure.
//!
//! Invariant: the spans of the batches cover each partition's history without holes.

pub mod batch_cutter;
mod buffered_column;
pub mod captured_table;
pub mod cell;
pub mod change_writer;
pub mod charset;
pub mod column_conversion;
pub mod column_rules;
pub mod notable;
pub mod row_buffer;
pub mod rows_part;
pub mod shard;
pub mod sql_text;
pub mod table_names;
