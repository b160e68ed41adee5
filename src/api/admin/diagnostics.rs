//! `dkv.Diagnostics/Problems`: what a member knows to be wrong, as data for programs such as `dkv doctor`.
//!
//! The `errors` of etcd's status response list the same problems as sentences. Those are for people, and for
//! the doctor of release 0.1.0, which parses them: their wording must not change. etcd and dkv 0.1.0 answer
//! this method with `Unimplemented`, and a client then uses [`Problems::parse_legacy_status`].

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use crate::api::backend::Backend;
use crate::api::geo::messages::LinkStatus;
use crate::api::member::Member;
use crate::api::messages::StatusResponse;
use crate::auth::Summary;
use crate::machine::Level;
use crate::node::quota::Filling;
use crate::node::{Liveness, OTHER_CLUSTER, PeerRefusal};

/// The gRPC method. Its request is empty.
pub(crate) const METHOD: &str = "/dkv.Diagnostics/Problems";

/// The text between a member and the reason for its refusal, in a status error.
const REFUSED: &str = " may not take part: ";

/// The end of the status error for a full disk or store, as in etcd.
const NO_SPACE: &str = "alarm:NOSPACE";

/// The problems that one member reports.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Problems {
    #[prost(bool, tag = "1")]
    pub(crate) is_disk_full: bool,
    /// Keys and values have reached the quota.
    #[prost(bool, tag = "2")]
    pub(crate) is_store_full: bool,
    #[prost(message, repeated, tag = "3")]
    pub(crate) refused_peers: Vec<RefusedPeer>,
    /// A message for each thread that has stalled.
    #[prost(string, repeated, tag = "10")]
    pub(crate) stalls: Vec<String>,
    /// Why snapshots cannot be written, read or received, for people.
    #[prost(string, repeated, tag = "8")]
    pub(crate) snapshot_faults: Vec<String>,
    /// The feature levels, which explain a call that is refused as unimplemented.
    #[prost(message, optional, tag = "11")]
    pub(crate) levels: Option<Levels>,
    /// The name of the engine. Without it, the member is in memory.
    #[prost(string, optional, tag = "12")]
    pub(crate) engine: Option<String>,
    /// The bytes that count for the quota. Without it, they are `dbSizeInUse`.
    #[prost(uint64, optional, tag = "30")]
    pub(crate) used_bytes: Option<u64>,
    /// Whether the cluster is sharded. The other fields then describe the meta group.
    #[prost(bool, tag = "13")]
    pub(crate) is_sharded: bool,
    /// All current members, by id.
    #[prost(btree_map = "uint64, message", tag = "14")]
    pub(crate) members: BTreeMap<u64, MemberState>,
    /// The cluster's settings of these names, as far as the member has applied them.
    #[prost(bool, tag = "15")]
    pub(crate) auto_replace: bool,
    #[prost(bool, tag = "16")]
    pub(crate) open_join: bool,
    /// The links to other clusters. Only the leader knows their problems.
    #[prost(message, repeated, tag = "17")]
    pub(crate) links: Vec<LinkStatus>,
    /// Why the member has the alarm `CORRUPT`, for people.
    #[prost(string, optional, tag = "20")]
    pub(crate) corruption: Option<String>,
    /// Authentication is on, but the member does not verify the certificates of its peers.
    #[prost(bool, tag = "18")]
    pub(crate) has_open_peer_port: bool,
}

/// What one member knows of another, beyond etcd's member list.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberState {
    /// `alive`, `suspect`, `dead` or `unknown`, by gossip.
    #[prost(string, tag = "1")]
    pub(crate) liveness: String,
    #[prost(bool, tag = "2")]
    pub(crate) is_spare: bool,
    #[prost(string, optional, tag = "3")]
    pub(crate) region: Option<String>,
}

impl MemberState {
    pub(crate) fn is_alive(&self) -> bool {
        self.liveness == Liveness::Alive.to_string()
    }
}

/// The feature levels that one member knows.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Levels {
    /// The cluster's level, as far as the member has applied it.
    #[prost(uint32, tag = "1")]
    pub(crate) cluster: u32,
    /// The highest level that the member agrees to.
    #[prost(uint32, tag = "2")]
    pub(crate) highest: u32,
    /// The highest level that each member has advertised, by id.
    #[prost(btree_map = "uint64, uint32", tag = "3")]
    pub(crate) advertised: BTreeMap<u64, u32>,
}

/// A peer whose connections the member refuses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RefusedPeer {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    #[prost(enumeration = "RefusalKind", tag = "2")]
    pub(crate) kind: i32,
    /// The reason, for people.
    #[prost(string, tag = "3")]
    pub(crate) message: String,
}

/// Why a peer is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(crate) enum RefusalKind {
    /// The peer failed admission, for example with a stale data directory. Unknown kinds read as this one.
    NotAdmitted = 0,
    /// A member of another cluster answers at the peer's address.
    OtherCluster = 1,
}

