//! The days that a request asks for, the span that they are compared with, and the windows of a chart. Pure.
//!
//! Invariant: a span that is not over is compared only as far as its hours or days have ended, with as much of the previous one.

use std::collections::BTreeSet;
use std::ops::Range;

use holdfast_model::block::Day;
use holdfast_model::window::{Calendar, DAY_US, WindowKind};
use holdfast_model::zone::Tz;

use crate::spans::{Comparison, MOST_DAYS, SpanRequest};
use holdfast_query::measures::Measure;
use holdfast_query::measures::branch::QueryTimes;
use holdfast_query::measures::levels::LevelMoment;
use holdfast_query::measures::select::MeasureSelect;
use holdfast_query::measures::source::SourceClocks;
use holdfast_query::sql::builder::{self, SqlExpr, number};
use holdfast_query::text;

pub const HOUR_US: i64 = DAY_US / 24;
/// Months, quarters and years differ by so many days.
const LIKE_LENGTHS: u32 = 3;
/// A longer span is compared by whole days: its hours would be many, and matter little.
const MOST_DAYS_BY_HOUR: Day = 14;
const MOST_DAYS_BY_MINUTE: Day = 2;
/// Each with the most days that it is the default for, and that it is offered for.
const GRAINS: [(WindowKind, Day, Day); 4] = [
    (WindowKind::Hour, 2, 14),
    (WindowKind::Day, 92, 732),
    (WindowKind::Week, 200, MOST_DAYS + 31),
    (WindowKind::Month, MOST_DAYS + 62, MOST_DAYS + 62),
];
/// What is compared, and all of the span that is asked for; also places in lists of values.
pub const BEFORE: usize = 0;
pub const AFTER: usize = 1;
pub const WHOLE: usize = 2;

#[derive(Debug, Clone, PartialEq)]
pub struct Period {
    pub calendar: Calendar,
    /// The merchant's, if its clocks are not the cluster's. All times here are then shown as the windows of `zone_by` are.
    pub zone: Option<Tz>,
    /// The request names the merchant's zone, which may be the cluster's.
    pub has_zone: bool,
    pub now_us: i64,
    pub today: Day,
    /// The previous span, which is empty if nothing is compared, and the one that is asked for.
    pub spans: [Range<Day>; 2],
    /// They are compared only until then.
    pub cuts_us: Option<[i64; 2]>,
    /// The shortest of day, week and month that all measures have. Spans are whole ones.
    pub unit: WindowKind,
    pub grain: WindowKind,
    pub grains: Vec<WindowKind>,
    week_start: Day,
}

