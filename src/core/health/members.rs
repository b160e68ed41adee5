//! The causes among the members: the quorum, silent and refused peers, the links between them, and their placement.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Finding, Observations, Peer, Problem, Refusal, Severity, Shards, Subject, Trends};
use crate::core::host::critical_regions;
use crate::core::raft::NodeId;

/// The remedy for members of different clusters.
pub const CHOOSE_CLUSTER: &str = "Decide which cluster clients should use, and stop the members of the other clusters. \
    Writes to one cluster do not reach the others";

/// The remedy for the alarm `CORRUPT`.
pub const REPLACE_CORRUPT: &str =
    "Stop the member, move its data directory away, and start it with --replace";

/// Why a member of another cluster may answer at the address of a peer.
pub const OTHER_CLUSTER_CAUSES: &str = "a member of another cluster is there. New members must agree on the names \
    in --initial-cluster, on --initial-cluster-token and on --shards. Restored members also need the same backup, \
    --revision and --bump-revision: restore the member that differs again. After a recovery, the other members need \
    empty data directories";

/// The remedy for a member without a leader, while a majority of the voters run.
pub const CONNECT_MEMBERS: &str = "A majority of the voters run, so do not recover or restore the cluster. Check that they can \
    reach each other's peer addresses (see `dkv member list`), and that their disks work";

/// The remedy if they may not run. They may be serving behind a partition, and a recovery would then make a second cluster.
pub const START_OR_RECOVER: &str = "Start the missing members, or repair the network if they run. Only if they are permanently \
    lost, stop a surviving member and run `dkv recover --force-new-cluster DIRECTORY`, which explains the possible data loss first";

/// The same in a sharded cluster.
pub const START_OR_RESTORE: &str = "Start the missing members, or repair the network if they run. Only if they are permanently lost, restore a backup";

const REPLACE_STALE: &str = "If the member's latest data directory exists, start it with that. Otherwise start it with \
    --replace and an empty data directory";

const START_MEMBER: &str = "Start the member. If it runs, check whether it is paused or overloaded, and that its peers can \
    reach its peer address. If its data is lost, start it with --replace and an empty data directory";

const SLOW_LINK_REMEDY: &str = "Check the bandwidth between the two members, and whether one lacks processor time. Large \
    writes wait or are refused while the link is full";

const BLOCKED_LINK_REMEDY: &str =
    "Large packets are being lost. Check the MTU of both machines, and of the network between them";

pub(super) fn check(observations: &Observations, trends: &Trends, findings: &mut Vec<Finding>) {
    let lost_quorum = check_leader(observations, trends);
    for (id, peer) in &observations.members {
        findings.extend(check_refusal(*id, peer));
        // A member without a leader cannot tell who is cut off from whom. Its finding names the silent voters.
        if lost_quorum.is_none() {
            findings.extend(check_silence(*id, peer));
        }
    }
    findings.extend(lost_quorum);
    check_links(observations, findings);
    if let Some(cause) = &observations.corruption {
        let own = Subject::Member(observations.own);
        findings.push(Finding::new(
            Problem::ReplicasDiffer,
            own,
            format!("alarm CORRUPT: {cause}"),
            REPLACE_CORRUPT,
        ));
    }
    check_settings(observations, findings);
    check_regions(observations, findings);
    if let Some(shards) = &observations.shards {
        check_groups(observations, shards, trends, findings);
    }
}

fn is_missing(peer: &Peer) -> bool {
    peer.is_silent || peer.connection_failure.is_some() || peer.refusal.is_some()
}

fn check_leader(observations: &Observations, trends: &Trends) -> Option<Finding> {
    let age = trends.without_leader(None)?;
    let voters = Vec::from_iter(observations.members.iter().filter(|(_, peer)| peer.is_voter));
    let missing =
        Vec::from_iter(voters.iter().filter(|(id, peer)| **id != observations.own && is_missing(peer)));
    let reached = voters.len() - missing.len();
    let quorum = voters.len() / 2 + 1;

    let is_sharded = observations.shards.is_some();
    let mut reason = String::from(if is_sharded { "no leader in the meta group" } else { "no leader" });
    if !voters.is_empty() {
        reason += &format!(": this member reaches {reached} of {} voters, quorum is {quorum}", voters.len());
    }
    for (id, peer) in &missing {
        let absence = if peer.refusal.is_some() { "it is refused" } else { "it does not answer" };
        let cause = peer.connection_failure.as_deref().unwrap_or(absence);
        reason += &format!("; member {}: {cause}", observations.label(**id));
    }

    let is_elsewhere = missing.iter().any(|(_, peer)| matches!(peer.refusal, Some(Refusal::OtherCluster)));
    let open_port =
        format!("Check that the peers can reach {}, and read their logs", observations.peer_address);
    let remedy = if is_elsewhere {
        CHOOSE_CLUSTER
    } else if observations.has_only_outgoing_connections {
        // Only the peers see their connections fail, and the operator asks the member that does not serve.
        reason += "; it has received nothing from its peers";
        &open_port
    } else if observations.is_new {
        // A recovery from this member would make an empty cluster.
        "This member has never had a leader. Start the other members, or correct what the errors name"
    } else if reached >= quorum || voters.is_empty() {
        CONNECT_MEMBERS
    } else if is_sharded {
        START_OR_RESTORE
    } else {
        START_OR_RECOVER
    };
    Some(Finding::new(Problem::LostQuorum, Subject::Member(observations.own), reason, remedy).with_age(age))
}

