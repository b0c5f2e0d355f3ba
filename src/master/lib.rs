//! master: a Raft group that keeps the cluster's catalog: nodes, task assignments, tier modes, incidents. Its leader is
//! the active master, which decides.
//!
//! In Kafka's words: a quorum of controllers.
//!
//! ```text
//!   nodes' heartbeats ─▶ detector ─▶ placement ─▶ command ─▶ consensus ─▶ catalog ─▶ effects
//!                                                            │  ▲            ╰─ on the active master only
//!                                                            ▼  │
//!                                        journal (sled, memory), the other masters
//! ```
//!
//! Invariant: masters are never on the data path. Without a majority of them everything goes on as it was last assigned
//! (design §4).

pub mod settings;

pub mod catalog;

pub mod controller_service;
pub mod group_service;
pub mod master_service;
pub mod peers_service;

pub mod alerts;
#[cfg(test)]
mod group_world;
pub mod raft;
pub mod rejoin;
pub mod scheduler;
