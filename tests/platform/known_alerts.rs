//! Alerts whose truth is known, while everything fails. Shops send a ping now and then. One alert of each shop fires while its number of
//! pings is odd, and one after a minute without a ping. Two more do the same for all shops.
//!
//! Invariant: when something could be known is measured from outside: by the first exact answer, of any query node, that is late enough,
//! and is confirmed a second later with no gap in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::join_all;
use holdfast::model::id::Key;
use mysql_async::Opts;
use mysql_async::prelude::Queryable;
use serde_json::{Value, json};

use crate::known_merchants::now_ms;
use crate::platform::{PARTITIONS, Platform};
use crate::query_clients::{answer, as_of_ms};
use crate::services::webhook::Webhook;
use crate::workload::{Random, connect};

pub const CREATE: &str = "create table shop.pings (id bigint primary key, shop int not null, at datetime(3) not null)";
pub const DEFINITION: &str = r#"
[[table]]
name = "pings"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", at = "timestamp" }

[[metric]]
name = "pings"
table = "pings"
select = ["count(*) as pings"]
windows = ["minute", "day"]
"#;

const MINUTE_MS: i64 = 60_000;
const PAUSE: Duration = Duration::from_millis(100);
/// From when a change could be known until the webhook has it.
const GOAL_MS: i64 = 2_000;
/// Results keep no earlier states. What is exact for less than this before a gap opens is seen only by luck.
const LASTING_MS: i64 = 1_000;
/// So many wrong histories are printed.
const SHOWN: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Odd,
    Quiet,
}

/// Its time is when it was begun.
#[derive(Debug, Clone, Copy)]
struct Ping {
    begun_ms: i64,
    committed_ms: i64,
}

/// For each partition: when an answer came, and its `as_of` if it was exact.
type Knowledge = Vec<Vec<(i64, Option<i64>)>>;

pub struct KnownAlerts {
    stop: [Arc<AtomicBool>; 2],
    pings: JoinHandle<Vec<Vec<Ping>>>,
    knowledge: JoinHandle<Knowledge>,
    webhook: Webhook,
}

/// A notice as the webhook got it.
#[derive(Debug, Clone, Copy)]
struct Told {
    came_ms: i64,
    at_ms: i64,
    fires: bool,
    is_marked: bool,
}

fn spawn<T: Send + 'static, F: Future<Output = T>>(work: impl FnOnce() -> F + Send + 'static) -> JoinHandle<T> {
    std::thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work())
    })
}

fn alerts(shop: Option<usize>, webhook: &str) -> [Value; 2] {
    let (name, only) =
        shop.map_or(("all".to_owned(), "true".to_owned()), |shop| (shop.to_string(), format!("shop = {shop}")));
    let odd = format!("select shop from pings_day where {only} group by 1 having sum(pings) % 2 = 1");
    let quiet = format!(
        "select shop from pings_minute where {only} and window_start >= now() - interval '2 minutes' and window_start < now() \
         group by 1 having max(window_start) < now() - interval '1 minute'"
    );
    [("odd", odd, "1s"), ("quiet", quiet, "1m")]
        .map(|(kind, query, interval)| json!({ "name": format!("{kind}-{name}"), "query": query, "interval": interval, "webhook": webhook }))
}

impl KnownAlerts {
    /// Defines `count` alerts in the running cluster.
    pub fn open(platform: &mut Platform, count: usize, seed: u64) -> Self {
        let (webhook, shops) = (Webhook::start(), count / 2 - 1);
        let mut definitions = platform.get("query-0", "/api/v1/definitions").expect("it runs");
        definitions["alert"] = (0..shops).map(Some).chain([None]).flat_map(|shop| alerts(shop, &webhook.url)).collect();
        platform.put("query-0", "/api/v1/definitions", &definitions).expect("alerts can be defined");
        platform.wait("all alerts are clear", |platform| {
            let listed = platform.get("query-1", "/api/v1/alerts")?["alerts"].take();
            let clear = listed.as_array().into_iter().flatten().filter(|alert| alert["state"] == "clear").count();
            if clear == count { Ok(()) } else { Err(format!("{clear}; {}", listed[0])) }
        });
        let (url, ports) =
            (platform.source.url_of("root", "shop"), ["query-0", "query-1"].map(|name| platform.node(name).http));
        let stop: [Arc<AtomicBool>; 2] = Default::default();
        let [writing, asking] = stop.clone();
        let pings = spawn(move || async move { write(&url, shops, Random(seed), &writing).await });
        let knowledge = spawn(move || async move {
            let of_partition =
                async |partition| join_all(ports.map(|port| ask(port, partition, &asking))).await.concat();
            join_all((0..PARTITIONS).map(of_partition)).await
        });
        Self { stop, pings, knowledge, webhook }
    }

