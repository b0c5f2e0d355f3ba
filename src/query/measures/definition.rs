//! Makes measures of `[measure]` and of the metrics' aggregates. Pure.
//!
//! Invariant: what would add currencies, or sum distinct counts or averages, is refused with the way out. A metric's own aggregate
//! never makes a configuration invalid.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::function_name;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::{Expr, NameScope, parse_whole, type_name};
use holdfast_model::measure::{MeasureConfig, MeasureFormat};
use holdfast_model::metric::{Aggregate, Function, Metric, WINDOW_START};
use holdfast_model::schema::is_plain_name;
use holdfast_model::suggestions::advice;
use holdfast_model::window::WindowKind;
use sqlparser::ast::{self, BinaryOperator, UnaryOperator, Value};

use super::aggregate::MeasureAggregate;
use super::ambiguity::Ambiguity;
use super::conversion::ExchangeRates;
use super::formula::{Arithmetic, Formula};
use super::levels::MeasureLevel;
use super::metric_texts;
use super::part::{Part, PartFunction, PartMoney};
use super::source::{ColumnKind, MeasureSource, SourceCurrency, place_of};
use super::timings::{self, Timing};
use super::unit_scales::may_make_whole_units;
use super::{DefinitionMistake, Measure, MeasureCurrency, Measures, amounts};
use crate::sql::builder::{SqlCast, SqlExpr, call, column, number, text};
use crate::sql::pruning::conjuncts;

/// Each is planned whenever definitions change.
const MOST_MEASURES: usize = 1_000;
/// Of parts and numbers, also those of the measures that it names. Its tree must stay within the limits of a query.
const MOST_TERMS: usize = 24;
const MOST_DIGITS: u8 = 6;

pub(super) fn measures(catalog: &Catalog) -> Result<Measures, DefinitionMistake> {
    // What 0.3.0 accepted must still start.
    all_measures(catalog, ViewMoney::Derived)
        .or_else(|mistake| all_measures(catalog, ViewMoney::Guessed).map_err(|_| mistake))
}

/// How it is told which of a view's computed columns are money.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ViewMoney {
    /// By their expressions.
    Derived,
    /// By their types, and with a doubt where their expressions say otherwise.
    Guessed,
}

fn all_measures(catalog: &Catalog, view_money: ViewMoney) -> Result<Measures, DefinitionMistake> {
    let rates = ExchangeRates::new(catalog).map_err(|reason| DefinitionMistake::at(&["money", "rates"], reason))?;
    if let Some(name) = catalog.money().factors.iter().find(|name| catalog.money().lists_as_amount(name)) {
        let reason = format!("'{name}' is listed as money, too; take it out of one of the lists");
        return Err(DefinitionMistake::at(&["money", "factors"], reason));
    }
    let mut definer = Definer {
        catalog,
        view_money,
        found: Measures { rates, ..Measures::default() },
        sources: BTreeMap::new(),
        open: Vec::new(),
    };
    for metric in catalog.metrics() {
        for aggregate in metric.aggregates.iter().filter(|it| is_number(&it.output)) {
            let name = format!("{}.{}", metric.name, aggregate.name);
            match definer.of_aggregate(&name, metric, aggregate) {
                Ok(measure) => definer.found.all.push(Arc::new(measure)),
                Err(reason) => definer.found.refused.push((name, reason)),
            }
        }
    }
    let defined = &catalog.presentation().measures;
    if defined.len() > MOST_MEASURES {
        return Err(DefinitionMistake::at(&["measure"], format!("at most {MOST_MEASURES} measures")));
    }
    for (place, name) in defined.keys().enumerate() {
        if defined.keys().take(place).any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(DefinitionMistake::at(&["measure", name], format!("two measures are called '{name}'")));
        }
        definer.define(name, &defined[name])?;
    }
    definer.found.all.sort_by_key(|measure| !measure.is_defined());
    Ok(definer.found)
}

