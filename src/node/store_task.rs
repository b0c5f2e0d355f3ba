//! The store as a task: while the masters assign it here, this node writes the log in the bucket, and serves kv, hot and the cache.
//!
//! Invariant: each run begins with a fence and an empty folder, and its tiers stop together. Nothing in the folder is needed later.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::Arbiter;
use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_config::Loaded;
use holdfast_model::id::Epoch;
use holdfast_model::mode::Tier;
use holdfast_model::report::{LOG_BUCKET, TaskState, TierReport};
use holdfast_net::link::{CallRefusal, CallRefusalKind, Handler, Peer, StreamReader, StreamWriter};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;
use holdfast_tiers::mq::s3::{LogBucket, LogOptions, S3Mq};
use holdfast_tiers::remote::server::server_service::{LocalTiers, TierServer};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::bucket_access::{BucketAccess, StorePace};
use super::bucket_probe::BucketProbe;
use super::embedded_tiers::EmbeddedTiers;
use super::external::{AdapterDeps, External};
use super::task_reports::TaskCondition;

const FOLDER: &str = "store";
/// For the batches that a store has taken before it is handed over.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);
/// Callers learn of a new store before it is open, and wait so long for it.
const OPENING_WAIT: Duration = Duration::from_secs(1);
/// Old objects are looked for so many times within `[gate] mq_keep`.
const TRIMS: u32 = 64;

pub struct StoreTask {
    log: LogBucket,
    /// The log's.
    bucket: Arc<External>,
    /// The tiers that are not embedded.
    others: LocalTiers,
    loaded: Loaded,
    clock: Clock,
    folder: PathBuf,
    assigned: watch::Sender<Option<Epoch>>,
    open: watch::Sender<Option<Arc<OpenStore>>>,
    /// Why the last run under this assignment has ended.
    failure: Mutex<Option<TierError>>,
    probe: BucketProbe,
    /// It encodes and copies every batch.
    thread: Arbiter,
}

struct OpenStore {
    mq: Arc<S3Mq>,
    embedded: EmbeddedTiers,
    server: Arc<TierServer>,
}

fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: Tier::Mq.name(), reason: reason.to_string() }
}

impl StoreTask {
    pub fn start(
        log: LogBucket,
        bucket: Arc<External>,
        others: LocalTiers,
        data: &Path,
        deps: &AdapterDeps<'_>,
    ) -> Arc<Self> {
        let task = Arc::new(Self {
            probe: BucketProbe::new(log.clone(), others.mq.clone(), deps.clock.clone()),
            log,
            bucket,
            others,
            loaded: Loaded { config: deps.config.clone(), catalog: deps.catalog.clone(), folder: deps.secrets.into() },
            clock: deps.clock.clone(),
            folder: data.join(FOLDER),
            assigned: watch::Sender::default(),
            open: watch::Sender::default(),
            failure: Mutex::default(),
            thread: Arbiter::new(),
        });
        let running = task.clone();
        let run = async move { futures::join!(running.follow(), running.probe.run(|| running.own_pace())) };
        task.thread.spawn_fn(move || drop(actix_rt::spawn(run)));
        task
    }

    pub fn assign(&self, epoch: Epoch) {
        self.assigned.send_replace(Some(epoch));
    }

    /// The bucket has all that was acknowledged. `is_planned`: first it answers the batches that it has taken, so that their senders
    /// know what the next store must get.
    pub async fn release(self: Arc<Self>, epoch: Epoch, is_planned: bool) {
        let open = self.open.borrow().clone().filter(|_| is_planned && *self.assigned.borrow() == Some(epoch));
        if let Some(open) = open
            && timeout(DRAIN_TIMEOUT, open.server.stop_publications()).await.is_err()
        {
            warn!(epoch, "the store is handed over before the bucket has answered; some requests may fail");
        }
        self.assigned.send_if_modified(|now| now.take_if(|now| *now == epoch).is_some());
    }

    pub fn stop(&self) {
        self.thread.stop();
        self.open.send_replace(None);
    }

    pub fn embedded(&self) -> EmbeddedTiers {
        self.open.borrow().as_ref().map(|open| open.embedded.clone()).unwrap_or_default()
    }

    /// An error while objects of the log are trimmed, and still there.
    pub fn check_removed(&self) -> Result<(), TierError> {
        match &*self.open.borrow() {
            Some(open) if open.mq.removed() < open.mq.oldest() => {
                Err(unavailable("old objects are still being removed"))
            }
            _ => Ok(()),
        }
    }

    pub fn state(&self) -> TaskCondition {
        match self.trouble() {
            Some(error @ TierError::Fenced { .. }) => TaskCondition::new(TaskState::Fenced, error.to_string()),
            Some(error) => TaskCondition::failing(error.to_string(), error.tier()),
            None if self.open.borrow().is_some() => TaskCondition::new(TaskState::Running, ""),
            None => TaskCondition::new(TaskState::Catching, "takes the log over"),
        }
    }

    /// Tells the masters whether this node can be the store (design I16). `None`: that is not known.
    pub fn report(&self) -> Option<TierReport> {
        let trouble = match (self.trouble(), self.probe.access(self.own_pace())) {
            (Some(error), _) => Some(error.to_string()),
            (_, BucketAccess::Fails(reason)) => Some(reason),
            (_, BucketAccess::Works) => None,
            (_, BucketAccess::Unknown) => return None,
        };
        Some(TierReport::further(Tier::Cold, LOG_BUCKET, trouble))
    }

