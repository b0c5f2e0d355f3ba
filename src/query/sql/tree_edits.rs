//! Changes to a query's syntax tree, which both planners make after they have parsed it. Pure.
//!
//! Invariant: the caller's text stays as it is. The names that an edit adds have the place of the token that it stands for, so errors point there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use holdfast_model::doubt::DoubtCode;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use holdfast_model::suggestions::advice;
use sqlparser::ast::{self, Expr, Ident, JoinConstraint, SelectItem, SetExpr, TableAlias, TableFactor};
use sqlparser::tokenizer::{Span, TokenWithSpan};

use super::builder::{self, SqlExpr, SqlFrom};
use super::built_query::{BuiltQuery, digest_of};
use super::normalised_sql::TextLimits;
use super::parameters::QueryText;
use super::query_parts::{self, naming_part, place_of};
use super::rewrite::replace;
use crate::QueryError;
use crate::relational::trees::nested;

/// What edits may add, for each token that a text may have.
const BYTES_PER_TOKEN: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TreeEdit {
    /// Takes the place of a table, under its alias or else under `name`.
    Table { table: SqlFrom, name: String },
    /// Takes the place of a call or a column.
    Value { value: Box<SqlExpr>, columns: ColumnNaming },
    /// An aggregate counts only the rows with this condition.
    Filter(Box<SqlExpr>),
    /// A sum of several values stops the query with this doubt.
    SoleValue(DoubtCode),
    /// For the selected value that would be named after this part.
    Name(String),
    /// A `select` gets these items, too.
    Items(Vec<SelectItem>),
}

impl TreeEdit {
    /// Of what it adds, if that was written.
    fn text_size(&self) -> usize {
        match self {
            Self::Table { table, .. } => table.to_string().len(),
            Self::Value { value, .. } | Self::Filter(value) => value.to_string().len(),
            Self::SoleValue(_) => 0,
            Self::Name(name) => name.len(),
            Self::Items(items) => items.iter().map(|item| item.to_string().len()).sum(),
        }
    }
}

/// How the columns in an edit's SQL are called where it is put.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ColumnNaming {
    Plain,
    OfTable(String),
    Prefixed(&'static str),
}

/// Names that a table has not. A planner would offer the columns of what has taken its place.
#[derive(Debug)]
pub struct StrayNames {
    pub names: Vec<Ident>,
    pub offered: Vec<String>,
}

#[derive(Debug, Default)]
pub struct TreeEdits {
    by_place: BTreeMap<Span, Vec<TreeEdit>>,
    strays: Vec<StrayNames>,
    /// Texts of one shape have equal keys only if their edits are equal.
    key: String,
    text_size: usize,
}

/// A query's text, and what is planned in place of its measures, or of all of it.
#[derive(Debug, Clone, Copy)]
pub struct EditedText<'a> {
    pub written: QueryText<'a>,
    pub edits: Option<&'a Arc<TreeEdits>>,
    pub built: Option<&'a Arc<BuiltQuery>>,
}

impl<'a> From<QueryText<'a>> for EditedText<'a> {
    fn from(written: QueryText<'a>) -> Self {
        Self { written, edits: None, built: None }
    }
}

impl EditedText<'_> {
    /// Of all that is parsed.
    pub fn size(&self) -> usize {
        self.written.size() + self.edits.map_or(0, |edits| edits.text_size)
    }
}

pub fn too_much(text: &str, place: Span) -> SqlError {
    SqlError::at(text, place, "the measures in this query expand to too much SQL: use fewer")
}

impl TreeEdits {
    /// `tokens`: of the text. The edits of one place are made in the order in which they come.
    pub fn add(&mut self, tokens: &[TokenWithSpan], place: Span, edit: TreeEdit) {
        let number = tokens.partition_point(|token| token.span < place);
        write!(self.key, "{number}:{};", digest_of(&edit)).expect("writing to a string does not fail");
        self.text_size += edit.text_size();
        self.by_place.entry(place).or_default().push(edit);
    }

    pub fn add_strays(&mut self, strays: StrayNames) {
        self.strays.push(strays);
    }

    /// It has no NUL.
    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn fits(&self, limits: TextLimits) -> bool {
        self.text_size <= limits.tokens.saturating_mul(BYTES_PER_TOKEN)
    }

    /// `query` was parsed from `text`. It needs a stack of `PLANNER_STACK_BYTES`.
    pub fn apply(&self, query: &mut ast::Query, text: &str, limits: TextLimits) -> Result<(), SqlError> {
        let bytes_left = limits.tokens.saturating_mul(BYTES_PER_TOKEN);
        TreeEditor { edits: self, text, bytes_left }.query(query)
    }

    /// A planner's error, with only such names as the caller can write.
    pub fn reworded(&self, error: QueryError, text: &str) -> QueryError {
        let QueryError::Sql(found) = &error else { return error };
        if found.kind != SqlErrorKind::UnknownColumn || found.text != text {
            return error;
        }
        let is_there = |name: &&Ident| name.span.start.line == found.line && name.span.start.column == found.column;
        let own = self.strays.iter().find_map(|strays| {
            let name = strays.names.iter().find(is_there)?;
            let known = advice(&name.value, strays.offered.iter().map(String::as_str));
            let quotes = if name.quote_style.is_some() { ". Texts are written in single quotes" } else { "" };
            Some(SqlError { message: format!("there is no column '{}'{known}{quotes}", name.value), ..found.clone() })
        });
        own.map_or(error, QueryError::from)
    }

    fn at(&self, place: Option<Span>) -> &[TreeEdit] {
        place.and_then(|place| self.by_place.get(&place)).map_or(&[], Vec::as_slice)
    }
}

