//! Finds out, through cold storage alone, whether a cluster runs on it: the caller leaves a file, and any node at work removes it.
//!
//! Invariant: a node answers only in its own cluster's storage, and only while it has tasks.

use std::time::Duration;

use bytes::Bytes;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Tier;
use holdfast_net::peers::TaskRouter;
use holdfast_tiers::TierError;
use holdfast_tiers::cold::PartitionFiles;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::tiers::Tiers;

const HOME: PartitionId = PartitionId(0);
const NAME: &str = "cluster.roll-call";
const INTERVAL: Duration = Duration::from_secs(4);
/// The caller looks so many times, a second apart.
const LOOKS: u32 = 6;

pub async fn is_answered(cold: &dyn PartitionFiles) -> Result<bool, TierError> {
    cold.put_file(HOME, NAME.into(), Bytes::from_static(b"Does a node use this storage?")).await?;
    for _ in 0..LOOKS {
        sleep(Duration::from_secs(1)).await;
        if cold.file(HOME, NAME.into()).await?.is_none() {
            return Ok(true);
        }
    }
    cold.remove_files(HOME, vec![NAME.into()]).await.map(|()| false)
}

/// For as long as the node runs.
pub(super) async fn answer(tiers: Tiers, router: TaskRouter) {
    let Some(cold) = tiers.services().cold else { return };
    loop {
        sleep(INTERVAL).await;
        let has_tasks = router.directories.borrow().tasks.iter().any(|(_, it)| it.owner.as_ref() == Some(&router.me));
        if has_tasks
            && !tiers.stamps.is_foreign(Tier::Cold)
            && matches!(cold.file(HOME, NAME.into()).await, Ok(Some(_)))
        {
            warn!("`holdfast restore --from-cold` was run on this cluster's cold storage, and is refused");
            cold.remove_files(HOME, vec![NAME.into()]).await.unwrap_or_else(|error| debug!(%error, "cannot refuse it"));
        }
    }
}
