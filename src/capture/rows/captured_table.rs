//! The `[[table]]`s of a source, and which tables of the database bring their rows. Pure.
//!
//! Invariant: the name of a `[[table]]`'s stream never changes while its first entry in `tables`, its `where` and what it
//! inherits stay the same.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{Fields, Schema};
use holdfast_model::inheritance::{ColumnPair, Inheritance};
use holdfast_model::schema::Table;
use xxhash_rust::xxh3::xxh3_64;

use super::cell::ZeroDates;
use super::shard::SourceShard;
use super::table_names::{NameCase, TableName, TablePattern};

/// A `[[table]]`, and the tables of the database that bring its rows.
#[derive(Debug, Clone, PartialEq)]
pub struct CapturedTable {
    pub table: Arc<Table>,
    /// In the order of `tables`.
    pub patterns: Vec<TablePattern>,
    /// Its `parent`, if the same source captures that.
    pub parent: Option<Arc<CapturedTable>>,
    /// If other sources bring rows, too.
    pub shard: Option<SourceShard>,
    pub zero_dates: ZeroDates,
    /// Its source counts the existing rows.
    pub can_read: bool,
    pub schemas: SchemaChoice,
}

/// Which tenants are meant, of those that the patterns name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaChoice {
    All,
    Only(BTreeSet<String>),
    Except(BTreeSet<String>),
}

impl SchemaChoice {
    pub fn has(&self, schema: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(chosen) => chosen.contains(schema),
            Self::Except(others) => !others.contains(schema),
        }
    }
}

impl CapturedTable {
    pub fn new(table: Arc<Table>, patterns: Vec<TablePattern>) -> Self {
        Self {
            table,
            patterns,
            parent: None,
            shard: None,
            zero_dates: ZeroDates::Null,
            can_read: true,
            schemas: SchemaChoice::All,
        }
    }

    pub fn with_schemas(&self, schemas: SchemaChoice) -> Self {
        Self { schemas, ..self.clone() }
    }

    /// The name of the rows' stream, after that of the source. Another `where` gives another one, so answers say that it was not read yet.
    pub fn stream(&self) -> String {
        let filter = self.table.filter.as_ref().map(|it| format!(" where {:016x}", xxh3_64(it.meaning().as_bytes())));
        let join = self.inheritance().zip(self.parent.as_ref()).map(|(Inheritance { join, columns }, parent)| {
            let pairs: String = join.iter().chain(&columns).map(|it| format!(" {}={}", it.child, it.parent)).collect();
            format!(" join {:016x}", xxh3_64((parent.stream() + &pairs).as_bytes()))
        });
        self.patterns[0].text.clone() + &join.unwrap_or_default() + &filter.unwrap_or_default()
    }

    pub fn inheritance(&self) -> Option<Inheritance> {
        Inheritance::between(&self.table, &self.parent.as_ref()?.table).ok()?
    }

    pub fn inherits_from(&self, parent: &Self) -> bool {
        self.lineage().nth(1).is_some_and(|it| it.table.name == parent.table.name)
    }

    /// Are its rows as old as those that they inherit from?
    pub fn has_time_of_parent(&self) -> bool {
        let is_time = |parent: &Self, it: &ColumnPair| it.child == self.table.time && it.parent == parent.table.time;
        self.parent
            .as_deref()
            .zip(self.inheritance())
            .is_some_and(|(parent, all)| all.columns.iter().any(|it| is_time(parent, it)))
    }

    /// Itself, then each table that the one before inherits from.
    pub fn lineage(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |it| it.parent.as_deref().filter(|_| it.table.inherits()))
    }

    /// The table as its rows come from the database. If it inherits, its `where` and its keys apply only after the join.
    pub fn unjoined(&self) -> Arc<Table> {
        if !self.table.inherits() {
            return self.table.clone();
        }
        let mut table = Table::clone(&self.table);
        table
            .columns
            .iter_mut()
            .for_each(|column| (column.nullable, column.dropped) = (true, column.dropped || column.inherited));
        let fields: Fields =
            table.schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        (table.schema, table.filter) = (Schema::new(fields).into(), None);
        table.into()
    }

    pub fn ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(self.parent.as_deref(), |table| table.parent.as_deref())
    }

    /// May it have rows that this source cannot give again? Then it must not begin from scratch.
    pub fn keeps_other_rows(&self) -> bool {
        self.table.history.outlives_source() || self.table.source_column().is_some()
    }

    pub fn is_one_table(&self) -> bool {
        self.patterns[0].is_exact() && self.patterns[1..].iter().all(|pattern| pattern.is_excluded)
    }

    pub fn has(&self, name: &TableName, case: NameCase) -> bool {
        TablePattern::choose(&self.patterns, name, case) && self.schemas.has(&name.database)
    }
}
