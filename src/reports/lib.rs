//! reports: one typed request for measures, and what is made of it: dashboards, and why a measure has changed.
//!
//! ```text
//! [[dashboard]] ─▶ definition ─▶ queries ─┬─ request ─▶ syntax tree ─▶ the SQL engine ─▶ tiles ─▶ names ─▶ document
//!                                    why ─╯
//! ```
//!
//! Invariant: a dashboard is ordinary queries with its caller's keys, so each tile has the quality of an answer. It tells that quality
//! without the name of any table, tier or node.

mod causes;
mod causes_search;
mod clocks;
mod comparison;
mod dashboard_service;
pub mod dashboards_http;
pub mod definition;
mod definitions_service;
pub mod document;
mod filter;
mod names;
mod period;
mod queries;
mod request;
mod spans;
pub mod tile_quality;
mod tiles;
mod top_groups;
mod values;
mod why;
