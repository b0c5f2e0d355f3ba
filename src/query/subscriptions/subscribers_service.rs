//! The open subscriptions of a node: their limits, their turns to compute, and who wakes them.
//!
//! Invariant: a subscription leaves nothing behind. Only a few compute at once, and cheap ones never wait behind expensive ones.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Modes;
use holdfast_model::quality::Record;
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, sleep_until};

use super::Reads;
use super::pace::Pace;
use super::watches::{SubscriptionId, Watches};
use crate::admission::ClientId;
use crate::serve::places_service::{Places, PoolPlace};
use crate::serve::query_service::QueryService;
use crate::settings::Settings;

/// Of one client: enough to hide the round trips to a cache. A plain query waits behind no more than twice these.
const CHEAP_IN_FLIGHT: usize = 16;

pub struct Subscribers {
    open: Mutex<OpenSubscriptions>,
    opened: Notify,
    is_stopping: watch::Sender<bool>,
    cheap: Places,
    expensive: Places,
}

#[derive(Default)]
struct OpenSubscriptions {
    watches: Watches,
    wakers: HashMap<SubscriptionId, Arc<Notify>>,
    of_client: HashMap<ClientId, usize>,
    last_id: SubscriptionId,
    /// Those of all answers that are not outdated.
    circumstances: Option<Circumstances>,
}

/// What any answer depends on, besides its reads.
#[derive(Clone)]
struct Circumstances {
    catalog: Arc<Catalog>,
    modes: Modes,
    /// Days expire.
    today: Day,
}

impl Circumstances {
    fn of(service: &QueryService) -> Self {
        let catalog = service.catalog();
        let today = catalog.calendar().day_of(service.now_ms().saturating_mul(1_000));
        Self { catalog, modes: service.modes(), today }
    }
}

impl PartialEq for Circumstances {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.catalog, &other.catalog) && (self.modes, self.today) == (other.modes, other.today)
    }
}

impl OpenSubscriptions {
    fn notice(&mut self, present: Circumstances) {
        if self.circumstances.as_ref() != Some(&present) {
            self.circumstances = Some(present);
            self.watches.outdate_all();
            self.wakers.values().for_each(|waker| waker.notify_one());
        }
    }
}

impl Subscribers {
    pub fn new(settings: &Settings) -> Self {
        let expensive = settings.client_expensive_in_flight.max(2);
        Self {
            open: Mutex::default(),
            opened: Notify::new(),
            is_stopping: watch::Sender::new(false),
            cheap: Places::new(CHEAP_IN_FLIGHT, 2 * CHEAP_IN_FLIGHT),
            expensive: Places::new(expensive / 2, expensive),
        }
    }

    /// Ends all subscriptions, and refuses new ones.
    pub fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Waits until there are subscriptions, and gives the partitions that they depend on.
    pub(super) async fn wanted_partitions(&self, service: &QueryService) -> Vec<PartitionId> {
        loop {
            {
                let mut open = lock(&self.open);
                open.notice(Circumstances::of(service));
                let wanted =
                    (0..service.partitions).map(PartitionId).filter(|it| open.watches.is_wanted(*it)).collect();
                if !open.wakers.is_empty() {
                    return wanted;
                }
            }
            self.opened.notified().await;
        }
    }

    pub(super) fn known(&self, partition: PartitionId) -> Option<OwnerStateId> {
        lock(&self.open).watches.known(partition)
    }

    pub(super) fn reads_sinks(&self, partition: PartitionId) -> bool {
        lock(&self.open).watches.reads_sinks(partition)
    }

    pub(super) fn news_of_sink(&self, partition: PartitionId, record: Arc<Record>) -> Option<OwnerChanges> {
        lock(&self.open).watches.news_of_sink(partition, record)
    }

