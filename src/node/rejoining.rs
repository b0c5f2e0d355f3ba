//! Brings a node back into a cluster that has changed: remembers where the masters are, and has its own master rejoin them.
//!
//! Invariant: a master that has a log and follows an active one asks for nothing.

use std::sync::Arc;
use std::time::Duration;

use holdfast_master::master_service::MasterHandle;
use holdfast_master::rejoin::Rejoin;
use holdfast_member::member_service::Member;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_net::peers::DirectoryWatch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::DataDir;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The active master reconnects within fewer.
const CHECKS_LEFT_OUT: u32 = 4;
const MASTER_TIMEOUT: Duration = Duration::from_secs(10);

/// For as long as the node runs.
pub async fn keep_in_group(master: MasterHandle, member: Arc<Member>, mut rejoin: Rejoin) {
    let mut checks: u32 = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let report = master.report().borrow().clone();
        // A blank one hears an active master that was added later, and does not know where to answer.
        let is_left_out = (report.active.is_none() || report.is_blank) && !report.is_over && member.has_active_master();
        checks = if is_left_out { checks.saturating_add(1) } else { 0 };
        if checks < CHECKS_LEFT_OUT {
            continue;
        }
        let state = member.ask(&MasterRequest::State { history_after_ms: i64::MAX }, MASTER_TIMEOUT).await;
        let MasterReply::State(state) = state else { continue };
        let request = match report.id.filter(|_| !report.is_blank) {
            Some(id) => rejoin.with_log(id, &state.masters),
            None => rejoin.without_log(&state.masters),
        };
        let Some(request) = request else { continue };
        // It may have got the log meanwhile, and would then remove itself.
        if !report.is_blank || master.leave_if_blank().await {
            let reply = member.ask(&request, MASTER_TIMEOUT).await;
            info!(?request, ?reply, "this master rejoins its group");
        }
    }
}

/// Notes the masters and the cluster version for the next start, for as long as the node runs.
pub async fn remember_cluster(mut directories: DirectoryWatch, configured: Vec<String>, data: Arc<DataDir>) {
    while directories.changed().await.is_ok() {
        let directory = directories.borrow_and_update().clone();
        let (configured, data) = (configured.clone(), data.clone());
        let note = move || {
            data.set_cluster_version(directory.cluster_version)?;
            data.set_masters(configured, directory.masters.clone())
        };
        if let Ok(Err(error)) = spawn_blocking(note).await {
            warn!(%error, "cannot note the masters and the cluster version in the data folder");
        }
    }
}
