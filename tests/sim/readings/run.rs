//! One seed's run: faults under writes, then calm, then a verification that has to find a row which the log lacks.
//!
//! Invariant: each partition is compared with the database after each of its batches.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::Actor;
use futures::future::BoxFuture;
use holdfast::capture::capture_service::{CaptureHandle, CaptureParts, start_with};
use holdfast::capture::checkpoint::memory::MemoryCheckpoints;
use holdfast::capture::compare::counted_service::CountedSide;
use holdfast::capture::position::{LogPlace, without_time};
use holdfast::capture::settings::Settings;
use holdfast::capture::source_settings::{SourceSettings, captured_tables};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, partition_of_int};
use holdfast::model::position::Position;
use holdfast::model::task::NodeName;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::model::window::Calendar;
use holdfast::net::error::NetError;
use holdfast::net::link::{Link, Listening, Net};
use holdfast::net::peers::{Peers, TaskRouter};
use holdfast::rpc::counted_service::CountedTables;
use holdfast::rpc::source_table::TableActivity;
use holdfast::rpc::sources_service::SourceCall;
use holdfast::runtime::clock::Clock;
use holdfast::tiers::archive::file_service::work_on_this_thread;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::join_index::RunSizes;
use holdfast::tiers::join_index::folder_service::{JOIN_FOLDER, JoinFolder};
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::memory::MemoryMq;
use tempfile::TempDir;
use tokio::sync::watch;

use super::ReadingBug;
use super::connection::Connection;
use super::counter::{Counter, Owners};
use super::database::{Database, ORDERS, RATES, TABLES, commits_before};
use super::faulty_tiers::FaultyTiers;
use crate::random::Random;

const PARTITIONS: u16 = 2;
const STEP_MS: i64 = 20;
const FAULT_STEPS: usize = 600;
/// Longer than any timeout.
const CALM_STEPS: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadingFault {
    Kill,
    /// The former owner goes on for a while.
    Replace,
    TruncateRates,
    TruncateOrders,
    DropPart,
    Reread,
    Verify,
    /// Requests to the database, mq and the masters fail now and then.
    Failures,
    /// The owner is killed, and mq drops what is counted.
    TrimMq,
    /// Orders get their old rows into the log, or no longer do.
    OtherIdentity,
}

impl ReadingFault {
    pub const ALL: [Self; 13] = [
        Self::Kill,
        Self::Kill,
        Self::Replace,
        Self::Replace,
        Self::TruncateRates,
        Self::TruncateRates,
        Self::TruncateOrders,
        Self::DropPart,
        Self::Reread,
        Self::Verify,
        Self::Failures,
        Self::TrimMq,
        Self::OtherIdentity,
    ];

    /// Few of them have all orders read again.
    pub const AROUND_PARTS: [Self; 10] = [
        Self::DropPart,
        Self::DropPart,
        Self::DropPart,
        Self::DropPart,
        Self::Kill,
        Self::Replace,
        Self::Failures,
        Self::Verify,
        Self::TruncateRates,
        Self::Reread,
    ];
}

#[derive(Debug, Default)]
pub struct ReadingOutcome {
    pub exact_partitions: u64,
    pub has_key: bool,
    pub can_compare: bool,
    /// Each reading of a whole table begins with one.
    pub snapshots: u64,
    pub restored_rows: u64,
    pub chunks_of_parts: u64,
    pub compared_texts: u64,
    pub most_rows: u64,
    pub largest_chunk: u64,
    pub rows_of_first_reading: u64,
    pub owners_of_first_reading: u64,
}

struct Owner {
    capture: CaptureHandle,
    tiers: Arc<FaultyTiers>,
}

struct NoNet;

impl Net for NoNet {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Listening, NetError>> {
        unreachable!("all owners are local")
    }

    fn dial(&self, _: &str) -> Arc<dyn Link> {
        unreachable!("all owners are local")
    }
}

pub struct ReadingRun {
    random: Random,
    connection: Connection,
    counter: Arc<Mutex<Counter>>,
    checkpoints: Arc<MemoryCheckpoints>,
    /// `None`: the cluster keeps no rows.
    counted: Option<CountedSide>,
    /// It has the copies of kept rows.
    cold: Arc<ParquetStore>,
    /// Each owner has a folder of its own in it, so it needs those copies.
    disks: TempDir,
    /// The last one owns the source.
    owners: Vec<Owner>,
    epoch: u64,
    /// A row that the log lacks may be counted or not.
    has_unlogged_row: bool,
    outcome: ReadingOutcome,
}

