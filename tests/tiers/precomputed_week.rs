//! A week of merchants with habits and whims. Then cold is killed, every query node restarts, and they ask for another day.
//!
//! `HOLDFAST_WEEK_MERCHANTS` says how many they are.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chrono::{Datelike, NaiveDate};
use holdfast::model::block::Day;
use holdfast::query::quality::ServedBy;
use holdfast::rpc::caller::Caller;
use holdfast::tiers::cache::AnswerCache;
use holdfast::tiers::cache::memory_answers::MemoryAnswers;
use xxhash_rust::xxh3::xxh3_64;

use crate::PARTITIONS;
use crate::answers::in_redis;
use crate::precomputed_world::{FIRST_DAY, HOUR_MS, World, cents, merchant};
use crate::services::redis::Redis;

const HISTORY: Day = 95;
/// Hours from the beginning. The outage includes a midnight.
const OUTAGE: Range<i64> = 7 * 24 + 13..8 * 24 + 13;
/// The analysis gets its turn this often, not all the time, to keep the test short.
const ANALYSIS_HOURS: i64 = 12;

struct Random(u64);

impl Random {
    fn below(&mut self, of: u64) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 % of
    }
}

#[derive(Debug, Clone, Copy)]
enum Habit {
    LastDays(Day),
    ThisMonth,
    LastMonth,
    SinceMonday,
    /// A campaign that began so many days before the week.
    Since(Day),
    /// By `current_date`.
    Recent(Day),
}

fn date(day: Day) -> NaiveDate {
    NaiveDate::from_epoch_days(day).unwrap()
}

impl Habit {
    fn any(random: &mut Random) -> Self {
        match random.below(6) {
            0 => Self::LastDays([7, 28, 30, 90][random.below(4) as usize]),
            1 => Self::ThisMonth,
            2 => Self::LastMonth,
            3 => Self::SinceMonday,
            4 => Self::Since(1 + random.below(59) as Day),
            _ => Self::Recent([7, 30, 90][random.below(3) as usize]),
        }
    }

    /// The days that it means, and its condition.
    fn on(self, today: Day) -> (Range<Day>, String) {
        let month = |day: Day| day - date(day).day0() as Day;
        let days = match self {
            Self::LastDays(days) => today - days..today,
            Self::ThisMonth => month(today)..today + 1,
            Self::LastMonth => month(month(today) - 1)..month(today),
            Self::SinceMonday => today - date(today).weekday().num_days_from_monday() as Day..today + 1,
            Self::Since(days) => FIRST_DAY - days..today,
            Self::Recent(days) => {
                return (today - days..Day::MAX, format!("window_start >= current_date - interval '{days} days'"));
            }
        };
        (days.clone(), format!("window_start >= '{}' and window_start < '{}'", date(days.start), date(days.end)))
    }
}

struct Person {
    keys: Vec<i64>,
    caller: Arc<Caller>,
    /// One backend asks for many merchants, and names them in the text.
    condition: String,
    hour: i64,
    habits: [Habit; 2],
    has_asked: bool,
}

impl Person {
    fn new(key: i64, merchants: i64, random: &mut Random) -> Self {
        let keys = if key % 50 == 0 { vec![key, (key + 17) % merchants, (key + 31) % merchants] } else { vec![key] };
        let (caller, condition) = match key % 5 {
            1 => (
                Arc::new(Caller { only: None, ..Caller::clone(&merchant(&[-1])) }),
                format!("merchant_id = {key} and "),
            ),
            _ => (merchant(&keys), String::new()),
        };
        let habits = [Habit::any(random), Habit::any(random)];
        Self { keys, caller, condition, hour: 6 + random.below(16) as i64, habits, has_asked: false }
    }

    /// A total or a chart.
    fn sql(&self, condition: &str, is_chart: bool) -> String {
        let (select, rest) = if is_chart { ("window_start, ", " group by 1 order by 1") } else { ("", "") };
        format!("select {select}sum(gmv) from gmv_day where {}{condition}{rest}", self.condition)
    }
}

