//! The hot tier: the durable results, as blocks of metric rows with their quality record.
//!
//! Invariant: a `Sink` that lacks only days beyond the retention, and reports them; any other block that is absent
//! although there is a record does not exist.

mod block_values;
pub mod embedded;
mod embedded_keys;
pub mod embedded_retention;
pub mod memory;
pub mod mysql;
mod mysql_cleaning;
mod mysql_definitions;
mod mysql_error;
mod mysql_migration;
mod mysql_read;
mod mysql_records;
pub mod mysql_settings;
mod mysql_table;
mod mysql_value;
mod mysql_write;
mod mysql_written;
pub mod sharded;
