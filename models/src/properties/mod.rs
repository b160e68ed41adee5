//! What must hold, and what must have been seen.
//!
//! The definitions are those of [`dkv::raft::invariants`] and [`dkv::cluster::invariants`]; here they are
//! applied to a state of the model. Every step changes one member, so that member is judged against every
//! other member and against the ghost ledger, and against its own past where it [steps](crate::cluster::local); by
//! induction that covers every pair in every state. A broken property becomes part of the state that the
//! step leads to, and stateright finds it there.
//!
//! What is judged here reads of each member its [`Standing`], and of one that answers whom it takes for the
//! leader, which is why the [`memo`](crate::direct::memo) may remember the verdict under these.
//!
//! Left out: convergence ([`converge`](crate::direct::converge)).

pub(crate) mod committed;
pub mod reference;
pub mod witnesses;

use std::fmt;
use std::sync::Arc;

use dkv::cluster::invariants::Ledger;
use dkv::kv;
use dkv::raft::invariants::{self, Invariant, Verdict, Violation, Vitals, ensure, state_machine_safety};
use dkv::raft::{Configuration as Members, EntryId, NodeId, Payload, SnapshotMeta};

use crate::cluster::local::Told;
use crate::cluster::oracle;
use crate::cluster::state::{Member, Standing, State, id_of, index_of};
use crate::inputs::commands::{Command, Subject};
use crate::properties::committed::Replay;
use crate::properties::witnesses::Witness::{self, *};

/// No handler panics and no assertion of the core fails.
pub const NO_PANIC: &str = "no_panic";
/// A client is told what is true: applied means committed with that response, refused and lost mean
/// without effect.
pub const ANSWERS_ARE_TRUE: &str = "answers_are_true";
/// [`invariants::Invariant::HealedReplicasConverge`], which is judged by running on from a state.
pub const CONVERGENCE: &str = "healed_replicas_converge";
/// The steps with which a configuration begins are possible, and each changes something. Where one does not, the code does
/// something else than when they were chosen, and what the configuration exists for is not looked at.
pub const BEGINS: &str = "first_steps_are_possible";

/// The properties that are judged at each step, by name.
pub const STEPWISE: [&str; 16] = [
    NO_PANIC,
    ANSWERS_ARE_TRUE,
    "election_safety",
    "leader_append_only",
    "log_matching",
    "leader_completeness",
    "state_machine_safety",
    "term_monotonic",
    "vote_stability",
    "leader_stability",
    "commit_monotonic",
    "committed_on_quorum",
    "committed_never_lost",
    "linearizable",
    "exactly_once",
    "limits_hold",
];

/// For each property situations without which it could not have been broken, or broken in fewer ways: a set of
/// configurations that is exhausted has met all of them, since each belongs to what one of them
/// [shows](crate::configurations::Configuration::shows).
pub const TWINS: [(&str, &[Witness]); STEPWISE.len() + 1] = [
    (NO_PANIC, &[StaleMessage, UnsyncedWritesLost, AppendRefused]),
    (ANSWERS_ARE_TRUE, &[ClientIsAnswered, ProposalLost, CommittedThoughGivenUp]),
    ("election_safety", &[SplitVote, TwoLeadersOfDifferentTerms]),
    ("leader_append_only", &[CutOffLeaderHasUncommittedTail, LeaderElected]),
    ("log_matching", &[SuffixOverwritten, SeveralInOneAppend]),
    ("leader_completeness", &[LeaderElected, EarlierTermCommitted]),
    (
        "state_machine_safety",
        &[SnapshotInstalled, SnapshotOverConflict, RestartedFromSnapshot, KeptEntrySent],
    ),
    ("term_monotonic", &[StaleMessage, VoteKeptOverACrash]),
    ("vote_stability", &[SplitVote, VoteKeptOverACrash]),
    ("leader_stability", &[PreVoteIgnored, TransferCompleted, LeaderRemoved]),
    ("commit_monotonic", &[SuffixOverwritten, RestartedFromSnapshot]),
    (
        "committed_on_quorum",
        &[CommittedBeforeTheLeaderSynced, JointLeaderOutside, LearnerPromoted, VoterDemoted],
    ),
    ("committed_never_lost", &[UnsyncedWritesLost, SuffixOverwritten, CommitsWhileOneIsCutOff]),
    ("linearizable", &[ReadServedInALaterTerm, ReadServedAtFollower, StaleReadRefused]),
    ("exactly_once", &[RetryAnswered, CommittedThoughGivenUp]),
    ("limits_hold", &[RefusedAsBusy, SeveralInOneAppend, ChunkStaged, SnapshotRejected]),
    (CONVERGENCE, &[HealedWithEqualLogs, DeposedByCheckQuorum, LeaderRemoved]),
];