fn settings() -> Settings {
    Settings {
        flush: Millis(20),
        heartbeat: Millis(100),
        save: Millis(200),
        batch_rows: 20,
        in_flight_bytes: ByteSize(1 << 20),
        retry_first: Millis(20),
        retry_most: Millis(500),
        verify_rate: 0,
        compare_rows: 50,
        ..Settings::defaults()
    }
}

fn block_on<T>(run: impl Future<Output = T>) -> T {
    work_on_this_thread();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(run)
}

impl ReadingRun {
    pub fn run(seed: u64, faults: &[ReadingFault], bug: Option<ReadingBug>) -> Result<ReadingOutcome, String> {
        block_on(async { Self::new(seed, bug).steps(faults).await })
    }

    fn new(seed: u64, bug: Option<ReadingBug>) -> Self {
        let table = |name| {
            let columns =
                "time = 'at'\ncolumns = { id = 'int', shop = 'int', amount = 'int', label = 'text', at = 'timestamp' }";
            toml::from_str(&format!("name = '{name}'\nkey = ['id']\npartition_by = 'shop'\n{columns}")).unwrap()
        };
        let catalog = Arc::new(Catalog::new(&TABLES.map(table), &[], Calendar::utc()).unwrap());
        let (mq, offsets) = (Arc::new(MemoryMq::new(PARTITIONS)), vec![0; PARTITIONS.into()]);
        let counter = Arc::new(Mutex::new(Counter { mq, catalog: catalog.clone(), offsets, tables: BTreeMap::new() }));
        let owners = Owners(counter.clone()).start().recipient();
        let (directories, peers) = (watch::channel(Arc::default()).1, Peers::new(Arc::new(NoNet), 0));
        let router = TaskRouter { me: NodeName::new("node"), directories, peers };
        let cold = Arc::new(ParquetStore::in_memory(PARTITIONS, &catalog));
        let counted = CountedSide {
            owners: Arc::new(CountedTables {
                local: Arc::new(move |_| Some(owners.clone())),
                router,
                deadline: Millis(1_000),
            }),
            cold: cold.clone(),
            catalog,
            source: "db".into(),
            folder: std::env::temp_dir(),
        };
        let (mut random, database) = (Random::new(!seed), Arc::new(Mutex::new(Database::new(seed))));
        Self {
            connection: Connection {
                database,
                clock: Clock::manual(1_800_000_000_000),
                bug,
                failures_permille: Arc::default(),
            },
            counter,
            checkpoints: Arc::default(),
            counted: random.percent(75).then_some(counted),
            cold,
            disks: tempfile::tempdir().unwrap(),
            random,
            owners: Vec::new(),
            epoch: 0,
            has_unlogged_row: false,
            outcome: ReadingOutcome::default(),
        }
    }

    fn start_owner(&mut self) {
        let Counter { mq, catalog, .. } = &*self.counter.lock().unwrap();
        let tiers = Arc::new(FaultyTiers {
            mq: mq.clone(),
            checkpoints: self.checkpoints.clone(),
            random: Mutex::new(Random::new(self.random.next())),
            failures_permille: self.connection.failures_permille.clone(),
            is_cut_off: AtomicBool::new(false),
            pretends_to_save: self.connection.bug == Some(ReadingBug::FormerOwnerSaves),
        });
        let source = "name = 'db'\nkind = 'mysql'\nurl = 'mysql://memory'\ntables = ['shop.orders', 'shop.rates']";
        let source: SourceSettings = toml::from_str(source).unwrap();
        self.epoch += 1;
        let disk = self.disks.path().join(self.epoch.to_string());
        let parts = CaptureParts {
            tables: captured_tables(&source, catalog).unwrap(),
            source,
            password: None,
            settings: Arc::new(settings()),
            partitions: PARTITIONS,
            epoch: self.epoch,
            cluster: Arc::default(),
            mq: tiers.clone(),
            gates: None,
            checkpoints: tiers.clone(),
            clock: self.connection.clock.clone(),
            metrics: Default::default(),
            known_zones: BTreeMap::new(),
            known: Default::default(),
            beside: Arc::default(),
            counted: self.counted.clone(),
            join_folder: Some(JoinFolder::new(&disk, JOIN_FOLDER, RunSizes::FOR_TESTS, self.cold.clone(), 1 << 16)),
        };
        self.owners.push(Owner { capture: start_with(parts, Ok(Arc::new(self.connection.clone()))), tiers });
    }

    fn owner(&self) -> &Owner {
        self.owners.last().unwrap()
    }

    fn kill_owners(&mut self, kept: usize) {
        self.owners.drain(..self.owners.len().saturating_sub(kept)).for_each(|owner| owner.capture.kill());
    }

