//! `GET /embed.js` and `/embed/…`: the element `<holdfast-dashboard>` for other sites; and `GET /dashboard`, a page with it.
//!
//! Invariant: none of them has data, so they need no token. All are compiled into the binary, and load nothing from other hosts.

use std::sync::LazyLock;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_runtime::problem::Problem;
use maud::{DOCTYPE, html};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::access::auth_http::RequestAuthorizer;
use crate::access::clients::SiteOrigin;
use crate::assets_http::{self, asset};
use crate::shell::{self, Page};

/// The element's modules.
const MODULES: [(&str, &str); 21] = [
    ("actions.js", include_str!("actions.js")),
    ("address.js", include_str!("address.js")),
    ("captions.js", include_str!("captions.js")),
    ("client.js", include_str!("client.js")),
    ("decimals.js", include_str!("decimals.js")),
    ("dialog.js", include_str!("dialog.js")),
    ("dom.js", include_str!("dom.js")),
    ("download.js", include_str!("download.js")),
    ("element.js", include_str!("element.js")),
    ("figures.js", include_str!("figures.js")),
    ("filters.js", include_str!("filters.js")),
    ("layout.js", include_str!("layout.js")),
    ("locale.js", include_str!("locale.js")),
    ("pages.js", include_str!("pages.js")),
    ("plot.js", include_str!("plot.js")),
    ("quality.js", include_str!("quality.js")),
    ("rows.js", include_str!("rows.js")),
    ("series.js", include_str!("series.js")),
    ("table.js", include_str!("table.js")),
    ("tiles.js", include_str!("tiles.js")),
    ("why.js", include_str!("why.js")),
];
const WORDS: [(&str, &str); 2] =
    [("en.json", include_str!("words/en.json")), ("zh.json", include_str!("words/zh.json"))];
pub(crate) const STYLE: &str = include_str!("dashboard.css");

pub(crate) fn files() -> impl Iterator<Item = (&'static str, &'static str)> {
    MODULES.into_iter().chain(WORDS)
}

/// Changes with any of the files, so that browsers can cache the modules for ever.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let all: String = files().map(|(_, content)| content).chain([STYLE]).collect();
    format!("{:x}", xxh3_64(all.as_bytes()))
});

/// It names every module, so that a browser loads them at once. It carries the style and the words, which saves a round
/// trip, and a site's Content-Security-Policy needs no `style-src` for holdfast.
static LOADER: LazyLock<String> = LazyLock::new(|| {
    let folder = format!("./embed/{}", *VERSION);
    let imports = MODULES.map(|(name, _)| format!("import \"{folder}/{name}\";\n")).concat();
    let words = WORDS.map(|(name, content)| format!("{}: {content}", name.trim_end_matches(".json"))).join(",");
    format!(
        "{imports}import {{ define }} from \"{folder}/element.js\";\ndefine({}, {{{words}}});\n",
        Value::from(STYLE)
    )
});

/// Needs `web::Data` of `RequestAuthorizer`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .route("/dashboard", web::get().to(page))
        .route("/embed.js", web::get().to(loader))
        .route("/embed/{name}", web::get().to(file))
        .route("/embed/{version}/{name}", web::get().to(file));
}

async fn loader(request: HttpRequest) -> HttpResponse {
    respond(&request, "embed.js", LOADER.as_str())
}

async fn file(request: HttpRequest) -> Result<HttpResponse, Problem> {
    let wanted = request.match_info().get("name");
    let (name, content) = files().find(|(name, _)| Some(*name) == wanted).ok_or_else(|| {
        let detail = "there is no such file; the element is /embed.js, and the client /embed/client.js";
        Problem::new(StatusCode::NOT_FOUND, "not-found", "There is nothing here", detail)
    })?;
    Ok(respond(&request, name, content))
}

fn respond(request: &HttpRequest, name: &str, content: &'static str) -> HttpResponse {
    let tag = format!("\"{}\"", *VERSION);
    // During an upgrade, the loader may have come from a node of another version.
    let is_lasting = request.match_info().get("version") == Some(VERSION.as_str());
    let known = request.headers().get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    let is_known = known.is_some_and(|known| known.contains(&tag));
    let mut response = if is_known { HttpResponse::NotModified() } else { HttpResponse::Ok() };
    response
        .content_type(if name.ends_with(".js") { "text/javascript; charset=utf-8" } else { "application/json" })
        .insert_header((header::CACHE_CONTROL, if is_lasting { "max-age=31536000, immutable" } else { "no-cache" }))
        .insert_header((header::ETAG, tag))
        // On a site that is not listed, the element can then say what is wrong. Its requests for data are still refused.
        .insert_header((header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if is_known { response.finish() } else { response.body(content) }
}

async fn page(authorizer: web::Data<RequestAuthorizer>) -> HttpResponse {
    let address = |name: &str| format!("embed/{}/{name}", *VERSION);
    let files = html! {
        @for (name, _) in MODULES { link rel="modulepreload" href=(address(name)); }
        script type="module" src="embed.js" {}
        (assets_http::preloads(&["shell/"]))
        script type="module" src=(asset("dashboard/page.js")) {}
    };
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            (assets_http::head("Dashboard – holdfast", &files))
            body {
                (shell::header(Page::Dashboard, None, &asset("icon.svg"), &html! { div #seller hidden {} }))
                noscript { p.card { "This page needs JavaScript." } }
                main #main {}
            }
        }
    };
    let policy = authorizer.policy();
    let framed_by: Vec<&str> = ["'self'"].into_iter().chain(policy.origins.iter().map(SiteOrigin::as_str)).collect();
    assets_http::page(StatusCode::OK, page, &framed_by.join(" "))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// Each key with the placeholders of its text.
    fn placeholders(file: &str) -> BTreeMap<String, BTreeSet<String>> {
        let words: BTreeMap<String, Value> = serde_json::from_str(file).unwrap();
        let names = |entry: &Value| {
            let text = entry.get("other").unwrap_or(entry).as_str().unwrap();
            text.split('{').skip(1).map(|rest| rest.split('}').next().unwrap().to_owned()).collect()
        };
        words.iter().map(|(key, entry)| (key.clone(), names(entry))).collect()
    }

    #[test]
    fn every_language_has_the_keys_and_placeholders_of_english() {
        for (name, file) in &WORDS[1..] {
            assert_eq!(placeholders(file), placeholders(WORDS[0].1), "{name}");
        }
    }
}
