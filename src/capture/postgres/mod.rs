//! A PostgreSQL server as a source: connections, its slot, snapshots, and the stream of changes. `pgoutput` says what they mean.
//!
//! Invariant: the database is never harmed. Nothing but our slots is changed, no commit or shutdown waits for us, and a migration
//! waits for less than a second.

mod catalog_watch;
mod changed_part;
mod chunks;
pub mod client;
pub mod connection;
mod log;
mod login;
mod partition_times;
mod server;
mod session;
mod slot;
mod snapshot;
pub mod source;
pub mod stream;
mod table_rows;
