//! capture: reads the changes of databases and publishes them to mq as weighted rows. In the field's words: a change
//! data capture connector, as Debezium is.
//!
//! ```text
//!           ╭─ mysql/snapshot ─────────▶ cell ─╮
//!  server ──┤                                  ├─▶ column_conversion ─▶ row_buffer ─▶ batch_cutter ─▶ mq ─▶ acks
//!           ╰─ mysql/log ─▶ event ─▶ log, row ─╯                       (by partition)    (spans)            │
//!                                       │                                                                   ▼
//!                                       ╰─ definition (what a statement does to a table)               checkpoint
//! ```
//!
//! `chunks` reads a table while its log is followed.
//!
//! For PostgreSQL, `postgres` and `pgoutput` take the places of `mysql` and `binlog`. `kept` has the old rows that its
//! log may lack.
//!
//! While mq refuses batches, they go to the gates of their partitions first, and to mq later
//! (`source/delivery_service`).
//!
//! `source/state` decides what a source does next, and `source/source_service` does it. They reach the database only
//! through `interface`. Kafka topics are read by `topic`.
//!
//! Invariant: a checkpoint never passes a change that mq has not acknowledged. What cannot be read blocks the source
//! with a reason; nothing is skipped silently (design I2).

pub mod settings;
pub mod source_settings;

pub mod blocking_error;
pub mod cascade;
pub mod checkpoint;
pub mod chunks;
pub mod compare;
pub mod join;
pub mod kept;
pub mod log_owner;

pub mod interface;
#[cfg(feature = "drivers")]
pub mod mysql;
pub mod position;
pub mod postgres;

pub mod binlog;
pub mod capture_service;
pub mod pgoutput;
pub mod rows;
pub mod source;
pub mod topic;