    async fn inject(&mut self, fault: ReadingFault) {
        let now_ms = self.connection.clock.now_ms();
        match fault {
            ReadingFault::Kill | ReadingFault::TrimMq => {
                self.kill_owners(0);
                let (mq, offsets) = self.counter.lock().map(|it| (it.mq.clone(), it.offsets.clone())).unwrap();
                for (partition, offset) in (0..).zip(offsets).filter(|_| fault == ReadingFault::TrimMq) {
                    mq.trim(PartitionId(partition), offset).await.unwrap();
                }
                self.start_owner();
            }
            ReadingFault::Replace => {
                self.kill_owners(1);
                self.owner().tiers.is_cut_off.store(true, Ordering::Relaxed);
                self.start_owner();
            }
            ReadingFault::TruncateRates => self.connection.database().truncate(RATES, now_ms),
            ReadingFault::TruncateOrders => self.connection.database().truncate(ORDERS, now_ms),
            ReadingFault::DropPart => self.connection.database().drop_part(now_ms),
            ReadingFault::Reread => _ = self.owner().capture.call(&SourceCall::Reread(Some("orders".into()))),
            ReadingFault::Verify => _ = self.owner().capture.call(&SourceCall::Verify(None)),
            ReadingFault::OtherIdentity => self.connection.database().logs_old_rows ^= true,
            ReadingFault::Failures => {
                *self.connection.failures_permille.lock().unwrap() = *self.random.pick(&[0, 5, 30])
            }
        }
    }

    async fn steps(mut self, faults: &[ReadingFault]) -> Result<ReadingOutcome, String> {
        let may_lack_old_rows = faults.contains(&ReadingFault::OtherIdentity);
        self.connection.database().logs_old_rows = !may_lack_old_rows || self.random.percent(70);
        self.start_owner();
        let fault_permille = *self.random.pick(&[3, 10, 20]);
        for _ in 0..FAULT_STEPS {
            if self.random.permille(fault_permille) {
                let fault = *self.random.pick(faults);
                self.inject(fault).await;
            }
            self.step()?;
            tokio::time::sleep(Duration::from_millis(STEP_MS as u64)).await;
        }
        *self.connection.failures_permille.lock().unwrap() = 0;
        self.until_calm().await?;
        self.kill_owners(1);
        if self.counted.is_some() {
            self.verify_unlogged_row().await?;
        }
        self.kill_owners(0);
        let database = self.connection.database();
        Ok(ReadingOutcome {
            has_key: !database.key.is_empty(),
            can_compare: self.counted.is_some(),
            snapshots: database.snapshots,
            restored_rows: database.keyed_changes,
            chunks_of_parts: database.chunks_of_parts,
            compared_texts: database.compared_texts,
            most_rows: database.most_rows,
            largest_chunk: database.largest_chunk,
            ..self.outcome
        })
    }

    /// Kills the owner whenever the database has sent two thirds as many orders as it has, until the comparison has ended.
    /// Gives the rows that were sent, for each that the table has. `None`: it has no key that segments can use.
    pub fn interrupt_comparison(seed: u64, fault: ReadingFault) -> Result<Option<f64>, String> {
        block_on(async {
            let mut run = Self::new(seed, None);
            let key = run.connection.database().key;
            if run.counted.is_none() || key.is_empty() || key.contains(&"label") {
                return Ok(None);
            }
            run.start_owner();
            run.until_calm().await?;
            let state = |run: &Self| run.owner().capture.call(&SourceCall::State).unwrap().0.remove(ORDERS);
            let (first, agreed_ms) = (run.connection.database().sent_rows, state(&run).agreed_ms);
            run.inject(fault).await;
            for _ in 0..CALM_STEPS {
                run.step()?;
                tokio::time::sleep(Duration::from_millis(STEP_MS as u64)).await;
                let (sent, rows) =
                    run.connection.database.lock().map(|it| (it.sent_rows - first, it.most_rows)).unwrap();
                if state(&run).agreed_ms > agreed_ms {
                    run.until_calm().await?;
                    run.kill_owners(0);
                    return Ok(Some(sent as f64 / rows as f64));
                }
                if sent > run.epoch * rows * 2 / 3 {
                    run.inject(ReadingFault::Kill).await;
                }
            }
            Err(format!("it has not ended under {} owners", run.epoch))
        })
    }

