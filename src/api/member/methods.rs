//! The table of methods: who may call each one while authentication is on, which accounts decide that, and for how long.
//!
//! [`caller`](super::caller) enforces the table. The handlers and the state machine check the keys.

use crate::proto::method::{
    auth, cluster, diagnostics, election, geo, health, kv, lease, lock, maintenance, settings, shards, watch,
};

/// The callers that a method admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Anyone,
    Users,
    Root,
}

/// The accounts that admit a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    /// Whichever this member has. The method shows only the member's condition, which operators need while it catches up.
    Any,
    /// This member's, for a first check. The call is checked again when its entry is applied, or in the view that it reads.
    Provisional,
    /// Those of a [local view](super::Member::local_view). The method works without a quorum.
    Local,
    /// Those of a linearizable read.
    Current,
}

/// For how long the caller must keep its rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Span {
    /// Until the call is admitted. A change must not be reported as denied after it has taken effect, and a read of keys is
    /// checked in the view that answers it.
    Admission,
    /// Until the last reply. The call is checked before each reply, and a stream ends when the accounts deny it.
    Call,
    /// The same, but if a new login may help, the stream ends with an error after which clients open it again.
    ResumableCall,
}

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) audience: Audience,
    pub(super) basis: Basis,
    pub(super) span: Span,
}

impl Policy {
    /// The policy of the method at this path. A method that is not listed gets the strictest one.
    pub(super) fn of(path: &str) -> Policy {
        Policy::listed(path).unwrap_or(Policy {
            audience: Audience::Root,
            basis: Basis::Current,
            span: Span::Call,
        })
    }

    /// No row covers a whole service, so the test below fails for a new method until it has one.
    fn listed(path: &str) -> Option<Policy> {
        use self::Audience::*;
        use self::Basis::*;
        use self::Span::*;
        let (audience, basis, span) = match path {
            kv::RANGE | kv::PUT | kv::DELETE_RANGE | kv::TXN => (Users, Provisional, Admission),
            kv::RANGE_STREAM => (Users, Provisional, Call),
            kv::COMPACT => (Root, Provisional, Admission),

            // As in etcd, a denial ends one watcher and not its stream. So the hub checks each watcher.
            watch::WATCH => (Anyone, Local, Admission),

            lease::LEASE_GRANT | lease::LEASE_REVOKE => (Users, Provisional, Admission),
            lease::LEASE_TIME_TO_LIVE | lease::LEASE_LEASES => (Users, Provisional, Call),
            // Renewals are batched, so their entries name no caller.
            lease::LEASE_KEEP_ALIVE => (Users, Local, Call),

            lock::UNLOCK | election::PROCLAIM | election::RESIGN => (Users, Provisional, Admission),
            lock::LOCK | election::CAMPAIGN | election::LEADER => (Users, Provisional, Call),
            election::OBSERVE => (Users, Provisional, ResumableCall),

            auth::AUTHENTICATE => (Anyone, Local, Admission),
            auth::USER_GET | auth::ROLE_GET => (Users, Provisional, Admission),
            auth::AUTH_STATUS => (Anyone, Provisional, Admission),
            auth::USER_LIST | auth::ROLE_LIST => (Root, Provisional, Admission),
            auth::AUTH_ENABLE
            | auth::AUTH_DISABLE
            | auth::USER_ADD
            | auth::USER_DELETE
            | auth::USER_CHANGE_PASSWORD
            | auth::USER_GRANT_ROLE
            | auth::USER_REVOKE_ROLE
            | auth::ROLE_ADD
            | auth::ROLE_DELETE
            | auth::ROLE_GRANT_PERMISSION
            | auth::ROLE_REVOKE_PERMISSION => (Root, Provisional, Admission),

            health::CHECK | health::WATCH => (Anyone, Any, Admission),
            maintenance::STATUS | maintenance::ALARM | cluster::MEMBER_LIST | shards::LIST => {
                (Users, Any, Call)
            }
            diagnostics::PROBLEMS => (Root, Any, Call),

            maintenance::DEFRAGMENT | maintenance::DOWNGRADE | maintenance::MOVE_LEADER => {
                (Root, Local, Admission)
            }
            maintenance::HASH | maintenance::HASH_KV | maintenance::SNAPSHOT => (Root, Local, Call),
            diagnostics::TOP | diagnostics::SPACE | geo::STATUS | geo::PULL => (Root, Local, Call),

            settings::LIST | geo::HELLO | geo::STAMPS => (Root, Current, Call),
            cluster::MEMBER_ADD
            | cluster::MEMBER_REMOVE
            | cluster::MEMBER_UPDATE
            | cluster::MEMBER_PROMOTE
            | settings::SET
            | shards::CHANGE
            | geo::LINK
            | geo::UNLINK
            | geo::FORGET => (Root, Current, Admission),
            _ => return None,
        };
        Some(Policy { audience, basis, span })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_a_row() {
        let strings = include_str!("../../proto/generated/method.rs").split('"').skip(1).step_by(2);
        let paths = Vec::from_iter(strings.filter(|path| !path.ends_with('/')));
        assert!(paths.contains(&kv::RANGE));
        let missing = Vec::from_iter(paths.into_iter().filter(|path| Policy::listed(path).is_none()));
        assert!(missing.is_empty(), "add {missing:?} to the table");
    }
}
