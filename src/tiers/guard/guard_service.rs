//! Runs one tier's breaker: records how calls end, probes the tier, and wakes callers when its condition changes.
//!
//! Invariant: no call waits for a tier that is refused, except a publication for the next store. There is one probe at a time, and no
//! call waits for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Tier;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::{info, warn};

use super::breaker::{Breaker, Fallback, GuardedCall, Settings};
use crate::ownership::Ownership;
use crate::{TierError, TierFuture};

/// Waits are reported to the breaker in this many parts of the silence. However long this process was paused, that counts as
/// one part: it is not the tier's silence.
const CHECKS_PER_SILENCE: u32 = 10;

/// A tier as this process sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TierCondition {
    /// Why calls are refused, if they are.
    pub refusal: Option<Arc<str>>,
    /// What is wrong with the tier itself.
    pub trouble: Option<Arc<str>>,
    /// The tier has not answered anybody for a while. It may yet.
    pub silent: bool,
    /// How often the tier was refused and then used again.
    pub returns: u64,
}

/// One tier's breaker, with its clock and its callers.
pub struct TierGuard {
    tier: Tier,
    settings: Settings,
    clock: Clock,
    breaker: Mutex<Breaker>,
    condition: watch::Sender<TierCondition>,
    /// The next probe may be due earlier than the prober thinks.
    wake_prober: Notify,
    /// All calls, without probes and calls that only wait for something to happen.
    calls: AtomicU64,
    /// If the tier is a service.
    ownership: OnceLock<Arc<Ownership>>,
}

/// A harmless call to a tier, about a partition.
pub type Probe = Arc<dyn Fn(PartitionId) -> TierFuture<'static, ()> + Send + Sync>;

/// Probes the tier until it is dropped.
pub struct Prober(JoinHandle<()>);

impl Drop for Prober {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl TierGuard {
    pub fn new(tier: Tier, settings: Settings, clock: Clock) -> Arc<Self> {
        // Hot has all that the cache has; an owner may not have all that hot has.
        let fallback = if tier == Tier::Cache { Fallback::AsGood } else { Fallback::Lesser };
        let breaker = Mutex::new(Breaker::new(settings, fallback));
        let (condition, wake_prober, calls) = (watch::Sender::default(), Notify::new(), AtomicU64::new(0));
        Arc::new(Self { tier, settings, clock, breaker, condition, wake_prober, calls, ownership: OnceLock::new() })
    }

    /// From now on, another cluster's service counts as unavailable.
    pub fn respect(&self, ownership: Arc<Ownership>) {
        self.ownership.get_or_init(|| ownership);
    }

    fn check_ownership(&self) -> Result<(), TierError> {
        self.ownership.get().and_then(|it| it.refusal()).map_or(Ok(()), |reason| Err(self.refused(&reason)))
    }

    pub fn is_in_use(&self) -> bool {
        self.condition.borrow().refusal.is_none() && self.check_ownership().is_ok()
    }

    /// Not by an operator, and not because it is another cluster's.
    pub fn is_refused_for_failures(&self) -> bool {
        self.condition.borrow().trouble.is_some() && self.check_ownership().is_ok()
    }

    pub fn tier(&self) -> Tier {
        self.tier
    }

    /// How many calls the tier got from this process.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    pub fn condition(&self) -> watch::Receiver<TierCondition> {
        self.condition.subscribe()
    }

    /// Takes the tier out of use for an operator's reason; `None` puts it back.
    pub fn hold(&self, reason: Option<&str>) {
        self.update(|breaker, now_ms| match reason {
            Some(reason) if breaker.trouble().is_none() && breaker.refusal().is_some_and(|now| **now == *reason) => {}
            Some(reason) => breaker.force_open(reason),
            None => breaker.reset(now_ms),
        });
        self.wake_prober.notify_one();
    }

    /// Changes the breaker, and publishes the tier's condition if that has changed.
    fn update<T>(&self, change: impl FnOnce(&mut Breaker, i64) -> T) -> T {
        let mut breaker = lock(&self.breaker);
        let (result, tier) = (change(&mut breaker, self.clock.now_ms()), self.tier.name());
        // Under the lock, so that the newest condition is the last one published.
        let before = self.condition.borrow();
        let is_as_before = breaker.refusal() == before.refusal.as_ref() && breaker.returns() == before.returns;
        if is_as_before && breaker.is_silent() == before.silent {
            return result;
        }
        match (&before.refusal, breaker.refusal()) {
            (None, Some(reason)) => warn!(tier, reason = &**reason, "tier taken out of use"),
            (Some(_), None) => info!(tier, "tier in use again"),
            _ => {}
        }
        drop(before);
        let (refusal, trouble) = (breaker.refusal().cloned(), breaker.trouble().cloned());
        let (silent, returns) = (breaker.is_silent(), breaker.returns());
        self.condition.send_replace(TierCondition { refusal, trouble, silent, returns });
        result
    }

    fn refused(&self, reason: &str) -> TierError {
        TierError::Unavailable { tier: self.tier.name(), reason: reason.to_owned() }
    }

    /// Lets a call through, whose caller reports its outcome to `ended`; or refuses it.
    pub fn admit(&self) -> Result<GuardedCall, TierError> {
        let call = self.admit_uncounted()?;
        self.calls.fetch_add(1, Ordering::Relaxed);
        Ok(call)
    }

    fn admit_uncounted(&self) -> Result<GuardedCall, TierError> {
        let call = lock(&self.breaker).call().map_err(|reason| self.refused(&reason))?;
        self.check_ownership().map(|()| call)
    }