impl Problems {
    /// The sentences for the status response of member `own_id`.
    pub(crate) fn status_errors(&self, own_id: u64) -> impl Iterator<Item = String> {
        let alarm =
            (self.is_disk_full || self.is_store_full).then(|| format!("memberID:{own_id} {NO_SPACE}"));
        let refusals = self.refused_peers.iter();
        let refusals = refusals.map(|peer| format!("member {:x}{REFUSED}{}", peer.member_id, peer.message));
        alarm
            .into_iter()
            .chain(refusals)
            .chain(self.stalls.iter().cloned())
            .chain(self.snapshot_faults.iter().cloned())
    }

    /// Recovers the problems from the sentences of a server that lacks [`METHOD`].
    pub(crate) fn parse_legacy_status(status: &StatusResponse) -> Problems {
        let has_alarm = status.errors.iter().any(|error| error.contains(NO_SPACE));
        let is_over_quota = status.db_size_quota > 0 && status.db_size_in_use >= status.db_size_quota;
        let refusals = status.errors.iter().filter_map(|error| read_refusal(error));
        let refused_peers = refusals.map(|(member_id, message)| {
            let kind =
                if message == OTHER_CLUSTER { RefusalKind::OtherCluster } else { RefusalKind::NotAdmitted };
            RefusedPeer { member_id, kind: kind.into(), message: message.to_owned() }
        });
        Problems {
            is_disk_full: has_alarm && !is_over_quota,
            is_store_full: has_alarm && is_over_quota,
            refused_peers: refused_peers.collect(),
            ..Problems::default()
        }
    }
}

/// Parses a status error that reports a refused member. Returns the member's id and the reason.
#[must_use]
pub fn read_refusal(error: &str) -> Option<(u64, &str)> {
    let (member, reason) = error.strip_prefix("member ")?.split_once(REFUSED)?;
    Some((u64::from_str_radix(member, 16).ok()?, reason))
}

pub(crate) fn problems(Member { client, links, .. }: &Member, backend: &Backend) -> Problems {
    let refused_peers = client.refusals().into_iter().map(|(member, refusal)| {
        let kind = match refusal {
            PeerRefusal::OtherCluster => RefusalKind::OtherCluster,
            PeerRefusal::Admission(_) => RefusalKind::NotAdmitted,
        };
        RefusedPeer { member_id: member.0, kind: kind.into(), message: refusal.to_string() }
    });
    let number = |level: Level| u32::from(level.number());
    let advertised = client.advertised_levels().into_iter();
    let levels = Levels {
        cluster: number(client.level()),
        highest: number(client.max_level()),
        advertised: advertised.map(|(member, level)| (member.0, number(level))).collect(),
    };
    let members = client.liveness().into_iter().map(|(id, liveness)| {
        let (is_spare, region) = (client.is_spare(id), client.region(id));
        (id.0, MemberState { liveness: liveness.to_string(), is_spare, region })
    });
    let settings = client.settings();
    Problems {
        members: members.collect(),
        auto_replace: settings.auto_replace,
        open_join: settings.open_join,
        has_open_peer_port: Summary::of(&client.view()).is_ok_and(|auth| auth.is_enabled)
            && links.as_ref().is_some_and(|links| !links.authenticates_peers()),
        levels: Some(levels),
        corruption: client.integrity().alarm().map(|alarm| alarm.to_string()),
        links: client.link_statuses(),
        is_sharded: backend.shards().is_some(),
        engine: Some(client.engine().kind.to_string()),
        used_bytes: Some(client.used_bytes(&client.view())),
        is_disk_full: !client.has_room(),
        stalls: client.stalls().iter().map(ToString::to_string).collect(),
        is_store_full: client.filling() == Filling::Full,
        snapshot_faults: client.metrics().snapshot_faults.current(),
        refused_peers: refused_peers.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The errors of member 10 of release 0.1.0, verbatim.
    const LEGACY_ERRORS: [&str; 3] = [
        "memberID:10 alarm:NOSPACE",
        "member 1a may not take part: its directory is older",
        "member ffffffffffffffff may not take part: a member of another cluster is there; all that found one have the same names and the same token",
    ];

    #[test]
    fn the_sentences_of_0_1_0_are_read_and_written() {
        let errors = ["etcdserver: no leader"].iter().chain(&LEGACY_ERRORS).map(|&error| error.to_owned());
        let mut status = StatusResponse { errors: errors.collect(), ..StatusResponse::default() };
        let problems = Problems::parse_legacy_status(&status);
        let peers: Vec<_> = problems.refused_peers.iter().map(|peer| (peer.member_id, peer.kind())).collect();
        assert_eq!(peers, [(26, RefusalKind::NotAdmitted), (u64::MAX, RefusalKind::OtherCluster)]);
        assert_eq!((problems.is_disk_full, problems.is_store_full), (true, false));
        assert_eq!(problems.status_errors(10).collect::<Vec<_>>(), LEGACY_ERRORS);

        (status.db_size_in_use, status.db_size_quota) = (100, 100);
        let problems = Problems::parse_legacy_status(&status);
        assert_eq!((problems.is_disk_full, problems.is_store_full), (false, true));
        assert_eq!(problems.status_errors(10).collect::<Vec<_>>(), LEGACY_ERRORS);

        status.errors.clear();
        assert_eq!(Problems::parse_legacy_status(&status), Problems::default());
    }
}
