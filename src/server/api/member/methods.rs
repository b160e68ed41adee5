//! The table of methods: who may call each one while authentication is on, which accounts decide that, and for how long.
//!
//! [`caller`](super::caller) enforces the table. The handlers and the state machine check the keys.

use crate::core::requests::access::{Audience, Basis, Policy, Span};
use crate::server::proto::method::{
    auth, cluster, diagnostics, election, geo, health, kv, lease, limits, lock, maintenance, settings,
    shards, takeover, watch,
};

impl Policy {
    /// The policy of the method at this path. A method that is not listed gets the strictest one.
    pub(super) fn of(path: &str) -> Policy {
        Policy::listed(path).unwrap_or(Policy::STRICTEST)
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

            limits::LIST_QUOTAS | limits::LIST_RATES => (Root, Current, Call),
            limits::SET_QUOTA | limits::REMOVE_QUOTA | limits::SET_RATE | limits::REMOVE_RATE => {
                (Root, Current, Admission)
            }

            takeover::STATUS => (Root, Local, Call),
            takeover::CHECK | takeover::COMPARE => (Root, Current, Call),
            takeover::START | takeover::FINISH | takeover::ABORT => (Root, Current, Admission),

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

    fn paths() -> impl Iterator<Item = &'static str> {
        let strings = include_str!("../../proto/generated/method.rs").split('"').skip(1).step_by(2);
        strings.filter(|path| !path.ends_with('/'))
    }

    /// The methods whose policy has a property, each as `Service/Method`, in alphabetical order.
    fn methods_with(property: impl Fn(Policy) -> bool) -> String {
        let paths = paths().filter(|path| property(Policy::of(path)));
        let mut names = Vec::from_iter(paths.filter_map(|path| path.rsplit('.').next()));
        names.sort_unstable();
        names.join(" ")
    }

    #[test]
    fn every_method_has_a_row() {
        assert!(paths().any(|path| path == kv::RANGE));
        let missing = Vec::from_iter(paths().filter(|path| Policy::listed(path).is_none()));
        assert!(missing.is_empty(), "add {missing:?} to the table");
    }

    #[test]
    fn only_these_methods_admit_others_than_root() {
        assert_eq!(
            methods_with(|policy| policy.audience == Audience::Anyone),
            "Auth/AuthStatus Auth/Authenticate Health/Check Health/Watch Watch/Watch"
        );
        assert_eq!(
            methods_with(|policy| policy.audience == Audience::Users),
            "Auth/RoleGet Auth/UserGet Cluster/MemberList Election/Campaign Election/Leader Election/Observe \
             Election/Proclaim Election/Resign KV/DeleteRange KV/Put KV/Range KV/RangeStream KV/Txn Lease/LeaseGrant \
             Lease/LeaseKeepAlive Lease/LeaseLeases Lease/LeaseRevoke Lease/LeaseTimeToLive Lock/Lock Lock/Unlock \
             Maintenance/Alarm Maintenance/Status Shards/List"
        );
    }

    #[test]
    fn a_lagging_member_shows_only_its_condition() {
        assert_eq!(
            methods_with(Policy::is_served_behind),
            "Cluster/MemberList Diagnostics/Problems Health/Check Health/Watch Maintenance/Alarm Maintenance/Status \
             Shards/List"
        );
        // Only these services check a call again, in the log or in the view that answers.
        for method in methods_with(|policy| policy.basis == Basis::Provisional).split(' ') {
            let services = ["Auth/", "Election/", "KV/", "Lease/", "Lock/"];
            assert!(services.iter().any(|service| method.starts_with(service)), "{method}");
        }
    }
}
