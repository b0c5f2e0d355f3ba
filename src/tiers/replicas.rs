//! What a service says about its own replicas. Pure.
//!
//! Invariant: only replicas that follow now count. What a service does not say is unknown, never zero (design I17).

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replicas {
    /// So many servers may be lost, whichever they are, and all data is still there and can be written.
    Spare(u32),
    /// The service does not tell this user. With the way out.
    Hidden(&'static str),
    /// It does not answer.
    Unknown,
}
