//! Witnesses: situations that a run must reach, or it has passed vacuously.
//!
//! Each configuration lists the witnesses that it exists for. `cluster/coverage.rs` detects those that a step
//! shows, and `direct/coverage.rs` those that a state shows.

/// Declares the witnesses, each with its doc comment and its name.
macro_rules! witnesses {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// A situation that an exhausted run must reach, so that it does not pass vacuously.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Witness {
            $($(#[$doc])* $variant,)*
        }

        impl Witness {
            /// Every witness, in the order of declaration.
            pub const ALL: &[Witness] = &[$(Witness::$variant,)*];

            /// The name of the variant in snake case.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Witness::$variant => $name,)*
                }
            }
        }
    };
}

witnesses! {
    /// All links to some member are cut, and the next step commits a new entry.
    CommitsWhileOneIsCutOff "commits_while_one_is_cut_off",
    /// All links from a leader are cut, and it has an uncommitted entry.
    CutOffLeaderHasUncommittedTail "cut_off_leader_has_uncommitted_tail",
    /// After a cut and a heal, the cluster is quiescent, and all logs are equal, committed and hold as many entries as
    /// there are proposals.
    HealedWithEqualLogs "healed_with_equal_logs",
    /// A follower refuses an append, because the previous one was lost or is late.
    AppendRefused "append_refused",
    /// A client gets the response to its applied command.
    ClientIsAnswered "client_is_answered",
    /// An entry is committed by the followers' disks alone, before the leader has synced it (dissertation §10.2.1).
    CommittedBeforeTheLeaderSynced "committed_before_the_leader_synced",
    /// A deposed leader does not know of its successor yet.
    TwoLeadersOfDifferentTerms "two_leaders_of_different_terms",
    /// Two candidates campaign in one term.
    SplitVote "split_vote",
    /// A member becomes leader.
    LeaderElected "leader_elected",
    /// A member becomes leader while its state machine still has entries to apply.
    LedBeforeApplied "led_before_applied",
    /// A later leader's entry replaces one that was not committed.
    SuffixOverwritten "suffix_overwritten",
    /// A leader commits an entry of an earlier term, together with one of its own term.
    EarlierTermCommitted "earlier_term_committed",
    /// A crash loses unsynced writes.
    UnsyncedWritesLost "unsynced_writes_lost",
    /// A crash loses a pending job, such as entries to apply or a snapshot to write.
    WorkLost "work_lost",
    /// A member that has voted restarts and still has its vote.
    VoteKeptOverACrash "vote_kept_over_a_crash",
    /// A member ignores a pre-vote because it has recently heard from a leader.
    PreVoteIgnored "pre_vote_ignored",
    /// A leader steps down because no quorum has answered it.
    DeposedByCheckQuorum "deposed_by_check_quorum",
    /// A message of an earlier term arrives.
    StaleMessage "stale_message",
    /// A read is served.
    ReadServed "read_served",
    /// A read is served after a leader of a later term has committed an entry.
    ReadServedInALaterTerm "read_served_in_a_later_term",
    /// A member that is not the leader serves a read.
    ReadServedAtFollower "read_served_at_follower",
    /// A leader accepts a read, loses its leadership, and refuses the read.
    StaleReadRefused "stale_read_refused",
    /// A client learns that its proposal is lost.
    ProposalLost "proposal_lost",
    /// A request of a session is in the log twice, and the second entry is answered.
    RetryAnswered "retry_answered",
    /// A snapshot is partly received.
    ChunkStaged "chunk_staged",
    /// A member installs a snapshot.
    SnapshotInstalled "snapshot_installed",
    /// A member installs a snapshot while its state machine still has older entries to apply.
    SnapshotBeforeWork "snapshot_before_work",
    /// A snapshot replaces a log that conflicts with it.
    SnapshotOverConflict "snapshot_over_conflict",
    /// A member installs a snapshot before the previous one is synced.
    SnapshotOverSnapshot "snapshot_over_snapshot",
    /// A member's commit index passes its snapshot before the state machine has loaded that snapshot.
    CommittedBeforeLoaded "committed_before_loaded",
    /// A completely received snapshot turns out to be corrupt.
    SnapshotRejected "snapshot_rejected",
    /// A member restarts from a snapshot and later entries.
    RestartedFromSnapshot "restarted_from_snapshot",
    /// A member restarts with a commit index beyond its snapshot.
    RestartedWithCommitted "restarted_with_committed",
    /// A leader that is not a voter of the new configuration leads a joint phase.
    JointLeaderOutside "joint_leader_outside",
    /// The promotion of a learner is committed.
    LearnerPromoted "learner_promoted",
    /// The demotion of a voter to a learner is committed.
    VoterDemoted "voter_demoted",
    /// A removed leader steps down.
    LeaderRemoved "leader_removed",
    /// A leadership transfer succeeds.
    TransferCompleted "transfer_completed",
    /// One append carries several entries.
    SeveralInOneAppend "several_in_one_append",
    /// A leader sends an entry that its snapshot covers but its log has retained.
    KeptEntrySent "kept_entry_sent",
    /// An append begins with entries that its receiver has purged.
    PurgedSentAgain "purged_sent_again",
    /// A client's request is refused because the leader is busy.
    RefusedAsBusy "refused_as_busy",
    /// A client cancels a pending request, and its entry is committed anyway.
    CommittedThoughGivenUp "committed_though_given_up",
}

/// A set of witnesses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WitnessSet(u64);

impl WitnessSet {
    /// Adds a witness.
    pub fn note(&mut self, witness: Witness) {
        self.0 |= 1 << witness as u64;
    }

    /// Adds all witnesses of another set.
    pub fn add(&mut self, other: WitnessSet) {
        self.0 |= other.0;
    }

    /// Whether this set is a superset of `other`.
    pub(crate) fn covers(self, other: WitnessSet) -> bool {
        other.0 & !self.0 == 0
    }

    /// Whether the set contains `witness`.
    #[must_use]
    pub fn has(self, witness: Witness) -> bool {
        self.0 & (1 << witness as u64) != 0
    }
}
