//! Writes a master's records beside its loop. Records that are ready at the same time share one flush.
//!
//! Invariant: records are written in the order of their arrival. A record is reported as durable only together with all
//! before it. After a failure nothing more is written, so records wait while the disk is full.

use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::try_join_all;
use holdfast_tiers::TierError;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;
use tracing::{error, warn};

use super::journal::{Journal, JournalRecord};

/// Records that may wait. Beyond that the master's loop waits.
const QUEUE: usize = 1_024;
const ROOM_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalProgress {
    /// All records up to this number are durable.
    pub durable: u64,
    pub failure: Option<TierError>,
}

pub struct JournalWriter {
    pub records: mpsc::Sender<(u64, JournalRecord)>,
    pub written: watch::Receiver<JournalProgress>,
    /// Ends once `records` was dropped and everything is written.
    pub task: JoinHandle<()>,
}

pub fn start(journal: Arc<dyn Journal>) -> JournalWriter {
    let (records, queue) = mpsc::channel(QUEUE);
    let (report, written) = watch::channel(JournalProgress::default());
    JournalWriter { records, written, task: tokio::spawn(run(journal, queue, report)) }
}

async fn run(
    journal: Arc<dyn Journal>,
    mut queue: mpsc::Receiver<(u64, JournalRecord)>,
    report: watch::Sender<JournalProgress>,
) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, QUEUE).await > 0 {
        // To the master that is a disk that hangs, which it survives.
        if !journal.has_room() {
            warn!("this master's disk is full; it takes part again once there is room");
            while !journal.has_room() && !queue.is_closed() {
                sleep(ROOM_PAUSE).await;
            }
        }
        let ready = std::mem::take(&mut batch);
        let last = ready.last().map_or(0, |(number, _)| *number);
        let journal = journal.clone();
        // The store's writes block. All of them start before the first flush, so that it covers them.
        let write = move || {
            let writes: Vec<_> = ready.iter().map(|(_, record)| journal.write(record)).collect();
            block_on(try_join_all(writes)).map(|_| ())
        };
        let outcome = spawn_blocking(write).await;
        let failure = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(failure)) => Some(failure),
            Err(panic) => Some(TierError::Unavailable { tier: "master", reason: panic.to_string() }),
        };
        if let Some(failure) = failure {
            error!(error = %failure, "cannot write the master's journal; this master stops");
            report.send_modify(|progress| progress.failure = Some(failure));
            return;
        }
        report.send_modify(|progress| progress.durable = last);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::FutureExt;
    use holdfast_tiers::TierFuture;

    use super::*;
    use crate::raft::journal::Stored;

    #[derive(Default)]
    struct FillingDisk {
        has_room: AtomicBool,
    }

    impl Journal for FillingDisk {
        fn load(&self) -> Result<Option<Stored>, TierError> {
            Ok(None)
        }

        fn write(&self, _: &JournalRecord) -> TierFuture<'_, ()> {
            let full = TierError::Unavailable { tier: "master", reason: "the disk is full".into() };
            std::future::ready(self.has_room().then_some(()).ok_or(full)).boxed()
        }

        fn has_room(&self) -> bool {
            self.has_room.load(Ordering::SeqCst)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn i4_a_record_waits_while_the_disk_is_full_and_the_master_goes_on_afterwards() {
        let disk = Arc::<FillingDisk>::default();
        let mut writer = start(disk.clone());
        writer.records.send((1, JournalRecord::Whole(Stored::joining(1)))).await.expect("it runs");
        sleep(ROOM_PAUSE * 10).await;
        assert_eq!(*writer.written.borrow(), JournalProgress::default());
        disk.has_room.store(true, Ordering::SeqCst);
        writer.written.changed().await.expect("it runs");
        assert_eq!(*writer.written.borrow(), JournalProgress { durable: 1, failure: None });
    }
}
