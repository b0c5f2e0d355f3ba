//! `GET /assets/…`: the scripts and styles of `/explore`, `/dashboard` and the login, and what these pages have in common.
//!
//! Invariant: all are compiled into the binary. A page loads nothing from other hosts, and has no inline scripts or styles.

use std::sync::LazyLock;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpResponse, web};
use holdfast_runtime::problem::Problem;
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use crate::dashboard::dashboard_http;
use crate::shell;

/// Named as in the sources, so that the scripts' imports hold in both places.
const FILES: [(&str, &str); 21] = [
    ("icon.svg", crate::status::page::ICON),
    ("access/forms.js", include_str!("access/forms.js")),
    ("shell/shell.css", shell::STYLE),
    ("shell/header.js", include_str!("shell/header.js")),
    ("shell/sellers.js", include_str!("shell/sellers.js")),
    ("shell/session.js", include_str!("shell/session.js")),
    ("dashboard/dashboard.css", dashboard_http::STYLE),
    ("dashboard/page.js", include_str!("dashboard/page.js")),
    ("explore/explore.css", include_str!("explore/explore.css")),
    ("explore/api.js", include_str!("explore/api.js")),
    ("explore/days.js", include_str!("explore/days.js")),
    ("explore/drills.js", include_str!("explore/drills.js")),
    ("explore/main.js", include_str!("explore/main.js")),
    ("explore/panels.js", include_str!("explore/panels.js")),
    ("explore/quality.js", include_str!("explore/quality.js")),
    ("explore/queries.js", include_str!("explore/queries.js")),
    ("explore/requests.js", include_str!("explore/requests.js")),
    ("explore/selection.js", include_str!("explore/selection.js")),
    ("explore/stored.js", include_str!("explore/stored.js")),
    ("explore/timeline.js", include_str!("explore/timeline.js")),
    ("explore/views.js", include_str!("explore/views.js")),
];

/// With the dashboard's components.
fn files() -> impl Iterator<Item = (String, &'static str)> {
    let components = dashboard_http::files().map(|(name, content)| (format!("dashboard/{name}"), content));
    FILES.into_iter().map(|(name, content)| (name.to_owned(), content)).chain(components)
}

/// Changes with any of the files, so that browsers can cache them for ever. It is a folder, so scripts import each other within it.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{:x}", xxh3_64(files().map(|(_, content)| content).collect::<String>().as_bytes())));

pub fn routes(config: &mut web::ServiceConfig) {
    config.route("/assets/{version}/{name:.+}", web::get().to(file));
}

/// A file's address. Like all addresses in pages it is relative, since a proxy may serve them under a path.
pub fn asset(name: &str) -> String {
    format!("assets/{}/{name}", *VERSION)
}

/// Names the scripts of these folders, so that a browser can load them all at once.
pub fn preloads(folders: &[&str]) -> Markup {
    let is_wanted = |name: &String| name.ends_with(".js") && folders.iter().any(|folder| name.starts_with(folder));
    html! { @for name in files().map(|(name, _)| name).filter(is_wanted) { link rel="modulepreload" href=(asset(&name)); } }
}

async fn file(path: web::Path<(String, String)>) -> Result<HttpResponse, Problem> {
    let (version, name) = path.into_inner();
    let Some((_, content)) = files().find(|(known, _)| *known == name) else {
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
        Some("json") => "application/json",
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
    head_below("", title, more)
}

/// `root`: the way from the page's folder to the top, such as `../`.
pub fn head_below(root: &str, title: &str, more: &Markup) -> Markup {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            meta name="color-scheme" content="light dark";
            title { (title) }
            link rel="icon" href={ (root) (asset("icon.svg")) } type="image/svg+xml";
            link rel="stylesheet" href={ (root) (asset("shell/shell.css")) };
            (more)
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
