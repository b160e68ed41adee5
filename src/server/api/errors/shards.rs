//! The errors that only a sharded cluster has. Each says what to use instead.

use std::fmt::Display;

use tonic::Status;

use super::failed;
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::core::shard::admin::Objection;
use crate::core::shard::{GroupId, REQUEST_BYTES_MAX, TxnError};
use crate::server::node::metadata::Listed;
use crate::server::node::shards::AdminError;
use crate::server::proto::metadata::SHARD;
use crate::server::proto::sentences::{STILL_LEAVING, removal_cancelled};

pub(crate) const WATCH_SPANS_GROUPS: &str = "a sharded cluster has no order of revisions across groups, so a \
     watch must cover one key or one {tag} prefix: use `dkv watch`, which merges the groups, or watch each group with \
     the metadata dkv-shard";

pub(crate) fn not_sharded() -> Status {
    Status::failed_precondition(
        "the cluster is not sharded: sharding is chosen at its first start, with --shards",
    )
}

pub(crate) fn no_map() -> Status {
    Status::unavailable("the cluster has no shard map yet: a majority of its initial members must be running")
}

pub(crate) fn no_such_group(group: impl Display) -> Status {
    Status::not_found(format!("the cluster has no data group {group}: `dkv shard list` shows the groups"))
}

pub(crate) fn no_such_member(name: &str) -> Status {
    Status::not_found(format!("the cluster has no member {name:?}: `dkv member list` shows the members"))
}

pub(crate) fn member_is_down(name: &str) -> Status {
    Status::failed_precondition(format!(
        "member {name:?} holds replicas and does not answer: start it, or name it in --without to replace its replicas"
    ))
}

pub(crate) fn too_few_running(running: usize, needed: usize) -> Status {
    Status::failed_precondition(format!(
        "a new group needs {needed} running members for its replicas, and only {running} answer: start the others first"
    ))
}

pub(crate) fn unconfirmed_change() -> Status {
    Status::unavailable(
        "the change has begun, but this member has lost contact with the meta group: follow it with `dkv shard wait`",
    )
}

/// The error for an operator's request. `members` has the names.
pub(crate) fn refused(error: AdminError, members: &[Listed]) -> Status {
    let name =
        |id: NodeId| match members.iter().find(|member| member.id == id && !member.note.name.is_empty()) {
            Some(member) => member.note.name.escape_debug().to_string(),
            None => format!("{id:x}"),
        };
    Status::failed_precondition(match error {
        AdminError::Failed(failure) => return failed(failure),
        AdminError::Unchanged(error) => error.to_string(),
        AdminError::Leaving(member, count) => format!(
            "member {} {STILL_LEAVING} {count} of the data groups: `dkv shard list` shows the progress. Remove it \
             again when it has left them",
            name(member)
        ),
        AdminError::Returned(member) => removal_cancelled(&name(member)),
        AdminError::Objection(Objection::NoLeader(group)) => format!(
            "group {group} has no leader, so the move of its replica cannot be cancelled yet: start the members with its \
             replicas first. All other moves are cancelled"
        ),
        AdminError::Objection(Objection::NeedsFounder(group, member)) => format!(
            "group {group} has no leader, and needs the replica that member {} has not started yet: start that member first",
            name(member)
        ),
        AdminError::Objection(Objection::NeedsVoter(group, member)) => format!(
            "group {group} has no quorum without member {}: start the members with its replicas first. `dkv shard list` \
             shows them",
            name(member)
        ),
        AdminError::Objection(Objection::NoRoom { group, member, size_bytes, capacity_bytes }) => format!(
            "the change does not fit: group {group} would hold {size_bytes} bytes, and a change may fill its replica on \
             member {} up to {capacity_bytes}. Delete keys, choose another target, or raise --quota-backend-bytes",
            name(member)
        ),
        AdminError::Objection(Objection::LevelTooLow) => {
            "a move of slots can be cancelled only at feature level 3: `dkv doctor` names the members that hold the \
             level back"
                .to_owned()
        }
    })
}

pub(crate) fn no_leases() -> Status {
    Status::unimplemented(
        "a sharded cluster has no leases, locks or elections, because they need one order of all writes: use an \
         unsharded cluster for them",
    )
}

pub(crate) fn no_quotas() -> Status {
    Status::unimplemented(
        "a sharded cluster has no quotas by prefix: the keys of a prefix are spread over all groups, and no group \
         knows their total. `dkv limit` can limit the rates of a client",
    )
}

pub(crate) fn no_range_stream() -> Status {
    Status::unimplemented("a sharded cluster does not serve RangeStream: use Range with a limit")
}

/// `what` needs the revisions of one group.
pub(crate) fn needs_group(what: &str) -> Status {
    Status::failed_precondition(format!(
        "each group of a sharded cluster has its own revisions, so {what} must name its group: set the metadata \
         {SHARD}, or use --shard with dkv's commands"
    ))
}

pub(crate) fn not_held(group: GroupId) -> Status {
    Status::failed_precondition(format!(
        "this member runs no replica of group {group}: `dkv shard list` shows the members that do"
    ))
}

pub(crate) fn backup_overtaken() -> Status {
    Status::aborted("slots moved or history was compacted during the backup: save it again")
}

impl From<TxnError> for Status {
    fn from(error: TxnError) -> Status {
        match error {
            TxnError::Refused(refusal) => refusal.into(),
            TxnError::TooLarge => Status::resource_exhausted(format!(
                "the request covers more than {} MiB of keys and values, or more than one group's share of that, or \
                 more than a member with little memory can apply, so it had no effect: set a limit, or use smaller ranges",
                REQUEST_BYTES_MAX >> 20
            )),
            TxnError::Contended => Status::aborted(
                "the request waited too long for the locks of other transactions, and had no effect: try again, or give keys \
                 that change together the same {tag}",
            ),
            TxnError::Moving => Status::unavailable(
                "no group serves some of these keys at the moment, so the request had no effect: their slots are \
                 moving, or their group is starting",
            ),
            TxnError::Unavailable(failure) => failed(failure),
            TxnError::HasLease => no_leases(),
            TxnError::NeedsGroup => needs_group("a read at a revision"),
            TxnError::OtherGroup(group) => Status::failed_precondition(format!(
                "the request names one group in {SHARD}, but has a key of group {group}"
            )),
            TxnError::Unknown => failed(Failure::Unknown),
        }
    }
}
