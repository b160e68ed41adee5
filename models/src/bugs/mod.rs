//! The catalogue of injected bugs, which show that the checks can fail. Many occurred in published systems.
//! The model tests, the reference test, the scenarios and the simulation all use this list.
//!
//! Production code delegates its decisions to rule traits ([`dkv::raft::Rules`], [`dkv::replica::Rules`],
//! [`dkv::kv::Rules`], [`dkv::cluster::disk::DiskRules`], [`dkv::cluster::links::LinkRules`]) and contains no
//! injected bug. [`Injected`] implements them like production, except for the bug that [`with_bug`] has
//! activated in this thread. One type serves all bugs, because each further type would compile the cluster
//! again. Code that starts threads must pass [`active`] on to them.
//!
//! Each row gives a bug's name, its description, the systems that had it, the rules that it changes (a test
//! verifies these) and the invariants expected to detect it. A bug lists no invariant if it only costs time
//! or another rule masks it.

mod disk;
mod kv;
mod rules;

use std::cell::Cell;
use std::fmt;
use std::sync::OnceLock;

use dkv::cluster::Policies;
use dkv::raft::Invariant;

/// The name of the property that a failed assertion violates.
pub(crate) const NO_PANIC: &str = "no_panic";

/// The production rules, except for the bug that is active in this thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Injected;

impl Policies for Injected {
    type Rules = Injected;
    type Disk = Injected;
    type Links = Injected;
}

thread_local! {
    static ACTIVE: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// The bug that is active in every thread that has none of its own.
static EVERYWHERE: OnceLock<Bug> = OnceLock::new();

/// Activates a bug for the rest of the process, in every thread that has none of its own. The Explorer needs this,
/// because its web server starts the threads that run the model.
///
/// # Errors
/// Returns the bug that an earlier call activated.
pub fn inject_everywhere(bug: Bug) -> Result<(), Bug> {
    EVERYWHERE.set(bug).map_err(|_| *EVERYWHERE.get().expect("it is set already"))
}

/// The bug that is active in this thread.
#[must_use]
pub fn active() -> Option<Bug> {
    ACTIVE.get().or_else(|| EVERYWHERE.get().copied())
}

/// Whether this bug is active.
fn is(bug: Bug) -> bool {
    active() == Some(bug)
}

/// Runs `body` with `bug` active in this thread. Restores the previous bug afterwards, even after a panic.
pub fn with_bug<T>(bug: Option<Bug>, body: impl FnOnce() -> T) -> T {
    struct Restore(Option<Bug>);
    impl Drop for Restore {
        fn drop(&mut self) {
            ACTIVE.set(self.0);
        }
    }
    let _restore = Restore(ACTIVE.replace(bug));
    body()
}

/// A check that can detect a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Detector {
    /// An invariant is violated.
    Broken(Invariant),
    /// An assertion of the core fails.
    Panic,
}

impl Detector {
    /// The name of the violated property.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Detector::Broken(invariant) => invariant.name(),
            Detector::Panic => NO_PANIC,
        }
    }
}

/// One row of the catalogue.
struct Row {
    name: &'static str,
    summary: &'static str,
    seen_in: &'static [&'static str],
    rules: &'static [&'static str],
    detected_by: &'static [Detector],
}

impl Bug {
    /// The bug with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Bug> {
        Bug::ALL.iter().copied().find(|bug| bug.name() == name)
    }

    /// The bug's name, in kebab-case.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// One sentence that describes the bug.
    #[must_use]
    pub fn summary(self) -> &'static str {
        self.row().summary
    }

    /// The published systems and specifications that had the bug.
    #[must_use]
    pub fn seen_in(self) -> &'static [&'static str] {
        self.row().seen_in
    }

    /// The names of the rules that the bug changes.
    #[must_use]
    pub fn rules(self) -> &'static [&'static str] {
        self.row().rules
    }

    /// The checks that may detect the bug. Empty if it violates no property.
    #[must_use]
    pub fn detected_by(self) -> &'static [Detector] {
        self.row().detected_by
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

// --- the table -----------------------------------------------------------------------------------------

