//! Finds a call in the table of functions, and compiles its arguments.
//!
//! Invariant: each argument is compiled once. One that decides the result's type (digits to round to, units of time) is a literal.

use arrow::datatypes::DataType;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator, Value};

use super::Availability::{self, Both, Mysql, Own, Stored};
use super::{BY_NAME, Body, Compiled, MYSQL_PREFIX, signatures, stored, written_name};
use crate::aggregate_call::function_name;
use crate::aggregate_table::{aggregate_named, all_names};
use crate::expr::compile::Compiler;
use crate::expr::mixed;
use crate::expr::node::{ExprNode, TypedExpr};
use crate::expr::scalar::ScalarKernel;
use crate::expr::types::{DURATION, MAX_PRECISION};
use crate::sql_error::{SqlError, SqlErrorKind};
use crate::suggestions::similar;

/// Where other functions of MySQL's need an int, they cut a text at its point, and round a double half to even.
const AS_DECIMALS: [&str; 6] = ["&", "|", "#", "~", "bit_count", "sec_to_time"];
/// These round only their first argument.
const SHIFTS: [&str; 2] = ["<<", ">>"];

pub struct CallSite<'c, 'a> {
    pub compiler: &'c mut Compiler<'a>,
    pub name: &'c str,
    pub arguments: &'c [&'c ast::Expr],
    pub ast: &'c ast::Expr,
    /// It has MySQL's meaning.
    pub is_mysql: bool,
    kinds: &'static [&'static str],
}

pub fn compile_call(compiler: &mut Compiler<'_>, call: &ast::Function, ast: &ast::Expr) -> Compiled {
    let name = function_name(call).unwrap_or_else(|| call.name.to_string());
    if aggregate_named(&name).is_some() {
        return compiler.fail(ast, format!("the aggregate {name} is not allowed here"));
    }
    match plain_arguments(call) {
        Some(arguments) => compile_named(compiler, &name, &arguments, ast),
        None => compiler.fail(ast, format!("this form of {}(…) is not supported", written_name(&name))),
    }
}

/// Also for operators, and for the functions that the parser has forms of its own for.
pub fn compile_named(compiler: &mut Compiler<'_>, name: &str, arguments: &[&ast::Expr], ast: &ast::Expr) -> Compiled {
    let (name, among): (_, &[_]) = match name.strip_prefix(MYSQL_PREFIX) {
        Some(name) if compiler.is_mysql() || stored::MYSQL_NAMES.contains(&name) => (name, &[Mysql, Both, Own]),
        _ if compiler.is_query() => (name, &[Both, Own]),
        _ => (name, &[Stored, Both, Own]),
    };
    let Some(found) = signatures(name, among).find(|it| it.takes(arguments.len())) else {
        let is_known = signatures(name, among).next().is_some();
        let kind = if is_known { SqlErrorKind::Invalid } else { SqlErrorKind::UnknownName };
        return compiler.fail(ast, refusal(name, among)).map_err(|error| error.of_kind(kind));
    };
    let is_mysql = among[0] == Mysql && compiler.is_mysql();
    let mut call = CallSite { compiler, name, arguments, ast, is_mysql, kinds: &found.kinds };
    match found.body {
        Body::Row(kernel) => call.by_row(kernel),
        Body::Compile(compile) => compile(&mut call),
        Body::Written(_) => call.compiler.fail(ast, format!("write {name} without {MYSQL_PREFIX}")),
    }
}

fn refusal(name: &str, among: &'static [Availability]) -> String {
    let listed = |name, among| signatures(name, among).filter(|it| !it.description.is_empty());
    let mut usages: Vec<_> = listed(name, among).map(|it| it.usage(name)).collect();
    usages.dedup();
    if !usages.is_empty() {
        return format!("{name} does not take this number of arguments; write {}", usages.join(" or "));
    }
    if all_names().any(|known| known == name) {
        return format!("{name} needs over (…), in a query");
    }
    if listed(name, &[Mysql]).next().is_some() {
        return format!("{name} is only in MySQL's dialect; docs/functions.md lists the functions");
    }
    let known = BY_NAME.keys().copied().filter(|known| listed(known, among).next().is_some());
    let meant = similar(name, known.chain(all_names()))
        .first()
        .map(|one| format!(" did you mean '{one}'?"))
        .unwrap_or_default();
    format!("unknown function '{name}';{meant} docs/functions.md lists the functions")
}

