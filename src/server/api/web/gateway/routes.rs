//! The paths of the gateway, and the methods that they call.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::server::proto::{DESCRIPTORS, method};

const PATHS: &[(&str, &str)] = &[
    ("kv/range", method::kv::RANGE),
    ("kv/put", method::kv::PUT),
    ("kv/deleterange", method::kv::DELETE_RANGE),
    ("kv/txn", method::kv::TXN),
    ("kv/compaction", method::kv::COMPACT),
    ("watch", method::watch::WATCH),
    ("lease/grant", method::lease::LEASE_GRANT),
    ("lease/revoke", method::lease::LEASE_REVOKE),
    ("lease/keepalive", method::lease::LEASE_KEEP_ALIVE),
    ("lease/timetolive", method::lease::LEASE_TIME_TO_LIVE),
    ("lease/leases", method::lease::LEASE_LEASES),
    ("kv/lease/revoke", method::lease::LEASE_REVOKE),
    ("kv/lease/timetolive", method::lease::LEASE_TIME_TO_LIVE),
    ("kv/lease/leases", method::lease::LEASE_LEASES),
    ("cluster/member/add", method::cluster::MEMBER_ADD),
    ("cluster/member/remove", method::cluster::MEMBER_REMOVE),
    ("cluster/member/update", method::cluster::MEMBER_UPDATE),
    ("cluster/member/list", method::cluster::MEMBER_LIST),
    ("cluster/member/promote", method::cluster::MEMBER_PROMOTE),
    ("maintenance/alarm", method::maintenance::ALARM),
    ("maintenance/status", method::maintenance::STATUS),
    ("maintenance/defragment", method::maintenance::DEFRAGMENT),
    ("maintenance/hash", method::maintenance::HASH),
    ("maintenance/hashkv", method::maintenance::HASH_KV),
    ("maintenance/snapshot", method::maintenance::SNAPSHOT),
    ("maintenance/transfer-leadership", method::maintenance::MOVE_LEADER),
    ("maintenance/downgrade", method::maintenance::DOWNGRADE),
    ("auth/enable", method::auth::AUTH_ENABLE),
    ("auth/disable", method::auth::AUTH_DISABLE),
    ("auth/status", method::auth::AUTH_STATUS),
    ("auth/authenticate", method::auth::AUTHENTICATE),
    ("auth/role/add", method::auth::ROLE_ADD),
    ("auth/role/get", method::auth::ROLE_GET),
    ("auth/role/list", method::auth::ROLE_LIST),
    ("auth/role/delete", method::auth::ROLE_DELETE),
    ("auth/role/grant", method::auth::ROLE_GRANT_PERMISSION),
    ("auth/role/revoke", method::auth::ROLE_REVOKE_PERMISSION),
    ("auth/user/add", method::auth::USER_ADD),
    ("auth/user/get", method::auth::USER_GET),
    ("auth/user/list", method::auth::USER_LIST),
    ("auth/user/delete", method::auth::USER_DELETE),
    ("auth/user/grant", method::auth::USER_GRANT_ROLE),
    ("auth/user/revoke", method::auth::USER_REVOKE_ROLE),
    ("auth/user/changepw", method::auth::USER_CHANGE_PASSWORD),
    ("lock/lock", method::lock::LOCK),
    ("lock/unlock", method::lock::UNLOCK),
    ("election/campaign", method::election::CAMPAIGN),
    ("election/proclaim", method::election::PROCLAIM),
    ("election/leader", method::election::LEADER),
    ("election/observe", method::election::OBSERVE),
    ("election/resign", method::election::RESIGN),
];

/// A gRPC method and its path.
pub(super) struct Route {
    pub(super) uri: Uri,
    pub(super) method: MethodDescriptor,
}

static ROUTES: LazyLock<BTreeMap<&str, Route>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the generated descriptors are valid");
    let route = |path: &str| {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let method = pool.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
        Some(Route { uri: path.parse().ok()?, method })
    };
    PATHS.iter().map(|&(path, method)| (path, route(method).expect("a .proto file has the method"))).collect()
});

/// The rest of a path that belongs to the gateway.
pub(super) fn unversioned(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

pub(super) fn find(unversioned: &str) -> Option<&'static Route> {
    ROUTES.get(unversioned)
}
