//! The errors of a takeover from etcd.

use std::error::Error;

use tonic::{Code, Status};

use crate::core::machine::Tables;
use crate::core::takeover::{Phase, TakeoverError};
use crate::server::client::is_denied;

/// etcd has not answered in time.
pub(crate) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

/// The cluster serves no clients in this phase.
pub(crate) fn not_serving(phase: Phase) -> Status {
    Status::unavailable(match phase {
        Phase::Aborted => "the takeover was aborted, so this cluster is out of date: use etcd",
        _ => "this cluster is still copying etcd: try again, or use etcd",
    })
}

/// Fails if the keys of a view are incomplete or abandoned. Returns its phase.
pub(crate) fn require_serving(view: &impl Tables) -> Result<Phase, Status> {
    let phase = Phase::of(view)?;
    if phase.serves_clients() { Ok(phase) } else { Err(not_serving(phase)) }
}

/// What a client is told when a call to etcd has failed on its behalf.
pub(crate) fn of_etcd(error: &Status) -> Status {
    // After these two codes, a Go client would repeat even a write.
    if error.source().is_some() || matches!(error.code(), Code::Cancelled | Code::DeadlineExceeded) {
        Status::unavailable("etcdserver: request timed out, possibly due to connection lost")
    } else if is_denied(error) {
        Status::unavailable("etcd refuses the credentials of this member: see `dkv takeover status`")
    } else {
        Status::new(error.code(), error.message())
    }
}

impl From<TakeoverError> for Status {
    fn from(error: TakeoverError) -> Status {
        Status::failed_precondition(match error {
            TakeoverError::IsMirror => {
                "this cluster is a copy of etcd until the takeover has finished: change users and roles in etcd, and \
                 add links afterwards"
            }
            TakeoverError::HasData => {
                "the dkv cluster has had keys or has leases: start one with empty directories"
            }
            TakeoverError::HasLinks => "the dkv cluster replicates a prefix: start one without links",
            TakeoverError::OtherSource => {
                "the dkv cluster is a copy of another etcd: start one with empty directories"
            }
            TakeoverError::NotStarted => "no takeover was started: run `dkv takeover start`",
            TakeoverError::AlreadyFinished => "the takeover has finished, and etcd is out of date",
            TakeoverError::Outdated => "the takeover has moved on meanwhile",
            TakeoverError::Diverged => {
                "etcd's history does not continue this cluster's: abort, and start again with empty directories"
            }
            TakeoverError::RevisionTooLarge => {
                return Status::failed_precondition(format!(
                    "one revision of etcd has more than {} MiB of changes: compact etcd beyond it",
                    TakeoverError::REVISION_BYTES_MAX >> 20
                ));
            }
        })
    }
}
