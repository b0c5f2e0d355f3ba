//! A foreign key, as `show create table` prints it. Pure.
//!
//! Invariant: an action that is not known to leave the child's rows alone counts as one that changes them.

use crate::binlog::statement::{Word, keyword, names, within};
use crate::rows::table_names::TableName;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReferentialAction {
    Restrict,
    Cascade,
    /// `set null` or `set default`.
    Set,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignKey {
    pub name: String,
    pub columns: Vec<String>,
    /// The table, after its database if that is another one.
    parent: Vec<String>,
    pub parent_columns: Vec<String>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
}

impl ForeignKey {
    /// `entry`: one of the list in `show create table`.
    pub fn parse(entry: &[Word]) -> Option<Self> {
        if [0, 2, 3].map(|at| keyword(entry, at)) != ["constraint", "foreign", "key"] {
            return None;
        }
        let (columns, rest) = within(&entry[4..])?;
        let list = rest.iter().position(|word| *word == Word::Sign('('))?;
        let (parent_columns, actions) = within(&rest[list..])?;
        let action = |event: &str| {
            let at = actions.iter().position(|word| word.keyword() == event);
            match at.map(|at| keyword(actions, at + 1)) {
                None | Some("restrict" | "no") => ReferentialAction::Restrict,
                Some("cascade") => ReferentialAction::Cascade,
                Some(_) => ReferentialAction::Set,
            }
        };
        Some(Self {
            name: entry[1].name()?.to_owned(),
            columns: names(columns),
            parent: names(rest.get(1..list)?),
            parent_columns: names(parent_columns),
            on_delete: action("delete"),
            on_update: action("update"),
        })
    }

    pub fn parent_of(&self, child: &TableName) -> TableName {
        match self.parent.as_slice() {
            [database, table] => TableName::new(database, table),
            table => TableName::new(&child.database, table.concat()),
        }
    }

    /// Do changes of the parent change the child's rows?
    pub fn acts(&self) -> bool {
        [self.on_delete, self.on_update] != [ReferentialAction::Restrict; 2]
    }
}
