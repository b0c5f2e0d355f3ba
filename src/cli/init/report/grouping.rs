//! Compares what a report groups by with what it selects. A metric groups by the selected columns. Pure.
//!
//! Invariant: where it cannot tell that both make the same groups, it says so.

use sqlparser::ast::{Expr, GroupByExpr, Select, SelectItem};

use super::formula::has_aggregate;
use super::kinds::ReportScope;
use super::syntax::{any_part, as_column, as_number, bare, selected_value};

pub struct ReportGrouping<'a> {
    scope: &'a ReportScope<'a>,
    /// Without places and aliases.
    keys: Vec<&'a Expr>,
    /// Apart from aggregates.
    selected: Vec<&'a Expr>,
}

/// A name in `group by` means a table's column before it means an alias.
fn meant_by<'a>(key: &'a Expr, select: &'a Select, scope: &ReportScope<'_>) -> Option<&'a Expr> {
    if let Some(place) = as_number(key) {
        return selected_value(select.projection.get(place.parse::<usize>().ok()?.checked_sub(1)?)?);
    }
    let (None, name) = as_column(key).filter(|_| scope.columns(key).is_empty())? else { return None };
    select.projection.iter().find_map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias } if alias.value.eq_ignore_ascii_case(&name.value) => Some(expr),
        _ => None,
    })
}

fn is_same(one: &Expr, other: &Expr) -> bool {
    match [one, other].map(as_column) {
        [Some((table, name)), Some((other_table, other_name))] => {
            name.value.eq_ignore_ascii_case(&other_name.value)
                && table.zip(other_table).is_none_or(|(one, other)| one.value.eq_ignore_ascii_case(&other.value))
        }
        _ => bare(one).to_string().eq_ignore_ascii_case(&bare(other).to_string()),
    }
}

impl<'a> ReportGrouping<'a> {
    pub fn new(select: &'a Select, scope: &'a ReportScope<'a>) -> Self {
        let keys = if let GroupByExpr::Expressions(keys, _) = &select.group_by { &keys[..] } else { &[] };
        Self {
            scope,
            keys: keys.iter().map(|key| meant_by(key, select, scope).unwrap_or(key)).collect(),
            selected: select.projection.iter().filter_map(selected_value).filter(|it| !has_aggregate(it)).collect(),
        }
    }

    pub fn keys(&self) -> &[&'a Expr] {
        &self.keys
    }

    fn is_key(&self, expr: &Expr) -> bool {
        self.keys.iter().any(|key| is_same(key, expr))
    }

    /// Is it a column of a table whose primary key is among the keys?
    fn follows_from_key(&self, column: &Expr) -> bool {
        let Some(table) = self.scope.column(column).map(|found| found.table) else { return false };
        let keys = Vec::from_iter(self.keys.iter().filter_map(|key| self.scope.column(key)));
        let is_key = |name: &String| keys.iter().any(|key| key.table == table && key.column.name == *name);
        self.scope.tables[table]
            .survey
            .declared_key
            .as_ref()
            .is_some_and(|all| !all.is_empty() && all.iter().all(is_key))
    }

    /// MySQL lets a query select what differs within a group.
    pub fn arbitrary_remark(&self) -> Option<String> {
        let may_differ = |part: &Expr| as_column(part).is_some() && !self.is_key(part) && !self.follows_from_key(part);
        let value = self.selected.iter().find(|value| !self.is_key(value) && any_part(value, may_differ))?;
        Some(format!(
            "the query does not group by {value}, so the database takes it from any row of a group. The dashboard groups by it, \
             too; add it to `group by`"
        ))
    }

    /// For values that do not add up, such as distinct counts.
    pub fn merged_remark(&self) -> Option<String> {
        let key = self.keys.iter().find(|key| !self.selected.iter().any(|value| is_same(key, value)))?;
        Some(format!(
            "the query groups by {key} and does not select it. The dashboard has one distinct count or average for all those \
             groups; select it to keep them apart"
        ))
    }
}