impl Period {
    pub fn new(request: &SpanRequest, measures: &[&Measure], calendar: &Calendar, now_us: i64) -> Result<Self, String> {
        let has = |grain: &WindowKind| measures.iter().all(|measure| measure.has_grain(*grain));
        let unit = [WindowKind::Day, WindowKind::Week, WindowKind::Month].into_iter().find(has);
        let unit = unit.ok_or("some measures have only weeks, and others only months; give their metrics days")?;
        let whole = |days: Range<Day>| unit.first_day(days.start)..unit.next_first_day(days.end - 1);
        let today = calendar.day_of(now_us);
        let days = whole(request.days_on(today)?);
        let count = days.end - days.start;
        let earlier = |start: Day| unit.first_day(start - 1);
        let windows = days.clone().filter(|day| unit.first_day(*day) == *day);
        let previous = match request.comparison {
            Comparison::Previous if unit != WindowKind::Day => {
                windows.fold(days.start, |start, _| earlier(start))..days.start
            }
            Comparison::Nothing => request.compared_with(&days),
            _ => whole(request.compared_with(&days)),
        };
        // Spans of other lengths have no same point.
        let is_alike = count.abs_diff(previous.end - previous.start) <= LIKE_LENGTHS && previous.start < days.start;
        let is_cut = is_alike && unit == WindowKind::Day && days.contains(&today);
        let same_day = previous.start + (today - days.start);
        let cuts_us = match count <= MOST_DAYS_BY_HOUR && has(&WindowKind::Hour) {
            true => {
                let hour_us = calendar.window_start(WindowKind::Hour, now_us);
                let on_clocks_us = calendar.local_of(hour_us).rem_euclid(DAY_US);
                [calendar.instant_of_local(i64::from(same_day) * DAY_US + on_clocks_us), hour_us]
            }
            false => [same_day, today].map(|day| calendar.day_start(day)),
        };
        let cuts_us = is_cut.then_some([cuts_us[BEFORE].min(calendar.day_start(previous.end)), cuts_us[AFTER]]);
        let offered: Vec<_> = GRAINS.into_iter().filter(|(grain, _, most)| count <= *most && has(grain)).collect();
        let usual = offered.iter().find(|(_, most, _)| count <= *most).or(offered.last()).map_or(unit, |it| it.0);
        let grains: Vec<_> = offered.into_iter().map(|(grain, ..)| grain).collect();
        let grain = request.grain.unwrap_or(usual);
        let has_minutes = has(&WindowKind::Minute) && count.max(previous.end - previous.start) <= MOST_DAYS_BY_MINUTE;
        if request.grain.is_some() && !grains.contains(&grain) && !(grain == WindowKind::Minute && has_minutes) {
            let known = grains.iter().map(|it| it.as_str()).collect::<Vec<_>>().join(", ");
            return Err(format!("for this span `grain` is one of {known}"));
        }
        let week_start = if unit == WindowKind::Day { request.week_start } else { 0 };
        Ok(Self {
            calendar: calendar.clone(),
            zone: None,
            has_zone: false,
            now_us,
            today,
            spans: [previous, days],
            cuts_us,
            unit,
            grain,
            grains,
            week_start,
        })
    }

    /// Fails if a measure that lacks days has made a span longer than `request` says.
    pub fn check_is_as_asked(&self, request: &SpanRequest) -> Result<(), String> {
        let days = request.days_on(self.today)?;
        let is_previous =
            request.comparison == Comparison::Previous || self.spans[BEFORE] == request.compared_with(&days);
        match days == self.spans[AFTER] && is_previous {
            true => Ok(()),
            false => Err(format!(
                "a measure has only whole {0}s: ask for whole {0}s, or give its metric days",
                self.unit.as_str()
            )),
        }
    }

    pub fn is_compared(&self) -> bool {
        !self.spans[BEFORE].is_empty()
    }

    /// The same spans and cuts, with another present.
    pub fn at(&self, now_us: i64) -> Self {
        Self { now_us, ..self.clone() }
    }

    /// Without the previous span.
    pub fn alone(&self) -> Self {
        let days = self.spans[AFTER].clone();
        Self { spans: [days.start..days.start, days], ..self.uncut() }
    }

    /// From the first day of either span to the last.
    pub fn all_days(&self) -> Range<Day> {
        let [before, after] = &self.spans;
        before.start.min(after.start)..before.end.max(after.end)
    }

    /// For a query about these days, without levels.
    pub fn times_of(&self, days: Range<Day>) -> QueryTimes {
        QueryTimes { zone: self.zone, days: Some(days), moments: None }
    }