/// A property that does not hold, and how.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Broken {
    /// The property's name.
    pub property: &'static str,
    /// Where and how.
    pub detail: String,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}

impl From<Violation> for Broken {
    fn from(violation: Violation) -> Broken {
        Broken { property: violation.invariant.name(), detail: violation.detail }
    }
}

// --- judged at each step -----------------------------------------------------------------------------

/// The ledger of a cluster that has just been founded, with its first leader.
pub(crate) fn founding_ledger<P: Subject>(founding: &Members, founders: &[Member<P>]) -> Ledger<Command> {
    let mut ledger = Ledger::new(founding);
    let nodes = founders.iter().filter_map(|member| member.node());
    for node in nodes.clone() {
        let disks = |id: NodeId| founders.get(index_of(id)).map(|member| member.synced());
        let verdict = ledger.observe_step(None, node, &[], nodes.clone(), disks);
        assert_eq!(verdict, Ok(()), "a cluster is founded with nothing in it");
    }
    ledger
}

/// Judges one step of the member `id`, which stands among the members already, was like `before`, and in the
/// middle like `midway` if it compacted what it had just committed. The ledger learns what was committed for the first
/// time; that of the state is not looked at.
pub(crate) fn judge_step<P: Subject>(
    before: &Standing<P>,
    midway: Option<&Member<P>>,
    id: usize,
    state: &State<P>,
    told: &[Told],
    ledger: &mut Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
) -> Result<(), Broken> {
    let member = state.member(id);
    let disks = |id: NodeId| Some(state.member(index_of(id)).synced());
    let sworn = before.synced.hard_state;
    let (node, mut vitals) = match (member.node(), before.vitals) {
        (None, None) => return Ok(()),
        // What a ledger remembers of crashes is forgotten: until a member starts again, it is on its disk.
        (None, Some(_)) => {
            let mut ghost = ledger.clone();
            ghost.observe_crash(id_of(id), sworn, disks)?;
            ghost.observe_restart(id_of(id), member.synced().hard_state)?;
            return Ok(());
        }
        (Some(node), None) => {
            let mut ghost = ledger.clone();
            ghost.observe_crash(id_of(id), sworn, disks)?;
            ghost.observe_restart(id_of(id), node.hard_state())?;
            (node, Vitals { leads: None, ..Vitals::of(node) })
        }
        (Some(node), Some(vitals)) => (node, vitals),
    };
    // What two logs say of each other was judged when one of them last changed.
    let is_log_same = is_same(before.log.as_ref(), member.standing.log.as_ref());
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
    // Log matching over all that the log holds, and not only over what this step appended.
    let changed = (!is_log_same).then(|| node.log().entries()).into_iter().flatten();
    let committed = ledger.last();
    ledger.observe_step(Some(&vitals), node, changed, peers, disks)?;
    if ledger.last() != committed || !is_same(Some(&before.synced), Some(&member.standing.synced)) {
        ledger.outlives_crashes(disks)?;
    }
    // Since its log last changed others may have committed more.
    snapshot_is_of_the_log(node.log().snapshot(), ledger, state)?;
    oracle::judge_machine(
        node.id(),
        &before.machine,
        member.executor.machine(),
        ledger,
        replay,
        told,
        state,
    )?;
    told.iter().try_for_each(|told| oracle::judge_answer(told, member, ledger, replay, state))?;
    Ok(())
}

/// Whether a member kept its log: then [`Member::stand`] shares it.
fn is_same<T>(before: Option<&Arc<T>>, now: Option<&Arc<T>>) -> bool {
    before.zip(now).is_some_and(|(before, now)| Arc::ptr_eq(before, now))
}

/// A snapshot says of its members what the last entry up to there does that says anything.
fn snapshot_is_of_the_log<P: Subject>(
    snapshot: &SnapshotMeta,
    ledger: &Ledger<Command>,
    state: &State<P>,
) -> Verdict {
    let SnapshotMeta { last, configuration, .. } = snapshot;
    if *last == EntryId::ZERO {
        return Ok(()); // A member without a snapshot knows of nobody.
    }
    let covered = ledger.entries().take_while(|entry| entry.id.index <= last.index);
    let configurations = covered.filter_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        Payload::Noop | Payload::Command(_) => None,
    });
    let expected = configurations.last().cloned().unwrap_or_else(|| {
        Arc::new(Members::of_voters((0..usize::from(state.configuration.founders)).map(id_of)))
    });
    ensure(*configuration == expected, Invariant::StateMachineSafety, || {
        format!("a snapshot up to {last} is of {configuration}, and by the log it is of {expected}")
    })
}
