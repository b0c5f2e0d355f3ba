//! The `ClusterView` as text for a terminal.
//!
//! Invariant: what users get comes first, then the cause of trouble. No line is wider than the terminal, unless a single
//! word is. Every node is shown, and the worst partitions.

use holdfast_admin::format::{clock, count, duration};
use holdfast_admin::status::partitions::{PartitionRow, rows, worst};
use holdfast_admin::status::user_view;
use holdfast_admin::status::view::{ClusterView, Complaint, IncidentView, MasterView, NodeView, TierView};
use holdfast_model::task::Role;

use super::output::{grouped, size};
use super::table::{Align, render};

/// Partitions shown without `--partitions`.
const WORST: usize = 10;
const INCIDENTS_MOST: usize = 10;
/// The last column of a table is wrapped, but not narrower than this.
const TEXT_LEAST: usize = 20;

/// `width`: of the terminal, in columns.
pub fn tables(view: &ClusterView, all_partitions: bool, width: usize) -> String {
    let sections = [
        headline(view, width),
        rates(view, width),
        nodes(view, width),
        masters(view, width),
        tiers(view, width),
        partitions(view, all_partitions, width),
        incidents(view, width),
    ];
    sections.into_iter().filter(|section| !section.is_empty()).collect::<Vec<_>>().join("\n")
}

fn headline(view: &ClusterView, width: usize) -> String {
    let mut text = format!("{}: {}\n", view.name, user_view::headline(view).in_sentence());
    let mut line = |name: &str, words: &str| {
        for (index, part) in wrap(words, width.saturating_sub(11)).into_iter().enumerate() {
            text.push_str(&format!("  {:<9}{part}\n", if index == 0 { name } else { "" }));
        }
    };
    line("answers", &view.answers.words_now(view));
    line("rows", &view.intake.words(view));
    let said = |it: &Complaint| {
        let since = it.since.as_ref().map(|since| format!(" since {}", clock(since, &view.now)));
        format!("{}{}", it.what, since.unwrap_or_default())
    };
    let mut name = "cause";
    for cause in view.complaints.iter().filter(|complaint| complaint.follows_from.is_none()) {
        line(name, &said(cause));
        line("", &cause.advice);
        let follows = view.complaints.iter().filter(|it| it.follows_from.as_ref() == Some(&cause.what));
        let follows: Vec<&str> = follows.map(|it| it.what.as_str()).collect();
        if !follows.is_empty() {
            line("", &format!("What follows from it: {}", follows.join("; ")));
        }
        name = "also";
    }
    line("failover", &view.redundancy.words(view));
    view.availability.words().iter().for_each(|words| line("sellers", &format!("of their dashboards, {words}")));
    for note in &view.notes {
        line("note", &format!("{}. {}", said(note), note.advice));
    }
    text
}

fn rates(view: &ClusterView, width: usize) -> String {
    let (rates, fresh) = (view.rates, view.freshness);
    let visible = match (fresh.p50_ms, fresh.p99_ms) {
        (Some(half), Some(most)) => format!("visible after {} (p50), {} (p99)", duration(half), duration(most)),
        _ => "no new results lately".to_owned(),
    };
    let text = format!(
        "{} rows/s in, {} counted/s, {} queries/s; {visible}; as of {}, by {}",
        count(rates.changes_ingested),
        count(rates.changes_applied),
        count(rates.queries),
        clock(&view.now, ""),
        view.answered_by,
    );
    wrap(&text, width).join("\n") + "\n"
}

