//! Days that an owner does not write to hot or the cache. Their records say so, and readers go on to cold. Pure.
//!
//! Invariant: they are gaps until a reader has split them off. So one that does not look for them calls no answer over them exact.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::block::{BlockKey, Day, MetricTableId};
use crate::catalog::Catalog;
use crate::doubt::{Doubt, DoubtCode};
use crate::quality::Record;

/// The omitted days of one metric table, in a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedTable {
    pub id: MetricTableId,
    pub name: Arc<str>,
    pub first_written: Day,
    /// When that day begins, Unix milliseconds.
    pub before_ms: i64,
}

impl OmittedTable {
    pub fn doubt(&self) -> Doubt {
        Doubt::new(DoubtCode::OnlyInCold, &self.name).during((0, self.before_ms))
    }
}

/// By metric table, the first day that is not omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedDays(BTreeMap<MetricTableId, Day>);

impl FromIterator<(MetricTableId, Day)> for OmittedDays {
    fn from_iter<I: IntoIterator<Item = (MetricTableId, Day)>>(days: I) -> Self {
        Self(days.into_iter().collect())
    }
}

impl OmittedDays {
    /// All windows that have ended when this day begins.
    pub fn before(catalog: &Catalog, day: Day) -> Self {
        catalog.metric_tables().iter().map(|table| (table.id, table.window.first_day(day))).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn first_written(&self, table: MetricTableId) -> Day {
        self.0.get(&table).copied().unwrap_or(Day::MIN)
    }

    #[inline]
    pub fn include(&self, name: &BlockKey) -> bool {
        name.day < self.first_written(name.table)
    }

    pub fn union(&self, other: &Self) -> Self {
        let later = |table: &MetricTableId| (*table, self.first_written(*table).max(other.first_written(*table)));
        self.0.keys().chain(other.0.keys()).map(later).collect()
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.0.iter().filter_map(|(table, day)| Some((*table, *day.min(other.0.get(table)?)))).collect()
    }

    /// The form in which a record has them.
    pub fn entries(&self, catalog: &Catalog) -> impl Iterator<Item = OmittedTable> {
        catalog.metric_tables().iter().filter_map(|table| {
            let day = *self.0.get(&table.id)?;
            let before_ms = catalog.calendar().day_start(day).div_euclid(1_000);
            Some(OmittedTable { id: table.id, name: table.name.clone(), first_written: day, before_ms })
        })
    }

    /// What a record omits.
    pub fn of(record: &Record) -> Self {
        record.omitted.iter().map(|table| (table.id, table.first_written)).collect()
    }

    /// The same, and the record without that. `None`: it omits nothing.
    pub fn split_off(record: &Record) -> Option<(Self, Record)> {
        let omitted = Some(Self::of(record)).filter(|it| !it.is_empty())?;
        Some((omitted, Record { omitted: Vec::new(), ..record.clone() }))
    }
}
