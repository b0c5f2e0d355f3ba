//! Writes the SQL of measures: what to select from, and each one's value. Pure.
//!
//! Invariant: rows of several sources are put one below the other, never joined. So each counts once in its own parts, and not in others.

use std::ops::Range;
use std::sync::Arc;

use holdfast_model::doubt::DoubtCode;
use holdfast_model::metric::{Function, WINDOW_START};
use holdfast_model::window::WindowKind;
use holdfast_model::zone::Tz;

use super::Measure;
use super::conversion::{RATE, view_name};
use super::formula::{Formula, Part, PartMoney};
use super::source::{Dimension, MeasureSource, SourceClocks, shared_dimensions};
use crate::quality::add_new;
use crate::text;

/// Has the exchange rate of a row's own amounts been missing?
const LACKS_RATE: &str = "lacks rate";

pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Days that go by a merchant's clocks, and not the cluster's.
#[derive(Debug, Clone)]
pub struct MerchantDays {
    pub zone: Tz,
    /// No other rows are needed. A converted time would not tell the tables that. `i64::MIN`: from the first on.
    pub instants: Range<i64>,
}

impl MerchantDays {
    /// SQL: is this timestamp within them?
    pub fn condition(&self, time: &str) -> String {
        let Range { start, end } = self.instants;
        let from = (start > i64::MIN).then(|| format!("{time} >= '{}' and ", text::rfc3339_ms(start / 1_000)));
        format!("{}{time} < '{}'", from.unwrap_or_default(), text::rfc3339_ms(end / 1_000))
    }
}

/// The rows that some measures are computed from.
#[derive(Debug)]
pub struct MeasureSelect<'a> {
    parts: Vec<&'a Arc<Part>>,
    sources: Vec<&'a Arc<MeasureSource>>,
    grain: WindowKind,
    /// The sole source is named in `from`, which the faster executor can answer. Otherwise it is a subquery with a column for each part.
    is_direct: bool,
    /// `window_start` is the start of a window of `grain`, not a time within it.
    truncates: bool,
    merchant_days: Option<MerchantDays>,
}

impl<'a> MeasureSelect<'a> {
    /// The measures have this grain. Queries must use `time` and `filter`.
    pub fn new(measures: &[&'a Measure], grain: WindowKind) -> Self {
        let (mut parts, mut sources) = (Vec::new(), Vec::new());
        add_new(&mut parts, measures.iter().flat_map(|measure| measure.formula.parts()));
        add_new(&mut sources, parts.iter().map(|&part| &part.source));
        Self { is_direct: sources.len() == 1, parts, sources, grain, truncates: false, merchant_days: None }
    }

    /// Timestamps of rows are then shown as the windows of `zone_by` are.
    pub fn by_days_of(self, merchant_days: Option<MerchantDays>) -> Self {
        Self { merchant_days, ..self }
    }

    fn days_for(&self, source: &MeasureSource) -> Option<&MerchantDays> {
        self.merchant_days.as_ref().filter(|_| source.clocks == SourceClocks::Instants)
    }

    fn time_of(&self, source: &MeasureSource) -> String {
        let time = quoted(&source.time);
        self.days_for(source)
            .map_or(time.clone(), |days| format!("({time} at time zone {})", literal(days.zone.name())))
    }

    /// Those that all its rows must meet.
    fn conditions(&self, source: &MeasureSource) -> Vec<String> {
        let days = self.days_for(source).map(|days| days.condition(&quoted(&source.time)));
        // The condition may end with a comment.
        days.into_iter().chain(source.filter.iter().map(|it| format!("({it}\n)"))).collect()
    }

    /// Like a metric table: it has `window_start`, and needs no `filter`.
    pub fn of_windows(measures: &[&'a Measure], grain: WindowKind) -> Self {
        let select = Self::new(measures, grain);
        let is_metric_table = |source: &&Arc<MeasureSource>| {
            source.is_metric && source.time == WINDOW_START && select.table(source).0 == grain
        };
        Self { is_direct: select.is_direct && select.sources.iter().all(is_metric_table), truncates: true, ..select }
    }

    /// Those of its sole source that are no dimension, which `relation` shows, too.
    pub fn inner_columns(&self) -> Vec<&'a str> {
        let source = self.sources[0];
        let is_inner = |name: &&str| *name != source.time && source.dimensions.iter().all(|it| it.name != *name);
        let all = source.schema.fields().iter().map(|field| field.name().as_str()).chain([RATE.trim_matches('"')]);
        all.filter(is_inner).filter(|_| self.is_direct).collect()
    }

    /// With a column for each part.
    pub fn into_subquery(self) -> Self {
        Self { is_direct: false, ..self }
    }

    pub fn dimensions(&self) -> Vec<&'a Dimension> {
        shared_dimensions(&self.sources)
    }

