//! What is known of a plan's rows: which groups of measures each value is made of. Pure.
//!
//! Invariant: a column is linked to a key only if it has the value that this key has in all those groups.

use std::collections::BTreeMap;

use super::columns::{ColumnNumber, ColumnSet};
use crate::sql::money_marks::MoneyUnit;

/// The place of a measure's value among those that a query computes.
pub type SourceNumber = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyLink {
    /// Of the grouping that has computed the measure.
    pub key: ColumnNumber,
    /// Otherwise an outer join may have put null in its place.
    pub is_sure: bool,
}

pub type KeyLinks = BTreeMap<ColumnNumber, KeyLink>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TracedValue {
    pub unit: MoneyUnit,
    /// Empty unless it is money.
    pub sources: BTreeMap<SourceNumber, KeyLinks>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TracedRows {
    pub values: BTreeMap<ColumnNumber, TracedValue>,
    /// They have one value in all rows that can meet.
    pub fixed: ColumnSet,
}

impl TracedValue {
    pub fn of_unit(unit: MoneyUnit) -> Self {
        Self { unit, sources: BTreeMap::new() }
    }

    /// It is made of `other`, too, or has its values in some rows.
    pub fn add(&mut self, other: Self) {
        self.unit = self.unit.or(other.unit);
        for (source, links) in other.sources {
            let own = self.sources.entry(source).or_insert_with(|| links.clone());
            own.retain(|column, link| {
                let same = links.get(column).filter(|it| it.key == link.key);
                link.is_sure &= same.is_some_and(|it| it.is_sure);
                same.is_some()
            });
        }
    }

    /// As it is in rows that have only these columns in common with its own.
    pub fn within(mut self, shared: &ColumnSet) -> Self {
        for links in self.sources.values_mut() {
            links.retain(|column, link| link.is_sure && shared.contains(column));
        }
        self
    }

    fn copied(mut self, originals: &[ColumnNumber], copies: &[ColumnNumber]) -> Self {
        for links in self.sources.values_mut() {
            let copy = |(original, copy): (&ColumnNumber, &ColumnNumber)| Some((*copy, *links.get(original)?));
            *links = originals.iter().zip(copies).filter_map(copy).collect();
        }
        self
    }
}

impl TracedRows {
    /// As `copies`, which have the values of `originals`.
    pub fn copied(&self, originals: &[ColumnNumber], copies: &[ColumnNumber]) -> Self {
        let copy = |(original, copy): (&ColumnNumber, &ColumnNumber)| {
            Some((*copy, self.values.get(original)?.clone().copied(originals, copies)))
        };
        Self { values: originals.iter().zip(copies).filter_map(copy).collect(), fixed: ColumnSet::new() }
    }

    /// Puts the columns of `other` beside its own.
    pub fn join(&mut self, other: Self) {
        self.values.extend(other.values);
        self.fixed.extend(other.fixed);
    }

    /// Puts the rows of `other` below its own.
    pub fn append(&mut self, other: Self) {
        for (column, value) in other.values {
            self.values.entry(column).or_insert_with(|| value.clone()).add(value);
        }
    }

    /// Links `column` wherever `find` gives a link. False: nothing has changed.
    pub fn link(&mut self, column: ColumnNumber, find: impl Fn(&KeyLinks) -> Option<KeyLink>) -> bool {
        let mut has_changed = false;
        for links in self.values.values_mut().flat_map(|value| value.sources.values_mut()) {
            let is_better = |new: &KeyLink| links.get(&column).is_none_or(|known| new.is_sure && !known.is_sure);
            if let Some(link) = find(links).filter(is_better) {
                links.insert(column, link);
                has_changed = true;
            }
        }
        has_changed
    }
}
