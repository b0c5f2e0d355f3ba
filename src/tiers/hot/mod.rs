//! The hot tier: the durable results, as blocks of metric rows with their quality record.
//!
//! Invariant: a `Sink` that lacks only days beyond the retention, and reports them; any other block that is absent
//! although there is a record does not exist.

mod block_values;
pub mod embedded;
mod embedded_keys;
pub mod embedded_retention;
pub mod memory;
#[cfg(feature = "drivers")]
pub mod mysql;
#[cfg(feature = "drivers")]
mod mysql_cleaning;
#[cfg(feature = "drivers")]
mod mysql_definitions;
#[cfg(feature = "drivers")]
mod mysql_digests;
#[cfg(feature = "drivers")]
mod mysql_error;
#[cfg(feature = "drivers")]
mod mysql_migration;
#[cfg(feature = "drivers")]
mod mysql_read;
#[cfg(feature = "drivers")]
mod mysql_records;
#[cfg(feature = "drivers")]
mod mysql_replicas;
pub mod mysql_settings;
#[cfg(feature = "drivers")]
mod mysql_stamp;
#[cfg(feature = "drivers")]
mod mysql_table;
#[cfg(feature = "drivers")]
mod mysql_value;
#[cfg(feature = "drivers")]
mod mysql_write;
#[cfg(feature = "drivers")]
mod mysql_written;
pub mod sharded;
