//! A week of fifty people with habits and whims, while the cold tier is away every day from eight to eight, and once for two days.
//!
//! Nothing but cold has the results here, so whatever is answered meanwhile was computed ahead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::AsArray;
use arrow::datatypes::Decimal128Type;
use chrono::{Datelike, Days, NaiveDate};
use xxhash_rust::xxh3::xxh3_64;

use crate::model::units::Millis;
use crate::query::fixture::{DAY_START_US, HOUR_US, World, request, row};
use crate::query::quality::ServedBy;
use crate::query::query_service::QueryResult;
use crate::rpc::caller::Caller;

const PEOPLE: usize = 50;
const DAYS: i64 = 7;
/// Days of results before the week begins.
const HISTORY: i64 = 100;
const MERCHANTS: i64 = 6;
const HOUR_MS: i64 = 3_600_000;

struct Random(u64);

impl Random {
    /// A number below `of`.
    fn below(&mut self, of: u64) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 % of
    }
}

/// What somebody asks every day.
#[derive(Debug, Clone, Copy)]
enum Habit {
    LastDays(u64),
    ThisMonth,
    LastMonth,
    SinceMonday,
    /// A campaign that began on this day of the history.
    Since(u64),
    /// By `now()`.
    Recent(u64),
}

impl Habit {
    fn any(random: &mut Random) -> Self {
        match random.below(6) {
            0 => Self::LastDays([7, 28, 30, 90][random.below(4) as usize]),
            1 => Self::ThisMonth,
            2 => Self::LastMonth,
            3 => Self::SinceMonday,
            4 => Self::Since(1 + random.below(59)),
            _ => Self::Recent([7, 30, 90][random.below(3) as usize]),
        }
    }

    fn sql(self, today: NaiveDate) -> String {
        let before = |days| today.checked_sub_days(Days::new(days)).expect("a date");
        let tomorrow = today.succ_opt().expect("a date");
        let month = today.with_day(1).expect("each month has one");
        let (from, to) = match self {
            Self::LastDays(days) => (before(days), today),
            Self::ThisMonth => (month, tomorrow),
            Self::LastMonth => (month.pred_opt().and_then(|day| day.with_day(1)).expect("a date"), month),
            Self::SinceMonday => (before(today.weekday().num_days_from_monday().into()), tomorrow),
            Self::Since(day) => (day_of(0).checked_sub_days(Days::new(day)).expect("a date"), today),
            Self::Recent(days) => {
                return format!(
                    "select sum(gmv) from gmv_hour where window_start >= current_date - interval '{days} days'"
                );
            }
        };
        format!("select sum(gmv) from gmv_hour where window_start >= '{from}' and window_start < '{to}'")
    }
}

fn day_of(day: i64) -> NaiveDate {
    chrono::DateTime::from_timestamp_micros(DAY_START_US + day * 24 * HOUR_US).expect("a time").date_naive()
}

/// The turnover in cents of each merchant and day, and the past of it: an answer is of one moment.
#[derive(Default)]
struct Truth {
    now: BTreeMap<(i64, i64), i128>,
    /// By `as_of`: the total of each day.
    totals: BTreeMap<i64, BTreeMap<i64, i128>>,
}

impl Truth {
    fn published(&mut self, as_of_ms: i64) {
        let mut totals = BTreeMap::new();
        self.now.iter().for_each(|((day, _), cents)| *totals.entry(*day).or_default() += cents);
        self.totals.insert(as_of_ms, totals);
    }

    /// What an exact answer to this question has to be.
    fn answer(&self, sql: &str, as_of_ms: i64, today: i64) -> i128 {
        let day = |text: &str| (text.parse::<NaiveDate>().expect("a date") - day_of(0)).num_days();
        let dates: Vec<i64> = sql.split('\'').filter(|text| text.starts_with("20")).map(day).collect();
        let days = match dates[..] {
            [from, to] => from..to,
            _ => {
                let words = sql.rsplit('\'').nth(1).and_then(|span| span.split(' ').next());
                today - words.and_then(|days| days.parse::<i64>().ok()).expect("a number of days")..i64::MAX
            }
        };
        self.totals[&as_of_ms].iter().filter(|(day, _)| days.contains(day)).map(|(_, cents)| cents).sum()
    }
}

