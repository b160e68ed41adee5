//! The names of the properties that the models check, and the type that reports a violation.
//!
//! [`dkv::raft::invariants`] and [`dkv::cluster::invariants`] define the invariants. `cluster/invariants.rs`
//! applies them after each step, and [`crate::direct::converge`] checks convergence. A violation becomes part
//! of the state that the step leads to, where the checker finds it.

pub(crate) mod committed;
pub mod reference;
pub mod witnesses;

use std::fmt;

use dkv::raft::invariants::Violation;

use crate::properties::witnesses::Witness::{self, *};

/// No handler panics and no assertion of the core fails.
pub const NO_PANIC: &str = crate::bugs::NO_PANIC;
/// A client is told what is true: applied means committed with that response, refused and lost mean
/// without effect.
pub const ANSWERS_ARE_TRUE: &str = "answers_are_true";
/// [`dkv::raft::invariants::Invariant::HealedReplicasConverge`], checked by a fair run from a state.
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
