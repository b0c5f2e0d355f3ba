//! Follows the masters' definitions in this process: tells tiers, slaves, queries and gates of new ones, and checks what operators want.
//!
//! Invariant: tiers know definitions before slaves use them, and all slaves do before a gate here takes rows that need them. The data
//! folder remembers what was in force last.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use holdfast_admin::ports::{
    CheckedDefinitions, DefinitionControl, DefinitionError, DefinitionsInForce, MasterControl,
};
use holdfast_config::Loaded;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::alert::AlertConfig;
use holdfast_model::definition_set::{DefinitionSet, NewDefinitions};
use holdfast_model::id::Epoch;
use holdfast_model::report::{TaskReport, TaskState};
use holdfast_model::stored_meaning::ChangeRefusal;
use holdfast_model::task::{Assignment, Task};
use holdfast_net::control::{ClusterState, Directory, DirectoryDefinitions, MasterReply, MasterRequest};
use holdfast_runtime::locks::lock;
use holdfast_runtime::present_catalog::PresentCatalog;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::captures::Captures;
use super::data_dir::DataDir;
use super::tiers::Tiers;
use super::wiring::configured_tables;

const CHANGE_OVER_POLL: Duration = Duration::from_millis(250);
/// After the serving database has refused, or was unavailable.
const CHANGE_OVER_RETRY: Duration = Duration::from_secs(10);

/// The definitions in force in this process.
pub struct NodeDefinitions {
    loaded: Loaded,
    data: Arc<DataDir>,
    tiers: Tiers,
    captures: Option<Captures>,
    in_force: Mutex<DefinitionsInForce>,
    /// For slaves and queries.
    pub present: PresentCatalog,
    /// For rows that come in: slaves that do not know their columns yet could not count them.
    pub for_rows: PresentCatalog,
    /// `None`: the masters have not said yet.
    alerts: Mutex<Option<Arc<[AlertConfig]>>>,
    newest_epoch: AtomicU64,
}

impl NodeDefinitions {
    /// Until the masters have said something, those that were loaded are in force.
    pub fn new(loaded: Loaded, data: Arc<DataDir>, tiers: Tiers, captures: Option<Captures>) -> Self {
        let first = Arc::new(loaded.catalog.clone());
        let in_force = DefinitionsInForce { version: 0, definitions: data.definitions.clone(), is_everywhere: false };
        let (present, for_rows, newest_epoch) = (first.clone().into(), first.into(), AtomicU64::new(0));
        let (in_force, alerts) = (Mutex::new(in_force), Mutex::default());
        Self { loaded, data, tiers, captures, in_force, present, for_rows, alerts, newest_epoch }
    }

    pub fn alerts(&self) -> Option<Arc<[AlertConfig]>> {
        lock(&self.alerts).clone()
    }

    pub fn data(&self) -> &DataDir {
        &self.data
    }

    /// The highest epoch of any owner in the newest directory.
    pub fn newest_epoch(&self) -> Epoch {
        self.newest_epoch.load(Ordering::Acquire)
    }

    /// To be called with each directory, before the tasks in it are run.
    pub fn follow(&self, directory: &Directory) {
        // First, since new definitions make tables in hot.
        if let Some(cluster) = directory.cluster_id {
            self.tiers.stamps.set_cluster(cluster);
            self.captures.iter().for_each(|captures| captures.set_cluster(cluster));
        }
        if let Some(definitions) = &directory.definitions {
            if lock(&self.in_force).version != definitions.version {
                // Alerts are checked against the metrics, so they are not given out while those change.
                *lock(&self.alerts) = None;
                self.redefine(definitions);
                let in_force = self.in_force();
                *lock(&self.alerts) = (in_force.version > 0).then(|| in_force.definitions.alerts.into());
            }
            let is_outdated = |(task, now): &(Task, Assignment)| {
                matches!(task, Task::Compute(_)) && now.owner.is_some() && now.epoch < definitions.since
            };
            let is_everywhere = !directory.tasks.iter().any(is_outdated);
            let was_everywhere = lock(&self.in_force).is_everywhere;
            if is_everywhere && !was_everywhere {
                self.take_rows();
            }
            // `apply` returns once this is set. If it were set earlier, the client's next request could have its new columns ignored.
            lock(&self.in_force).is_everywhere = is_everywhere;
        }
        let newest = directory.tasks.iter().map(|(_, assignment)| assignment.epoch).max();
        let newest = newest.map_or(0, |epoch| ActorEpoch::new(epoch + 1, 0).number() - 1);
        self.newest_epoch.store(newest, Ordering::Release);
    }

    /// These definitions once their changed metrics have changed over, if the serving database can hold them.
    async fn in_the_end(&self, definitions: DefinitionSet) -> Result<NewDefinitions, DefinitionError> {
        let definitions = DefinitionSet { answering: Vec::new(), ..definitions };
        let text = definitions.to_json().into();
        let loaded = self.loaded.with_definitions(definitions).map_err(DefinitionError::Invalid)?;
        let tables = configured_tables(&loaded.config, &loaded.catalog);
        self.tiers.hot.check_definitions(Arc::new(loaded.catalog)).await.map_err(DefinitionError::Refused)?;
        Ok(NewDefinitions { tables, text, expect: None, file: None })
    }

