//! Days that an owner does not write to hot or the cache. Their records say so, and readers go on to cold. Pure.
//!
//! Invariant: a record has them in the form of gaps. So a reader that does not look for them, such as an earlier release, calls no answer
//! over them exact.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::block::{BlockKey, Day, MetricTableId};
use crate::catalog::Catalog;
use crate::id::SourceId;
use crate::position::{Position, Span};
use crate::quality::{Missing, Record};

const OMITTED: &str = "/omitted";
const REASON: &str = "only the cold tier has these days, and this node does not know that; upgrade it";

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
    pub fn entries(&self, catalog: &Catalog) -> impl Iterator<Item = Missing> {
        catalog.metric_tables().iter().filter_map(|table| {
            let day = *self.0.get(&table.id)?;
            let before_ms = catalog.calendar().day_start(day).div_euclid(1_000);
            Some(Missing {
                source: SourceId::Stream { name: OMITTED.into(), incarnation: table.id.0 },
                span: Span::new(Position::ZERO, Position(day.cast_unsigned().into())),
                ..Missing::of_table(&table.name, Some((0, before_ms)), None, REASON)
            })
        })
    }

    /// What a record omits.
    pub fn of(record: &Record) -> Self {
        record.missing.iter().filter_map(read_entry).collect()
    }

    /// The same, and the record without that. `None`: it omits nothing.
    pub fn split_off(record: &Record) -> Option<(Self, Record)> {
        let omitted = Some(Self::of(record)).filter(|it| !it.is_empty())?;
        let missing = record.missing.iter().filter(|entry| read_entry(entry).is_none()).cloned().collect();
        Some((omitted, Record { missing, unavailable: record.unavailable.clone(), ..*record }))
    }
}

fn read_entry(entry: &Missing) -> Option<(MetricTableId, Day)> {
    match &entry.source {
        SourceId::Stream { name, incarnation } if **name == *OMITTED => {
            Some((MetricTableId(*incarnation), (entry.span.to.0 as u32).cast_signed()))
        }
        _ => None,
    }
}
