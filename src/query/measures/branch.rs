//! The rows behind those parts of a query's measures that have one source, and count at the same times. Pure.
//!
//! Invariant: which rows are the first or the latest is decided before any condition of the query.

use std::ops::Range;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::window::WindowKind;
use holdfast_model::zone::Tz;

use super::conversion::{has_merchants_days, join_own_rate, join_rate, view_name};
use super::levels::{self, LevelMoment, MeasureLevel, UNTIL};
use super::part::{Part, PartFunction, PartMoney};
use super::source::{MeasureSource, SourceClocks};
use crate::quality::add_new;
use crate::sql::builder::{SqlCast, SqlExpr, SqlFrom, SqlSelect, call, column, null, text};
use crate::text::{day, rfc3339_ms};

/// Which times a query is about.
#[derive(Debug, Clone, Default)]
pub struct QueryTimes {
    /// The merchant's, if its days are not the cluster's. Timestamps of rows are then shown as the windows of `zone_by` are.
    pub zone: Option<Tz>,
    /// No others are asked for. A converted time would not tell the tables that. `Day::MIN`: from the first on.
    pub days: Option<Range<Day>>,
    /// For levels. `None`: the end of each window, as in SQL.
    pub moments: Option<Vec<LevelMoment>>,
}

#[derive(Debug)]
pub struct Branch<'a> {
    pub parts: Vec<&'a Arc<Part>>,
}

/// A value of each row, and how those of several rows combine.
pub struct BranchColumn {
    pub name: String,
    pub value: SqlExpr,
    /// `None`: rows stay apart by it.
    pub function: Option<PartFunction>,
}

/// What the query needs of a branch.
pub struct BranchShape<'a> {
    pub grain: WindowKind,
    /// `window_start` is the start of a window of `grain`, not a time within it.
    pub truncates: bool,
    pub times: &'a QueryTimes,
}

impl QueryTimes {
    /// The zone that converts this source's timestamps.
    fn zone_for(&self, source: &MeasureSource) -> Option<Tz> {
        self.zone.filter(|_| matches!(source.clocks, SourceClocks::Instants | SourceClocks::InstantsOfOwn))
    }

    /// A column with times, by the query's clocks.
    pub fn local(&self, source: &MeasureSource, time: &str) -> SqlExpr {
        match self.zone_for(source) {
            Some(zone) if !source.is_date(time) => column(time).in_zone(zone.name()),
            _ => column(time),
        }
    }

    /// Conditions on the source's own time, which reach its tables.
    pub fn within(&self, source: &MeasureSource, days: Range<Day>) -> Vec<SqlExpr> {
        let Some(time) = &source.time else { return Vec::new() };
        let start = |first: Day| match self.zone_for(source) {
            Some(zone) => text(&rfc3339_ms(zone.calendar().day_start(first) / 1_000)),
            None => text(&day(first)),
        };
        let from = (days.start > Day::MIN).then(|| column(time).at_least(start(days.start)));
        from.into_iter().chain([column(time).below(start(days.end))]).collect()
    }
}

impl<'a> Branch<'a> {
    pub fn all_of(parts: &[&'a Arc<Part>]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for part in parts {
            match all.iter_mut().find(|branch| branch.has(part)) {
                Some(branch) => branch.parts.push(part),
                None => all.push(Self { parts: vec![part] }),
            }
        }
        all
    }

    pub fn has(&self, part: &Part) -> bool {
        self.parts[0].has_rows_of(part)
    }

