//! Gathers what callers publish, and writes it as the log's next object. Buckets bill each request, so requests are paced.
//!
//! Invariant: one object is being written, and its request is repeated until the outcome is known. A caller is answered only by a
//! request that began after its call.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::timer_instant;
use holdfast_runtime::locks::lock;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::object::LogHeader;
use super::write_times::WriteTimes;
use super::{LogOptions, S3Mq, SLOW_REQUEST, TIER, unavailable};
use crate::TierError;
use crate::mq::Offset;

/// So much is worth a request at once.
const PROMPT_BYTES: usize = 1 << 20;
/// Heartbeats alone wait for so many intervals.
const HEARTBEAT_INTERVALS: u32 = 3;
/// Failed attempts before callers are refused. Buckets fail a request now and then.
const QUIET_ATTEMPTS: u32 = 2;
const RETRY: Duration = Duration::from_millis(200);

type Reply<T> = oneshot::Sender<Result<T, TierError>>;

#[derive(Default)]
pub struct LogWriter {
    backlog: Mutex<Backlog>,
    changed: Notify,
    times: Mutex<WriteTimes>,
    /// From then on the bucket counts as slow, until a request ends in time.
    slow_from: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Backlog {
    batches: VecDeque<((PartitionId, Batch), Reply<Offset>)>,
    bytes: usize,
    has_rows: bool,
    confirmations: Vec<Reply<Instant>>,
    /// The last object that may go.
    trim: Option<LogHeader>,
    /// Calls are refused meanwhile.
    trouble: Option<TierError>,
}

impl Backlog {
    /// The pause between the last object and the next. `None`: there is nothing to write.
    fn pause(&self, interval: Duration) -> Option<Duration> {
        match self.bytes {
            0 if self.trim.is_none() => None,
            PROMPT_BYTES.. => Some(Duration::ZERO),
            _ if self.has_rows => Some(interval),
            _ => Some(interval * HEARTBEAT_INTERVALS),
        }
    }

    fn take_batches(&mut self, bytes: usize) -> (Vec<(PartitionId, Batch)>, Vec<Reply<Offset>>) {
        let (mut taken, left) = (Vec::new(), self.bytes.saturating_sub(bytes));
        while self.bytes > left
            && let Some(next) = self.batches.pop_front()
        {
            self.bytes -= next.0.1.size();
            taken.push(next);
        }
        self.has_rows &= !self.batches.is_empty();
        taken.into_iter().unzip()
    }
}

fn answer<T>(replies: impl IntoIterator<Item = Reply<T>>, mut result: impl FnMut(usize) -> Result<T, TierError>) {
    // A caller may have stopped waiting.
    replies.into_iter().enumerate().for_each(|(at, reply)| drop(reply.send(result(at))));
}

async fn outcome<T>(queued: Result<oneshot::Receiver<Result<T, TierError>>, TierError>) -> Result<T, TierError> {
    queued?.await.unwrap_or_else(|_| Err(unavailable("the store has stopped")))
}

impl LogWriter {
    pub fn check(&self) -> Result<(), TierError> {
        lock(&self.backlog).trouble.clone().map_or(Ok(()), Err)
    }

    pub fn is_slow(&self) -> bool {
        lock(&self.slow_from).is_some_and(|from| from <= timer_instant())
    }

