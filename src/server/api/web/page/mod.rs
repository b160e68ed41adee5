//! The status page. Every member serves a view of the whole cluster on its client port.
//!
//! | path | response |
//! |---|---|
//! | `/` | the page, which loads `/page.css`, `/icon.svg`, `/page.js` and a script for each of its parts |
//! | `/events` | server-sent events with each member's status |
//! | `/status` | this member's status in JSON |
//! | `/shards` | the data groups of a sharded cluster in JSON, which `/groups.js` adds to the page |
//!
//! The browser connects to one member, which polls the others ([`events`]). The page therefore works through
//! a tunnel to one port, and a slow member does not delay the rest. It is read-only and shows no keys or
//! values. Each member keeps its own requests of the last minutes (`sampler`).

pub mod events;
pub(super) mod sampler;

use std::sync::Arc;

use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use tonic::body::Body;

use super::Web;
use super::response::{TEXT, text};
pub use crate::server::node::monitor::report::Reporter;

/// Nothing but what a page's own server has may be loaded by it, and no other page may hold it.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The page itself.
pub const PAGE: &str = include_str!("page.html");

/// A file that belongs to a page.
#[must_use]
pub fn file(content_type: &'static str, content: impl Into<String>) -> Response<Body> {
    let mut response = text(StatusCode::OK, content_type, content);
    let fields = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    response
        .headers_mut()
        .extend(fields.map(|(name, value): (HeaderName, _)| (name, HeaderValue::from_static(value))));
    response
}

/// The files of the status page, by their paths.
#[must_use]
pub fn files(path: &str) -> Option<Response<Body>> {
    Some(match path {
        "/" => file("text/html; charset=utf-8", PAGE),
        "/page.css" => file("text/css; charset=utf-8", include_str!("page.css")),
        "/page.js" => file(SCRIPT, include_str!("page.js")),
        "/chart.js" => file(SCRIPT, include_str!("chart.js")),
        "/findings.js" => file(SCRIPT, include_str!("findings.js")),
        "/format.js" => file(SCRIPT, include_str!("format.js")),
        "/links.js" => file(SCRIPT, include_str!("links.js")),
        "/logs.js" => file(SCRIPT, include_str!("logs.js")),
        "/overview.js" => file(SCRIPT, include_str!("overview.js")),
        "/usage.js" => file(SCRIPT, include_str!("usage.js")),
        "/icon.svg" => file("image/svg+xml", include_str!("icon.svg")),
        _ => return None,
    })
}

impl Web {
    fn events(&self) -> Response<Body> {
        let router = Arc::clone(&self.router);
        let mut known = Vec::new();
        let mut changed = move || {
            let mut members = router.member.client.members();
            // Events identify a member by its name, which it may lack until its first start.
            for member in members.iter_mut().filter(|member| member.note.name.is_empty()) {
                member.note.name = format!("member {:x}", member.id.0);
            }
            // A replacement may have the name of its predecessor.
            let current = Vec::from_iter(members.iter().map(|member| (member.id, member.note.name.clone())));
            if current == known {
                return None;
            }
            known = current;
            Some(Vec::from_iter(members.into_iter().map(|member| router.member.contact(member))))
        };
        self.viewers.follow(changed().unwrap_or_default(), changed)
    }

    /// Answers what a browser asks for.
    pub(crate) async fn browse(&self, path: &str) -> Response<Body> {
        if let Some(shards) = self.router.backend.shards() {
            match path {
                "/" => {
                    let script = "<script type=\"module\" src=\"/groups.js\"></script>\n</head>";
                    return file("text/html; charset=utf-8", PAGE.replace("</head>", script));
                }
                "/groups.js" => return file(SCRIPT, include_str!("groups.js")),
                "/shards" => {
                    let Some(report) = shards.report().await else {
                        return text(
                            StatusCode::SERVICE_UNAVAILABLE,
                            TEXT,
                            "the member has no shard map yet\n",
                        );
                    };
                    return file(
                        "application/json",
                        serde_json::to_string(&report).expect("it has only string keys"),
                    );
                }
                _ => {}
            }
        }
        match path {
            "/status" => match self.router.member.reporter.report().await {
                Some(status) => file("application/json", status.to_string()),
                None => text(StatusCode::SERVICE_UNAVAILABLE, TEXT, "the member is overloaded or stopping\n"),
            },
            "/events" => self.events(),
            path => files(path).unwrap_or_else(|| text(StatusCode::NOT_FOUND, TEXT, "not found\n")),
        }
    }
}
