//! The keys of `[tiers.hot]` with `kind = "mysql"`, except for the password, which is passed separately.
//!
//! Invariant: every wait, every queue and every size has a limit here; defaults are in the shipped configuration
//! only.

use std::path::PathBuf;

use holdfast_model::units::{ByteSize, Millis};
use serde::{Deserialize, Serialize};

/// Settings of the serving database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// `mysql://user@host:3306/database`, without a password. A missing database is created if the user has the right.
    /// From `[tiers.hot]`, like `keep_days`.
    #[serde(skip)]
    pub url: String,
    /// Use TLS, and verify the server's certificate.
    pub tls: bool,
    /// PEM file with the authority of the server's certificate. If absent: the public authorities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_roots: Option<PathBuf>,
    /// The retention in days; 0 keeps everything. Answers report days whose rows have been deleted.
    #[serde(skip)]
    pub keep_days: u32,
    /// Limit for one call, including the wait for a connection. After it the call's outcome is unknown.
    pub deadline: Millis,
    /// Limit for changing a table that already contains rows, when definitions are extended.
    pub migration: Millis,
    /// This process's connections for writing; emissions of different partitions run concurrently.
    pub write_connections: usize,
    /// This process's connections for reading.
    pub read_connections: usize,
    /// Calls that may wait for a connection, for each pool; further ones are refused at once.
    pub waiting: usize,
    /// The length of one statement; limited to half of the server's `max_allowed_packet`.
    pub statement: ByteSize,
    /// Memory for fingerprints of written rows, 24 bytes for each and about 250 for each block. With them only the
    /// changed rows of a block are written; a block without them is written completely.
    pub row_memory: ByteSize,
    /// Memory for the rows of one read; a larger read is refused.
    pub read_limit: ByteSize,
    /// Retries of a write that the server aborted because of a deadlock.
    pub deadlock_retries: u32,
    /// The server closes a connection that is idle for so long. A node that freezes in the middle of a write locks its
    /// partition for the same time.
    pub idle: Millis,
}
