//! Merchants whose every state is known: each has one writer, one statement per transaction, and never the same state
//! twice. So every answer about them can be compared with the truth at its time, while everything fails.
//!
//! Invariant: a state is recorded before its statement is sent, so no answer can show an unknown one. If the connection
//! fails, the source tells whether it was committed.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts};
use tokio::task::LocalSet;

use crate::workload::{Random, connect};

/// Above the shop's merchants.
pub const MERCHANTS: std::ops::Range<u64> = 10_001..10_013;
const PAUSE: Duration = Duration::from_millis(200);
const MOST_ORDERS: usize = 40;

/// Unix milliseconds. All processes use this machine's clock.
pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// A merchant's orders and their sum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Sold {
    pub orders: u64,
    pub cents: i64,
}

#[derive(Debug, Clone, Copy)]
struct Version {
    sold: Sold,
    begun_ms: i64,
    /// `None` while its outcome is unknown.
    committed_ms: Option<i64>,
}

/// All states of one merchant.
#[derive(Debug, Clone)]
pub struct History(Vec<Version>);

impl Default for History {
    /// Nothing sold, from the beginning.
    fn default() -> Self {
        Self(vec![Version { sold: Sold::default(), begun_ms: i64::MIN, committed_ms: Some(i64::MIN) }])
    }
}

impl History {
    fn begin(&mut self, sold: Sold, now_ms: i64) {
        self.0.push(Version { sold, begun_ms: now_ms, committed_ms: None });
    }

    /// Records whether the last state was committed.
    fn end(&mut self, committed: bool, now_ms: i64) {
        match self.0.last_mut() {
            Some(last) if committed => last.committed_ms = Some(now_ms),
            _ => drop(self.0.pop()),
        }
    }

    pub fn last(&self) -> Sold {
        self.0.last().map(|version| version.sold).unwrap_or_default()
    }

    pub fn states(&self) -> usize {
        self.0.len()
    }

    /// Checks that `sold` was the state at `as_of_ms` or later, up to `answered_ms`.
    pub fn judge(&self, sold: Sold, as_of_ms: i64, answered_ms: i64) -> Result<(), String> {
        let Some(at) = self.0.iter().position(|version| version.sold == sold) else {
            return Err(format!("there was never such a state; the last one is {:?}", self.last()));
        };
        if self.0[at].begun_ms > answered_ms {
            return Err(format!("it was begun {} ms after the answer", self.0[at].begun_ms - answered_ms));
        }
        match self.0.get(at + 1) {
            Some(Version { committed_ms: Some(next_ms), sold, .. }) if *next_ms <= as_of_ms => {
                Err(format!("the next one, {sold:?}, was committed {} ms before that", as_of_ms - next_ms))
            }
            _ => Ok(()),
        }
    }
}

/// The running writers.
pub struct KnownMerchants {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<History>>,
}

impl KnownMerchants {
    pub fn open(url: String, seed: u64) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            let writers = MERCHANTS.map(|merchant| {
                let (url, stopped) = (url.clone(), stopped.clone());
                Writer::new(merchant, Random(seed ^ merchant << 20)).run(url, stopped)
            });
            LocalSet::new().block_on(&runtime, futures::future::join_all(writers))
        });
        Self { stop, thread }
    }

    /// Ends the writers, and returns the history of each merchant.
    pub fn close(self) -> Vec<History> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("writers do not panic")
    }
}

struct Writer {
    merchant: u64,
    random: Random,
    next_order: u64,
    /// Order number and cents.
    orders: Vec<(u64, i64)>,
    seen: HashSet<Sold>,
    history: History,
}

impl Writer {
    fn new(merchant: u64, random: Random) -> Self {
        let seen = HashSet::from([Sold::default()]);
        Self { merchant, random, next_order: merchant * 1_000_000, orders: vec![], seen, history: History::default() }
    }