    /// `is_timed`: the run is long enough to hold it to the goal. `met`: names the faults between two times.
    pub fn check(self, platform: &mut Platform, is_timed: bool, met: impl Fn(i64, i64) -> String) {
        self.stop[0].store(true, Ordering::Relaxed);
        let (pings, ended_ms) = (self.pings.join().expect("the writer does not panic"), now_ms());
        platform.wait("all alerts are decided and sent", |platform| {
            let listed = platform.get("query-0", "/api/v1/alerts")?["alerts"].take();
            let is_behind = |alert: &&Value| {
                let interval_ms = if alert["interval"] == "1m" { MINUTE_MS } else { 0 };
                time(&alert["checked"]) + interval_ms <= ended_ms + 1_000
                    || alert["notices_waiting"] != 0
                    || alert["unknown"] != json!([])
            };
            listed.as_array().into_iter().flatten().find(is_behind).map_or(Ok(()), |alert| Err(alert.to_string()))
        });
        self.stop[1].store(true, Ordering::Relaxed);
        let (knowledge, notices) = (self.knowledge.join().expect("askers do not panic"), self.webhook.notices());
        let knowledge: Vec<_> = knowledge.iter().map(|answers| lasting(answers)).collect();
        let mut told: BTreeMap<(String, usize), Vec<Told>> = BTreeMap::new();
        for (came_ms, notice) in &notices {
            let (Some(shop), Some(alert)) = (notice["key"].as_u64(), notice["alert"].as_str()) else { continue };
            let (at_ms, fires, is_marked) =
                (time(&notice["at"]), notice["state"] != "clear", notice["maybe_repeated"] == true);
            told.entry((alert.to_owned(), shop as usize)).or_default().push(Told {
                came_ms: *came_ms,
                at_ms,
                fires,
                is_marked,
            });
        }
        let (mut faults, mut delays) = (Vec::new(), Vec::new());
        for (shop, pings) in pings.iter().enumerate() {
            let known = &knowledge[usize::from(Key::int(shop as i64).partition(PARTITIONS).0)];
            for (kind, prefix) in [(Kind::Odd, "odd"), (Kind::Quiet, "quiet")] {
                for alert in [format!("{prefix}-{shop}"), format!("{prefix}-all")] {
                    let told = told.remove(&(alert.clone(), shop)).unwrap_or_default();
                    let judged = judge(kind, pings, &told, known, ended_ms, &mut delays);
                    faults.extend(judged.err().map(|why| format!("{alert}, shop {shop}: {why}; {pings:?}; {told:?}")));
                }
            }
        }
        delays.sort_unstable();
        let delay = |share: f64| delays[((delays.len() as f64 * share) as usize).min(delays.len() - 1)];
        let count = |is_it: &dyn Fn(&Value) -> bool| notices.iter().filter(|(_, notice)| is_it(notice)).count();
        println!(
            "  {} alerts, {} changes: {} false, missed or repeated unmarked; told after they could be known: p50 {} ms, p99 {}, most {}; \
             {} notices, {} marked, {} unknown",
            2 * pings.len() + 2,
            delays.len(),
            faults.len(),
            delay(0.5).0,
            delay(0.99).0,
            delay(1.0).0,
            notices.len(),
            count(&|notice| notice["maybe_repeated"] == true),
            count(&|notice| notice["state"] == "unknown"),
        );
        // Alerts rightly stay silent meanwhile.
        let unknown_ms = knowledge.iter().flat_map(|known| known.windows(2).map(|two| two[1].0 - two[0].0)).max();
        println!("  a partition's results could not be known for up to {} ms", unknown_ms.unwrap_or(0));
        let slowest: BTreeMap<String, i64> = (delays.iter().filter(|(ms, _)| *ms > GOAL_MS * 3 / 4))
            .map(|(ms, known_ms)| (met(known_ms - 1_000, known_ms + ms), *ms))
            .collect();
        slowest.iter().for_each(|(faults, ms)| println!("  an alert took {ms} ms during {faults}"));
        faults.iter().take(SHOWN).for_each(|fault| println!("  {fault}"));
        assert!(faults.is_empty() && told.is_empty(), "see the alerts above; about nobody's shops: {told:?}");
        assert!(!is_timed || delay(1.0).0 <= GOAL_MS, "an alert was late");
    }
}

