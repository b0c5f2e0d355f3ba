//! What all pages share: one look, and the header that leads from one to another. Pure.
//!
//! Invariant: the header shows no link to a page that its viewer cannot open on this node.

use maud::{Markup, html};

use crate::access::login_http;

pub const STYLE: &str = include_str!("shell.css");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Page {
    Dashboard,
    Explore,
    Status,
}

impl Page {
    const ALL: [Self; 3] = [Self::Dashboard, Self::Explore, Self::Status];

    fn path(self) -> &'static str {
        match self {
            Self::Dashboard => "dashboard",
            Self::Explore => "explore",
            Self::Status => "./",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Dashboard => "Dashboard",
            Self::Explore => "Explore",
            Self::Status => "Status",
        }
    }
}

pub struct Viewer<'a> {
    /// `None`: there are no tokens.
    pub name: Option<&'a str>,
    pub pages: &'a [Page],
}

/// `viewer`: `None` on a page that is served without a token; header.js then shows what applies. `tools`: the page's own.
pub fn header(current: Page, viewer: Option<&Viewer<'_>>, icon: &str, tools: &Markup) -> Markup {
    let name = viewer.and_then(|viewer| viewer.name);
    let is_unknown = viewer.is_none();
    let pages = viewer.map_or(&Page::ALL[..], |viewer| viewer.pages);
    html! {
        header #top hidden[is_unknown] {
            p.brand { img src=(icon) alt="" width="24" height="24"; b { "holdfast" } }
            nav aria-label="Pages" {
                @for page in Page::ALL.into_iter().filter(|page| pages.contains(page)) {
                    @let is_current = page == current;
                    a href=(page.path()) aria-current=[is_current.then_some("page")] hidden[is_unknown && !is_current] {
                        (page.name())
                    }
                }
            }
            div #page-tools { (tools) }
            @if is_unknown || name.is_some() {
                form #logout method="post" action="logout" hidden[is_unknown] {
                    span #who { (name.unwrap_or_default()) }
                    button { "Log out" }
                }
                (login_http::forms_script(""))
            }
        }
    }
}
