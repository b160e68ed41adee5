//! Witnesses: situations that a run must reach, or it has passed vacuously.
//!
//! Each configuration lists the witnesses that it exists for. `cluster/coverage.rs` detects those that a step
//! shows, and `direct/coverage.rs` those that a state shows.

/// Declares the witnesses, each with its meaning and its name.
macro_rules! witnesses {
    ($($(#[$meaning:meta])* $variant:ident $name:literal,)*) => {
        /// A situation that an exhausted run must have met, or it showed nothing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Witness {
            $($(#[$meaning])* $variant,)*
        }

        impl Witness {
            /// Every witness, in the order of declaration.
            pub const ALL: &[Witness] = &[$(Witness::$variant,)*];

            /// Its name: that of the variant in snake case.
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
    /// Nothing reaches some member, and the next step commits an entry that was never committed before.
    CommitsWhileOneIsCutOff "commits_while_one_is_cut_off",
    /// A leader reaches nobody and has an entry that is not committed.
    CutOffLeaderHasUncommittedTail "cut_off_leader_has_uncommitted_tail",
    /// After a cut and with every proposal in the logs, all is quiet and all logs are equal and committed.
    HealedWithEqualLogs "healed_with_equal_logs",
    /// A follower refuses an append, since the one before it was lost or is late.
    AppendRefused "append_refused",
    /// A client is told what became of its command when that was applied.
    ClientIsAnswered "client_is_answered",
    /// The followers' disks are a quorum without the leader's (dissertation §10.2.1).
    CommittedBeforeTheLeaderSynced "committed_before_the_leader_synced",
    /// A deposed leader does not know of its successor yet.
    TwoLeadersOfDifferentTerms "two_leaders_of_different_terms",
    /// Two campaign in one term.
    SplitVote "split_vote",
    /// A member begins to lead.
    LeaderElected "leader_elected",
    /// A member begins to lead while its state machine still has entries to apply.
    LedBeforeApplied "led_before_applied",
    /// A later leader's entry replaces one that was not committed.
    SuffixOverwritten "suffix_overwritten",
    /// A leader commits an entry of an earlier term, with one of its own.
    EarlierTermCommitted "earlier_term_committed",
    /// A crash loses writes.
    UnsyncedWritesLost "unsynced_writes_lost",
    /// A crash loses work that was not done: entries to apply, or a snapshot's file.
    WorkLost "work_lost",
    /// A member that voted starts again and remembers.
    VoteKeptOverACrash "vote_kept_over_a_crash",
    /// A pre-vote is ignored because the leader is fresh.
    PreVoteIgnored "pre_vote_ignored",
    /// A leader that no quorum answered steps down.
    DeposedByCheckQuorum "deposed_by_check_quorum",
    /// A message of an earlier term arrives.
    StaleMessage "stale_message",
    /// A read is served.
    ReadServed "read_served",
    /// A read is served after somebody else became leader.
    ReadServedInALaterTerm "read_served_in_a_later_term",
    /// A read is served by a member that does not lead.
    ReadServedAtFollower "read_served_at_follower",
    /// A leader had taken a read, lost its leadership and refuses the read.
    StaleReadRefused "stale_read_refused",
    /// A client learns that its proposal is lost.
    ProposalLost "proposal_lost",
    /// A request of a session is in the log twice, and the second is answered.
    RetryAnswered "retry_answered",
    /// A part of a snapshot is staged.
    ChunkStaged "chunk_staged",
    /// A snapshot replaces what a member had.
    SnapshotInstalled "snapshot_installed",
    /// A snapshot replaces what a member had while its state machine still had older entries to apply.
    SnapshotBeforeWork "snapshot_before_work",
    /// A snapshot replaces a log that conflicts with it.
    SnapshotOverConflict "snapshot_over_conflict",
    /// A snapshot replaces another before that is for certain on the disk.
    SnapshotOverSnapshot "snapshot_over_snapshot",
    /// A member learns that more is committed before it has loaded its snapshot.
    CommittedBeforeLoaded "committed_before_loaded",
    /// A snapshot turns out to be damaged when all of it has arrived.
    SnapshotRejected "snapshot_rejected",
    /// A member starts again from a snapshot and entries behind it.
    RestartedFromSnapshot "restarted_from_snapshot",
    /// A member starts again with entries that it knows to be committed and that are in no snapshot.
    RestartedWithCommitted "restarted_with_committed",
    /// A leader that is not in the new configuration leads a joint phase.
    JointLeaderOutside "joint_leader_outside",
    /// A learner became a voter, for good.
    LearnerPromoted "learner_promoted",
    /// A voter became a learner, for good.
    VoterDemoted "voter_demoted",
    /// A leader that is not a member any more steps down.
    LeaderRemoved "leader_removed",
    /// Leadership went to whom an operator wanted.
    TransferCompleted "transfer_completed",
    /// One append carries several entries.
    SeveralInOneAppend "several_in_one_append",
    /// A leader sends an entry that its snapshot holds, since it kept it.
    KeptEntrySent "kept_entry_sent",
    /// An append begins with entries that its receiver has purged.
    PurgedSentAgain "purged_sent_again",
    /// A client is told that a leader has no room for its request.
    RefusedAsBusy "refused_as_busy",
    /// A client gave up on a request that waited, and later its entry is committed.
    CommittedThoughGivenUp "committed_though_given_up",
}

/// A set of witnesses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WitnessSet(u64);

impl WitnessSet {
    /// Adds one.
    pub fn note(&mut self, witness: Witness) {
        self.0 |= 1 << witness as u64;
    }

    /// Adds all of another set.
    pub fn add(&mut self, other: WitnessSet) {
        self.0 |= other.0;
    }

    /// Whether all of another set are there.
    pub(crate) fn covers(self, other: WitnessSet) -> bool {
        other.0 & !self.0 == 0
    }

    /// Whether it is there.
    #[must_use]
    pub fn has(self, witness: Witness) -> bool {
        self.0 & (1 << witness as u64) != 0
    }
}