    /// Do currencies matter, although not all sources have them? Then each source has a column of its own for them.
    fn has_currencies_apart(&self) -> bool {
        let is_shared = |column: &str| self.dimensions().iter().any(|dimension| dimension.name == column);
        let mut apart = self.parts.iter().filter(|part| part.money == Some(PartMoney::OfRow));
        apart.any(|part| !part.source.currency_column().is_some_and(is_shared))
    }

    /// With the length of its windows.
    fn table(&self, source: &Arc<MeasureSource>) -> (WindowKind, String) {
        let own = || self.parts.iter().filter(|part| part.source == *source);
        let found = source.table_for(self.grain, own().any(|part| part.needs_days()));
        let (window, name) = found.expect("the measures have this grain");
        (*window, quoted(&if own().any(|part| part.is_converted()) { view_name(source, name) } else { name.clone() }))
    }

    /// For `from`, without an alias. It has at least these dimensions.
    pub fn relation(&self, dimensions: &[&str]) -> String {
        if self.is_direct {
            return self.table(self.sources[0]).1;
        }
        let mut names = Vec::new();
        add_new(&mut names, dimensions.iter().map(|name| quoted(name)));
        let rows = |source: &&Arc<MeasureSource>| {
            let (window, table) = self.table(source);
            let mut time = self.time_of(source);
            if source
                .schema
                .field_with_name(&source.time)
                .is_ok_and(|it| *it.data_type() == arrow::datatypes::DataType::Date32)
            {
                time = format!("cast({time} as timestamp)");
            }
            if self.truncates && (window != self.grain || !source.is_metric) {
                time = format!("date_trunc('{}', {time})", self.grain);
            }
            let mut columns = [vec![format!("{time} as {WINDOW_START}")], names.clone()].concat();
            for part in &self.parts {
                let if_own = |sql: String| if part.source == **source { sql } else { "null".to_owned() };
                columns.push(format!("{} as {}", if_own(own_value(part)), self.column("part", part)));
                if part.is_converted() {
                    columns.push(format!("{} as {}", if_own(own_lack(part)), self.column(LACKS_RATE, part)));
                }
            }
            for (place, other) in self.sources.iter().enumerate().filter(|_| self.has_currencies_apart()) {
                let own = source.currency_column().filter(|_| other == source).map(quoted);
                let currency = own.map_or_else(|| "null".into(), |own| format!("coalesce(cast({own} as text), '')"));
                columns.push(format!("{currency} as \"currency {place}\""));
            }
            // A row without a time is in no window. Other queries have a condition on time anyway.
            let has_time =
                (self.truncates && !source.is_metric).then(|| format!("{} is not null", quoted(&source.time)));
            let conditions: Vec<_> = has_time.into_iter().chain(self.conditions(source)).collect();
            let filter =
                if conditions.is_empty() { String::new() } else { format!(" where {}", conditions.join(" and ")) };
            format!("select {} from {table}{filter}", columns.join(", "))
        };
        format!("({})", self.sources.iter().map(rows).collect::<Vec<_>>().join(" union all "))
    }

    /// A row's time in `relation`.
    pub fn time(&self) -> String {
        if self.is_direct { self.time_of(self.sources[0]) } else { quoted(WINDOW_START) }
    }