/// The exact answers that another one confirms `LASTING_MS` later, before any gap: when each came, and its `as_of`.
fn lasting(answers: &[(i64, Option<i64>)]) -> Vec<(i64, i64)> {
    let mut answers = answers.to_vec();
    answers.sort_unstable();
    let mut lasting = Vec::new();
    for exact in answers.split(|(_, as_of_ms)| as_of_ms.is_none()) {
        let confirmed = exact.iter().filter(|(came_ms, _)| exact[exact.len() - 1].0 - came_ms >= LASTING_MS);
        lasting.extend(confirmed.filter_map(|(came_ms, as_of_ms)| Some((*came_ms, (*as_of_ms)?))));
    }
    lasting
}

fn time(text: &Value) -> i64 {
    chrono::DateTime::parse_from_rfc3339(text.as_str().unwrap_or_default()).map_or(0, |time| time.timestamp_millis())
}

/// The states that a check may find if it is decided by `decided_ms`. Pings that were committed after the check may count or not.
fn possible(kind: Kind, pings: &[Ping], at_ms: i64, decided_ms: i64) -> Vec<bool> {
    let certain = pings.iter().filter(|ping| ping.committed_ms < at_ms).count();
    let state = |count: usize| match kind {
        Kind::Odd => count % 2 == 1,
        Kind::Quiet => {
            let last = pings[..count].iter().rfind(|ping| ping.begun_ms < at_ms);
            last.is_some_and(|ping| (at_ms - 2 * MINUTE_MS..at_ms - MINUTE_MS).contains(&ping.begun_ms))
        }
    };
    (certain..=pings.iter().filter(|ping| ping.begun_ms <= decided_ms).count().max(certain)).map(state).collect()
}

