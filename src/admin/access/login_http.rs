//! The login for pages: `GET` and `POST /login`, `POST /logout`. The cookie holds the token itself, so every node knows it, and it ends
//! with the token.
//!
//! Invariant: scripts cannot read the cookie. No other site can log somebody in or out, or lead them away from here afterwards.

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use actix_web::{HttpRequest, HttpResponse, web};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_runtime::problem::Problem;
use maud::{DOCTYPE, Markup, html};
use serde::Deserialize;

use super::auth_http::{RequestAuthorizer, header_text, origin_forbidden};
use super::other_sites::SentHeaders;
use crate::assets_http::{self, asset};

const COOKIE: &str = "holdfast_login";
/// Browsers drop a longer cookie without a word.
const MOST_COOKIE_BYTES: usize = 4_000;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Login {
    token: String,
    /// Where to go afterwards.
    next: String,
}

/// Needs `web::Data<RequestAuthorizer>`.
pub fn routes(config: &mut web::ServiceConfig) {
    let show = async |login: web::Query<Login>| form(StatusCode::OK, "/login", &login.next, None);
    config
        .service(web::resource("/login").route(web::get().to(show)).route(web::post().to(log_in)))
        .service(web::resource("/logout").route(web::post().to(log_out)));
}

pub fn token_in_cookie(headers: &HeaderMap) -> Option<String> {
    let mut cookies =
        headers.get_all(header::COOKIE).filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(';'));
    let value = cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='))?;
    String::from_utf8(URL_SAFE_NO_PAD.decode(value).ok()?).ok()
}

/// Refuses a forged request. `SameSite` alone would let other ports and subdomains through.
pub fn check_own_page(headers: &HeaderMap) -> Result<(), Problem> {
    let is_own = SentHeaders(&|name| header_text(headers, name)).is_of_own_page();
    let detail = "a login counts only for holdfast's own pages; other sites and programs send `Authorization: Bearer TOKEN`. Behind a \
         proxy without TLS, it needs JavaScript, or the browser's host in `Host` or `X-Forwarded-Host`";
    if is_own { Ok(()) } else { Err(origin_forbidden(detail)) }
}

async fn log_in(
    request: HttpRequest,
    login: web::Form<Login>,
    authorizer: web::Data<RequestAuthorizer>,
) -> Result<HttpResponse, Problem> {
    check_own_page(request.headers())?;
    let (policy, token) = (authorizer.policy(), login.token.trim());
    let refuse = |status, reason: &str| Ok(form(status, "/login", &login.next, Some(reason)));
    if policy.access.is_open() {
        return refuse(StatusCode::BAD_REQUEST, "this cluster has no tokens, so its pages need no login");
    }
    let grant = authorizer.authenticate(&policy.access, token);
    let grant = grant.inspect_err(|denial| authorizer.note_refusal(&policy, &request, None, denial));
    let grant = match grant.map_err(|denial| denial.problem()) {
        Ok(grant) => grant,
        Err(problem) if token.contains('.') => return refuse(problem.status, &problem.detail),
        Err(problem) => return refuse(problem.status, "this token is not valid for this cluster"),
    };
    let value = URL_SAFE_NO_PAD.encode(token);
    if value.len() > MOST_COOKIE_BYTES {
        return refuse(StatusCode::BAD_REQUEST, "the token is too long for a cookie; open /explore#token=… with it");
    }
    let home = if grant.allows("GET", "/") { "/" } else { "/explore" };
    let next = Some(login.next.as_str()).filter(|next| is_own_address(next) && *next != "/").unwrap_or(home);
    Ok(with_cookie(&request, &value, next))
}

async fn log_out(request: HttpRequest) -> Result<HttpResponse, Problem> {
    check_own_page(request.headers())?;
    Ok(with_cookie(&request, "; Max-Age=0", "/login"))
}

/// Browsers take `//host` and `/\host` for another site.
fn is_own_address(address: &str) -> bool {
    address.starts_with('/')
        && !address.starts_with("//")
        && address.chars().all(|it| it.is_ascii_graphic() && it != '\\')
}

fn with_cookie(request: &HttpRequest, value: &str, next: &str) -> HttpResponse {
    // The browser knows whether it uses TLS, be it to a proxy.
    let has_tls = request.headers().get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    // Lax, so that a link which somebody has shared opens without another login.
    let cookie = format!("{COOKIE}={value}; Path=/; HttpOnly; SameSite=Lax{}", if has_tls { "; Secure" } else { "" });
    HttpResponse::SeeOther()
        .insert_header((header::SET_COOKIE, cookie))
        .insert_header((header::LOCATION, format!(".{next}")))
        .finish()
}

/// For a page with the login's or the logout's form. `root`: as in `assets_http::head_below`.
pub fn forms_script(root: &str) -> Markup {
    html! { script type="module" src={ (root) (asset("access/forms.js")) } {} }
}

/// The login page, to be shown at `path`. `reason`: why the last token was refused.
pub fn form(status: StatusCode, path: &str, next: &str, reason: Option<&str>) -> HttpResponse {
    let root = "../".repeat(path.matches('/').count().saturating_sub(1));
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            (assets_http::head_below(&root, "Log in – holdfast", &forms_script(&root)))
            body.login {
                main.card {
                    h1 { img src={ (root) (asset("icon.svg")) } alt="" width="28" height="28"; "holdfast" }
                    form method="post" action={ (root) "login" } {
                        input type="hidden" name="next" value=(next);
                        label for="token" { "Token" }
                        input #token name="token" type="password" required autofocus autocomplete="current-password";
                        @if let Some(reason) = reason { p.refused role="alert" { "✖ " (reason) } }
                        button.primary { "Log in" }
                    }
                    p.quiet { "You get a token from the cluster's operator." }
                }
            }
        }
    };
    assets_http::page(status, page, "'none'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_to_no_other_site() {
        assert!(is_own_address("/explore?metric=gmv&keys=42"));
        for next in ["https://evil.example", "//evil.example", "/\\evil.example", "/\t/evil.example", "/\r\nX: y", ""] {
            assert!(!is_own_address(next), "{next}");
        }
    }
}
