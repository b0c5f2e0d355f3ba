//! A MySQL or MariaDB binary log: positions, events, statements and rows. Pure.
//!
//! Invariant: what cannot be read is an error that names the place, and is never skipped.

pub mod alteration;
pub mod altered_table;
pub mod cell;
pub mod column_definition;
pub mod column_mapping;
pub mod column_widening;
pub mod created_table;
pub mod definition;
pub mod event;
pub mod gtid;
pub mod gtid_lookup;
pub mod identity;
pub mod kept_rows;
pub mod log;
pub mod logged_statement;
pub mod payload;
pub mod prepared_transactions;
pub mod rotation;
pub mod row;
pub mod server_version;
pub mod skipped_rows;
pub mod source_tables;
pub mod statement;
pub mod table_map;
pub mod table_mapping;
pub mod transaction_state;
pub mod unsure_labels;
