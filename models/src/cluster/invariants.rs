//! Checks the cluster-wide invariants after one member has taken a step.
//!
//! The invariants are defined in [`dkv::raft::invariants`] and [`dkv::cluster::invariants`]. A step changes one
//! member, so that member is checked against every other member and against the ledger. By induction this covers
//! every pair of members in every state.
//!
//! The check reads only each member's summary, and which leader an answering member believes in. The step cache
//! can therefore store the verdict under these values.

use std::sync::Arc;

use dkv::cluster::invariants::Ledger;
use dkv::kv;
use dkv::raft::invariants::{self, Invariant, Verdict, Vitals, ensure, state_machine_safety};
use dkv::raft::{Configuration as Members, EntryId, NodeId, Payload, SnapshotMeta};

use crate::cluster::member::{ClientAnswer, Member, MemberSummary, Subject};
use crate::cluster::oracle;
use crate::cluster::state::State;
use crate::cluster::topology::{id_of, index_of};
use crate::inputs::commands::Command;
use crate::properties::PropertyFailure;
use crate::properties::committed::Replay;

/// Creates the ledger of a newly bootstrapped cluster, and records its first leader.
pub(crate) fn bootstrap_ledger<P: Subject>(voters: &Members, founders: &[Member<P>]) -> Ledger<Command> {
    let mut ledger = Ledger::new(voters);
    let nodes = founders.iter().filter_map(|member| member.node());
    for node in nodes.clone() {
        let disks = |id: NodeId| founders.get(index_of(id)).map(|member| member.synced());
        let verdict = ledger.observe_step(None, node, &[], nodes.clone(), disks);
        assert_eq!(verdict, Ok(()), "a bootstrapped cluster starts empty");
    }
    ledger
}

/// Checks one step of the member `id` against the other members and the ledger.
///
/// `state` already holds the member as the step left it, and `before` is its previous summary. `midway` is its
/// intermediate state if the step compacted entries that it had just committed. Newly committed entries are added to
/// `ledger`. The ledger in `state` is not read.
pub(crate) fn check_cluster<P: Subject>(
    before: &MemberSummary<P>,
    midway: Option<&Member<P>>,
    id: usize,
    state: &State<P>,
    told: &[ClientAnswer],
    ledger: &mut Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
) -> Result<(), PropertyFailure> {
    let member = state.member(id);
    let disks = |id: NodeId| Some(state.member(index_of(id)).synced());
    let hard_state = before.synced.hard_state;

    let (node, mut vitals) = match (member.node(), before.vitals) {
        (None, None) => return Ok(()),
        // The crash is checked on a copy of the ledger. The disk holds the same facts until the restart, so recording
        // the crash would only make equal states differ.
        (None, Some(_)) => {
            let mut ghost = ledger.clone();
            ghost.observe_crash(id_of(id), hard_state, disks)?;
            ghost.observe_restart(id_of(id), member.synced().hard_state)?;
            return Ok(());
        }
        // The member restarted. It must have the term and the vote that were on its disk.
        (Some(node), None) => {
            let mut ghost = ledger.clone();
            ghost.observe_crash(id_of(id), hard_state, disks)?;
            ghost.observe_restart(id_of(id), node.hard_state())?;
            (node, Vitals { leads: None, ..Vitals::of(node) })
        }
        (Some(node), Some(vitals)) => (node, vitals),
    };

    // Two logs were compared when either of them last changed, so an unchanged log and commit index need no check.
    let is_log_same = is_same(before.log.as_ref(), member.summary.log.as_ref());
    let peers = state.nodes().filter(|peer| peer.id() != node.id());
    for peer in peers.clone() {
        invariants::election_safety(node, peer)?;
        if !is_log_same || node.commit_index() != vitals.commit {
            state_machine_safety(node, peer)?;
        }
    }

    if let Some(midway) = midway.and_then(Member::node) {
        ledger.observe_step(Some(&vitals), midway, &[], peers.clone(), disks)?;
        vitals = Vitals::of(midway);
    }

    // Check log matching for the whole log, not only for the entries that this step appended.
    let changed = (!is_log_same).then(|| node.log().entries()).into_iter().flatten();
    let committed = ledger.last();
    ledger.observe_step(Some(&vitals), node, changed, peers, disks)?;
    if ledger.last() != committed || !is_same(Some(&before.synced), Some(&member.summary.synced)) {
        ledger.outlives_crashes(disks)?;
    }

    // Check the snapshot even if it is unchanged, because other members may have committed more since.
    check_snapshot_membership(node.log().snapshot(), ledger, state)?;
    oracle::check_machine(
        node.id(),
        &before.machine,
        member.executor.machine(),
        ledger,
        replay,
        told,
        state,
    )?;
    told.iter().try_for_each(|told| oracle::check_answer(told, member, ledger, replay, state))?;
    Ok(())
}

/// Whether a log is unchanged. [`Member::update_summary`] shares unchanged logs, so comparing pointers is enough.
fn is_same<T>(before: Option<&Arc<T>>, now: Option<&Arc<T>>) -> bool {
    before.zip(now).is_some_and(|(before, now)| Arc::ptr_eq(before, now))
}

/// Checks that a snapshot has the membership of the last configuration entry that it covers, or else the initial one.
fn check_snapshot_membership<P: Subject>(
    snapshot: &SnapshotMeta,
    ledger: &Ledger<Command>,
    state: &State<P>,
) -> Verdict {
    let SnapshotMeta { last, configuration, .. } = snapshot;
    if *last == EntryId::ZERO {
        return Ok(()); // The member has no snapshot.
    }

    let covered = ledger.entries().take_while(|entry| entry.id.index <= last.index);
    let configurations = covered.filter_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        Payload::Noop | Payload::Command(_) => None,
    });
    let expected = configurations.last().cloned().unwrap_or_else(|| {
        Arc::new(Members::of_voters((0..usize::from(state.configuration.initial_voters)).map(id_of)))
    });
    ensure(*configuration == expected, Invariant::StateMachineSafety, || {
        format!("the snapshot up to {last} has the membership {configuration}, but the log gives {expected}")
    })
}
