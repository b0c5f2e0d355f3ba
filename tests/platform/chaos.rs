//! Nodes and services fail at random, one or two at a time, while a shop writes and clients query. Every answer must be
//! true, or say that it is not exact.
//!
//! Invariant: the same seed gives the same faults in the same order. Each fault ends, and after the last one everything
//! is exact again.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::growing_table::{GrowingTable, wait_counted};
use crate::known_alerts::KnownAlerts;
use crate::known_merchants::{History, KnownMerchants, MERCHANTS, now_ms};
use crate::platform::{Platform, ROLES};
use crate::query_clients::{AT_MOST, Asked, Outcome, QueryClients, is_scanned};
use crate::services::eventually;
use crate::workload::{Random, Shop};

/// Faults at the same time.
const MOST_FAULTS: usize = 2;
const STEP: Duration = Duration::from_millis(50);
/// Slower answers are printed …
const SLOW: Duration = Duration::from_millis(300);
/// … for this many kinds of faults.
const SHOWN: usize = 12;
/// Point queries out of 10,000 that may remain without an answer in time. Scans have no such goal: they need the processor that
/// restarting services take.
const UNANSWERED: usize = 1;
/// Shorter runs are not held to the goals for queries: one unanswered would be too many.
const FULL_SECONDS: u64 = 1_800;
/// Everything must be exact this soon after the last fault.
const EXACT_AGAIN: Duration = Duration::from_secs(30);