    /// Puts changed metrics in force once all partitions have all rows in them. Each master does it, for as long as it runs; of several
    /// requests for one version the first counts.
    pub async fn change_over(self: Arc<Self>, masters: impl MasterControl) {
        loop {
            sleep(CHANGE_OVER_POLL).await;
            if lock(&self.in_force).definitions.answering.is_empty() {
                continue;
            }
            let DefinitionsInForce { version, definitions, is_everywhere } = self.in_force();
            let state = masters.ask(MasterRequest::State { history_after_ms: i64::MAX }).await;
            if !is_everywhere || !matches!(state, MasterReply::State(state) if has_all_rows(&state)) {
                continue;
            }
            match self.in_the_end(definitions).await {
                Ok(new) => {
                    let new = NewDefinitions { expect: Some(version), ..new };
                    if masters.ask(MasterRequest::Define(Box::new(new))).await == MasterReply::Done {
                        info!("changed metrics have all rows, and answer by their new definitions");
                    }
                }
                Err(error) => {
                    warn!(?error, "changed metrics keep using their earlier definitions");
                    sleep(CHANGE_OVER_RETRY).await;
                }
            }
        }
    }

    /// All slaves have the present definitions.
    fn take_rows(&self) {
        let catalog = self.present.now();
        if let Some(captures) = &self.captures {
            match self.loaded.with_definitions(self.in_force().definitions) {
                Ok(Loaded { config, .. }) => captures.redefine(&config, &catalog),
                Err(error) => error!(error, "cannot capture tables by the masters' definitions"),
            }
        }
        self.for_rows.put(catalog);
    }

    fn redefine(&self, DirectoryDefinitions { version, text, .. }: &DirectoryDefinitions) {
        let read = serde_json::from_str::<DefinitionSet>(text).map_err(|error| error.to_string());
        let loaded = read.and_then(|definitions| self.loaded.with_definitions(definitions));
        let Loaded { config, catalog, .. } = match loaded {
            Ok(loaded) => loaded,
            Err(error) => return error!(error, "cannot use the masters' definitions; the previous ones stay in use"),
        };
        let definitions = config.definitions();
        let mut in_force = lock(&self.in_force);
        (in_force.version, in_force.is_everywhere) = (*version, false);
        if in_force.definitions == definitions {
            return;
        }
        let captures = |table: &str| config.captures(table);
        match in_force.definitions.changes(&definitions, captures) {
            Ok(changes) => changes.iter().for_each(|change| info!(change = change.text, "definitions have changed")),
            // This node was unavailable for long, or has another file.
            Err(refusal) => {
                warn!(%refusal, "the masters have other definitions than this node had; theirs are in force")
            }
        }
        in_force.definitions = definitions.clone();
        drop(in_force);
        self.tiers.hot.define(&catalog);
        self.tiers.cold.define(&catalog);
        self.present.put(Arc::new(catalog));
        let data = self.data.clone();
        spawn_blocking(move || {
            // Without it, a restart begins with older definitions, until the masters say which ones are in force.
            if let Err(error) = data.define(&config, &definitions) {
                warn!(%error, "cannot store the present definitions in the data folder");
            }
        });
    }
}

/// Has the present owner of each partition said that no metric lacks rows from before?
fn has_all_rows(state: &ClusterState) -> bool {
    let reports = state.nodes.iter().filter_map(|node| node.report.as_ref()).flat_map(|report| &report.tasks);
    let is_loaded = |report: &TaskReport| matches!(report.state, TaskState::Running | TaskState::Failing);
    let done = reports.filter(|report| is_loaded(report) && report.building.is_empty());
    let done: BTreeSet<_> = done.map(|report| (&report.task, report.epoch)).collect();
    let mut partitions = state.tasks.iter().filter(|(task, _)| matches!(task, Task::Compute(_)));
    partitions.all(|(task, now)| done.contains(&(task, now.epoch)))
}

impl DefinitionControl for NodeDefinitions {
    fn in_force(&self) -> DefinitionsInForce {
        lock(&self.in_force).clone()
    }

    fn check(&self, wanted: DefinitionSet) -> BoxFuture<'_, CheckedDefinitions> {
        async move {
            let DefinitionsInForce { version, definitions, .. } = self.in_force();
            if version == 0 {
                return Err(DefinitionError::Unknown);
            }
            let following = |wanted: DefinitionSet| self.loaded.with_definitions(wanted.following(&definitions));
            let mut loaded = following(wanted).map_err(DefinitionError::Invalid)?;
            if !loaded.config.view_tables.is_empty() {
                // Only with the tables of new views is it known which metrics answer by their earlier definitions.
                loaded = following(loaded.config.definitions()).map_err(DefinitionError::Invalid)?;
            }
            let wanted = loaded.config.definitions();
            let captures = |table: &str| loaded.config.captures(table);
            let changes = definitions.changes(&wanted, captures);
            let changes = changes.map_err(|refusal| {
                DefinitionError::Refused(match refusal {
                    ChangeRefusal::OtherMeaning { .. } => {
                        format!("{refusal}. Stored rows keep their meaning: give the new definition another name")
                    }
                    ChangeRefusal::OtherType { .. }
                    | ChangeRefusal::UnmarkedColumns { .. }
                    | ChangeRefusal::FixedInCapturedTable { .. }
                    | ChangeRefusal::FilterWithoutSource { .. }
                    | ChangeRefusal::OtherItems { .. }
                    | ChangeRefusal::FixedInView { .. }
                    | ChangeRefusal::LeftOut { .. } => refusal.to_string(),
                })
            })?;
            let (tables, text) = (configured_tables(&loaded.config, &loaded.catalog), wanted.to_json().into());
            self.in_the_end(wanted).await?;
            Ok((changes, NewDefinitions { tables, text, expect: Some(version), file: None }))
        }
        .boxed()
    }
}
