//! reports: one typed request for measures, and what is made of it: dashboards, and why a measure has changed.
//!
//! ```text
//! [[dashboard]] ─▶ definition ─▶ tile ─┬─ request ─▶ queries ─▶ syntax tree ─▶ the SQL engine ─▶ figures ─▶ tiles, table ─▶ document, csv
//!             request_body ─▶ rights ─╯
//! ```
//!
//! Invariant: a dashboard is ordinary queries with its caller's keys, so each tile has the quality of an answer. It tells that quality
//! without the name of any table, tier or node.

mod asking_http;
mod availability_http;
mod built_requests;
mod causes;
mod causes_search;
mod clocks;
mod comparison;
mod csv;
mod dashboard_service;
pub mod dashboards_http;
pub mod definition;
mod definitions_service;
pub mod document;
mod figures;
mod filter;
pub mod measures_http;
mod names;
mod ordering;
pub mod owners_http;
mod period;
mod queries;
mod request;
mod request_body;
mod request_service;
mod rights;
mod rows;
mod run_service;
mod series;
mod spans;
mod table;
mod tile;
mod tile_config;
pub mod tile_quality;
mod tiles;
mod top_groups;
mod values;
mod why;
pub mod why_http;
mod why_service;
