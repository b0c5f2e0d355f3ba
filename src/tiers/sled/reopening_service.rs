//! Opens an embedded tier again after its disk has failed or was full, because no flush succeeds from then on.
//!
//! Invariant: to its users the tier is away for a while, as if its process had been killed: what was flushed is there again, and
//! chained writes show what was lost (I5). No more than one copy is ever open. Attempts have pauses, and none is made before
//! the disk has room.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use holdfast_model::batch::Batch;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::durable;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;
use tracing::{info, warn};

use super::disk::Disk;
use super::store::SledStore;
use crate::hot::embedded::EmbeddedHot;
use crate::kv::embedded::EmbeddedKv;
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::mq::embedded::EmbeddedMq;
use crate::mq::{Mq, MqRead, Offset};
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

const PAUSES: Backoff = Backoff { first: Millis(250), most: Millis(2_000) };
/// A store needs so much to be opened and to go on for a moment: two segments of sled.
const ROOM_BYTES: usize = 4 << 20;
const CLOSING_POLL: Duration = Duration::from_millis(10);

/// A tier that lives in a folder of this process.
pub trait Embedded: Send + Sync + 'static {
    fn disk(&self) -> &Disk;
}

type Open<T> = Arc<dyn Fn() -> Result<T, TierError> + Send + Sync>;
/// The open tier, or why it is closed.
type Current<T> = Result<Arc<T>, Arc<str>>;

/// An embedded tier whose store can be replaced.
pub struct Reopening<T> {
    tier: &'static str,
    dir: PathBuf,
    current: watch::Sender<Current<T>>,
    reopener: JoinHandle<()>,
}

impl<T> Drop for Reopening<T> {
    fn drop(&mut self) {
        self.reopener.abort();
    }
}

impl<T: Embedded> Reopening<T> {
    /// Opens the tier in `dir`. Needs a tokio runtime.
    pub fn open(
        tier: &'static str,
        dir: PathBuf,
        open: impl Fn(&Path) -> Result<T, TierError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TierError> {
        let current = watch::Sender::new(Ok(Arc::new(open(&dir)?)));
        let (disk, folder) = (Disk::new(tier, &dir), dir.clone());
        let open_again: Open<T> = Arc::new(move || {
            has_room(&dir).map_err(|error| disk.error(&error))?;
            open(&dir)
        });
        let reopener = tokio::spawn(reopen_after_failures(tier, current.clone(), open_again));
        Ok(Arc::new(Self { tier, dir: folder, current, reopener }))
    }

    /// The tier, unless it is closed.
    pub fn now(&self) -> Result<Arc<T>, TierError> {
        self.current.borrow().clone().map_err(|reason| self.closed(&reason))
    }

    /// Does its disk work, and have room? Tries it out.
    pub fn can_write(&self) -> bool {
        self.current.borrow().is_ok() && has_room(&self.dir).is_ok()
    }

    fn closed(&self, reason: &str) -> TierError {
        TierError::Unavailable { tier: self.tier, reason: reason.to_owned() }
    }

    /// Calls the tier. The call is given up if the store has to be closed meanwhile.
    fn call<'a, R: Send + 'a>(
        &'a self,
        call: impl for<'b> FnOnce(&'b T) -> TierFuture<'b, R> + Send + 'a,
    ) -> TierFuture<'a, R> {
        async move {
            let mut current = self.current.subscribe();
            let tier = self.now()?;
            tokio::select! {
                biased;
                result = call(&tier) => result,
                _ = current.changed() => Err(self.closed("its disk failed during the call")),
            }
        }
        .boxed()
    }
}

impl<T: Embedded + AsRef<SledStore>> Reopening<T> {
    /// Resolves once no file of the tier has anything that was trimmed, removed or replaced before the call. It goes on if the future is
    /// dropped. After an error, call it again.
    pub async fn purge(&self) -> Result<(), TierError> {
        let (tier, (done, purged)) = (self.now()?, oneshot::channel());
        // Not a thread of the runtime, for which a process that stops would wait.
        let purge = move || drop(done.send(AsRef::<SledStore>::as_ref(&*tier).purge()));
        std::thread::Builder::new().name("purge".into()).spawn(purge).map_err(|it| self.closed(&it.to_string()))?;
        purged.await.unwrap_or_else(|_| Err(self.closed("the purge has panicked")))
    }
}

async fn reopen_after_failures<T: Embedded>(tier: &'static str, current: watch::Sender<Current<T>>, open: Open<T>) {
    loop {
        let failure = match &*current.borrow() {
            Ok(store) => store.disk().wait_for_failure(),
            Err(_) => return,
        };
        let Some(reason) = failure.await else { return };
        warn!(tier, reason = &*reason, "the store is closed, and opened again once its disk works");
        let Ok(store) = current.send_replace(Err(reason)) else { return };
        close(store).await;
        let store = open_when_possible(tier, &current, &open).await;
        current.send_modify(|current| *current = Ok(Arc::new(store)));
        info!(tier, "the store is open again");
    }
}

