//! The actors that compute the partitions of this process, on a few threads.
//!
//! Invariant: `partition` decides; the code here carries out its effects.

pub mod file_task_service;
pub mod file_worker_service;
pub mod first_rows_service;
pub mod idle_partitions_service;
pub mod linux_thread;
mod merge_turns_service;
pub mod partition_actor;
pub mod partitions_service;
pub mod result_memory;
pub mod snapshot_service;
pub mod split_service;
pub mod standby_service;
mod wakeups_service;
