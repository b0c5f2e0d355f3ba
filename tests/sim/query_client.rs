//! A client that queries all the time, with the production code that reads blocks and states their quality.
//!
//! Invariant: every answer that says `exact` is compared with the truth, whichever tier it came from.

use std::ops::RangeInclusive;

use arrow::array::RecordBatch;
use hashbrown::HashMap;
use holdfast::model::block::Day;
use holdfast::model::id::{Key, PartitionId};
use holdfast::model::mode::Modes;
use holdfast::model::rows::decode_rows;
use holdfast::model::window::{Calendar, WindowKind};
use holdfast::query::admission::QueryRefusal;
use holdfast::query::quality::{PartitionEvidence, Quality, QueryScope, ServedBy};
use holdfast::query::read::blocks::{BlockOrigin, LocalBlocks, ReadKey};
use holdfast::query::read::cold_reading::{ColdReading, ColdStep};
use holdfast::query::read::reading::{self, PartitionRead, PartitionReading, ReadBlocks, ReadRequirement, ReadStep};
use holdfast::query::settings::Settings;
use holdfast::tiers::cold::block_rows::find_runs;
use holdfast::tiers::cold::{ChangesSinceCold, ColdQuery, ColdRead, Columns};
use holdfast::tiers::{SinkName, SinkRead, TierError};

use crate::bugs::Bug;
use crate::calls::{ActorId, Call, Operation};
use crate::checkers::Found;
use crate::event::Event;
use crate::shop::{self, BlockName, DAY_MS, DAYS, WINDOWS};
use crate::world::World;

pub const QUERY_NODE: usize = 5;
const MOST_UNDER_WAY: usize = 16;

pub struct QueryClient {
    pub actor: ActorId,
    blocks: LocalBlocks,
    questions: HashMap<u64, Question>,
    ever: u64,
    last: Option<Wanted>,
}

/// A query.
#[derive(Clone)]
struct Wanted {
    window: WindowKind,
    days: RangeInclusive<Day>,
    partitions: Vec<PartitionId>,
    /// The index of one merchant in each partition, or all merchants.
    one: Option<usize>,
}

struct Question {
    window: WindowKind,
    parts: Vec<Part>,
}

struct Part {
    key: ReadKey,
    merchants: Vec<i64>,
    reading: PartitionReading,
    cold: Option<ColdReading>,
    done: Option<PartitionRead>,
}

impl QueryClient {
    pub fn new(settings: &Settings) -> Self {
        Self { actor: 0, blocks: LocalBlocks::new(settings), questions: HashMap::new(), ever: 0, last: None }
    }

    /// The process starts again.
    pub fn begin(&mut self, actor: ActorId, settings: &Settings) {
        *self = Self { ever: self.ever, actor, ..Self::new(settings) };
    }
}

impl World {
    pub fn ask(&mut self) {
        let next_ms = self.about(self.plan.ask_every_ms);
        self.after(next_ms, Event::Ask);
        self.ask_for_own_rows();
        if self.plan.has_transactions {
            for partition in shop::partitions() {
                self.ask_at_commit(partition);
            }
        }
        let node = &self.nodes[QUERY_NODE];
        if !node.is_up || node.stopped_until_ms > self.now_ms || self.query_client.questions.len() > MOST_UNDER_WAY {
            return;
        }
        // Often repeats the last query, as dashboards do.
        let asked = match self.query_client.last.take().filter(|_| self.random.percent(60)) {
            Some(same) => same,
            None => self.random_query(),
        };
        self.query_client.last = Some(asked.clone());
        let Wanted { window, days, partitions, one } = asked;
        let max_age_ms = self.random.percent(20).then_some(500);
        let freshness = ReadRequirement {
            max_age_ms,
            must_be_complete: false,
            skip_cache: self.random.percent(self.plan.skip_cache_percent),
            shows: None,
            since: 0,
            is_broad: self.random.percent(25),
            accepts_old_cold: false,
            columns: Columns::ALL,
        };
        self.query_client.ever += 1;
        let number = self.query_client.ever;
        let now_ms = self.clock_ms(QUERY_NODE);
        let part = |partition: PartitionId| {
            let merchants = shop::merchants(partition);
            let merchants = one.map_or(merchants.to_vec(), |index| vec![merchants[index]]);
            let keys = one.map(|_| merchants.iter().map(|merchant| Key::int(*merchant)).collect());
            let key = ReadKey { table: shop::metric_table(window).id, partition, keys, days: days.clone() };
            let done =
                reading::recent_read(&self.query_client.blocks, now_ms, &key, freshness, self.plan.query.local_max_age);
            Part { reading: PartitionReading::new(now_ms, key.clone(), freshness), cold: None, key, merchants, done }
        };
        let question = Question { window, parts: partitions.into_iter().map(part).collect() };
        let open: Vec<usize> = (0..question.parts.len()).filter(|part| question.parts[*part].done.is_none()).collect();
        self.query_client.questions.insert(number, question);
        for part in open {
            // If one part is refused, the whole query is.
            let Some(question) = self.query_client.questions.get(&number) else { return };
            let step = question.parts[part].reading.start();
            self.run_step((number, part), step);
        }
        self.check_answer(number);
    }

