//! The page's tables of open and past incidents. Pure.
//!
//! Invariant: open incidents are always visible; past ones are folded away. Both tables have a limit.

use holdfast_model::incident::IncidentKind;
use maud::{Markup, html};

use super::{state, time};
use crate::format::duration;
use crate::status::view::{ClusterView, IncidentView, Level, parse_rfc3339};

const PAST_MOST: usize = 30;
const OPEN_MOST: usize = 100;

pub fn incidents(view: &ClusterView) -> Markup {
    let (past, open): (Vec<_>, Vec<_>) = view.incidents.iter().partition(|incident| incident.closed.is_some());
    html! {
        @if open.is_empty() {
            p { "No incident is open." }
        } @else {
            (table(view, "Open incidents", &open[..open.len().min(OPEN_MOST)]))
            @if open.len() > OPEN_MOST { p.quiet { (open.len() - OPEN_MOST) " more are open." } }
        }
        @if !past.is_empty() {
            details #past-incidents {
                summary { "Past incidents (" (past.len()) ")" }
                (table(view, "Past incidents", &past[..past.len().min(PAST_MOST)]))
            }
        }
    }
}

fn table(view: &ClusterView, caption: &str, incidents: &[&IncidentView]) -> Markup {
    html! {
        div.wide tabindex="0" role="region" aria-label={ (caption) ", a scrollable table" } {
            table.stack {
                caption.hidden { (caption) }
                thead {
                    tr { th scope="col" { "About" } th scope="col" { "What" } th scope="col" { "Since" } th scope="col" { "Until" } }
                }
                tbody { @for incident in incidents { (row(view, incident)) } }
            }
        }
    }
}

fn row(view: &ClusterView, incident: &IncidentView) -> Markup {
    let lasted =
        incident.closed.as_deref().and_then(|closed| Some(parse_rfc3339(closed)? - parse_rfc3339(&incident.opened)?));
    html! {
        tr {
            th scope="row" { (state(view.shown(level(incident)), &incident.subject)) " " span.quiet { (kind(incident.kind)) } }
            td data-name="What" { (incident.text) }
            td data-name="Since" { (time(&incident.opened, view)) }
            td data-name="Until" {
                @match &incident.closed {
                    None => "still open",
                    Some(closed) => {
                        (time(closed, view))
                        @if let Some(lasted) = lasted { span.quiet { " after " (duration(lasted as f64)) } }
                    }
                }
            }
        }
    }
}

fn level(incident: &IncidentView) -> Level {
    match (incident.closed.is_some(), incident.kind) {
        (true, _) => Level::Good,
        (false, IncidentKind::TierHeld | IncidentKind::Other) => Level::Warn,
        (false, _) => Level::Bad,
    }
}

fn kind(kind: IncidentKind) -> &'static str {
    match kind {
        IncidentKind::TierDegraded => "tier degraded",
        IncidentKind::TierHeld => "held by an operator",
        IncidentKind::NodeLost => "node lost",
        IncidentKind::Unowned => "no owner",
        IncidentKind::Gap => "changes missing",
        IncidentKind::Unavailable => "unavailable",
        IncidentKind::Other => "other",
        IncidentKind::TierFails => "tier fails: your decision",
    }
}
