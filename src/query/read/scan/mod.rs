//! Scans some columns of a partition's archived rows, through a cache. Pure.
//!
//! The archive is a list of *segments*: its files, and runs of the rows that wait for one. A scan passes over them twice. First it collects the
//! removals of its keys. Then it takes each segment's rows, without those that a removal cancels.
//!
//! Invariant: what is cached follows from one segment alone, or only ever grows. Segments never change, so no entry is ever out of date.

pub mod cache;
mod column;
mod keys;
pub mod numbering;
pub mod partition_scan;
pub mod pieces;
mod segment;