fn is_number(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Int64 | DataType::Decimal128(..) | DataType::Float64)
}

struct Definer<'a> {
    catalog: &'a Catalog,
    view_money: ViewMoney,
    found: Measures,
    /// By their `from` and `time`.
    sources: BTreeMap<(String, Option<String>), Arc<MeasureSource>>,
    /// The measures that are being defined, the outermost first.
    open: Vec<&'a str>,
}

/// One measure's text, and where its aggregates are from.
#[derive(Clone, Copy)]
struct Scope<'a> {
    config: &'a MeasureConfig,
    source: Option<&'a Arc<MeasureSource>>,
    /// Those that it counts, if that is a metric.
    rows: Option<&'a Arc<MeasureSource>>,
    /// Of `from`.
    ambiguity: Option<&'a Ambiguity>,
    /// It is within `current(…)`.
    is_current: bool,
}

impl<'a> Scope<'a> {
    fn of(config: &'a MeasureConfig, source: Option<&'a Arc<MeasureSource>>) -> Self {
        Self { config, source, rows: None, ambiguity: None, is_current: false }
    }
}

/// What an aggregate over amounts needs.
struct AggregatedMoney {
    money: PartMoney,
    is_in_minor_units: bool,
}

impl<'a> Definer<'a> {
    /// An average whose sum and count the metric has is their ratio.
    fn of_aggregate(&self, name: &str, metric: &Metric, aggregate: &Aggregate) -> Result<Measure, String> {
        let config = MeasureConfig { value: aggregate.sql.clone(), ..MeasureConfig::default() };
        let rows = Arc::new(MeasureSource::of_rows_of(metric, self.catalog)?);
        let own = Arc::new(MeasureSource::of_metric(metric, self.catalog));
        let measure = |value: ast::Expr, scope| self.finish(name, self.formula(&value, scope)?, config.clone());
        let in_metric = Scope { rows: Some(&rows), ..Scope::of(&config, Some(&own)) };
        let is_in_metric = |it: &Measure| it.sources() == [&own];
        match combined(metric, aggregate).and_then(|value| measure(value.into(), in_metric).ok()).filter(is_in_metric) {
            Some(found) => Ok(found),
            None => {
                let call = metric_texts::aggregate(&aggregate.sql, metric, self.catalog)?;
                self.finish(name, self.aggregate(&call, Scope::of(&config, Some(&rows)))?, config.clone())
            }
        }
    }

    /// Defines the measures that it names first.
    fn define(&mut self, name: &'a str, config: &'a MeasureConfig) -> Result<(), DefinitionMistake> {
        if self.found.get(name).is_some_and(|_| is_plain_name(name)) {
            return Ok(());
        }
        let wrong = |key: &str, reason: String| {
            DefinitionMistake::at(&["measure", name, key], format!("measure '{name}': {reason}"))
        };
        if !is_plain_name(name) || name.starts_with('_') || name.eq_ignore_ascii_case(WINDOW_START) {
            return Err(wrong("value", "a name is letters, digits and underscores, starting with a letter".into()));
        }
        if self.open.contains(&name) || self.open.len() > MOST_TERMS {
            return Err(wrong("value", format!("it is defined by itself, or too deeply: {}", self.open.join(", "))));
        }
        if config.digits.is_some_and(|digits| digits > MOST_DIGITS) {
            return Err(wrong("digits", format!("at most {MOST_DIGITS} digits are shown")));
        }
        let source = self.source(config).map_err(|reason| wrong("from", reason))?;
        let ast = parse_whole(&config.value).map_err(|error| wrong("value", error.message))?;
        self.open.push(name);
        let defined = &self.catalog.presentation().measures;
        for used in names_in(&ast) {
            if let Some((used, config)) = defined.iter().find(|(known, _)| known.eq_ignore_ascii_case(&used)) {
                self.define(used, config)?;
            }
        }
        self.open.pop();
        let metric = source.as_ref().and_then(|source| source.metric.as_ref());
        let rows = metric.and_then(|metric| MeasureSource::of_rows_of(metric, self.catalog).ok()).map(Arc::new);
        let ambiguity = metric.and_then(|metric| self.namesake(metric, &ast, config));
        let over = |source: Option<&Arc<MeasureSource>>| {
            let scope = Scope { rows: rows.as_ref(), ambiguity: ambiguity.as_ref(), ..Scope::of(config, source) };
            self.finish(name, self.formula(&ast, scope)?, config.clone())
        };
        let measure = over(source.as_ref()).or_else(|reason| {
            // Then the definition itself says that 0.3.0 guessed right. Currencies that it adds are noticed in the rows.
            let guessed = source.as_deref().and_then(MeasureSource::as_guessed).map(Arc::new);
            guessed.and_then(|guessed| over(Some(&guessed)).ok()).ok_or(reason)
        });
        self.found.all.push(Arc::new(measure.map_err(|reason| wrong("value", reason))?));
        Ok(())
    }

