//! Stored formats that can grow, and the cluster version that decides which of them nodes write.
//!
//! bincode is positional, so a struct cannot gain a field. A new fact is a tagged section instead. `former` has the forms from
//! before sections, in which such facts stood in other fields.
//!
//! Invariant: every form that was ever written is read. A value is written in the form of the cluster version that it carries, so a
//! node that only passes it on does not change its form.

pub mod former;
mod former_reasons;
pub mod lead;
mod record;
pub mod sections;
pub mod version;

#[cfg(test)]
mod tests;
