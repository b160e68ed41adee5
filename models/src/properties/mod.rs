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
/// Answers to clients are true. An applied request is committed with that response, and a refused or lost request never
/// takes effect.
pub const ANSWERS_ARE_TRUE: &str = "answers_are_true";
/// [`dkv::raft::invariants::Invariant::HealedReplicasConverge`], checked by a fair run from a state.
pub const CONVERGENCE: &str = "healed_replicas_converge";
/// Each setup step of a configuration is enabled and changes the state. Otherwise the code behaves differently than
/// when the steps were chosen, and the configuration no longer reaches the situation that it exists for.
pub const SETUP_IS_ENABLED: &str = "first_steps_are_possible";

/// The names of the properties that are checked after each step.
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

/// For each property, the witnesses without which it would hold vacuously, in whole or in part. Some configuration
/// [requires](crate::configurations::Configuration::witnesses) each of them, so exhausting the configurations reaches
/// all.
pub const WITNESSES_BY_PROPERTY: [(&str, &[Witness]); STEPWISE.len() + 1] = [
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

/// A violation of a property.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PropertyFailure {
    /// The property's name.
    pub property: &'static str,
    /// A description of the violation.
    pub detail: String,
}

impl fmt::Display for PropertyFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}

impl From<Violation> for PropertyFailure {
    fn from(violation: Violation) -> PropertyFailure {
        PropertyFailure { property: violation.invariant.name(), detail: violation.detail }
    }
}

// The names of release 0.1.0.
#[doc(hidden)]
pub use self::{PropertyFailure as Broken, SETUP_IS_ENABLED as BEGINS, WITNESSES_BY_PROPERTY as TWINS};