    /// A condition that the query must add, with ` and ` before it.
    pub fn filter(&self) -> String {
        let conditions = if self.is_direct { self.conditions(self.sources[0]) } else { Vec::new() };
        conditions.iter().flat_map(|condition| [" and ", condition]).collect()
    }

    /// A quoted name that belongs to one part.
    pub fn column(&self, kind: &str, part: &Arc<Part>) -> String {
        let place = self.parts.iter().position(|known| *known == part).expect("it is a part of the measures");
        format!("\"{kind} {place}\"")
    }

    /// What a part aggregates.
    pub fn argument(&self, part: &Arc<Part>) -> String {
        if self.is_direct { own_value(part) } else { self.column("part", part) }
    }

    /// Over the rows for which `condition` is true. It leaves out amounts without a rate, and adds currencies: see `checked`.
    pub fn value(&self, formula: &Formula, condition: Option<&str>) -> String {
        formula.sql(&|part| self.part_value(part, condition))
    }

    pub fn part_value(&self, part: &Arc<Part>, condition: Option<&str>) -> String {
        let value = aggregate(part.function, &self.argument(part), condition);
        if part.sums_doubles { format!("cast({value} as decimal(38,6))") } else { value }
    }

    /// The number of amounts that have no exchange rate. `None`: none is converted.
    pub fn lacking_rates(&self, formula: &Formula, condition: Option<&str>) -> Option<String> {
        let lack = |part: &Arc<Part>| if self.is_direct { own_lack(part) } else { self.column(LACKS_RATE, part) };
        let converted = formula.parts().into_iter().filter(|part| part.is_converted());
        let mut counts = Vec::new();
        add_new(&mut counts, converted.map(|part| aggregate(Function::Count, &lack(part), condition)));
        (!counts.is_empty()).then(|| counts.join(" + "))
    }

    /// The value, or null where it lacks a rate or has several currencies.
    pub fn checked(&self, measure: &Measure) -> String {
        self.value_if(self.is_known(measure), measure)
    }

    /// As `checked`, but the query stops with `QueryError::Doubt` in place of such a null.
    pub fn strictly_checked(&self, measure: &Measure) -> String {
        let code = if measure.apart_by().is_some() { DoubtCode::SeveralCurrencies } else { DoubtCode::NoExchangeRate };
        self.value_if(self.is_known(measure).map(|is_known| format!("doubt_unless({is_known}, '{code}')")), measure)
    }

    fn value_if(&self, condition: Option<String>, measure: &Measure) -> String {
        let value = self.value(&measure.formula, None);
        condition.map_or_else(|| value.clone(), |condition| format!("case when {condition} then {value} end"))
    }

    /// A condition on a group. `None`: it always holds.
    fn is_known(&self, measure: &Measure) -> Option<String> {
        match measure.apart_by().map(quoted) {
            Some(_) if self.has_currencies_apart() => {
                let own = self.sources.iter().enumerate().filter(|(_, source)| measure.sources().contains(source));
                let columns: Vec<_> = own.map(|(place, _)| format!("\"currency {place}\"")).collect();
                Some(format!("coalesce(min(coalesce({0}, null)) = max(coalesce({0}, null)), true)", columns.join(", ")))
            }
            Some(of) => Some(format!("count({of}) = 0 or count({of}) = count(*) and min({of}) = max({of})")),
            None => self.lacking_rates(&measure.formula, None).map(|count| format!("{count} = 0")),
        }
    }
}

fn own_value(part: &Part) -> String {
    if part.is_converted() { format!("{} * {RATE}", part.argument) } else { part.argument.clone() }
}

fn own_lack(part: &Part) -> String {
    format!("case when {RATE} is null and {} <> 0 then 1 end", part.argument)
}

/// A sum of no rows is zero.
pub fn aggregate(function: Function, argument: &str, condition: Option<&str>) -> String {
    let filter = condition.map(|condition| format!(" filter (where {condition})")).unwrap_or_default();
    match function {
        Function::Sum => format!("coalesce(sum({argument}){filter}, 0)"),
        Function::CountDistinct => format!("count(distinct {argument}){filter}"),
        other => format!("{}({argument}){filter}", other.as_str()),
    }
}
