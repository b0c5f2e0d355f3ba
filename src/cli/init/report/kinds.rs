//! Tells which column a name in a report means, and which kind of value an expression has in its database. Pure.
//!
//! Invariant: it says nothing where the text allows two answers.

use std::ops::ControlFlow;

use holdfast_capture::source_settings::SourceKind;
use holdfast_model::schema::ColumnType;
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Select, SelectItem, TableFactor, TimezoneInfo, TypedString, Value, Visit, Visitor,
};

use super::subqueries::SubqueryValues;
use super::syntax::{any_part, as_call, as_column, as_value, bare, is_interval};
use super::{OwnNames, ReadTable, Report, named_table};
use crate::init::survey::{SourceType, SurveyedColumn};

/// An alias may stand for itself, as in `x + 1 as x` where no table has an `x`.
pub const MOST_ALIASES: usize = 12;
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

    pub fn is_fixed_point(self) -> bool {
        self <= Self::Decimal
    }

    pub fn is_number(self) -> bool {
        self <= Self::Double
    }

    pub fn is_time(self) -> bool {
        matches!(self, Self::Date | Self::Timestamp)
    }

    pub fn of_column(column: &SurveyedColumn) -> Option<Self> {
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

struct ValueOrigin<'e> {
    expr: &'e Expr,
    /// So many more may be followed from it.
    aliases: usize,
}

/// The names of a whole report.
pub struct ReportScope<'a> {
    pub tables: &'a [ReadTable],
    pub names: OwnNames,
    server: SourceKind,
    /// A table's alias or name, and its place.
    qualifiers: Vec<(String, usize)>,
    /// Of selected values.
    aliases: Vec<(String, Expr)>,
    subqueries: SubqueryValues,
}

struct ScopeSearch<'s, 'a> {
    scope: &'s mut ReportScope<'a>,
    report: &'s Report,
}

