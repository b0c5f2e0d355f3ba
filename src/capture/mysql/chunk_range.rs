//! Selects a range of keys, and chooses where a chunk of several tables ends, as of shards. They are all read in the same range.
//!
//! Invariant: any key from the chunk's first on can end it. Before the chosen one, the tables have fewer rows than the limit.

use std::collections::BTreeSet;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::SourceClient;
use super::key_collations::text_literal;
use super::snapshot::read_rows;
use super::tables::{qualified, quoted};
use crate::binlog::column_mapping::ColumnMapping;
use crate::blocking_error::WorkError;
use crate::chunks::key_bound::{KeyBound, KeyPart, OrderedColumn};
use crate::interface::{ChunkRange, SnapshotSink, Work};
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::table_names::TableName;

/// One of the tables that a chunk reads.
pub struct RangedTable<'a> {
    pub name: &'a TableName,
    pub mapping: ColumnMapping,
    pub range: &'a ChunkRange,
}

fn literal((part, column): (&KeyPart, &OrderedColumn)) -> String {
    match (part, &column.collation) {
        (KeyPart::Int(number), _) => number.to_string(),
        (KeyPart::Text(text), Some(collation)) => text_literal(text, collation),
        (KeyPart::Uuid(text) | KeyPart::Text(text), _) => {
            format!("x'{}'", text.replace(|letter: char| !letter.is_ascii_hexdigit(), ""))
        }
    }
}

/// The server uses no index for a comparison of rows, so that is written out. `last`: the operator for the key's last column.
fn compared(key: &[String], bound: &KeyBound, operator: &str, last: &str) -> Option<String> {
    key.iter().zip(bound.values.iter().zip(&bound.columns).map(literal)).rev().fold(None, |rest, (column, value)| {
        match rest {
            None => Some(format!("{column} {last} {value}")),
            Some(rest) => Some(format!("({column} {operator} {value} or {column} = {value} and {rest})")),
        }
    })
}

impl RangedTable<'_> {
    fn key(&self) -> Vec<String> {
        let name =
            |it: &OrderedColumn| quoted(&self.mapping.definition.columns[self.mapping.used[it.index].index].name);
        self.range.order.iter().map(name).collect()
    }

    /// What follows `from` in a query for its rows from the chunk's first key on.
    pub fn rows(&self, until: Option<&KeyBound>) -> String {
        let key = self.key();
        let mut text = qualified(self.name);
        text.extend((!key.is_empty()).then_some(" force index (primary)"));
        let from = self.range.from.as_ref().and_then(|from| compared(&key, from, ">", ">="));
        let conditions =
            Vec::from_iter(from.into_iter().chain(until.and_then(|until| compared(&key, until, "<", "<"))));
        text.extend((!conditions.is_empty()).then(|| format!(" where {}", conditions.join(" and "))));
        text
    }

    pub fn first_rows(&self, limit: u64) -> String {
        format!("{} order by {} limit {limit}", self.rows(None), self.key().join(", "))
    }
}

struct KeySink<'a> {
    range: &'a ChunkRange,
    key: Option<KeyBound>,
}

impl SnapshotSink for KeySink<'_> {
    fn push(&mut self, _: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        self.key = KeyBound::at_most(&self.range.order, self.range.from.as_ref(), used, cells);
        false
    }

    fn flush(&mut self) -> Work<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub struct SharedRange {
    /// `None`: all further rows fit.
    pub until: Option<KeyBound>,
    /// The indexes of the tables that may have rows in it.
    pub tables: Vec<usize>,
}

impl SharedRange {
    /// `recent`: the tables that had rows in the last chunk. If shards have ranges of their own, the next rows are theirs too.
    pub async fn choose(
        client: &SourceClient,
        conn: &mut Conn,
        tables: &[RangedTable<'_>],
        limit: u64,
        recent: &BTreeSet<TableName>,
    ) -> Result<Self, WorkError> {
        let mut order = Vec::from_iter(0..tables.len());
        order.sort_by_key(|at| !recent.contains(tables[*at].name));
        let guess = if recent.is_empty() { tables.len() } else { recent.len().min(tables.len()) };
        'guesses: for sharing in [guess, tables.len()] {
            let (share, mut rows) = ((limit - 1) / sharing as u64, 0);
            let mut chosen = Self { until: None, tables: Vec::new() };
            for at in &order {
                let count = chosen.narrow(client, conn, &tables[*at], share).await?;
                rows += count;
                if rows >= limit {
                    continue 'guesses;
                }
                chosen.tables.extend((count > 0).then_some(*at));
            }
            return Ok(chosen);
        }
        unreachable!("the shares of all tables are below the limit")
    }

    /// Leaves the table at most `share` rows, and gives their number or a higher one.
    async fn narrow(
        &mut self,
        client: &SourceClient,
        conn: &mut Conn,
        table: &RangedTable<'_>,
        share: u64,
    ) -> Result<u64, WorkError> {
        let query = format!(
            "select count(*) from (select 1 from {} limit {}) first_rows",
            table.rows(self.until.as_ref()),
            share + 1
        );
        let count = client.ask(conn.query_first::<u64, _>(query)).await?.ok_or_else(WorkError::silence)?;
        if count > share {
            let mut sink = KeySink { range: table.range, key: None };
            let row = format!("{} offset {share}", table.first_rows(1));
            read_rows(client, conn, table.name, &table.mapping, &row, &mut sink, &mut BTreeSet::new()).await?;
            let key = sink.key.ok_or_else(|| WorkError::Failed(format!("a key of {} cannot be read", table.name)))?;
            self.until = Some(key);
        }
        Ok(count.min(share))
    }
}
