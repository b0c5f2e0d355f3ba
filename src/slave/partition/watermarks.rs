//! The event-time watermarks of a partition's feeds. Their minimum is the partition's `as_of`. Pure.
//!
//! Invariant: a feed without a watermark holds `as_of` back, or its table is stated as missing; no feed moves another one's watermark (design I1).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{BatchKind, SourceId};
use holdfast_model::report::CLOCK_OFF_MAX_MS;
use serde::{Deserialize, Serialize};

/// Unix milliseconds for each feed; 0: none yet. All pushed rows are one feed, and each captured table is another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermarks {
    /// `None`: all tables are captured.
    pushed_ms: Option<i64>,
    captured_ms: BTreeMap<Arc<str>, i64>,
    /// The previous owner's watermark, if all its streams were replaced. A record needs a time, and the old one must not stay exact.
    #[serde(skip)]
    former_ms: Option<i64>,
}

impl Watermarks {
    pub fn new(catalog: &Catalog) -> Self {
        let streams = catalog.tables().iter().map(|table| catalog.streams(&table.name));
        let pushed_ms = catalog.tables().iter().any(|table| catalog.takes_pushed_rows(&table.name)).then_some(0);
        Self { pushed_ms, former_ms: None, captured_ms: streams.flatten().map(|stream| (stream.clone(), 0)).collect() }
    }

    /// Takes over an earlier owner's watermarks. A new feed has none yet, and a removed one holds nothing back.
    pub fn resume(&mut self, found: &Self) {
        if self.captured_ms.keys().all(|stream| !found.captured_ms.contains_key(stream)) {
            self.former_ms = found.captured_ms.values().copied().filter(|at_ms| *at_ms > 0).min();
        }
        if let (Some(ours), Some(theirs)) = (&mut self.pushed_ms, found.pushed_ms) {
            *ours = theirs.max(*ours);
        }
        for (stream, ours) in &mut self.captured_ms {
            *ours = found.captured_ms.get(stream).copied().unwrap_or(0).max(*ours);
        }
    }

    /// Everything that `source` had before `at_ms` is counted.
    pub fn counted(&mut self, source: &SourceId, at_ms: i64) {
        match source.kind() {
            BatchKind::Pushed { .. } | BatchKind::Request | BatchKind::LossMarker { .. } => self.pushed(at_ms),
            BatchKind::Captured { stream } => {
                // Tables captured in the past have no watermark here.
                if let Some(known_ms) = self.captured_ms.get_mut(stream) {
                    *known_ms = at_ms.max(*known_ms);
                }
            }
            BatchKind::Retraction { .. } | BatchKind::MqOffsets | BatchKind::GapNote { .. } | BatchKind::View => {}
        }
    }

    /// Everything that gates accepted before `at_ms` is counted.
    pub fn pushed(&mut self, at_ms: i64) {
        if let Some(known_ms) = &mut self.pushed_ms {
            *known_ms = at_ms.max(*known_ms);
        }
    }

    /// Watermarks only grow, so one from a wrong clock would vouch for rows that have not come yet (design I15).
    pub fn forget_future(&mut self, now_ms: i64) {
        let all = self.pushed_ms.iter_mut().chain(self.captured_ms.values_mut()).chain(&mut self.former_ms);
        all.filter(|at_ms| at_ms.saturating_sub(now_ms) > CLOCK_OFF_MAX_MS).for_each(|at_ms| *at_ms = 0);
    }

    /// `as_of_ms` for answers, and what it leaves out: a new source that cannot be read must not stop all other tables.
    pub fn stated(&self, catalog: &Catalog) -> (i64, Vec<Doubt>) {
        let known = self.pushed_ms.iter().chain(self.captured_ms.values().filter(|at_ms| **at_ms > 0));
        let all =
            catalog.tables().iter().flat_map(|table| catalog.streams(&table.name).map(move |stream| (table, stream)));
        let unread = all
            .filter(|(_, stream)| self.captured_ms.get(*stream) == Some(&0))
            .map(|(table, _)| Doubt::new(DoubtCode::SourceNotRead, &table.name));
        (known.min().or(self.former_ms.as_ref()).map_or(0, |before_ms| (before_ms - 1).max(0)), unread.collect())
    }

