//! Query nodes with precomputation over shared tiers, in virtual time. Only cold has results, so what is answered without it was precomputed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use arrow::array::AsArray;
use arrow::datatypes::Decimal128Type;
use futures::FutureExt;
use holdfast::model::block::Day;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{Key, PartitionId, Tip};
use holdfast::model::mode::{Mode, Modes, Tier};
use holdfast::model::quality::Record;
use holdfast::model::task::NodeName;
use holdfast::query::QueryError;
use holdfast::query::admission::ClientId;
use holdfast::query::precomputed::analysis_message::{AnalysisReply, AnalysisRequest, PrecomputedList};
use holdfast::query::precomputed::analysis_service::Analysis;
use holdfast::query::precomputed::precomputation_service::{Precomputation, PrecomputationDeps};
use holdfast::query::read::deletions::DeletedKeys;
use holdfast::query::serve::query_service::{QueryDeps, QueryRequest, QueryResult, QueryService};
use holdfast::query::settings::Settings;
use holdfast::rpc::caller::{Caller, KeySet, KeySetting};
use holdfast::runtime::clock::Clock;
use holdfast::tiers::cache::AnswerCache;
use holdfast::tiers::cold::Cold;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::guard::guard_service::TierGuard;
use holdfast::tiers::guard::guarded_service;
use holdfast::tiers::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierFuture};
use tempfile::TempDir;

use crate::metric_rows::{GMV, Metric, PLAIN, gmv, rows};
use crate::remote_nodes::config;

pub const HOUR_MS: i64 = 3_600_000;
/// Friday, 2026-11-27: a week from here has a Monday and the first of a month.
pub const FIRST_DAY: Day = 20_784;

/// A cache or a hot tier that keeps none of the days that are asked for.
struct KeepsNothing(Clock);

fn record(number: u64, as_of_ms: i64) -> Record {
    let (version, base) = (Tip::new(1, number), Tip::new(1, 1));
    Record { version, base, as_of_ms, ..Record::default() }
}

impl Sink for KeepsNothing {
    fn head(&self, _: PartitionId) -> TierFuture<'_, SinkHead> {
        unreachable!("queries only read")
    }

    fn write(&self, _: PartitionId, _: SinkWrite) -> TierFuture<'_, ()> {
        unreachable!("queries only read")
    }

    fn read(&self, _: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        let today = (self.0.now_ms() / (24 * HOUR_MS)) as Day;
        let absent = (*query.days.start()..=today.min(*query.days.end()).max(*query.days.start())).into();
        std::future::ready(Ok(SinkRead { record: Some(record(1, self.0.now_ms()).into()), blocks: Vec::new(), absent }))
            .boxed()
    }
}

pub struct World {
    pub clock: Clock,
    pub nodes: Vec<Arc<Precomputation>>,
    pub answers: Arc<dyn AnswerCache>,
    pub store: Arc<dyn Cold>,
    pub deleted: Arc<Mutex<Arc<BTreeSet<Key>>>>,
    pub folder: TempDir,
    pub guard: Arc<TierGuard>,
    pub partitions: u16,
    settings: Settings,
    catalog: Arc<Catalog>,
    has_cold: Arc<AtomicBool>,
    analysis: Option<Arc<Analysis>>,
    /// The analysis' epoch, and whether it has loaded its list.
    owner: (u64, bool),
    emissions: u64,
    /// For each merchant: when which day's turnover grew by how many cents.
    truth: BTreeMap<i64, Vec<(i64, Day, i128)>>,
}

pub fn merchant(keys: &[i64]) -> Arc<Caller> {
    let only = KeySet::new(&keys.iter().copied().map(KeySetting::Int).collect::<Vec<_>>());
    let (tenant, name) = (Some(keys[0] as u64), format!("merchant {}", keys[0]));
    Arc::new(Caller {
        tenant,
        name,
        only: Some(only),
        is_operator: false,
        sees_rows: false,
        timezone: None,
        list: None,
    })
}

/// The sum of an answer's last column.
pub fn cents(answer: &QueryResult) -> i128 {
    answer.rows.columns().last().unwrap().as_primitive::<Decimal128Type>().iter().flatten().sum()
}

impl World {
    /// With the shipped settings, at midnight.
    pub fn new(answers: Arc<dyn AnswerCache>, partitions: u16, change: impl FnOnce(&mut Settings)) -> Self {
        let (clock, catalog) = (Clock::manual(i64::from(FIRST_DAY) * 24 * HOUR_MS), Arc::new(gmv(&GMV)));
        let mut settings = config().query;
        // Real waits must not decide anything, and the virtual clock stands still between hours.
        (settings.state_patience.0, settings.deadline.0, settings.hot_burst) = (600_000, 600_000, u32::MAX);
        change(&mut settings);
        let mut world = Self {
            nodes: Vec::new(),
            store: Arc::new(ParquetStore::in_memory(partitions, &catalog)),
            deleted: Arc::default(),
            folder: tempfile::tempdir().unwrap(),
            guard: TierGuard::new(Tier::Cold, config().breaker, clock.clone()),
            has_cold: Arc::new(true.into()),
            analysis: None,
            owner: (0, false),
            emissions: 0,
            truth: BTreeMap::new(),
            clock,
            answers,
            partitions,
            settings,
            catalog,
        };
        world.restart_all();
        world
    }

