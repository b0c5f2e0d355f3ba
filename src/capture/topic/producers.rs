//! The connectors and databases that have filled a topic. Pure.
//!
//! Two that send a table of one name may be shards, or one may have replaced the other. Only the first can be seen in the messages.
//!
//! Invariant: it keeps only minima and maxima, so the order in which lanes are read does not matter.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Beyond that they count as shards.
const MOST_PRODUCERS: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicProducers {
    /// By a hash of their names.
    periods: BTreeMap<u64, ProducerPeriod>,
    /// None has the whole table.
    are_shards: bool,
}

/// Of its messages, Unix microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct ProducerPeriod {
    first_us: i64,
    last_us: i64,
}

impl TopicProducers {
    pub fn add(&mut self, producer: u64, made_us: i64) {
        if self.are_shards {
            return;
        }
        let own = self.periods.entry(producer).or_insert(ProducerPeriod { first_us: made_us, last_us: made_us });
        *own = ProducerPeriod { first_us: own.first_us.min(made_us), last_us: own.last_us.max(made_us) };
        let own = *own;
        let overlapping = self.periods.values().filter(|it| it.first_us <= own.last_us && own.first_us <= it.last_us);
        self.are_shards = overlapping.count() > 1 || self.periods.len() > MOST_PRODUCERS;
    }

    pub fn are_several(&self) -> bool {
        self.periods.len() > 1
    }

    pub fn are_shards(&self) -> bool {
        self.are_shards
    }

    /// An operator has said that a snapshot only adds rows.
    pub fn pass(&mut self) {
        self.are_shards |= self.are_several();
    }

    /// For a count from scratch. A replaced producer's messages are left out, so it is forgotten.
    pub fn restart(&mut self) {
        if !self.are_shards {
            self.periods.clear();
        }
    }
}