struct TreeEditor<'a> {
    edits: &'a TreeEdits,
    text: &'a str,
    /// For copies of the caller's own parts, which double at each level.
    bytes_left: usize,
}

impl TreeEditor<'_> {
    fn query(&mut self, query: &mut ast::Query) -> Result<(), SqlError> {
        for named in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            self.query(&mut named.query)?;
        }
        self.body(&mut query.body)?;
        query_parts::order_keys(query.order_by.as_mut()).into_iter().try_for_each(|key| self.expr(key))
    }

    fn body(&mut self, body: &mut SetExpr) -> Result<(), SqlError> {
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => self.body(left).and_then(|()| self.body(right)),
            SetExpr::Values(values) => {
                values.rows.iter_mut().flat_map(|row| &mut row.content).try_for_each(|value| self.expr(value))
            }
            _ => Ok(()),
        }
    }

    fn select(&mut self, select: &mut ast::Select) -> Result<(), SqlError> {
        query_parts::tables(&mut select.from).into_iter().try_for_each(|table| self.table(table))?;
        for constraint in query_parts::join_constraints(&mut select.from) {
            if let JoinConstraint::On(condition) = constraint {
                self.expr(condition)?;
            }
        }
        select.projection.iter_mut().try_for_each(|item| self.item(item))?;
        let conditions = [&mut select.selection, &mut select.having, &mut select.qualify].into_iter().flatten();
        let keys = query_parts::group_keys(&mut select.group_by);
        let window_keys = query_parts::window_keys(&mut select.named_window);
        conditions.chain(keys).chain(window_keys).try_for_each(|expr| self.expr(expr))?;
        let place = select.select_token.0.span;
        for edit in self.edits.at(Some(place)) {
            if let TreeEdit::Items(items) = edit {
                select.projection.extend(items.iter().cloned());
            }
        }
        Ok(())
    }

    fn item(&mut self, item: &mut SelectItem) -> Result<(), SqlError> {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(place) = place_of(naming_part(expr))
            && let Some(TreeEdit::Name(name)) =
                self.edits.at(Some(place)).iter().find(|edit| matches!(edit, TreeEdit::Name(_)))
        {
            *item =
                SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::with_quote_and_span('"', place, name) };
        }
        match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => self.expr(expr),
            _ => Ok(()),
        }
    }

    fn table(&mut self, table: &mut TableFactor) -> Result<(), SqlError> {
        query_parts::table_arguments(table).into_iter().try_for_each(|argument| self.expr(argument))?;
        match table {
            TableFactor::Derived { subquery, .. } => self.query(subquery),
            TableFactor::Table { name, alias, .. } => {
                let Some(place) = name.0.first().and_then(|part| part.as_ident()).map(|it| it.span) else {
                    return Ok(());
                };
                let [TreeEdit::Table { table: new, name }] = self.edits.at(Some(place)) else { return Ok(()) };
                let name = Ident::with_span(place, name);
                let kept = alias.take().unwrap_or(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
                *table = new.clone().into_factor();
                if let TableFactor::Table { name, .. } = table
                    && let [ast::ObjectNamePart::Identifier(name)] = &mut name.0[..]
                {
                    name.span = place;
                }
                if let TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } = table {
                    *alias = Some(kept);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn expr(&mut self, expr: &mut Expr) -> Result<(), SqlError> {
        query_parts::subquery(expr).map(|query| self.query(query)).transpose()?;
        query_parts::operands(expr).into_iter().try_for_each(|operand| self.expr(operand))?;
        let Some(place) = place_of(expr) else { return Ok(()) };
        for edit in self.edits.at(Some(place)) {
            match (edit, &mut *expr) {
                (TreeEdit::Value { value, columns }, _) => *expr = nested(renamed(value, columns, place)?),
                (TreeEdit::Filter(added), Expr::Function(call)) => {
                    let both = call.filter.take().map(|own| SqlExpr::from(*own)).into_iter().chain([*added.clone()]);
                    call.filter = builder::all_of(both).map(|all| Box::new(all.into()));
                }
                (TreeEdit::SoleValue(code), Expr::Function(call)) => *expr = self.guarded(call, *code, place)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn guarded(&mut self, sum: &ast::Function, code: DoubtCode, place: Span) -> Result<Expr, SqlError> {
        self.bytes_left =
            self.bytes_left.checked_sub(sum.to_string().len()).ok_or_else(|| too_much(self.text, place))?;
        let count = ast::Function { name: vec![Ident::with_span(place, "count")].into(), ..sum.clone() };
        let is_sole = SqlExpr::from(Expr::Function(count)).at_most(builder::number(1));
        Ok(SqlExpr::from(Expr::Function(sum.clone())).only_if(doubt_unless(is_sole, code)).into())
    }
}

/// Stops the query with `QueryError::Doubt` where the condition does not hold.
pub fn doubt_unless(condition: SqlExpr, code: DoubtCode) -> SqlExpr {
    builder::call("doubt_unless", [condition, builder::text(&code.to_string())])
}

fn renamed(value: &SqlExpr, naming: &ColumnNaming, place: Span) -> Result<Expr, SqlError> {
    let mut value = value.clone().into();
    replace(&mut value, &mut |part| {
        let Expr::Identifier(name) = part else { return Ok(None) };
        let name = Ident { span: place, ..name.clone() };
        Ok(Some(match naming {
            ColumnNaming::Plain => Expr::Identifier(name),
            ColumnNaming::OfTable(table) => Expr::CompoundIdentifier(vec![Ident::with_span(place, table), name]),
            ColumnNaming::Prefixed(prefix) => {
                Expr::Identifier(Ident { value: format!("{prefix}{}", name.value), ..name })
            }
        }))
    })?;
    Ok(value)
}
