//! The path of each gRPC method, generated from the services. Do not edit.

pub mod auth {
    pub const PREFIX: &str = "/etcdserverpb.Auth/";
    pub const AUTH_ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";
    pub const AUTH_DISABLE: &str = "/etcdserverpb.Auth/AuthDisable";
    pub const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
    pub const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
    pub const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
    pub const USER_GET: &str = "/etcdserverpb.Auth/UserGet";
    pub const USER_LIST: &str = "/etcdserverpb.Auth/UserList";
    pub const USER_DELETE: &str = "/etcdserverpb.Auth/UserDelete";
    pub const USER_CHANGE_PASSWORD: &str = "/etcdserverpb.Auth/UserChangePassword";
    pub const USER_GRANT_ROLE: &str = "/etcdserverpb.Auth/UserGrantRole";
    pub const USER_REVOKE_ROLE: &str = "/etcdserverpb.Auth/UserRevokeRole";
    pub const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
    pub const ROLE_GET: &str = "/etcdserverpb.Auth/RoleGet";
    pub const ROLE_LIST: &str = "/etcdserverpb.Auth/RoleList";
    pub const ROLE_DELETE: &str = "/etcdserverpb.Auth/RoleDelete";
    pub const ROLE_GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";
    pub const ROLE_REVOKE_PERMISSION: &str = "/etcdserverpb.Auth/RoleRevokePermission";
}

pub mod cluster {
    pub const PREFIX: &str = "/etcdserverpb.Cluster/";
    pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
    pub const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
    pub const MEMBER_UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";
    pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
    pub const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
}

pub mod geo {
    pub const PREFIX: &str = "/dkv.Geo/";
    pub const LINK: &str = "/dkv.Geo/Link";
    pub const UNLINK: &str = "/dkv.Geo/Unlink";
    pub const FORGET: &str = "/dkv.Geo/Forget";
    pub const STATUS: &str = "/dkv.Geo/Status";
    pub const STAMPS: &str = "/dkv.Geo/Stamps";
    pub const HELLO: &str = "/dkv.Geo/Hello";
    pub const PULL: &str = "/dkv.Geo/Pull";
}

pub mod limits {
    pub const PREFIX: &str = "/dkv.Limits/";
    pub const LIST_QUOTAS: &str = "/dkv.Limits/ListQuotas";
    pub const SET_QUOTA: &str = "/dkv.Limits/SetQuota";
    pub const REMOVE_QUOTA: &str = "/dkv.Limits/RemoveQuota";
    pub const LIST_RATES: &str = "/dkv.Limits/ListRates";
    pub const SET_RATE: &str = "/dkv.Limits/SetRate";
    pub const REMOVE_RATE: &str = "/dkv.Limits/RemoveRate";
}

pub mod diagnostics {
    pub const PREFIX: &str = "/dkv.Diagnostics/";
    pub const PROBLEMS: &str = "/dkv.Diagnostics/Problems";
    pub const TOP: &str = "/dkv.Diagnostics/Top";
    pub const SPACE: &str = "/dkv.Diagnostics/Space";
}

pub mod health {
    pub const PREFIX: &str = "/grpc.health.v1.Health/";
    pub const CHECK: &str = "/grpc.health.v1.Health/Check";
    pub const WATCH: &str = "/grpc.health.v1.Health/Watch";
}

pub mod kv {
    pub const PREFIX: &str = "/etcdserverpb.KV/";
    pub const RANGE: &str = "/etcdserverpb.KV/Range";
    pub const PUT: &str = "/etcdserverpb.KV/Put";
    pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
    pub const TXN: &str = "/etcdserverpb.KV/Txn";
    pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
    pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
}

pub mod lease {
    pub const PREFIX: &str = "/etcdserverpb.Lease/";
    pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
    pub const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
}

pub mod maintenance {
    pub const PREFIX: &str = "/etcdserverpb.Maintenance/";
    pub const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
    pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
    pub const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
    pub const HASH: &str = "/etcdserverpb.Maintenance/Hash";
    pub const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
    pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
    pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
    pub const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";
}

pub mod settings {
    pub const PREFIX: &str = "/dkv.Settings/";
    pub const LIST: &str = "/dkv.Settings/List";
    pub const SET: &str = "/dkv.Settings/Set";
}

pub mod shards {
    pub const PREFIX: &str = "/dkv.Shards/";
    pub const LIST: &str = "/dkv.Shards/List";
    pub const CHANGE: &str = "/dkv.Shards/Change";
}

pub mod takeover {
    pub const PREFIX: &str = "/dkv.Takeover/";
    pub const CHECK: &str = "/dkv.Takeover/Check";
    pub const START: &str = "/dkv.Takeover/Start";
    pub const STATUS: &str = "/dkv.Takeover/Status";
    pub const COMPARE: &str = "/dkv.Takeover/Compare";
    pub const FINISH: &str = "/dkv.Takeover/Finish";
    pub const ABORT: &str = "/dkv.Takeover/Abort";
}

pub mod election {
    pub const PREFIX: &str = "/v3electionpb.Election/";
    pub const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
    pub const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
    pub const LEADER: &str = "/v3electionpb.Election/Leader";
    pub const OBSERVE: &str = "/v3electionpb.Election/Observe";
    pub const RESIGN: &str = "/v3electionpb.Election/Resign";
}

pub mod lock {
    pub const PREFIX: &str = "/v3lockpb.Lock/";
    pub const LOCK: &str = "/v3lockpb.Lock/Lock";
    pub const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
}

pub mod watch {
    pub const PREFIX: &str = "/etcdserverpb.Watch/";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
}
