//! End-to-end tests of the real process, through its command line and HTTP interface only.
//!
//! Invariant: expected results are computed by other engines or by hand, never by holdfast.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod alert_times;
mod alerts;
mod audit;
mod backups;
mod bad_cli;
mod bad_input;
mod bad_queries;
mod captured_shop;
mod changes;
mod changing_sources;
mod chosen_rows;
mod client;
mod cold_years;
mod credentials;
mod dashboards;
mod definitions;
mod delivery;
mod erasure;
mod expected;
mod exports;
mod first_steps;
mod flights;
mod flood;
mod foreign_text;
mod fuzz;
mod history;
mod hot_servers;
mod hung;
mod inherited_columns;
mod init;
mod killed;
mod loaded_year;
mod long_lines;
mod lookups;
mod lost_folders;
mod lost_values;
mod lying_store;
mod made_files;
mod manual;
mod memory_budget;
mod merchants;
mod model;
mod mysql;
mod nested;
mod nested_model;
mod other_sites;
mod other_tools;
mod outcomes;
mod ports;
mod query_log;
mod random;
mod read_again;
mod read_lists;
mod rows_are_kept;
mod sandbox;
#[path = "../services/mod.rs"]
mod services;
mod shares;
mod shop;
mod sql;
mod store_away;
mod subscriptions;
mod topics;
mod typed_files;
mod upserts;
mod verification;
mod whole_transactions;
mod without_owner;
mod wrong_views;
mod zones;
