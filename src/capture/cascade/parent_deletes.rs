//! Notes what the log shows of parents, as far as it changes their children. Pure.
//!
//! Invariant: a delete is cut or dropped together with the rows at its position.

use holdfast_model::id::Key;
use holdfast_model::position::Position;

use super::rule::CascadeRule;
use super::statement_deletes::StatementDeletes;
use crate::binlog::statement::{Word, keyword};
use crate::interface::FollowedTable;
use crate::rows::captured_table::CapturedTable;

/// A foreign key that is followed. Tables are given by their index in the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CascadeLink {
    pub parent: usize,
    pub child: usize,
    /// The child's column that names its parent.
    pub column: usize,
    pub rule: CascadeRule,
}

/// The rows of `child` that name this key go at this position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentDelete {
    pub child: usize,
    pub key: Key,
    pub position: Position,
}

#[derive(Debug, Default)]
pub struct ParentDeletes {
    /// A table is a child before it is a parent.
    pub links: Vec<CascadeLink>,
    /// Not cut yet, in the log's order.
    deletes: Vec<ParentDelete>,
    pub of_statement: StatementDeletes,
}

/// What one rows event of a parent does to one child.
pub struct ParentEvent {
    pub link: CascadeLink,
    /// Of an update's old row.
    old_key: Option<Key>,
    /// Why the child has to be read again.
    pub doubt: Option<&'static str>,
}

#[derive(Clone, Copy)]
pub struct LoggedRow {
    pub is_delete: bool,
    /// The second row of an update.
    pub is_after: bool,
    /// It was not read before.
    pub is_new: bool,
    /// `None` in an XA transaction, whose rows lose their order across tables at its commit.
    pub position: Option<Position>,
}

const UNREADABLE_KEY: &str = "a row whose key cannot be read has changed";

pub fn cascade_links(tables: &[FollowedTable]) -> Vec<CascadeLink> {
    let link = |(child, FollowedTable { captured, reading, is_parked, .. }): (usize, &FollowedTable)| {
        let (parent, column) = (captured.parent.as_ref()?, captured.table.parent.as_ref()?.column);
        let parent = tables.iter().position(|other| other.captured.table.name == parent.table.name)?;
        Some(CascadeLink { parent, child, column, rule: reading.cascade.filter(|_| !is_parked)? })
    };
    let mut links: Vec<_> = tables.iter().enumerate().filter_map(link).collect();
    links.sort_by_key(|link| tables[link.child].captured.ancestors().count());
    links
}

impl ParentDeletes {
    pub fn new(links: Vec<CascadeLink>) -> Self {
        Self { links, ..Self::default() }
    }

    /// Notes a logged row of `table`, whose values `key_at` gives. Has a cascade removed it already? `None`: that is not known.
    pub fn add_row(
        &mut self,
        (table, children): (usize, &mut [ParentEvent]),
        row: LoggedRow,
        key_at: impl Fn(usize) -> Option<Key>,
    ) -> Option<bool> {
        let parent = || key_at(self.links.iter().find(|link| link.child == table)?.column);
        if self.of_statement.has_removed(table, row.is_delete, parent)? {
            return Some(true);
        }
        for child in children {
            let key = key_at(child.link.rule.parent_column);
            if row.is_delete {
                self.of_statement.add(&self.links, child.link.child, key.clone());
            }
            match (row.is_new, row.is_delete) {
                (true, true) => child.deleted(key, row.position, self),
                (true, false) => child.updated(key, row.is_after),
                (false, _) => {}
            }
        }
        Some(false)
    }

    /// Takes those up to a position.
    pub fn cut(&mut self, to: Position) -> Vec<ParentDelete> {
        self.deletes.extract_if(.., |delete| delete.position <= to).collect()
    }

    pub fn drop_beyond(&mut self, from: Position) {
        self.deletes.retain(|delete| delete.position <= from);
    }

    pub fn count(&self) -> usize {
        self.deletes.len()
    }
}

impl ParentEvent {
    pub fn new(link: CascadeLink) -> Self {
        Self { link, old_key: None, doubt: None }
    }

    fn deleted(&mut self, key: Option<Key>, position: Option<Position>, all: &mut ParentDeletes) {
        match (key, position) {
            (Some(key), Some(position)) => all.deletes.push(ParentDelete { child: self.link.child, key, position }),
            (None, _) => self.doubt = Some(UNREADABLE_KEY),
            (_, None) => self.doubt = Some("an XA transaction has deleted a row"),
        }
    }

    fn updated(&mut self, key: Option<Key>, is_new_row: bool) {
        match key {
            None => self.doubt = Some(UNREADABLE_KEY),
            key if !is_new_row => self.old_key = key,
            key if key != self.old_key => self.doubt = Some("a row has got another key"),
            _ => {}
        }
    }
}

/// May the statement drop the foreign key between these tables, or leave it with a table of another name?
pub fn may_unlink(words: &[Word], parent: &CapturedTable, child: &CapturedTable) -> bool {
    let names =
        |table: &CapturedTable| words.iter().filter_map(Word::name).any(|name| table.patterns[0].may_be_named_in(name));
    (0..words.len()).any(|at| match (keyword(words, at), keyword(words, at + 1)) {
        ("drop", "foreign" | "constraint") => names(child),
        ("rename", "column" | "index" | "key") => false,
        ("rename", _) => names(child) || names(parent),
        _ => false,
    })
}
