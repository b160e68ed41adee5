//! Injected bugs of the host. Each replaces one of its [`Rules`](dkv::host::Rules), or a rule of the state machine that only a cluster
//! of hosts exercises in full. The model or the simulation must find it.

mod injected;

use dkv::sim::servers::{Property, Run};
use dkv::state_machine::RuleSet;

pub(super) use self::injected::{Injected, with_bug};
use super::{SCENARIOS, empty_engine};
use crate::checker::injection::Finding;
use crate::search::progress::Watch;

/// How many seeds the simulation gets for one bug, and how many rounds each runs.
const SEEDS_MAX: u64 = 20_000;
const ROUNDS: u64 = 3;

macro_rules! bugs {
    ($($bug:ident $name:literal $summary:literal in $scenario:expr, breaks [$($property:ident),*])*) => {
        /// A bug of the host.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum HostBug {
            $(#[doc = $summary] $bug),*
        }

        impl HostBug {
            /// All bugs.
            pub const ALL: &[HostBug] = &[$(HostBug::$bug),*];

            /// Its name on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(HostBug::$bug => $name),* }
            }

            /// The scenario of the model that finds it. Without one, only the simulation does.
            #[must_use]
            pub fn scenario(self) -> Option<&'static str> {
                match self { $(HostBug::$bug => $scenario),* }
            }

            /// The properties that it can break.
            fn breaks(self) -> &'static [Property] {
                match self { $(HostBug::$bug => &[$(Property::$property),*]),* }
            }
        }
    };
}

