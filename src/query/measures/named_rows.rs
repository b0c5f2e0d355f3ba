//! The columns of a table or a subquery, and the measures whose values reach each. Pure.
//!
//! Invariant: where a column's place is not known, it counts as reached by all measures of its rows.

use std::collections::BTreeMap;

use sqlparser::ast::TableAlias;

use super::null_visibility::NullVisibility;

/// A measure's place among those that the caller may read.
pub type MeasureNumber = usize;
/// A table of measures' place among those of the query.
pub type TableNumber = usize;

/// How a measure is in a value. The closer comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// The value is something else, such as a ratio times its weight.
    Input,
    /// It is still that measure, perhaps rounded or scaled.
    Itself,
}

#[derive(Debug, Clone, Default)]
pub struct Lineage(pub BTreeMap<MeasureNumber, Reach>);

impl Lineage {
    pub fn of(measure: MeasureNumber) -> Self {
        Self(BTreeMap::from([(measure, Reach::Itself)]))
    }

    pub fn add(&mut self, other: &Self) {
        for (measure, reach) in &other.0 {
            let known = self.0.entry(*measure).or_insert(*reach);
            *known = (*known).max(*reach);
        }
    }

    pub fn as_input(&self) -> Self {
        Self(self.0.keys().map(|measure| (*measure, Reach::Input)).collect())
    }
}

#[derive(Debug, Clone, Default)]
pub struct NamedColumn {
    pub name: String,
    pub has_alias: bool,
    pub lineage: Lineage,
    /// It is nothing but this column of a table of measures.
    pub measure: Option<MeasureNumber>,
}

impl NamedColumn {
    pub fn plain(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }
}

#[derive(Debug, Clone, Default)]
pub struct NamedRows {
    /// By which a `select` knows them.
    pub name: String,
    pub columns: Vec<NamedColumn>,
    /// They are this table. Its columns depend on what the query names.
    pub table: Option<TableNumber>,
    /// `*` passes on the groups of these tables, which `columns` lacks.
    pub groups_of: Vec<TableNumber>,
    /// They may have any other column.
    pub is_open: bool,
    /// They are the rows of this table, or some of them, with other columns.
    pub projects: Option<TableNumber>,
    /// Equal rows were merged, also those with nulls.
    pub is_distinct: bool,
    /// They are in the order of a measure that may be unknown.
    pub ranking: Option<NullVisibility>,
}

impl NamedRows {
    pub fn open() -> Self {
        Self { is_open: true, ..Self::default() }
    }

    pub fn find(&self, name: &str) -> impl Iterator<Item = &NamedColumn> {
        self.columns.iter().filter(move |column| column.name.eq_ignore_ascii_case(name))
    }

    pub fn lineage(&self) -> Lineage {
        let mut all = Lineage::default();
        self.columns.iter().for_each(|column| all.add(&column.lineage));
        all
    }

    fn has_known_places(&self) -> bool {
        !self.is_open && self.groups_of.is_empty()
    }

    /// Of the column with this index.
    pub fn lineage_at(&self, index: usize) -> Lineage {
        let known = self.columns.get(index).filter(|_| self.has_known_places());
        known.map_or_else(|| self.lineage(), |column| column.lineage.clone())
    }

    pub fn rename(&mut self, alias: &TableAlias) {
        self.name.clone_from(&alias.name.value);
        let renamed = alias.columns.iter().enumerate().map(|(index, column)| NamedColumn {
            lineage: self.lineage_at(index),
            ..NamedColumn::plain(&column.name.value)
        });
        let renamed: Vec<_> = renamed.collect();
        let replaced = if self.has_known_places() { renamed.len().min(self.columns.len()) } else { 0 };
        self.projects = self.projects.filter(|_| renamed.is_empty());
        self.columns.splice(..replaced, renamed);
    }

    /// Puts the rows of `other` below these.
    pub fn append(&mut self, other: &Self) {
        let all = (self.columns.len() != other.columns.len()).then(|| other.lineage());
        for (index, column) in self.columns.iter_mut().enumerate() {
            column.lineage.add(all.as_ref().unwrap_or_else(|| &other.columns[index].lineage));
        }
        crate::quality::add_new(&mut self.groups_of, other.groups_of.iter().copied());
        self.is_distinct |= other.is_distinct;
        self.projects = None;
    }
}
