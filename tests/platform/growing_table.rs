//! A table that only grows, in steps with pauses: the rows that an answer counts and the rows that it states as missing
//! must add up to all rows as of its time.
//!
//! Invariant: a step is recorded before its rows are sent. If its connection fails, the source tells whether it was
//! committed. Answers that do not state how many rows are missing are counted separately, and prove nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, Opts};
use serde_json::Value;

use crate::known_merchants::now_ms;
use crate::platform::Platform;
use crate::query_clients::{answer, as_of_ms};
use crate::workload::{Random, connect};

pub const CREATE: &str = "create table shop.visits (visit_id bigint primary key auto_increment, merchant_id int not null, \
    at datetime not null)";
pub const DEFINITION: &str = r#"
[[table]]
name = "visits"
key = ["visit_id"]
partition_by = "merchant_id"
time = "at"
columns = { visit_id = "int", merchant_id = "int", at = "timestamp" }

[[metric]]
name = "visits"
table = "visits"
select = ["count(*) as visits"]
windows = ["hour"]
"#;
const COUNT: &str = "select sum(visits) as visits from visits_hour";

const MERCHANTS: u64 = 64;
/// More rows at once than gates write directly to kv.
const MOST_ROWS: u64 = 6_000;
const PAUSE: Duration = Duration::from_millis(200);
/// Longest pause between two steps.
const MOST_RESTS: u64 = 12;
const PATIENCE: Duration = Duration::from_secs(1);

/// From this time on, the table had this many rows.
#[derive(Debug, Clone, Copy)]
struct Step {
    rows: u64,
    begun_ms: i64,
    /// `None` while its outcome is unknown.
    committed_ms: Option<i64>,
}

/// An answer.
#[derive(Debug, Clone)]
struct Observation {
    counted: u64,
    /// The number of missing rows, or why it is unknown.
    missing: Result<u64, String>,
    as_of_ms: i64,
    answered_ms: i64,
}

/// The summary of all answers.
#[derive(Debug, Default)]
pub struct Verdict {
    pub answers: usize,
    /// Answers that did not know how many rows are missing, by their reason.
    pub unsure: BTreeMap<String, usize>,
    /// Answers that stated a number of missing rows above zero.
    pub lacking: usize,
    /// Those of them between two steps, when only one number is right.
    pub at_rest: usize,
    pub wrong: Vec<String>,
}

impl Verdict {
    fn of(observations: &[Observation], steps: &[Step]) -> Self {
        let mut verdict = Self { answers: observations.len(), ..Self::default() };
        for one in observations {
            let missing = match &one.missing {
                Ok(missing) => *missing,
                Err(reason) => {
                    *verdict.unsure.entry(reason.clone()).or_default() += 1;
                    continue;
                }
            };
            let committed = |step: &&Step| step.committed_ms.is_some_and(|at_ms| at_ms <= one.as_of_ms);
            let least = steps.iter().rfind(committed).map_or(0, |step| step.rows);
            let most = steps.iter().rfind(|step| step.begun_ms <= one.answered_ms).map_or(0, |step| step.rows);
            let all = one.counted + missing;
            if !(least..=most).contains(&all) {
                verdict.wrong.push(format!("there were {least} to {most} rows: {one:?}"));
            }
            verdict.lacking += usize::from(missing > 0);
            verdict.at_rest += usize::from(missing > 0 && least == most);
        }
        verdict
    }

    /// Prints the summary, and fails if an answer was wrong.
    pub fn check(&self) {
        println!(
            "  {} answers about all rows of a table that grows: {} say how many are missing, {} of them while it did not grow; {} do not \
             know; {} are wrong",
            self.answers,
            self.lacking,
            self.at_rest,
            self.unsure.values().sum::<usize>(),
            self.wrong.len()
        );
        for (reason, count) in &self.unsure {
            println!("  {count} of them: {reason}");
        }
        assert!(self.wrong.is_empty(), "what is counted and what is missing are not all: {}", self.wrong[0]);
    }
}

/// The running writer and reader.
pub struct GrowingTable {
    stop: Arc<AtomicBool>,
    lacking: Arc<AtomicUsize>,
    writer: JoinHandle<Vec<Step>>,
    reader: JoinHandle<Vec<Observation>>,
}

impl GrowingTable {
    /// `nodes`: the HTTP ports of the query nodes.
    pub fn open(url: String, nodes: [u16; 2], seed: u64) -> Self {
        let (stop, lacking) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let stopped = stop.clone();
        let writer = std::thread::spawn(move || runtime().block_on(write(url, Random(seed), &stopped)));
        let (stopped, counted) = (stop.clone(), lacking.clone());
        let reader = std::thread::spawn(move || runtime().block_on(ask(nodes, &stopped, &counted)));
        Self { stop, lacking, writer, reader }
    }

    /// The number of answers so far that stated missing rows.
    pub fn lacking(&self) -> usize {
        self.lacking.load(Ordering::Relaxed)
    }

    pub fn close(self) -> Verdict {
        self.stop.store(true, Ordering::Relaxed);
        let steps = self.writer.join().expect("the writer does not panic");
        Verdict::of(&self.reader.join().expect("the asker does not panic"), &steps)
    }
}

