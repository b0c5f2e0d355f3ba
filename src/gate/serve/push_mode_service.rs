//! Tells what pushed rows do to those with their keys: replace them, or, in tables of older clusters, count beside them.
//!
//! Invariant: no row is taken before the masters have said it.

use std::sync::Arc;
use std::time::Duration;

use holdfast_model::schema::{ColumnType, Table};
use holdfast_net::peers::DirectoryWatch;
use holdfast_runtime::clock::Clock;
use tokio::time::timeout;

use crate::parse::partitioned_rows::PushMode;

/// A version that is further ahead is a mistake: no later row could replace that one.
const AHEAD_MS: i64 = 86_400_000;

pub struct PushModes {
    pub directories: DirectoryWatch,
    pub clock: Clock,
}

impl PushModes {
    /// `None`: no master has answered within this time.
    pub async fn of(&self, table: &Arc<Table>, patience: Duration) -> Option<PushMode> {
        if table.upsert_fingerprint.is_none() {
            return Some(PushMode::Add);
        }
        let mut directories = self.directories.clone();
        let known = directories.wait_for(|directory| directory.adding_tables.is_some());
        let adding = timeout(patience, known).await.ok()?.ok()?.adding_tables.clone()?;
        if adding.contains(&table.name) {
            return Some(PushMode::Add);
        }
        let is_time = table.version.is_some_and(|version| table.columns[version].kind == ColumnType::Timestamp);
        let latest = if is_time { (self.clock.now_ms() + AHEAD_MS).saturating_mul(1_000) } else { i64::MAX };
        Some(PushMode::Replace { latest })
    }
}
