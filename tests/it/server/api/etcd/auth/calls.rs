//! Random calls over few keys, leases, users and roles, so that they often conflict.

use dkv::api::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp, TargetUnion, TxnRequest,
};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::*;
use dkv::cluster::random::Random;

use super::wire::Call;

pub(super) const USERS: [&str; 3] = ["ann", "bob", "cy"];
pub(super) const ROLES: [&str; 3] = ["red", "green", "blue"];
pub(super) const PASSWORD: &str = "secret";

/// The user that is added without a password.
const NO_PASSWORD: &str = "other";

const KEYS: [&[u8]; 7] = [b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"\xff"];

/// The number of methods that [`Calls`] produces.
pub(super) const METHODS: usize = 30;

pub(super) fn add_user(name: &str, no_password: bool) -> Call {
    let password = if no_password { "" } else { PASSWORD }.into();
    let options = Some(UserAddOptions { no_password });
    Call::new(
        "Auth/UserAdd",
        AuthUserAddRequest { name: name.into(), password, options, ..Default::default() },
    )
}

pub(super) fn add_role(name: &str) -> Call {
    Call::new("Auth/RoleAdd", AuthRoleAddRequest { name: name.into() })
}

pub(super) fn grant_role(user: &str, role: &str) -> Call {
    Call::new("Auth/UserGrantRole", AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

pub(super) fn log_in(name: &str, password: &str) -> Call {
    Call::new("Auth/Authenticate", AuthenticateRequest { name: name.into(), password: password.into() })
}

pub(super) struct Calls(pub(super) Random);

impl Calls {
    fn key(&mut self) -> Vec<u8> {
        self.0.pick(&KEYS).to_vec()
    }

    /// One key, an open-ended range, or a range between two keys, which may be empty or inverted.
    fn range(&mut self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key();
        let end = self.key();
        match self.0.below(20) {
            0..8 => (key, Vec::new()),
            8..12 => (key, vec![0]),
            12 => (key.clone(), key),
            13..15 => (key, end),
            _ if key == end => (key, [end, vec![0]].concat()),
            _ if key < end => (key, end),
            _ => (end, key),
        }
    }

    fn lease(&mut self) -> i64 {
        1 + self.0.below(3).cast_signed()
    }

    fn get(&mut self) -> RangeRequest {
        let (key, range_end) = self.range();
        let serializable = self.0.chance(300);
        let count_only = self.0.chance(100);
        RangeRequest { key, range_end, serializable, count_only, ..Default::default() }
    }

    fn put(&mut self) -> PutRequest {
        let lease = if self.0.chance(400) { self.lease() } else { 0 };
        let prev_kv = self.0.chance(300);
        let ignore_lease = lease == 0 && self.0.chance(50);
        PutRequest { key: self.key(), value: self.key(), lease, prev_kv, ignore_lease, ..Default::default() }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.range();
        DeleteRangeRequest { key, range_end, prev_kv: self.0.chance(400) }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.range();
        Compare { key, range_end, target_union: Some(TargetUnion::Version(0)), ..Default::default() }
    }

    /// A branch has at most one write or nested transaction, so no key is written twice.
    fn branch(&mut self, depth: u32) -> Vec<RequestOp> {
        let write = match self.0.below(8) {
            0..2 => Some(Request::Put(self.put())),
            2 => Some(Request::DeleteRange(self.delete())),
            3..5 if depth > 0 => Some(Request::Txn(self.txn(depth - 1))),
            _ => None,
        };
        let read = self.0.chance(200).then(|| Request::Range(self.get()));
        write.into_iter().chain(read).map(|request| RequestOp { request: Some(request) }).collect()
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..*self.0.pick(&[0, 0, 1, 1, 2])).map(|_| self.compare()).collect();
        TxnRequest { compare, success: self.branch(depth), failure: self.branch(depth) }
    }

    /// A call of any service but `Auth`.
    pub(super) fn of_store(&mut self) -> Call {
        let id = self.lease();
        let (key, range_end) = self.range();
        match self.0.below(50) {
            0..7 => Call::new("KV/Range", self.get()),
            7..16 => Call::new("KV/Put", self.put()),
            16..19 => Call::new("KV/DeleteRange", self.delete()),
            19..32 => Call::new("KV/Txn", self.txn(2)),
            32..38 => {
                let create =
                    WatchCreateRequest { key, range_end, prev_kv: self.0.chance(300), ..Default::default() };
                Call::new(
                    "Watch/Watch",
                    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) },
                )
            }
            38..41 => Call::new("Lease/LeaseGrant", LeaseGrantRequest { id, ttl: 86_400 }),
            41 => Call::new("Lease/LeaseRevoke", LeaseRevokeRequest { id }),
            42..44 => Call::new("Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }),
            44..46 => {
                Call::new("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id, keys: self.0.chance(700) })
            }
            46 => Call::new("Lease/LeaseLeases", ()),
            47 => Call::new("KV/Compact", CompactionRequest { revision: id, physical: false }),
            48 => Call::new("Cluster/MemberList", ()),
            _ => Call::new("Maintenance/Alarm", ()),
        }
    }

    fn name(&mut self, usual: &[&'static str]) -> String {
        let names = if self.0.chance(150) { &["root", NO_PASSWORD, ""] } else { usual };
        self.0.pick(names).to_string()
    }

    /// A call of the `Auth` service. Those that hash a password are slow, and therefore rare.
    pub(super) fn of_accounts(&mut self) -> Call {
        let name = self.name(&USERS);
        let role = self.name(&ROLES);
        let (key, range_end) = self.range();
        match self.0.below(100) {
            0..25 => {
                let range_end = if self.0.chance(50) { self.key() } else { range_end };
                let perm = Some(Permission { perm_type: self.0.below(3) as i32, key, range_end });
                Call::new("Auth/RoleGrantPermission", AuthRoleGrantPermissionRequest { name: role, perm })
            }
            25..35 => Call::new(
                "Auth/RoleRevokePermission",
                AuthRoleRevokePermissionRequest { role, key, range_end },
            ),
            // Users would otherwise have the role root most of the time.
            35..40 => {
                Call::new("Auth/UserRevokeRole", AuthUserRevokeRoleRequest { name, role: "root".into() })
            }
            40..55 => grant_role(&name, &role),
            55..60 => Call::new("Auth/UserRevokeRole", AuthUserRevokeRoleRequest { name, role }),
            60..70 => add_role(&role),
            70..73 => Call::new("Auth/RoleDelete", AuthRoleDeleteRequest { role }),
            73..79 => Call::new("Auth/RoleGet", AuthRoleGetRequest { role }),
            79..84 => Call::new("Auth/UserGet", AuthUserGetRequest { name }),
            84..88 => add_user(&name, name == NO_PASSWORD),
            88 => Call::new("Auth/UserDelete", AuthUserDeleteRequest { name }),
            89 => {
                let change =
                    AuthUserChangePasswordRequest { name, password: PASSWORD.into(), ..Default::default() };
                Call::new("Auth/UserChangePassword", change)
            }
            90..92 => log_in(&name, if self.0.chance(500) { PASSWORD } else { "wrong" }),
            92 => Call::new("Auth/AuthDisable", ()),
            93 => Call::new("Auth/AuthEnable", ()),
            94..96 => Call::new("Auth/AuthStatus", ()),
            96..98 => Call::new("Auth/UserList", ()),
            _ => Call::new("Auth/RoleList", ()),
        }
    }
}
