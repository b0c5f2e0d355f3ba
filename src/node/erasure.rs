//! This node's part in erasing deleted partition keys: once slaves and mq have let go of a key, it clears the files and the memory
//! that it has itself.
//!
//! Invariant: it goes on without anybody asking, and on an idle cluster. A ledger that is lost or damaged only makes it do the work
//! again.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use holdfast_admin::control::erasure_view::KeyPlace;
use holdfast_model::codec;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::task::{Role, Task};
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::locks::lock;
use holdfast_runtime::present_catalog::PresentCatalog;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::captures::Captures;
use super::erasure_ledger::{ErasureLedger, NotErased, PartitionLook};
use super::observe::Observer;
use super::queries::QueryRole;
use super::tiers::Tiers;
use super::views::ViewTasks;

/// Nodes with these roles have something of a key.
pub const ROLES: [Role; 4] = [Role::Store, Role::Slave, Role::Query, Role::Capture];
/// For another node's answer.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const LEDGER_FILE: &str = "erasure";
const PAUSE: Duration = Duration::from_secs(1);
/// A purge writes whole stores again. The pause after it is so many times as long as it took.
const PURGE_PAUSES: u32 = 10;

struct ErasedByOwnerRpc;

impl Rpc for ErasedByOwnerRpc {
    const SERVICE: u16 = service::ERASED_BY_OWNER;
    type Request = AskErased;
    type Reply = ErasedCount;
}

#[derive(Serialize, Deserialize)]
struct AskErased(PartitionId);

/// `None`: the partition does not run here yet.
#[derive(Serialize, Deserialize)]
struct ErasedCount(Option<u32>);

pub struct ErasureRpc;

impl Rpc for ErasureRpc {
    const SERVICE: u16 = service::ERASURE;
    /// The key as a person wrote it.
    type Request = WrittenKey;
    type Reply = Unerased;
}

#[derive(Serialize, Deserialize)]
pub struct WrittenKey(pub String);

/// Empty: it is erased.
#[derive(Serialize, Deserialize)]
pub struct Unerased(pub Vec<NotErased>);

impl PlainMessage for AskErased {}

impl PlainMessage for ErasedCount {}

impl PlainMessage for WrittenKey {}

impl PlainMessage for Unerased {}

/// What erasure works with.
pub struct ErasureParts {
    pub router: TaskRouter,
    pub observer: Arc<Observer>,
    pub tiers: Tiers,
    pub partitions: u16,
    pub is_slave: bool,
    pub captures: Option<Captures>,
    pub views: Option<Arc<ViewTasks>>,
    pub catalog: PresentCatalog,
    /// The node's data folder.
    pub folder: PathBuf,
    pub clock: Clock,
}

pub struct NodeErasure {
    pub parts: ErasureParts,
    ledger: Mutex<ErasureLedger>,
}

impl NodeErasure {
    pub fn new(parts: ErasureParts) -> Arc<Self> {
        let stored = std::fs::read(parts.folder.join(LEDGER_FILE)).ok();
        let ledger = stored.and_then(|bytes| codec::decode("erasure ledger", &bytes).ok()).unwrap_or_default();
        Arc::new(Self { parts, ledger: Mutex::new(ledger) })
    }

    /// By service, for the node's `Services`.
    pub fn handlers(self: &Arc<Self>) -> [(u16, Arc<dyn Handler>); 2] {
        let (observer, erasure) = (self.parts.observer.clone(), self.clone());
        let erased =
            move |AskErased(partition)| std::future::ready(ErasedCount(observer.erased_keys(partition))).boxed();
        let status = move |WrittenKey(key)| std::future::ready(erasure.status(&key)).boxed();
        [
            (service::ERASED_BY_OWNER, rpc::serve::<ErasedByOwnerRpc>(erased)),
            (service::ERASURE, rpc::serve::<ErasureRpc>(status)),
        ]
    }

    /// What this node has of a key, in all its readings.
    pub fn status(&self, written: &str) -> Unerased {
        let (ledger, me) = (lock(&self.ledger), format!("node {}", self.parts.router.me));
        Unerased(Key::readings(written).iter().filter_map(|key| ledger.status(key, &me)).collect())
    }

