//! Takes batches for mq from other processes, in order.
//!
//! Invariant: of one client, publications are handed to mq in the order of their numbers, and none of an older session once
//! a newer one has begun. A publication that was handed over is done, even if its client never learns of it. A stream ends
//! cleanly only after the answers to all that were handed over.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_net::envelope::Message;
use holdfast_net::link::{StreamReader, StreamWriter};
use holdfast_runtime::locks::lock;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::server_service::LocalTiers;
use crate::remote::body_stream;
use crate::remote::request::check_partition;
use crate::remote::stream_items::{self, PublicationItem, PublishResult, RESULTS_PER_ITEM};

/// A publishing client: the boot id of its process, and its number there.
pub type WriterId = (u128, u64);

/// The newest session of each client.
pub struct WriterSessions {
    newest: Mutex<HashMap<WriterId, Arc<Mutex<u64>>>>,
    most: usize,
}

/// A client's session, as one stream sees it.
pub struct WriterSession {
    /// The number of the client's newest session. Locked while a publication is handed over.
    newest: Arc<Mutex<u64>>,
    number: u64,
}

impl WriterSessions {
    pub fn new(most: usize) -> Self {
        Self { newest: Mutex::default(), most: most.max(1) }
    }

    /// `None`: a newer session has begun before.
    pub fn enter(&self, writer: WriterId, number: u64) -> Option<WriterSession> {
        let newest = {
            let mut all = lock(&self.newest);
            if all.len() >= self.most && !all.contains_key(&writer) {
                // Forgets clients without a stream: no publication of theirs is on its way.
                all.retain(|_, newest| Arc::strong_count(newest) > 1);
            }
            all.entry(writer).or_default().clone()
        };
        let mut current = lock(&newest);
        if *current >= number {
            return None;
        }
        *current = number;
        drop(current);
        Some(WriterSession { newest, number })
    }
}

type Publishing = BoxFuture<'static, PublishResult>;

/// Serves one stream until its client or `closing` ends it and mq has answered everything, or the connection ends.
pub async fn serve(
    tiers: &LocalTiers,
    session: WriterSession,
    stall: Duration,
    most: usize,
    (writer, reader): (StreamWriter, StreamReader),
    closing: impl Future<Output = ()>,
) {
    let (sender, publishing) = mpsc::unbounded_channel();
    let slots = Arc::new(Semaphore::new(most.clamp(1, Semaphore::MAX_PERMITS)));
    let receiver = PublicationReceiver { tiers, session, stall, slots };
    let taking = async {
        tokio::select! {
            biased;
            () = closing => {}
            () = receiver.publish_all(reader, sender) => {}
        }
    };
    tokio::join!(taking, send_results(publishing, writer));
}

struct PublicationReceiver<'a> {
    tiers: &'a LocalTiers,
    session: WriterSession,
    stall: Duration,
    slots: Arc<Semaphore>,
}

impl PublicationReceiver<'_> {
    async fn publish_all(self, mut reader: StreamReader, publishing: mpsc::UnboundedSender<Publishing>) {
        while let Some((number, partition, batch)) = self.next(&mut reader).await {
            let Ok(slot) = self.slots.clone().acquire_owned().await else { return };
            let published = {
                let newest = lock(&self.session.newest);
                if *newest != self.session.number {
                    return;
                }
                // The batch takes its place in the log within this call.
                self.tiers.mq.publish(partition, batch)
            };
            let result = published.map(move |result| {
                drop(slot);
                (number, result)
            });
            if publishing.send(result.boxed()).is_err() {
                return;
            }
        }
    }

    /// `None`: the stream is over or malformed.
    async fn next(&self, reader: &mut StreamReader) -> Option<(u64, PartitionId, Batch)> {
        let (item, mut inline) = PublicationItem::open(reader.read().await.ok()??).ok()?;
        let PublicationItem { number, partition, batch } = item;
        check_partition(partition, self.tiers.partitions).ok()?;
        let bytes = batch.body_bytes();
        if inline.rest() as u64 == bytes {
            return Some((number, partition, Batch::join(batch, &mut inline).ok()?));
        }
        inline.end().ok()?;
        let rows = timeout(self.stall, body_stream::read(reader, bytes)).await.ok()?.ok()?;
        Some((number, partition, batch.with_body(rows).ok()?))
    }
}

async fn send_results(mut publishing: mpsc::UnboundedReceiver<Publishing>, mut writer: StreamWriter) {
    let mut under_way = FuturesUnordered::new();
    loop {
        let mut results: Vec<PublishResult> = Vec::new();
        tokio::select! {
            next = publishing.recv() => match next {
                Some(published) => under_way.push(published),
                None => break,
            },
            Some(first) = under_way.next() => results.push(first),
        }
        if results.is_empty() {
            continue;
        }
        while results.len() < RESULTS_PER_ITEM
            && let Some(Some(more)) = under_way.next().now_or_never()
        {
            results.push(more);
        }
        if writer.write(stream_items::seal(&results)).await.is_err() {
            return;
        }
    }
    while let Some(last) = under_way.next().await {
        if writer.write(stream_items::seal(&vec![last])).await.is_err() {
            return;
        }
    }
    // If the connection has ended, nobody waits for this.
    let _ = writer.finish();
}