    fn random_query(&mut self) -> Wanted {
        let days = match self.random.below(3) {
            0 => DAYS[0]..=DAYS[0],
            1 => DAYS[1]..=DAYS[1],
            _ => DAYS[0]..=DAYS[1],
        };
        let partitions = match self.random.below(3) {
            0 => shop::partitions().collect(),
            _ => vec![*self.random.pick(&[PartitionId(0), PartitionId(1)])],
        };
        let one = self.random.percent(60).then(|| self.random.below(3));
        Wanted { window: *self.random.pick(&WINDOWS), days, partitions, one }
    }

    fn run_step(&mut self, query: (u64, usize), step: ReadStep) {
        let Some(question) = self.query_client.questions.get_mut(&query.0) else { return };
        match step {
            ReadStep::Read(BlockOrigin::Hot, _) if self.trouble && self.random.percent(self.plan.hot_full_percent) => {
                // hot's limit of running queries is reached.
                let refusal = QueryRefusal { reason: "hot is full", retry_after_ms: 100 };
                let step = question.parts[query.1].reading.on_refusal(refusal);
                self.run_step(query, step);
            }
            ReadStep::Read(BlockOrigin::State, asked) => {
                let partition = question.parts[query.1].key.partition;
                self.ask_owner(query, partition, asked, false);
            }
            // It is not awaited.
            ReadStep::Read(BlockOrigin::Cold, _)
                if question.parts[query.1].reading.timeout(&self.plan.query).is_some() && self.random.percent(20) =>
            {
                let step = question.parts[query.1].reading.on_timeout(self.plan.query.state_patience);
                self.run_step(query, step);
            }
            ReadStep::Read(BlockOrigin::Cold, asked) => {
                let reading = question.parts[query.1].cold.insert(ColdReading::new(asked, Columns::ALL));
                let step = reading.start();
                self.run_cold_step(query, step);
            }
            ReadStep::Read(origin, asked) => {
                let partition = question.parts[query.1].key.partition;
                let name = if origin == BlockOrigin::Hot { SinkName::Hot } else { SinkName::Cache };
                let operation = Operation::ReadSink { query, name, asked };
                self.send(Call { from: self.query_client.actor, partition, operation });
            }
            ReadStep::Pause { pause_ms } => self.after(pause_ms as i64, Event::AskAgain { query }),
            ReadStep::Done(read) => {
                question.parts[query.1].done = Some(read);
                self.check_answer(query.0);
            }
            ReadStep::Refused(_) => {
                self.tally.turned_away += 1;
                self.query_client.questions.remove(&query.0);
            }
        }
    }

    fn run_cold_step(&mut self, query: (u64, usize), step: ColdStep) {
        let Some(question) = self.query_client.questions.get_mut(&query.0) else { return };
        let part = &mut question.parts[query.1];
        let partition = part.key.partition;
        match step {
            ColdStep::AskOwner(asked) => self.ask_owner(query, partition, asked, true),
            ColdStep::Read(asked) => {
                let operation = Operation::ReadCold { query, asked };
                self.send(Call { from: self.query_client.actor, partition, operation });
            }
            ColdStep::Done(answer) => {
                let step = part.reading.on_cold(answer);
                self.run_step(query, step);
            }
        }
    }

    /// Goes on with a read of cold, unless the query was turned away meanwhile.
    fn go_on_with_cold(&mut self, query: (u64, usize), next: impl FnOnce(&mut ColdReading) -> ColdStep) {
        let question = self.query_client.questions.get_mut(&query.0);
        if let Some(reading) = question.and_then(|question| question.parts[query.1].cold.as_mut()) {
            let step = next(reading);
            self.run_cold_step(query, step);
        }
    }

    pub fn changes_answered(&mut self, query: (u64, usize), answer: Result<ChangesSinceCold, TierError>) {
        self.go_on_with_cold(query, |reading| reading.on_changes(answer));
    }

    pub fn cold_answered(&mut self, query: (u64, usize), asked: &ColdQuery, answer: Result<ColdRead, TierError>) {
        let mut asked = asked.clone();
        if self.bug == Some(Bug::ColdOfAnotherTime)
            && let (Some(newer), Ok(ColdRead { record: Some(record), .. })) = (&mut asked.newer, &answer)
        {
            newer.than = record.version;
        }
        self.go_on_with_cold(query, |reading| reading.on_read(&asked, answer));
    }

    pub fn ask_again(&mut self, query: (u64, usize)) {
        if let Some(question) = self.query_client.questions.get(&query.0) {
            let step = question.parts[query.1].reading.after_pause();
            self.run_step(query, step);
        }
    }

    pub fn read_answered(&mut self, query: (u64, usize), answer: Result<SinkRead, TierError>) {
        if let Some(question) = self.query_client.questions.get_mut(&query.0) {
            let step = question.parts[query.1].reading.on_answer(answer, &self.plan.query);
            self.run_step(query, step);
        }
    }

