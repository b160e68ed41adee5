//! Decides which members may stay down, during a recovery phase or after losing their disk.
//!
//! Progress needs a majority of every active configuration. With joint consensus and learners it also needs a
//! member that can win an election; see [`tolerates`]. The excluded cases are inherent in the protocol, and
//! `docs/internals/verification.md` describes them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::system::{StoreOf, System};
use crate::core::kv;
use crate::core::raft::quorum::is_quorum;
use crate::core::raft::{
    Bytes, Command, Configuration, Entry, EntryId, Message, Node, NodeId, Payload, Raft, SnapshotMeta,
};
use crate::core::replica::Packet;
use crate::sim::cluster::invariants::Ledger;
use crate::sim::cluster::{Member, Policies};

/// Whether the cluster can make progress without the members in `gone` and those that lost their disk. Every
/// configuration that a member may still use must keep its quorum, and some member must be able to win an election.
pub(super) fn tolerates<P: Policies, K: kv::Rules>(system: &System<P, K>, gone: &BTreeSet<NodeId>) -> bool {
    let gone: BTreeSet<NodeId> = gone.iter().copied().chain(lost_members(system)).collect();
    let has_majority = |voters: &BTreeSet<NodeId>| voters.difference(&gone).count() > voters.len() / 2;
    let has_quorum = |configuration: &Configuration| {
        configuration.voters.is_empty()
            || (has_majority(&configuration.voters)
                && configuration.outgoing.as_ref().is_none_or(has_majority))
    };

    let cluster = system.cluster();
    let on_disks = cluster.members().values().map(|member| member.disk().synced());
    let on_disks = on_disks
        .flat_map(|disk| active_configurations(cluster.ledger(), &disk.snapshot, disk.entries.iter()));
    let logs = cluster.nodes().map(Node::log);
    let in_logs = logs.flat_map(|log| active_configurations(cluster.ledger(), log.snapshot(), log.entries()));
    // A configuration in an in-flight message counts too, because the message may still arrive.
    let in_messages = in_flight_entries(system).filter_map(|(_, entry)| configuration_of(entry));
    on_disks.chain(in_logs).chain(in_messages).all(has_quorum) && has_candidate(system, &gone)
}

/// The latest committed configuration on any member's disk.
pub(super) fn committed_configuration<P: Policies, K: kv::Rules>(system: &System<P, K>) -> &Configuration {
    let ledger = system.cluster().ledger();
    let disks = system.cluster().members().values().map(|member| member.disk().synced());
    let known = disks.flat_map(|disk| {
        let entries = disk.entries.iter().filter(|entry| is_committed(ledger, entry.id));
        let later = entries.filter_map(|entry| Some((entry.id.index, configuration_of(entry)?)));
        core::iter::once((disk.snapshot.last.index, &*disk.snapshot.configuration)).chain(later)
    });
    let latest = known.max_by_key(|(index, _)| *index);
    latest.map(|(_, configuration)| configuration).expect("a cluster has members")
}

/// The configurations in a log that its member may still use: the latest committed one and all later ones. The member
/// falls back to an earlier one if a later one is truncated.
fn active_configurations<'a, C: Command + 'a>(
    ledger: &Ledger<C>,
    snapshot: &'a SnapshotMeta,
    entries: impl Iterator<Item = &'a Entry<C>>,
) -> Vec<&'a Configuration> {
    let mut active = Vec::from([&*snapshot.configuration]);
    for entry in entries.filter(|entry| entry.id.index > snapshot.last.index) {
        let Some(configuration) = configuration_of(entry) else { continue };
        if is_committed(ledger, entry.id) {
            active.clear();
        }
        active.push(configuration);
    }
    active
}

fn configuration_of<C>(entry: &Entry<C>) -> Option<&Configuration> {
    match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        Payload::Noop | Payload::Command(_) => None,
    }
}

