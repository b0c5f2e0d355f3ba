//! Tells which column a name in a report means, and which kind of value an expression has in its database. Pure.
//!
//! Invariant: it says nothing where the text allows two answers.

use std::ops::ControlFlow;

use holdfast_model::schema::ColumnType;
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Query, Select, SelectItem, TableAlias, TableFactor, TimezoneInfo, Value, Visit,
    Visitor,
};

use super::syntax::{as_call, as_column, as_value, bare, selected_value, selects};
use super::{OwnNames, ReadTable, Report, named_table};
use crate::init::survey::{SourceType, SurveyedColumn};

/// An alias may stand for itself, as in `sum(total) as total`.
pub const MOST_ALIASES: usize = 8;
/// These functions give one of their arguments' values.
const KEEP_TYPE: [&str; 10] =
    ["coalesce", "nullif", "greatest", "least", "min", "max", "lag", "lead", "first_value", "last_value"];

/// Numbers stand in the order in which they widen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueKind {
    Int,
    /// PostgreSQL's sum of these is a decimal.
    BigInt,
    Decimal,
    Double,
    Date,
    Timestamp,
    Text,
    Bool,
}

impl ValueKind {
    pub fn is_whole(self) -> bool {
        self <= Self::BigInt
    }

    pub fn is_exact(self) -> bool {
        self <= Self::Decimal
    }

    pub fn is_number(self) -> bool {
        self <= Self::Double
    }

    pub fn is_time(self) -> bool {
        matches!(self, Self::Date | Self::Timestamp)
    }

    fn of_column(column: &SurveyedColumn) -> Option<Self> {
        Some(match column.kind.as_ref().ok()? {
            ColumnType::Int if column.is_bigint => Self::BigInt,
            ColumnType::Int => Self::Int,
            ColumnType::Decimal { .. } => Self::Decimal,
            ColumnType::Double => Self::Double,
            ColumnType::Date => Self::Date,
            ColumnType::Timestamp => Self::Timestamp,
            ColumnType::Text => Self::Text,
            ColumnType::Bool => Self::Bool,
        })
    }

    pub fn of_type(data_type: &DataType) -> Option<Self> {
        let name = data_type.to_string().to_lowercase();
        Some(match name.split(['(', ' ']).next()? {
            "int" | "integer" | "int4" | "int2" | "smallint" => Self::Int,
            "bigint" | "int8" | "signed" | "unsigned" => Self::BigInt,
            "numeric" | "decimal" | "dec" | "money" => Self::Decimal,
            "real" | "float" | "float4" | "float8" | "double" => Self::Double,
            "date" => Self::Date,
            "timestamp" | "timestamptz" | "datetime" => Self::Timestamp,
            "text" | "varchar" | "char" | "character" | "uuid" | "json" | "jsonb" => Self::Text,
            "bool" | "boolean" => Self::Bool,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy)]
pub struct FoundColumn<'a> {
    /// Its place among those that are read.
    pub table: usize,
    pub column: &'a SurveyedColumn,
}

/// The names of a whole report. Its subqueries are not told apart.
pub struct ReportScope<'a> {
    pub tables: &'a [ReadTable],
    pub names: OwnNames,
    /// A table's alias or name, and its place.
    qualifiers: Vec<(String, usize)>,
    /// Of selected values.
    aliases: Vec<(String, Expr)>,
}

struct ScopeSearch<'s, 'a> {
    scope: &'s mut ReportScope<'a>,
    report: &'s Report,
}

impl Visitor for ScopeSearch<'_, '_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for with in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.scope.add_column_list(&with.alias, &with.query);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { alias: Some(alias), subquery, .. } = factor {
            self.scope.add_column_list(alias, subquery);
        }
        if let TableFactor::Table { name, alias, .. } = factor
            && let Some(named) = named_table(name, self.report.server)
            && let Some(place) =
                self.scope.tables.iter().position(|it| it.name.table.eq_ignore_ascii_case(&named.table))
        {
            self.scope.qualifiers.push((alias.as_ref().map_or(named.table, |alias| alias.name.value.clone()), place));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                self.scope.aliases.push((alias.value.clone(), expr.clone()));
            }
        }
        ControlFlow::Continue(())
    }
}

fn agreed<T: PartialEq>(mut all: impl Iterator<Item = Option<T>>) -> Option<T> {
    all.next()?.filter(|first| all.all(|other| other.as_ref() == Some(first)))
}

impl<'a> ReportScope<'a> {
    pub fn new(report: &Report, tables: &'a [ReadTable]) -> Self {
        let mut scope = Self { tables, names: OwnNames::new(tables), qualifiers: Vec::new(), aliases: Vec::new() };
        let _ = report.query.visit(&mut ScopeSearch { scope: &mut scope, report });
        scope
    }

