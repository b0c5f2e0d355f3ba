//! The status page: the `ClusterView` as HTML, in parts that are updated one by one while the page is open. Pure.
//!
//! Invariant: the page shows nothing that the document lacks, loads nothing from other hosts, and is complete without
//! scripts.

mod charts;
mod flow;
mod incidents;
mod line_chart;
mod map;
mod nodes;
mod numbers;
mod owner_colours;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::user_view;
use super::view::{ClusterView, Complaint, Level};
use crate::access::scopes::Grant;
use crate::format::clock;
use crate::shell::{self, Page, Viewer};

/// Files that the page loads.
pub const STYLE: &str = concat!(include_str!("../../shell/shell.css"), include_str!("page.css"));
pub const SCRIPT: &str = concat!(include_str!("page.js"), include_str!("numbers.js"), include_str!("alerts.js"));
pub const ICON: &str = include_str!("page.svg");

/// Without scripts, the page reloads this often.
const RELOAD_SECONDS: u32 = 10;

/// A part of the page that is updated on its own.
pub struct PagePart {
    /// The id of the element that holds it.
    pub id: &'static str,
    /// Its heading, if it is a section.
    title: Option<&'static str>,
    pub content: String,
}

/// All parts in their order.
pub fn parts(view: &ClusterView) -> Vec<PagePart> {
    let part = |id, title, content: Markup| PagePart { id, title, content: content.into_string() };
    vec![
        part("headline", None, headline(view)),
        part("advice", None, advice(view)),
        part("availability", Some("Availability"), availability(view)),
        part("flow", Some("Flow"), flow::flow(view)),
        part("charts", Some("Over time"), charts::charts(view)),
        part("partitions", Some("Partitions"), map::partitions(view)),
        part("nodes", Some("Nodes"), nodes::nodes(view)),
        part("masters", Some("Masters"), nodes::masters(view)),
        part("incidents", Some("Incidents"), incidents::incidents(view)),
        part("made", None, made(view)),
    ]
}

/// The browser tab's title: shows the state, too.
pub fn title(view: &ClusterView) -> String {
    match view.complaints.first() {
        None => format!("✓ {} – holdfast", view.name),
        Some(_) => format!("{} {} – {}", sign(view.level()), user_view::headline(view).as_title(), view.name),
    }
}

/// The whole page. `assets` is the version of its files. `grant`: `None` if there are no tokens.
pub fn page(view: &ClusterView, assets: &str, grant: Option<&Grant>) -> Markup {
    let may_get = |path: &str| grant.is_none_or(|grant| grant.allows("GET", path));
    let icon = format!("page.svg?{assets}");
    let has_numbers = numbers::answers_queries(view) && may_get("/api/v1/query");
    let viewer = Viewer {
        name: grant.map(|grant| grant.caller.name.as_str()),
        pages: if has_numbers { &[Page::Dashboard, Page::Explore, Page::Status] } else { &[Page::Status] },
    };
    let parts = parts(view);
    let content = |id: &str| {
        let part = parts.iter().find(|part| part.id == id);
        PreEscaped(part.map_or("", |part| part.content.as_str()))
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                noscript { meta http-equiv="refresh" content=(RELOAD_SECONDS); }
                title { (title(view)) }
                link rel="icon" href=(icon) type="image/svg+xml";
                link rel="stylesheet" href={ "page.css?" (assets) };
                script src={ "page.js?" (assets) } defer {}
            }
            body {
                a.skip href="#main" { "Skip to the cluster's state" }
                (shell::header(Page::Status, Some(&viewer), &icon, &tools(view, may_get("/docs/"))))
                main #main tabindex="-1" {
                    div #headline aria-live="polite" aria-atomic="true" { (content("headline")) }
                    section #advice aria-label="What is wrong and what to do" { (content("advice")) }
                    @for part in parts.iter().filter(|part| part.title.is_some()) {
                        section aria-labelledby={ (part.id) "-title" } class={ "card of-" (part.id) } {
                            h2 id={ (part.id) "-title" } { (part.title.unwrap_or_default()) }
                            div id=(part.id) { (PreEscaped(&part.content)) }
                        }
                        @if part.id == "flow" { (numbers::numbers(view, &may_get)) }
                    }
                }
                footer #made { (content("made")) }
            }
        }
    }
}

