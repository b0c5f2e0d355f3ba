//! One way in which a caller asks a query: "the last 7 days" and "this month" are two habits of one pattern. Pure.
//!
//! Invariant: a habit that was seen on several days is worth more than any number of queries on a single one.

use holdfast_model::block::Day;
use serde::{Deserialize, Serialize};

use super::cold_log::{Occasion, QueryUses};
use super::date_habit::DatedText;

/// So many days of a habit are remembered.
const HABIT_DAYS: usize = 3;
pub const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Habit {
    /// Names it for operators.
    pub id: u64,
    /// The last one first; never empty.
    occasions: Vec<Occasion>,
    pub uses: QueryUses,
    pub is_pinned: bool,
}

impl Habit {
    pub fn new(id: u64, occasion: Occasion) -> Self {
        Self { id, occasions: vec![occasion], uses: QueryUses::default(), is_pinned: false }
    }

    pub fn expected(&self, day: Day) -> Vec<Vec<Day>> {
        DatedText::expected(&self.occasions, day)
    }

    /// `None`: the query is none of this habit's. Otherwise: the lower, the likelier.
    pub fn explains(&self, (day, dates): &Occasion) -> Option<usize> {
        self.expected(*day).iter().position(|expected| expected == dates)
    }

    pub fn seen(&mut self, occasion: Occasion, uses: QueryUses) {
        self.uses.add(uses);
        if occasion.0 > self.occasions[0].0 {
            self.occasions.insert(0, occasion);
            self.occasions.truncate(HABIT_DAYS);
        }
    }

    pub fn last_dates(&self) -> &[Day] {
        &self.occasions[0].1
    }

    /// Habits with a lower one leave first. Each earlier day of use counts as much as a week of recency.
    pub fn worth(&self) -> (bool, i64) {
        (self.is_pinned, self.uses.last_ms + 7 * DAY_MS * self.occasions.len() as i64)
    }
}
