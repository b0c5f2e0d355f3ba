//! The actors that compute the partitions of this process, on a few threads.
//!
//! Invariant: `partition` decides; the code here carries out its effects.

pub mod linux_thread;
mod merge_turns_service;
pub mod partition_actor;
pub mod partitions_service;
pub mod snapshot_service;
