//! Line charts as SVG. Pure.
//!
//! Invariant: for any input (no samples, zeros, NaN) the drawing has only finite numbers. The SVG's size does not grow
//! with the number of samples.

use maud::{Markup, html};

const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 150.0;
/// Space for the scale's labels.
const LEFT: f64 = 52.0;
const BOTTOM: f64 = 20.0;
const TOP: f64 = 8.0;
/// More points than this cannot be told apart: neighbours are merged.
const POINTS_MOST: usize = 150;

/// Samples come every second. After this long without one a line ends, and its last value is not shown as the current
/// one.
const SILENCE_MS: i64 = 5_000;

/// One value over time.
pub struct Line {
    pub name: &'static str,
    /// Class in the style sheet: colour and dashes.
    pub class: &'static str,
    /// Unix milliseconds and the value, if there was one; oldest first.
    pub points: Vec<(i64, Option<f64>)>,
}

/// A chart.
pub struct Chart {
    pub title: &'static str,
    /// Current time, Unix milliseconds.
    pub now_ms: i64,
    pub lines: Vec<Line>,
    /// Formats a value.
    pub unit: fn(f64) -> String,
}

impl Chart {
    pub fn show(&self) -> Markup {
        let all = || self.lines.iter().flat_map(|line| &line.points);
        let values = || all().filter_map(|(_, value)| value.filter(|value| value.is_finite()));
        let (from, last) = all().fold((i64::MAX, i64::MIN), |(from, to), (at, _)| (from.min(*at), to.max(*at)));
        let to = if self.is_silent_since(last) { self.now_ms } else { last };
        let top = ceiling(values().fold(0.0, f64::max));
        html! {
            figure.chart {
                figcaption {
                    span.title { (self.title) }
                    @for line in &self.lines {
                        span.key {
                            svg viewBox="0 0 24 8" aria-hidden="true" focusable="false" { path.(line.class) d="M0 4H24" {} }
                            (line.name) " " b { (self.latest(line).map_or_else(|| "–".to_owned(), self.unit)) }
                        }
                    }
                }
                svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) role="img" aria-label=(self.as_text()) {
                    @for part in [0.0, 0.5, 1.0] {
                        @let y = height(part * top, top);
                        path.grid d=(format!("M{LEFT} {y:.1}H{WIDTH}")) {}
                        text.scale x=(LEFT - 6.0) y=(format!("{:.1}", y + 4.0)) text-anchor="end" { ((self.unit)(part * top)) }
                    }
                    @if values().next().is_none() {
                        text.empty x=(LEFT + (WIDTH - LEFT) / 2.0) y=(HEIGHT / 2.0) text-anchor="middle" { "nothing yet" }
                    } @else {
                        text.scale x=(LEFT) y=(HEIGHT - 4.0) { (ago(to - from)) }
                        text.scale x=(WIDTH) y=(HEIGHT - 4.0) text-anchor="end" { "now" }
                        @for line in &self.lines { path.line.(line.class) d=(path(line, from, to, top)) {} }
                    }
                }
            }
        }
    }

    fn is_silent_since(&self, last_ms: i64) -> bool {
        self.now_ms.saturating_sub(last_ms) > SILENCE_MS
    }

    fn latest(&self, line: &Line) -> Option<f64> {
        let latest = line.points.iter().rev().take(5).filter(|(at, _)| !self.is_silent_since(*at));
        latest.filter_map(|(_, value)| value.filter(|value| value.is_finite())).next()
    }

    /// The chart as text, for screen readers.
    fn as_text(&self) -> String {
        let texts = self.lines.iter().map(|line| {
            let values = || line.points.iter().filter_map(|(_, value)| value.filter(|value| value.is_finite()));
            match self.latest(line) {
                None => format!("{}: nothing now", line.name),
                Some(now) => format!(
                    "{}: now {}, between {} and {}",
                    line.name,
                    (self.unit)(now),
                    (self.unit)(values().fold(f64::INFINITY, f64::min)),
                    (self.unit)(values().fold(0.0, f64::max))
                ),
            }
        });
        format!("{}. {}", self.title, texts.collect::<Vec<_>>().join(". "))
    }
}

fn ago(span_ms: i64) -> String {
    format!("{} ago", crate::format::duration(span_ms as f64))
}

