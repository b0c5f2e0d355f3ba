//! Resolves the names in expressions to numbered columns. Pure.
//!
//! Invariant: a name means a column of the innermost `select` that has one of that name. If that has two, it is an error.

use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use holdfast_model::suggestions::advice;
use sqlparser::ast::{self, Ident, NamedWindowDefinition, Spanned};

use super::aggregates::is_aggregate;
use super::{Binder, Planned};
use crate::relational::columns::ColumnNumber;
use crate::relational::trees::{canonicalise, has_part, is_same};
use crate::sql::outputs::Outputs;
use crate::sql::rewrite::{check_depth, children};

#[derive(Debug, Clone)]
pub struct VisibleName {
    /// Empty if it is of no table.
    pub table: String,
    pub name: String,
    pub column: ColumnNumber,
    /// `using` has merged it with another: only its table's name finds it.
    pub is_merged: bool,
}

/// What a `select` can name.
#[derive(Debug, Clone, Default)]
pub struct VisibleNames {
    pub columns: Vec<VisibleName>,
    pub windows: Vec<NamedWindowDefinition>,
}

impl VisibleNames {
    pub fn of(table: &str, names: &[String], columns: &[ColumnNumber]) -> Self {
        let visible = |(name, column): (&String, &ColumnNumber)| VisibleName {
            table: table.to_owned(),
            name: name.clone(),
            column: *column,
            is_merged: false,
        };
        Self { columns: names.iter().zip(columns).map(visible).collect(), windows: Vec::new() }
    }

    /// What `table.*` or `*` stands for.
    pub fn all_of<'a>(&'a self, table: Option<&'a Ident>) -> impl Iterator<Item = &'a VisibleName> + Clone {
        let is_of =
            move |it: &&VisibleName| table.map_or(!it.is_merged, |name| it.table.eq_ignore_ascii_case(&name.value));
        self.columns.iter().filter(is_of)
    }

    /// Case matters only between columns that differ in nothing else: MySQL's clients quote names in any case.
    pub fn find<'a>(&'a self, table: Option<&'a Ident>, name: &Ident) -> Vec<&'a VisibleName> {
        let exact: Vec<_> = self.all_of(table).filter(|it| it.name == name.value).collect();
        if !exact.is_empty() {
            return exact;
        }
        self.all_of(table).filter(|it| it.name.eq_ignore_ascii_case(&name.value)).collect()
    }
}

/// May a name mean a selected column?
#[derive(Clone, Copy)]
pub enum Aliases<'a> {
    No,
    /// If no table has such a column.
    Last(&'a Outputs<'a>),
    /// Unless it is in an aggregate, or in one of these group keys: the rule of `having`.
    First(&'a Outputs<'a>, &'a [ast::Expr]),
}

