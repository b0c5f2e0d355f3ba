//! The merchants' pages: `/explore`, with its scripts and styles.
//!
//! Invariant: a page gets its numbers from the public API, with its viewer's token.

pub mod explore_http;
