//! Who may call each method while authentication is on. The handlers and the state machine check the keys.

use crate::proto::method::{
    auth, cluster, diagnostics, election, geo, health, kv, lease, lock, maintenance, shards,
};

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
        let service = path.rfind('/').map_or("", |slash| &path[..=slash]);
        match (service, path) {
            (_, kv::COMPACT) => Audience::Root,
            (kv::PREFIX | lease::PREFIX | lock::PREFIX | election::PREFIX, _)
            | (_, auth::USER_GET | auth::ROLE_GET | cluster::MEMBER_LIST | shards::LIST)
            | (_, maintenance::ALARM | maintenance::STATUS) => Audience::Users,
            (health::PREFIX, _) | (_, auth::AUTHENTICATE) => Audience::Anyone,
            (auth::PREFIX | maintenance::PREFIX | diagnostics::PREFIX, _) | (_, geo::STATUS | geo::PULL) => {
                Audience::Root
            }
            _ => Audience::CurrentRoot,
        }
    }
}

/// Whether a method shows only the member's own condition, which operators need while the member catches up.
pub(crate) fn shows_condition(path: &str) -> bool {
    matches!(
        path,
        maintenance::STATUS
            | maintenance::ALARM
            | cluster::MEMBER_LIST
            | diagnostics::PROBLEMS
            | shards::LIST
    )
}
