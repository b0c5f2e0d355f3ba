//! Errors of the serving database, and how to recover from them.
//!
//! Invariant: temporary errors are `Unavailable`, or `Busy` if the server was not called. Other errors are only those
//! of the chained write, and those that no retry can solve.

use holdfast_model::block::MetricTableId;
use holdfast_model::codec::CodecError;

use crate::TierError;
use crate::mysql_pool::MysqlError;

pub const TIER: &str = "hot";

/// Why a call failed.
#[derive(Debug)]
pub enum MysqlFailure {
    /// An error of the tier's own rules, such as a refused chained write.
    Tier(TierError),
    Mysql(MysqlError),
}

/// How to recover from a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Retry: the server aborted the transaction in favour of another one.
    Retry,
    /// Check the server again: tables or the database are missing or have changed, and may have to be created.
    CheckServer,
    /// Connect again: the server takes no writes (any more), and the address may lead to another one by now.
    Reconnect,
    GiveUp,
}

impl From<TierError> for MysqlFailure {
    fn from(error: TierError) -> Self {
        Self::Tier(error)
    }
}

impl From<MysqlError> for MysqlFailure {
    fn from(error: MysqlError) -> Self {
        Self::Mysql(error)
    }
}

impl From<mysql_async::Error> for MysqlFailure {
    fn from(error: mysql_async::Error) -> Self {
        Self::Mysql(error.into())
    }
}

impl MysqlFailure {
    /// The error for callers of the tier. Not a `From`: a second conversion into `TierError` would make `?` ambiguous
    /// elsewhere.
    pub fn into_tier(self) -> TierError {
        match self {
            Self::Tier(error) => error,
            Self::Mysql(error @ MysqlError::Busy(_)) => TierError::Busy { tier: TIER, reason: error.to_string() },
            Self::Mysql(error) => TierError::Unavailable { tier: TIER, reason: error.to_string() },
        }
    }

    pub fn remedy(&self) -> Remedy {
        let Self::Mysql(error) = self else { return Remedy::GiveUp };
        match error.code() {
            // A deadlock, or a row that has changed since the snapshot.
            Some(1213 | 1020) => Remedy::Retry,
            // A missing database, table or column.
            Some(1049 | 1146 | 1054) => Remedy::CheckServer,
            // `read_only`, `transaction_read_only`, and two codes for `innodb_read_only`.
            Some(1290 | 1792 | 1836 | 1874) => Remedy::Reconnect,
            _ => Remedy::GiveUp,
        }
    }

    /// Can the connection be reused after a rollback?
    pub fn connection_is_reusable(&self) -> bool {
        match self {
            Self::Tier(_) => true,
            Self::Mysql(error) => error.server().is_some(),
        }
    }
}

pub fn damaged(place: String, source: CodecError) -> MysqlFailure {
    MysqlFailure::Tier(TierError::Damaged { tier: TIER, place, source })
}

/// A block of a metric that this process has no definition of.
pub fn unknown_table(id: MetricTableId) -> MysqlFailure {
    let unknown =
        CodecError::malformed("block", "no metric here has this table; do all nodes have the same definitions?");
    damaged(format!("table {:016x}", id.0), unknown)
}
