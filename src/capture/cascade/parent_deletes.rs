//! Notes what the log shows of parents, as far as it changes their children. Pure.
//!
//! Invariant: a delete is cut or dropped together with the rows at its position.

use holdfast_model::id::Key;
use holdfast_model::position::Position;

use super::rule::CascadeRule;
use crate::binlog::statement::{Word, keyword};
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
}

/// What one rows event of a parent does to one child.
pub struct ParentEvent {
    pub link: CascadeLink,
    /// Of an update's old row.
    old_key: Option<Key>,
    /// Why the child has to be read again.
    pub doubt: Option<&'static str>,
}

const UNREADABLE_KEY: &str = "a row whose key cannot be read has changed";

impl ParentDeletes {
    pub fn new(tables: &[CapturedTable], rule: impl Fn(&CapturedTable) -> Option<CascadeRule>) -> Self {
        let link = |(child, captured): (usize, &CapturedTable)| {
            let (parent, column) = (captured.parent.as_ref()?, captured.table.parent.as_ref()?.column);
            let parent = tables.iter().position(|other| other.table.name == parent.table.name)?;
            Some(CascadeLink { parent, child, column, rule: rule(captured)? })
        };
        let mut links: Vec<_> = tables.iter().enumerate().filter_map(link).collect();
        links.sort_by_key(|link| tables[link.child].ancestors().count());
        Self { links, deletes: Vec::new() }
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

    /// `position`: `None` in an XA transaction, whose rows lose their order across tables at its commit.
    pub fn deleted(&mut self, key: Option<Key>, position: Option<Position>, all: &mut ParentDeletes) {
        match (key, position) {
            (Some(key), Some(position)) => all.deletes.push(ParentDelete { child: self.link.child, key, position }),
            (None, _) => self.doubt = Some(UNREADABLE_KEY),
            (_, None) => self.doubt = Some("an XA transaction has deleted a row"),
        }
    }

    pub fn updated(&mut self, key: Option<Key>, is_new_row: bool) {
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
