//! Two tables in memory, and the log of their commits.
//!
//! Invariant: a commit is in the log before queries see it, and its rows stay locked until then.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use holdfast::capture::chunks::seen_changes::SeenCommits;
use holdfast::capture::pgoutput::visibility::SeenTransactions;
use holdfast::capture::position::LogPlace;

use crate::random::Random;

pub const TABLES: [&str; 2] = ["orders", "rates"];
pub const COLUMNS: [&str; 3] = ["id", "shop", "amount"];
/// They follow from the others: `label` from the id, and `at` from the amount.
pub const DERIVED_COLUMNS: [&str; 2] = ["label", "at"];
pub const ORDERS: usize = 0;
pub const RATES: usize = 1;
const FIRST_ROWS: [i64; 2] = [400, 5];
const SHOPS: i64 = 40;

pub type Row = [i64; 3];
/// By id.
pub type Rows = BTreeMap<i64, Row>;

#[derive(Clone, Copy)]
pub struct Change {
    pub table: usize,
    pub before: Option<Row>,
    pub after: Option<Row>,
}

pub struct Commit {
    pub changes: Vec<Change>,
    /// The log shows only that.
    pub truncated: Option<usize>,
    /// Likewise: the orders with these amounts were dropped.
    pub dropped: Option<Range<i64>>,
    pub visible_from_ms: i64,
    /// If not, the log has only the ids of its old orders.
    pub has_old_rows: bool,
}

pub struct Database {
    pub random: Random,
    /// Like PostgreSQL's. Otherwise a commit is visible at once, as a place in the log.
    pub has_late_commits: bool,
    /// The columns of its primary key.
    pub key: &'static [&'static str],
    pub logs_old_rows: bool,
    pub log: Vec<Commit>,
    /// As of the log's end.
    tables: [Rows; 2],
    /// Of orders.
    pub most_rows: u64,
    pub sent_rows: u64,
    pub largest_chunk: u64,
    pub keyed_changes: u64,
    pub snapshots: u64,
    pub chunks_of_parts: u64,
    pub compared_texts: u64,
}

/// Two ids share one, apart from its case.
pub fn label(id: i64) -> &'static str {
    static ALL: LazyLock<Vec<String>> =
        LazyLock::new(|| (0..2_000).map(|id| format!("{}{}", ["k", "K"][id % 2], id / 2)).collect());
    &ALL[id.rem_euclid(2_000) as usize]
}

/// The collation ignores case, and begins at the end.
pub fn sort_key(text: &str) -> String {
    text.to_lowercase().chars().rev().collect()
}

pub fn unix_seconds(amount: i64) -> i64 {
    1_700_000_000 + amount * 3_600
}

/// Where the commit with this number begins.
pub fn place(commit: usize) -> LogPlace {
    LogPlace::new(1, 10 * (commit as u64 + 1))
}

/// The number of commits before it.
pub fn commits_before(place: LogPlace) -> usize {
    (place.offset / 10).saturating_sub(1) as usize
}

fn undo(rows: &mut Rows, table: usize, commit: &Commit) {
    for change in commit.changes.iter().rev().filter(|change| change.table == table) {
        change.after.inspect(|row| _ = rows.remove(&row[0]));
        rows.extend(change.before.map(|row| (row[0], row)));
    }
}