/// Whether an entry is committed. An entry that the ledger has already discarded counts as committed.
fn is_committed<C: Command>(ledger: &Ledger<C>, id: EntryId) -> bool {
    id.index <= ledger.last().index && ledger.entry(id.index).is_none_or(|entry| entry.id == id)
}

/// The uncommitted entries in in-flight messages, each with its receiver.
fn in_flight_entries<P: Policies, K: kv::Rules>(
    system: &System<P, K>,
) -> impl Iterator<Item = (NodeId, &Entry<Bytes>)> + '_ {
    let cluster = system.cluster();
    let links = cluster.links().loaded().into_iter().map(|(link, _)| link);
    let packets = links.flat_map(|link| cluster.links().on(link).map(move |packet| (link.1, packet)));
    let entries = packets.flat_map(|(to, packet)| {
        let message = match packet {
            Packet::Raft { envelope, .. } => Some(&envelope.message),
            Packet::Forward { .. } => None,
        };
        let entries = match message {
            Some(Message::AppendEntries { entries, .. }) => entries.as_slice(),
            _ => &[],
        };
        entries.iter().map(move |entry| (to, entry))
    });
    entries.filter(|(_, entry)| !is_committed(cluster.ledger(), entry.id))
}

/// The members that lost their durable state. They are never allowed to restart.
pub(super) fn lost_members<P: Policies, K: kv::Rules>(
    system: &System<P, K>,
) -> impl Iterator<Item = NodeId> + '_ {
    let members = system.cluster().members().iter();
    members.filter(|(_, member)| member.has_lost_disk()).map(|(id, _)| *id)
}

/// A summary of a member's log, taken from memory if the member is running and from its disk otherwise.
struct Log<'a> {
    last: EntryId,
    configuration: &'a Configuration,
    ids: BTreeSet<EntryId>,
}

impl<'a> Log<'a> {
    /// The log of a running member, or the synced log of one that is down.
    fn of<P: Policies, K: kv::Rules>(member: &'a Member<StoreOf<K>, P>) -> Log<'a> {
        if let Some(log) = member.replica().map(|replica| replica.node().log()) {
            let ids = log.entries().map(|entry| entry.id).collect();
            return Log { last: log.last(), configuration: log.configuration().1, ids };
        }
        let disk = member.disk().synced();
        let configuration = disk.entries.iter().rev().find_map(configuration_of);
        Log {
            last: disk.last(),
            configuration: configuration.unwrap_or(&disk.snapshot.configuration),
            ids: disk.entries.iter().map(|entry| entry.id).collect(),
        }
    }
}

/// Whether some remaining member can win an election. It must be a voter in its own configuration, and its log must be
/// at least as up to date as those of a quorum.
///
/// A live majority is not enough. A member with a newer log may be a learner in its own configuration and a voter in
/// the candidate's. It then refuses its vote, but does not campaign either (dissertation §4.2.1, §3.6.1).
///
/// In-flight entries are treated pessimistically: a voter is assumed to receive them, and a member whose log they may
/// change is not counted as a candidate.
fn has_candidate<P: Policies, K: kv::Rules>(system: &System<P, K>, gone: &BTreeSet<NodeId>) -> bool {
    let present = system.cluster().members().iter().filter(|(id, _)| !gone.contains(id));
    let logs: BTreeMap<NodeId, Log> = present.map(|(id, member)| (*id, Log::of(member))).collect();
    let mut newest: BTreeMap<NodeId, EntryId> = logs.iter().map(|(id, log)| (*id, log.last)).collect();
    let mut changing = BTreeSet::new();
    for (to, entry) in in_flight_entries(system) {
        let Some(last) = newest.get_mut(&to) else { continue };
        *last = (*last).max(entry.id);
        if !logs[&to].ids.contains(&entry.id) {
            changing.insert(to);
        }
    }

    logs.iter().filter(|(id, _)| !changing.contains(id)).any(|(id, log)| {
        let votes = |voter| newest.get(&voter).is_some_and(|newest| *newest <= log.last);
        log.configuration.is_voter(*id) && is_quorum::<Raft>(log.configuration, votes)
    })
}
