//! The simulator: production code of gate, slave, query, master and member on memory tiers, in virtual time. One seed
//! decides all faults and delays. Checkers compare every step with the ground truth (docs/architecture.md §3, §10).
//!
//! Invariant: the same seed gives the same run. `HOLDFAST_SIM_SEED=… cargo test --release --test sim replay --
//! --nocapture` prints it.

/// As in production. A run makes many small allocations.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

mod actors;
mod assigner;
mod bucket_log;
mod bugs;
mod bypass;
mod calls;
mod capture;
mod checkers;
mod clients;
mod control;
mod event;
mod faults;
mod network;
mod owner_reads;
mod plan;
mod query_client;
mod random;
mod readings;
mod seeds;
mod shop;
mod standbys;
mod stated_gaps;
mod stories;
mod tier_guards;
mod tiers;
mod tokens;
mod transactions;
mod truth;
mod views;
mod world;