const ES: Detector = Detector::Broken(Invariant::ElectionSafety);
const LM: Detector = Detector::Broken(Invariant::LogMatching);
const LC: Detector = Detector::Broken(Invariant::LeaderCompleteness);
const SM: Detector = Detector::Broken(Invariant::StateMachineSafety);
const TM: Detector = Detector::Broken(Invariant::TermMonotonic);
const VS: Detector = Detector::Broken(Invariant::VoteStability);
const STABLE: Detector = Detector::Broken(Invariant::LeaderStability);
const CM: Detector = Detector::Broken(Invariant::CommitMonotonic);
const CQ: Detector = Detector::Broken(Invariant::CommittedOnQuorum);
const LOST: Detector = Detector::Broken(Invariant::CommittedNeverLost);
const LIVE: Detector = Detector::Broken(Invariant::HealedReplicasConverge);
const LIN: Detector = Detector::Broken(Invariant::Linearizable);
const XO: Detector = Detector::Broken(Invariant::ExactlyOnce);
const PANIC: Detector = Detector::Panic;

macro_rules! bugs {
    ($($bug:ident $name:literal $summary:literal seen $seen:tt rules $rules:tt by $killers:tt)*) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bug {
            $(#[doc = $summary] $bug),*
        }

        impl Bug {
            /// All bugs, in the order of the catalogue.
            pub const ALL: &[Bug] = &[$(Bug::$bug),*];

            fn row(self) -> &'static Row {
                match self {
                    $(Bug::$bug => &Row {
                        name: $name,
                        summary: $summary,
                        seen_in: &$seen,
                        rules: &$rules,
                        detected_by: &$killers,
                    }),*
                }
            }
        }
    };
}