    /// For a query about both spans, each as a whole or by its windows.
    pub fn select<'a>(&self, measures: &[&'a Measure], is_by_window: bool) -> MeasureSelect<'a> {
        let grain = if is_by_window { self.grain.min(self.unit) } else { self.windows_read() };
        let moments = measures.iter().any(|it| it.formula.has_level()).then(|| {
            let of_span = |span| if is_by_window { self.windows(span) } else { vec![self.instants(span)] };
            let moments = |span| of_span(span).into_iter().filter_map(move |window| self.moment(span, window));
            self.distinct_spans().filter(|span| *span != BEFORE || self.is_compared()).flat_map(moments).collect()
        });
        MeasureSelect::new(measures, grain, QueryTimes { moments, ..self.times_of(self.all_days()) })
    }

    /// At which levels are taken for these times. `None`: they have not begun.
    pub fn moment(&self, span: usize, times: Range<i64>) -> Option<LevelMoment> {
        let end_us = times.end.min(self.calendar.day_start(self.today + 1));
        let last_day = self.calendar.day_of(times.start.max(end_us - 1));
        let is_now = times.contains(&self.now_us);
        (times.start <= self.now_us).then_some(LevelMoment { span, start_us: times.start, end_us, last_day, is_now })
    }

    /// Can the measure have a value for these times? No level has one in the future, and a current one has only the present's.
    pub fn knows(&self, measure: &Measure, times: &Range<i64>) -> bool {
        match measure.formula.is_current() {
            true => times.contains(&self.now_us),
            false => !measure.formula.has_level() || times.start <= self.now_us,
        }
    }

    /// The times whose rows may be in the wrong hour. Queries have no window for an hour that only the cluster's clocks skip, nor for
    /// a clock change of half an hour. Whole days are not affected.
    pub fn unclear_hours(&self, measure: &Measure, is_by_window: bool) -> Vec<Range<i64>> {
        let has_own_clocks = measure.sources().iter().any(|source| source.clocks == SourceClocks::Own);
        let has_other_clocks = self.zone.is_some() || has_own_clocks && !self.has_zone;
        let is_divided = |at_us: &i64| match is_by_window && self.grain <= WindowKind::Hour {
            true => [BEFORE, AFTER].iter().any(|span| self.instants(*span).contains(at_us)),
            false => {
                self.cuts_us.iter().flatten().any(|cut_us| cut_us == at_us && self.day_beginning_at(*at_us).is_none())
            }
        };
        let skips = self.calendar.skips(WindowKind::Hour).take_while(|_| has_other_clocks);
        let has_others_hours = is_by_window && self.grain == WindowKind::Hour && self.zone.is_some();
        let starts = [BEFORE, AFTER].into_iter().filter(|_| has_others_hours).flat_map(|span| self.window_starts(span));
        let parts_of_hours = starts.filter(|at_us| self.calendar.local_of(*at_us) % HOUR_US != 0);
        skips.filter(is_divided).chain(parts_of_hours).map(|at_us| at_us - 2 * HOUR_US..at_us + HOUR_US).collect()
    }

    pub fn windows(&self, span: usize) -> Vec<Range<i64>> {
        let starts = self.window_starts(span);
        let ends = starts.iter().skip(1).copied().chain([self.instants(span).end]);
        starts.iter().zip(ends).map(|(start, end)| *start..end).collect()
    }

    /// For a chart, which shows all of the previous span.
    pub fn uncut(&self) -> Self {
        Self { cuts_us: None, ..self.clone() }
    }

    /// `None`: it is within a day.
    fn day_beginning_at(&self, at_us: i64) -> Option<Day> {
        Some(self.calendar.day_of(at_us)).filter(|day| self.calendar.day_start(*day) == at_us)
    }

    /// The windows that `condition` needs.
    pub fn windows_read(&self) -> WindowKind {
        let is_within_day = self.cuts_us.iter().flatten().any(|cut_us| self.day_beginning_at(*cut_us).is_none());
        if is_within_day { WindowKind::Hour } else { self.unit }
    }

    /// Those that differ.
    pub fn distinct_spans(&self) -> Range<usize> {
        BEFORE..if self.cuts_us.is_some() { WHOLE + 1 } else { WHOLE }
    }

    /// When the spans are next cut elsewhere.
    pub fn valid_until_us(&self) -> i64 {
        let window = self.grain.min(WindowKind::Hour);
        self.calendar.window_end(window, self.calendar.window_start(window, self.now_us))
    }

    pub fn instants(&self, span: usize) -> Range<i64> {
        let days = &self.spans[span.min(AFTER)];
        let cut_us = self.cuts_us.and_then(|cuts_us| cuts_us.get(span).copied());
        self.calendar.day_start(days.start)..cut_us.unwrap_or_else(|| self.calendar.day_start(days.end))
    }

    /// Is `time` in this span?
    pub fn condition(&self, span: usize, time: &SqlExpr) -> SqlExpr {
        let end_us = self.instants(span).end;
        let end = self.day_beginning_at(end_us).map_or_else(|| text::rfc3339_ms(end_us / 1_000), text::day);
        between(time, &text::day(self.spans[span.min(AFTER)].start), &end)
    }

    /// Is a row of `select` in this span?
    pub fn in_span(&self, span: usize, select: &MeasureSelect<'_>) -> SqlExpr {
        select.in_span(span, self.condition(span, &select.time()))
    }

    /// Is a row of `select` in either? The outer bounds stand alone, so that they reach the tables.
    pub fn in_either(&self, select: &MeasureSelect<'_>) -> SqlExpr {
        let [before, after] = &self.spans;
        let days = self.all_days();
        let bounds = between(&select.time(), &text::day(days.start), &text::day(days.end));
        if before.end == after.start && self.cuts_us.is_none() {
            return bounds;
        }
        // A level's row has the start of its span, which a cut at that very time leaves out.
        let in_any = self.distinct_spans().map(|span| self.in_span(span, select)).reduce(SqlExpr::or);
        let by_time = || self.condition(BEFORE, &select.time()).or(self.condition(WHOLE, &select.time()));
        bounds.and(in_any.filter(|_| select.has_level_spans()).unwrap_or_else(by_time))
    }

    /// The chart's window that `time` is in. `start_of` gives its start.
    pub fn window_key(&self, time: SqlExpr) -> SqlExpr {
        let shift = || number(self.week_start);
        match self.grain {
            WindowKind::Minute | WindowKind::Hour => time.truncated(self.grain.as_str()),
            WindowKind::Day => time.day(),
            WindowKind::Week => time.day().minus(shift()).truncated("week").day().plus(shift()),
            WindowKind::Month => time.truncated("month").day(),
        }
    }

    /// Of the window with this key: microseconds for an hour, else a day. One that begins before its span is shortened.
    pub fn start_of(&self, key: i64, span: usize) -> i64 {
        match self.grain {
            WindowKind::Minute | WindowKind::Hour => key,
            _ => self.calendar.day_start(self.spans[span].start.max(key as Day)),
        }
    }

    /// The starts of a chart's windows.
    pub fn window_starts(&self, span: usize) -> Vec<i64> {
        let (Range { start, end }, days) = (self.instants(span), &self.spans[span]);
        if self.grain <= WindowKind::Hour {
            // The merchant's clocks skip and repeat other hours than the cluster's.
            let clocks = self.zone.map_or(&self.calendar, |zone| zone.calendar());
            let next = |at_us: &i64| Some(clocks.window_end(self.grain, *at_us));
            let own = std::iter::successors(Some(clocks.day_start(days.start)), next);
            let shown = own.map(|at_us| self.calendar.as_on(clocks, at_us)).take_while(|at_us| *at_us < end);
            return Vec::from_iter(shown.filter(|at_us| *at_us >= start).collect::<BTreeSet<_>>());
        }
        let shift = if self.grain == WindowKind::Week { self.week_start } else { 0 };
        let is_first = |day: &Day| *day == days.start || self.grain.first_day(day - shift) + shift == *day;
        days.clone().filter(is_first).map(|day| self.calendar.day_start(day)).collect()
    }

    /// `2026-12-02T14:00`, by the clocks.
    pub fn local_minute(&self, at_us: i64) -> String {
        text::rfc3339_ms(self.calendar.local_of(at_us) / 1_000).chars().take("2026-12-02T14:00".len()).collect()
    }

    pub fn window_name(&self, start_us: i64) -> String {
        if self.grain <= WindowKind::Hour {
            self.local_minute(start_us)
        } else {
            text::day(self.calendar.day_of(start_us))
        }
    }
}

