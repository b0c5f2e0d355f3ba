//! Compares the catalog of masters that start with what the tiers show, and keeps their record in cold storage afterwards.
//!
//! Invariant: masters that start give out no epoch before that comparison, and new ones none before the tiers have answered. What they have
//! lost they take back only from their own cluster, and only at their start: two groups of masters never outbid each other (design I5).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_config::{Config, TierKind};
use holdfast_master::master_service::MasterHandle;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::block::MetricTableId;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::cluster_record::{ClusterRecord, MasterDecisions, StoreState};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::Epoch;
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::push_history::RestorePoint;
use holdfast_model::store_claim::{StoreClaim, StoreOrigin};
use holdfast_model::task::NodeName;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_net::peers::DirectoryWatch;
use holdfast_runtime::clock::instant;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::TierError;
use holdfast_tiers::mq::s3::LogBucket;
use holdfast_tiers::remote::server::server_service::LocalTiers;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::data_dir::DataDir;
use super::definitions::NodeDefinitions;
use super::service_stamps::ServiceStamps;
use super::tiers::Tiers;
use super::{record_store, wiring};

/// Masters that have a catalog go on without a tier that has not answered by then (design I7).
const TIER_TIMEOUT: Duration = Duration::from_secs(2);
/// For one attempt at a tier that they cannot go on without.
const NEEDED_TIMEOUT: Duration = Duration::from_secs(30);
/// Between attempts, at first and later.
const QUICK_RETRY: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);
/// Another master may reach what this one does not.
const STEP_ASIDE_AFTER: Duration = Duration::from_secs(10);
/// A record in which only checkpoints and marks have moved is written so seldom.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

const FOREIGN: &str = "the services hold another cluster's state, which these masters do not know: changes would be taken for ones that \
    were counted before. Start the masters with their former --data folders. If those are lost, stop all nodes and run `holdfast restore \
    --from-cold`. For a new cluster, name another [tiers.kv.redis] prefix, [tiers.cache.redis] prefix, [tiers.mq] topic, database of \
    [tiers.hot] and place of [tiers.cold]";

const FOREIGN_LOG: &str = "the bucket's folder belongs to another cluster. Give each cluster its own url in [tiers.cold] and \
    [tiers.mq]. To take it over, stop all its nodes, run `holdfast restore --from-cold`, and use new --data folders";

const EMPTIED: &str = "the tiers are empty, but these masters have used them: all would be counted from zero. Check the addresses in \
    [tiers]. If their data is lost, restore a backup; that and a new cluster need new --data folders";

/// What the node has to know of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum RecoveryState {
    #[default]
    Fine,
    /// The masters assign no task, for this reason.
    Waiting(String),
    /// The process has to end, for this reason.
    Refused(String),
}

pub struct RecordKeeper {
    master: MasterHandle,
    config: Config,
    /// Without circuit breakers: a node that is only a master would never close one again.
    tiers: LocalTiers,
    /// If mq is in a bucket. Then no store runs before the masters assign one.
    log: Option<LogBucket>,
    stamps: ServiceStamps,
    catalog: PresentCatalog,
    data: Arc<DataDir>,
    directories: DirectoryWatch,
    state: watch::Sender<RecoveryState>,
}