impl Visitor for ScopeSearch<'_, '_> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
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
        let mut scope = Self {
            tables,
            names: OwnNames::new(tables),
            server: report.server,
            qualifiers: Vec::new(),
            aliases: Vec::new(),
            subqueries: SubqueryValues::new(&report.query),
        };
        let _ = report.query.visit(&mut ScopeSearch { scope: &mut scope, report });
        scope
    }

    /// All that the name may mean.
    pub fn columns(&self, expr: &Expr) -> Vec<FoundColumn<'a>> {
        let Some((qualifier, name)) = as_column(expr) else { return Vec::new() };
        let found = |table: usize| Some(FoundColumn { table, column: self.tables[table].column(&name.value)? });
        let among = |names: Vec<&String>| {
            let is_named =
                |table: &usize| names.iter().any(|it| it.eq_ignore_ascii_case(&self.tables[*table].name.table));
            Some(Vec::from_iter((0..self.tables.len()).filter(is_named).filter_map(found)))
                .filter(|all| !all.is_empty())
        };
        let nearest = self.subqueries.tables_around(expr).into_iter().find_map(among);
        if let Some(nearest) = nearest.filter(|_| self.subqueries.meant_by(expr).is_empty()) {
            return nearest;
        }
        let is_meant = |written: &str| qualifier.is_some_and(|it| it.value.to_lowercase() == written.to_lowercase());
        let mut places: Vec<usize> = self.qualifiers.iter().filter(|it| is_meant(&it.0)).map(|it| it.1).collect();
        if places.is_empty() {
            places.extend(0..self.tables.len());
        }
        places.dedup();
        places.into_iter().filter_map(found).collect()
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
            Expr::Cast { data_type, .. } | Expr::TypedString(TypedString { data_type, .. }) => {
                ValueKind::of_type(data_type)
            }
            Expr::Floor { expr, .. } | Expr::Ceil { expr, .. } => {
                self.kind_within(expr, aliases).filter(|kind| *kind == ValueKind::Double)
            }
            Expr::AtTimeZone { .. } => Some(ValueKind::Timestamp),
            Expr::BinaryOp { op: LongArrow | HashLongArrow | StringConcat, .. } => Some(ValueKind::Text),
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
                match [left, right].map(|side| self.kind_within(side, aliases)) {
                    [Some(ValueKind::Date), Some(ValueKind::Date)] => Some(ValueKind::Int),
                    [Some(left), Some(right)] => Some(left.max(right)),
                    [Some(ValueKind::Date), None] | [None, Some(ValueKind::Date)] => {
                        any_part(expr, is_interval).then_some(ValueKind::Timestamp)
                    }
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
        let mut values = Vec::from_iter(all.filter(|expr| as_value(expr) != Some(&Value::Null)));
        // In PostgreSQL a quoted constant takes the type of the others.
        let is_quoted = |expr: &&Expr| matches!(as_value(expr), Some(Value::SingleQuotedString(_)));
        if self.server == SourceKind::Postgres && !values.iter().all(is_quoted) {
            values.retain(|expr| !is_quoted(expr));
        }
        values.into_iter().map(|expr| self.kind_within(expr, aliases)).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    fn kind_of_name(&self, expr: &Expr, aliases: usize) -> Option<ValueKind> {
        let aliased = self.aliased(expr, aliases);
        match aliased.is_empty() {
            true => agreed(self.columns(expr).iter().map(|found| ValueKind::of_column(found.column))),
            // A union's numbers widen.
            false => self
                .widest(aliased.iter().copied(), aliases - 1)
                .filter(|kind| kind.is_number())
                .or_else(|| agreed(aliased.iter().map(|it| self.kind_within(it, aliases - 1)))),
        }
    }

    /// The selected values that a name may mean. `aliases`: so many more may be followed.
    pub fn aliased(&self, expr: &Expr, aliases: usize) -> Vec<&Expr> {
        let Some((qualifier, name)) = as_column(expr).filter(|_| aliases > 0) else { return Vec::new() };
        let of_subqueries = self.subqueries.meant_by(expr);
        if !of_subqueries.is_empty() || qualifier.is_some() || !self.columns(expr).is_empty() {
            return of_subqueries;
        }
        self.aliases.iter().filter(|it| it.0.eq_ignore_ascii_case(&name.value)).map(|(_, value)| value).collect()
    }

    /// The columns and computed values that it takes its type from, through names and choices.
    fn origins<'e>(&'e self, expr: &'e Expr, aliases: usize) -> Vec<ValueOrigin<'e>> {
        let choices: Vec<&Expr> = match bare(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) if !self.aliased(expr, aliases).is_empty() => {
                return self.aliased(expr, aliases).into_iter().flat_map(|it| self.origins(it, aliases - 1)).collect();
            }
            Expr::Case { conditions, else_result, .. } => {
                conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect()
            }
            other => match as_call(other).filter(|call| KEEP_TYPE.contains(&call.name.as_str())) {
                Some(call) => call.arguments,
                None => return vec![ValueOrigin { expr: other, aliases }],
            },
        };
        // A constant takes the type of the others.
        choices.into_iter().filter(|it| as_value(it).is_none()).flat_map(|it| self.origins(it, aliases)).collect()
    }

    fn source_types(&self, expr: &Expr) -> Vec<SourceType> {
        let of_origin = |origin: ValueOrigin<'_>| match origin.expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                self.columns(origin.expr).iter().map(|found| found.column.source_type).collect()
            }
            Expr::Cast { data_type: DataType::Varchar(_) | DataType::CharacterVarying(_), .. } => {
                vec![SourceType::Varying]
            }
            Expr::Cast { data_type: DataType::Uuid, .. } => vec![SourceType::Uuid],
            _ => vec![SourceType::Plain],
        };
        self.origins(expr, MOST_ALIASES).into_iter().flat_map(of_origin).collect()
    }

    /// `None`: it may have one of several.
    pub fn source_type(&self, expr: &Expr) -> Option<SourceType> {
        agreed(self.source_types(expr).into_iter().map(Some))
    }

    /// Is it a `timestamptz` in PostgreSQL? `None`: that is not known.
    pub fn has_zone(&self, time: &Expr) -> Option<bool> {
        self.has_zone_within(time, MOST_ALIASES)
    }

    fn has_zone_within(&self, time: &Expr, aliases: usize) -> Option<bool> {
        agreed(self.origins(time, aliases).into_iter().map(|origin| self.origin_has_zone(origin)))
    }

    fn origin_has_zone(&self, origin: ValueOrigin<'_>) -> Option<bool> {
        let has_zone = |part: &Expr| self.has_zone_within(part, origin.aliases);
        match origin.expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                agreed(self.columns(origin.expr).iter().map(|found| {
                    (ValueKind::of_column(found.column) == Some(ValueKind::Timestamp)).then_some(found.column.has_zone)
                }))
            }
            Expr::Cast { data_type: DataType::Timestamp(_, zone), .. }
            | Expr::TypedString(TypedString { data_type: DataType::Timestamp(_, zone), .. }) => {
                Some(matches!(zone, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone))
            }
            Expr::AtTimeZone { timestamp, .. } => has_zone(timestamp).map(|had_one| !had_one),
            Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, .. } => has_zone(left),
            other => as_call(other).and_then(|call| match (call.name.as_str(), &call.arguments[..]) {
                ("to_timestamp", _) => Some(true),
                ("date_trunc", [_, time]) => has_zone(time),
                _ => None,
            }),
        }
    }

    /// May its type be `char(n)`?
    pub fn is_padded(&self, expr: &Expr) -> bool {
        self.source_types(expr).contains(&SourceType::Padded)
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
            "floor" | "ceil" | "ceiling" => widest().filter(|kind| *kind == ValueKind::Double),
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
