//! The gRPC errors of the API. etcd's clients compare error strings, so errors that etcd also has use etcd's
//! exact text.

pub(crate) mod auth;
pub(crate) mod rules;
pub(crate) mod shards;
pub(crate) mod takeover;

use tonic::{Code, Status};

use super::limits::{EXTRA_VISITS_MAX, FREE_VISITS, LISTED_KEY_BYTES, REPLY_BYTES_MAX};
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::kv::{EngineError, Refusal};
use crate::core::machine::{EntryLimits, KEY_UNIT_BYTES, Sizes};
use crate::core::replica::Failure;
use crate::core::{machine, raft};
use crate::server::node::client::OVERSIZED;
use crate::server::node::membership::MembershipError;
use crate::server::node::metrics::integrity::{Corrupt, REMEDY};
use crate::server::node::storage::engine::is_ended_read;

/// A code as gRPC's documentation writes it.
pub(crate) fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// The member knows of no leader.
pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// The member has not known a leader since its start.
pub(crate) fn starting() -> Status {
    Status::unavailable("the member is starting, and has no leader")
}

/// The member has a leader, and has not applied what it had missed.
pub(crate) fn catching_up() -> Status {
    Status::unavailable("the member is catching up with its leader: try again, or use another member")
}

/// The caller of a watch stream is no longer valid. Clients log in before they open the next stream.
pub(crate) fn login_outdated() -> Status {
    Status::unavailable("the users have changed: log in again, and watch from the last revision received")
}

/// etcd's error, followed by the cause and the remedy.
pub(crate) fn corrupt(alarm: Corrupt) -> Status {
    Status::data_loss(format!("etcdserver: corrupt cluster: {alarm}. {REMEDY}"))
}

/// The member is stopping.
pub(crate) fn stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

/// A request began to arrive and did not end in time.
pub(crate) fn request_late() -> Status {
    Status::deadline_exceeded("timed out receiving the request")
}

/// The client has read nothing of a reply for too long. After `DeadlineExceeded`, a Go client would repeat even a write.
pub(crate) fn reply_unread() -> Status {
    Status::unavailable("the client has stopped reading the reply")
}

/// The client of a watch stream does not keep up.
pub(crate) fn watch_unread() -> Status {
    Status::unavailable(
        "the client reads this watch stream too slowly, and the member needs its memory: watch again after the last \
         revision received",
    )
}

/// The member has ended a long read, because of the memory that it kept.
pub(crate) fn read_ended() -> Status {
    Status::unavailable(
        "the member needs the memory that this read keeps: repeat it, or read the keys in pages",
    )
}

/// The cluster has as many leases as its smallest member can hold.
pub(crate) fn too_many_leases(leases_max: u64) -> Status {
    Status::resource_exhausted(format!(
        "the cluster has reached its limit of {leases_max} leases, which follows from its smallest member: revoke leases, \
         or give the members more memory"
    ))
}

/// The client has cancelled the call or disconnected.
pub(crate) fn request_cancelled() -> Status {
    Status::cancelled("the client has cancelled the call")
}

/// Authentication is off. After this error, a client that was given a password continues without it.
pub(crate) fn auth_not_enabled() -> Status {
    Status::failed_precondition("etcdserver: authentication is not enabled")
}

/// A key is empty.
pub(crate) fn empty_key() -> Status {
    Status::invalid_argument("etcdserver: key is not provided")
}

/// A request is larger than any may be.
pub(crate) fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

/// A request is within its own limit, but its log entry is too large. Some entries repeat the keys of their request.
pub(crate) fn entry_too_large(entry_bytes: Option<usize>) -> Status {
    let size = entry_bytes.map_or("more".to_owned(), |bytes| bytes.to_string());
    Status::invalid_argument(format!(
        "request is too large: a log entry can have {ENTRY_BYTES_MAX} bytes, and this one needs {size}. Use shorter keys \
         or values"
    ))
}

/// More is under way than there is room for.
pub(crate) fn too_many() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