pub struct RunningKeeper {
    state: watch::Receiver<RecoveryState>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl RunningKeeper {
    /// Why the masters assign no task, and the way out.
    pub fn waits_for(&self) -> Option<String> {
        if let RecoveryState::Waiting(reason) = &*self.state.borrow() { Some(reason.clone()) } else { None }
    }

    pub async fn refused(&self) -> String {
        let mut state = self.state.clone();
        let found = state.wait_for(|state| matches!(state, RecoveryState::Refused(_))).await.map(|it| it.clone());
        if let Ok(RecoveryState::Refused(reason)) = found { reason } else { std::future::pending().await }
    }

    /// Writes the record once more if it is behind, unless the store takes long.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        if timeout(TIER_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

/// What the tiers have answered.
#[derive(Debug, Default)]
struct Survey {
    record: Option<ClusterRecord>,
    epochs: Vec<(Tier, Epoch)>,
    unanswered: Vec<(Tier, TierError)>,
}

#[derive(Default)]
struct Progress {
    /// Since when the masters wait, and whether cold is still to be compared.
    waiting_since: Option<Instant>,
    lacks_cold: bool,
    has_recovered: bool,
    /// For a new log. It stays the same in all attempts.
    log_id: Option<u64>,
    written: Option<(Instant, MasterDecisions)>,
}

/// Drops the checkpoints of sources whose tables can be read again. That is right whatever mq and the slaves have of them.
pub fn without_readable_sources(mut decisions: MasterDecisions, config: &Config) -> MasterDecisions {
    let is_readable = |name: &str| {
        config.sources.iter().any(|source| source.name == name && source.has_all_rows() && !source.url.is_empty())
    };
    decisions.checkpoints.retain(|name, _| !is_readable(name));
    decisions
}

impl Survey {
    /// All that the tiers show, with the later checkpoint of each source.
    fn found(&self, own: &MasterDecisions) -> MasterDecisions {
        let mut found = self.record.as_ref().map(|record| record.decisions.clone()).unwrap_or_default();
        found.last_epoch = self.epochs.iter().map(|(_, epoch)| *epoch).fold(found.last_epoch, Epoch::max);
        for (source, own) in &own.checkpoints {
            if found.checkpoints.get(source).is_none_or(|found| found.at_ms < own.at_ms) {
                found.checkpoints.insert(source.clone(), own.clone());
            }
        }
        found
    }

    fn is_released(&self) -> bool {
        self.record.as_ref().is_some_and(|it| it.state == StoreState::Released)
    }

    fn is_empty(&self) -> bool {
        self.record.is_none() && self.unanswered.is_empty() && self.epochs.iter().all(|(_, epoch)| *epoch == 0)
    }

    /// Have mq and kv answered, and are both empty?
    fn lacks_mq_and_kv(&self) -> bool {
        [Tier::Mq, Tier::Kv].into_iter().all(|tier| self.epochs.contains(&(tier, 0)))
    }

    /// Is what the masters lack their own cluster's? `id`: of the record that this node has last written.
    fn is_ours(&self, own: &MasterDecisions, id: Option<u64>, services: &BTreeSet<Tier>) -> bool {
        match &self.record {
            // Embedded tiers are reached only from within their cluster.
            Some(record) => {
                !services.contains(&Tier::Cold) || record.state == StoreState::Released || Some(record.id) == id
            }
            None => {
                own.last_epoch > 0 || !self.epochs.iter().any(|(tier, epoch)| *epoch > 0 && services.contains(tier))
            }
        }
    }
}

impl RecordKeeper {
    pub fn start(
        master: MasterHandle,
        config: &Config,
        (tiers, definitions): (&Tiers, &NodeDefinitions),
        data: Arc<DataDir>,
        directories: DirectoryWatch,
    ) -> RunningKeeper {
        let ((state, states), (stop, stopped)) = (watch::channel(RecoveryState::Fine), watch::channel(false));
        let (config, catalog) = (config.clone(), definitions.present.clone());
        let stamps = tiers.stamps.clone();
        let keeper =
            Self { master, config, tiers: tiers.local(), log: tiers.log(), stamps, catalog, data, directories, state };
        RunningKeeper { state: states, stop, task: actix_web::rt::spawn(keeper.run(stopped)) }
    }

    /// Ends if the masters must not go on, or after a last record once `stop` is set.
    async fn run(self, mut stop: watch::Receiver<bool>) {
        let (mut progress, mut reports) = (Progress::default(), self.master.report());
        loop {
            let is_last = *stop.borrow_and_update();
            reports.mark_unchanged();
            let pause = match self.decisions().await {
                Some((_, awaits_tiers)) if is_last && (awaits_tiers || progress.lacks_cold) => None,
                Some((_, awaits_tiers)) if awaits_tiers || progress.lacks_cold => {
                    match self.compare(&mut progress, awaits_tiers).await {
                        Ok(pause) => Some(pause),
                        Err(reason) => return drop(self.state.send_replace(RecoveryState::Refused(reason))),
                    }
                }
                Some((own, _)) if own.cluster_id.is_none() && own.cluster_version.has_sections() && !is_last => {
                    Some(self.choose_id().await)
                }
                Some((own, _)) => self.keep(&mut progress, own).await.err().map(|error| {
                    debug!(%error, "cannot write the cluster's record");
                    RETRY
                }),
                None => {
                    self.state.send_replace(RecoveryState::Fine);
                    (progress.waiting_since, progress.written) = (None, None);
                    None
                }
            };
            if is_last {
                return;
            }
            tokio::select! {
                () = sleep(pause.unwrap_or(CHECKPOINT_INTERVAL)) => {}
                Ok(()) = reports.changed(), if pause.is_none() => {}
                changed = stop.changed() => if changed.is_err() { return },
            }
        }
    }

    /// With whether the masters wait for the comparison. `None`: this master is not active.
    async fn decisions(&self) -> Option<(MasterDecisions, bool)> {
        match self.master.ask(MasterRequest::Decisions).await {
            MasterReply::Decisions { decisions, awaits_tiers } => Some((*decisions, awaits_tiers)),
            _ => None,
        }
    }

    /// Gives the pause before the next step.
    async fn choose_id(&self) -> Duration {
        let Ok(id) = getrandom::u64() else { return RETRY };
        let reply = self.master.ask(MasterRequest::SetClusterId(ClusterId(id))).await;
        if reply == MasterReply::Done { Duration::ZERO } else { QUICK_RETRY }
    }

    /// What the tiers show. Masters that have lost the cluster's id, and find it in no record, take it from the stamps.
    fn found(&self, survey: &Survey, own: &MasterDecisions, is_new: bool) -> MasterDecisions {
        let mut found = survey.found(own);
        // Others never had an id, so a stamp is not theirs.
        let may_have_lost_id = if is_new { own.lack(&found) } else { self.data.has_seen(ClusterVersion::SECTIONS) };
        if own.cluster_id.or(found.cluster_id).is_none()
            && (may_have_lost_id || survey.is_released())
            && let Some(stamp) = self.stamps.first()
        {
            found.cluster_id = Some(stamp);
            found.cluster_version = found.cluster_version.max(ClusterVersion::SECTIONS);
        }
        found
    }

    fn services(&self) -> BTreeSet<Tier> {
        let kinds = Tier::ALL.into_iter().zip(self.config.tiers.kinds());
        kinds.filter(|(_, (_, kind))| *kind != TierKind::Embedded).map(|(tier, _)| tier).collect()
    }

    /// The tiers without whose answer the masters do not go on.
    fn needed(&self, is_new: bool) -> BTreeSet<Tier> {
        match self.services() {
            _ if is_new => [Tier::Mq, Tier::Kv, Tier::Cold].into(),
            services if services.contains(&Tier::Mq) || services.contains(&Tier::Kv) => BTreeSet::new(),
            // No row moves without the node that has both, so it costs nothing to wait for it.
            _ => [Tier::Kv].into(),
        }
    }

    async fn survey(&self, is_new: bool, needed: &BTreeSet<Tier>) -> Survey {
        let table = self.catalog.now().metric_tables().first().map_or(MetricTableId(0), |table| table.id);
        let ask = async |tier: Tier| {
            let asked = async {
                let record = match tier {
                    Tier::Cold => record_store::read(&*self.tiers.cold).await,
                    _ => Ok(None),
                };
                let record = match record {
                    // These masters have what it said, and write it again.
                    Err(TierError::Damaged { .. }) if !is_new => None,
                    record => record?,
                };
                match self.log.as_ref().filter(|_| tier == Tier::Mq) {
                    Some(log) => Ok((record, ActorEpoch::from_number(log.epoch().await?.unwrap_or(0)).assignment)),
                    None => Ok((record, record_store::highest_epoch(&self.tiers, tier, table).await?)),
                }
            };
            let limit = match tier {
                _ if needed.contains(&tier) => NEEDED_TIMEOUT,
                _ if self.services().contains(&tier) => TIER_TIMEOUT,
                // A disk is busy while its node starts.
                _ => TIER_TIMEOUT * 4,
            };
            let late = |_| Err(TierError::Unavailable { tier: tier.name(), reason: "no answer".into() });
            (tier, timeout(limit, asked).await.unwrap_or_else(late))
        };
        let tiers = [
            (Tier::Mq, is_new),
            (Tier::Kv, self.log.is_none()),
            (Tier::Hot, self.log.is_none() || self.services().contains(&Tier::Hot)),
            (Tier::Cold, self.config.tiers.has_cold()),
        ];
        let mut survey = Survey::default();
        for (tier, answer) in join_all(tiers.into_iter().filter(|(_, is_asked)| *is_asked).map(|it| ask(it.0))).await {
            match answer {
                Ok((record, epoch)) => {
                    survey.record = survey.record.or(record);
                    survey.epochs.push((tier, epoch));
                }
                Err(error) => survey.unanswered.push((tier, error)),
            }
        }
        survey
    }

    /// Lets the masters go on, with what they have lost. Gives the pause before the next step; an error is why they must not go on.
    async fn compare(&self, progress: &mut Progress, awaits_tiers: bool) -> Result<Duration, String> {
        let since = *progress.waiting_since.get_or_insert_with(instant);
        let Some((own, _)) = self.decisions().await else { return Ok(QUICK_RETRY) };
        let is_new = own.last_epoch == 0 && awaits_tiers;
        let needed = self.needed(is_new);
        let survey = self.survey(is_new, &needed).await;
        self.stamps.read_missing(RETRY).await;
        // Read behind the tiers, the catalog has every epoch that they show, unless it was lost.
        let Some((own, _)) = self.decisions().await else { return Ok(QUICK_RETRY) };
        let cluster = &self.config.cluster;
        if let Some(reason) = survey.record.as_ref().and_then(|it| it.refusal(cluster.partitions, &cluster.timezone)) {
            return Err(format!("cannot start on the cold storage of [tiers.cold]: {reason}"));
        }
        // An embedded mq has the store's id. The second survey includes mq, from which all else may be made again (design I14).
        let has_used_services = !is_new && self.data.cluster_id().is_some() && self.services().contains(&Tier::Mq);
        if has_used_services && survey.is_empty() && self.survey(true, &needed).await.is_empty() {
            return Err(EMPTIED.to_owned());
        }
        let mut found = self.found(&survey, &own, is_new);
        let has_lost = own.lack(&found);
        let is_awaited = |tier: &Tier| {
            needed.contains(tier) || has_lost && *tier == Tier::Cold || !is_new && since.elapsed() < TIER_TIMEOUT
        };
        if let Some((_, error)) = survey.unanswered.iter().find(|(tier, _)| is_awaited(tier)) {
            return Ok(if awaits_tiers { self.wait(progress, error).await } else { RETRY });
        }
        if has_lost && !survey.is_ours(&own, self.data.cluster_id(), &self.services()) {
            return Err(if self.log.is_some() { FOREIGN_LOG } else { FOREIGN }.to_owned());
        }
        if let Some(reason) = self.stamps.other_than(own.cluster_id.or(found.cluster_id)) {
            return Err(reason);
        }
        if let Some(log) = self.log.as_ref().filter(|_| awaits_tiers) {
            match self.claim_log(log, progress, is_new, has_lost || survey.is_released()).await {
                Ok(MasterReply::Done) => {}
                Ok(MasterReply::OtherStore { .. }) => return Err(FOREIGN_LOG.to_owned()),
                Ok(_) => return Ok(QUICK_RETRY),
                Err(error) => return Ok(self.wait(progress, &error).await),
            }
        }
        if has_lost && let Err(error) = self.note_return_to_cold(&survey, &mut found).await {
            return Ok(self.wait(progress, &error).await);
        }
        if has_lost || awaits_tiers {
            let lost = has_lost.then(|| Box::new(without_readable_sources(found.clone(), &self.config)));
            if self.master.ask(MasterRequest::Recover(lost)).await != MasterReply::Done {
                return Ok(QUICK_RETRY);
            }
        }
        if has_lost {
            warn!(
                known_epoch = own.last_epoch,
                found_epoch = found.last_epoch,
                has_record = survey.record.is_some(),
                "the masters' log was lost or cut: they continue after the tiers' latest epochs, with the definitions \
                 and deleted keys of the record in cold storage. Captured tables are read again"
            );
        }
        self.state.send_replace(RecoveryState::Fine);
        progress.has_recovered |= has_lost;
        progress.lacks_cold = survey.unanswered.iter().any(|(tier, _)| *tier == Tier::Cold);
        Ok(if progress.lacks_cold { RETRY } else { Duration::ZERO })
    }

    /// New masters that find cold storage alone cannot know of rows after its record. They say since when some may be missing.
    async fn note_return_to_cold(&self, survey: &Survey, found: &mut MasterDecisions) -> Result<(), TierError> {
        if survey.record.is_some() && survey.lacks_mq_and_kv() && found.push_history.restored.is_none() {
            let copied = record_store::copied_until(&*self.tiers.cold, self.tiers.partitions).await?;
            found.push_history.restored = copied.map(|at_ms| RestorePoint { at_ms, is_gap: false });
        }
        Ok(())
    }

    /// The masters remember a log's id as they do that of a store's folder (design I14).
    async fn claim_log(
        &self,
        log: &LogBucket,
        progress: &mut Progress,
        is_new: bool,
        takes_over: bool,
    ) -> Result<MasterReply, TierError> {
        progress.log_id = progress.log_id.or(getrandom::u64().ok());
        let id = log.id(progress.log_id.filter(|_| is_new)).await?;
        let origin = if takes_over || progress.log_id == Some(id) { StoreOrigin::Accepted } else { StoreOrigin::InUse };
        let claim = StoreClaim { node: NodeName::new(Tier::Mq.name()), id, origin, is_replaceable: false };
        let reply = self.master.ask(MasterRequest::ClaimStore(claim)).await;
        if is_new && reply == MasterReply::Done {
            record_store::begin_log(log, &self.tiers).await?;
        }
        Ok(reply)
    }

    /// Says why no task is assigned, and gives the pause before the next attempt.
    async fn wait(&self, progress: &Progress, error: &TierError) -> Duration {
        let waited = progress.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        if waited < TIER_TIMEOUT {
            return QUICK_RETRY;
        }
        let way_out = match error {
            TierError::Damaged { .. } => "restore a backup, or run `holdfast restore --from-cold`",
            _ => "start the node with the role store, or the service",
        };
        let reason = format!("the masters assign no task before they know what the tiers have: {error}; {way_out}");
        let waiting = RecoveryState::Waiting(reason.clone());
        if self.state.send_replace(waiting) == RecoveryState::Fine {
            warn!("{reason}");
        }
        if waited >= STEP_ASIDE_AFTER {
            self.master.step_aside().await;
        }
        RETRY / 4
    }

    /// Writes the record if the masters have decided something since the last one.
    async fn keep(&self, progress: &mut Progress, own: MasterDecisions) -> Result<(), TierError> {
        let decisions = without_readable_sources(own, &self.config);
        let is_written = progress.written.as_ref().is_some_and(|(at, written)| {
            let is_recent = at.elapsed() < CHECKPOINT_INTERVAL;
            let has_news = written.lack(&decisions) || written.push_history.differs_from(&decisions.push_history);
            let has_moved =
                written.checkpoints != decisions.checkpoints || written.push_history != decisions.push_history;
            !has_news && (is_recent || !has_moved)
        });
        if is_written || !self.config.tiers.has_cold() {
            return Ok(());
        }
        let unavailable = |reason: String| TierError::Unavailable { tier: Tier::Cold.name(), reason };
        if wiring::modes(&self.directories).cold == Mode::Degraded {
            return Err(unavailable("it is out of use".into()));
        }
        let write = async {
            let before = match record_store::read(&*self.tiers.cold).await {
                Err(TierError::Damaged { .. }) => None,
                before => before?,
            };
            if before.as_ref().is_some_and(|it| it.state == StoreState::Restoring || decisions.lack(&it.decisions)) {
                return Err(unavailable("other masters have written a later record".into()));
            }
            let stamp = before.as_ref().and_then(|it| it.decisions.cluster_id);
            if self.services().contains(&Tier::Cold) && stamp.is_some() && stamp != decisions.cluster_id {
                return Err(unavailable("it has another cluster's record".into()));
            }
            let known = before.filter(|it| it.state == StoreState::InUse && !progress.has_recovered).map(|it| it.id);
            let id = known.map_or_else(getrandom::u64, Ok).map_err(|error| unavailable(error.to_string()))?;
            let cluster = &self.config.cluster;
            let (name, partitions, timezone) = (cluster.name.clone(), cluster.partitions, cluster.timezone.clone());
            let (state, decisions) = (StoreState::InUse, decisions.clone());
            record_store::write(&*self.tiers.cold, &ClusterRecord { id, name, partitions, timezone, state, decisions })
                .await?;
            Ok(id)
        };
        let id = timeout(NEEDED_TIMEOUT, write).await.map_err(|_| unavailable("no answer".into()))??;
        (progress.has_recovered, progress.written) = (false, Some((instant(), decisions)));
        let data = self.data.clone();
        if let Ok(Err(error)) = spawn_blocking(move || data.belongs_to(id)).await {
            warn!(%error, "cannot note in the data folder which cluster it belongs to");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i5_masters_take_over_services_only_from_their_own_cluster_or_by_an_operators_word() {
        let (new, cut) = (MasterDecisions::default(), MasterDecisions { last_epoch: 3, ..MasterDecisions::default() });
        let survey = |state: Option<StoreState>| {
            let (name, timezone, decisions) = (String::new(), String::new(), MasterDecisions::default());
            let record = state.map(|state| ClusterRecord { id: 7, name, partitions: 1, timezone, state, decisions });
            Survey { record, epochs: vec![(Tier::Kv, 9), (Tier::Cold, 9)], unanswered: Vec::new() }
        };
        let (embedded, services) = (BTreeSet::new(), BTreeSet::from(Tier::ALL));
        let in_use = survey(Some(StoreState::InUse));
        assert!(in_use.is_ours(&new, None, &embedded) && survey(None).is_ours(&new, None, &embedded));
        assert!(in_use.is_ours(&new, Some(7), &services), "only the folder `master` was lost");
        assert!(!in_use.is_ours(&new, None, &services) && !in_use.is_ours(&cut, Some(8), &services));
        assert!(survey(Some(StoreState::Released)).is_ours(&new, None, &services));
        assert!(survey(None).is_ours(&cut, None, &services) && !survey(None).is_ours(&new, None, &services));
    }
}
