//! From the text of a query to its plan. Pure.
//!
//! Invariant: whatever is not supported is an error that points at its position in the text.

pub mod amounts;
pub mod builder;
pub mod built_query;
pub mod catalog_listing;
pub mod cold_columns;
pub mod column_meaning;
pub mod information_schema;
pub mod matching_days;
pub mod money_marks;
pub mod normalised_sql;
pub mod outputs;
pub mod parameters;
pub mod parse;
pub mod plan;
pub mod plan_cache;
pub mod planner;
pub mod pruning;
pub mod query_form;
pub mod query_parts;
pub mod read_rights;
pub mod rewrite;
pub mod sort_value;
pub mod tables;
pub mod tree_edits;
pub mod visible_tables;