/// Breaks a text between words. A word that is longer than the width stays whole.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is always one");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// A column's heading; `>`: aligned to the right. The number says how soon it is left out if the terminal is narrow; zero:
/// never.
type Column = (&'static str, u8);

/// A table that fits the width: less important columns are left out, and the last one is wrapped.
fn fitted(columns: &[Column], mut rows: Vec<Vec<String>>, width: usize) -> String {
    let mut columns = columns.to_vec();
    let widest = |column: usize, heading: &str, rows: &[Vec<String>]| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.max().unwrap_or(0).max(heading.trim_start_matches('>').chars().count())
    };
    let text_width = loop {
        let last = columns.len() - 1;
        let widths = columns.iter().enumerate().map(|(index, (heading, _))| widest(index, heading, &rows) + 2);
        let widths: Vec<usize> = widths.collect();
        let left = width.saturating_sub(widths[..last].iter().sum());
        if left + 2 >= widths[last].min(TEXT_LEAST + 2) {
            break left.max(TEXT_LEAST);
        }
        let Some(least) = (0..last).filter(|index| columns[*index].1 > 0).max_by_key(|index| columns[*index].1) else {
            break left.max(TEXT_LEAST);
        };
        columns.remove(least);
        rows.iter_mut().for_each(|row| drop(row.remove(least)));
    };
    let wrapped = rows.into_iter().flat_map(|mut row| {
        let mut parts = wrap(&row.pop().unwrap_or_default(), text_width).into_iter();
        let blank = vec![String::new(); row.len()];
        row.extend(parts.next());
        let more: Vec<Vec<String>> = parts.map(|part| [&blank[..], &[part]].concat()).collect();
        std::iter::once(row).chain(more)
    });
    let headings: Vec<(String, Align)> = columns.iter().map(|(name, _)| heading(name)).collect();
    render(&headings, &wrapped.collect::<Vec<_>>())
}

fn heading(name: &str) -> (String, Align) {
    match name.strip_prefix('>') {
        Some(name) => (name.to_owned(), Align::Right),
        None => (name.to_owned(), Align::Left),
    }
}

fn nodes(view: &ClusterView, width: usize) -> String {
    let row = |node: &NodeView| {
        let figure = |text: String| if node.reports { text } else { "-".to_owned() };
        let active = if view.active_master.as_deref() == Some(node.name.as_str()) { " (active)" } else { "" };
        let tasks = match node.standby_tasks {
            0 => node.tasks.to_string(),
            standby => format!("{}+{standby}", node.tasks),
        };
        let has_all = Role::ALL.iter().all(|role| node.roles.iter().any(|own| own == role.name()));
        vec![
            format!("{}{active}", node.name),
            if node.stopped { "stopped" } else { node.state.name() }.to_owned(),
            if node.version.is_empty() { "-".to_owned() } else { node.version.clone() },
            tasks,
            figure(format!("{:.0}% of {}", node.load * 100.0, node.cores)),
            figure(size(node.resident_bytes)),
            node.http.trim_start_matches("http://").to_owned(),
            if has_all { "all".to_owned() } else { node.roles.join(", ") },
        ]
    };
    let columns = [
        ("node", 0),
        ("state", 0),
        ("version", 1),
        (">tasks", 3),
        (">load", 2),
        (">memory", 4),
        ("address", 5),
        ("roles", 0),
    ];
    fitted(&columns, view.nodes.iter().map(row).collect(), width)
}

fn masters(view: &ClusterView, width: usize) -> String {
    let row = |master: &MasterView| {
        let state = match master {
            MasterView { active: true, .. } => "active",
            MasterView { reachable: false, .. } => "not reachable",
            MasterView { votes: false, .. } => "catching up",
            _ => "standby",
        };
        vec![master.node.clone().unwrap_or_else(|| "-".to_owned()), master.address.clone(), state.to_owned()]
    };
    let rows: Vec<_> = view.masters.iter().map(row).collect();
    let active = view.active_master.as_deref().unwrap_or("none");
    let first = format!("active master {active}, term {}\n", view.term);
    // A single master is the node that the line names.
    if rows.len() < 2 { first } else { first + &fitted(&[("master", 0), ("address", 0), ("state", 0)], rows, width) }
}