    pub fn source(&self) -> &'a Arc<MeasureSource> {
        &self.parts[0].source
    }

    /// Are its rows simply those of a table or a view?
    pub fn is_plain(&self) -> bool {
        self.parts.iter().all(|part| !part.looks_back() && part.exchange.is_none())
    }

    fn stored(&self, grain: WindowKind) -> &'a (WindowKind, String) {
        let found = self.source().table_for(grain, self.parts.iter().any(|part| part.needs_days()));
        found.expect("the measures have this grain")
    }

    /// The length of the windows that it reads.
    pub fn window(&self, grain: WindowKind) -> WindowKind {
        self.stored(grain).0
    }

    /// With the exchange rates that its parts need.
    pub fn table(&self, grain: WindowKind, times: &QueryTimes) -> SqlFrom {
        let source = self.source();
        let name = &self.stored(grain).1;
        let reads_rates = self.parts.iter().any(|part| part.reads_rates());
        let mut table = SqlFrom::named(&if reads_rates { view_name(source, name) } else { name.clone() });
        let rates_day = || match source.time.as_deref() {
            Some(time) if has_merchants_days(source) => times.local(source, time).day(),
            time => time.map_or_else(|| call("now", []), column).day(),
        };
        if let Some(currency) = source.currency_column().filter(|_| reads_rates && has_merchants_days(source)) {
            let is_by_day = self.parts.iter().any(|it| it.money == Some(PartMoney::Converted { is_by_day: true }));
            table = join_own_rate(table, currency, is_by_day.then(rates_day));
        }
        let mut joined = Vec::new();
        for exchange in self.parts.iter().filter_map(|part| part.exchange.as_ref()) {
            add_new(&mut joined, exchange.from.iter().chain(&exchange.to).map(|code| (code, exchange.is_by_day)));
        }
        for (code, is_by_day) in joined {
            table = join_rate(table, code, is_by_day.then(rates_day));
        }
        table
    }

    /// Those that all its rows must meet.
    pub fn conditions(&self, times: &QueryTimes) -> Vec<SqlExpr> {
        let (Part { first_by, level, .. }, source) = (&**self.parts[0], self.source());
        let days = match (level, &times.moments) {
            (Some(MeasureLevel::Current), _) | (Some(_), None) => None,
            (Some(level), Some(moments)) => {
                let first = moments.iter().map(|it| level.first_day(it.last_day).unwrap_or(Day::MIN)).min();
                first.zip(moments.iter().map(|it| it.last_day + 1).max()).map(|(first, end)| first..end)
            }
            (None, _) => times.days.clone().filter(|_| first_by.is_some() || times.zone_for(source).is_some()),
        };
        let days = days.map(|days| if first_by.is_some() { Day::MIN..days.end } else { days });
        // A row without a time is in no metric.
        let metrics_time = source.time.as_deref().filter(|_| source.rows_of.is_some() && days.is_none());
        let has_time = metrics_time.filter(|_| level.is_some()).map(|time| column(time).present());
        let within = days.into_iter().flat_map(|days| times.within(source, days));
        within.chain(has_time).chain(source.filter.clone()).collect()
    }

    fn timestamp(&self, time: &str, times: &QueryTimes) -> SqlExpr {
        let local = times.local(self.source(), time);
        if self.source().is_date(time) { local.cast(SqlCast::Timestamp) } else { local }
    }

    /// Its rows, with these items.
    fn select(&self, items: Vec<sqlparser::ast::SelectItem>, shape: &BranchShape<'_>) -> SqlSelect {
        let source = self.source();
        let select = SqlSelect::new(items, self.table(shape.grain, shape.times)).filter(self.conditions(shape.times));
        let time = source.time.as_deref().filter(|_| self.parts[0].level != Some(MeasureLevel::Current));
        let Some(time) = time.map(column) else { return select };
        let is_first = self.parts[0].first_by.clone().map(|who| {
            let keys = source.owner.iter().map(|owner| column(owner)).chain([who.clone()]).collect();
            // Not in `where`: a row of nobody is not new, but its day may be the latest.
            who.present().and(time.clone().equals(call("min", [time.clone()]).over(keys, Vec::new())))
        });
        // A row without a time is in no window. Other queries have a condition on time anyway.
        let has_time = (shape.truncates && !source.is_metric).then(|| time.present());
        select.filter(has_time).qualify(is_first)
    }

    /// `window_start`, then a column for each of `names`, which is null unless it is among `own`.
    pub fn rows(&self, names: &[String], own: Vec<BranchColumn>, shape: &BranchShape<'_>) -> SqlSelect {
        let value = |name: &String| own.iter().find(|it| it.name == *name).map(|it| it.value.clone());
        let Some(level) = &self.parts[0].level else {
            let source = self.source();
            let mut time = self.timestamp(source.time.as_deref().expect("only a level lacks one"), shape.times);
            if shape.truncates && (self.window(shape.grain) != shape.grain || !source.is_metric) {
                time = time.truncated(shape.grain.as_str());
            }
            let columns = names.iter().map(|name| value(name).unwrap_or_else(null).named(name));
            return self.select([time.named(WINDOW_START)].into_iter().chain(columns).collect(), shape);
        };
        let passed = |name: &String| if name == levels::SPAN || value(name).is_some() { column(name) } else { null() };
        let columns: Vec<_> = names.iter().map(|name| passed(name).named(name)).collect();
        let moments = match &shape.times.moments {
            Some(moments) => level.listed_moments(moments),
            None => level.each_window(shape.grain, self.first_time(shape)),
        };
        let joined = self.combined_rows(level, own, shape).join(moments, level.condition(&column(WINDOW_START)));
        SqlSelect::new([column(levels::WINDOW).named(WINDOW_START)].into_iter().chain(columns), joined)
    }

    fn first_time(&self, shape: &BranchShape<'_>) -> SqlExpr {
        let Some(time) = &self.source().time else { return null() };
        let first = call("min", [self.timestamp(time, shape.times)]).named("first time");
        SqlSelect::new([first], SqlFrom::named(&self.stored(shape.grain).1)).into_value()
    }

    /// As `rows`, but none is combined with another, and a level's are those of its one moment.
    pub fn single_rows(&self, own: Vec<BranchColumn>, shape: &BranchShape<'_>) -> SqlFrom {
        let Some(level) = &self.parts[0].level else {
            let names: Vec<_> = own.iter().map(|it| it.name.clone()).collect();
            return self.rows(&names, own, shape).into_table();
        };
        let moments = level.listed_moments(shape.times.moments.as_deref().unwrap_or_default());
        let rows = self.selected(&self.with_counting_times(level, own, shape), shape);
        rows.join(moments, level.condition(&column(WINDOW_START)))
    }

    fn selected(&self, columns: &[BranchColumn], shape: &BranchShape<'_>) -> SqlFrom {
        self.select(columns.iter().map(|it| it.value.clone().named(&it.name)).collect(), shape).into_table()
    }

    /// Adds the time from which a row counts, and that until which it does.
    fn with_counting_times(
        &self,
        level: &MeasureLevel,
        mut columns: Vec<BranchColumn>,
        shape: &BranchShape<'_>,
    ) -> Vec<BranchColumn> {
        let source = self.source();
        // No moment is within such a window, and each is joined to every row, so they should be few.
        let unit = shape.grain.min(WindowKind::Day).as_str();
        let mut add = |name: &str, time: SqlExpr| {
            columns.push(BranchColumn { name: name.into(), value: time.truncated(unit), function: None });
        };
        let time = source.time.as_deref().filter(|_| *level != MeasureLevel::Current);
        let time = time.map_or_else(|| call("now", []), |time| self.timestamp(time, shape.times));
        add(WINDOW_START, time.clone());
        match level {
            MeasureLevel::Open(until) => add(UNTIL, self.timestamp(until, shape.times)),
            MeasureLevel::Latest => {
                let owner = source.owner.iter().map(|owner| column(owner)).collect();
                add(UNTIL, call("min", [time.clone()]).over_next_peers(owner, time.day().ascending()));
            }
            _ => {}
        }
        columns
    }

    /// Rows that count at the same times become one, where their aggregates allow that.
    fn combined_rows(&self, level: &MeasureLevel, columns: Vec<BranchColumn>, shape: &BranchShape<'_>) -> SqlFrom {
        let columns = self.with_counting_times(level, columns, shape);
        let rows = self.selected(&columns, shape);
        if columns.iter().any(|it| matches!(it.function, Some(PartFunction::Percentile { .. }))) {
            return rows;
        }
        let function = |it: &BranchColumn| it.function.clone().filter(|it| *it != PartFunction::CountDistinct);
        let combined = |it: &BranchColumn| match function(it) {
            Some(function) => function.over(column(&it.name), None).named(&it.name),
            None => column(&it.name).named(&it.name),
        };
        let keys = (0..columns.len()).filter(|place| function(&columns[*place]).is_none());
        SqlSelect::new(columns.iter().map(combined), rows).group_by(keys).into_table()
    }
}