/// Adds the delay of each change, with the time when it could be known.
fn judge(
    kind: Kind,
    pings: &[Ping],
    told: &[Told],
    known: &[(i64, i64)],
    ended_ms: i64,
    delays: &mut Vec<(i64, i64)>,
) -> Result<(), String> {
    if let Some(wrong) = told.iter().find(|it| !possible(kind, pings, it.at_ms, it.came_ms).contains(&it.fires)) {
        return Err(format!("false: {wrong:?}"));
    }
    if let Some(twice) =
        told.windows(2).find(|two| two[0].fires == two[1].fires && !two[0].is_marked && !two[1].is_marked)
    {
        return Err(format!("twice, and not marked: {twice:?}"));
    }
    let after = |ms: i64, step: i64| (ms / step + 1) * step;
    let mut checks: Vec<i64> = match kind {
        Kind::Odd => pings.iter().map(|ping| after(ping.committed_ms, 1_000)).collect(),
        Kind::Quiet => pings
            .iter()
            .flat_map(|it| [0, 1, 2].map(|minutes| after(it.begun_ms, MINUTE_MS) + minutes * MINUTE_MS))
            .collect(),
    };
    checks.sort_unstable();
    checks.dedup();
    for at_ms in checks.into_iter().filter(|at_ms| *at_ms <= ended_ms + 1_000) {
        let Some(known_ms) = known.iter().filter(|(_, as_of_ms)| *as_of_ms >= at_ms).map(|(came_ms, _)| *came_ms).min()
        else {
            continue;
        };
        let states = possible(kind, pings, at_ms, known_ms + GOAL_MS);
        // The next ping came before anybody could see this one.
        if states.iter().any(|state| *state != states[0]) {
            continue;
        }
        // Checks that have one answer are decided together, at the last one's time.
        let next_ms = pings.iter().map(|ping| ping.begun_ms).find(|begun_ms| *begun_ms > at_ms);
        let is_about = |it: &&Told| match kind {
            Kind::Odd => next_ms.is_none_or(|next_ms| it.came_ms < next_ms),
            Kind::Quiet => it.at_ms <= at_ms,
        };
        let history: Vec<&Told> = told.iter().filter(is_about).collect();
        if history.iter().max_by_key(|it| it.at_ms).is_some_and(|it| it.fires) != states[0] {
            let came = known.iter().map(|(came_ms, _)| *came_ms);
            let chances = came.filter(|ms| (known_ms..next_ms.unwrap_or(ended_ms)).contains(ms)).count();
            return Err(format!("missed: at {at_ms} it is {}, by {chances} answers from {known_ms} on", states[0]));
        }
        let before_ms = history.iter().filter(|it| it.fires != states[0]).map(|it| it.at_ms).max().unwrap_or(0);
        let first = history.iter().find(|it| it.fires == states[0] && it.at_ms > before_ms);
        delays.extend(
            first
                .filter(|it| kind == Kind::Odd || it.at_ms == at_ms)
                .map(|it| ((it.came_ms - known_ms).max(0), known_ms)),
        );
    }
    Ok(())
}

/// Each shop's first ping comes within 20 seconds, the next ones after 20 to 140.
async fn write(url: &str, shops: usize, mut random: Random, stop: &AtomicBool) -> Vec<Vec<Ping>> {
    let mut next: Vec<i64> = (0..shops).map(|_| now_ms() + random.below(20_000) as i64).collect();
    let (mut pings, mut connection) = (vec![Vec::new(); shops], None);
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(PAUSE).await;
        let begun_ms = now_ms();
        let due: Vec<usize> = (0..shops).filter(|shop| next[*shop] <= begun_ms).collect();
        let at = chrono::DateTime::from_timestamp_millis(begun_ms).expect("a time").format("%F %T%.3f");
        let rows: Vec<String> =
            due.iter().map(|shop| format!("({}, {shop}, '{at}')", pings[*shop].len() * shops + shop)).collect();
        // It may be repeated, so it is until the source confirms it.
        while !rows.is_empty() {
            if connection.is_none() {
                connection = connect(Opts::from_url(url).expect("the test's own url")).await.ok();
            }
            let insert = format!("insert ignore into pings values {}", rows.join(", "));
            match connection.as_mut() {
                Some(open) => match open.query_drop(insert).await {
                    Ok(()) => break,
                    Err(_) => connection = None,
                },
                None => tokio::time::sleep(PAUSE).await,
            }
        }
        for shop in due {
            pings[shop].push(Ping { begun_ms, committed_ms: now_ms() });
            next[shop] = now_ms() + 20_000 + random.below(120_000) as i64;
        }
    }
    pings
}

async fn ask(port: u16, partition: u16, stop: &AtomicBool) -> Vec<(i64, Option<i64>)> {
    let client = holdfast::runtime::http_client::plain_reqwest_builder().no_proxy().build().expect("a client");
    let shop = (0..).find(|shop| Key::int(*shop).partition(PARTITIONS).0 == partition).expect("it has keys");
    let (sql, mut known) = (format!("select sum(pings) from pings_day where shop = {shop}"), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let found = answer(&client, port, &sql, Duration::from_secs(2)).await.ok();
        // Without the cache, a node repeats its last answer for a second, also after a gap has opened.
        let found = found.filter(|it| it["quality"]["served_by"] != json!(["local"]));
        known.extend(found.map(|it| (now_ms(), as_of_ms(&it).filter(|_| it["quality"]["exact"] == true))));
        tokio::time::sleep(PAUSE * 2).await;
    }
    known
}