/// Waits until all calls have given the store up, and closes it.
async fn close<T: Embedded>(store: Arc<T>) {
    while Arc::strong_count(&store) > 1 {
        sleep(CLOSING_POLL).await;
    }
    // Waits for its flush thread. A panic of sled concerns nobody any more.
    let _ = spawn_blocking(move || drop(store)).await;
}

async fn open_when_possible<T: Embedded>(tier: &'static str, current: &watch::Sender<Current<T>>, open: &Open<T>) -> T {
    let mut attempts = 0;
    loop {
        attempts += 1;
        sleep(PAUSES.delay(attempts).duration()).await;
        let open = open.clone();
        let reason = match spawn_blocking(move || open()).await {
            Ok(Ok(store)) => return store,
            Ok(Err(TierError::Unavailable { reason, .. })) => reason,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        current.send_if_modified(|current| {
            let is_news = current.as_ref().is_err_and(|known| **known != *reason);
            if is_news {
                warn!(tier, reason, "the store cannot be opened yet");
                *current = Err(reason.into());
            }
            is_news
        });
    }
}

/// Opening a store on a full disk would leave more unfinished files.
fn has_room(dir: &Path) -> std::io::Result<()> {
    let file = dir.join("room");
    let written = durable::write(&file, &vec![0; ROOM_BYTES]);
    fs::remove_file(&file).and(written)
}

impl Embedded for EmbeddedMq {
    fn disk(&self) -> &Disk {
        self.as_ref().disk()
    }
}

impl Embedded for EmbeddedKv {
    fn disk(&self) -> &Disk {
        self.as_ref().disk()
    }
}

impl Embedded for EmbeddedHot {
    fn disk(&self) -> &Disk {
        self.as_ref().disk()
    }
}

impl Mq for Reopening<EmbeddedMq> {
    /// The batch takes its place in the log within this call.
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        let mut current = self.current.subscribe();
        let published = match self.now() {
            Ok(mq) => mq.publish(partition, batch),
            Err(error) => return std::future::ready(Err(error)).boxed(),
        };
        let closed = self.closed("its disk failed before the batch was durable");
        async move {
            tokio::select! {
                biased;
                offset = published => offset,
                _ = current.changed() => Err(closed),
            }
        }
        .boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        self.call(move |mq| mq.read(partition, from, max_bytes))
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        self.call(move |mq| mq.wait_for_offset(partition, from))
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.call(move |mq| mq.trim(partition, before))
    }
}

impl Kv for Reopening<EmbeddedKv> {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.call(move |kv| kv.head(partition))
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.call(move |kv| kv.tip(partition))
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.call(move |kv| kv.append(partition, append))
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.call(move |kv| kv.chunks(partition, after, max_bytes))
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.call(move |kv| kv.put_snapshot(partition, snapshot))
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.call(move |kv| kv.snapshot(partition))
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.call(move |kv| kv.trim(partition, through, before_ms))
    }
}

impl Sink for Reopening<EmbeddedHot> {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.call(move |hot| hot.head(partition))
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.call(move |hot| hot.write(partition, write))
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.call(move |hot| hot.read(partition, query))
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use holdfast_runtime::clock::instant;

    /// Counts how many of its kind are open.
    struct Counted {
        disk: Disk,
        number: usize,
        open: Arc<AtomicUsize>,
    }

    impl Embedded for Counted {
        fn disk(&self) -> &Disk {
            &self.disk
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            self.open.fetch_sub(1, Ordering::SeqCst);
        }
    }

    async fn until(done: impl Fn() -> bool) {
        let begun = instant();
        while !done() {
            assert!(begun.elapsed() < Duration::from_secs(10), "it takes too long");
            sleep(Duration::from_millis(5)).await;
        }
    }

    #[actix_rt::test]
    async fn a_store_whose_disk_failed_is_closed_and_opened_anew_once_that_works() {
        let folder = tempfile::tempdir().expect("a folder");
        let (open, ever) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let counted = open.clone();
        let store = Reopening::open("kv", folder.path().into(), move |dir| {
            let number = ever.fetch_add(1, Ordering::SeqCst);
            if number == 1 {
                // The second attempt comes too early.
                return Err(Disk::new("kv", dir).error(&io::ErrorKind::StorageFull.into()));
            }
            assert_eq!(counted.fetch_add(1, Ordering::SeqCst), 0, "two are open");
            Ok(Counted { disk: Disk::new("kv", dir), number, open: counted.clone() })
        });
        let store = store.expect("it opens");
        let waiting = store.call(|_| std::future::pending::<Result<(), TierError>>().boxed());
        let fails = async {
            sleep(Duration::from_millis(10)).await;
            store.now().expect("it is open").disk().failed(&io::ErrorKind::StorageFull.into())
        };
        let (given_up, _) = futures::join!(waiting, fails);
        assert!(given_up.is_err_and(|error| error.is_retryable()), "nobody waits for a closed store");
        until(|| store.now().is_err_and(|error| error.to_string().contains("the disk is full"))).await;
        until(|| store.now().is_ok_and(|store| store.number == 2)).await;
        assert_eq!(open.load(Ordering::SeqCst), 1);
        assert!(!folder.path().join("room").exists());
    }
}
