//! The errors of the gRPC client.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use http::Uri;
use tonic::{Code, Status};

use super::dialer::NO_HTTP2;
use super::request_timeout;
use super::token::{ANONYMOUS, is_denied};
use crate::server::proto::metadata;
use crate::server::tls::{CredentialsError, HandshakeError};

pub(super) const WRONG_PORT: &str = "use a member's client port (usually 2379), not its peer or metrics port";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// Each address that was tried, and why it was skipped.
    #[error("no member answers at {}", describe_all(.0))]
    Unreachable(Vec<(String, Unreachable)>),
    /// The member answered with an error.
    #[error("{}{}{}", message(.0), login_hint(.0), rate_hint(.0))]
    Rejected(#[source] Status),
    /// The connection failed during the request.
    #[error("{}{}", root_cause(.source), closing_advice(.tls_hint.as_deref(), *.may_be_wrong_port))]
    Transport { source: Status, tls_hint: Option<String>, may_be_wrong_port: bool },
    /// A write timed out. It is not retried, because it may have taken effect.
    #[error("{address} did not answer within {} s: the request may have taken effect", request_timeout().as_secs_f64())]
    OutcomeUnknown { address: String },
    /// A [`Reply`](super::Reply) has failed after its first part.
    #[error("the member has carried out the request, but its reply broke off: {}", break_cause(.0))]
    Broken(#[source] Status),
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

    /// Whether every member would give the same error.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            ClientError::Endpoint(_) => true,
            ClientError::Rejected(status) => matches!(
                status.code(),
                Code::InvalidArgument
                    | Code::OutOfRange
                    | Code::FailedPrecondition
                    | Code::Unimplemented
                    | Code::PermissionDenied
                    | Code::Unauthenticated
            ),
            ClientError::Unreachable(_)
            | ClientError::Transport { .. }
            | ClientError::OutcomeUnknown { .. }
            | ClientError::Broken(_) => false,
        }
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
    #[error("{} holds {found}, but must hold {expected} in PEM", path.display())]
    WrongFile { path: PathBuf, found: &'static str, expected: &'static str },
    #[error(transparent)]
    InvalidCredentials(Box<CredentialsError>),
}

impl From<CredentialsError> for EndpointError {
    fn from(error: CredentialsError) -> EndpointError {
        EndpointError::InvalidCredentials(Box::new(error))
    }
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
    #[error("the server closed the connection{}", closing_advice(.tls_hint.as_deref(), true))]
    Closed { tls_hint: Option<String> },
    /// The member says why it does not serve yet.
    #[error("{}", .0.message())]
    Starting(#[source] Status),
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
            // Such an address is valid, because a proxy may serve port 80 or 443.
            Unreachable::Connect(_) | Unreachable::Timeout if lacks_port(address) => {
                format!("{address} (the address has no port: clients usually connect to port 2379)")
            }
            Unreachable::Connect(error) => match root_cause(error) {
                cause if is_refusal(cause) => address.to_owned(),
                cause if cause.to_string().contains(NO_HTTP2) => {
                    format!("{address} (the port does not serve gRPC: {WRONG_PORT})")
                }
                cause => format!("{address} ({cause})"),
            },
            reason => format!("{address} ({reason})"),
        }
    }
}

/// Whether an address names only a host.
pub(crate) fn lacks_port(address: &str) -> bool {
    !address.starts_with("unix:") && address.trim().parse::<Uri>().is_ok_and(|uri| uri.port().is_none())
}

fn is_refusal(cause: &(dyn Error + 'static)) -> bool {
    cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The member's message. tonic also makes up a status for an answer in plain HTTP, which only its text reveals.
fn message(status: &Status) -> String {
    let marks = ["while receiving response with status: ", "mapped from HTTP status code "];
    match marks.iter().find_map(|mark| status.message().split_once(mark)) {
        Some((_, code)) => format!("the endpoint answers with HTTP {code} instead of gRPC: {WRONG_PORT}"),
        None => status.message().to_owned(),
    }
}

/// A member that resets a reply cannot say why, so this names the usual reason too.
fn break_cause(status: &Status) -> String {
    let cause = status.source().map_or(status.message().to_owned(), |source| root_cause(source).to_string());
    format!("{cause}. If the output has a slow reader, write it to a file instead")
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

/// What to check after a connection was closed. A known problem with TLS is more likely than a wrong port.
fn closing_advice(tls_hint: Option<&str>, may_be_wrong_port: bool) -> String {
    match tls_hint {
        Some(hint) => format!("; {hint}"),
        None if may_be_wrong_port => format!("; if this persists, {WRONG_PORT}"),
        None => String::new(),
    }
}

fn root_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}

#[cfg(test)]
mod tests {
    use super::Unreachable;

    #[test]
    fn a_missing_port_is_named_as_the_cause() {
        let is_named = |address| Unreachable::Timeout.describe(address).contains("has no port");
        assert!(["host", "10.0.0.1", "https://host/", "[::1]"].into_iter().all(is_named));
        assert!(!["host:1", "https://[::1]:1", "unix://socket"].into_iter().any(is_named));
    }
}
