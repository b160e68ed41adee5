//! Who may call each method while authentication is on. The handlers and the state machine check the keys.

/// The callers that a method admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Anyone,
    Users,
    /// Root, as far as this member knows. The call shows only this member's state and works without a quorum, or it is
    /// checked again when it is applied.
    Root,
    /// Root, after a linearizable read.
    CurrentRoot,
}

impl Audience {
    /// The audience of the method at this path. A method that is not listed needs root.
    pub(crate) fn of(path: &str) -> Audience {
        match path.rsplit_once('/').unwrap_or_default() {
            ("/etcdserverpb.KV", "Compact") => Audience::Root,
            ("/etcdserverpb.KV" | "/etcdserverpb.Lease" | "/v3lockpb.Lock" | "/v3electionpb.Election", _)
            | ("/etcdserverpb.Auth", "UserGet" | "RoleGet")
            | ("/etcdserverpb.Cluster", "MemberList")
            | ("/dkv.Shards", "List")
            | ("/etcdserverpb.Maintenance", "Alarm" | "Status") => Audience::Users,
            ("/grpc.health.v1.Health", _) | ("/etcdserverpb.Auth", "Authenticate") => Audience::Anyone,
            ("/etcdserverpb.Auth" | "/etcdserverpb.Maintenance" | "/dkv.Diagnostics", _)
            | ("/dkv.Geo", "Status" | "Pull") => Audience::Root,
            _ => Audience::CurrentRoot,
        }
    }
}

/// Whether a method shows only the member's own condition, which operators need while the member catches up.
pub(crate) fn shows_condition(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Maintenance/Status"
            | "/etcdserverpb.Maintenance/Alarm"
            | "/etcdserverpb.Cluster/MemberList"
            | "/dkv.Diagnostics/Problems"
            | "/dkv.Shards/List"
    )
}
