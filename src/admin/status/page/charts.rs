//! The page's charts: rows and queries per second, and the age of results. Pure.
//!
//! Invariant: charts show the document's samples, nothing else.

use maud::{Markup, html};

use super::line_chart::{Chart, Line};
use crate::format::{count, duration};
use crate::status::view::{ClusterView, SampleView};

pub fn charts(view: &ClusterView) -> Markup {
    let line = |name, class, of: fn(&SampleView) -> Option<f64>| Line {
        name,
        class,
        points: view.history.iter().map(|sample| (sample.at_ms, of(sample))).collect(),
    };
    // Samples have the active master's time. Without an active master, the charts end in the past.
    let newest = view.history.last().filter(|_| view.active_master.is_some());
    let now_ms = newest.map_or_else(|| view.now_ms(), |sample| sample.at_ms);
    let charts = [
        Chart {
            title: "Rows per second",
            now_ms,
            lines: vec![
                line("in", "one", |it| Some(it.rates.changes_ingested)),
                line("counted", "two", |it| Some(it.rates.changes_applied)),
            ],
            unit: count,
        },
        Chart {
            title: "Time until visible",
            now_ms,
            lines: vec![
                line("half within", "one", |it| it.freshness.p50_ms),
                line("99 % within", "two", |it| it.freshness.p99_ms),
            ],
            unit: duration,
        },
        Chart {
            title: "Age of the oldest results",
            now_ms,
            lines: vec![line("age", "one", |it| it.freshness.oldest_ms)],
            unit: duration,
        },
        Chart {
            title: "Queries per second",
            now_ms,
            lines: vec![line("queries", "one", |it| Some(it.rates.queries))],
            unit: count,
        },
    ];
    html! { div.charts { @for chart in &charts { (chart.show()) } } }
}
