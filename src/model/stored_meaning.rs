//! Compares what stored rows meant with what they would mean under other definitions. Pure.
//!
//! Invariant: a difference that is not known to be harmless is refused.

use std::collections::BTreeMap;

use thiserror::Error;

use super::definition_set::DescribedChange;
use super::later_columns::{LaterColumns, later_columns};
use super::table_config::{TableConfig, is_added, is_dropped, stored_column};

/// What stored rows mean, by the name of what decides it.
pub type StoredMeaning = BTreeMap<String, String>;

/// Why data that is there cannot be continued after a change.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChangeRefusal {
    #[error("another {what}: {before} then, {now} now")]
    OtherMeaning { what: String, before: String, now: String },
    #[error(
        "in the {what}, column '{name}' was {before} and is {now}. Only a decimal's digits before the point can grow. \
         Otherwise keep its type, mark it with dropped = true, and add a column with added = true and from = \"{name}\""
    )]
    OtherType { what: String, name: String, before: String, now: String },
    #[error(
        "the {what} has new columns, and there are rows without them. Put them behind the others, and say that they came later: {columns}"
    )]
    UnmarkedColumns { what: String, columns: String },
    #[error(
        "{what} is missing, and stored rows have it. If it has another name now, add was = \"{name}\" there. To drop \
         it permanently, keep it with {mark}"
    )]
    LeftOut { what: String, name: String, mark: String },
    #[error(
        "`{setting}` of table '{table}' is fixed. Add a second [[table]], and a [[source]] with the same url that names it in \
         `into`. Once that table is read, move the metrics to it"
    )]
    FixedInCapturedTable { table: String, setting: &'static str },
    #[error(
        "table '{table}' has a `where`, and no [[source]] captures it. For pushed rows, put the condition into the metrics"
    )]
    FilterWithoutSource { table: String },
    #[error("table '{table}' has the items of an array: {reason}")]
    OtherItems { table: String, reason: &'static str },
    #[error(
        "view '{view}' has or had stored rows, so its owner, its time and the types of its columns are fixed. Give the view, or \
         the column whose type differs, another name"
    )]
    FixedInView { view: String },
}

/// The differences between what stored rows meant and what they would mean now.
pub fn changes(
    before: &StoredMeaning,
    now: &StoredMeaning,
    is_captured: impl Fn(&str) -> bool,
) -> Result<Vec<DescribedChange>, ChangeRefusal> {
    let names = before.keys().chain(now.keys().filter(|name| !before.contains_key(*name)));
    let difference = |what: &String| Difference {
        what: what.clone(),
        before: before.get(what).cloned(),
        now: now.get(what).cloned(),
    };
    let differences = names.map(difference).filter(|difference| difference.before != difference.now);
    differences.map(|difference| difference.described(&is_captured)).collect()
}

/// For the table of a maintained view, in its stored forms.
fn of_view(
    view: &str,
    before: Option<TableConfig>,
    now: Option<TableConfig>,
) -> Result<DescribedChange, ChangeRefusal> {
    let fixed = || ChangeRefusal::FixedInView { view: view.to_owned() };
    let now = now.filter(TableConfig::is_of_view).ok_or_else(fixed)?;
    let kinds = |table: &TableConfig| -> Vec<_> {
        table.columns.iter().map(|(name, column)| (name.clone(), stored_column(column, false, false))).collect()
    };
    let is_continued = |before: &TableConfig| {
        before.is_of_view()
            && (&before.partition_by, &before.time) == (&now.partition_by, &now.time)
            && kinds(&now).starts_with(&kinds(before))
    };
    let said = match before {
        Some(before) if !is_continued(&before) => return Err(fixed()),
        _ if now.dropped => "loses its stored rows",
        Some(before) if !before.dropped => "has other columns",
        _ => "is being computed from all rows so far",
    };
    Ok(DescribedChange { text: format!("view '{view}' {said}"), drops: now.dropped })
}

struct Difference {
    what: String,
    before: Option<String>,
    now: Option<String>,
}

