//! The types that all roles share: changes and their positions, what has been counted, metrics, and the quality of answers.
//!
//! Invariant: nothing here reads a clock, does IO or knows an actor. This folder imports no other one, and only crates
//! that compute: arrow, serde, sqlparser, chrono, jiff, hashes, codecs.

pub mod actor_epoch;
pub mod aggregate;
pub mod aggregate_call;
pub mod aggregate_table;
mod aggregate_values;
pub mod alert;
pub mod applied;
pub mod arrival;
pub mod batch;
pub mod binary_number;
pub mod block;
pub mod catalog;
pub mod cluster_record;
pub mod codec;
pub mod collation;
pub mod column_name;
pub mod commit;
pub mod dashboard;
pub mod days;
pub mod definition_set;
pub mod exact_totals;
pub mod expr;
pub mod first_rows;
pub mod footer;
pub mod gap_note;
pub mod growth;
pub mod id;
pub mod incident;
pub mod inheritance;
pub mod joined_rows;
mod key_bytes;
pub mod label;
pub mod later_columns;
pub mod left_out;
pub mod local_time;
mod lz4_rows;
pub mod measure;
pub mod metric;
pub mod mode;
pub mod money;
mod multiset;
pub mod nested_items;
pub mod nesting;
pub mod omitted_days;
pub mod own_clocks;
pub mod patch;
pub mod position;
pub mod quality;
pub mod receipt;
pub mod recent_changes;
pub mod report;
pub mod rows;
pub mod schema;
pub mod split_rows;
pub mod sql_error;
pub mod store_claim;
pub mod stored_meaning;
pub mod suggestions;
mod table_config;
pub mod table_filter;
pub mod table_history;
pub mod task;
pub mod token;
pub mod topic_gap;
pub mod units;
pub mod view;
pub mod webhook;
pub mod window;
pub mod work_limit;
pub mod zone;
pub mod zone_rules;

#[cfg(test)]
mod entry_bytes_tests;