    fn service(&self) -> Arc<QueryService> {
        let (has_cold, sink) = (self.has_cold.clone(), Arc::new(KeepsNothing(self.clock.clone())));
        let cold = move || if has_cold.load(Ordering::SeqCst) { Mode::Normal } else { Mode::Degraded };
        Arc::new(QueryService::new(QueryDeps {
            catalog: self.catalog.clone().into(),
            partitions: self.partitions,
            cache: sink.clone(),
            hot: sink,
            cold: guarded_service::cold(&self.store, &self.guard, None),
            owners: Arc::new(()),
            clock: self.clock.clone(),
            metrics: Default::default(),
            modes: Arc::new(move || Modes { cold: cold(), ..Modes::default() }),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: Arc::default(),
            settings: self.settings.clone(),
        }))
    }

    /// Three new query nodes, which have nothing of the old ones but their folders. Gives the old analysis.
    pub fn restart_all(&mut self) -> Option<Arc<Analysis>> {
        let deleted = self.deleted.clone();
        let deleted: DeletedKeys = Arc::new(move || deleted.lock().unwrap().clone());
        let analysis = Arc::new(Analysis::new(self.service(), self.answers.clone(), deleted.clone()));
        let node = |name: &str| {
            let analysis = analysis.clone();
            Arc::new(Precomputation::new(PrecomputationDeps {
                service: self.service(),
                answers: self.answers.clone(),
                deleted: deleted.clone(),
                analysis: Arc::new(move |request| {
                    let analysis = analysis.clone();
                    async move { analysis.handle(request).await }.boxed()
                }),
                node: NodeName::new(name),
                folder: self.folder.path().join(name),
            }))
        };
        self.nodes = ["a", "b", "c"].map(node).into();
        self.owner = (self.owner.0 + 1, false);
        self.analysis.replace(analysis)
    }

    pub fn set_cold(&mut self, is_up: bool) {
        self.has_cold.store(is_up, Ordering::SeqCst);
        self.guard.hold((!is_up).then_some("it is killed"));
    }

    /// What the nodes do every second.
    pub async fn send_logs(&mut self) {
        self.owner.1 = self.owner.1 || self.analysis.as_ref().unwrap().load(self.owner.0).await.is_ok();
        for node in &self.nodes {
            assert!(node.send_log().await.is_ok() || !self.owner.1);
        }
    }

    /// Lets the analysis do all that is due.
    pub async fn analyse(&mut self) {
        self.send_logs().await;
        while self.analysis.as_ref().unwrap().step().await == Ok(true) {}
    }

    pub async fn list(&self, caller: &Arc<Caller>) -> PrecomputedList {
        match self.nodes[1].ask_analysis(AnalysisRequest::List { caller: caller.clone(), top: 100 }).await {
            Ok(AnalysisReply::Listed(list)) => list,
            other => panic!("{other:?}"),
        }
    }

    /// Adds cents to merchants' days, in one emission to cold.
    pub async fn sell(&mut self, sales: impl IntoIterator<Item = (i64, Day, i128)>) {
        let (now_ms, tip) = (self.clock.now_ms(), Tip::new(1, self.emissions + 1));
        let mut changed = BTreeSet::new();
        for (merchant, day, cents) in sales {
            self.truth.entry(merchant).or_default().push((now_ms, day, cents));
            changed.insert((Key::int(merchant).partition(self.partitions), day, Key::int(merchant), merchant));
        }
        for partition in (0..self.partitions).map(PartitionId) {
            let block = |(_, day, _, merchant): &(_, Day, _, i64)| {
                let gmv = Some(self.sold(&[*merchant], *day..*day + 1, now_ms));
                rows(&self.catalog, *day, *merchant, tip, &[Metric { gmv, ..PLAIN }])
            };
            let blocks = changed.iter().filter(|it| it.0 == partition).map(block).collect();
            let expect = if self.emissions == 0 { Tip::default() } else { Tip::new(1, self.emissions) };
            let write =
                SinkWrite { expect, tip, blocks, record: Some(record(tip.number, now_ms)), ..SinkWrite::default() };
            self.store.write(partition, write).await.unwrap();
        }
        self.emissions += 1;
    }

    pub fn sold(&self, merchants: &[i64], days: std::ops::Range<Day>, as_of_ms: i64) -> i128 {
        let sales = merchants.iter().filter_map(|merchant| self.truth.get(merchant)).flatten();
        sales.filter(|(at_ms, day, _)| *at_ms <= as_of_ms && days.contains(day)).map(|(.., cents)| cents).sum()
    }

    pub async fn ask(&self, node: usize, caller: &Arc<Caller>, sql: &str) -> Result<QueryResult, QueryError> {
        self.nodes[node].answer_for(QueryRequest::plain(sql, ClientId(caller.tenant.unwrap_or(0))), caller).await
    }
}