    async fn run(mut self, url: String, stop: Arc<AtomicBool>) -> History {
        let opts = Opts::from_url(&url).expect("the test's own url");
        let mut conn: Option<Conn> = None;
        let mut doubt: Option<Vec<(u64, i64)>> = None;
        while doubt.is_some() || !stop.load(Ordering::Relaxed) {
            let Some(open) = &mut conn else {
                match connect(opts.clone()).await {
                    Ok(opened) => conn = Some(opened),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
                continue;
            };
            if doubt.is_some() {
                match sold(open, self.merchant).await {
                    Ok(found) => {
                        let committed = found == self.history.last();
                        self.history.end(committed, now_ms());
                        let after = doubt.take().unwrap_or_default();
                        if committed {
                            self.orders = after;
                        }
                        assert_eq!(self.history.last(), found, "merchant {}", self.merchant);
                    }
                    Err(_) => conn = None,
                }
                continue;
            }
            let (statement, after) = self.statement();
            let total = Sold { orders: after.len() as u64, cents: after.iter().map(|(_, cents)| cents).sum() };
            if !self.seen.insert(total) {
                continue;
            }
            self.history.begin(total, now_ms());
            match open.query_drop(statement).await {
                Ok(()) => {
                    self.history.end(true, now_ms());
                    self.orders = after;
                }
                Err(_) => (conn, doubt) = (None, Some(after)),
            }
            let pause = 30 + self.random.below(120);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        self.history
    }

    /// The next statement, and the orders after it.
    fn statement(&mut self) -> (String, Vec<(u64, i64)>) {
        let mut after = self.orders.clone();
        let cents = 1 + self.random.below(100_000) as i64;
        let chosen = if after.is_empty() { 0 } else { self.random.below(after.len() as u64) as usize };
        let statement = match self.random.below(10) {
            0 | 1 if !after.is_empty() => {
                after[chosen].1 += cents;
                let (id, cents) = after[chosen];
                format!("update orders set amount = {} where order_id = {id}", money(cents))
            }
            2 if !after.is_empty() => {
                format!("delete from orders where order_id = {}", after.remove(chosen).0)
            }
            _ if after.len() >= MOST_ORDERS => {
                format!("delete from orders where order_id = {}", after.remove(0).0)
            }
            _ => {
                let id = self.next_order;
                self.next_order += 1;
                after.push((id, cents));
                let (merchant, hour) = (self.merchant, self.random.below(24));
                format!(
                    "insert into orders (order_id, merchant_id, status, channel, amount, buyer_id, paid_at) values \
                     ({id}, {merchant}, 'paid', 'web', {}, 1, '2026-11-10 {hour:02}:30:00')",
                    money(cents)
                )
            }
        };
        (statement, after)
    }
}

fn money(cents: i64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

/// Parses an amount such as `12.34` into cents.
pub fn cents(money: &str) -> Option<i64> {
    let (whole, part) = money.split_once('.')?;
    Some(whole.parse::<i64>().ok()? * 100 + part.get(..2)?.parse::<i64>().ok()?)
}

async fn sold(conn: &mut Conn, merchant: u64) -> Result<Sold, mysql_async::Error> {
    let totals = "select count(*), cast(coalesce(sum(amount), 0) * 100 as signed) from orders";
    let found: Option<(u64, i64)> = conn.query_first(format!("{totals} where merchant_id = {merchant}")).await?;
    Ok(found.map(|(orders, cents)| Sold { orders, cents }).unwrap_or_default())
}

#[test]
fn only_the_state_at_as_of_is_the_truth() {
    let state = |orders| Sold { orders, cents: 100 * orders as i64 };
    let mut history = History::default();
    for (orders, committed_ms) in [(1, 1_000), (2, 2_000), (3, 3_000)] {
        history.begin(state(orders), committed_ms - 10);
        history.end(true, committed_ms);
    }
    history.begin(state(9), 4_000);
    history.end(false, 4_100);
    history.begin(state(4), 5_000);
    assert!(history.judge(state(2), 2_500, 2_600).is_ok());
    assert!(history.judge(state(2), 1_995, 2_600).is_ok(), "more than it says is under way is no lie");
    assert!(history.judge(state(0), 999, 2_600).is_ok());
    assert!(history.judge(state(2), 3_000, 3_100).is_err_and(|why| why.contains("was committed 0 ms before")));
    assert!(history.judge(state(3), 9_000, 9_000).is_ok(), "of the next one nobody knows");
    assert!(history.judge(state(4), 9_000, 9_000).is_ok(), "nor whether it is there");
    assert!(history.judge(state(4), 9_000, 4_999).is_err_and(|why| why.contains("after the answer")));
    assert!(history.judge(state(9), 4_050, 4_100).is_err_and(|why| why.contains("never")), "it was not committed");
    assert!(history.judge(Sold { orders: 2, cents: 201 }, 2_500, 2_600).is_err());
    assert_eq!(cents("12.34"), Some(1_234));
}