bugs! {
    // Quorums.

    SmallMajority "small-majority"
        "Half of the voters, rounded up, count as a majority."
        seen [] rules ["majority"] by [ES, CQ]
    MinorityIsEnough "minority-is-enough"
        "Half of the voters, rounded down, count as a majority."
        seen [] rules ["majority"] by [ES, CQ]
    EitherMajority "either-majority"
        "In a joint phase, either majority alone elects a leader."
        seen [] rules ["joint_decision"] by [ES, LC, LOST]
    NewMajorityElects "new-majority-elects"
        "In a joint phase, the incoming majority alone elects a leader."
        seen [] rules ["joint_decision"] by [ES, LC, LOST]
    EitherIndex "either-index"
        "In a joint phase, either majority alone commits an entry."
        seen [] rules ["joint_index"] by [CQ, LC]
    NewMajorityCommits "new-majority-commits"
        "In a joint phase, the incoming majority alone commits an entry."
        seen [] rules ["joint_index"] by [CQ, LC]
    ProgressOutOfOrder "progress-out-of-order"
        "With more than three voters, the match indexes are sorted incompletely."
        seen ["openraft"] rules ["rank"] by [CQ, LC]
    AnsweredOnAppend "answered-on-append"
        "An entry that only the leader has written counts as committed, and its client is answered."
        seen ["redpanda"] rules ["rank"] by [CQ, LIN, LC]
    LearnersCounted "learners-counted"
        "A learner counts as a voter."
        seen [] rules ["electorate"] by [CQ, LC]
    RemovedLeaderCounts "removed-leader-counts"
        "A leader that is not in the configuration counts itself towards a quorum."
        seen ["camunda", "hashicorp/raft"] rules ["electorate"] by [CQ, LC]

    // Terms and votes.

    VoteNotWritten "vote-not-written"
        "A vote is persisted only if the term changes too."
        seen ["stateright's raft example"] rules ["writes_hard_state"] by [VS, ES]
    TermNotWritten "term-not-written"
        "A new term is persisted only together with a vote."
        seen [] rules ["writes_hard_state"] by [TM, ES, PANIC]
    VoteForgotten "vote-forgotten"
        "A restart keeps the term and forgets the vote."
        seen ["stateright's raft example"] rules ["restore_hard_state"] by [VS, ES]
    TermForgotten "term-forgotten"
        "A restart reads missing metadata as term 0 and keeps the log."
        seen ["jraft"] rules ["restore_hard_state"] by [TM, ES, PANIC]
    RequestVoteBeforeSync "request-vote-before-sync"
        "A candidate requests votes, and counts its own, before its term and vote are durable."
        seen ["sofa-jraft"] rules ["counts_own_vote", "may_leave", "route"] by [VS, ES]
    VoteBeforeSync "vote-before-sync"
        "A vote is sent before it is durable."
        seen [] rules ["route"] by [VS, ES]
    OwnVoteUnsynced "own-vote-unsynced"
        "A candidate counts its own vote before it is on disk."
        seen [] rules ["counts_own_vote"] by [ES, VS]
    LeavesBeforeItsTerm "leaves-before-its-term"
        "Messages are sent before their term is durable."
        seen [] rules ["may_leave"] by [TM, ES]
    VoteErased "vote-erased"
        "Stepping down within a term forgets the vote of that term."
        seen ["CCF", "redpanda", "camunda"] rules ["adopt_term"] by [VS, ES]
    VoteKept "vote-kept"
        "A node keeps its vote when it moves to a newer term."
        seen [] rules ["adopt_term"] by [LIVE, STABLE]
    OwnVoteNotRecorded "own-vote-not-recorded"
        "A candidate does not record its own vote."
        seen [] rules ["campaign"] by [ES, PANIC]
    CampaignsInItsTerm "campaigns-in-its-term"
        "A candidate campaigns without incrementing its term."
        seen [] rules ["campaign"] by [VS, ES]
    VotesTwice "votes-twice"
        "A node grants every vote request, even several in one term."
        seen [] rules ["has_vote_left"] by [VS, ES]
    VotesCountedTwice "votes-counted-twice"
        "A duplicated vote counts as another node's vote."
        seen [] rules ["record_vote"] by [ES, LC]
    NoUpToDateCheck "no-up-to-date-check"
        "A node votes for a candidate whose log is behind its own."
        seen ["hydro"] rules ["is_up_to_date"] by [LC]
    LongerLogWins "longer-log-wins"
        "Logs are compared by their length and not by their last term."
        seen [] rules ["is_up_to_date"] by [LC]
    LastTermWins "last-term-wins"
        "Logs are compared by their last term and not by their length."
        seen [] rules ["is_up_to_date"] by [LC]
    OldTermsAccepted "old-terms-accepted"
        "A message from an older term is treated as current."
        seen [] rules ["is_current"] by [SM, LC, PANIC]
    FreshLeaderDisturbed "fresh-leader-disturbed"
        "A node that was partitioned deposes a healthy leader."
        seen [] rules ["refuses_disruption"] by [STABLE]
    TransferRefused "transfer-refused"
        "A transfer target gets no votes from nodes that have recently heard from the leader."
        seen [] rules ["refuses_disruption"] by [STABLE]
    LearnersDoNotVote "learners-do-not-vote"
        "A voter does not vote while its own log says that it is a learner."
        seen ["raft-rs", "etcd"] rules ["may_vote"] by [LIVE]
    OldVotersNotAsked "old-voters-not-asked"
        "In a joint phase a candidate asks the incoming voters only, and can never win."
        seen ["openraft"] rules ["is_asked"] by [LIVE]
    StalePreVoteIgnored "stale-pre-vote-ignored"
        "A pre-vote request with a stale term gets no response, so its sender never learns the term."
        seen ["etcd"] rules ["answers_stale"] by [LIVE]
    StaleLeaderIgnored "stale-leader-ignored"
        "A node ignores a leader with a stale term, so that leader never learns the newer term."
        seen [] rules ["answers_stale"] by [LIVE]
    CheckQuorumSkipped "check-quorum-skipped"
        "A leader that cannot hear from a quorum does not step down."
        seen [] rules ["keeps_leading"] by [LIVE]

    // Durability.

    AcknowledgesBeforeSync "acknowledges-before-sync"
        "A follower acknowledges entries before they are on disk."
        seen [] rules ["route"] by [CQ, LOST, LC]
    SnapshotAcknowledgedBeforeSync "snapshot-acknowledged-before-sync"
        "A follower acknowledges a snapshot before the snapshot's log record is durable."
        seen [] rules ["route"] by [CQ, LOST, LC]
    StaleAcknowledgement "stale-acknowledgement"
        "An acknowledgement that waited for the disk is sent although the term has changed."
        seen [] rules ["outlives_sync"] by [CQ, LC]
    TruncationNotNoticed "truncation-not-noticed"
        "A sync receipt for truncated entries counts for the entries that replaced them."
        seen ["etcd", "openraft"] rules ["truncate_durable"] by [CQ, LC, PANIC]
    ReceiptIgnored "receipt-ignored"
        "The durable index never advances."
        seen [] rules ["advance_durable"] by [LIVE]
    AppliesUnsynced "applies-unsynced"
        "Entries are applied before they are durable on the local disk."
        seen [] rules ["may_apply"] by [PANIC, LIN, SM]
    AppliesUncommitted "applies-uncommitted"
        "Entries are applied once they are durable locally, even if they are not committed."
        seen [] rules ["may_apply"] by [PANIC, SM]
    DirectoryUnchecked "directory-unchecked"
        "A member starts from an empty or stale data directory without any check."
        seen [] rules ["admits"] by [TM, VS, LOST, CQ, LC, ES, PANIC]
    SyncedEntryLost "synced-entry-lost"
        "A crash loses the last entry that was reported as synced."
        seen [] rules ["keeps_synced"] by [LOST, LC, PANIC]
    WriteErrorSwallowed "write-error-swallowed"
        "A failed write is reported as synced, and its entries and all later ones are lost."
        seen ["dragonboat"] rules ["persist"] by [CQ, LOST, LC]
    TruncatesAfterAppending "truncates-after-appending"
        "Appending and truncating are two writes, so a crash leaves old entries after new ones."
        seen ["braft"] rules ["tear"] by [LM, SM, PANIC]
    EntriesBeforeTheirTerm "entries-before-their-term"
        "Entries and their term are two writes, and a crash keeps only the entries."
        seen [] rules ["tear"] by [TM, PANIC]
    WritesReordered "writes-reordered"
        "Two writes reach the disk out of order."
        seen [] rules ["enqueue"] by [CQ, LOST, PANIC]

    // Replication.

    PreviousEntryUnchecked "previous-entry-unchecked"
        "A follower does not check the term of the previous entry."
        seen [] rules ["prev_matches"] by [LM, SM]
    TruncatesWhatAgrees "truncates-what-agrees"
        "A delayed append truncates entries that match it."
        seen ["RaftOS"] rules ["conflicts"] by [CQ, LOST, LC, PANIC]
    ConflictKept "conflict-kept"
        "Entries that conflict with the leader's are kept."
        seen [] rules ["conflicts"] by [LM, SM, CQ]
    AcknowledgesItsLast "acknowledges-its-last"
        "A follower acknowledges its last index instead of the last index that the append matched."
        seen ["CCF", "RavenDB"] rules ["acknowledged"] by [CQ, SM, PANIC]
    AcknowledgesOneMore "acknowledges-one-more"
        "A follower acknowledges one entry more than it was sent."
        seen [] rules ["acknowledged"] by [CQ, PANIC]
    CommitsItsLast "commits-its-last"
        "A follower commits up to its last index, including entries that the append did not match."
        seen ["scylladb", "copycat", "WRaft"] rules ["follower_commit"] by [SM]
    CommitFalls "commit-falls"
        "A delayed message lowers the commit index."
        seen ["PySyncObj"] rules ["follower_commit"] by [CM, PANIC]
    HeartbeatCommitsAll "heartbeat-commits-all"
        "A heartbeat carries a commit index beyond the follower's match index."
        seen [] rules ["heartbeat_commit"] by [SM, PANIC]
    MatchFalls "match-falls"
        "A delayed acknowledgement lowers the match index."
        seen [] rules ["advance_match"] by [CM]
    AcknowledgementIgnored "acknowledgement-ignored"
        "A leader never advances a follower's match index."
        seen [] rules ["advance_match"] by [LIVE]
    RefusalSetsMatch "refusal-sets-match"
        "A rejected append sets the match index to the entry before the conflict."
        seen ["CCF"] rules ["match_after_refusal"] by [CM, CQ, LC, LIVE]
    RefusalsIgnoredForGood "refusals-ignored-for-good"
        "A leader ignores possibly stale append rejections forever, instead of until the next heartbeat."
        seen [] rules ["recover_after_heartbeat"] by [LIVE]
    NextNotAboveMatch "next-not-above-match"
        "A leader resets the next index to the match index, and never makes progress."
        seen ["WRaft", "PySyncObj"] rules ["next_after"] by [LIVE, PANIC]
    MatchAssumed "match-assumed"
        "A new leader initializes every match index to its own last index."
        seen [] rules ["initial_match"] by [CQ, SM, PANIC]
    LeaderCountsUnsynced "leader-counts-unsynced"
        "A leader counts itself before its own disk has the entry."
        seen [] rules ["leader_match"] by [CQ, LOST, LC]
    CommitsEarlierTerms "commits-earlier-terms"
        "A leader commits an entry of an earlier term by counting replicas (Figure 8)."
        seen ["logcabin", "canonical/raft", "PySyncObj"] rules ["may_commit"] by [LC, SM]

    // Reads.

    ReadsBeforeOwnCommit "reads-before-own-commit"
        "A new leader answers reads before it has committed in its term."
        seen ["etcd", "RedisRaft", "tikv"] rules ["may_read"] by [LIN]
    ReadsUnconfirmed "reads-unconfirmed"
        "A leader answers reads without confirming its leadership."
        seen ["Xraft-KV"] rules ["confirms_round"] by [LIN]
    EarlierRoundConfirms "earlier-round-confirms"
        "A heartbeat response from the previous round confirms the current round."
        seen [] rules ["confirms_round"] by [LIN]
    ReadJoinsRound "read-joins-round"
        "A read joins a ReadIndex round that began before the read arrived."
        seen [] rules ["joins_round"] by [LIN]
    ServesUnapplied "serves-unapplied"
        "A read runs before its index is applied."
        seen [] rules ["may_serve"] by [LIN]
    AnyReadAnswered "any-read-answered"
        "A response to a read from before a restart completes a different read."
        seen [] rules ["take_asking"] by [LIN, XO]

    // Membership.

    ChangesOverlap "changes-overlap"
        "A membership change starts while another is in progress."
        seen [] rules ["may_change_configuration"] by [ES, CQ, PANIC]
    ChangesBeforeOwnCommit "changes-before-own-commit"
        "A leader changes the membership before it has committed in its term. Joint consensus makes this harmless."
        seen [] rules ["may_change_configuration"] by []
    SingleStepBeforeOwnCommit "single-step-before-own-commit"
        "One voter changes without a joint phase, and before the leader has committed in its term."
        seen ["Raft as published in 2014"] rules ["may_change_configuration", "needs_joint"] by [ES, SM, CQ]
    VotersChangeAtOnce "voters-change-at-once"
        "Any number of voters change without a joint phase."
        seen [] rules ["needs_joint"] by [ES, SM, CQ]
    JointLeftEarly "joint-left-early"
        "The joint phase ends before its entry is committed."
        seen [] rules ["may_leave_joint"] by [ES, CQ]
    JointNeverLeft "joint-never-left"
        "The joint phase never ends, and no further change is possible."
        seen [] rules ["may_leave_joint"] by [LIVE]
    RemovedMemberCampaigns "removed-member-campaigns"
        "A member that is not a voter campaigns."
        seen [] rules ["may_campaign"] by [STABLE]
    LeavingVoterSilent "leaving-voter-silent"
        "An outgoing voter does not campaign, although no other member can win."
        seen [] rules ["may_campaign"] by [LIVE]
    RemovedLeaderStays "removed-leader-stays"
        "A leader that is no longer a voter does not step down."
        seen [] rules ["must_step_down"] by [STABLE]
    ConfigurationNotRolledBack "configuration-not-rolled-back"
        "A configuration stays in effect after its entry is truncated."
        seen [] rules ["falls_back"] by [PANIC, ES, CQ]

    // Compaction and snapshots.

    PurgesTooMuch "purges-too-much"
        "The log is purged one entry beyond its snapshot."
        seen [] rules ["purge_limit"] by [PANIC]
    SnapshotTakesLatestConfiguration "snapshot-takes-latest-configuration"
        "A snapshot holds the latest configuration of the log, which may not be committed."
        seen [] rules ["snapshot_configuration"] by [SM, ES, CQ]
    TermFallsOnSnapshot "term-falls-on-snapshot"
        "An installed snapshot sets the term to that of its last entry."
        seen ["WRaft"] rules ["hard_state_after_snapshot"] by [TM, VS, PANIC]
    OldSnapshotTaken "old-snapshot-taken"
        "A delayed snapshot rolls a follower back."
        seen [] rules ["is_newer_snapshot"] by [CM, SM, PANIC]
    SnapshotAcknowledgedUnseen "snapshot-acknowledged-unseen"
        "A follower acknowledges a newer snapshot without installing it."
        seen [] rules ["is_newer_snapshot"] by [CQ, LC, LIVE, PANIC]
    SuffixKept "suffix-kept"
        "A follower keeps conflicting entries after an installed snapshot."
        seen ["hashicorp/raft", "camunda", "etcd"] rules ["keeps_suffix"] by [LIVE, LM, PANIC]
    SuffixDropped "suffix-dropped"
        "A follower drops acknowledged entries after an installed snapshot."
        seen [] rules ["keeps_suffix"] by [CQ, LOST, LC]
    EntriesInsteadOfSnapshot "entries-instead-of-snapshot"
        "A follower just behind the compaction point gets entries, or nothing, instead of the snapshot."
        seen ["WRaft"] rules ["needs_snapshot"] by [LIVE, PANIC]
    PurgedEntriesCompared "purged-entries-compared"
        "A delayed append that starts in the purged part of the log is rejected."
        seen [] rules ["first_comparable"] by [LIVE, PANIC]
    PurgedEntriesAddedAgain "purged-entries-added-again"
        "An append from the start of the log adds purged entries again."
        seen ["WRaft"] rules ["first_comparable", "prev_matches"] by [PANIC, SM, LM]

    // Clients and the store.

    AnswersWhoeverWaits "answers-whoever-waits"
        "A client is told of success when any entry is applied at its proposal's index."
        seen [] rules ["is_answered_by"] by [LIN]
    ForwardsTwice "forwards-twice"
        "A duplicated packet proposes a forwarded request twice."
        seen [] rules ["is_new_forward"] by [LIN, XO]
    ForwardJudgedByAnyone "forward-judged-by-anyone"
        "A member refuses a forwarded request although it may have accepted a duplicate earlier."
        seen [] rules ["may_judge_forward"] by [LIN]
    RetriesApplied "retries-applied"
        "A retry within a session is applied again."
        seen ["RedisRaft", "ra"] rules ["judge"] by [XO, LIN]
    OldRequestsApplied "old-requests-applied"
        "A delayed duplicate of an older request in a session is applied."
        seen [] rules ["judge"] by [XO, LIN]
    SessionsNotInSnapshot "sessions-not-in-snapshot"
        "A snapshot lacks the sessions."
        seen ["dragonboat"] rules ["snapshot_sessions"] by [XO, SM, LIVE]
    SessionsExpireEarly "sessions-expire-early"
        "A session expires after eight entries."
        seen [] rules ["is_expired"] by [LIN]
    SnapshotMerged "snapshot-merged"
        "A restored store keeps the keys that the snapshot lacks."
        seen ["jgroups-raft", "rqlite"] rules ["restored"] by [SM, LIVE, LIN]
    RevisionNotInSnapshot "revision-not-in-snapshot"
        "A restored store keeps its own revision."
        seen [] rules ["restored"] by [SM, LIVE, LIN]
    RevisionCountsCommands "revision-counts-commands"
        "Every command increments the revision, even one that changes nothing."
        seen [] rules ["revision_after"] by [LIN]
    ComparesSeeSteps "compares-see-steps"
        "The compares of a nested transaction see the effects of earlier operations."
        seen [] rules ["compares_see_earlier_steps"] by [LIN]

    // The simulated network.

    CutLinksCarry "cut-links-carry"
        "A cut link still delivers messages. This bug tests the checks of the simulated network."
        seen [] rules ["carries"] by []
}

// The name of release 0.1.0.
#[doc(hidden)]
#[allow(unused_imports, reason = "tests/it/lab/torture includes this file")]
pub use self::Detector as Killer;