impl Binder<'_> {
    pub(super) fn resolved(&mut self, mut expr: ast::Expr, aliases: Aliases<'_>) -> Planned<ast::Expr> {
        check_depth(self.scope.text, &mut expr, self.input.limits.nesting)?;
        self.resolve(&mut expr, aliases)?;
        Ok(expr)
    }

    pub(super) fn resolve(&mut self, expr: &mut ast::Expr, mut aliases: Aliases<'_>) -> Planned<()> {
        if is_aggregate(expr) || matches!(aliases, Aliases::First(_, keys) if self.is_key(expr, keys)) {
            aliases = Aliases::No;
        }
        match expr {
            ast::Expr::Identifier(name) => *expr = self.alias_or_column(name, aliases)?,
            ast::Expr::CompoundIdentifier(names) => {
                let (table, name) = match names.as_slice() {
                    [table, name] => (table, name),
                    [schema, table, name] if super::tables::is_information_schema(schema) => (table, name),
                    _ => return self.fail(expr.span(), "a column is named table.column, without a schema"),
                };
                *expr = self.look_up(Some(table), name)?.at(name.span);
            }
            _ if super::subqueries::is_subquery(expr) => self.resolve_subquery(expr, aliases)?,
            _ => {
                self.expand_named_window(expr)?;
                children(expr).into_iter().try_for_each(|child| self.resolve(child, aliases))?;
                super::row_comparisons::expand(self, expr)?;
            }
        }
        canonicalise(expr);
        Ok(())
    }

    fn is_key(&mut self, expr: &mut ast::Expr, keys: &[ast::Expr]) -> bool {
        if keys.is_empty() || has_part(expr, &mut super::subqueries::is_subquery) {
            return false;
        }
        let mut plain = expr.clone();
        self.resolve(&mut plain, Aliases::No).is_ok() && keys.iter().any(|key| is_same(key, &plain))
    }

    fn alias_or_column(&mut self, name: &Ident, aliases: Aliases<'_>) -> Planned<ast::Expr> {
        let outputs = match aliases {
            Aliases::Last(outputs) if self.names().find(None, name).len() != 1 => Some(outputs),
            Aliases::First(outputs, _) => Some(outputs),
            _ => None,
        };
        match outputs.and_then(|outputs| Some(&outputs.columns[outputs.with_alias(name)?])) {
            Some(output) => self.copy(&output.ast, name.span),
            None => Ok(self.look_up(None, name)?.at(name.span)),
        }
    }

    /// Those of the innermost `select`.
    pub(super) fn names(&self) -> &VisibleNames {
        self.scope.names.last().expect("expressions are within a select")
    }

    pub(super) fn with_names<T>(
        &mut self,
        names: VisibleNames,
        work: impl FnOnce(&mut Self) -> Planned<T>,
    ) -> Planned<T> {
        self.scope.names.push(names);
        let done = work(self);
        self.scope.names.pop();
        done
    }

    fn look_up(&mut self, table: Option<&Ident>, name: &Ident) -> Planned<ColumnNumber> {
        let has_it = |names: &&VisibleNames| match table {
            Some(_) => names.all_of(table).next().is_some(),
            None => !names.find(None, name).is_empty(),
        };
        let column = match (self.scope.names.iter().rev().find(has_it), table) {
            (None, Some(table)) => return self.unknown_table(table),
            (names, _) => self.sole(names.unwrap_or(self.names()), table, name)?,
        };
        self.facts.columns[column].is_used = true;
        Ok(column)
    }

    pub(super) fn sole(&self, names: &VisibleNames, table: Option<&Ident>, name: &Ident) -> Planned<ColumnNumber> {
        let (found, value) = (names.find(table, name), &name.value);
        let Some(first) = found.first() else {
            let known = advice(value, names.all_of(table).map(|it| it.name.as_str()));
            let text = if name.quote_style.is_some() { ". Texts are written in single quotes" } else { "" };
            let error = SqlError::at(self.scope.text, name.span, format!("there is no column '{value}'{known}{text}"));
            return Err(error.of_kind(SqlErrorKind::UnknownColumn).into());
        };
        let way_out = match found.iter().find(|other| other.column != first.column) {
            None => return Ok(first.column),
            Some(other) if other.table == first.table || other.table.is_empty() || first.table.is_empty() => {
                "give the columns different names".to_owned()
            }
            Some(other) => format!("write {}.{value} or {}.{value}", first.table, other.table),
        };
        self.fail(name.span, format!("'{value}' is ambiguous: {way_out}"))
    }

    pub(super) fn unknown_table<T>(&self, table: &Ident) -> Planned<T> {
        let columns = self.scope.names.iter().flat_map(|names| &names.columns);
        let mut known: Vec<_> = columns.map(|it| it.table.as_str()).filter(|name| !name.is_empty()).collect();
        known.dedup();
        let message = match known[..] {
            [only] => format!("the only table here is '{only}'"),
            _ => format!("there is no table '{}' here{}", table.value, advice(&table.value, known.iter().copied())),
        };
        self.fail_as(SqlErrorKind::UnknownName, table.span, message)
    }
}