    pub(super) fn update(&self, partition: PartitionId, news: Option<OwnerChanges>, now_ms: i64) {
        let mut open = lock(&self.open);
        let outdated = open.watches.update(partition, news, now_ms);
        outdated.iter().filter_map(|id| open.wakers.get(id)).for_each(|waker| waker.notify_one());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionRefusal {
    Stopping,
    /// With the limit.
    OfNode(usize),
    OfClient(usize),
}

/// One subscription's place, until it is dropped.
pub struct OpenSubscription {
    service: Arc<QueryService>,
    id: SubscriptionId,
    client: ClientId,
    waker: Arc<Notify>,
}

/// When a subscription computes next.
pub struct SubscriptionSchedule {
    pace: Pace,
    not_before: Instant,
    /// Even if nothing is heard of.
    due_ms: Option<i64>,
}

/// One computation of an answer.
pub struct Computation {
    circumstances: Circumstances,
    began: Instant,
    began_ms: i64,
}

/// What a computation has given.
pub struct ComputationOutcome {
    /// `None`: it has failed.
    pub reads: Option<Reads>,
    pub valid_until_ms: Option<i64>,
    pub has_changed: bool,
}

impl Default for SubscriptionSchedule {
    fn default() -> Self {
        Self { pace: Pace::default(), not_before: instant(), due_ms: None }
    }
}

impl OpenSubscription {
    pub fn new(service: Arc<QueryService>, client: ClientId) -> Result<Self, SubscriptionRefusal> {
        let (all, settings) = (&service.subscribers, service.settings());
        let mut open = lock(&all.open);
        if *all.is_stopping.borrow() {
            return Err(SubscriptionRefusal::Stopping);
        }
        if open.of_client.get(&client).copied().unwrap_or(0) >= settings.client_subscriptions {
            return Err(SubscriptionRefusal::OfClient(settings.client_subscriptions));
        }
        if open.wakers.len() >= settings.subscriptions {
            return Err(SubscriptionRefusal::OfNode(settings.subscriptions));
        }
        open.last_id += 1;
        let (id, waker) = (open.last_id, Arc::new(Notify::new()));
        *open.of_client.entry(client).or_default() += 1;
        open.wakers.insert(id, waker.clone());
        drop(open);
        all.opened.notify_one();
        Ok(Self { service, id, client, waker })
    }

    pub fn service(&self) -> &QueryService {
        &self.service
    }

    pub fn client(&self) -> ClientId {
        self.client
    }

    pub async fn stopped(&self) {
        // The sender lives as long as the service.
        let _ = self.service.subscribers.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await.is_ok();
    }

    /// Waits until the answer is to be computed again.
    pub async fn due(&self, schedule: &SubscriptionSchedule) {
        sleep_until(schedule.not_before.into()).await;
        while !lock(&self.service.subscribers.open).watches.is_outdated(self.id) {
            match schedule.due_ms.map(|due_ms| due_ms.saturating_sub(self.service.now_ms())) {
                None => self.waker.notified().await,
                Some(..=0) => return,
                Some(wait_ms) => tokio::select! {
                    () = self.waker.notified() => {}
                    () = sleep(Duration::from_millis(wait_ms.unsigned_abs())) => {}
                },
            }
        }
    }

    /// To be held while it computes.
    pub async fn turn(&self, schedule: &SubscriptionSchedule) -> PoolPlace {
        let all = &self.service.subscribers;
        if schedule.pace.is_expensive() {
            return all.expensive.take(self.client).await;
        }
        let place = all.cheap.take(self.client).await;
        // A cheap query may never wait, so thousands in a row would keep the worker from its other connections.
        yield_now().await;
        place
    }

    pub fn begin(&self) -> Computation {
        Computation {
            circumstances: Circumstances::of(&self.service),
            began: instant(),
            began_ms: self.service.now_ms(),
        }
    }

    /// Watches what the computation has read, and plans the next one.
    pub fn end(&self, computation: Computation, outcome: ComputationOutcome, schedule: &mut SubscriptionSchedule) {
        let Computation { circumstances, began, began_ms } = computation;
        let (cost, now_ms) = (began.elapsed(), self.service.now_ms());
        let depends_on_now = outcome.reads.as_ref().is_some_and(|reads| reads.depends_on_now);
        let mut open = lock(&self.service.subscribers.open);
        open.notice(Circumstances::of(&self.service));
        let holds = match outcome.reads {
            Some(mut reads) => {
                if open.circumstances != Some(circumstances) {
                    reads.retry();
                }
                open.watches.watch(self.id, reads, [began_ms, now_ms])
            }
            None => {
                open.watches.forget(self.id);
                false
            }
        };
        drop(open);
        let pace = &mut schedule.pace;
        pace.computed(cost, outcome.has_changed, holds);
        let by_clock_ms = depends_on_now.then(|| pace.next_tick_ms(began_ms));
        schedule.due_ms = [pace.retry_ms(now_ms), by_clock_ms, outcome.valid_until_ms].into_iter().flatten().min();
        schedule.not_before = instant() + pace.pause();
    }

    /// As of when the last answer is known to be true.
    pub fn as_of_ms(&self) -> Option<i64> {
        let watches = &mut lock(&self.service.subscribers.open).watches;
        let as_of_ms = watches.as_of_ms(self.id, self.service.now_ms());
        if watches.is_outdated(self.id) {
            self.waker.notify_one();
        }
        as_of_ms
    }
}

impl Drop for OpenSubscription {
    fn drop(&mut self) {
        let mut open = lock(&self.service.subscribers.open);
        open.watches.forget(self.id);
        open.wakers.remove(&self.id);
        let count = open.of_client.get_mut(&self.client).expect("a client with a subscription is remembered");
        *count -= 1;
        if *count == 0 {
            open.of_client.remove(&self.client);
        }
    }
}