/// How long faults happen; `scripts/chaos` runs longer.
fn seconds() -> u64 {
    std::env::var("HOLDFAST_CHAOS_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(25)
}

/// How many alerts are watched; 0: none.
fn alerts() -> usize {
    std::env::var("HOLDFAST_CHAOS_ALERTS").ok().and_then(|text| text.parse().ok()).unwrap_or(100)
}

fn seed() -> u64 {
    std::env::var("HOLDFAST_CHAOS_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(2026)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Source,
    Kafka,
    Kv,
    Hot,
    Cache,
    Cold,
    Node(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum How {
    /// `kill -9`; starts again at the end of the fault.
    Killed,
    /// Accepts connections, but does nothing.
    Stopped,
    /// The same, then it starts again without its data.
    Emptied,
    /// As Elasticsearch does when a disk is nearly full: it reads, and takes no writes.
    ReadOnly,
    /// Every second index of Elasticsearch has no node that holds its shards.
    ShardsLost,
}

struct Fault {
    who: Who,
    how: How,
    begun_ms: i64,
    ends: Instant,
}

/// A fault that has ended, with its times.
struct Past {
    who: Who,
    how: How,
    from_ms: i64,
    to_ms: i64,
}

/// The faults that may have affected a query, including those that had just ended.
fn during(faults: &[Past], asked: &Asked) -> String {
    met(faults, asked.answered_ms - asked.took.as_millis() as i64 - 1_000, asked.answered_ms)
}

fn met(faults: &[Past], from_ms: i64, to_ms: i64) -> String {
    let met = faults.iter().filter(|fault| fault.from_ms <= to_ms && fault.to_ms >= from_ms);
    let mut met: Vec<String> = met.map(|Past { who, how, .. }| format!("{who:?} {how:?}").to_lowercase()).collect();
    met.sort();
    met.join(", ")
}

/// Chooses a fault for a part that has none. One query node always remains.
fn choose(random: &mut Random, open: &[Fault], cold: &str) -> Option<(Who, How)> {
    let who = match random.below(11) {
        0 => Who::Source,
        1 => Who::Kafka,
        2 => Who::Kv,
        3 => Who::Hot,
        4 => Who::Cache,
        5 => Who::Cold,
        _ => Who::Node(ROLES[random.below(ROLES.len() as u64) as usize]),
    };
    // Kafka and the source are never emptied: everything else is restored from them.
    let may_be_emptied = matches!(who, Who::Kv | Who::Hot | Who::Cache);
    let how = match random.below(5) {
        0 | 1 => How::Stopped,
        2 if who == Who::Cold && cold == "opensearch" => How::ReadOnly,
        3 if who == Who::Cold && cold == "opensearch" => How::ShardsLost,
        2 if may_be_emptied => How::Emptied,
        _ => How::Killed,
    };
    let is_query = |who: Who| matches!(who, Who::Node(name) if name.starts_with("query"));
    let taken = open.iter().any(|fault| fault.who == who || is_query(fault.who) && is_query(who));
    (!taken).then_some((who, how))
}

fn begin(platform: &mut Platform, who: Who, how: How) {
    // A part that will be emptied is paused until then.
    let is_killed = how == How::Killed;
    match who {
        Who::Source if is_killed => platform.source.kill(),
        Who::Source => platform.source.stop(),
        Who::Kafka if is_killed => platform.kafka.kill(),
        Who::Kafka => platform.kafka.stop(),
        Who::Kv if is_killed => platform.kv.kill(),
        Who::Kv => platform.kv.stop(),
        Who::Hot if is_killed => platform.hot.kill(),
        Who::Hot => platform.hot.stop(),
        Who::Cache if is_killed => platform.cache.kill(),
        Who::Cache => platform.cache.stop(),
        Who::Cold if how == How::ReadOnly => platform.set_cold_read_only(true),
        Who::Cold if how == How::ShardsLost => platform.lose_shards_of_cold(),
        Who::Cold => platform.cold.service.signal(if is_killed { "KILL" } else { "STOP" }),
        Who::Node(name) if is_killed => platform.node(name).kill(),
        Who::Node(name) => platform.node(name).signal("STOP"),
    }
}

fn end(platform: &mut Platform, who: Who, how: How) {
    match (who, how) {
        (Who::Source, How::Stopped) => platform.source.cont(),
        (Who::Source, _) => platform.source.start_again(),
        (Who::Kafka, How::Stopped) => platform.kafka.cont(),
        (Who::Kafka, _) => platform.kafka.start_again(),
        (Who::Kv, How::Stopped) => platform.kv.cont(),
        (Who::Kv, How::Emptied) => platform.kv.wipe(),
        (Who::Kv, _) => platform.kv.start_again(),
        (Who::Hot, How::Stopped) => platform.hot.cont(),
        (Who::Hot, How::Emptied) => platform.hot.wipe(),
        (Who::Hot, _) => platform.hot.start_again(),
        (Who::Cache, How::Stopped) => platform.cache.cont(),
        (Who::Cache, How::Emptied) => platform.cache.wipe(),
        (Who::Cache, _) => platform.cache.start_again(),
        (Who::Cold, How::Stopped) => platform.cold.service.signal("CONT"),
        (Who::Cold, How::ReadOnly) => platform.set_cold_read_only(false),
        (Who::Cold, How::ShardsLost) => platform.assign_shards_of_cold(true),
        (Who::Cold, _) => platform.cold.service.start(),
        (Who::Node(name), How::Stopped) => platform.node(name).signal("CONT"),
        (Who::Node(name), _) => {
            let node = platform.node(name);
            node.start();
            // The other query node may fail next, and one must remain.
            if name.starts_with("query") {
                let address = ("127.0.0.1", node.http);
                eventually("a query node listens again", AT_MOST * 20, || TcpStream::connect(address).is_ok());
            }
        }
    }
}

#[test]
fn whatever_fails_no_exact_answer_is_wrong() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let (seed, seconds) = (seed(), seconds());
    let (is_long, is_full) = (seconds >= 60, seconds >= FULL_SECONDS);
    let alerts = (alerts() > 0).then(|| KnownAlerts::open(&mut platform, alerts(), seed));
    let url = platform.source.url_of("root", "shop");
    let ports = ["query-0", "query-1"].map(|name| platform.node(name).http);
    let (shop, known_merchants) = (Shop::open(url.clone(), seed), KnownMerchants::open(url.clone(), seed));
    let growing_table = GrowingTable::open(url, ports, seed);
    platform.wait_sold();
    let query_clients = QueryClients::open(ports, seed);
    let faults = faults(&mut platform, &mut Random(seed), Duration::from_secs(seconds));
    let over = Instant::now();
    let (transactions, histories, growing_table) = (shop.close(), known_merchants.close(), growing_table.close());
    platform.wait_exact();
    wait_counted(&mut platform);
    let settled = over.elapsed();
    let asked = query_clients.close();
    let states: usize = histories.iter().map(History::states).sum();
    println!("seed {seed}, {seconds} s: {}", counted(&faults));
    println!("  {transactions} transactions of the shop, {states} states of merchants whose every state is known");
    let (scans, points): (Vec<_>, Vec<_>) = asked.into_iter().partition(|it| is_scanned(it.merchant));
    let [points, scans] = [points, scans].map(|asked| Said::of(&asked, &histories, &faults));
    points.show("point queries");
    scans.show("scans of all merchants");
    // First, so that no lesser failure hides a wrong answer.
    for Said { wrong, .. } in [&points, &scans] {
        assert!(wrong.is_empty(), "{} answers say exact and are not; the first: {}", wrong.len(), wrong[0]);
    }
    growing_table.check();
    assert!(!is_full || growing_table.lacking > 0, "nothing was shed that could be checked");
    println!("  every metric row and answer equals SQL {:.1} s after the last fault", settled.as_secs_f64());
    if let Some(alerts) = alerts {
        alerts.check(&mut platform, is_long, |from_ms, to_ms| met(&faults, from_ms, to_ms));
    }
    // A gap in any partition shows in the questions over all of them.
    assert!((points.exact + scans.exact) * 3 > points.asked + scans.asked, "many answers are exact");
    assert!(!is_full || settled < EXACT_AGAIN, "exact again after {settled:?}");
    let (unanswered, asked) = (points.unanswered(), points.asked);
    assert!(
        !is_full || unanswered * 10_000 <= asked * UNANSWERED,
        "{unanswered} of {asked} point queries had no answer within {AT_MOST:?}"
    );
}

/// Causes faults for this time, each for some seconds, and ends all of them.
fn faults(platform: &mut Platform, random: &mut Random, time: Duration) -> Vec<Past> {
    let begun = Instant::now();
    let mut past = Vec::new();
    let mut open: Vec<Fault> = Vec::new();
    let mut next = Instant::now();
    loop {
        let (now, is_over) = (Instant::now(), begun.elapsed() >= time);
        for fault in open.extract_if(.., |fault| is_over || fault.ends <= now) {
            let Fault { who, how, begun_ms: from_ms, .. } = fault;
            end(platform, who, how);
            past.push(Past { who, how, from_ms, to_ms: now_ms() });
        }
        if is_over {
            return past;
        }
        if now >= next && open.len() < MOST_FAULTS {
            next = now + Duration::from_millis(200 + random.below(2_500));
            let lasts = Duration::from_millis(300 + random.below(5_000));
            if let Some((who, how)) = choose(random, &open, platform.cold.name) {
                begin(platform, who, how);
                open.push(Fault { who, how, begun_ms: now_ms(), ends: now + lasts });
            }
        }
        std::thread::sleep(STEP);
    }
}

fn counted(faults: &[Past]) -> String {
    let mut counts: BTreeMap<(Who, How), usize> = BTreeMap::new();
    faults.iter().for_each(|fault| *counts.entry((fault.who, fault.how)).or_default() += 1);
    let each = counts.iter().map(|((who, how), count)| format!("{who:?} {how:?} {count}").to_lowercase());
    format!("{} faults ({})", faults.len(), each.collect::<Vec<_>>().join(", "))
}

/// A summary of answers.
struct Said {
    asked: usize,
    exact: usize,
    declared: usize,
    late: usize,
    failed: BTreeMap<String, usize>,
    /// By the faults that may have affected them.
    slow: BTreeMap<String, usize>,
    wrong: Vec<String>,
    took: Vec<Duration>,
}

impl Said {
    fn of(asked: &[Asked], histories: &[History], faults: &[Past]) -> Self {
        let mut said = Self {
            asked: asked.len(),
            exact: 0,
            declared: 0,
            late: 0,
            failed: BTreeMap::new(),
            slow: BTreeMap::new(),
            wrong: vec![],
            took: asked.iter().map(|asked| asked.took).collect(),
        };
        said.took.sort_unstable();
        for question in asked {
            let Asked { merchant, answered_ms, took, outcome } = question;
            if *took > SLOW {
                *said.slow.entry(during(faults, question)).or_default() += 1;
            }
            if *took > AT_MOST && !matches!(outcome, Outcome::Failed(_)) {
                said.late += 1;
            }
            match outcome {
                Outcome::Declared => said.declared += 1,
                Outcome::Failed(reason) => {
                    let short: String = reason.chars().take(160).collect();
                    *said.failed.entry(format!("{short} during {}", during(faults, question))).or_default() += 1;
                }
                Outcome::Exact { as_of_ms, sold } => {
                    said.exact += 1;
                    let history = &histories[(merchant - MERCHANTS.start) as usize];
                    if let Err(why) = history.judge(*sold, *as_of_ms, *answered_ms) {
                        said.wrong.push(format!("merchant {merchant}: {sold:?} as of {as_of_ms}: {why}"));
                    }
                }
            }
        }
        said
    }

    fn unanswered(&self) -> usize {
        self.late + self.failed.values().sum::<usize>()
    }

    fn show(&self, kind: &str) {
        let share = |count: usize| count as f64 * 100.0 / self.asked.max(1) as f64;
        let took = |share: f64| {
            let at = ((self.took.len() as f64 * share) as usize).min(self.took.len().saturating_sub(1));
            self.took.get(at).map_or(0.0, |took| took.as_secs_f64() * 1e3)
        };
        println!(
            "  {} {kind}: {:.3} % answered within {AT_MOST:?}; exact {:.2} %, declared not to be {:.2} %; {} say exact and are not",
            self.asked,
            100.0 - share(self.unanswered()),
            share(self.exact),
            share(self.declared),
            self.wrong.len()
        );
        println!("  p50 {:.1} ms, p99 {:.0}, p99.9 {:.0}, most {:.0}", took(0.5), took(0.99), took(0.999), took(1.0));
        for (reason, count) in &self.failed {
            println!("  {count} times: {reason}");
        }
        let mut slow: Vec<_> = self.slow.iter().collect();
        slow.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (met, count) in slow.iter().take(SHOWN) {
            println!("  {count} took longer than {SLOW:?} during {met}");
        }
    }
}
