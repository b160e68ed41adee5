//! The status page: every member shows the whole cluster to a browser, on the port that it has for clients.
//!
//! | path | answer |
//! |---|---|
//! | `/` | the page; `/page.css`, `/page.js` and `/icon.svg` belong to it |
//! | `/events` | server-sent events: how each member is, whenever that changes |
//! | `/status` | how this member is, in JSON |
//!
//! Browsers ask one member alone, and that one asks the others ([`events`]): so the page works through a tunnel to one port,
//! and a member that is slow or dead delays nobody. The page holds no keys and no values, and changes nothing.
//!
//! Left out: members that join while somebody looks. They appear when the page is loaded again.

pub mod events;

use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde::Serialize;
use serde_json::Value;
use tonic::body::Body;

use self::events::{Place, Source};
use super::Api;
use super::http::{TEXT, text};
use crate::kv::View;
use crate::node::client::Client;
use crate::node::digest::Digests;
use crate::node::notes::Listed;
use crate::node::quota::Filling;
use crate::node::status::Follower;

/// Nothing but what a page's own server has may be loaded by it, and no other page may hold it.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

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
        "/page.js" => file("text/javascript; charset=utf-8", include_str!("page.js")),
        "/icon.svg" => file("image/svg+xml", include_str!("icon.svg")),
        _ => return None,
    })
}

/// The body of `/status`.
#[derive(Serialize)]
struct MemberStatus {
    id: u64,
    role: String,
    votes: bool,
    term: u64,
    leader: Option<u64>,
    last: u64,
    commit: u64,
    applied: u64,
    snapshot: u64,
    revision: u64,
    /// The terms of the last entries, up to index `last`.
    terms: Vec<u64>,
    /// By member id. Empty unless this member leads.
    followers: BTreeMap<u64, FollowerStatus>,
    has_room: bool,
    is_store_full: bool,
    hash: Option<StoreHash>,
}

#[derive(Serialize)]
struct FollowerStatus {
    matched: u64,
    heard: bool,
    takes_snapshot: bool,
}

/// The hash of all keys and values at an applied index.
#[derive(Serialize)]
struct StoreHash {
    applied: u64,
    keys: u32,
}

/// Reports the status of the local member.
#[derive(Clone)]
pub struct Reporter {
    client: Client,
    digests: Digests,
}

impl Reporter {
    pub(super) fn new(client: Client) -> Reporter {
        Reporter { digests: Digests::start(client.clone()), client }
    }

    /// The member's [`MemberStatus`], or `None` if the member is stopping or overloaded.
    async fn report(&self) -> Option<Value> {
        let status = self.client.status().await?;
        let position = self.client.view().position();
        let (hashed, hash) = self.digests.latest(position.applied.index);
        let followers = status.followers.iter().map(|(id, follower)| {
            let Follower { matched, heard, takes_snapshot } = *follower;
            (id.0, FollowerStatus { matched: matched.0, heard, takes_snapshot })
        });
        let report = MemberStatus {
            id: status.id.0,
            role: status.role,
            votes: status.configuration.is_voter(status.id),
            term: status.term.0,
            leader: status.leader.map(|leader| leader.0),
            last: status.last.index.0,
            commit: status.commit.0,
            applied: position.applied.index.0,
            snapshot: status.snapshot.0,
            revision: position.revision.0,
            terms: status.listed.iter().map(|id| id.term.0).collect(),
            followers: followers.collect(),
            has_room: self.client.has_room(),
            is_store_full: self.client.filling() == Filling::Full,
            hash: hash.map(|keys| StoreHash { applied: hashed.0, keys }),
        };
        Some(serde_json::to_value(report).expect("a status is valid JSON"))
    }
}

impl Api {
    /// Answers what a browser asks for.
    pub(super) async fn browse(&self, path: &str) -> Response<Body> {
        match path {
            "/status" => match self.reporter.report().await {
                Some(status) => file("application/json", status.to_string()),
                None => text(StatusCode::SERVICE_UNAVAILABLE, TEXT, "too much to do\n"),
            },
            "/events" => self.viewers.tell(self.places()),
            path => {
                files(path).unwrap_or_else(|| text(StatusCode::NOT_FOUND, TEXT, "there is nothing here\n"))
            }
        }
    }

    /// All members, and how they are asked.
    pub(super) fn places(&self) -> Vec<Place> {
        let own = self.client.standing().id;
        let place = |Listed { id, note, .. }| {
            let client = self.client.clone();
            let urls = move || {
                let known = client.members().into_iter().find(|member| member.id == id);
                known.map(|member| member.note.client_urls).unwrap_or_default()
            };
            let source = if id == own {
                Source::Here(self.reporter.clone())
            } else {
                Source::There { urls: Box::new(urls), credentials: self.credentials.clone() }
            };
            Place { name: note.name, source }
        };
        self.client.members().into_iter().map(place).collect()
    }
}
