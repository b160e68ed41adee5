//! Reads the problems of dkv 0.1.0. Like etcd, it lacks `dkv.Diagnostics`.

use crate::server::node::membership::admission::OTHER_CLUSTER;
use crate::server::proto::StatusResponse;
use crate::server::proto::dkv::{Problems, RefusalKind, RefusedPeer};
use crate::server::proto::sentences::{NO_SPACE, read_refusal};

/// Tells dkv 0.1.0 from etcd. It claims a version of etcd whose status does not have the quota yet.
pub(super) fn is_first_release(status: &StatusResponse) -> bool {
    status.version == "3.5.13" && status.db_size_quota != 0
}

/// Recovers the problems from the sentences of a status response.
pub(super) fn parse_legacy_status(status: &StatusResponse) -> Problems {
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
    fn no_version_of_etcd_is_taken_for_0_1_0() {
        for (version, db_size_quota, expected) in
            [("3.5.13", 1, true), ("3.5.13", 0, false), ("3.6.0", 1, false)]
        {
            let status =
                StatusResponse { version: version.to_owned(), db_size_quota, ..StatusResponse::default() };
            assert_eq!(is_first_release(&status), expected, "{status:?}");
        }
    }

    #[test]
    fn the_sentences_of_0_1_0_are_read_and_written() {
        let errors = ["etcdserver: no leader"].iter().chain(&LEGACY_ERRORS).map(|&error| error.to_owned());
        let mut status = StatusResponse { errors: errors.collect(), ..StatusResponse::default() };
        let problems = parse_legacy_status(&status);
        let peers: Vec<_> = problems.refused_peers.iter().map(|peer| (peer.member_id, peer.kind())).collect();
        assert_eq!(peers, [(26, RefusalKind::NotAdmitted), (u64::MAX, RefusalKind::OtherCluster)]);
        assert_eq!((problems.is_disk_full, problems.is_store_full), (true, false));
        assert_eq!(problems.status_errors(10).collect::<Vec<_>>(), LEGACY_ERRORS);

        status.db_size_in_use = 100;
        status.db_size_quota = 100;
        let problems = parse_legacy_status(&status);
        assert_eq!((problems.is_disk_full, problems.is_store_full), (false, true));
        assert_eq!(problems.status_errors(10).collect::<Vec<_>>(), LEGACY_ERRORS);

        status.errors.clear();
        assert_eq!(parse_legacy_status(&status), Problems::default());
    }
}