impl Database {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let keys =
            [&["id"][..], &["id"], &["shop", "id"], &["shop", "code"], &["label", "code"], &["shop", "label"], &[]];
        let key = *random.pick(&keys);
        let tables =
            FIRST_ROWS.map(|rows| (1..=rows).map(|id| (id * 3, [id * 3, random.between(1, SHOPS), id])).collect());
        Self {
            has_late_commits: random.percent(60),
            key,
            random,
            log: Vec::new(),
            tables,
            most_rows: 0,
            sent_rows: 0,
            largest_chunk: 0,
            keyed_changes: 0,
            snapshots: 0,
            chunks_of_parts: 0,
            compared_texts: 0,
            logs_old_rows: true,
        }
    }

    fn invisible(&self, now_ms: i64) -> Vec<usize> {
        (self.log.len().saturating_sub(100)..self.log.len())
            .filter(|at| self.log[*at].visible_from_ms > now_ms)
            .collect()
    }

    /// The number of commits before the first that is not visible.
    pub fn visible_end(&self, now_ms: i64) -> usize {
        self.invisible(now_ms).first().copied().unwrap_or(self.log.len())
    }

    /// What a transaction that begins now sees.
    pub fn snapshot(&self, table: usize, now_ms: i64) -> (Rows, SeenCommits) {
        let (mut rows, invisible) = (self.tables[table].clone(), self.invisible(now_ms));
        invisible.iter().rev().for_each(|commit| undo(&mut rows, table, &self.log[*commit]));
        let running = invisible.iter().map(|commit| *commit as u64).collect();
        match self.has_late_commits {
            true => (rows, SeenCommits::Transactions(SeenTransactions { xmax: self.log.len() as u64, running })),
            false => (rows, SeenCommits::Before(place(self.log.len()))),
        }
    }

    pub fn rows_before(&self, table: usize, commit: usize) -> Rows {
        let mut rows = self.tables[table].clone();
        self.log[commit..].iter().rev().for_each(|commit| undo(&mut rows, table, commit));
        rows
    }

    /// Inserts, updates, deletes and changes of keys, in one commit.
    pub fn write(&mut self, now_ms: i64) {
        let pending = self.invisible(now_ms).into_iter().flat_map(|commit| &self.log[commit].changes);
        let locked = Vec::from_iter(pending.flat_map(|it| [it.before, it.after]).flatten().map(|row| row[0]));
        let mut changes = Vec::new();
        for _ in 0..*self.random.pick(&[1, 1, 2, 3, 25]) {
            let table = if self.random.percent(90) { ORDERS } else { RATES };
            let [id, other] = [(); 2].map(|()| self.random.between(1, FIRST_ROWS[table] * 4));
            let before = self.tables[table].range(id..).next().map(|(_, row)| *row).filter(|_| self.random.percent(75));
            let [shop, amount] = [self.random.between(1, SHOPS), self.random.between(1, 999)];
            let after = match (before, self.random.below(6)) {
                (Some(_), 0) => None,
                (Some([id, ..]), 1) => Some([id, shop, amount]),
                (Some([id, shop, _]), 2..5) => Some([id, shop, amount]),
                _ => Some([other, shop, amount]),
            };
            let is_taken = after
                .is_some_and(|row| self.tables[table].contains_key(&row[0]) && before.is_none_or(|it| it[0] != row[0]));
            if !is_taken && [before, after].iter().flatten().all(|row| !locked.contains(&row[0])) {
                before.inspect(|row| _ = self.tables[table].remove(&row[0]));
                self.tables[table].extend(after.map(|row| (row[0], row)));
                changes.push(Change { table, before, after });
            }
        }
        let delay_ms = if self.has_late_commits && self.random.percent(20) { self.random.between(1, 400) } else { 0 };
        self.log.push(Commit {
            changes,
            truncated: None,
            dropped: None,
            visible_from_ms: now_ms + delay_ms,
            has_old_rows: self.logs_old_rows,
        });
        self.most_rows = self.most_rows.max(self.tables[ORDERS].len() as u64);
    }

    /// Drops about half of its rows.
    pub fn truncate(&mut self, table: usize, now_ms: i64) {
        let commit = self.remove(table, now_ms, |row| row[0] % 2 == 0);
        self.log.push(Commit { truncated: Some(table), ..commit });
    }

    /// As with a partition by time.
    pub fn drop_part(&mut self, now_ms: i64) {
        let first = self.random.between(0, 900);
        let amounts = first..first + self.random.between(1, 200);
        let commit = self.remove(ORDERS, now_ms, |row| amounts.contains(&row[2]));
        self.log.push(Commit { dropped: Some(amounts), ..commit });
    }

    fn remove(&mut self, table: usize, now_ms: i64, is_gone: impl Fn(&Row) -> bool) -> Commit {
        self.log.iter_mut().for_each(|commit| commit.visible_from_ms = commit.visible_from_ms.min(now_ms));
        let (gone, kept): (Rows, Rows) =
            std::mem::take(&mut self.tables[table]).into_iter().partition(|it| is_gone(&it.1));
        self.tables[table] = kept;
        let changes = gone.into_values().map(|row| Change { table, before: Some(row), after: None }).collect();
        Commit { changes, truncated: None, dropped: None, visible_from_ms: now_ms, has_old_rows: true }
    }

    /// Adds an order that no writer touches, as if it had always been there.
    pub fn insert_without_log(&mut self) {
        self.tables[ORDERS].insert(-7, [-7, 1, 1]);
    }
}
