//! Keeps the pages of other sites away from a node without tokens. It listens on loopback, but browsers run there, too. Pure.
//!
//! Invariant: only what a page could have sent is refused, so programs and proxies need no setting.

use core::net::IpAddr;

use super::clients::SiteOrigin;

/// Nobody can register a name below these (RFC 6761, 6762, 8375, and ICANN's `.internal`).
const PRIVATE_DOMAINS: [&str; 6] = [".localhost", ".localdomain", ".local", ".internal", ".test", ".home.arpa"];
/// A browser sends these to another site only after a preflight.
const PREFLIGHTED_TYPES: [&str; 3] = ["application/json", "application/x-ndjson", "text/csv"];
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// A request's headers, by their names in lower case.
#[derive(Clone, Copy)]
pub struct SentHeaders<'a>(pub &'a dyn Fn(&'static str) -> Option<&'a str>);

/// Where a node is reached.
#[derive(Debug, Clone)]
pub struct OwnAddress {
    pub machine: Option<String>,
    pub port: u16,
}

impl SentHeaders<'_> {
    fn has_any(self, names: &[&'static str]) -> bool {
        names.iter().any(|name| self.0(name).is_some())
    }

    /// Has one of holdfast's pages sent it?
    pub fn is_of_own_page(self) -> bool {
        match self.0("sec-fetch-site") {
            Some(site) => site == "same-origin",
            // Browsers send that header only over TLS and to loopback. No page of another site can set the others:
            // no preflight allows them.
            None if self.0("holdfast-page").is_some() => true,
            None => (self.0("origin").and_then(|origin| origin.split_once("://")))
                .is_some_and(|(_, host)| [self.0("host"), self.0("x-forwarded-host")].contains(&Some(host))),
        }
    }

    /// Is this POST from a page that is not listed, and of a kind that browsers send without a preflight?
    pub fn is_forged_post(self, listed: &[SiteOrigin]) -> bool {
        let Some(origin) = self.0("origin") else { return false };
        let media = self.0("content-type").and_then(|it| it.split(';').next()).unwrap_or_default().trim();
        !(PREFLIGHTED_TYPES.iter().any(|known| known.eq_ignore_ascii_case(media))
            || self.is_of_own_page()
            || listed.iter().any(|site| site.allows(origin.as_bytes())))
    }

    /// Has a proxy passed it on? A page can add a proxy's headers for its own site, but cannot remove the browser's.
    pub fn is_of_proxy(self, is_peer_trusted: bool) -> bool {
        let is_browser = self.has_any(&["origin", "accept-language"])
            || self.0("user-agent").is_some_and(|it| it.starts_with("Mozilla/"));
        self.has_any(&PROXY_HEADERS) && (is_peer_trusted || !is_browser)
    }
}

impl OwnAddress {
    /// Could this `Host` be a site whose name was made to resolve to loopback (DNS rebinding)? With another port, it is a proxy's.
    pub fn may_be_rebound(&self, host: &str, listed: &[SiteOrigin]) -> bool {
        let (name, port) = host.rsplit_once(':').unwrap_or((host, "80"));
        if port.parse() != Ok(self.port) || !name.contains('.') || name.parse::<IpAddr>().is_ok() {
            return false;
        }
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let is_listed =
            |site: &SiteOrigin| site.as_str().split_once("://").is_some_and(|(_, it)| it.eq_ignore_ascii_case(host));
        !(name == "localhost"
            || name.starts_with('[')
            || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            || self.machine.as_ref().is_some_and(|machine| machine.eq_ignore_ascii_case(&name))
            || listed.iter().any(is_listed))
    }
}
