//! Metric views: a metric table with columns that are looked up in small tables, such as products or rates.
//!
//! ```text
//! owners ─▶ copy_service ─▶ table_copy ─▶ view_lookups      in the background, while the view is in use
//!                                              ▼
//!             blocks of the metric ─▶ steps of metric_view ─▶ engine
//! ```
//!
//! Each row of such a view comes from one row of the metric. So it is asked as a single table is: with a cached plan, on the HTTP
//! worker, and in the shared reads of alerts and precomputation. As a join, the same query took six times as long as the metric's.
//!
//! Invariant: the view has the rows that `relational` gives for its text. The gaps and the age of its lookup tables count in each answer.

pub mod copy_service;
pub mod metric_view;
mod table_copy;
pub mod view_lookups;
pub mod view_steps;

#[cfg(test)]
mod tests;