    /// As in `with sales (seller, day) as (…)`.
    fn add_column_list(&mut self, alias: &TableAlias, query: &Query) {
        for (column, item) in selects(&query.body).iter().flat_map(|it| alias.columns.iter().zip(&it.projection)) {
            let is_renamed = |value: &&Expr| {
                as_column(value).is_none_or(|(_, name)| !name.value.eq_ignore_ascii_case(&column.name.value))
            };
            let value = selected_value(item).filter(is_renamed);
            self.aliases.extend(value.map(|value| (column.name.value.clone(), value.clone())));
        }
    }

    /// All that the name may mean.
    pub fn columns(&self, expr: &Expr) -> Vec<FoundColumn<'a>> {
        let Some((qualifier, name)) = as_column(expr) else { return Vec::new() };
        let is_meant = |written: &str| qualifier.is_some_and(|it| it.value.to_lowercase() == written.to_lowercase());
        let mut places: Vec<usize> = self.qualifiers.iter().filter(|it| is_meant(&it.0)).map(|it| it.1).collect();
        if places.is_empty() {
            places.extend(0..self.tables.len());
        }
        places.dedup();
        places
            .into_iter()
            .filter_map(|table| Some(FoundColumn { table, column: self.tables[table].column(&name.value)? }))
            .collect()
    }

    pub fn column(&self, expr: &Expr) -> Option<FoundColumn<'a>> {
        if let [only] = self.columns(expr)[..] { Some(only) } else { None }
    }

    pub fn kind(&self, expr: &Expr) -> Option<ValueKind> {
        self.kind_within(expr, MOST_ALIASES)
    }

    fn kind_within(&self, expr: &Expr, aliases: usize) -> Option<ValueKind> {
        use BinaryOperator::{Divide, HashLongArrow, LongArrow, Minus, Modulo, Multiply, Plus, StringConcat};
        match bare(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => self.kind_of_name(expr, aliases),
            Expr::Value(value) => match &value.value {
                Value::Number(digits, _) if digits.bytes().all(|it| it.is_ascii_digit()) => Some(ValueKind::Int),
                Value::Number(..) => Some(ValueKind::Decimal),
                Value::SingleQuotedString(_) => Some(ValueKind::Text),
                _ => None,
            },
            Expr::UnaryOp { expr, .. } => self.kind_within(expr, aliases),
            Expr::Cast { data_type, .. } => ValueKind::of_type(data_type),
            Expr::AtTimeZone { .. } => Some(ValueKind::Timestamp),
            Expr::BinaryOp { op: LongArrow | HashLongArrow | StringConcat, .. } => Some(ValueKind::Text),
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
                match [left, right].map(|side| self.kind_within(side, aliases)) {
                    [Some(ValueKind::Date), Some(ValueKind::Date)] => Some(ValueKind::Int),
                    [Some(left), Some(right)] => Some(left.max(right)),
                    [Some(one), None] | [None, Some(one)] => Some(one).filter(|one| !one.is_whole()),
                    [None, None] => None,
                }
            }
            Expr::Case { conditions, else_result, .. } => {
                self.widest(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()), aliases)
            }
            _ => self.kind_of_call(expr, aliases),
        }
    }

    fn widest<'e>(&self, all: impl Iterator<Item = &'e Expr>, aliases: usize) -> Option<ValueKind> {
        let values = all.filter(|expr| !matches!(bare(expr), Expr::Value(value) if value.value == Value::Null));
        values.map(|expr| self.kind_within(expr, aliases)).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    fn kind_of_name(&self, expr: &Expr, aliases: usize) -> Option<ValueKind> {
        let aliased = self.aliased(expr, aliases);
        match aliased.is_empty() {
            true => agreed(self.columns(expr).iter().map(|found| ValueKind::of_column(found.column))),
            false => agreed(aliased.into_iter().filter(|it| *it != expr).map(|it| self.kind_within(it, aliases - 1))),
        }
    }

    /// The selected values that a name may mean. `aliases`: so many more may be followed.
    pub fn aliased(&self, expr: &Expr, aliases: usize) -> Vec<&Expr> {
        let Some((qualifier, name)) = as_column(expr) else { return Vec::new() };
        let is_of_table =
            qualifier.is_some_and(|it| self.qualifiers.iter().any(|known| known.0.eq_ignore_ascii_case(&it.value)));
        let may_be_alias = aliases > 0 && !is_of_table && (qualifier.is_some() || self.columns(expr).is_empty());
        let meant = self.aliases.iter().filter(|it| may_be_alias && it.0.eq_ignore_ascii_case(&name.value));
        meant.map(|(_, value)| value).collect()
    }

    /// `None`: it may have one of several.
    pub fn source_type(&self, expr: &Expr) -> Option<SourceType> {
        self.source_type_within(expr, MOST_ALIASES)
    }

    fn source_type_within(&self, expr: &Expr, aliases: usize) -> Option<SourceType> {
        // A constant takes the type of the others.
        let of_choices = |choices: Vec<&Expr>| {
            agreed(
                choices.into_iter().filter(|it| as_value(it).is_none()).map(|it| self.source_type_within(it, aliases)),
            )
        };
        match bare(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => match &self.aliased(expr, aliases)[..] {
                [] => agreed(self.columns(expr).iter().map(|found| Some(found.column.source_type))),
                aliased => agreed(aliased.iter().map(|value| self.source_type_within(value, aliases - 1))),
            },
            Expr::Cast { data_type: DataType::Varchar(_) | DataType::CharacterVarying(_), .. } => {
                Some(SourceType::Varying)
            }
            Expr::Cast { data_type: DataType::Uuid, .. } => Some(SourceType::Uuid),
            Expr::Case { conditions, else_result, .. } => {
                of_choices(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect())
            }
            _ => match as_call(expr).filter(|call| KEEP_TYPE.contains(&call.name.as_str())) {
                Some(call) => of_choices(call.arguments),
                None => Some(SourceType::Plain),
            },
        }
    }

    /// Is it a `timestamptz` in PostgreSQL? `None`: that is not known.
    pub fn has_zone(&self, time: &Expr) -> Option<bool> {
        self.has_zone_within(time, MOST_ALIASES)
    }

    fn has_zone_within(&self, time: &Expr, aliases: usize) -> Option<bool> {
        let has_zone = |part: &Expr| self.has_zone_within(part, aliases);
        let of_choices = |all: Vec<&Expr>| agreed(all.into_iter().filter(|it| as_value(it).is_none()).map(has_zone));
        match bare(time) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => match &self.aliased(time, aliases)[..] {
                [] => agreed(self.columns(time).iter().map(|found| {
                    (ValueKind::of_column(found.column) == Some(ValueKind::Timestamp)).then_some(found.column.has_zone)
                })),
                aliased => agreed(aliased.iter().map(|value| self.has_zone_within(value, aliases - 1))),
            },
            Expr::Cast { data_type: DataType::Timestamp(_, zone), .. } => {
                Some(matches!(zone, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone))
            }
            Expr::AtTimeZone { timestamp, .. } => has_zone(timestamp).map(|had_one| !had_one),
            Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, .. } => has_zone(left),
            Expr::Case { conditions, else_result, .. } => {
                of_choices(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect())
            }
            _ => as_call(time).and_then(|call| match (call.name.as_str(), &call.arguments[..]) {
                ("to_timestamp", _) => Some(true),
                ("date_trunc", [_, time]) => has_zone(time),
                (name, _) if KEEP_TYPE.contains(&name) => of_choices(call.arguments.clone()),
                _ => None,
            }),
        }
    }

    /// May its type be `char(n)`?
    pub fn is_padded(&self, expr: &Expr) -> bool {
        self.is_padded_within(expr, MOST_ALIASES)
    }

    fn is_padded_within(&self, expr: &Expr, aliases: usize) -> bool {
        let is_padded = |part: &Expr| self.is_padded_within(part, aliases);
        match bare(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => match &self.aliased(expr, aliases)[..] {
                [] => self.columns(expr).iter().any(|found| found.column.source_type == SourceType::Padded),
                aliased => aliased.iter().any(|value| self.is_padded_within(value, aliases - 1)),
            },
            Expr::Case { conditions, else_result, .. } => {
                conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).any(is_padded)
            }
            _ => as_call(expr).is_some_and(|call| {
                KEEP_TYPE.contains(&call.name.as_str()) && call.arguments.into_iter().any(is_padded)
            }),
        }
    }

    fn kind_of_call(&self, expr: &Expr, aliases: usize) -> Option<ValueKind> {
        let call = as_call(expr)?;
        let widest = || self.widest(call.arguments.iter().copied(), aliases);
        match call.name.as_str() {
            "count" | "row_number" | "rank" => Some(ValueKind::BigInt),
            "sum" => widest()
                .map(|kind| if kind == ValueKind::Int { ValueKind::BigInt } else { kind.max(ValueKind::Decimal) }),
            "avg" | "round" | "trunc" | "truncate" => {
                let is_double = self.kind_within(call.arguments.first()?, aliases) == Some(ValueKind::Double);
                Some(if is_double { ValueKind::Double } else { ValueKind::Decimal })
            }
            "sqrt" | "power" | "pow" | "exp" | "ln" | "log" => {
                widest().map(|kind| if kind.is_whole() { ValueKind::Double } else { kind })
            }
            "date_part" => Some(ValueKind::Double),
            "lag" | "lead" | "first_value" | "last_value" => self.kind_within(call.arguments.first()?, aliases),
            "min" | "max" | "abs" | "coalesce" | "ifnull" | "nullif" | "greatest" | "least" => widest(),
            "if" => self.widest(call.arguments.iter().copied().skip(1), aliases),
            "date" => Some(ValueKind::Date),
            "date_trunc" | "from_unixtime" | "to_timestamp" | "convert_tz" => Some(ValueKind::Timestamp),
            "json_value" | "json_unquote" | "lower" | "upper" | "concat" | "to_char" | "date_format" => {
                Some(ValueKind::Text)
            }
            _ => None,
        }
    }
}