fn tiers(view: &ClusterView, width: usize) -> String {
    let bytes = |bytes: Option<u64>| bytes.map(size).unwrap_or_default();
    let row = |tier: &TierView| {
        vec![
            tier.tier.clone(),
            tier.kind.clone(),
            tier.state().to_owned(),
            tier.policy.clone(),
            count(tier.calls),
            bytes(tier.used_bytes),
            bytes(tier.limit_bytes),
            clock(&tier.since, &view.now),
        ]
    };
    let columns = [
        ("tier", 0),
        ("kind", 3),
        ("mode", 0),
        ("policy", 2),
        (">calls/s", 1),
        (">used", 4),
        (">limit", 5),
        ("since", 0),
    ];
    fitted(&columns, view.tiers.iter().map(row).collect(), width)
}

fn partitions(view: &ClusterView, is_whole: bool, width: usize) -> String {
    let all = rows(view);
    let shown = if is_whole { all } else { worst(&all, WORST) };
    let row = |row: &PartitionRow<'_>| {
        vec![
            row.partition.to_string(),
            row.owner().unwrap_or("none").to_owned(),
            row.standby().unwrap_or("-").to_owned(),
            row.gate.and_then(|task| task.owner.clone()).unwrap_or_else(|| "none".to_owned()),
            row.compute.map(|task| task.epoch.to_string()).unwrap_or_default(),
            grouped(row.lag()),
            row.gaps().to_string(),
            row.age_ms.map_or_else(|| "-".to_owned(), |age_ms| duration(age_ms as f64)),
            if row.trouble.is_empty() { "running".to_owned() } else { row.trouble.clone() },
        ]
    };
    let counts = view.task_counts().into_iter();
    let counts = counts.map(|((kind, state), count)| format!("{} {} {}", count, kind.name(), state.name()));
    let tasks = wrap(&format!("tasks: {}", counts.collect::<Vec<_>>().join(", ")), width).join("\n");
    if shown.is_empty() {
        return format!("{tasks}\npartitions: all {} run, none lags\n", view.partitions);
    }
    let columns = [
        (">partition", 0),
        ("owner", 0),
        ("standby", 3),
        ("gate", 2),
        (">epoch", 6),
        (">lag", 1),
        (">gaps", 4),
        (">age", 5),
        ("state", 0),
    ];
    format!("{tasks}\n{}", fitted(&columns, shown.iter().map(row).collect(), width))
}

fn incidents(view: &ClusterView, width: usize) -> String {
    let open = view.incidents.iter().filter(|incident| incident.closed.is_none());
    let row = |incident: &IncidentView| {
        vec![clock(&incident.opened, &view.now), incident.subject.clone(), incident.text.clone()]
    };
    let mut rows: Vec<_> = open.map(row).collect();
    if rows.is_empty() {
        return "incidents: none open\n".to_owned();
    }
    let more = rows.len().saturating_sub(INCIDENTS_MOST);
    rows.truncate(INCIDENTS_MOST);
    let table = fitted(&[("open since", 1), ("about", 0), ("incident", 0)], rows, width);
    if more == 0 { table } else { format!("{table}and {more} more: GET /api/v1/incidents\n") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_admin::status::fixture_tests::{NOW_MS, about, broken, healthy};

    fn shown(state: &holdfast_net::control::ClusterState, width: usize) -> String {
        tables(&ClusterView::of(state, about(64, NOW_MS)), false, width)
    }

    #[test]
    fn every_line_fits_the_terminal_and_answers_come_first() {
        for width in [60, 80, 120] {
            for state in [healthy(4, 64, NOW_MS), broken(4, 64, NOW_MS)] {
                let text = shown(&state, width);
                let wide: Vec<&str> = text.lines().filter(|line| line.chars().count() > width).collect();
                assert!(wide.is_empty(), "{width}: {wide:#?}");
                // Wrapped lines are indented further.
                let facts = text.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   "));
                let names: Vec<&str> = facts.take(2).filter_map(|line| line.split_whitespace().next()).collect();
                assert_eq!(names, ["answers", "rows"], "{text}");
                assert!(text.contains("slave-4") && text.contains("master-3"), "{text}");
                assert!(text.lines().any(|line| line.starts_with("slave-1") && line.contains("0.1.0")), "{text}");
            }
        }
        assert!(shown(&healthy(4, 64, NOW_MS), 80).starts_with("shop: all is well\n  answers  exact, 420 ms old\n"));
    }
}