    /// For as long as the node runs. `queries`: if it has that role.
    pub async fn run(self: Arc<Self>, queries: Option<QueryRole>) {
        let mut directories = self.parts.router.directories.clone();
        let mut saved = codec::encode(&*lock(&self.ledger));
        let forget = |keys: &[Key]| queries.iter().filter(|_| !keys.is_empty()).for_each(|it| it.forget_keys(keys));
        let mut next_purge = instant();
        loop {
            let directory = directories.borrow_and_update().clone();
            if directory.version > 0 {
                let now_ms = self.parts.clock.now_ms();
                let new = lock(&self.ledger).follow(now_ms, &directory.deleted_keys, self.parts.partitions);
                forget(&new);
            }
            let partitions = lock(&self.ledger).partitions();
            let is_mq_in_use = directory.modes.contains(&(Tier::Mq, Mode::Normal));
            let looks = join_all(partitions.iter().map(|partition| self.look(*partition, is_mq_in_use))).await;
            let looked = |(partition, look)| lock(&self.ledger).looked(partition, look);
            let ready: Vec<Key> = partitions.iter().copied().zip(&looks).flat_map(looked).collect();
            if !ready.is_empty() && instant() >= next_purge {
                // Queries that were asked since.
                forget(&ready);
                let started = instant();
                let outcome = self.purge(&ready, queries.as_ref()).await;
                next_purge = instant() + started.elapsed() * PURGE_PAUSES;
                lock(&self.ledger).purged(&ready, &outcome);
            }
            self.save(&mut saved).await;
            if !partitions.is_empty() {
                sleep(PAUSE).await;
            } else if directories.changed().await.is_err() {
                return;
            }
        }
    }

    async fn look(&self, partition: PartitionId, is_mq_in_use: bool) -> PartitionLook {
        let ErasureParts { router, observer, tiers, .. } = &self.parts;
        let (task, local) = (Task::Compute(partition), async { ErasedCount(observer.erased_keys(partition)) });
        let erased =
            match router.call_owner::<ErasedByOwnerRpc>(&task, || AskErased(partition), local, CALL_TIMEOUT).await {
                Ok(ErasedCount(Some(erased))) => Ok(erased as usize),
                Ok(ErasedCount(None)) => Err("it is starting, or busy".to_owned()),
                Err(error) => Err(error.to_string()),
            };
        let mq = tiers.stored_offsets(partition).await.map(|offsets| match is_mq_in_use {
            true => offsets.map_err(|error| error.to_string()),
            false => Err("it is not in use now".to_owned()),
        });
        let documents = match tiers.own_cold(self.parts.is_slave) {
            Some(cold) if erased.as_ref().is_ok_and(|erased| *erased > 0) => cold.documents_behind(partition).await,
            _ => Ok(None),
        };
        PartitionLook { erased, mq, documents: documents.map_err(|error| error.to_string()) }
    }

    async fn purge(&self, keys: &[Key], queries: Option<&QueryRole>) -> Result<(), KeyPlace> {
        let partitions = keys.iter().map(|key| key.partition(self.parts.partitions)).collect();
        let failed = |what| KeyPlace::new(format!("node {}", self.parts.router.me), format!("it cannot clear {what}"));
        let erased = self.parts.router.directories.borrow().deleted_keys.len();
        if let Some(views) = &self.parts.views {
            views
                .erase(erased)
                .await
                .map_err(|reason| failed(format!("the indexes of maintained views yet: {reason}")))?;
        }
        if let Some(captures) = &self.parts.captures {
            captures.erase(erased).await.map_err(|reason| failed(format!("the join index yet: {reason}")))?;
        }
        self.parts.tiers.purge(&partitions, self.parts.is_slave).await.map_err(|error| failed(error.to_string()))?;
        if let Some(queries) = queries {
            let has_store =
                self.parts.router.directories.borrow().nodes.iter().any(|(it, _)| it.roles.contains(&Role::Store));
            let erased = queries.erase(keys, has_store || self.parts.tiers.is_cold_a_service()).await;
            erased.map_err(|error| failed(format!("precomputed answers and alerts: {error}")))?;
        }
        info!(keys = keys.len(), "this node has erased these deleted keys");
        Ok(())
    }

    /// `saved`: what the file has.
    async fn save(&self, saved: &mut Vec<u8>) {
        let now = codec::encode(&*lock(&self.ledger));
        if now == *saved {
            return;
        }
        saved.clone_from(&now);
        let file = self.parts.folder.join(LEDGER_FILE);
        // The encoding has a checksum, so a torn file reads as none.
        if let Ok(Err(error)) = spawn_blocking(move || std::fs::write(file, now)).await {
            warn!(%error, "cannot store which deleted keys are erased; after a restart they are erased again");
        }
    }
}
