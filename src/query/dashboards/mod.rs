//! Dashboards: tiles of measures for a span of days, in a merchant's words, and why a measure has changed.
//!
//! ```text
//! [[dashboard]] ─▶ definition ─┬─ queries ─▶ SQL ─▶ the executors ─▶ tiles ─▶ names ─▶ document
//!          request ─▶ period ──┴─ why ─────▶ SQL ─▶ the executors ─▶ causes ─╯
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
pub mod document;
mod names;
mod period;
mod queries;
mod spans;
pub mod tile_quality;
mod tiles;
mod top_groups;
mod values;
mod why;
