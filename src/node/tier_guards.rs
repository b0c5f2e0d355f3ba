//! The circuit breakers of this node's tiers: their probes and reports, and operators' decisions about them.
//!
//! Invariant: a tier that an operator has taken out of service is not used here. If the decision has an end, it ends in
//! time, with or without masters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use holdfast_config::Config;
use holdfast_model::mode::Tier;
use holdfast_model::task::Role;
use holdfast_model::units::Millis;
use holdfast_net::peers::DirectoryWatch;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::{Metrics, TierLabel};
use holdfast_tiers::guard::breaker;
use holdfast_tiers::guard::guard_service::TierGuard;
use holdfast_tiers::guard::guarded_service::ProbeScope;
use tokio::time::sleep;

/// One for each tier, and for each server of hot. A tier has failed once all of its servers have.
#[derive(Clone)]
pub struct TierGuards(Arc<[Arc<TierGuard>]>);

/// Nobody waits for cold as for the others, and some stores bill each request: all times are this many times as long.
const PATIENCE_WITH_COLD: u64 = 10;

fn settings_for(tier: Tier, config: &Config) -> breaker::Settings {
    let settings = config.breaker;
    if tier != Tier::Cold {
        // A store that moves is back within seconds, so the pauses do not grow.
        let most = if config.tiers.is_store_a_task() { settings.probe.first } else { settings.probe.most };
        return breaker::Settings { probe: Backoff { most, ..settings.probe }, ..settings };
    }
    let longer = |time: Millis| Millis(time.0.saturating_mul(PATIENCE_WITH_COLD));
    let breaker::Settings { failures, within, idle, silence, probe, successes } = settings;
    let probe = Backoff {
        first: longer(probe.first),
        most: longer(if config.tiers.is_store_a_task() { probe.first } else { probe.most }),
    };
    breaker::Settings {
        failures,
        within: longer(within),
        idle: longer(idle),
        silence: longer(silence),
        probe,
        successes,
    }
}

/// Nodes whose roles use a tier have to probe it: there may be no calls for a while, but its state must be known. Gates look into hot
/// and the cache now and then, to tell clients whether answers have their rows.
pub fn probe_scope(roles: &BTreeSet<Role>, tier: Tier, partitions: u16) -> ProbeScope {
    let looks = |role: &Role| *role == Role::Gate && matches!(tier, Tier::Hot | Tier::Cache);
    roles.iter().any(|role| role.uses(tier) || looks(role)).then_some(partitions)
}

impl TierGuards {
    pub fn new(config: &Config, clock: &Clock) -> Self {
        let tiers = Tier::ALL.into_iter().chain(config.tiers.hot.urls.iter().skip(1).map(|_| Tier::Hot));
        Self(tiers.map(|tier| TierGuard::new(tier, settings_for(tier, config), clock.clone())).collect())
    }

    /// Of a tier with one server.
    pub fn first(&self, tier: Tier) -> &Arc<TierGuard> {
        &self.0[tier as usize]
    }

    pub fn of(&self, tier: Tier) -> impl Iterator<Item = &Arc<TierGuard>> {
        self.0.iter().filter(move |guard| guard.tier() == tier)
    }

    /// What is wrong with a tier, as this node sees it.
    pub fn trouble(&self, tier: Tier) -> Option<String> {
        self.of(tier)
            .map(|guard| guard.condition().borrow().trouble.as_ref().map(ToString::to_string))
            .reduce(Option::and)?
    }

    /// Does this node do without the tier now?
    pub fn is_refused(&self, tier: Tier) -> bool {
        self.of(tier).all(|guard| guard.condition().borrow().refusal.is_some())
    }

    /// Calls `changed` whenever a tier fails or is back, for as long as the node runs.
    pub async fn watch(self, changed: impl AsyncFn()) {
        let mut stands: Vec<_> = self.0.iter().map(|guard| guard.condition()).collect();
        loop {
            let any = select_all(stands.iter_mut().map(|stand| Box::pin(stand.changed())));
            // Fails only if a guard was dropped, and `self` holds them all.
            if any.await.0.is_err() {
                return;
            }
            changed().await;
        }
    }

    /// Carries out operators' decisions, and exports the modes of the tiers, for as long as the node runs.
    pub async fn follow(self, mut directories: DirectoryWatch, clock: Clock, metrics: Metrics) {
        loop {
            let now_ms = clock.now_ms();
            let directory = directories.borrow_and_update().clone();
            for (tier, mode) in &directory.modes {
                metrics.tier_mode.get_or_create(&TierLabel { tier: tier.name() }).set(mode.number());
            }
            let holds = || directory.holds.iter().filter(|hold| hold.until_ms.is_none_or(|until_ms| until_ms > now_ms));
            for guard in self.0.iter() {
                guard.hold(holds().find(|hold| hold.tier == guard.tier()).map(|hold| hold.reason.as_str()));
            }
            let end_ms = holds().filter_map(|hold| hold.until_ms).min();
            let end = async {
                match end_ms {
                    Some(end_ms) => sleep(Duration::from_millis(end_ms.saturating_sub(now_ms).max(1) as u64)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = directories.changed() => if changed.is_err() { return },
                () = end => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use holdfast_model::mode::{Hold, Mode};
    use holdfast_net::control::Directory;

    const SETTINGS: breaker::Settings = breaker::Settings {
        failures: 3,
        within: Millis(2_000),
        idle: Millis(200),
        silence: Millis(500),
        probe: Backoff { first: Millis(100), most: Millis(1_000) },
        successes: 2,
    };
    const SOON: Duration = Duration::from_secs(10);

    #[actix_rt::test]
    async fn an_operators_drill_is_obeyed_and_ends_though_no_master_says_so() {
        let (guards, metrics) = (
            TierGuards(Tier::ALL.map(|tier| TierGuard::new(tier, SETTINGS, Clock::System)).into()),
            Metrics::default(),
        );
        let until_ms = Some(Clock::System.now_ms() + 300);
        let holds = vec![Hold { tier: Tier::Hot, reason: "drill by an operator".to_owned(), until_ms }];
        let modes = vec![(Tier::Hot, Mode::Degraded)];
        let (_masters, directories) = watch::channel(Arc::new(Directory { modes, holds, ..Directory::default() }));
        let obeying = tokio::spawn(guards.clone().follow(directories, Clock::System, metrics.clone()));
        let hot = guards.first(Tier::Hot);
        let mut stand = hot.condition();
        let held = tokio::time::timeout(SOON, stand.wait_for(|stand| stand.refusal.is_some())).await;
        assert!(
            held.is_ok_and(|stand| stand.is_ok_and(|stand| stand.refusal.as_deref() == Some("drill by an operator")))
        );
        assert!(metrics.encode().contains("holdfast_tier_mode{tier=\"hot\"} 1"));
        let over = tokio::time::timeout(SOON, stand.wait_for(|stand| stand.refusal.is_none())).await;
        assert!(over.is_ok());
        obeying.abort();
    }
}