fn check_refusal(id: NodeId, peer: &Peer) -> Option<Finding> {
    let subject = Subject::Member(id);
    Some(match peer.refusal.as_ref()? {
        Refusal::OtherCluster => {
            Finding::new(Problem::SeveralClusters, subject, OTHER_CLUSTER_CAUSES, CHOOSE_CLUSTER)
        }
        Refusal::NotAdmitted(reason) => Finding::new(Problem::StaleMember, subject, reason, REPLACE_STALE),
    })
}

fn check_silence(id: NodeId, peer: &Peer) -> Option<Finding> {
    // A refused peer is silent too, and has the better finding.
    if !peer.is_silent || peer.refusal.is_some() {
        return None;
    }
    let reason = match &peer.connection_failure {
        Some(failure) => format!("the member is not responding to its peers: {failure}"),
        None => "the member is not responding to its peers".to_string(),
    };
    // No quorum counts a learner.
    let severity = if peer.is_voter { Severity::Degraded } else { Severity::Warning };
    Some(
        Finding::new(Problem::SilentMember, Subject::Member(id), reason, START_MEMBER)
            .with_severity(severity),
    )
}

fn check_links(observations: &Observations, findings: &mut Vec<Finding>) {
    let own = || Subject::Member(observations.own);
    for (id, peer) in &observations.members {
        if peer.is_blocked {
            let member = observations.label(*id);
            let reason = format!("heartbeats pass, but no entries or writes get through to member {member}");
            let finding = Finding::new(Problem::SlowLink, own(), reason, BLOCKED_LINK_REMEDY);
            findings.push(finding.with_severity(Severity::Degraded));
        } else if let Some(time) = peer.slow_link {
            let member = observations.label(*id);
            let reason = format!(
                "heartbeats or entries take {} ms on the link with member {member}",
                time.as_millis()
            );
            findings.push(Finding::new(Problem::SlowLink, own(), reason, SLOW_LINK_REMEDY));
        }
    }
}

/// Finds the settings that have no effect, or that let any host in.
fn check_settings(observations: &Observations, findings: &mut Vec<Finding>) {
    let has_spare = observations.members.values().any(|peer| peer.is_spare && !peer.is_silent);
    if observations.auto_replace && !has_spare {
        let reason = "auto-replace is on, but no spare is alive, so a dead voter would not be replaced";
        let remedy = "Start a spare: run `dkv serve` with the usual settings, and `--join ADDRESS --spare` in place of \
            --initial-cluster";
        findings.push(Finding::new(Problem::NoSpare, Subject::Cluster, reason, remedy));
    }
    let mut urls = observations.members.values().flat_map(|peer| &peer.urls);
    if observations.open_join && urls.any(|url| url.starts_with("http://")) {
        let reason = "open-join is on without peer TLS, so any process that reaches a peer port can join and read all keys";
        let remedy =
            "Run `dkv config set open-join off` once all members have joined, or use peer certificates";
        findings.push(Finding::new(Problem::OpenJoin, Subject::Cluster, reason, remedy));
    }
    if observations.has_open_peer_port {
        let reason = "authentication is on without peer TLS that verifies certificates, so any process that reaches the \
            peer port can read and change all keys";
        let remedy = "Start every member with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file";
        findings.push(Finding::new(Problem::OpenPeerPort, Subject::Member(observations.own), reason, remedy));
    }
}

/// Voters without a region are taken to fail independently.
fn check_regions(observations: &Observations, findings: &mut Vec<Finding>) {
    let voters = observations.members.values().filter(|peer| peer.is_voter);
    let regions = Vec::from_iter(voters.map(|voter| voter.region.as_ref()));
    for region in critical_regions(regions.iter().copied()) {
        let count = regions.iter().filter(|other| **other == Some(region)).count();
        let all = regions.len();
        let reason = format!(
            "the cluster would not survive the loss of region {region}: it has {count} of {all} voters, and a quorum is {}",
            all / 2 + 1
        );
        let remedy = "To survive it, spread the voters over at least three regions, such as 1+1+1 or 2+2+1";
        findings.push(Finding::new(Problem::CriticalRegion, Subject::Region(region.clone()), reason, remedy));
    }
}

fn check_groups(observations: &Observations, shards: &Shards, trends: &Trends, findings: &mut Vec<Finding>) {
    let is_running = |id: &&NodeId| observations.members.get(id).is_some_and(|peer| !peer.is_silent);
    for (number, group) in &shards.groups {
        // Only the settled replicas are known to vote. A new replica has no leader until the group has added it.
        if group.is_unsettled || group.slots.is_empty() {
            continue;
        }
        let all = group.holders.len();
        let running = group.holders.iter().filter(is_running).count();
        let without_leader =
            trends.without_leader(Some(*number)).filter(|_| group.holders.contains(&observations.own));
        let (state, remedy) = if running <= all / 2 {
            (
                "no quorum",
                "Start the members with the missing replicas. If they are permanently lost, restore a backup",
            )
        } else if without_leader.is_some() {
            (
                "no leader",
                "Check that the members can reach each other's peer addresses (see `dkv member list`)",
            )
        } else {
            continue;
        };
        let reason =
            format!("{state}: {running} of {all} replicas answer, and slots {} are unavailable", group.slots);
        let finding = Finding::new(Problem::LostQuorum, Subject::Group(*number), reason, remedy);
        findings.push(finding.with_age(without_leader.unwrap_or_default()));
    }

    let incomplete = shards.groups.values().filter(|group| group.vacancies > 0).count();
    if incomplete > 0 {
        let reason = format!(
            "{incomplete} of {} data groups have lost a replica with a removed member",
            shards.groups.len()
        );
        let remedy = "Add and start a member with enough quota. To use a learner, run `dkv shard rebalance`";
        findings.push(Finding::new(Problem::MissingReplica, Subject::Cluster, reason, remedy));
    }
}