/// The page's own part of the header.
fn tools(view: &ClusterView, has_docs: bool) -> Markup {
    html! {
        p { b { (view.name) } }
        p #live data-state="still" {
            span.dot aria-hidden="true" {}
            span #live-words { noscript { "reloads every " (RELOAD_SECONDS) " s" } }
        }
        p.documents {
            @if has_docs { a href="docs/" { "API" } }
            a href="metrics" { "Metrics" }
            a href="api/v1/cluster" { "JSON" }
        }
    }
}

/// The level as one character.
pub fn sign(level: Level) -> &'static str {
    match level {
        Level::Good => "✓",
        Level::Warn => "▲",
        Level::Bad => "✖",
    }
}

/// What users get, then the cause if something is wrong.
fn headline(view: &ClusterView) -> Markup {
    let level = view.level();
    let fact = |name: &str, level: Level, words: String| {
        html! { li { span.sign aria-hidden="true" { (sign(level)) } span { b { (name) } " " (words) } } }
    };
    html! {
        div class={ "headline " (level.name()) } {
            span.sign aria-hidden="true" { (sign(level)) }
            div {
                h1 { (user_view::headline(view).as_title()) }
                ul.facts {
                    (fact("Answers:", view.answers.level(view), view.answers.words(view)))
                    (fact("Rows:", view.intake.level(view), view.intake.words(view)))
                    li {
                        span.sign aria-hidden="true" { (if view.redundancy.survives == Some(true) { "✓" } else { "ℹ" }) }
                        span { b { "Failover:" } " " (view.redundancy.words(view)) }
                    }
                }
                @if let Some(cause) = view.complaints.first() {
                    p.cause { strong { (cause.what) } (since(cause, view)) ". " (cause.advice) }
                }
            }
        }
    }
}

fn availability(view: &ClusterView) -> Markup {
    let level = if view.availability.budget_used > 1.0 { Level::Warn } else { Level::Good };
    html! {
        @match view.availability.words() {
            Some(words) => p { span.sign aria-hidden="true" { (sign(level)) } " " b { "Dashboards:" } " " (words) },
            None => p.quiet { "No dashboard has been asked for yet." },
        }
    }
}

/// What follows from the cause in the headline, then other causes, each with its consequences, then notes.
fn advice(view: &ClusterView) -> Markup {
    let causes = view.complaints.iter().filter(|complaint| complaint.follows_from.is_none());
    let follows = |cause: &Complaint| -> Vec<&Complaint> {
        view.complaints.iter().filter(|it| it.follows_from.as_ref() == Some(&cause.what)).collect()
    };
    html! {
        @for (index, cause) in causes.enumerate() {
            @let consequences = follows(cause);
            @if index > 0 { (item(cause, cause.level, view)) }
            // What to do about them is to end the cause.
            @if !consequences.is_empty() {
                div.follows {
                    strong { "What follows from it" }
                    ul { @for it in consequences { li { (it.what) span.quiet { (since(it, view)) } } } }
                }
            }
        }
        @for note in &view.notes { (item(note, Level::Good, view)) }
    }
}

fn item(complaint: &Complaint, level: Level, view: &ClusterView) -> Markup {
    let sign = if level == Level::Good { "ℹ" } else { sign(level) };
    html! {
        div class={ "item " (level.name()) } {
            span.sign aria-hidden="true" { (sign) }
            div { strong { (complaint.what) } span.quiet { (since(complaint, view)) } p { (complaint.advice) } }
        }
    }
}

fn since(complaint: &Complaint, view: &ClusterView) -> Markup {
    html! { @if let Some(since) = &complaint.since { " since " (time(since, view)) } }
}

fn made(view: &ClusterView) -> Markup {
    html! {
        p {
            "As of " time datetime=(view.now) { (clock(&view.now, &view.now)) }
            ", answered by " b { (view.answered_by) } ", holdfast " (view.version)
            ". Hours and days begin in " (view.timezone) "."
        }
    }
}

/// A short time for people, with the full one for machines.
pub fn time(at: &str, view: &ClusterView) -> Markup {
    html! { time datetime=(at) { (clock(at, &view.now)) } }
}

/// A state as a character and a word, so that nothing depends on its colour.
pub fn state(level: Level, word: &str) -> Markup {
    html! { span class={ "state " (level.name()) } { span aria-hidden="true" { (sign(level)) " " } (word) } }
}

#[cfg(test)]
mod tests;