/// `None` for calls with `filter`, `over` and the like.
pub fn plain_arguments(call: &ast::Function) -> Option<Vec<&ast::Expr>> {
    let extra = call.over.is_some()
        || call.filter.is_some()
        || call.null_treatment.is_some()
        || call.uses_odbc_syntax
        || !call.within_group.is_empty()
        || !matches!(call.parameters, FunctionArguments::None);
    let list = match &call.args {
        FunctionArguments::None => return Some(Vec::new()),
        FunctionArguments::List(list) if !extra && list.duplicate_treatment.is_none() && list.clauses.is_empty() => {
            list
        }
        _ => return None,
    };
    let plain = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => Some(argument),
        _ => None,
    });
    plain.collect()
}

impl CallSite<'_, '_> {
    pub fn fail<T>(&self, index: usize, message: impl Into<String>) -> Result<T, SqlError> {
        self.compiler.fail(self.arguments[index], message)
    }

    /// As the kind that the signature has for it.
    pub fn argument(&mut self, index: usize) -> Compiled {
        let (compiler, ast) = (&mut *self.compiler, self.arguments[index]);
        match self.kinds[index.min(self.kinds.len() - 1)] {
            "any" => compiler.expr(ast),
            "bool" => compiler.expr(ast).and_then(|it| compiler.convert(it, &DataType::Boolean, ast)),
            "number" => compiler.number(ast),
            "timestamp" => compiler.time(ast),
            "int" if self.is_mysql => {
                let mut typed = compiler.expr_beside(ast, &DataType::Int64)?;
                if matches!(typed.data_type, DataType::Utf8 | DataType::Float64)
                    && (AS_DECIMALS.contains(&self.name) || index == 0 && SHIFTS.contains(&self.name))
                {
                    typed = compiler.cast(typed, &DataType::Decimal128(MAX_PRECISION, 0), ast)?;
                }
                mixed::int(compiler, typed, ast)
            }
            "int" => compiler.number(ast).and_then(|it| compiler.convert(it, &DataType::Int64, ast)),
            "double" => compiler.number(ast).and_then(|it| compiler.convert(it, &DataType::Float64, ast)),
            "time" => compiler.expr(ast).and_then(|it| compiler.cast(it, &DURATION, ast)),
            _ if self.is_mysql => compiler.expr(ast).and_then(|it| mixed::text(compiler, it, ast)),
            _ => compiler.expr(ast).and_then(|it| compiler.convert(it, &DataType::Utf8, ast)),
        }
    }

    pub fn by_row(&mut self, kernel: ScalarKernel) -> Compiled {
        let arguments = (0..self.arguments.len()).map(|index| self.argument(index)).collect::<Result<_, _>>()?;
        self.apply(kernel, arguments)
    }

    pub fn apply(&self, kernel: ScalarKernel, arguments: Vec<TypedExpr>) -> Compiled {
        self.compiler.call(kernel, arguments, self.ast)
    }

    pub fn convert(&mut self, typed: TypedExpr, to: &DataType) -> Compiled {
        self.compiler.convert(typed, to, self.ast)
    }

    /// A node that is null only if its operand is.
    pub fn over(&self, operand: TypedExpr, to: DataType, node: impl FnOnce(Box<TypedExpr>) -> ExprNode) -> Compiled {
        let nullable = operand.nullable;
        self.compiler.make(node(Box::new(operand)), to, nullable, self.ast)
    }

    /// An argument that is a text in quotes, parsed.
    pub fn literal<T>(&self, index: usize, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, SqlError> {
        match self.arguments[index] {
            ast::Expr::Value(ast::ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
                parse(text).or_else(|reason| self.fail(index, reason))
            }
            _ => self.fail(index, "a literal is needed here, like 'hour'"),
        }
    }

    /// The second argument, or 0.
    pub fn digits(&self) -> Result<i32, SqlError> {
        let (sign, digits) = match self.arguments.get(1) {
            None => return Ok(0),
            Some(ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr }) => (-1, expr.as_ref()),
            Some(other) => (1, *other),
        };
        let number = match digits {
            ast::Expr::Value(ast::ValueWithSpan { value: Value::Number(digits, _), .. }) => digits.parse().ok(),
            _ => None,
        };
        match number {
            Some(number @ -38..=38) => Ok(sign * number),
            _ => self.fail(1, "a literal between -38 and 38 is needed here"),
        }
    }
}