    /// `None`: it is not open.
    fn own_pace(&self) -> Option<StorePace> {
        Some(if self.open.borrow().as_ref()?.mq.is_slow() { StorePace::OwnSlow } else { StorePace::OwnInTime })
    }

    fn trouble(&self) -> Option<TierError> {
        match &*self.open.borrow() {
            Some(open) => open.mq.check().err().or_else(|| open.embedded.disk_failure()),
            None => lock(&self.failure).clone(),
        }
    }

    async fn follow(&self) {
        let (mut assigned, mut last_epoch) = (self.assigned.subscribe(), None);
        for run in 0_u64.. {
            self.close().await;
            let epoch = *assigned.borrow_and_update();
            if std::mem::replace(&mut last_epoch, epoch) != epoch {
                *lock(&self.failure) = None;
            }
            let served = async {
                let Some(epoch) = epoch else { return std::future::pending().await };
                // Threads of the last run may still write to its folder.
                let Err(error) = self.serve(epoch, &self.folder.join(format!("{epoch}-{run}"))).await;
                self.open.send_replace(None);
                if lock(&self.failure).replace(error.clone()).is_none() {
                    warn!(epoch, %error, "this node cannot be the store now");
                }
                sleep(RETRY).await;
            };
            tokio::select! {
                () = served => {}
                _ = assigned.changed() => {}
            }
        }
    }

    async fn serve(&self, epoch: Epoch, folder: &Path) -> Result<Infallible, TierError> {
        let Loaded { config, catalog, folder: secrets } = &self.loaded;
        let options = LogOptions {
            interval: config.tiers.mq.write_interval.duration(),
            timeout: config.tiers.cold.s3.deadline.duration(),
            trim_interval: (config.gate.mq_keep.duration() / TRIMS).max(RETRY),
            memory_bytes: config.tiers.remote.publish_memory.bytes(),
        };
        // First, so that a node with a failed disk writes no fences.
        std::fs::create_dir_all(folder).map_err(|error| unavailable(format!("{}: {error}", folder.display())))?;
        if self.bucket.is_lost() {
            self.bucket.check().await.map_err(unavailable)?;
        }
        let mut tiers = self.others.clone();
        let embedded =
            EmbeddedTiers::open(folder, &AdapterDeps { config, catalog, secrets, clock: &self.clock }, &mut tiers)?;
        let mq = Arc::new(S3Mq::take_over(self.log.clone(), epoch, folder.join("mq"), options).await?);
        tiers.mq = mq.clone();
        let server = TierServer::start(tiers, config.store.clone(), config.net.body).map_err(unavailable)?;
        self.open.send_replace(Some(Arc::new(OpenStore { mq: mq.clone(), embedded, server })));
        *lock(&self.failure) = None;
        info!(epoch, "this node is the store");
        tokio::select! {
            error = mq.run() => Err(error),
            error = self.check_after_outages(&mq) => Err(error),
        }
    }

    /// Another product may answer after an outage. Ends if that is unfit for the log.
    async fn check_after_outages(&self, mq: &S3Mq) -> TierError {
        let mut is_due = false;
        loop {
            sleep(RETRY).await;
            if mq.check().is_err() {
                is_due = true;
            } else if is_due {
                match self.bucket.check().await {
                    Err(error) if !error.is_retryable() => return unavailable(error),
                    checked => is_due = checked.is_err(),
                }
            }
        }
    }

    async fn close(&self) {
        let (open, folder) = (self.open.send_replace(None), self.folder.clone());
        let remove = move || {
            drop(open);
            // Threads of that run may add a file meanwhile.
            let attempt = || if folder.exists() { std::fs::remove_dir_all(&folder) } else { Ok(()) };
            attempt().or_else(|_| attempt()).or_else(|_| attempt())
        };
        if let Ok(Err(error)) = spawn_blocking(remove).await {
            warn!(folder = %self.folder.display(), %error, "cannot remove the files of an earlier run as the store");
        }
    }

    async fn opened_server(&self) -> Option<Arc<TierServer>> {
        let mut open = self.open.subscribe();
        Some(timeout(OPENING_WAIT, open.wait_for(Option::is_some)).await.ok()?.ok()?.as_ref()?.server.clone())
    }

    /// Ends with the store: a call must not keep a closed one alive.
    async fn with_server<F: Future>(&self, call: impl FnOnce(Arc<TierServer>) -> F) -> Option<F::Output> {
        let (server, mut open) = (self.opened_server().await?, self.open.subscribe());
        let is_gone = |open: &Option<Arc<OpenStore>>| open.as_ref().is_none_or(|it| !Arc::ptr_eq(&it.server, &server));
        tokio::select! {
            result = call(server.clone()) => Some(result),
            _ = open.wait_for(is_gone) => None,
        }
    }
}

impl Handler for StoreTask {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(async move {
            let reply = self.with_server(|server| async move { server.call(peer, service, body).await }).await;
            let reason =
                || self.trouble().map_or_else(|| "this node is not the store now".to_owned(), |it| it.to_string());
            reply.unwrap_or_else(|| Err(CallRefusal::new(CallRefusalKind::Failed, reason())))
        })
    }

    /// A store gets no messages.
    fn receive<'a>(&'a self, _: &'a Peer, _: u16, _: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let is_assigned = self.assigned.borrow().is_some();
            match if is_assigned { self.opened_server().await } else { None } {
                Some(server) => server.stream(peer, service, writer, reader).await,
                // A clean end tells the sender that nothing was taken.
                None => drop(writer.finish()),
            }
        })
    }
}