    /// What `as_of_ms` becomes at most by gates' watermarks alone.
    pub fn captured_until_ms(&self) -> i64 {
        self.captured_ms.values().min().map_or(i64::MAX, |before_ms| before_ms - 1)
    }

    /// As `as_of_ms`, for pushed rows alone.
    pub fn pushed_until_ms(&self) -> i64 {
        self.pushed_ms.map_or(i64::MAX, |before_ms| before_ms - 1)
    }

    /// Every change that the sources had up to then is counted, except for gaps, Unix milliseconds; 0: not known yet. A watermark excludes
    /// its own millisecond, in which more changes may follow.
    pub fn as_of_ms(&self) -> i64 {
        self.pushed_ms
            .iter()
            .chain(self.captured_ms.values())
            .copied()
            .min()
            .map_or(0, |before_ms| (before_ms - 1).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::schema::TableConfig;
    use holdfast_model::window::Calendar;

    fn catalog(captured: &[&str]) -> Catalog {
        let table = |name: &&str| {
            let columns = "columns = { id = 'int', at = 'timestamp' }";
            let text = format!("name = '{name}'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\n{columns}");
            toml::from_str::<TableConfig>(&text).expect("a table")
        };
        let tables: Vec<_> = ["orders", "refunds"].iter().map(table).collect();
        let mut catalog = Catalog::new(&tables, &[], Calendar::utc()).expect("they are consistent");
        captured.iter().for_each(|table| catalog.capture((*table).into(), format!("shop/{table}").into()));
        catalog
    }

    fn stream(name: &str, incarnation: u64) -> SourceId {
        SourceId::Stream { name: name.into(), incarnation }
    }

    #[test]
    fn i15_a_watermark_from_the_future_makes_way_for_the_next_right_one() {
        let mut watermarks = Watermarks::new(&catalog(&[]));
        for (at_ms, as_of_ms) in [(3_600_000, 0), (1_500, 1_499)] {
            watermarks.pushed(at_ms);
            watermarks.forget_future(1_000);
            assert_eq!(watermarks.as_of_ms(), as_of_ms);
        }
    }

    #[test]
    fn i1_no_feed_speaks_for_another() {
        let mut watermarks = Watermarks::new(&catalog(&["orders"]));
        watermarks.pushed(1_000);
        assert_eq!(watermarks.as_of_ms(), 0, "nothing was heard of the captured table");
        watermarks.counted(&stream("shop/orders", 1), 400);
        assert_eq!(watermarks.as_of_ms(), 399, "the gates may be idle, the capture is behind");
        watermarks.counted(&stream("shop/orders", 2), 1_500);
        assert_eq!(watermarks.as_of_ms(), 999);
        watermarks.counted(&SourceId::push("refunds", 3), 1_200);
        watermarks.counted(&stream("shop/orders/taken-back", 1), 9_000);
        watermarks.counted(&stream("old/orders", 1), 9_000);
        assert_eq!(watermarks.as_of_ms(), 1_199);
        watermarks.counted(&stream("shop/orders", 2), 1_100);
        assert_eq!(watermarks.as_of_ms(), 1_199, "and none goes back");
    }

    #[test]
    fn without_pushed_tables_idle_gates_hold_nothing_back() {
        let mut watermarks = Watermarks::new(&catalog(&["orders", "refunds"]));
        watermarks.counted(&stream("shop/orders", 1), 700);
        watermarks.counted(&stream("shop/refunds", 1), 600);
        watermarks.pushed(100);
        assert_eq!(watermarks.as_of_ms(), 599);
    }

    #[test]
    fn a_feed_that_is_new_is_waited_for_and_one_that_is_gone_is_not() {
        let mut before = Watermarks::new(&catalog(&["refunds"]));
        before.pushed(500);
        before.counted(&stream("shop/refunds", 1), 300);
        let mut after = Watermarks::new(&catalog(&["orders"]));
        after.resume(&before);
        assert_eq!(after.as_of_ms(), 0);
        after.counted(&stream("shop/orders", 1), 800);
        assert_eq!(after.as_of_ms(), 499);
    }
}
