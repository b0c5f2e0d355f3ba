//! `GET /assets/{name}`: the scripts and styles of `/explore` and the login, and what both pages have in common.
//!
//! Invariant: all are compiled into the binary. A page loads nothing from other hosts, and has no inline scripts or styles.

use std::sync::LazyLock;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpResponse, web};
use holdfast_runtime::problem::Problem;
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

const FILES: [(&str, &str); 14] = [
    ("icon.svg", crate::status::page::ICON),
    ("explore.css", include_str!("explore/explore.css")),
    ("api.js", include_str!("explore/api.js")),
    ("chart.js", include_str!("explore/chart.js")),
    ("days.js", include_str!("explore/days.js")),
    ("drills.js", include_str!("explore/drills.js")),
    ("main.js", include_str!("explore/main.js")),
    ("panels.js", include_str!("explore/panels.js")),
    ("quality.js", include_str!("explore/quality.js")),
    ("queries.js", include_str!("explore/queries.js")),
    ("selection.js", include_str!("explore/selection.js")),
    ("views.js", include_str!("explore/views.js")),
    ("uplot.js", include_str!("explore/vendor/uplot.js")),
    ("uplot.css", include_str!("explore/vendor/uplot.css")),
];

/// Changes with any of the files, so that browsers can cache them for ever. It is a folder, so scripts import each other within it.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{:x}", xxh3_64(FILES.map(|(_, content)| content).concat().as_bytes())));

pub fn routes(config: &mut web::ServiceConfig) {
    config.route("/assets/{version}/{name}", web::get().to(file));
}

/// A file's address.
pub fn asset(name: &str) -> String {
    format!("/assets/{}/{name}", *VERSION)
}

/// The scripts that `main.js` imports, so that a browser can load them all at once.
pub fn modules() -> impl Iterator<Item = String> {
    FILES.into_iter().filter(|(name, _)| name.ends_with(".js") && *name != "uplot.js").map(|(name, _)| asset(name))
}

async fn file(path: web::Path<(String, String)>) -> Result<HttpResponse, Problem> {
    let (version, name) = path.into_inner();
    let Some((_, content)) = FILES.into_iter().find(|(known, _)| *known == name) else {
        return Err(Problem::new(
            StatusCode::NOT_FOUND,
            "not-found",
            "There is nothing here",
            "no page has such a file",
        ));
    };
    let media = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "image/svg+xml",
    };
    // During an upgrade, the page may have come from a node of another version.
    let caching = if version == *VERSION { "max-age=31536000, immutable" } else { "no-store" };
    Ok(HttpResponse::Ok()
        .content_type(media)
        .insert_header((header::CACHE_CONTROL, caching))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(content))
}

pub fn head(title: &str, more: &Markup) -> Markup {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            meta name="color-scheme" content="light dark";
            title { (title) }
            link rel="icon" href=(asset("icon.svg")) type="image/svg+xml";
            (more)
            link rel="stylesheet" href=(asset("explore.css"));
        }
    }
}

/// `framed_by`: the sites that may embed it.
pub fn page(status: StatusCode, page: Markup, framed_by: &str) -> HttpResponse {
    let policy = format!(
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'self'; frame-ancestors {framed_by}"
    );
    HttpResponse::build(status)
        .content_type("text/html; charset=utf-8")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::CONTENT_SECURITY_POLICY, policy))
        .insert_header((header::REFERRER_POLICY, "same-origin"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(page.into_string())
}