    /// May `from` as well mean the table with the metric's name, which has more rows?
    fn namesake(&self, metric: &Metric, value: &ast::Expr, config: &MeasureConfig) -> Option<Ambiguity> {
        let name = config.from.as_ref().filter(|_| metric.filter_text.is_some())?;
        let table = Arc::new(MeasureSource::of_table(self.catalog.table(name)?, self.catalog).ok()?);
        self.formula(value, Scope::of(config, Some(&table))).is_ok().then(|| Ambiguity::Source(name.clone()))
    }

    fn source(&mut self, config: &MeasureConfig) -> Result<Option<Arc<MeasureSource>>, String> {
        let Some(from) = &config.from else {
            let needs_from = config.time.is_some() || config.currency.is_some();
            return if needs_from {
                Err("`time` and `currency` describe `from`, which is missing".into())
            } else {
                Ok(None)
            };
        };
        let key = (from.clone(), config.time.clone());
        if let Some(known) = self.sources.get(&key) {
            return Ok(Some(known.clone()));
        }
        let source = MeasureSource::named(from, config.time.as_deref(), self.catalog)?;
        let source = Arc::new(match self.view_money {
            ViewMoney::Derived => source,
            ViewMoney::Guessed => source.with_guesses_in_doubt(),
        });
        self.sources.insert(key, source.clone());
        Ok(Some(source))
    }