/// The next round number whose half is round, too: the scale shows both.
fn ceiling(value: f64) -> f64 {
    if !value.is_finite() || value <= 0.0 {
        return 1.0;
    }
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 3.0, 4.0, 6.0, 8.0]
        .into_iter()
        .map(|step| step * power)
        .find(|ceiling| *ceiling >= value)
        .unwrap_or(10.0 * power)
}

fn height(value: f64, top: f64) -> f64 {
    let part = (value / top).clamp(0.0, 1.0);
    TOP + (1.0 - part) * (HEIGHT - TOP - BOTTOM)
}

/// An SVG path with a gap wherever a value is missing or samples stopped.
fn path(line: &Line, from: i64, to: i64, top: f64) -> String {
    let span = (to - from).max(1) as f64;
    let each = line.points.len().div_ceil(POINTS_MOST).max(1);
    let (mut path, mut is_open, mut before) = (String::new(), false, from);
    for group in line.points.chunks(each) {
        let (first, last) = (group[0].0, group[group.len() - 1].0);
        is_open &= first.saturating_sub(before) <= SILENCE_MS;
        before = last;
        // The highest of the merged points, so that peaks stay visible.
        let highest = group.iter().filter_map(|(_, value)| value.filter(|value| value.is_finite())).reduce(f64::max);
        let Some(value) = highest else {
            is_open = false;
            continue;
        };
        let x = LEFT + (last - from) as f64 / span * (WIDTH - LEFT);
        let y = height(value, top);
        // A single point shows as a dot, because line ends are round.
        path.push_str(&if is_open { format!("L{x:.1} {y:.1}") } else { format!("M{x:.1} {y:.1}h.01") });
        is_open = true;
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(points: Vec<(i64, Option<f64>)>) -> String {
        let line = Line { name: "rows", class: "one", points };
        Chart { title: "Rows", now_ms: 6, lines: vec![line], unit: crate::format::count }.show().into_string()
    }

    #[test]
    fn missing_and_odd_values_never_print_nan() {
        let odd = vec![(5, Some(f64::NAN)), (5, Some(f64::INFINITY)), (5, None)];
        for points in [vec![], vec![(5, None)], vec![(5, Some(0.0))], vec![(5, Some(-3.0)), (5, Some(7.0))], odd] {
            let svg = drawn(points.clone());
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{points:?}: {svg}");
        }
        assert!(drawn(vec![]).contains("nothing yet"));
        assert!(drawn(vec![(5, Some(0.0))]).contains("now 0"), "zero is a figure");
    }

    #[test]
    fn a_long_history_draws_no_more_and_keeps_its_peaks() {
        let mut points: Vec<(i64, Option<f64>)> = (0..100_000).map(|at| (at, Some(1.0))).collect();
        points[777].1 = Some(50.0);
        let svg = drawn(points);
        assert!(svg.len() < 8_000, "{} bytes", svg.len());
        assert!(svg.contains(&format!(" {TOP:.1}")), "the peak touches the top: {svg}");
    }

    #[test]
    fn a_line_has_gaps_where_values_are_missing() {
        let points = vec![(0, Some(1.0)), (1, Some(2.0)), (2, None), (3, Some(1.0))];
        let line = Line { name: "rows", class: "one", points };
        assert_eq!(path(&line, 0, 3, 2.0).matches('M').count(), 2);
        let line =
            Line { points: vec![(0, Some(1.0)), (SILENCE_MS + 1, Some(2.0)), (SILENCE_MS + 2, Some(2.0))], ..line };
        assert_eq!(path(&line, 0, 6_000, 2.0).matches('M').count(), 2);
    }

    #[test]
    fn an_old_value_is_not_shown_as_the_current_one() {
        let line = |at| Line { name: "rows", class: "one", points: vec![(0, Some(3.0)), (at, Some(3.0))] };
        let shown = |at| {
            let chart = Chart { title: "Rows", now_ms: 9_000, lines: vec![line(at)], unit: crate::format::count };
            chart.show().into_string()
        };
        assert!(shown(8_000).contains("now 3") && shown(8_000).contains("8.0 s ago"));
        assert!(shown(2_000).contains("nothing now") && shown(2_000).contains("9.0 s ago"));
    }

    #[test]
    fn scales_end_at_round_numbers() {
        assert_eq!([0.0, 0.7, 1.0, 1.2, 4.9, 5.1, 930.0].map(ceiling), [1.0, 0.8, 1.0, 2.0, 6.0, 6.0, 1_000.0]);
    }
}
