//! The errors of the gRPC client.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use tonic::{Code, Status};

use super::TIMEOUT;
use super::token::{ANONYMOUS, is_denied};
use crate::proto::metadata;
use crate::tls::HandshakeError;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// Each address that was tried, and why it was skipped.
    #[error("no member answers at {}", describe_all(.0))]
    Unreachable(Vec<(String, Unreachable)>),
    /// The member answered with an error.
    #[error("{}{}{}", .0.message(), login_hint(.0), rate_hint(.0))]
    Rejected(#[source] Status),
    /// The connection failed during the request.
    #[error("{}{}", root_cause(.source), certificate_hint(*.may_need_certificate))]
    Transport { source: Status, may_need_certificate: bool },
    /// A write timed out. It is not retried, because it may have taken effect.
    #[error("{address} did not answer within {} seconds: the request may have taken effect", TIMEOUT.as_secs())]
    OutcomeUnknown { address: String },
}

impl ClientError {
    /// The code of the member's answer, if it gave one.
    pub(crate) fn code(&self) -> Option<Code> {
        if let ClientError::Rejected(status) = self { Some(status.code()) } else { None }
    }

    /// Whether the member's answer has this text. etcd's errors differ only in their texts.
    pub(crate) fn says(&self, text: &str) -> bool {
        matches!(self, ClientError::Rejected(status) if status.message().contains(text))
    }

    /// Whether a rate limit has refused the call. The same call may then succeed later, at the same member.
    pub(crate) fn is_over_rate(&self) -> bool {
        matches!(self, ClientError::Rejected(status) if !rate_hint(status).is_empty())
    }

    /// Whether the member refused the caller.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, ClientError::Rejected(status) if is_denied(status))
    }
}

/// Why an address and the TLS flags cannot be used to connect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error("{0:?} is not an address such as 127.0.0.1:2379")]
    InvalidAddress(String),
    #[error("{0} needs --cacert, the CA of the members' certificates")]
    MissingAuthority(String),
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("--cacert, --cert or --key is invalid: {}", root_cause(.0))]
    InvalidCredentials(#[source] tonic::transport::Error),
}

/// Why a member gave no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreachable {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("cannot connect")]
    Connect(#[source] tonic::transport::Error),
    #[error(transparent)]
    Handshake(HandshakeError),
    /// The member is paused or overloaded, or packets are dropped.
    #[error("timed out")]
    Timeout,
    #[error("the server closed the connection{}", certificate_hint(*.may_need_certificate))]
    Closed { may_need_certificate: bool },
    /// The member refuses the caller.
    #[error("{}", .0.message())]
    Denied(#[source] Status),
}

impl From<tonic::transport::Error> for Unreachable {
    fn from(error: tonic::transport::Error) -> Unreachable {
        HandshakeError::find(&error).map_or(Unreachable::Connect(error), Unreachable::Handshake)
    }
}

impl Unreachable {
    /// The address, followed by the reason unless that is the usual one: nothing listens there.
    pub(crate) fn describe(&self, address: &str) -> String {
        match self {
            Unreachable::Connect(_) => address.to_owned(),
            reason => format!("{address} ({reason})"),
        }
    }
}

fn describe_all(failures: &[(String, Unreachable)]) -> String {
    failures.iter().map(|(address, reason)| reason.describe(address)).collect::<Vec<_>>().join(", ")
}

fn login_hint(status: &Status) -> &'static str {
    if status.message() == ANONYMOUS {
        "; authentication is on: pass a user and its password (see --help)"
    } else {
        ""
    }
}

/// The message of a quota explains itself, but that of a rate limit is etcd's.
fn rate_hint(status: &Status) -> String {
    match status.metadata().get(metadata::REFUSED_BY).and_then(|rule| rule.to_str().ok()) {
        None | Some("quota") => String::new(),
        Some("default") => "; this client is over the default rate limit (`dkv limit`)".to_owned(),
        Some(kind) => format!("; this client is over the rate limit of its {kind} (`dkv limit`)"),
    }
}

fn certificate_hint(may_need_certificate: bool) -> &'static str {
    if may_need_certificate {
        "; the server may require a client certificate: pass --cert and --key"
    } else {
        ""
    }
}

fn root_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a dyn Error {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}