fn between(time: &SqlExpr, first: &str, end: &str) -> SqlExpr {
    time.clone().at_least(builder::text(first)).and(time.clone().below(builder::text(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Period {
        fn written(&self, span: usize) -> String {
            self.condition(span, &builder::column("t")).to_string().replace(['"', '(', ')'], "").replace("AND", "and")
        }
    }

    /// A Sunday on which Berlin's clocks go back.
    const DAY: Day = 20_751;

    fn period(request: SpanRequest, local_hour: i64) -> Period {
        let berlin = Calendar::new("Europe/Berlin").expect("a zone");
        let now_us = berlin.instant_of_local(i64::from(DAY) * DAY_US + local_hour * HOUR_US + 1);
        Period::new(&request, &[], &berlin, now_us).expect("a valid span")
    }

    fn span(name: &str) -> SpanRequest {
        SpanRequest { span: Some(name.into()), ..SpanRequest::default() }
    }

    #[test]
    fn a_running_span_is_compared_up_to_the_same_hour_of_the_clocks() {
        let today = period(span("today"), 14);
        assert_eq!(today.written(BEFORE), "t >= '2026-10-24' and t < '2026-10-24T12:00:00.000Z'");
        assert_eq!(today.written(AFTER), "t >= '2026-10-25' and t < '2026-10-25T13:00:00.000Z'");
        assert_eq!(today.written(WHOLE), "t >= '2026-10-25' and t < '2026-10-26'");
        assert_eq!((today.windows_read(), today.uncut().window_starts(AFTER).len()), (WindowKind::Hour, 25));
        assert_eq!(period(span("yesterday"), 14).written(BEFORE), "t >= '2026-10-23' and t < '2026-10-24'");
        let ahead = period(SpanRequest { days: Some(DAY - 40..DAY + 10), ..SpanRequest::default() }, 14);
        assert_eq!(ahead.written(BEFORE), "t >= '2026-07-27' and t < '2026-09-05'");
    }

    #[test]
    fn a_running_span_is_cut_also_against_last_year_but_not_against_one_of_another_length() {
        let end = |comparison| period(SpanRequest { comparison, ..span("this_month") }, 14).written(BEFORE);
        assert_eq!(end(Comparison::Year), "t >= '2025-10-01' and t < '2025-10-25'");
        assert_eq!(end(Comparison::Days(DAY - 54..DAY - 24)), "t >= '2026-09-01' and t < '2026-09-25'");
        assert_eq!(end(Comparison::Days(DAY - 116..DAY - 24)), "t >= '2026-07-01' and t < '2026-10-01'");
    }

    #[test]
    fn weeks_begin_on_the_day_that_is_asked_for() {
        let starts = |week_start| {
            let period = period(SpanRequest { grain: Some(WindowKind::Week), week_start, ..span("10d") }, 9);
            period.uncut().window_starts(AFTER).into_iter().map(|start| period.window_name(start)).collect::<Vec<_>>()
        };
        assert_eq!(starts(0), ["2026-10-16", "2026-10-19"]);
        assert_eq!(starts(6), ["2026-10-16", "2026-10-18", "2026-10-25"]);
    }

    #[test]
    fn a_span_that_cannot_be_shown_is_refused() {
        let hours = SpanRequest { grain: Some(WindowKind::Hour), ..span("90d") };
        for request in [span("0d"), span("9999d"), span("week"), hours, SpanRequest { days: Some(0..1), ..span("7d") }]
        {
            assert!(Period::new(&request, &[], &Calendar::utc(), 0).is_err(), "{request:?}");
        }
    }
}