    /// Once all partitions are read: computes the answer's quality, and checks it.
    fn check_answer(&mut self, number: u64) {
        let is_open = |question: &Question| question.parts.iter().any(|part| part.done.is_none());
        if self.query_client.questions.get(&number).is_none_or(is_open) {
            return;
        }
        let mut question = self.query_client.questions.remove(&number).expect("just seen");
        self.before_judging(&mut question.parts.iter_mut().map(|part| part.done.as_mut().expect("just seen")));
        let reads: Vec<&PartitionRead> = question.parts.iter().filter_map(|part| part.done.as_ref()).collect();
        let evidence: Vec<PartitionEvidence> = reads.iter().map(|read| read.evidence.clone()).collect();
        let metric_table = shop::metric_table(question.window);
        let keys: Option<Vec<_>> = question.parts.iter().map(|part| part.key.keys.as_deref()).collect();
        let (keys, days) = (keys.map(|keys| keys.concat()), &question.parts[0].key.days);
        let mut asked = QueryScope {
            is_by_key: false,
            plan: None,
            is_of_all_windows: false,
            is_unconfirmed: false,
            metric_table: &metric_table.name,
            table: "orders",
            source: Some(shop::SOURCE),
            keys: keys.as_deref(),
            from_ms: i64::from(*days.start()) * DAY_MS,
            to_ms: i64::from(days.end() + 1) * DAY_MS,
            beside_ms: 0,
        };
        // I13: gaps of other days and merchants do not matter. But the truth is known only of states that lack no span of a source.
        let mut gaps = evidence.iter().flat_map(|evidence| &evidence.record).flat_map(|record| &record.missing);
        if gaps.any(|gap| gap.positions.as_ref().is_some_and(|it| !it.span.is_empty())) {
            (asked.keys, asked.from_ms, asked.to_ms) = (None, i64::MIN, i64::MAX);
        }
        let quality = Quality::of(&evidence, asked, Modes::default(), self.clock_ms(QUERY_NODE));
        self.tally.answered(&quality);
        let commit = self.claimed_commit(&quality, &evidence);
        for part in &question.parts {
            let read = part.done.as_ref().expect("just seen");
            let rows = self.rows_of(question.window, read);
            if let Some(commit) = commit {
                self.check_commit(commit, &rows, &names(question.window, &part.merchants, &part.key.days));
            }
            if quality.exact {
                self.check_part(question.window, part, &rows);
            }
        }
        self.trace_event(u64::from(quality.exact));
    }

    fn rows_of(&self, window: WindowKind, read: &PartitionRead) -> Vec<RecordBatch> {
        match &read.blocks {
            ReadBlocks::Recent(recent) => recent.blocks.iter().map(|block| block.block.rows.clone()).collect(),
            ReadBlocks::Cold { rows, newer } => {
                let cut = |rows: &RecordBatch| {
                    let runs = find_runs(rows, &Calendar::utc()).expect("rows of a metric");
                    runs.into_iter().map(|run| rows.slice(run.rows.start, run.rows.len())).collect::<Vec<_>>()
                };
                let schema = &shop::metric_table(window).schema;
                let newer = newer.iter().map(|(_, block)| decode_rows(schema, &block.rows).expect("whole rows"));
                rows.iter().flat_map(cut).chain(newer).collect()
            }
            ReadBlocks::Stored { origin, blocks, .. } => {
                let schema = &shop::metric_table(window).schema;
                // One by one, since the checkers compare blocks.
                let known = &self.query_client.blocks;
                let rows = |block| known.decode(*origin, std::slice::from_ref(block), schema).expect("whole rows");
                let decoded: Vec<_> = blocks.iter().map(rows).collect();
                reading::remember(&self.query_client.blocks, read, &decoded, &self.plan.query);
                decoded.iter().map(|block| block.block.rows.clone()).collect()
            }
        }
    }

    fn check_part(&mut self, window: WindowKind, part: &Part, rows: &[RecordBatch]) {
        let read = part.done.as_ref().expect("all partitions were read");
        let record = read.evidence.record.clone().expect("an exact answer has a record");
        let found: Found = rows.iter().map(|rows| shop::block_digest(window, rows)).collect();
        let origins = match (&read.blocks, read.evidence.served_by) {
            // The record is the owner's, or cold's own.
            (ReadBlocks::Cold { .. }, _) => vec![ServedBy::State, ServedBy::Cold],
            (ReadBlocks::Stored { .. }, Some(served_by)) => vec![served_by],
            (_, served_by) => {
                assert_eq!(served_by, Some(ServedBy::Local));
                vec![ServedBy::Hot, ServedBy::Cache, ServedBy::State]
            }
        };
        let names = names(window, &part.merchants, &part.key.days);
        let place = (part.key.partition, origins.as_slice());
        let compared = self.checkers.compare(&self.truth, place, &record, &found, names.into_iter());
        self.check(compared);
    }
}

fn names(window: WindowKind, merchants: &[i64], days: &RangeInclusive<Day>) -> Vec<BlockName> {
    days.clone().flat_map(|day| merchants.iter().map(move |merchant| (window, day, *merchant))).collect()
}