    /// The partitions stop counting for four seconds of a first reading. Gives the orders that the database sends in the last two.
    /// `None`: the reading has ended before, or needs one transaction.
    pub fn stall_counting(seed: u64) -> Result<Option<u64>, String> {
        block_on(async {
            let mut run = Self::new(seed, None);
            if run.counted.is_none() || run.connection.database().key.is_empty() {
                return Ok(None);
            }
            run.connection.database().logs_old_rows = true;
            run.start_owner();
            while run.connection.database().sent_rows == 0 {
                run.step()?;
                tokio::time::sleep(Duration::from_millis(STEP_MS as u64)).await;
            }
            let mut sent = [0; 2];
            for sent in &mut sent {
                for _ in 0..2_000 / STEP_MS {
                    run.connection.clock.advance(STEP_MS);
                    tokio::time::sleep(Duration::from_millis(STEP_MS as u64)).await;
                }
                *sent = run.connection.database().sent_rows;
            }
            let has_more = sent[0] < run.connection.database().most_rows;
            run.until_calm().await?;
            run.kill_owners(0);
            Ok(has_more.then_some(sent[1] - sent[0]))
        })
    }

    async fn verify_unlogged_row(&mut self) -> Result<(), String> {
        self.connection.database().insert_without_log();
        self.has_unlogged_row = true;
        self.owner().capture.call(&SourceCall::Verify(Some("orders".into()))).unwrap();
        self.until_calm().await?;
        self.has_unlogged_row = false;
        let found = self.owner().capture.call(&SourceCall::State).unwrap().0.remove(ORDERS).verification.unwrap();
        if (found.missing, found.surplus, &found.error) != (1, 0, &None) {
            return Err(format!("another row has differed: {found:?}"));
        }
        self.until_calm().await
    }

    /// Writers go on meanwhile.
    async fn until_calm(&mut self) -> Result<(), String> {
        let commits = self.connection.database().log.len();
        for _ in 0..CALM_STEPS {
            self.step()?;
            tokio::time::sleep(Duration::from_millis(STEP_MS as u64)).await;
            let states = self.owner().capture.call(&SourceCall::State).unwrap().0;
            let tables = &self.counter.lock().unwrap().tables;
            let is_current = |at| commits_before(LogPlace::of(at)) > commits;
            let current = tables.values().filter(|counted| counted.exact_at().is_some_and(is_current)).count();
            if current == TABLES.len() * usize::from(PARTITIONS)
                && states.iter().all(|it| it.activity == TableActivity::Following)
            {
                return Ok(());
            }
        }
        Err(format!("the tables do not become exact: {:?}", self.owner().capture.report()))
    }

    fn step(&mut self) -> Result<(), String> {
        self.connection.clock.advance(STEP_MS);
        if self.random.percent(50) {
            self.connection.database().write(self.connection.clock.now_ms());
        }
        if let Some(found) = self.owner().capture.report().differed.filter(|_| !self.has_unlogged_row) {
            found.contains("1 rows were missing, 0 too many").then_some(()).ok_or(found)?;
        }
        // Partitions lag, each by its own measure.
        for partition in (0..PARTITIONS).map(PartitionId) {
            while self.random.percent(90) {
                let Some(table) = self.counter.lock().unwrap().count(partition) else { break };
                self.check(partition, table)?;
            }
        }
        Ok(())
    }

    fn check(&mut self, partition: PartitionId, table: Arc<str>) -> Result<(), String> {
        let (counter, database) = (self.counter.lock().unwrap(), self.connection.database());
        let (index, counted) =
            (TABLES.iter().position(|name| *name == &*table).unwrap(), &counter.tables[&(partition, table.clone())]);
        // A commit with many kept rows fills several batches. Only the last one has its watermark.
        let is_commit = |at: &Position| without_time(*at) == LogPlace::of(*at).position();
        let Some(position) = counted.exact_at().filter(is_commit) else { return Ok(()) };
        let rows = database.rows_before(index, commits_before(LogPlace::of(position))).into_values();
        let mut difference = counted.sums.clone();
        rows.filter(|row| partition_of_int(row[1], PARTITIONS) == partition)
            .for_each(|row| *difference.entry(row).or_default() -= 1);
        difference.retain(|row, surplus| *surplus != 0 && !(self.has_unlogged_row && row[0] < 0));
        if !difference.is_empty() {
            return Err(format!(
                "{table} differs in partition {partition} at {:?}: {difference:?}",
                LogPlace::of(position)
            ));
        }
        self.outcome.exact_partitions += 1;
        if index == ORDERS && self.outcome.owners_of_first_reading == 0 {
            (self.outcome.rows_of_first_reading, self.outcome.owners_of_first_reading) =
                (database.sent_rows, self.epoch);
        }
        Ok(())
    }
}
