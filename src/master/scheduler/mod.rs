//! What the active master does: watches nodes, assigns and moves tasks, and answers operators.
//!
//! Invariant: it exists only while this master is active, and every decision is a command to the catalog.

pub mod admin_requests;
mod answers;
mod clocks;
pub mod controller;
#[cfg(test)]
mod controller_world;
pub mod drained;
pub mod events;
pub mod failure_detector;
mod fitness;
pub mod handover;
mod liveness;
pub mod node_sessions;
pub mod overview;
pub mod placement;
pub mod plan;
pub mod proposals;
pub mod rebalancing;
mod renewal_pace;
pub mod sessions_service;
mod tier_access;
mod upgrade;
pub mod weights;
