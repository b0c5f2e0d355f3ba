//! Metric rows in the serving database equal SQL over the source.

use std::time::{Duration, Instant};

use crate::platform::{Platform, ROLES, TIME_LIMIT};
use crate::workload::{Random, Shop};

type Act = fn(&mut Platform);

/// How long the shop writes and processes are killed; `tests/checks/exact-on-services` runs longer.
fn seconds() -> u64 {
    std::env::var("HOLDFAST_EXACT_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(15)
}

fn seed() -> u64 {
    std::env::var("HOLDFAST_EXACT_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(2026)
}

#[test]
fn metric_rows_equal_sql_over_the_source_whatever_was_killed_on_the_way() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let (seed, seconds) = (seed(), seconds());
    let mut random = Random(seed);
    let shop = Shop::open(platform.source.url_of("root", "shop"), seed);
    let begun = Instant::now();
    let mut kills = 0;
    while begun.elapsed() < Duration::from_secs(seconds) || kills <= 5 || shop.transactions() <= 100 {
        assert!(
            begun.elapsed() < Duration::from_secs(seconds) + TIME_LIMIT,
            "{kills} kills, {} transactions",
            shop.transactions()
        );
        std::thread::sleep(Duration::from_millis(300 + random.below(900)));
        // Every role except query, which has no data.
        let name = ROLES[random.below(7) as usize];
        platform.node(name).kill();
        std::thread::sleep(Duration::from_millis(random.below(400)));
        platform.node(name).start();
        kills += 1;
    }
    let transactions = shop.close();
    let settling = Instant::now();
    platform.wait_exact();
    println!(
        "seed {seed}: {transactions} transactions in {seconds} s, {kills} processes killed; all exact {:.1} s after the last",
        settling.elapsed().as_secs_f64()
    );
}

#[test]
fn a_source_whose_table_lost_a_column_goes_on_exactly_once_it_is_back() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let shop = Shop::open(platform.source.url_of("root", "shop"), seed() + 2);
    platform.wait("the shop works", |_| match shop.transactions() {
        done if done >= 50 => Ok(()),
        done => Err(format!("{done} transactions")),
    });
    // A snapshot would hide the missed changes.
    platform.wait_following();
    let is_going_on = |order: Result<(), String>| match order {
        Err(reason) if reason.contains("has not stopped") => Ok(()),
        other => other,
    };
    platform.wait("a source that goes on is not passed", |platform| match platform.order("pass") {
        Ok(()) => panic!("it was passed"),
        refused => is_going_on(refused),
    });
    platform.source.sql("alter table shop.orders change status state varchar(16) not null");
    platform.wait("an incident names the column", |platform| {
        let open = platform.incidents()?;
        let stopped = open.iter().find(|text| text.contains("has no column 'status'"));
        stopped.map(drop).ok_or_else(|| format!("{open:?}"))
    });
    platform.source.sql("alter table shop.orders change state status varchar(16) not null");
    // It may have looked at the server by itself in the meantime.
    platform.wait("the order is taken", |platform| is_going_on(platform.order("retry")));
    platform.wait("the incident is over", |platform| match platform.incidents()? {
        open if open.is_empty() => Ok(()),
        open => Err(format!("{open:?}")),
    });
    shop.close();
    platform.wait_exact();
}

#[test]
fn queries_soon_skip_a_hanging_sink_and_answers_stay_exact() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let shop = Shop::open(platform.source.url_of("root", "shop"), seed() + 3);
    platform.wait("the shop works", |_| match shop.transactions() {
        done if done >= 50 => Ok(()),
        done => Err(format!("{done} transactions")),
    });
    shop.close();
    platform.wait_exact();
    let hangs: [(&str, Act, Act); 2] = [
        ("cache", |platform| platform.cache.stop(), |platform| platform.cache.cont()),
        ("hot", |platform| platform.hot.stop(), |platform| platform.hot.cont()),
    ];
    for (name, stop, cont) in hangs {
        stop(&mut platform);
        let begun = Instant::now();
        let mut quick = 0;
        // Three fast answers in a row, none of them from the node's own memory.
        while quick < 3 {
            let asked = Instant::now();
            let answer = platform.query("query-0", "select sum(orders) as n from gmv_hour where channel = 'web'");
            let took = asked.elapsed();
            assert!(begun.elapsed() < TIME_LIMIT, "{name}: still {took:?}; {answer:?}");
            quick = if took < Duration::from_millis(500) && answer.is_ok_and(|it| it["quality"]["exact"] == true) {
                quick + 1
            } else {
                0
            };
            std::thread::sleep(Duration::from_millis(300));
        }
        println!("{name}: answers came in {:.1} s", begun.elapsed().as_secs_f64());
        cont(&mut platform);
        platform.wait_exact();
    }
}

#[test]
fn metric_rows_equal_sql_over_the_source_after_every_service_was_killed() {
    let Some(mut platform) = Platform::start_if_installed() else { return };
    let shop = Shop::open(platform.source.url_of("root", "shop"), seed() + 1);
    let outages: [(&str, Act, Act); 7] = [
        ("the source", |platform| platform.source.kill(), |platform| platform.source.start_again()),
        ("kafka", |platform| platform.kafka.kill(), |platform| platform.kafka.start_again()),
        ("kv", |platform| platform.kv.kill(), |platform| platform.kv.start_again()),
        ("hot", |platform| platform.hot.kill(), |platform| platform.hot.start_again()),
        ("cache", |platform| platform.cache.kill(), |platform| platform.cache.start_again()),
        (
            "kafka and kv",
            |platform| {
                platform.kafka.kill();
                platform.kv.kill();
            },
            |platform| {
                platform.kafka.start_again();
                platform.kv.start_again();
            },
        ),
        ("all", kill_all, start_all_again),
    ];
    for (name, kill, start_again) in outages {
        let before = shop.transactions();
        platform.wait(&format!("the shop works before {name} is killed"), |_| match shop.transactions() - before {
            done if done >= 50 => Ok(()),
            done => Err(format!("{done} transactions")),
        });
        kill(&mut platform);
        std::thread::sleep(Duration::from_millis(1_500));
        start_again(&mut platform);
    }
    let transactions = shop.close();
    platform.wait_exact();
    println!(
        "{transactions} transactions; the source and every tier's service were killed, each alone and all at once"
    );
}

fn kill_all(platform: &mut Platform) {
    platform.source.kill();
    platform.kafka.kill();
    platform.kv.kill();
    platform.hot.kill();
    platform.cache.kill();
}

/// Starts them in an unfavourable order.
fn start_all_again(platform: &mut Platform) {
    platform.hot.start_again();
    platform.cache.start_again();
    platform.source.start_again();
    platform.kafka.start_again();
    platform.kv.start_again();
}