/// A reply is larger than gRPC clients can read.
pub(crate) fn reply_too_large(bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "the reply would have at least {bytes} bytes, and the limit is {REPLY_BYTES_MAX}: read the keys in pages"
    ))
}

/// A write would return too much. It was not proposed.
pub(crate) fn write_reply_too_large(limit_bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "the reply to this write could exceed {} MiB, so nothing was written: ask for fewer keys, or omit prev_kv",
        limit_bytes >> 20
    ))
}

/// A request would delete more than one entry can hold in memory. It was not proposed.
pub(crate) fn deletes_too_much(limit_bytes: u64, condition: &str, remedy: &str) -> Status {
    Status::resource_exhausted(format!(
        "this request would delete or overwrite more than {} MiB of keys and values, which is the limit of a \
         member on disk {condition}, so nothing was written: {remedy}",
        limit_bytes >> 20
    ))
}

/// A transaction would take too long to apply. It was not proposed.
pub(crate) fn too_many_visits() -> Status {
    Status::resource_exhausted(format!(
        "the ranges of this transaction overlap too much, so nothing was written: a transaction that writes may \
         visit each key {FREE_VISITS} times and make {EXTRA_VISITS_MAX} further visits. Use fewer or narrower \
         ranges; limit and count_only do not shorten a range"
    ))
}

/// A request is not a valid gRPC message.
pub(crate) fn malformed(reason: &str) -> Status {
    Status::internal(format!("malformed call: {reason}"))
}

/// A read needs a list of more keys than a connection has memory for.
pub(crate) fn too_many_keys(limit_bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "a sorted range or a transaction can return at most {} keys: set a limit, or read a smaller range",
        limit_bytes / LISTED_KEY_BYTES
    ))
}

/// The same for a store on disk, where the list holds copies of the keys and values.
pub(crate) fn list_too_large(limit_bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "a sorted range or a transaction can hold at most {} MiB of keys and values at a member on disk: set a \
         limit, read a smaller range, or read it in key order outside a transaction",
        limit_bytes >> 20
    ))
}

/// There is no such lease.
pub(crate) fn lease_not_found() -> Status {
    Status::not_found("etcdserver: requested lease not found")
}

/// An order or a target of a sort that nobody knows.
pub(crate) fn invalid_sort() -> Status {
    Status::invalid_argument("etcdserver: invalid sort option")
}

/// The store has not come that far.
pub(crate) fn future_revision() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision is a future revision")
}

/// The revision precedes the history.
pub(crate) fn compacted() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
}

/// A read was to see what this member does not have in time. Another one may have it.
pub(crate) fn behind(latest: u64, least: u64) -> Status {
    Status::unavailable(format!(
        "timed out waiting for revision {least}: this member is at revision {latest}"
    ))
}

impl From<EngineError> for Status {
    fn from(error: EngineError) -> Status {
        if is_ended_read(&error) {
            Status::resource_exhausted(error.reason)
        } else {
            Status::internal(error.to_string())
        }
    }
}

/// URLs of a member that are none.
pub(crate) fn bad_urls() -> Status {
    Status::invalid_argument("etcdserver: given member URLs are invalid")
}

/// Why the members are as they were.
pub(crate) fn denied(denial: MembershipError) -> Status {
    let text = match denial {
        MembershipError::Failed(failure) => return failed(failure),
        MembershipError::NotFound => return Status::not_found("etcdserver: member not found"),
        MembershipError::UrlExists => "etcdserver: Peer URLs already exists",
        MembershipError::NotLearner => "etcdserver: can only promote a learner member",
        MembershipError::NotInSync => {
            "etcdserver: can only promote a learner member which is in sync with leader"
        }
        MembershipError::TooFewStarted => {
            "etcdserver: re-configuration failed due to not enough started members"
        }
    };
    Status::failed_precondition(text)
}

/// Why leadership was not handed over.
pub(crate) fn not_moved(failure: Failure) -> Status {
    match failure {
        Failure::Refused(raft::Refusal::NotLeader { .. }) => {
            Status::failed_precondition("etcdserver: not leader")
        }
        Failure::Refused(raft::Refusal::NotVoter) => {
            Status::failed_precondition("etcdserver: bad leader transferee")
        }
        failure => failed(failure),
    }
}

