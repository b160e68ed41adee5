//! Why a request of the embedded client failed. Programs see a kind and a message, and no type of the gRPC library.

use tonic::{Code, Status};

use crate::server::api::errors;
use crate::server::client::is_denied;
use crate::server::proto::metadata;

/// Why a request of a [`Client`](super::Client) failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    kind: RequestErrorKind,
    message: String,
}

/// The category of a [`RequestError`]. A write that fails as `Unavailable`, `Stopped` or `Other` may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestErrorKind {
    /// The request is invalid. For example, a key is empty, a value is too large, or a revision is in the future.
    Invalid,
    /// The revision has been compacted. Read the keys again, and continue from the revision of that read.
    Compacted,
    /// The lease has ended, or never existed.
    LeaseNotFound,
    /// Authentication is on, and the client has no user, a wrong password or no permission.
    Denied,
    /// The store is full, or a limit of the member is reached, such as that on open watchers.
    Exhausted,
    /// This cluster does not offer the call. For example, a sharded cluster has no leases.
    Unsupported,
    /// The member has no leader, or did not get an answer in time. Another attempt may succeed.
    Unavailable,
    /// The member has stopped. No later request of this client succeeds.
    Stopped,
    /// Any other failure. A later release may give it a kind of its own.
    Other,
}

impl RequestError {
    pub(super) fn new(kind: RequestErrorKind, message: impl Into<String>) -> RequestError {
        RequestError { kind, message: message.into() }
    }

    /// The error with which the member has answered.
    pub(super) fn of_answer(status: &Status) -> RequestError {
        if status.code() == Code::FailedPrecondition && status.message().contains(metadata::SHARD) {
            return RequestError::needs_group();
        }
        // etcd's API gives several errors one code, so its clients tell them apart by their messages. The member
        // changes the code and drops the prefix of an error that it wants etcd's Go client to retry.
        let text = |status: &Status| status.message().trim_start_matches("etcdserver: ").to_owned();
        let is = |known: Status| text(status) == text(&known);
        let kind = match status.code() {
            _ if is_denied(status) => RequestErrorKind::Denied,
            _ if is(errors::compacted()) => RequestErrorKind::Compacted,
            _ if is(errors::lease_not_found()) => RequestErrorKind::LeaseNotFound,
            _ if is(errors::too_many()) => RequestErrorKind::Exhausted,
            Code::InvalidArgument | Code::OutOfRange => RequestErrorKind::Invalid,
            Code::ResourceExhausted => RequestErrorKind::Exhausted,
            Code::Unimplemented => RequestErrorKind::Unsupported,
            Code::Unavailable | Code::DeadlineExceeded => RequestErrorKind::Unavailable,
            _ => RequestErrorKind::Other,
        };
        RequestError::new(kind, status.message())
    }

    /// The member's own message for this advises metadata that this client cannot send.
    pub(super) fn needs_group() -> RequestError {
        let message = "each group of a sharded cluster has its own revisions, so this call must name a group: send it \
                       with an etcd client. This client can watch one key or one {tag} prefix";
        RequestError::new(RequestErrorKind::Unsupported, message)
    }

    /// The category of this error.
    #[must_use]
    pub fn kind(&self) -> RequestErrorKind {
        self.kind
    }
}
