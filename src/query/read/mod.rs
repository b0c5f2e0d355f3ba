//! Reads the blocks of a query: from local memory, the cache, hot, or the partition's owner.
//!
//! Invariant: blocks of one sink are never paired with another sink's record (design I1).

pub mod blocks;
pub mod cold_reading;
pub mod commit_read_service;
pub mod compare_service;
pub mod comparison;
pub mod deletions;
pub mod differences;
pub mod document_reads_service;
pub mod moment_service;
pub mod permit;
pub mod reader_service;
pub mod reading;
pub mod scan;
pub mod scan_service;
pub mod shared_rows;
pub mod single_flight;
pub mod waiting_service;
