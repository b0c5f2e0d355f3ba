//! Runs the tasks of the maintained views that the masters give this node, each on a thread of its own, and removes the files that no
//! view needs.
//!
//! Invariant: a view has at most one task here. A node that has never had a maintained view asks cold nothing about them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::Arbiter;
use holdfast_config::Config;
use holdfast_member::task_run::TaskRun;
use holdfast_model::id::Epoch;
use holdfast_net::link::Handler;
use holdfast_query::maintained::task_service::{self, ViewReport, ViewTaskParts};
use holdfast_rpc::listing_service::{self, OwnerListings};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::join_index::RunSizes;
use holdfast_tiers::join_index::folder_service::{JoinFolder, VIEW_FOLDER};
use tokio::sync::watch;
use tracing::debug;

use super::tiers::Tiers;

const SWEEP_PAUSE: Duration = Duration::from_secs(600);
/// Most lookups are of random keys, and need one entry of a block.
const RUN_SIZES: RunSizes = RunSizes { block_bytes: 2 << 10, ..RunSizes::USUAL };

pub struct ViewTasks {
    parts: Arc<ViewTaskParts>,
    folder: PathBuf,
    running: Mutex<BTreeMap<Arc<str>, RunningView>>,
}

struct RunningView {
    run: TaskRun,
    thread: Arbiter,
    report: watch::Receiver<ViewReport>,
}

impl Drop for RunningView {
    fn drop(&mut self) {
        self.thread.stop();
    }
}

impl ViewTasks {
    pub fn new(
        config: &Config,
        catalog: PresentCatalog,
        tiers: &Tiers,
        owners: OwnerListings,
        data: &Path,
        clock: &Clock,
    ) -> Self {
        let (memory, directories) = (config.query.view_memory, owners.router.directories.clone());
        let parts = ViewTaskParts {
            catalog,
            partitions: config.cluster.partitions,
            owners,
            cold: tiers.cold.clone(),
            mq: tiers.mq_for_views.clone(),
            folder: JoinFolder::new(data, VIEW_FOLDER, RUN_SIZES, tiers.cold.clone(), memory.bytes() / 4),
            memory,
            deleted_keys: Arc::new(move || directories.borrow().deleted_keys.clone()),
            clock: clock.clone(),
        };
        Self { parts: Arc::new(parts), folder: data.join(VIEW_FOLDER), running: Mutex::default() }
    }

    /// Answers the views of other nodes for the owners here.
    pub fn listing_handler(&self) -> Arc<dyn Handler> {
        listing_service::handler(self.parts.owners.local.clone())
    }

    pub fn run(&self, name: &Arc<str>, run: TaskRun) {
        let (sender, report) = watch::channel(ViewReport::default());
        let thread = Arbiter::new();
        thread.spawn(task_service::run(self.parts.clone(), name.clone(), run.actor_epoch(), sender));
        lock(&self.running).insert(name.clone(), RunningView { run, thread, report });
    }

    /// Nothing needs to be saved: the next task goes on from any checkpoint.
    pub fn release(&self, run: &TaskRun) {
        lock(&self.running).retain(|_, view| view.run != *run);
    }

    pub fn stop(&self) {
        lock(&self.running).clear();
    }

    /// With the epochs of their assignments.
    pub fn reports(&self) -> BTreeMap<Arc<str>, (Epoch, ViewReport)> {
        lock(&self.running)
            .iter()
            .map(|(name, view)| (name.clone(), (view.run.epoch, view.report.borrow().clone())))
            .collect()
    }

    /// Fails while a view here, or a file of one, may have one of the `erased` keys.
    pub async fn erase(&self, erased: usize) -> Result<(), String> {
        let is_behind = |report: &ViewReport| report.erased_keys.is_some_and(|count| count < erased);
        let is_running_behind = self.reports().values().any(|(_, report)| is_behind(report));
        let are_files_clean = self.remove_files(erased).await?;
        if are_files_clean && !is_running_behind { Ok(()) } else { Err("they are being computed again".to_owned()) }
    }

    /// Removes those that are older than the `erased` keys, unless a view's task will replace them. `false`: some are left.
    async fn remove_files(&self, erased: usize) -> Result<bool, String> {
        let defined: Vec<_> =
            self.parts.catalog.now().maintained_views().iter().map(|view| view.table.name.clone()).collect();
        if defined.is_empty() && !self.folder.exists() {
            return Ok(true);
        }
        let here = lock(&self.running).keys().cloned().collect();
        self.parts.folder.erase(erased, defined, here).await.map_err(|error| format!("{error:#}"))
    }

    /// Removes the files of views that have moved, or were dropped. For as long as the node runs.
    pub async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_PAUSE).await;
            if let Err(error) = self.remove_files(usize::MAX).await {
                debug!(error, "cannot remove the files of former views yet");
            }
        }
    }
}