async fn week(answers: Arc<dyn AnswerCache>) {
    let merchants = std::env::var("HOLDFAST_WEEK_MERCHANTS").map_or(150, |count| count.parse().unwrap());
    let partitions = if merchants > 1_000 { 64 } else { PARTITIONS };
    let (mut world, mut random) = (World::new(answers, partitions, |_| {}), Random(7));
    let mut people: Vec<Person> = (0..merchants).map(|key| Person::new(key, merchants, &mut random)).collect();
    let history = (0..merchants).flat_map(|key| (1..=HISTORY).map(move |ago| (key, FIRST_DAY - ago)));
    let history: Vec<_> = history.filter(|_| random.below(3) == 0).collect();
    let sales = history.into_iter().map(|(key, day)| (key, day, 1 + i128::from(random.below(99_999))));
    world.sell(sales.collect::<Vec<_>>()).await;
    let (mut repeated, mut answered, mut longest, mut totals) = (0, 0, Duration::ZERO, None);
    for hour in 0..OUTAGE.end {
        let (today, has_cold) = (FIRST_DAY + (hour / 24) as Day, !OUTAGE.contains(&hour));
        if hour == OUTAGE.start {
            totals = world.list(&Caller::local()).await.totals;
            world.set_cold(false);
            world.restart_all();
        }
        if hour % ANALYSIS_HOURS == 0 {
            // Sales of today, and late ones, so that an answer is right for one `as_of` only.
            let sales: Vec<_> = (0..merchants).map(|key| (key, today - (random.below(4) / 3) as Day, 7)).collect();
            if has_cold {
                world.sell(sales).await;
            }
            let began = Instant::now();
            world.analyse().await;
            longest = longest.max(began.elapsed());
        }
        for person in people.iter_mut().filter(|person| person.hour == hour % 24) {
            if has_cold && random.below(4) == 0 {
                continue;
            }
            let whim = (random.below(8) == 0).then(|| Habit::LastDays(8 + random.below(82) as Day));
            for (number, habit) in person.habits.into_iter().chain(whim).enumerate() {
                let (days, condition) = habit.on(today);
                let sql = person.sql(&condition, number == 1);
                let answer = world.ask(random.below(3) as usize, &person.caller, &sql).await;
                assert!(answer.is_ok() || !has_cold, "{sql}: {answer:?}");
                let is_repeated = !has_cold && number < 2 && person.has_asked;
                repeated += u64::from(is_repeated);
                let Ok(answer) = answer else { continue };
                let quality = &answer.quality;
                assert!(
                    quality.exact
                        && quality.served_by == [if has_cold { ServedBy::Cold } else { ServedBy::Precomputed }]
                );
                assert_eq!(
                    cents(&answer),
                    world.sold(&person.keys, days, quality.as_of_ms.unwrap()),
                    "hour {hour}: {sql}"
                );
                answered += u64::from(is_repeated);
            }
            person.has_asked |= has_cold;
        }
        world.send_logs().await;
        world.clock.advance(HOUR_MS);
    }
    let ([yesterday, _], bytes) = totals.unwrap();
    println!(
        "{merchants} merchants: {answered} of {repeated} repeated queries answered without cold; {} KiB in the cache; the longest refresh \
         took {longest:.1?}; of the last whole day's {} queries, whims included, {} were precomputed",
        bytes >> 10,
        yesterday.queries,
        yesterday.precomputed
    );
    assert!(answered * 100 >= repeated * 99 && repeated > merchants as u64, "{answered} of {repeated}");
}

#[tokio::test]
async fn after_a_week_repeated_queries_survive_cold_and_all_query_nodes_in_the_embedded_cache() {
    week(Arc::new(MemoryAnswers::new(256 << 20))).await;
}

#[test]
fn after_a_week_repeated_queries_survive_cold_and_all_query_nodes_in_redis() {
    let Some(server) = Redis::start_if_installed() else { return };
    crate::wait(week(in_redis(&[server.url()])));
}