impl Difference {
    /// What becomes of it; an error if stored data allows no such change.
    fn described(self, is_captured: impl Fn(&str) -> bool) -> Result<DescribedChange, ChangeRefusal> {
        let change = |text| Ok(DescribedChange { text, drops: self.now.is_none() });
        if let Some(metric) = self.name_of("metric") {
            return change(match (&self.before, &self.now) {
                (None, _) => format!("metric '{metric}' is new: it is being computed from all rows so far"),
                (_, None) => format!("metric '{metric}' is dropped; define it again, and it is computed again"),
                _ => format!("metric '{metric}' has changed: what is new in it is being computed from all rows so far"),
            });
        }
        let Some(table) = self.name_of("table") else { return Err(self.other_meaning()) };
        let read = |table: &Option<String>| serde_json::from_str::<TableConfig>(table.as_deref()?).ok();
        match (read(&self.before), read(&self.now)) {
            (before, now) if before.iter().chain(&now).any(TableConfig::is_of_view) => of_view(table, before, now),
            _ if self.before.is_none() => change(format!("table '{table}' is new")),
            (_, None) => {
                let (what, name) = (format!("the {}", self.what), table.to_owned());
                Err(ChangeRefusal::LeftOut { what, name, mark: "dropped = true".into() })
            }
            (Some(_), Some(now)) if now.dropped => Ok(DescribedChange {
                text: format!("table '{table}' is dropped with all its rows, permanently"),
                drops: true,
            }),
            (Some(before), Some(now)) => match before.other_setting(&now).filter(|_| is_captured(table)) {
                Some(setting) => Err(ChangeRefusal::FixedInCapturedTable { table: table.to_owned(), setting }),
                None => self.of_columns(before, &now, is_captured(table)),
            },
            (None, _) => Err(self.other_meaning()),
        }
    }

    /// Both tables are in their stored form.
    fn of_columns(
        &self,
        mut before: TableConfig,
        now: &TableConfig,
        is_captured: bool,
    ) -> Result<DescribedChange, ChangeRefusal> {
        let mut said = Vec::new();
        for (name, column) in &mut before.columns {
            let dropped = stored_column(column, is_added(column), true);
            let Some(present) = now.columns.get(name) else {
                let (what, mark) = (format!("in the {}, column '{name}'", self.what), format!("{name} = {dropped}"));
                return Err(ChangeRefusal::LeftOut { what, name: name.clone(), mark });
            };
            let [was, is] = [&*column, present].map(|it| stored_column(it, false, false).to_string());
            if was != is {
                return Err(ChangeRefusal::OtherType {
                    what: self.what.clone(),
                    name: name.clone(),
                    before: was,
                    now: is,
                });
            }
            if is_dropped(present) && !is_dropped(column) {
                said.push(format!("loses its column {name}, permanently"));
                *column = dropped;
            }
        }
        let drops = !said.is_empty();
        match later_columns(&before, now) {
            Some(LaterColumns::Marked(names)) => {
                let rows = if is_captured {
                    "its rows are read again from the source"
                } else {
                    "rows from before have null in them"
                };
                said.push(format!("has more columns: {}; {rows}", names.join(", ")));
            }
            Some(LaterColumns::Unmarked(columns)) => {
                return Err(ChangeRefusal::UnmarkedColumns { what: self.what.clone(), columns });
            }
            None if drops && before == *now && before.columns.keys().eq(now.columns.keys()) => {}
            None => return Err(self.other_meaning()),
        }
        Ok(DescribedChange { text: format!("table '{}' {}", now.name, said.join(", and ")), drops })
    }

    fn other_meaning(&self) -> ChangeRefusal {
        let show = |value: &Option<String>| value.clone().unwrap_or_else(|| "none".to_owned());
        ChangeRefusal::OtherMeaning { what: self.what.clone(), before: show(&self.before), now: show(&self.now) }
    }

    /// `None`: it is something else.
    fn name_of(&self, kind: &str) -> Option<&str> {
        self.what.strip_prefix("definition of ")?.strip_prefix(kind)?.strip_prefix(" '")?.strip_suffix('\'')
    }
}
