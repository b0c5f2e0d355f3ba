//! A node: opens the tiers, starts the tasks of its roles, serves HTTP, and stops all of it in order.
//!
//! Invariant: a node that is ready runs all of its tasks. A node that has stopped has lost nothing that it
//! acknowledged. `main` and tests build nodes in the same way, one or several in a process.

mod availability_log;
mod backups;
mod bucket_access;
mod bucket_probe;
mod captures;
mod cluster;
mod cold_copies;
mod configured_sources;
mod credentials;
mod cut_off;
mod dashboard_owners;
mod data_dir;
mod definitions;
mod disk_probe;
#[cfg_attr(not(feature = "drivers"), path = "drivers_missing.rs")]
mod drivers;
mod dropped_sources;
mod embedded_tiers;
mod erasure;
mod erasure_ledger;
mod erasure_status;
mod error;
pub mod external;
mod http;
mod https;
mod identity;
mod leader_probe;
mod master_client;
mod mysql;
mod observe;
mod queries;
pub mod record_store;
mod recovery;
mod rejoining;
mod roles;
pub mod roll_call;
mod server_probes;
mod service_admission;
mod service_agreement;
mod service_stamps;
mod source_probes;
mod sources;
mod starting;
mod stopping;
mod store_admission;
mod store_task;
mod task_reports;
mod tier_guards;
mod tiers;
mod views;
mod wiring;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use futures::future::OptionFuture;
use holdfast_admin::readiness::Readiness;
use holdfast_config::Loaded;
use holdfast_master::master_service::{MasterReport, RunningMaster};
use holdfast_member::member_service::Member;
use holdfast_model::task::{BootId, NodeStanding};
use holdfast_net::directory_lookup;
use holdfast_net::link::Listening;
use holdfast_net::peers::DirectoryWatch;
use holdfast_net::tcp::TcpNet;
use tokio::task::JoinHandle;
use tracing::warn;

use self::tiers::Tiers;
use credentials::NodeCredentials;
pub use data_dir::{COLD_FOLDER, DataDir, DataDirError, LOCK_FILE, STATE_FILE};
pub use error::NodeError;
pub use identity::NodeIdentity;
use observe::Observer;
use queries::QueryRole;
use recovery::RunningKeeper;
use roles::Roles;
use service_admission::ServiceAdmission;
use store_admission::StoreAdmission;

/// A running node.
pub struct RunningNode {
    http: SocketAddr,
    listen: SocketAddr,
    identity: NodeIdentity,
    data: Arc<DataDir>,
    readiness: Readiness,
    credentials: Arc<NodeCredentials>,
    net: Arc<TcpNet>,
    observer: Arc<Observer>,
    directories: DirectoryWatch,
    boot: BootId,
    member: Arc<Member>,
    master: Option<RunningMaster>,
    keeper: Option<RunningKeeper>,
    admission: Arc<StoreAdmission>,
    service_admission: Arc<ServiceAdmission>,
    roles: Roles,
    queries: Option<QueryRole>,
    tiers: Tiers,
    server: ServerHandle,
    mysql: Option<mysql::MysqlPort>,
    serving: JoinHandle<io::Result<()>>,
    tasks: Vec<JoinHandle<()>>,
    _listening: Listening,
    stop_timeout: Duration,
}

/// For a starting node to become ready.
const READY_POLL: Duration = Duration::from_millis(10);

/// The cores that this process may use.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

impl RunningNode {
    /// The address for people.
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    pub fn url(&self) -> String {
        format!("{}://{}", if self.credentials.certificate.is_some() { "https" } else { "http" }, self.http)
    }

    /// Takes the tokens, keys, certificates, origins and proxies of this configuration: all, or none.
    pub fn reload(&self, loaded: &Loaded) -> Result<(), NodeError> {
        self.credentials.reload(loaded, &self.net)
    }

    /// The address for other nodes.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    pub fn data(&self) -> PathBuf {
        self.data.path().to_owned()
    }

    /// Resolves once all tasks of this node have caught up and published their results.
    pub async fn ready(&self) {
        while !(self.is_settled() && self.observer.is_caught_up().await) {
            tokio::time::sleep(READY_POLL).await;
        }
        let data = self.data.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || data.has_joined()).await {
            warn!(%error, "cannot note in the data folder that the edited configuration is in force");
        }
        self.readiness.set_running();
    }

    /// Definitions that have changed since the last start, and what becomes of their metrics.
    pub fn changes(&self) -> &[String] {
        &self.data.changes
    }

    /// Why this node is not ready, and the way out; `None`: it only needs time.
    pub fn waits_for(&self) -> Option<String> {
        let (me, masters) = (self.identity.advertised(self.listen), self.identity.masters.join(", "));
        let is_left_out = |master: &RunningMaster| master.report().borrow().id.is_none();
        if self.master.as_ref().is_some_and(is_left_out) && !self.identity.masters.contains(&me) {
            return Some(format!(
                "this master listens at {me} and is not one of the masters of the cluster ({masters}). Start it with the \
                 --listen or --advertise that is in the list, or add it: holdfast master add {me}"
            ));
        }
        self.keeper
            .as_ref()
            .and_then(RunningKeeper::waits_for)
            .or_else(|| self.member.not_connected())
            .or_else(|| self.member.trouble())
    }

    /// Do the masters know this process, and does every task of its roles have an owner?
    fn is_settled(&self) -> bool {
        let directory = self.directories.borrow();
        let is_known = directory_lookup::node(&directory, &self.identity.name)
            .is_some_and(|(profile, state)| profile.boot == self.boot && *state != NodeStanding::Lost);
        let mut own = directory.tasks.iter().filter(|(task, _)| self.identity.has(task.role()));
        is_known && !directory.tasks.is_empty() && own.all(|(_, assignment)| assignment.owner.is_some())
    }

    /// Resolves if another process has taken this node's name; this one runs no task any more.
    pub async fn displaced(&self) {
        self.member.displaced().await;
    }

    /// Resolves if this process should be restarted: its clock was corrected, and a process's time never goes back.
    pub async fn ahead_of_clock(&self) {
        self.member.ahead_of_clock().await;
    }

    /// Resolves if this process's master has stopped, because its disk failed, and the process should
    /// exit: it has no other role, or there is no other master for its other roles.
    pub async fn master_failed(&self) {
        let Some(master) = &self.master else { return std::future::pending().await };
        let must_exit = |report: &MasterReport| report.voters <= 1;
        // An error means that the master's loop is gone.
        let must_exit = master.report().wait_for(|report| report.is_over).await.map_or(true, |last| must_exit(&last));
        if !must_exit && self.identity.roles.len() > 1 {
            std::future::pending().await
        }
    }

    /// Resolves with the reason if this process must not use or serve the tiers, and should exit.
    pub async fn refused(&self) -> String {
        tokio::select! {
            Some(reason) = OptionFuture::from(self.keeper.as_ref().map(RunningKeeper::refused)) => reason,
            reason = self.service_admission.refused() => reason,
            reason = self.admission.refused() => reason,
        }
    }
}