    fn formula(&self, ast: &ast::Expr, scope: Scope<'_>) -> Result<Formula, String> {
        let formula = match ast {
            ast::Expr::Nested(inner) => self.formula(inner, scope)?,
            ast::Expr::Value(ast::ValueWithSpan { value: Value::Number(digits, _), .. }) => {
                Formula::Number(digits.clone())
            }
            ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                Formula::Number("-1".into()).binary(Arithmetic::Multiply, self.formula(expr, scope)?)
            }
            ast::Expr::BinaryOp { left, op, right } => {
                let operator = operator(op).ok_or_else(|| format!("'{op}' is not one of + - * /"))?;
                let (left, right) = (self.formula(left, scope)?, self.formula(right, scope)?);
                let differ =
                    left.power_of_money() != right.power_of_money() && !left.is_constant() && !right.is_constant();
                if differ && matches!(operator, Arithmetic::Add | Arithmetic::Subtract) {
                    return Err(format!("only one side of '{ast}' is money; [money] amounts says which columns are"));
                }
                let may_convert = may_convert(&left, operator, &right);
                let mut formula = left.binary(operator, right);
                if may_convert {
                    let ambiguity = Some(Ambiguity::Converted(ast.to_string()));
                    let alone = |part: &Part| Part { ambiguity: ambiguity.clone(), ..part.clone() };
                    let doubted = |part: &Arc<Part>| {
                        Arc::new(Part { over_rows: part.over_rows.as_deref().map(alone).map(Arc::new), ..alone(part) })
                    };
                    formula = formula.with_parts(&|part| Ok::<_, String>(doubted(part)))?;
                }
                if self.may_divide_twice(ast, &formula) {
                    return Err(format!(
                        "a measure is in whole units already, and '{ast}' would divide it again. Leave that out; or, for \
                         a share, give the amount a measure of its own, and multiply that"
                    ));
                }
                formula
            }
            ast::Expr::Function(call) => self.call(call, scope)?,
            other => self.named(&name_of(other).ok_or_else(|| format!("'{other}' is not supported; {FORM}"))?)?,
        };
        if formula.size() > MOST_TERMS {
            return Err(format!("with the measures that it names, it has more than {MOST_TERMS} terms"));
        }
        Ok(formula)
    }

    /// Only a defined measure is plainly in whole units. Its tiles show that.
    fn may_divide_twice(&self, ast: &ast::Expr, formula: &Formula) -> bool {
        let is_defined_amount =
            |name: &String| self.found.get(name).is_some_and(|it| it.is_defined() && it.formula.power_of_money() > 0);
        may_make_whole_units(ast)
            && formula.power_of_money() > 0
            && formula.parts().iter().any(|part| part.counts_minor_units)
            && !names_in(ast).iter().any(is_defined_amount)
    }

    fn call(&self, call: &ast::Function, scope: Scope<'_>) -> Result<Formula, String> {
        if let Some((timing, measure)) = Timing::recognise(&function_name(call).unwrap_or_default(), call)? {
            let is_current = matches!(timing, Timing::Level(MeasureLevel::Current));
            return timing.apply(&self.formula(measure, Scope { is_current, ..scope })?);
        }
        match MeasureAggregate::recognise(call, &scope.config.value)? {
            Some(call) => self.aggregate(&call, scope),
            None => Err(format!("{}(…) belongs inside an aggregate; {FORM}", call.name)),
        }
    }

    fn named(&self, name: &str) -> Result<Formula, String> {
        if let Some(reason) = self.found.refusal(name) {
            return Err(format!("{name} cannot be used: {reason}"));
        }
        self.found.get(name).map(|measure| measure.formula.clone()).ok_or_else(|| {
            let own = self.found.all.iter().map(|it| it.name.as_str()).filter(|name| name.contains('.'));
            let known = self.catalog.presentation().measures.keys().map(String::as_str).chain(own);
            format!(
                "there is no measure '{name}' (a column needs `from`, and an aggregate around it){}",
                advice(name, known)
            )
        })
    }

    /// What a metric's rows cannot tell is computed from the table's.
    fn aggregate(&self, call: &MeasureAggregate, scope: Scope<'_>) -> Result<Formula, String> {
        let source = scope.source.ok_or("an aggregate needs `from`: a metric, a view or a table")?;
        match (self.parts(call, source, scope), scope.rows) {
            (Ok(Formula::Part(part)), Some(rows)) => {
                let same = source.metric.as_ref().and_then(|metric| call.over_rows_of(metric, self.catalog));
                let over_rows = match same.and_then(|same| self.parts(&same, rows, scope).ok()) {
                    Some(Formula::Part(same)) if same.money == part.money => Some(same),
                    _ => None,
                };
                Ok(Formula::Part(Arc::new(Part { over_rows, ..Part::clone(&part) })))
            }
            (Err(reason), Some(rows)) => {
                self.parts(call, rows, scope).map_err(|other| format!("in the metric, {reason}. In its table, {other}"))
            }
            (Ok(formula), _) if source.time.is_none() => {
                let name = &source.name;
                // A table's rows are plainly the present ones. A view's author may have forgotten its time.
                if !scope.is_current && self.catalog.view(name).is_some() {
                    return Err(format!(
                        "the view '{name}' has no column with a time; select one, or write current(…)"
                    ));
                }
                formula.with_parts(&|part| timings::at_level(part, &MeasureLevel::Current).map(Arc::new))
            }
            (found, _) => found,
        }
    }

    fn parts(&self, call: &MeasureAggregate, source: &Arc<MeasureSource>, scope: Scope<'_>) -> Result<Formula, String> {
        let names = NameScope::of_definition(&source.schema, &scope.config.value);
        let compile = |ast: &ast::Expr| Expr::compile(ast, &names).map_err(|error| error.message);
        let argument = call.argument.as_ref().map(compile).transpose()?;
        let filter = call.filter.as_ref().map(compile).transpose()?;
        if filter.as_ref().is_some_and(|it| *it.data_type() != DataType::Boolean) {
            return Err("`filter` needs a condition".into());
        }
        let of = argument.as_ref().map_or(&DataType::Int64, Expr::data_type);
        let output = call.output_type(of)?;
        let inputs: Vec<_> = argument.iter().flat_map(Expr::columns).collect();
        if !is_number(&output) {
            return Err(format!("a measure is a number, and this is {}", type_name(&output)));
        }
        let is_count = matches!(call.like(), Function::Count | Function::CountDistinct);
        if let Some(column) = inputs.iter().find(|column| source.columns[**column] == ColumnKind::Unsummable) {
            let name = source.schema.field(*column).name();
            return Err(format!("'{name}' cannot be combined over a metric's rows; its measure is METRIC.{name}"));
        }
        if source.is_metric && !source.tells(call.like(), argument.as_ref(), filter.as_ref()) {
            let name = &source.name;
            return Err(format!("this {} would go by the rows of '{name}', which each stand for many", call.name()));
        }
        let amount = call.argument.as_ref().filter(|_| !is_count);
        let money = amount.map(|amount| self.money(amount, source, scope.config)).transpose()?.flatten();
        let computed = call.collated.as_deref().unwrap_or(call);
        let mut value = computed.argument.clone().map_or_else(|| number(1), SqlExpr::from);
        let counts_minor_units = money.as_ref().is_some_and(|it| it.is_in_minor_units);
        if counts_minor_units {
            value = value.times(source.minor_unit(scope.config.currency.as_deref(), self.catalog)?);
        }
        let picks_a_value = call.is_percentile() || matches!(call.like(), Function::Min | Function::Max);
        if output == DataType::Float64 && picks_a_value {
            value = value.cast(SqlCast::Decimal { digits: 28, scale: 6 });
        }
        if let Some(filter) = &computed.filter {
            value = value.only_if(filter.clone().into());
        }
        let money = money.map(|it| it.money);
        let converts_itself =
            scope.config.currency.is_some() && amount.is_some_and(|it| source.conversion_of(it).is_whole());
        let is_typical = call.like() != Function::Sum;
        let may_be_rate = is_typical && amount.is_some_and(|it| source.may_be_rate(it, self.catalog));
        let ambiguity = self.ambiguity(call, &inputs, money.as_ref(), source, scope);
        let is_whole = money.is_none() && matches!(of, DataType::Int64 | DataType::Decimal128(_, 0));
        let part = |function, money, is_whole_number| {
            Formula::Part(Arc::new(Part {
                sums_doubles: function == PartFunction::Sum && output == DataType::Float64,
                function,
                is_whole_number,
                counts_minor_units: counts_minor_units && Option::is_some(&money),
                money,
                converts_itself,
                may_be_rate,
                ambiguity: ambiguity.as_ref().or(scope.ambiguity).cloned(),
                ..Part::tally(source.clone(), value.clone())
            }))
        };
        Ok(match call.function.clone() {
            None => part(PartFunction::Sum, money, is_whole)
                .binary(Arithmetic::Divide, part(PartFunction::Count, None, true)),
            Some(function) => part(function, money, is_count || is_whole && !call.is_percentile()),
        })
    }

    /// `inputs`: the columns of the call's argument.
    fn ambiguity(
        &self,
        call: &MeasureAggregate,
        inputs: &[usize],
        money: Option<&PartMoney>,
        source: &MeasureSource,
        scope: Scope<'_>,
    ) -> Option<Ambiguity> {
        let config = scope.config;
        let is_count = matches!(call.like(), Function::Count | Function::CountDistinct);
        let argument = call.argument.as_ref().filter(|_| !is_count)?;
        let is_by_row = money.is_some_and(|money| !matches!(money, PartMoney::In(_)));
        // Without currencies and units, the number is the same whatever it is.
        let has_units = money.is_some() && !self.catalog.money().minor_units.is_empty() && config.currency.is_none();
        let unclear = inputs.iter().find(|column| source.columns[**column] == ColumnKind::UnclearAmount);
        let is_unsaid = money.is_none() && config.currency.is_none() && config.format != Some(MeasureFormat::Number);
        let lost = inputs.iter().find(|column| is_unsaid && source.has_lost_currency(**column));
        let unclear = unclear.filter(|_| has_units || is_by_row).or(lost);
        let repeats =
            matches!(call.like(), Function::Sum | Function::Avg) && source.repeats(argument, call.filter.as_ref());
        let misread = source.misread_amounts(inputs, is_by_row);
        let unclear = unclear.map(|column| Ambiguity::Money(source.schema.field(*column).name().clone()));
        let conversion = source.conversion_of(argument);
        // A metric without the currency has no other way to say it, also where its rows are read.
        let shows_currency =
            scope.source.is_some_and(|it| it.currency_column().is_some()) && source.shows_currency_of(inputs);
        let names_other = config.currency.as_ref().is_some_and(|code| !chooses(call.filter.as_ref(), code, source));
        let is_contradicted = conversion.has_unconverted_term && (shows_currency || conversion.may_be_converted);
        let converted = if is_by_row {
            conversion.may_be_converted.then(|| Ambiguity::Converted(argument.to_string()))
        } else {
            (money.is_some() && names_other && is_contradicted).then(|| Ambiguity::Relabelled(argument.to_string()))
        };
        misread.or(unclear).or(converted).or_else(|| repeats.then(|| Ambiguity::Repeated(argument.to_string())))
    }

    /// Of an aggregate over this.
    fn money(
        &self,
        argument: &ast::Expr,
        source: &MeasureSource,
        config: &MeasureConfig,
    ) -> Result<Option<AggregatedMoney>, String> {
        let (money, has_currencies) = (self.catalog.money(), source.currency != SourceCurrency::None);
        let is_about_money = has_currencies || !money.is_default() || config.currency.is_some();
        let kind_of = |name: &str| match place_of(name, &source.schema).map(|column| source.columns[column]) {
            Some(ColumnKind::LikelyAmount | ColumnKind::UnclearAmount) => {
                let is_money = is_about_money && config.format != Some(MeasureFormat::Number);
                if is_money { ColumnKind::LikelyAmount } else { ColumnKind::Plain }
            }
            kind => kind.unwrap_or(ColumnKind::Plain),
        };
        let kind = amounts::kind(argument, &kind_of);
        let is_minor = |name: &ast::Expr| name_of(name).is_some_and(|name| kind_of(&name) == ColumnKind::MinorAmount);
        match kind {
            None if amounts::calls_minor_unit(argument) => {
                return Err(format!(
                    "'{argument}' may change its unit twice. Write `cents * minor_unit(currency)` for a column of \
                     [money] minor_units, or `fee / minor_unit(currency)` for one of whole units"
                ));
            }
            None if amounts::identifiers(argument, |_| false).iter().any(is_minor) => {
                return Err(format!(
                    "it is unclear whether '{argument}' is in minor units. Leave out what divides by a power of ten, put a \
                     share in parentheses as in `cents * (percent / 100)`, or multiply by minor_unit(currency) first"
                ));
            }
            None if has_currencies && config.currency.is_none() => {
                return Err(format!(
                    "no exchange rate converts '{argument}', if its columns are money; [money] amounts says which are, and \
                     factors which are not"
                ));
            }
            None | Some(ColumnKind::Plain) => return Ok(None),
            Some(_) => {}
        }
        let money = match (&source.currency, &self.found.rates) {
            _ if config.currency.is_some() => PartMoney::In(config.currency.clone()),
            (SourceCurrency::None, None) => PartMoney::In(money.currency.clone()),
            (SourceCurrency::Column(_), None) => PartMoney::OfRow,
            (SourceCurrency::Column(_), Some(rates)) => {
                if rates.is_by_day && source.table_for(WindowKind::Day, true).is_none() {
                    return Err(format!("rates are by day, and the windows of '{}' are longer", source.name));
                }
                PartMoney::Converted { is_by_day: rates.is_by_day }
            }
            (SourceCurrency::Lost | SourceCurrency::None, _) => {
                return Err(format!(
                    "this would add currencies: '{}' has no column with the currency. If its amounts are in one, say which by \
                     `currency`; if they are no money, set format = \"number\"",
                    source.name
                ));
            }
        };
        Ok(Some(AggregatedMoney { money, is_in_minor_units: kind == Some(ColumnKind::MinorAmount) }))
    }

    fn finish(&self, name: &str, formula: Formula, config: MeasureConfig) -> Result<Measure, String> {
        let formula = formula.over_fewest_sources();
        let parts = formula.parts();
        if parts.is_empty() {
            return Err(format!("it has no aggregate; {FORM}"));
        }
        let [owned, ownerless] = [true, false].map(|has| parts.iter().find(|it| it.source.owner.is_some() == has));
        if let (Some(_), Some(ownerless)) = (owned, ownerless) {
            return Err(format!(
                "'{}' has no owner, unlike its other sources, so no merchant could read it",
                ownerless.source.name
            ));
        }
        let mut currencies = Vec::new();
        let of_part = |part: &&Arc<Part>| match part.money.as_ref()? {
            PartMoney::In(code) => Some(code.clone().map_or(MeasureCurrency::Unknown, MeasureCurrency::One)),
            PartMoney::Converted { .. } => {
                self.found.rates.as_ref().map(|it| MeasureCurrency::One(it.currency.clone()))
            }
            PartMoney::OfRow => part.source.currency_column().map(|column| MeasureCurrency::Apart(column.into())),
        };
        crate::quality::add_new(&mut currencies, parts.iter().filter_map(of_part));
        let inferred = match (formula.power_of_money(), currencies.is_empty()) {
            (1, _) => MeasureFormat::Money,
            (0, false) => MeasureFormat::Percent,
            _ if config.currency.is_some() => MeasureFormat::Money,
            _ => MeasureFormat::Number,
        };
        let format = config.format.unwrap_or(inferred);
        if format == MeasureFormat::Percent && formula.power_of_money() != 0 && parts.iter().any(|it| it.is_converted())
        {
            return Err(
                "it is an amount, which rates convert, and no percentage; [money] amounts says which columns are money"
                    .into(),
            );
        }
        let currency = match currencies.as_slice() {
            [] if format != MeasureFormat::Money => MeasureCurrency::Unknown,
            [] if config.currency.is_none() && parts.iter().any(|it| it.source.currency != SourceCurrency::None) => {
                return Err("it is money, but has no amount; add its column to [money] amounts".into());
            }
            [] => (config.currency.clone().or_else(|| self.catalog.money().currency.clone()))
                .map_or(MeasureCurrency::Unknown, MeasureCurrency::One),
            [sole] => sole.clone(),
            _ => {
                return Err(
                    "its amounts are in different currencies; give all their sources the currency's column".into()
                );
            }
        };
        let measure = Measure { name: name.to_owned(), formula, format, currency, config };
        match measure.apart_by() {
            Some(column) if measure.dimension(column).is_none() => Err(format!(
                "without [money] rates it is computed for each currency, so all its sources need '{column}'"
            )),
            _ => Ok(measure),
        }
    }
}