    pub fn ended<T>(&self, call: GuardedCall, outcome: &Result<T, TierError>) {
        self.update(|breaker, now_ms| match outcome {
            Err(TierError::Unavailable { reason, .. }) => breaker.failed(now_ms, call, reason),
            Err(TierError::Busy { .. }) => breaker.inconclusive(now_ms, call),
            // Any other error is an answer, too.
            _ => breaker.answered(now_ms, call),
        });
        if matches!(outcome, Err(TierError::Unavailable { .. })) {
            self.wake_prober.notify_one();
        }
    }

    /// Makes a call unless the tier is refused. If it is refused during the call, the call is given up with its outcome
    /// unknown.
    pub fn call<'a, T: Send + 'a>(&'a self, make: impl FnOnce() -> TierFuture<'a, T>) -> TierFuture<'a, T> {
        self.run(self.admit(), make)
    }

    /// The same for a call that waits for something to happen, which is no work for the tier.
    pub fn wait<'a, T: Send + 'a>(&'a self, make: impl FnOnce() -> TierFuture<'a, T>) -> TierFuture<'a, T> {
        self.run(self.admit_uncounted(), make)
    }

    fn run<'a, T: Send + 'a>(
        &'a self,
        admitted: Result<GuardedCall, TierError>,
        make: impl FnOnce() -> TierFuture<'a, T>,
    ) -> TierFuture<'a, T> {
        let call = match admitted {
            Ok(call) => call,
            Err(error) => return std::future::ready(Err(error)).boxed(),
        };
        let made = make();
        async move {
            let mut condition = self.condition.subscribe();
            let outcome = tokio::select! {
                biased;
                outcome = made => outcome,
                reason = refusal(&mut condition) => Err(self.refused(&reason)),
            };
            self.ended(call, &outcome);
            outcome
        }
        .boxed()
    }

    /// The same for a call whose caller has a fallback: it also ends when the tier answers nobody, before the breaker opens.
    pub fn call_with_fallback<'a, T: Send + 'a>(
        &'a self,
        make: impl FnOnce() -> TierFuture<'a, T> + Send + 'a,
    ) -> TierFuture<'a, T> {
        async move {
            let (mut condition, mut answers) = (self.condition.subscribe(), lock(&self.breaker).answers());
            let mut called = self.call(make);
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut called => return outcome,
                    // The sender lives as long as `self`.
                    _ = condition.wait_for(|condition| condition.silent) => {
                        return Err(self.refused("it is not responding"));
                    }
                    () = sleep(self.check_interval()) => {
                        let mut breaker = lock(&self.breaker);
                        if breaker.request_probe(answers) {
                            self.wake_prober.notify_one();
                        }
                        answers = breaker.answers();
                    }
                }
            }
        }
        .boxed()
    }

    /// Resolves with how often the tier came back into use, once that is more than `seen`.
    pub fn returned(&self, seen: u64) -> BoxFuture<'static, u64> {
        let mut condition = self.condition.subscribe();
        async move {
            loop {
                let returns = condition.borrow_and_update().returns;
                if returns > seen {
                    return returns;
                }
                if condition.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        }
        .boxed()
    }

    /// To be called within a tokio runtime, on which the probes then run.
    pub fn start_probing(self: &Arc<Self>, partitions: u16, probe: Probe) -> Prober {
        let guard = self.clone();
        Prober(tokio::spawn(async move {
            // Partitions may be on several servers: each has its turn.
            for partition in (0..partitions.max(1)).cycle() {
                guard.probe_when_due(PartitionId(partition), &probe).await;
            }
        }))
    }

    /// An outage says more than a stamp that could not be read.
    fn check_probe(&self, outcome: Result<(), TierError>) -> Result<(), TierError> {
        match outcome {
            Err(TierError::Unavailable { .. }) => outcome,
            _ => self.check_ownership().and(outcome),
        }
    }

    fn check_interval(&self) -> Duration {
        self.settings.silence.duration() / CHECKS_PER_SILENCE
    }

    async fn probe_when_due(&self, partition: PartitionId, probe: &Probe) {
        let call = loop {
            if let Some(call) = self.update(|breaker, now_ms| breaker.start_probe(now_ms)) {
                break call;
            }
            let next_ms = lock(&self.breaker).next_probe_ms();
            let pause_ms = next_ms.map_or(i64::MAX, |next_ms| next_ms.saturating_sub(self.clock.now_ms()));
            // The clock may be set meanwhile, so no pause is longer than the longest between two probes.
            let most_ms = self.settings.probe.most.as_i64().max(1);
            tokio::select! {
                () = sleep(Duration::from_millis(pause_ms.clamp(1, most_ms) as u64)) => {}
                () = self.wake_prober.notified() => {}
            }
        };
        let (mut answer, interval) = (probe(partition), self.check_interval());
        let interval_ms = interval.as_millis() as i64;
        loop {
            tokio::select! {
                biased;
                outcome = &mut answer => return self.ended(call, &self.check_probe(outcome)),
                () = sleep(interval) => {
                    if !self.update(|breaker, now_ms| breaker.probe_waits(now_ms, call, interval_ms)) {
                        return;
                    }
                }
            }
        }
    }
}

/// Resolves when calls are refused, with the reason.
async fn refusal(condition: &mut watch::Receiver<TierCondition>) -> Arc<str> {
    loop {
        let refusal = condition.borrow_and_update().refusal.clone();
        if let Some(reason) = refusal {
            return reason;
        }
        if condition.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
#[path = "guard_service_tests.rs"]
mod tests;