async fn write(url: String, mut random: Random, stop: &AtomicBool) -> Vec<Step> {
    let opts = Opts::from_url(&url).expect("the test's own url");
    let mut steps: Vec<Step> = vec![];
    let mut conn: Option<Conn> = None;
    while !stop.load(Ordering::Relaxed) || steps.last().is_some_and(|last| last.committed_ms.is_none()) {
        let mut rest = random.below(MOST_RESTS);
        if let Err(_lost) = step(&opts, &mut conn, &mut steps, &mut random).await {
            (conn, rest) = (None, 0);
        }
        for _ in 0..=rest {
            if !stop.load(Ordering::Relaxed) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    steps
}

/// Finds out the outcome of the last step, or makes the next one.
async fn step(opts: &Opts, conn: &mut Option<Conn>, steps: &mut Vec<Step>, random: &mut Random) -> Result<(), Error> {
    let open = match conn {
        Some(open) => open,
        None => conn.insert(connect(opts.clone()).await?),
    };
    if let Some(last) = steps.last_mut().filter(|last| last.committed_ms.is_none()) {
        let found: Option<u64> = open.query_first("select count(*) from visits").await?;
        if found == Some(last.rows) {
            last.committed_ms = Some(now_ms());
        } else {
            steps.pop();
            assert_eq!(found, Some(steps.last().map_or(0, |last| last.rows)), "it is there as a whole, or not at all");
        }
        return Ok(());
    }
    let (rows, hour) = (1 + random.below(MOST_ROWS), random.below(24));
    let values: Vec<String> =
        (0..rows).map(|_| format!("({}, '2026-11-12 {hour:02}:15:00')", 1 + random.below(MERCHANTS))).collect();
    let all = steps.last().map_or(0, |last| last.rows) + rows;
    steps.push(Step { rows: all, begun_ms: now_ms(), committed_ms: None });
    open.query_drop(format!("insert into visits (merchant_id, at) values {}", values.join(", "))).await?;
    if let Some(last) = steps.last_mut() {
        last.committed_ms = Some(now_ms());
    }
    Ok(())
}

async fn ask(nodes: [u16; 2], stop: &AtomicBool, lacking: &AtomicUsize) -> Vec<Observation> {
    let client = holdfast::runtime::http_client::plain_reqwest_builder().no_proxy().build().expect("a client");
    let mut all = vec![];
    for node in nodes.into_iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        // Other tests check whether there is an answer.
        if let Ok(answer) = answer(&client, node, COUNT, PATIENCE).await
            && let Some(observation) = understood(&answer)
        {
            lacking.fetch_add(
                usize::from(observation.missing.as_ref().is_ok_and(|missing| *missing > 0)),
                Ordering::Relaxed,
            );
            all.push(observation);
        }
        tokio::time::sleep(PAUSE).await;
    }
    all
}

/// `None` if the answer knows nothing about the table.
fn understood(answer: &Value) -> Option<Observation> {
    let quality = &answer["quality"];
    let unsized_part = quality["missing"].as_array()?.iter().find(|part| !part["changes"].is_u64());
    let unsure = unsized_part.or(quality["unavailable"].get(0)).or(quality.get("missing_more"));
    let missing = quality["missing_changes"].as_u64()?;
    assert_eq!(quality["exact"] == true, missing == 0 && unsure.is_none(), "{answer}");
    Some(Observation {
        counted: counted(answer)?,
        missing: unsure.map_or(Ok(missing), |part| {
            let reason = part["reason"].as_str().unwrap_or("more gaps than are listed");
            // The rest of the text has port numbers, which differ.
            Err(reason.split("; state: ").next().unwrap_or(reason).to_owned())
        }),
        as_of_ms: as_of_ms(answer)?,
        answered_ms: now_ms(),
    })
}

fn counted(answer: &Value) -> Option<u64> {
    let found = &answer["rows"][0][0];
    found.as_u64().or_else(|| found.as_str()?.parse().ok()).or(found.is_null().then_some(0))
}

/// Waits until an exact answer counts what is in the source.
pub fn wait_counted(platform: &mut Platform) {
    let truth = platform.source.sql("select count(*) from shop.visits");
    platform.wait("all visits are counted", |platform| {
        let answer = platform.query("query-0", COUNT)?;
        let is_so = answer["quality"]["exact"] == true && counted(&answer) == truth.trim().parse().ok();
        if is_so { Ok(()) } else { Err(format!("{truth} are there, the answer is {answer}")) }
    });
}

#[test]
fn without_mq_answers_state_the_exact_number_of_missing_rows() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let ports = ["query-0", "query-1"].map(|name| platform.node(name).http);
    // Only what is read from the log can go past the queue. The end of a snapshot that is still in it would be a gap of unknown size.
    platform.wait_following();
    wait_counted(&mut platform);
    let visits = GrowingTable::open(platform.source.url_of("root", "shop"), ports, 7);
    platform.kafka.kill();
    platform.wait("answers say how many rows are missing", |_| match visits.lacking() {
        many if many >= 20 => Ok(()),
        few => Err(format!("{few} answers")),
    });
    platform.kafka.start_again();
    let verdict = visits.close();
    wait_counted(&mut platform);
    verdict.check();
    assert!(verdict.at_rest > 0);
}

#[test]
fn counted_and_missing_rows_must_add_up() {
    let step = |rows, at_ms| Step { rows, begun_ms: at_ms - 10, committed_ms: Some(at_ms) };
    let steps = [step(100, 1_000), step(300, 2_000)];
    let observation = |counted, missing, as_of_ms| Observation {
        counted,
        missing: Ok(missing),
        as_of_ms,
        answered_ms: as_of_ms + 50,
    };
    let verdict = |one: &Observation| Verdict::of(std::slice::from_ref(one), &steps);
    assert_eq!(verdict(&observation(60, 40, 1_500)).at_rest, 1);
    assert!(verdict(&observation(300, 0, 1_980)).wrong.is_empty(), "the second was on its way");
    for lie in [observation(60, 39, 1_500), observation(100, 40, 1_500), observation(100, 0, 2_000)] {
        assert_eq!(verdict(&lie).wrong.len(), 1, "{lie:?}");
    }
}