/// As `sum(price) * avg(rate)` does. Without `[money] amounts` the rate counts as money, and a quotient of money is a share.
fn may_convert(left: &Formula, operator: Arithmetic, right: &Formula) -> bool {
    let is_by_row = |part: &&Arc<Part>| matches!(part.money, Some(PartMoney::OfRow | PartMoney::Converted { .. }));
    let is_rate = |part: &&Arc<Part>| part.may_be_rate && (part.money.is_none() || operator == Arithmetic::Multiply);
    let is_rate_for =
        |amount: &Formula, factor: &Formula| amount.parts().iter().any(is_by_row) && factor.parts().iter().any(is_rate);
    matches!(operator, Arithmetic::Multiply | Arithmetic::Divide)
        && (is_rate_for(left, right) || is_rate_for(right, left))
}

/// Does an aggregate's filter let only rows of this currency pass?
fn chooses(filter: Option<&ast::Expr>, code: &str, source: &MeasureSource) -> bool {
    let is_choice = |name: &ast::Expr, value: &ast::Expr| {
        name_of(name).zip(source.currency_column()).is_some_and(|(name, own)| name.eq_ignore_ascii_case(own))
            && *value == ast::Expr::from(text(code))
    };
    filter.cloned().into_iter().flat_map(conjuncts).any(|condition| {
        matches!(&condition, ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
            if is_choice(left, right) || is_choice(right, left))
    })
}

