//! Turns the rows of a database's table into weighted batches of a `[[table]]`. Pure.
//!
//! Invariant: the spans of the batches cover each partition's history without holes.

pub mod batch_cutter;
mod buffered_column;
pub mod captured_table;
pub mod column_conversion;
pub mod column_mapping;
pub mod column_rules;
pub mod column_widening;
pub mod kept_rows;
pub mod row_buffer;
pub mod source_tables;
pub mod table_mapping;
pub mod table_names;
