//! Keeps `RememberedRows` current on the nodes of a standby and its owner, and reads them for queries while a partition moves to its next owner.
//!
//! Invariant: nothing is asked before cluster version 6. A query waits for one deadline at most.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use holdfast_model::id::PartitionId;
use holdfast_model::task::{NodeName, Task};
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::{DirectoryWatch, TaskRouter};
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::owner_moment::MomentQuery;
use holdfast_tiers::{OwnerReads, TierError};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::last_rows::{RememberedRows, RowsContext, RowsUpdate};
use super::message::ReadMoment;
use super::state_service::{ClusterStates, LocalStates, unavailable};

/// Answers from a standby are up to so much older than the owner's last.
const PAUSE: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const OWNER_RETRY: Duration = Duration::from_millis(50);

struct FollowRowsRpc;

impl Rpc for FollowRowsRpc {
    const SERVICE: u16 = service::FOLLOW_ROWS;
    type Request = FollowRows;
    type Reply = FollowedRows;
}

#[derive(Clone, Serialize, Deserialize)]
struct FollowRows {
    partition: PartitionId,
    tables: Vec<Arc<str>>,
    /// The digests of the waiting rows that the standby has.
    known: BTreeSet<u128>,
}

/// `None`: the partition does not answer there.
#[derive(Serialize, Deserialize)]
struct FollowedRows(Option<Vec<RowsUpdate>>);

struct LastRowsRpc;

impl Rpc for LastRowsRpc {
    const SERVICE: u16 = service::LAST_ROWS;
    type Request = AskLastRows;
    type Reply = Result<ArchivedRows, TierError>;
}

#[derive(Clone, Serialize, Deserialize)]
struct AskLastRows {
    partition: PartitionId,
    table: Arc<str>,
}

impl PlainMessage for FollowRows {}

impl PlainMessage for FollowedRows {}

impl PlainMessage for AskLastRows {}

pub struct StandbyRowsParts {
    pub catalog: PresentCatalog,
    pub directories: DirectoryWatch,
    pub partitions: u16,
    pub memory_bytes: usize,
}

/// Of one process. It has nothing unless `follow` runs.
#[derive(Default)]
pub struct StandbyRows {
    parts: OnceLock<StandbyRowsParts>,
    last: Mutex<RememberedRows>,
}

impl StandbyRows {
    fn with<T>(&self, work: impl FnOnce(&mut RememberedRows, &RowsContext<'_>) -> T) -> Option<T> {
        let StandbyRowsParts { catalog, directories, partitions, .. } = self.parts.get()?;
        let (catalog, directory) = (catalog.now(), directories.borrow().clone());
        let deleted_keys = &directory.deleted_keys;
        let context = RowsContext { now: instant(), catalog: &catalog, deleted_keys, partitions: *partitions };
        Some(work(&mut lock(&self.last), &context))
    }

    fn get(&self, asked: &AskLastRows) -> Result<ArchivedRows, TierError> {
        let found = self.with(|last, context| last.get(context, asked.partition, &asked.table));
        found.flatten().ok_or_else(|| unavailable("no standby knows its rows"))
    }

    /// For as long as the node runs.
    pub async fn follow(self: Arc<Self>, parts: StandbyRowsParts, states: LocalStates, router: TaskRouter) {
        let parts = self.parts.get_or_init(|| parts);
        loop {
            sleep(PAUSE).await;
            self.with(RememberedRows::forget_outdated);
            let directory = router.directories.borrow().clone();
            let is_own = |partition| {
                let assignment = directory_lookup::assignment(&directory, &Task::Compute(partition));
                assignment.is_some_and(|it| it.owner.as_ref() == Some(&router.me))
            };
            // Rows of its own partitions share their memory with the owners.
            let has_room = || lock(&self.last).bytes_without(is_own) < parts.memory_bytes;
            for (task, assignment) in directory.tasks.iter().filter(|_| directory.cluster_version.has_sections()) {
                // The owner's node remembers, too: the standby may be lost just while the partition restarts.
                if let Task::Compute(partition) = task
                    && let Some(standby) = &assignment.standby
                    && (is_own(*partition) || *standby == router.me && has_room())
                {
                    self.follow_one(parts, &states, &router, *partition).await;
                }
            }
        }
    }

    async fn follow_one(
        &self,
        parts: &StandbyRowsParts,
        states: &LocalStates,
        router: &TaskRouter,
        partition: PartitionId,
    ) {
        let (catalog, known) = (parts.catalog.now(), lock(&self.last).digests(partition));
        let request =
            FollowRows { partition, tables: catalog.tables().iter().map(|it| it.name.clone()).collect(), known };
        let task = Task::Compute(partition);
        let local = owners_rows(states.clone(), request.clone());
        if let Ok(FollowedRows(Some(updates))) =
            router.read_owner::<FollowRowsRpc>(&task, || request, local, CALL_TIMEOUT).await
        {
            self.with(|last, context| last.update(&RowsContext { catalog: &catalog, ..*context }, partition, updates));
        }
    }
}

async fn owners_rows(owners: LocalStates, FollowRows { partition, tables, known }: FollowRows) -> FollowedRows {
    let moment = owners.moment(ReadMoment { partition, query: MomentQuery { tables, ..MomentQuery::default() } }).await;
    FollowedRows(moment.ok().map(|it| it.archives.into_iter().map(|it| RowsUpdate::new(it, &known)).collect()))
}

pub fn handlers(states: &LocalStates) -> [(u16, Arc<dyn Handler>); 2] {
    let (owners, standby) = (states.clone(), states.standby.clone());
    let follow = rpc::serve::<FollowRowsRpc>(move |request| owners_rows(owners.clone(), request).boxed());
    let last = rpc::serve::<LastRowsRpc>(move |asked| std::future::ready(standby.get(&asked)).boxed());
    [(service::FOLLOW_ROWS, follow), (service::LAST_ROWS, last)]
}

/// As `OwnerReads::last_archive`.
pub(crate) async fn read(
    states: &ClusterStates,
    partition: PartitionId,
    table: Arc<str>,
) -> Result<ArchivedRows, TierError> {
    let asked = AskLastRows { partition, table: table.clone() };
    let directory = states.router.directories.borrow().clone();
    let assignment = directory_lookup::assignment(&directory, &Task::Compute(partition));
    // An owner that is being started was most likely the standby, or the owner before.
    let nodes = assignment.into_iter().flat_map(|it| it.standby.iter().chain(&it.owner));
    let nodes = nodes.filter(|_| directory.cluster_version.has_sections());
    let next_owner = async {
        loop {
            sleep(OWNER_RETRY).await;
            if let Ok(archived) = states.archive(partition, table.clone()).await {
                return Ok(archived);
            }
        }
    };
    let first = select_ok(nodes.map(|node| ask(states, node, asked.clone()).boxed()).chain([next_owner.boxed()]));
    timeout(states.deadline.duration(), first).await.map_err(unavailable)?.map(|(archived, _)| archived)
}

async fn ask(states: &ClusterStates, node: &NodeName, asked: AskLastRows) -> Result<ArchivedRows, TierError> {
    let ClusterStates { local, router, deadline } = states;
    if *node == router.me {
        return local.standby.get(&asked);
    }
    let address = directory_lookup::node(&router.directories.borrow(), node).and_then(|(it, _)| it.listen.clone());
    let link =
        address.and_then(|address| router.peers.link_to(&address)).ok_or_else(|| unavailable("it is not known"))?;
    rpc::call::<LastRowsRpc>(&*link, asked, deadline.duration()).await.map_err(unavailable)?
}