const FORM: &str = "a value is made of measures, aggregates, numbers and + - * /";

fn operator(op: &BinaryOperator) -> Option<Arithmetic> {
    match op {
        BinaryOperator::Plus => Some(Arithmetic::Add),
        BinaryOperator::Minus => Some(Arithmetic::Subtract),
        BinaryOperator::Multiply => Some(Arithmetic::Multiply),
        BinaryOperator::Divide => Some(Arithmetic::Divide),
        _ => None,
    }
}

fn name_of(ast: &ast::Expr) -> Option<String> {
    match ast {
        ast::Expr::Identifier(name) => Some(name.value.clone()),
        ast::Expr::CompoundIdentifier(names) => Some(names.iter().map(|it| &*it.value).collect::<Vec<_>>().join(".")),
        _ => None,
    }
}

/// Outside of aggregates.
fn names_in(ast: &ast::Expr) -> Vec<String> {
    match ast {
        ast::Expr::Nested(inner) | ast::Expr::UnaryOp { expr: inner, .. } => names_in(inner),
        ast::Expr::BinaryOp { left, right, .. } => [names_in(left), names_in(right)].concat(),
        ast::Expr::Function(call) => match Timing::recognise(&function_name(call).unwrap_or_default(), call) {
            Ok(Some((_, measure))) => names_in(measure),
            _ => Vec::new(),
        },
        other => name_of(other).into_iter().collect(),
    }
}

/// The aggregate over several of its metric's rows. `None`: they do not tell it.
fn combined(metric: &Metric, aggregate: &Aggregate) -> Option<SqlExpr> {
    let sum = |it: &Aggregate| call("sum", [column(&it.name)]);
    let sibling = |function: &str| {
        let call = aggregate.sql.get("avg".len()..)?;
        let is_it =
            |other: &&Aggregate| other.sql.strip_suffix(call).is_some_and(|it| it.eq_ignore_ascii_case(function));
        metric.aggregates.iter().find(is_it)
    };
    match aggregate.function {
        Function::Count | Function::Sum => Some(sum(aggregate)),
        Function::Min | Function::Max => Some(call(aggregate.function.as_str(), [column(&aggregate.name)])),
        // `count(*)` would count rows without a value, too.
        Function::Avg => Some(sum(sibling("sum")?).divided_by(sum(sibling("count")?))),
        Function::CountDistinct => None,
    }
}
