//! The page's alerts, and its box for queries: the metric tables, a query, its answer and quality. Pure.
//!
//! Invariant: nothing here comes from the document, so updates of the page leave the reader's query and answer alone. The
//! script fills it from the API, as any other client would.

use maud::{Markup, html};

use crate::status::view::{ClusterView, NodeView};

fn does_query(node: &&NodeView) -> bool {
    node.roles.iter().any(|role| role == "query")
}

/// Does the node that shows the page?
pub fn answers_queries(view: &ClusterView) -> bool {
    view.nodes.iter().filter(does_query).any(|node| node.name == view.answered_by)
}

/// `may_get`: does the viewer's token allow this path?
pub fn numbers(view: &ClusterView, may_get: &dyn Fn(&str) -> bool) -> Markup {
    let is_here = answers_queries(view);
    let others = view.nodes.iter().filter(does_query).filter(|node| !node.http.is_empty());
    html! {
        @if is_here && may_get("/api/v1/alerts") {
            section #alerts.card.of-alerts aria-labelledby="alerts-title" hidden {
                h2 #alerts-title { "Alerts" }
                p {}
                div.wide tabindex="0" role="region" aria-label="Alerts, a scrollable table" {
                    table.stack {
                        caption.hidden { "Alerts with their states" }
                        thead { tr { @for name in ["Alert", "State", "Every", "Detail"] { th scope="col" { (name) } } } }
                        tbody {}
                    }
                }
            }
        }
        @if may_get("/api/v1/queries") {
            section.card.of-numbers aria-labelledby="numbers-title" {
                h2 #numbers-title { "Numbers" }
                @if is_here {
                    p { a href="explore" { "Explore them as charts" } }
                    noscript {
                        p { "The box for queries needs JavaScript. In a terminal: " code { "holdfast query \"select * from …\"" } }
                    }
                    form #ask data-timezone=(view.timezone) hidden {
                        p #metric-tables {}
                        label for="sql" { "Query" }
                        textarea #sql rows="2" spellcheck="false" autocapitalize="off" {}
                        button { "Run" }
                        p #quality role="status" {}
                        div #answer.wide tabindex="0" role="region" aria-label="Answer, a scrollable table" {}
                    }
                    details #ahead hidden {
                        summary { "Precomputed queries" }
                        div.wide tabindex="0" role="region" aria-label="Precomputed queries, a scrollable table" {}
                    }
                } @else {
                    p {
                        "The box for queries is on the pages of the nodes that answer them:"
                        @for node in others { " " a href={ (node.http) "/" } { (node.name) } }
                    }
                }
            }
        }
    }
}
