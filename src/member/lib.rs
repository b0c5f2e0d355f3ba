//! member: a node's part in the cluster. It registers with the masters and runs the tasks that the directory assigns to
//! it.
//!
//! ```text
//!   masters ── Standing, Directory, Release ──▶ node agent ──▶ run, release ──▶ the node's roles
//!           ◀── Hello, Beat, Released, Leaving ──╯    ╰──▶ the directory, for all parts that look for another node
//! ```
//!
//! Invariant: the last directory stays valid until a newer one arrives, with or without masters (design I7).

mod clock_votes;
mod events;
mod held_tasks;
mod master_links;
pub mod node_agent;
mod reporting;
pub mod task_run;

pub mod member_service;