impl From<machine::Refusal> for Status {
    fn from(refusal: machine::Refusal) -> Status {
        refused_entry(refusal, EntryLimits::HIGHEST)
    }
}

/// The state machine has refused a command under these limits.
pub(crate) fn refused_entry(refusal: machine::Refusal, limits: EntryLimits) -> Status {
    let EntryLimits { removed_keys, loaded_bytes } = limits;
    match refusal {
        machine::Refusal::Store(refusal) => refused(refusal),
        machine::Refusal::LevelTooLow => Status::unimplemented("the cluster's feature level is too low"),
        machine::Refusal::Auth(error) => error.into(),
        machine::Refusal::Takeover(error) => error.into(),
        machine::Refusal::Compacted => compacted(),
        machine::Refusal::FutureRevision => future_revision(),
        machine::Refusal::LeaseNotFound => lease_not_found(),
        machine::Refusal::LeaseExists => Status::failed_precondition("etcdserver: lease already exists"),
        machine::Refusal::InvalidTtl => Status::out_of_range("etcdserver: too large lease TTL"),
        machine::Refusal::TooManyRules => Status::resource_exhausted(format!(
            "a cluster can have at most {0} quotas and {0} rate limits: remove one first",
            Sizes::PRODUCTION.rules_max
        )),
        machine::Refusal::RuleNotFound => {
            Status::not_found("there is no such rule: `dkv quota list` and `dkv limit list` show all")
        }
        machine::Refusal::TooManyKeys => Status::resource_exhausted(format!(
            "this request would delete more than {removed_keys} keys, so nothing was written: delete smaller ranges. \
                 A key above {KEY_UNIT_BYTES} bytes counts as several"
        )),
        machine::Refusal::TooManyBytes => Status::resource_exhausted(format!(
            "this write would return or copy more than {} MiB, so nothing was written: ask for fewer keys, or \
                 omit prev_kv and ignore_value",
            loaded_bytes >> 20
        )),
        machine::Refusal::LeaseFull => Status::resource_exhausted(format!(
            "the lease has {removed_keys} keys, which is the limit, so nothing was written: use another lease. \
                 A key above {KEY_UNIT_BYTES} bytes counts as several"
        )),
    }
}

impl From<machine::Halt> for Status {
    fn from(halt: machine::Halt) -> Status {
        match halt {
            machine::Halt::Refused(refusal) => refusal.into(),
            machine::Halt::Engine(error) => error.into(),
        }
    }
}

/// What the store refused.
pub(crate) fn refused(refusal: Refusal) -> Status {
    let (code, text) = match refusal {
        Refusal::DuplicateKey => (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
        Refusal::TooManyOperations => {
            (Code::InvalidArgument, "etcdserver: too many operations in txn request")
        }
        Refusal::KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
        Refusal::ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
        Refusal::LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
        // No request of this API has a session.
        Refusal::SessionExpired | Refusal::SequenceTooOld => (Code::FailedPrecondition, "session expired"),
    };
    Status::new(code, text)
}

/// What became of a request that the cluster did not carry out, or of which nobody knows. Clients repeat a read that
/// was unavailable, and never a write.
pub(crate) fn failed(failure: Failure) -> Status {
    match failure {
        OVERSIZED => entry_too_large(None),
        Failure::Refused(raft::Refusal::Busy) => too_many(),
        Failure::Refused(raft::Refusal::NoRoom) => {
            Status::resource_exhausted("etcdserver: mvcc: database space exceeded")
        }
        Failure::Refused(raft::Refusal::NotLeader { hint: None }) => no_leader(),
        Failure::Refused(_) | Failure::Lost => Status::unavailable("etcdserver: leader changed"),
        Failure::Unknown => {
            Status::unavailable("etcdserver: request timed out, possibly due to previous leader failure")
        }
    }
}
