//! One request as the observers see it, and its classification.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tonic::Code;

use super::subject::{Keys, Subject};
use crate::core::auth::Caller;
use crate::server::proto::method::{
    auth, cluster, diagnostics, election, geo, kv, lease, limits, lock, maintenance, settings, shards,
    takeover,
};

/// Who makes a call.
#[derive(Default)]
pub(crate) struct Origin {
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) caller: Option<Arc<Caller>>,
    /// The common name of the client's certificate, even if a token names the caller.
    pub(crate) certificate: Option<Arc<str>>,
}

impl Origin {
    pub(super) fn address(&self) -> String {
        self.address.map_or_else(|| "unix".to_owned(), |address| address.to_string())
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.caller.as_ref()?.user()
    }
}

pub(crate) struct Request<'a> {
    pub(crate) path: &'a str,
    pub(crate) origin: &'a Origin,
    pub(crate) subject: &'a Subject,
    pub(crate) is_unary: bool,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

/// How a call has ended.
pub(crate) struct Ending<'a> {
    pub(crate) code: Code,
    pub(crate) error: &'a str,
    /// Whether a quota or a rate limit has caused the error.
    pub(crate) is_refused: bool,
    pub(crate) duration: Duration,
    /// The revision in the reply. It is known only to the audit log.
    pub(crate) revision: Option<i64>,
}

#[derive(Clone, Copy)]
pub(super) enum SecurityEvent {
    FailedLogin,
    Denied,
    /// A change of accounts, members, links, settings or limits, or the download of a backup.
    Administration,
}

impl Request<'_> {
    /// The service and the method, such as `KV/Put`.
    pub(super) fn method(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// The detail and the error message, without the passwords that a mistake may have put there.
    pub(super) fn texts(&self, ending: Option<&Ending<'_>>) -> [String; 2] {
        let detail = &self.subject.detail;
        let error = ending.map_or("", |ending| ending.error);
        let has_failed = ending.is_some_and(|ending| ending.code != Code::Ok);
        let detail = match detail.split_once(':') {
            // An unknown name may be `NAME:PASSWORD`.
            Some((name, _)) if has_failed && self.path.starts_with(auth::PREFIX) => format!("{name}:..."),
            _ => without_credentials(detail),
        };
        [detail, without_credentials(error)]
    }

    /// Whether the request asks for a change. The renewal of a lease does not count.
    pub(crate) fn is_change(&self) -> bool {
        match self.path {
            kv::TXN | maintenance::ALARM => self.subject.writes,
            kv::PUT | kv::DELETE_RANGE | kv::COMPACT | lease::LEASE_GRANT | lease::LEASE_REVOKE => true,
            lock::LOCK | lock::UNLOCK | election::CAMPAIGN | election::PROCLAIM | election::RESIGN => true,
            maintenance::MOVE_LEADER | maintenance::DEFRAGMENT | shards::CHANGE | geo::FORGET => true,
            maintenance::SNAPSHOT => false,
            _ => self.is_administration(),
        }
    }

    fn is_administration(&self) -> bool {
        match self.path {
            path if path.starts_with(kv::PREFIX) => false,
            auth::AUTHENTICATE | auth::AUTH_STATUS | cluster::MEMBER_LIST => false,
            auth::USER_GET | auth::USER_LIST | auth::ROLE_GET | auth::ROLE_LIST => false,
            maintenance::SNAPSHOT | settings::SET | geo::LINK | geo::UNLINK => true,
            takeover::START | takeover::FINISH | takeover::ABORT => true,
            limits::SET_QUOTA | limits::REMOVE_QUOTA | limits::SET_RATE | limits::REMOVE_RATE => true,
            path => path.starts_with(auth::PREFIX) || path.starts_with(cluster::PREFIX),
        }
    }

    /// Whether commands make this call for every user, and succeed if it is denied. `status` and `member list` then only
    /// show less, and `endpoint health` takes the denial as an answer.
    fn is_optional(&self) -> bool {
        let is_probe = |keys: &Keys| keys.key.as_slice() == b"health" && keys.range_end.as_slice().is_empty();
        let is_optional = match self.path {
            diagnostics::PROBLEMS | geo::STATUS => true,
            kv::RANGE => self.subject.first.as_ref().is_some_and(is_probe),
            _ => false,
        };
        is_optional && self.origin.user().is_some()
    }

    pub(super) fn security_event(&self, Ending { code, error, .. }: &Ending<'_>) -> Option<SecurityEvent> {
        let is_anonymous = || self.origin.caller.is_none() && error.ends_with("user name is empty");
        match code {
            Code::PermissionDenied if self.is_optional() => None,
            Code::PermissionDenied | Code::Unauthenticated => Some(SecurityEvent::Denied),
            Code::InvalidArgument | Code::Unavailable if self.path == auth::AUTHENTICATE => {
                Some(SecurityEvent::FailedLogin)
            }
            // Clients probe a member with `Status` before they log in.
            Code::InvalidArgument if is_anonymous() && self.path != maintenance::STATUS => {
                Some(SecurityEvent::Denied)
            }
            // A change that has failed or was cancelled may have taken effect.
            _ => self.is_administration().then_some(SecurityEvent::Administration),
        }
    }
}

/// Hides `NAME:PASSWORD@` in the URLs of a text.
fn without_credentials(text: &str) -> String {
    let hide = |word: &str| match word.rsplit_once('@') {
        Some((login, host)) if login.contains(':') => format!("...@{host}"),
        _ => word.to_owned(),
    };
    text.split_inclusive(' ').map(hide).collect()
}
