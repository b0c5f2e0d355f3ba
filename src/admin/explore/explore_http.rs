//! `GET /explore`: the numbers as charts; and `GET /api/v1/session`, which tells that page who is looking.
//!
//! Invariant: the page has no data, so it needs no token. Its scripts ask the API as any client would. Only our own pages and those of
//! `[http] cors_origins` can embed it.

use std::sync::Arc;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::Clock;
use maud::{DOCTYPE, Markup, html};
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::auth_http::RequestAuthorizer;
use crate::access::clients::SiteOrigin;
use crate::assets_http::{self, asset};
use crate::shell::{self, Page};

/// The dashboard's modules that this page loads.
const COMPONENTS: [&str; 11] =
    ["captions", "client", "decimals", "dom", "download", "figures", "filters", "locale", "plot", "quality", "series"];

pub struct ExploreState {
    pub is_demo: bool,
}

/// What the request's token allows.
#[derive(Debug, Serialize, ToSchema)]
pub struct SessionDocument {
    /// The token's name or subject. Null: there are no tokens.
    name: Option<String>,
    /// The only partition keys that it may see. Null: all.
    keys: Option<Vec<String>>,
    sees_rows: bool,
    is_operator: bool,
    timezone: Option<String>,
    /// The node's time, Unix milliseconds.
    now_ms: i64,
    /// The node runs `holdfast up --demo`.
    is_demo: bool,
}

/// Needs `web::Data` of `ExploreState` and `RequestAuthorizer`.
pub fn routes(config: &mut web::ServiceConfig) {
    config.route("/explore", web::get().to(explore)).route("/api/v1/session", web::get().to(session));
}

/// Says what the request's token allows.
#[utoipa::path(get, path = "/api/v1/session", tag = "query", responses((status = 200, description = "The caller", body = SessionDocument)))]
pub async fn session(request: HttpRequest, state: web::Data<ExploreState>) -> HttpResponse {
    let caller = request.extensions().get::<Arc<Caller>>().cloned().unwrap_or_else(Caller::local);
    HttpResponse::Ok().insert_header((header::CACHE_CONTROL, "no-store")).json(SessionDocument {
        name: caller.tenant.map(|_| caller.name.clone()),
        keys: caller.only.as_ref().map(|only| only.keys().iter().map(ToString::to_string).collect()),
        sees_rows: caller.sees_rows,
        is_operator: caller.is_operator,
        timezone: caller.timezone.map(|zone| zone.name().to_owned()),
        now_ms: Clock::System.now_ms(),
        is_demo: state.is_demo,
    })
}

async fn explore(authorizer: web::Data<RequestAuthorizer>) -> HttpResponse {
    let policy = authorizer.policy();
    let framed_by: Vec<&str> = ["'self'"].into_iter().chain(policy.origins.iter().map(SiteOrigin::as_str)).collect();
    assets_http::page(StatusCode::OK, page(), &framed_by.join(" "))
}

fn page() -> Markup {
    let files = html! {
        link rel="stylesheet" href=(asset("dashboard/dashboard.css"));
        link rel="stylesheet" href=(asset("explore/explore.css"));
        (assets_http::preloads(&["shell/", "explore/"]))
        @for name in COMPONENTS { link rel="modulepreload" href=(asset(&format!("dashboard/{name}.js"))); }
        script type="module" src=(asset("explore/main.js")) {}
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            (assets_http::head("Explore – holdfast", &files))
            body {
                (shell::header(Page::Explore, None, &asset("icon.svg"), &html! { div #seller hidden {} }))
                noscript { p.card { "This page needs JavaScript. In a terminal: " code { "holdfast query \"show tables\"" } } }
                p #trouble .card role="alert" hidden {}
                main #main .dashboard hidden { (controls()) (numbers()) (details()) }
            }
        }
    }
}

fn controls() -> Markup {
    html! {
        form #controls aria-label="What to show" {
            label #metric-field { span { "Metric" } select #metric {} }
            div #spans .segments role="group" aria-label="Span" {}
            div.dates {
                label { span { "From" } input #from type="date" required; }
                label { span { "To" } input #to type="date" required; }
            }
            div #key-field hidden {}
        }
        ul #filters aria-label="Filters" {}
    }
}

fn numbers() -> Markup {
    html! {
        div #figures .figures role="group" aria-label="Totals; choose one for the chart" {}
        p #figures-note .quiet {}
        section.card.wide aria-labelledby="chart-title" {
            div.heading {
                h1 #chart-title {}
                p #verdict {}
                div #windows .segments role="group" aria-label="Window" {}
                label.check { input #compare type="checkbox"; "Span before" }
                button #as-table .square type="button" aria-pressed="false" aria-label="Show as a table" title="Show as a table" {}
                button #download type="button" { "CSV" }
            }
            p #fallback {}
            div #chart {}
            ul #reasons aria-label="What is not exact, and why" {}
        }
        section #drills .card aria-labelledby="drills-title" hidden {
            h2 #drills-title { "Break something" }
            p.quiet { "Simulate a tier's outage for 20 seconds. The chart shows how that affects its numbers." }
            div #drill-buttons {}
            div #drill-words role="status" {}
        }
    }
}

fn details() -> Markup {
    html! {
        section #rows .card aria-labelledby="rows-title" hidden {
            div.heading {
                h2 #rows-title tabindex="-1" {}
                button #rows-download type="button" { "CSV" }
                button #rows-close type="button" { "Close" }
            }
            div #rows-answer {}
        }
        div.pair {
            section #breakdown .card aria-labelledby="breakdown-title" {
                div.heading { h2 #breakdown-title {} select #by aria-label="Group column" {} }
                div #breakdown-answer {}
            }
            section #leaders .card aria-labelledby="leaders-title" {
                div.heading { h2 #leaders-title {} }
                div #leaders-answer {}
            }
        }
        section #views .card aria-labelledby="views-title" hidden {
            div.heading {
                h2 #views-title { "Views" }
                select #view aria-label="View" {}
                label #view-by-field { span { "Group by" } select #view-by {} }
                label #view-sum-field { span { "Add up" } select #view-sum {} }
                button #view-download type="button" { "CSV" }
            }
            div #view-answer {}
            div #view-note .quiet {}
        }
        details #sql-panel .card {
            summary { "SQL" }
            form #sql-form {
                textarea #sql rows="6" spellcheck="false" autocapitalize="off" aria-label="SQL" {}
                button.primary { "Run" }
                button #sql-download type="button" { "CSV" }
                button #sql-reset type="button" { "The chart’s query" }
            }
            div #sql-answer {}
        }
    }
}
