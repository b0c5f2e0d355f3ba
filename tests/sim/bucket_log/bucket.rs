//! A bucket in memory, and each store's unreliable way to it.
//!
//! Invariant: a request takes effect at one moment, or never. It may do so after its caller has given up, or has died.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use holdfast::tiers::cold::file_store::{FileStore, ListedFile};
use holdfast::tiers::{TierError, TierFuture};
use tokio::time::{Instant, sleep, sleep_until};

use super::LogBug;
use crate::random::Random;

type Objects = BTreeMap<String, Bytes>;

pub struct BucketState {
    pub objects: Objects,
    /// Of requests. As many lose their reply, and as many are slow.
    pub failing_percent: u64,
    random: Random,
}

#[derive(Clone)]
pub struct SimulatedBucket {
    state: Arc<Mutex<BucketState>>,
    bug: Option<LogBug>,
}

impl SimulatedBucket {
    pub fn new(seed: u64, bug: Option<LogBug>) -> Self {
        let state = BucketState { objects: Objects::new(), failing_percent: 0, random: Random::new(seed) };
        Self { state: Arc::new(Mutex::new(state)), bug }
    }

    pub fn state(&self) -> MutexGuard<'_, BucketState> {
        self.state.lock().unwrap()
    }

    pub fn connect(&self) -> Arc<BucketConnection> {
        Arc::new(BucketConnection { bucket: self.clone(), paused_until: Arc::new(Mutex::new(Instant::now())) })
    }
}

pub struct BucketConnection {
    bucket: SimulatedBucket,
    paused_until: Arc<Mutex<Instant>>,
}

/// What happens to one request.
struct Fate {
    there: Duration,
    back: Duration,
    arrives: bool,
    is_answered: bool,
}

impl Fate {
    fn draw(state: &mut BucketState) -> Self {
        let (percent, random) = (state.failing_percent, &mut state.random);
        let mut way = || {
            let most_ms = if random.percent(percent) { 4_000 } else { 30 };
            Duration::from_millis(random.between(1, most_ms) as u64)
        };
        Self { there: way(), back: way(), arrives: !random.percent(percent), is_answered: !random.percent(percent) }
    }
}

impl BucketConnection {
    /// Its requests and their replies wait, as those of a process that is stopped.
    pub fn pause(&self, time: Duration) {
        *self.paused_until.lock().unwrap() = Instant::now() + time;
    }

    fn has(&self, bug: LogBug) -> bool {
        self.bucket.bug == Some(bug)
    }

    fn request<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Objects) -> T + Send + 'static,
    ) -> TierFuture<'static, T> {
        let (bucket, paused_until) = (self.bucket.clone(), self.paused_until.clone());
        let fate = Fate::draw(&mut bucket.state());
        let travel = move |time| {
            let paused_until = paused_until.clone();
            async move {
                sleep(time).await;
                let until = *paused_until.lock().unwrap();
                sleep_until(until).await;
            }
        };
        let on_its_way = tokio::spawn(async move {
            travel(fate.there).await;
            let reply = fate.arrives.then(|| work(&mut bucket.state().objects));
            travel(fate.back).await;
            reply.filter(|_| fate.is_answered)
        });
        let no_reply = || TierError::Unavailable { tier: "cold", reason: "no reply".into() };
        on_its_way.map(move |reply| reply.ok().flatten().ok_or_else(no_reply)).boxed()
    }
}

impl FileStore for BucketConnection {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        let path = path.to_owned();
        // Only in a pause, so that stores can take over at all.
        let overlooks = self.has(LogBug::SuccessorOverlooked) && *self.paused_until.lock().unwrap() > Instant::now();
        self.request(move |objects| objects.get(&path).filter(|_| !overlooks).cloned())
    }

    fn put<'a>(&'a self, path: &'a str, _: Bytes) -> TierFuture<'a, ()> {
        panic!("{path} may be overwritten")
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        let (path, overwrites) = (path.to_owned(), self.has(LogBug::NoCondition));
        let created = self.request(move |objects| {
            let is_free = overwrites || !objects.contains_key(&path);
            if is_free {
                objects.insert(path, bytes);
            }
            is_free
        });
        async move {
            match created.await {
                Ok(false) if self.has(LogBug::ConflictIsSuccess) => Ok(true),
                Err(_) if self.has(LogBug::FailedWriteIsDone) => Ok(true),
                outcome => outcome,
            }
        }
        .boxed()
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        let (path, bug) = (path.to_owned(), self.bucket.bug);
        self.request(move |objects| match bug {
            Some(LogBug::NothingIsRemoved) => {}
            // Names count down, so these are all earlier objects.
            Some(LogBug::FencesAreRemoved) => drop(objects.split_off(&path)),
            _ => drop(objects.remove(&path)),
        })
    }

    fn list<'a>(&'a self, _: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        self.request(|objects| objects.keys().map(|path| ListedFile { path: path.clone(), written_ms: 0 }).collect())
    }
}
