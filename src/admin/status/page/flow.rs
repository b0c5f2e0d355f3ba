//! The page's drawing of the flow: roles and tiers in their order, with state and rate. Pure.
//!
//! Invariant: a station has the level of its worst part, and says why in words.

use holdfast_model::mode::Mode;
use holdfast_model::report::TaskState;
use maud::{Markup, html};

use super::sign;
use crate::format::{bytes, count, duration};
use crate::status::health::seconds_behind;
use crate::status::partitions::{state_level, task_level};
use crate::status::user_view::old;
use crate::status::view::{ClusterView, Level, TaskKind, TierView};

/// A role or a tier.
struct Station {
    name: &'static str,
    is_tier: bool,
    job: &'static str,
    level: Level,
    state: String,
    /// The most important number, and its unit.
    figure: Option<(String, &'static str)>,
    notes: Vec<String>,
}

pub fn flow(view: &ClusterView) -> Markup {
    let tier = |name: &str, job| view.tiers.iter().find(|tier| tier.tier == name).map(|found| tier_station(found, job));
    let one = |station: Station| vec![station];
    let columns: Vec<Vec<Station>> = [
        Some(one(intake(view))),
        tier("mq", "log of changes").map(one),
        Some(one(role(view, "gate", "moves each change to kv once", TaskKind::Gate))),
        tier("kv", "today's chunks").map(one),
        Some(one(slaves(view))),
        Some(
            [tier("hot", "results"), tier("cache", "recent blocks"), tier("cold", "results of all days")]
                .into_iter()
                .flatten()
                .collect(),
        ),
        Some(one(query(view))),
    ]
    .into_iter()
    .flatten()
    .filter(|column| !column.is_empty())
    .collect();
    html! {
        ol.flow {
            @for column in &columns {
                li { @for station in column { (show(view, station)) } }
            }
        }
        p.quiet { "Rates are rows, queries or calls per second over the last second. Rounded stations are roles, square ones tiers." }
    }
}

fn show(view: &ClusterView, station: &Station) -> Markup {
    let level = view.shown(station.level);
    let shape = if station.is_tier { "tier" } else { "role" };
    html! {
        div class={ "station " (shape) " " (level.name()) } {
            h3 { (station.name) }
            p.job { (station.job) }
            @if let Some((figure, of)) = &station.figure { p.figure { b { (figure) } " " (of) } }
            p.word { span aria-hidden="true" { (sign(level)) " " } (station.state) }
            @for note in &station.notes { p.note { (note) } }
        }
    }
}

fn intake(view: &ClusterView) -> Station {
    let captures = || view.tasks.iter().filter(|task| task.kind == TaskKind::Capture);
    let worst = captures().max_by_key(|task| task_level(Some(task)));
    let source = worst.map(|task| match (task.owner.is_some(), task.state) {
        (false, _) => "a source is not read".to_owned(),
        (_, TaskState::Failing) => "a source fails".to_owned(),
        (_, TaskState::Catching) => "a source is catching up".to_owned(),
        (_, state) => format!("a source is {}", state.name()),
    });
    let (rows, of_source) = (view.intake.level(view), task_level(worst).min(Level::Bad));
    let of_source = if worst.is_some() { of_source } else { Level::Good };
    Station {
        name: "intake",
        is_tier: false,
        job: "capture and push",
        level: rows.max(of_source),
        state: match source {
            _ if rows == Level::Bad => "refuses rows".to_owned(),
            Some(source) if of_source != Level::Good => source,
            _ if view.intake.taken.is_none() => "known in part".to_owned(),
            _ => "takes rows".to_owned(),
        },
        figure: Some((count(view.rates.changes_ingested), "rows/s in")),
        notes: view.intake.kept_in.iter().map(|tier| format!("kept in {tier}")).collect(),
    }
}

/// A role's tasks by state; those that are not running are named.
fn role(view: &ClusterView, name: &'static str, job: &'static str, kind: TaskKind) -> Station {
    let tasks = || view.tasks.iter().filter(|task| task.kind == kind);
    let unowned = tasks().filter(|task| task.owner.is_none()).count();
    let mut troubles: Vec<String> = Vec::new();
    let mut level = if unowned > 0 { Level::Bad } else { Level::Good };
    if unowned > 0 {
        troubles.push(format!("{unowned} unowned"));
    }
    for state in [TaskState::Failing, TaskState::Silent, TaskState::Fenced, TaskState::Catching, TaskState::Stopping] {
        let number = tasks().filter(|task| task.owner.is_some() && task.state == state).count();
        if number > 0 {
            troubles.push(format!("{number} {}", state.name()));
            level = level.max(state_level(state));
        }
    }
    let all = tasks().count();
    let slow = match kind {
        TaskKind::Gate => seconds_behind(view.freshness.lag, view.rates).map(|_| "slow: work waits in mq"),
        TaskKind::Compute => (!old(view).is_empty()).then_some("slow: results are late"),
        _ => None,
    };
    if let Some(words) = slow {
        level = level.max(Level::Warn);
        troubles.push(words.to_owned());
    }
    let state = if troubles.is_empty() { format!("all {all} running") } else { troubles.join(", ") };
    let figure = (kind == TaskKind::Gate).then(|| (count(view.freshness.lag as f64), "waiting"));
    Station { name, is_tier: false, job, level, state, figure, notes: Vec::new() }
}

fn slaves(view: &ClusterView) -> Station {
    let mut station = role(view, "slave", "counts and publishes", TaskKind::Compute);
    station.figure = Some((count(view.rates.changes_applied), "rows/s counted"));
    if let Some(fresh) = view.freshness.p99_ms {
        station.notes.push(format!("visible after {} (p99)", duration(fresh)));
    }
    station
}

fn query(view: &ClusterView) -> Station {
    let nodes = || view.nodes.iter().filter(|node| node.roles.iter().any(|role| role == "query"));
    let all = nodes().count();
    let up = nodes().filter(|node| node.state.level() == Level::Good || node.name == view.answered_by).count();
    let level = match up {
        0 => Level::Bad,
        up if up < all => Level::Warn,
        _ => Level::Good,
    };
    let mut notes: Vec<String> =
        view.freshness.oldest_ms.map(|age| format!("oldest results {}", duration(age))).into_iter().collect();
    for (rate, what) in [
        (view.rates.precomputed, "queries/s served from precomputed answers"),
        (view.rates.without_cold, "queries/s refused: only cold has the days"),
    ] {
        if rate > 0.0 {
            notes.push(format!("{} {what}", count(rate)));
        }
    }
    Station {
        name: "query",
        is_tier: false,
        job: "answers, with their quality",
        level,
        state: if up == all { format!("{all} serving") } else { format!("{up} of {all} serving") },
        figure: Some((count(view.rates.queries), "queries/s")),
        notes,
    }
}

fn tier_station(tier: &TierView, job: &'static str) -> Station {
    let level = match tier.mode {
        _ if tier.absent => Level::Bad,
        Mode::Degraded => Level::Bad,
        Mode::Recovering => Level::Warn,
        Mode::Normal if tier.troubled_nodes.is_empty() => Level::Good,
        Mode::Normal => Level::Warn,
    };
    let mut notes = Vec::new();
    match tier.policy.as_str() {
        "auto" => {}
        "manual" => notes.push("operators switch it".to_owned()),
        policy => notes.push(format!("by an operator ({policy})")),
    }
    match (tier.used_bytes, tier.limit_bytes) {
        (Some(used), Some(limit)) => notes.push(format!("{} of {}", bytes(used), bytes(limit))),
        (Some(used), None) => notes.push(bytes(used)),
        (None, _) => {}
    }
    notes.push(tier.kind.clone());
    let figure = Some((count(tier.calls), "calls/s"));
    let name = match tier.tier.as_str() {
        "mq" => "mq",
        "kv" => "kv",
        "hot" => "hot",
        "cache" => "cache",
        _ => "cold",
    };
    Station { name, is_tier: true, job, level, state: tier.state().to_owned(), figure, notes }
}