fn cents(answer: &QueryResult) -> i128 {
    let sums = answer.rows.column(0).as_primitive::<Decimal128Type>();
    sums.iter().next().flatten().unwrap_or(0)
}

/// Cold is away.
fn is_outage(day: i64, hour: i64) -> bool {
    day > 0 && (8..20).contains(&hour) || day == 3 && hour >= 8 || day == 4
}

#[actix_web::test]
async fn from_the_second_day_on_people_get_their_usual_answers_while_cold_is_away() {
    let mut random = Random(7);
    let world = World::new(|settings| {
        // Nobody publishes anything that is worth waiting for.
        settings.state_deadline = Millis(1);
        (settings.ahead_questions, settings.ahead_refresh) = (500, Millis(12 * HOUR_MS as u64));
    });
    // The clock begins at ten: to midnight.
    world.clock.advance(14 * HOUR_MS);
    let mut truth = Truth::default();
    let begin = 1;
    let mut rows = Vec::new();
    for (day, merchant) in (begin - HISTORY..begin).flat_map(|day| (0..MERCHANTS).map(move |merchant| (day, merchant)))
    {
        truth.now.insert((day, merchant), 100);
        rows.push(row(day * 24 + 12, merchant, "app", 1, 100));
    }
    world.emit_to_cold(0, &rows).await;
    truth.published(world.clock.now_ms());
    let people: Vec<(Arc<Caller>, i64, [Habit; 2])> = (0..PEOPLE)
        .map(|token| {
            let caller = Caller { name: format!("person {token}"), ..Caller::for_tests(token as u64, None) };
            (Arc::new(caller), 8 + random.below(10) as i64, [Habit::any(&mut random), Habit::any(&mut random)])
        })
        .collect();
    let (mut emissions, mut runs, mut repeated, mut answered, mut whims) = (0, 0, 0, 0, 0);
    for (day, hour) in (0..DAYS).flat_map(|day| (0..24).map(move |hour| (day, hour))) {
        let is_up = !is_outage(day, hour);
        world.cold.is_up.store(is_up, Ordering::SeqCst);
        let today = begin + day;
        if is_up {
            // A sale of today, and a late one.
            let changed = [(today, random.below(MERCHANTS as u64) as i64), (today - 1 - random.below(89) as i64, 0)];
            let changed = changed.map(|(day, merchant)| {
                let cents = truth.now.entry((day, merchant)).or_default();
                *cents += 7;
                row(day * 24 + 12, merchant, "app", 1, *cents)
            });
            emissions += 1;
            world.emit_to_cold(emissions, &changed).await;
            truth.published(world.clock.now_ms());
            while world.service.run_next_ahead().await.is_some() {
                runs += 1;
            }
        }
        for (caller, _, habits) in people.iter().filter(|(_, at, _)| *at == hour) {
            let whim = (random.below(3) == 0).then(|| Habit::LastDays(8 + random.below(82)));
            for (is_habit, habit) in habits.iter().map(|habit| (true, habit)).chain(whim.iter().map(|it| (false, it))) {
                let sql = habit.sql(day_of(today));
                let answer = world.service.answer_for(request(&sql), caller).await;
                let served_by = answer.as_ref().map_or(&[][..], |answer| &answer.quality.served_by);
                let is_answered = served_by == [if is_up { ServedBy::Cold } else { ServedBy::Precomputed }];
                if is_habit && !is_up {
                    repeated += 1;
                    answered += usize::from(is_answered);
                }
                let Ok(answer) = answer else { continue };
                let quality = &answer.quality;
                assert!(is_answered || !is_up && !quality.exact, "{sql}: {quality:?}");
                if quality.exact {
                    let as_of_ms = quality.as_of_ms.expect("an exact answer says as of when");
                    assert_eq!(cents(&answer), truth.answer(&sql, as_of_ms, today), "day {day}, {hour}:00: {sql}");
                }
                whims += u32::from(!is_habit && !is_up && is_answered);
            }
        }
        world.clock.advance(HOUR_MS);
    }
    let runs_a_day = runs / DAYS;
    println!("{answered} of {repeated} usual questions, and {whims} others; {runs_a_day} runs a day");
    assert!(answered * 100 >= repeated * 95 && repeated > PEOPLE * 8, "{answered} of {repeated}");
    assert!(runs_a_day < 24 * 3_600 / 20, "one a second, in a twentieth of the time");
}