    /// The batch takes its place within this call.
    pub fn publish(
        &self,
        partition: PartitionId,
        batch: Batch,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Offset, TierError>> + use<> {
        outcome(self.enqueue(|backlog, reply| {
            if backlog.bytes >= max_bytes {
                return Err(TierError::Busy { tier: TIER, reason: "too many batches wait for the bucket".into() });
            }
            backlog.bytes += batch.size();
            backlog.has_rows |= batch.header.rows > 0;
            backlog.batches.push_back(((partition, batch), reply));
            Ok(())
        }))
    }

    /// A moment after this call at which no other store had taken over.
    pub async fn confirm(&self) -> Result<Instant, TierError> {
        outcome(self.enqueue(|backlog, reply| {
            backlog.confirmations.push(reply);
            Ok(())
        }))
        .await
    }

    pub fn trim_through(&self, last: LogHeader) {
        lock(&self.backlog).trim = Some(last);
        self.changed.notify_one();
    }

    /// Fails the calls that wait, and all later ones until a request succeeds.
    pub fn refuse(&self, error: &TierError) {
        let mut backlog = lock(&self.backlog);
        let refusing = Backlog { trouble: Some(error.clone()), trim: backlog.trim.take(), ..Backlog::default() };
        let waiting = std::mem::replace(&mut *backlog, refusing);
        answer(waiting.batches.into_iter().map(|(_, reply)| reply), |_| Err(error.clone()));
        answer(waiting.confirmations, |_| Err(error.clone()));
    }

    fn enqueue<T>(
        &self,
        add: impl FnOnce(&mut Backlog, Reply<T>) -> Result<(), TierError>,
    ) -> Result<oneshot::Receiver<Result<T, TierError>>, TierError> {
        let (mut backlog, (reply, result)) = (lock(&self.backlog), oneshot::channel());
        backlog.trouble.clone().map_or(Ok(()), Err)?;
        add(&mut backlog, reply)?;
        self.changed.notify_one();
        Ok(result)
    }

    /// Ends if another store has taken over, or the disk fails.
    pub async fn run(&self, mq: &S3Mq) -> Result<Infallible, TierError> {
        let (mut last_write, mut last_request) = (timer_instant(), timer_instant());
        loop {
            let is_write = self.next_turn(last_write, last_request, mq.options.interval).await;
            let mut confirmations = std::mem::take(&mut lock(&self.backlog).confirmations);
            let fail = |error: &TierError| answer(confirmations.drain(..), |_| Err(error.clone()));
            last_request = timer_instant();
            if is_write {
                last_write = last_request;
                self.write(mq, fail).await?;
            } else {
                let newest = mq.tail.newest().number;
                self.insist(&mq.options, 0, || mq.bucket.confirm_newest(newest), fail).await?;
            }
            answer(confirmations, |_| Ok(last_request));
        }
    }

    /// Waits until a request is due. True: a write, which also confirms.
    async fn next_turn(&self, last_write: Instant, last_request: Instant, interval: Duration) -> bool {
        loop {
            let (write, confirmation) = {
                let backlog = lock(&self.backlog);
                let write = backlog.pause(interval).map(|pause| pause.saturating_sub(last_write.elapsed()));
                (write, backlog.confirmations.first().map(|_| interval.saturating_sub(last_request.elapsed())))
            };
            match write.into_iter().chain(confirmation).min() {
                Some(Duration::ZERO) => return write == Some(Duration::ZERO),
                Some(pause) => drop(timeout(pause, self.changed.notified()).await),
                None => self.changed.notified().await,
            }
        }
    }

    async fn write(&self, mq: &S3Mq, mut fail: impl FnMut(&TierError)) -> Result<(), TierError> {
        let mut header = LogHeader { removed: mq.trimmer.removed(), ..mq.tail.newest().next() };
        let bytes = lock(&self.times).object_bytes();
        let (batches, mut replies) = lock(&self.backlog).take_batches(bytes);
        if let Some(last) = lock(&self.backlog).trim.take().filter(|last| last.number >= header.oldest) {
            header.trim_through(&last);
        }
        let (object, offsets) = header.seal(&batches);
        drop(batches);
        let fail = |error: &TierError| {
            answer(replies.drain(..), |_| Err(error.clone()));
            fail(error);
        };
        let put = || mq.bucket.put(header.number, object.clone());
        let took = self.insist(&mq.options, object.len(), put, fail).await?;
        lock(&self.times).add(object.len(), took);
        mq.written(&header, &object)?;
        answer(replies, |at| Ok(offsets[at]));
        Ok(())
    }

    /// Repeats a request for as long as the bucket is unavailable. Callers do not wait for that: `fail` answers them. Gives the time
    /// of the attempt that succeeded.
    async fn insist<F: Future<Output = Result<(), TierError>>>(
        &self,
        options: &LogOptions,
        bytes: usize,
        request: impl Fn() -> F,
        mut fail: impl FnMut(&TierError),
    ) -> Result<Duration, TierError> {
        let times = *lock(&self.times);
        let (slow_from, limit) = (timer_instant() + SLOW_REQUEST + times.allowance(bytes), options.timeout);
        lock(&self.slow_from).get_or_insert(slow_from);
        let mut give_up = |error: &TierError| {
            self.refuse(error);
            fail(error);
        };
        let (mut late, mut failures) = (pin!(sleep(limit + times.allowance(bytes)).fuse()), 0);
        let took = loop {
            let mut attempt = pin!(hedged(&request, times.overdue(bytes)));
            let result = tokio::select! {
                biased;
                result = &mut attempt => result,
                () = &mut late => {
                    give_up(&unavailable(format!("the bucket did not answer within {} ms", limit.as_millis())));
                    attempt.await
                }
            };
            match result {
                Ok(took) => break took,
                Err(error) if !error.is_retryable() => return Err(error),
                Err(error) if failures >= QUIET_ATTEMPTS => give_up(&error),
                Err(_) => failures += 1,
            }
            sleep(RETRY).await;
        };
        lock(&self.backlog).trouble = None;
        lock(&self.slow_from).take_if(|_| timer_instant() < slow_from);
        Ok(took)
    }
}

/// Makes a request, and beside it a new one whenever the last is overdue. The first stays, since the bucket may just be slow, and
/// only its failure counts: it may be why the others fail.
async fn hedged<F: Future<Output = Result<(), TierError>>>(
    request: &impl Fn() -> F,
    overdue: Duration,
) -> Result<Duration, TierError> {
    let timed = || async {
        let began = timer_instant();
        request().await.map(|()| began.elapsed())
    };
    let further = async {
        sleep(overdue).await;
        loop {
            match timeout(overdue, timed()).await {
                Ok(Ok(took)) => return took,
                Ok(Err(_)) => sleep(overdue).await,
                Err(_) => {}
            }
        }
    };
    tokio::select! {
        biased;
        result = timed() => result,
        took = further => Ok(took),
    }
}