bugs! {
    RequestIdsRandom "request-ids-random"
        "Request ids start at a random number, as in release 0.1.0."
        in Some("host-restart"), breaks [Progress]
    RequestIdsFromZero "request-ids-from-zero"
        "Request ids ascend across restarts, but start below those of release 0.1.0."
        in Some("host-upgrade"), breaks [Progress]
    RequestIdsUnreserved "request-ids-unreserved"
        "A host issues ids that its durable generation does not cover."
        in None, breaks [Progress, Linearizable, RefusedHasNoEffect, ExactlyOnce]
    UnknownRetried "unknown-retried"
        "A write whose outcome is unknown is proposed again."
        in Some("host-duplicates"), breaks [ExactlyOnce, RefusedHasNoEffect]
    TimeoutDeniesEffect "timeout-denies-effect"
        "A write that times out in flight fails as refused."
        in Some("host-timeout"), breaks [RefusedHasNoEffect]
    ReadJoinsBatch "read-joins-batch"
        "A read uses a ReadIndex that began before the read arrived."
        in Some("host-reads"), breaks [Linearizable]
    ReadNotRepeated "read-not-repeated"
        "A lost ReadIndex is not requested again."
        in Some("host-lost-read"), breaks [Progress]
    FullDiskRefusesCopy "full-disk-refuses-copy"
        "A leader with a full disk refuses a duplicate of a forwarded write that it accepted, as in release 0.1.0."
        in Some("host-full-disk"), breaks [RefusedHasNoEffect]
    RefusedForwardForgotten "refused-forward-forgotten"
        "A leader accepts a duplicate of a forwarded write that it refused while its disk was full, as in release 0.1.0."
        in Some("host-full-disk"), breaks [RefusedHasNoEffect]
    FullFollowersIgnored "full-followers-ignored"
        "A leader accepts writes although its followers' disks are full, as in release 0.1.0."
        in Some("host-followers-full"), breaks [Progress]
    StallUnnoticed "stall-unnoticed"
        "A leader whose log or store hangs keeps leading, as in release 0.1.0."
        in None, breaks [Progress]
    DeadMemberCounted "dead-member-counted"
        "A silent member counts towards the quorum of a new configuration."
        in Some("host-remove"), breaks [QuorumReachable]
    SnapshotRemovedBeforeSync "snapshot-removed-before-sync"
        "Old snapshots are removed before the log names the new one durably."
        in None, breaks [SnapshotFiles]
    SnapshotRemovedBeforeLoad "snapshot-removed-before-load"
        "A snapshot is removed while the store has yet to load it."
        in Some("host-two-snapshots"), breaks [SnapshotFiles]
    RetryWithoutPause "retry-without-pause"
        "A snapshot that failed is tried again at once."
        in None, breaks [RetriesBackOff]
    SnapshotWriteAbandoned "snapshot-write-abandoned"
        "A snapshot that could not be written is not tried again."
        in None, breaks [Progress]
    DamagedSnapshotKept "damaged-snapshot-kept"
        "A damaged snapshot file stays until the next regular snapshot, as in release 0.1.0."
        in None, breaks [Progress]
    RepairWithoutEntry "repair-without-entry"
        "A damaged snapshot is not replaced if nothing was applied after it."
        in None, breaks [Progress]
    RepairWaitsForTransfer "repair-waits-for-transfer"
        "The replacement of a damaged snapshot waits for the end of that snapshot's transfer."
        in None, breaks [Progress]
    TransferOvertaken "transfer-overtaken"
        "A new snapshot restarts a transfer that is advancing, as in release 0.1.0."
        in None, breaks [TransferCompletes]
    GenerationIgnored "generation-ignored"
        "A data directory older than the member's latest incarnation is admitted."
        in Some("host-stale-directory"), breaks [StaleDirectoryRefused]
    PositionIgnored "position-ignored"
        "A directory that lacks acknowledged entries is admitted."
        in Some("host-stale-directory"), breaks [StaleDirectoryRefused]
    ProbeRecorded "probe-recorded"
        "A peer records an incarnation that another peer refuses, as in release 0.1.0."
        in Some("host-stale-directory"), breaks [OwnDirectoryAdmitted]
    WithdrawalIgnored "withdrawal-ignored"
        "A peer keeps an incarnation that another peer refuses late, as in release 0.1.0."
        in Some("host-refused-start"), breaks [OwnDirectoryAdmitted]
    AdmittedAfterWithdrawal "admitted-after-withdrawal"
        "A slow connection records an incarnation again after its withdrawal."
        in Some("host-refused-start"), breaks [OwnDirectoryAdmitted]
    StrangerAdmitted "stranger-admitted"
        "Members do not compare the data directories that they have seen, as in release 0.1.0."
        in Some("host-stranger"), breaks [StrangerHarmless]
    StrangerObeyed "stranger-obeyed"
        "Any refusal stops a member, as in release 0.1.0."
        in Some("host-stranger"), breaks [StrangerHarmless]
    RaiseOnMajority "raise-on-majority"
        "The level rises when a majority of the members is ready."
        in Some("host-level-learner"), breaks [OldMemberSpared, LevelAdvertised]
    RaiseForgetsLearners "raise-forgets-learners"
        "The level rises when all voters are ready."
        in Some("host-level-learner"), breaks [OldMemberSpared, LevelAdvertised]
    RaiseWithoutHandshake "raise-without-handshake"
        "The leader trusts the metadata of a member that has connected with an old release."
        in Some("host-level-rollback"), breaks [OldMemberSpared]
    RaiseForwarded "raise-forwarded"
        "A deposed leader forwards its `Raise` to its successor."
        in Some("host-level-old-leader"), breaks [OldMemberSpared]
    RaiseAwaitsLateMember "raise-awaits-late-member"
        "A member that has never started holds the level back, as in release 0.1.2."
        in Some("host-level-quorum"), breaks [Progress]
    RaiseWithoutStoppedMember "raise-without-stopped-member"
        "A member that is down counts as one that has never started."
        in Some("host-level-down"), breaks [OldMemberSpared, LevelAdvertised]
    RaiseIgnoresLateMember "raise-ignores-late-member"
        "An old member that has connected holds the level only once it has announced itself."
        in Some("host-level-late"), breaks [OldMemberSpared]
    LateMemberGetsRaise "late-member-gets-raise"
        "A leader keeps an old newcomer out only once it has applied the `Raise`."
        in Some("host-level-late-failover"), breaks [OldMemberSpared]
    KeptOutMemberAnnounces "kept-out-member-announces"
        "A leader takes the announcement of a newcomer that cannot read the log."
        in Some("host-level-late-announce"), breaks [OldMemberSpared]
    RaiseUnfenced "raise-unfenced"
        "A `Raise` takes effect although the metadata has changed since the decision."
        in Some("host-level-stale-view"), breaks [LevelAdvertised]
    PauseCounted "pause-counted"
        "The time in which a process was paused counts against leases."
        in Some("host-lease-pause"), breaks [PauseSparesLeases]
    ExpiryOfOldLeader "expiry-of-old-leader"
        "A deposed leader's expiry takes effect under its successor."
        in Some("host-lease-old-leader"), breaks [ExpiryByLeader]
    ExpiryIgnoresRenewal "expiry-ignores-renewal"
        "An expiry takes effect although a renewal precedes it in the log."
        in Some("host-lease-renewal"), breaks [LeaseLastsItsTtl]
    TickCountedTwice "tick-counted-twice"
        "The lease clock advances twice when two leaders propose the same tick."
        in Some("host-lease-ticks"), breaks [LeaseLastsItsTtl]
    LeaseClockStopped "lease-clock-stopped"
        "The lease clock never advances, so a restart gives every lease its whole time to live."
        in None, breaks [LeaseKeepsItsAge]
    StarvedWatchSkips "starved-watch-skips"
        "A watcher without credit loses events."
        in None, breaks [WatchHistory]
    LaggingMemberReports "lagging-member-reports"
        "A member reports progress to a watch that has resumed beyond the member's revision."
        in None, breaks [WatchHistory]
    RemovedBeforePromotion "removed-before-promotion"
        "A dead voter is removed before a spare has its vote."
        in Some("host-replace"), breaks [VotersKept]
    LaggingSparePromoted "lagging-spare-promoted"
        "Neither the steward nor the check of every promotion asks whether a spare has the committed entries."
        in Some("host-replace-lagging"), breaks [SpareCaughtUp]
    LaggingSpareChosen "lagging-spare-chosen"
        "The steward keeps choosing a spare that takes no entries, although another one does."
        in Some("host-replace-hung-spare"), breaks [Progress]
    GossipAloneBelieved "gossip-alone-believed"
        "A member counts as dead although the leader gets its packets."
        in Some("host-evict"), breaks [DeathConfirmed]
    SilenceAloneBelieved "silence-alone-believed"
        "A member counts as dead although gossip does not say so."
        in Some("host-evict"), breaks [DeathConfirmed]
    WithdrawnHintKept "withdrawn-hint-kept"
        "A member stays a suspect after gossip has found it alive."
        in Some("host-evict"), breaks [DeathConfirmed]
    FollowerSuspects "follower-suspects"
        "A new leader counts the silence from its time as a follower."
        in Some("host-evict-new-leader"), breaks [DeathConfirmed]
    PauseCountedAsSilence "pause-counted-as-silence"
        "A leader takes its own pause for the silence of others."
        in Some("host-evict-pause"), breaks [DeathConfirmed]
    ReplacementsInARow "replacements-in-a-row"
        "A second voter is replaced right after the first."
        in Some("host-replace-two"), breaks [OneReplacementAtATime]
    RepairNotRechecked "repair-not-rechecked"
        "A repair is appended although its member has come back since the decision."
        in Some("host-evict"), breaks [DeathConfirmed]
    RemovedWithReplicas "removed-with-replicas"
        "A dead member of a sharded cluster is removed while it holds replicas."
        in Some("host-evict-sharded"), breaks [ReplicasMovedFirst]
    ReplacementIgnoresRegions "replacement-ignores-regions"
        "A replacement puts a majority of the voters into one region."
        in Some("host-region-replace"), breaks [PlacementKept]
    LeaderMovedToLaggard "leader-moved-to-laggard"
        "Leadership is transferred to a voter in the preferred region that lags."
        in Some("host-region-lagging"), breaks [LeaderMoveTarget]
    LeadershipFlaps "leadership-flaps"
        "Transfers to the preferred region have no cool-down."
        in Some("host-region-leader"), breaks [LeaderMovesApart]
    ReadLeaseFromCommit "read-lease-from-commit"
        "A leader counts its read lease from the commit."
        in Some("host-read-lease"), breaks [Linearizable]
    HolderWithoutMargin "holder-without-margin"
        "A leader uses its read lease for the whole duration."
        in Some("host-read-lease"), breaks [Linearizable]
    SuccessorWithoutMargin "successor-without-margin"
        "A new leader waits only for the duration of a read lease."
        in Some("host-read-lease"), breaks [Linearizable]
    SuccessorDoesNotWait "successor-does-not-wait"
        "A new leader commits while its predecessor holds a read lease."
        in Some("host-read-lease"), breaks [Linearizable]
    ClockReadBeforeRequest "clock-read-before-request"
        "A read lease is checked against a time from before the read arrived."
        in Some("host-read-lease"), breaks [Linearizable]
    DriftBeyondBound "drift-beyond-bound"
        "The code is as it ships, but the clocks drift by one percent more than lease reads allow."
        in Some("host-read-lease"), breaks [Linearizable]
    LeaseReadSkipsApply "lease-read-skips-apply"
        "A lease read does not wait until the committed entries are applied."
        in Some("host-read-lease-writes"), breaks [Linearizable]
    RestartForgetsReadLease "restart-forgets-read-lease"
        "A member that restarts forgets the read leases that it has applied."
        in Some("host-read-lease-restart"), breaks [Linearizable]
    SnapshotHidesReadLease "snapshot-hides-read-lease"
        "A new leader commits before it has loaded a snapshot that covers a read lease."
        in Some("host-read-lease-snapshot"), breaks [Linearizable]
    ReadLeaseUsedAfterRelease "read-lease-used-after-release"
        "A leader goes on using a read lease that it has released."
        in Some("host-read-lease-transfer"), breaks [Linearizable]
    BootstrapOnMajority "bootstrap-on-majority"
        "A cluster starts when a majority of the seeds has recorded its list."
        in Some("host-seeds"), breaks [OneCluster]
    AgreedListReplaced "agreed-list-replaced"
        "A seed records a new list when another seed has a new directory."
        in Some("host-seeds"), breaks [OneCluster]
    RunningClusterUnchecked "running-cluster-unchecked"
        "A seed starts with its own list when any cluster runs."
        in Some("host-seeds"), breaks [OneCluster]
    SlowSyncIsStall "slow-sync-is-stall"
        "A member reports each slow sync as a stall, and holds its writes back, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    ResignsToSlowVoter "resigns-to-slow-voter"
        "A leader with a slow disk resigns to a voter that is as slow, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    ElectionIgnoresOwnSync "election-ignores-own-sync"
        "The election timer runs while a member syncs its vote, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    ElectionIgnoresVoterSyncs "election-ignores-voter-syncs"
        "An election starts over before the voters have synced their votes, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    LateVotesIgnored "late-votes-ignored"
        "A candidate with a fast disk never waits for slow voters, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    LeaseEndsBehindSlowDisk "lease-ends-behind-slow-disk"
        "A lease expires while a slow member holds up the answer to its renewal, as in release 0.1.2."
        in None, breaks [ServesWhileSlow]
    HeartbeatsBehindEntries "heartbeats-behind-entries"
        "Heartbeats and read confirmations share a connection with the entries, as in release 0.1.2."
        in None, breaks [SmallRequestsPass]
    WritesInFlightUnlimited "writes-in-flight-unlimited"
        "A member passes all writes on to the log at once, as in release 0.1.2."
        in None, breaks [QueuesAreBounded]
    SmallWritesBehindLarge "small-writes-behind-large"
        "A small write waits behind all large ones, as in release 0.1.2."
        in None, breaks [SmallRequestsPass]
    RenewalsBehindWrites "renewals-behind-writes"
        "A renewal waits behind all other writes, as in release 0.1.2."
        in None, breaks [SmallRequestsPass]
    OverloadQueued "overload-queued"
        "A member takes writes that can only time out, as in release 0.1.2."
        in None, breaks [QueuesAreBounded]
    ProbeRepeatedAtOnce "probe-repeated-at-once"
        "A leader repeats a large probe at every heartbeat, as in release 0.1.2."
        in None, breaks [QueuesAreBounded]
    BacklogUnbounded "backlog-unbounded"
        "The entries that wait to be committed or applied have no limit in bytes."
        in None, breaks [QueuesAreBounded]
    LogUnbounded "log-unbounded"
        "The log may grow as large as the store, whatever the memory is, as in release 0.1.2."
        in None, breaks [FitsSmallestMember]
    SmallestMemberIgnored "smallest-member-ignored"
        "A leader goes by its own limits, as in release 0.1.2."
        in None, breaks [FitsSmallestMember]
    JoiningQuotaBinds "joining-quota-binds"
        "A new member's quota binds the others before it holds the store, as in release 0.1.3."
        in None, breaks [QuotaHolds]
    StalledConnectionKept "stalled-connection-kept"
        "Only the kernel ends a connection, as in release 0.1.3."
        in None, breaks [CommitsWithMajority]
    NoCallBack "no-call-back"
        "A member sends only on connections that it has dialled, as in release 0.1.3."
        in None, breaks [CommitsWithMajority]
    BlockedLeaderStays "blocked-leader-stays"
        "A leader stays although only its heartbeats get through, as in release 0.1.3."
        in None, breaks [CommitsWithMajority]
    BlockedForwardsUnreported "blocked-forwards-unreported"
        "A leader stays although no large write of its followers reaches it, as in release 0.1.3."
        in None, breaks [CommitsWithMajority]
    LagUnbounded "lag-unbounded"
        "The slower follower falls behind without limit, as in release 0.1.3."
        in None, breaks [LagIsBounded]
    CatchUpStarvesQuorum "catch-up-starves-quorum"
        "A catch-up takes the link from the only follower that can commit, as in release 0.1.3."
        in None, breaks [LagIsBounded]
    CrashTakesTimeout "crash-takes-timeout"
        "Followers wait for the election timeout after a crash, as in release 0.1.3."
        in None, breaks [FailoverIsPrompt]
    EarlyPreVoteLost "early-pre-vote-lost"
        "A pre-vote that arrives before its receiver has noticed the crash is not repeated soon."
        in None, breaks [FailoverIsPrompt]
    SlowSyncEndsStall "slow-sync-ends-stall"
        "A hung thread counts as recovered after a slow sync of the log, as in release 0.1.3."
        in None, breaks [AlertsMatch]
}

impl HostBug {
    /// Looks for the bug in its scenario, or else in the simulation. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let Some(scenario) = SCENARIOS.iter().find(|scenario| Some(scenario.name) == self.scenario()) else {
            return self.simulate(watch);
        };
        let is_expected =
            |found: &Finding| self.breaks().iter().any(|property| property.name() == found.property);
        Finding::of(scenario.check(Some(self), watch)).filter(is_expected)
    }

    /// Looks for the bug in the simulation, seed by seed.
    #[must_use]
    pub fn simulate(self, watch: &Watch) -> Option<Finding> {
        (0..SEEDS_MAX).take_while(|_| !watch.is_stopped()).find_map(|seed| {
            let violation = with_bug(Some(self), || {
                let mut run = Run::<_, Injected, RuleSet<Injected>>::new(seed, empty_engine());
                for _ in 0..ROUNDS {
                    if !run.round() {
                        break;
                    }
                }
                run.report().violation
            });
            let violation = violation.filter(|violation| self.breaks().contains(&violation.property))?;
            Some(Finding {
                place: format!("seed {seed}"),
                property: violation.property.name(),
                detail: violation.detail,
                steps: None,
            })
        })
    }
}
