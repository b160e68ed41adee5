//! Injected bugs of the host. Each replaces one of its [`Rules`], or a rule of the state machine that only a cluster
//! of hosts exercises in full. The model or the simulation must find it.

use std::cell::Cell;
use std::time::Duration;

use dkv::host::admission::LogPosition;
use dkv::host::{Rules, Shipped};
use dkv::kv::Revision;
use dkv::machine;
use dkv::raft::{Index, Term};
use dkv::replica::Failure;
use dkv::sim::servers::{Property, Run};
use dkv::state_machine::RuleSet;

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
}

thread_local! {
    static ACTIVE: Cell<Option<HostBug>> = const { Cell::new(None) };
}

/// Runs `body` with this bug active in this thread.
pub(super) fn with_bug<T>(bug: Option<HostBug>, body: impl FnOnce() -> T) -> T {
    let outer = ACTIVE.replace(bug);
    let result = body();
    ACTIVE.set(outer);
    result
}

fn is(bug: HostBug) -> bool {
    ACTIVE.get() == Some(bug)
}

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn first_request_id(floor: u64, offset: u64, random: u64) -> u64 {
        match ACTIVE.get() {
            Some(HostBug::RequestIdsRandom) => random,
            Some(HostBug::RequestIdsFromZero) => offset,
            _ => Shipped::first_request_id(floor, offset, random),
        }
    }

    fn may_issue_id(reserved: i64) -> bool {
        is(HostBug::RequestIdsUnreserved) || Shipped::may_issue_id(reserved)
    }

    fn may_retry(failure: Failure) -> bool {
        (is(HostBug::UnknownRetried) && failure == Failure::Unknown) || Shipped::may_retry(failure)
    }

    fn failure_in_flight(earlier: Failure) -> Failure {
        if is(HostBug::TimeoutDeniesEffect) { earlier } else { Shipped::failure_in_flight(earlier) }
    }

    fn read_joins_open_batch() -> bool {
        is(HostBug::ReadJoinsBatch) || Shipped::read_joins_open_batch()
    }

    fn repeats_read() -> bool {
        !is(HostBug::ReadNotRepeated) && Shipped::repeats_read()
    }

    fn is_unseen_forward(request: u64, highest_taken: Option<u64>) -> bool {
        is(HostBug::FullDiskRefusesCopy) || Shipped::is_unseen_forward(request, highest_taken)
    }

    fn remembers_refused_forwards() -> bool {
        !is(HostBug::RefusedForwardForgotten) && Shipped::remembers_refused_forwards()
    }

    fn heeds_full_followers() -> bool {
        !is(HostBug::FullFollowersIgnored) && Shipped::heeds_full_followers()
    }

    fn is_stalled(stuck_for: Duration, limit: Duration) -> bool {
        !is(HostBug::StallUnnoticed) && Shipped::is_stalled(stuck_for, limit)
    }

    fn is_reachable(was_heard: bool) -> bool {
        is(HostBug::DeadMemberCounted)
            || is(HostBug::LaggingSparePromoted)
            || Shipped::is_reachable(was_heard)
    }

    fn removal_waits_for_sync() -> bool {
        !is(HostBug::SnapshotRemovedBeforeSync) && Shipped::removal_waits_for_sync()
    }

    fn may_remove_before(snapshot: Index, applied: Index) -> bool {
        is(HostBug::SnapshotRemovedBeforeLoad) || Shipped::may_remove_before(snapshot, applied)
    }

    fn retry_pause(unit: Duration, failures: u32) -> Duration {
        if is(HostBug::RetryWithoutPause) { Duration::ZERO } else { Shipped::retry_pause(unit, failures) }
    }

    fn retries_snapshot_write() -> bool {
        !is(HostBug::SnapshotWriteAbandoned) && Shipped::retries_snapshot_write()
    }

    fn replaces_damaged_snapshot() -> bool {
        !is(HostBug::DamagedSnapshotKept) && Shipped::replaces_damaged_snapshot()
    }

    fn repairs_in_place(snapshot: Index, applied: Index) -> bool {
        !is(HostBug::RepairWithoutEntry) && Shipped::repairs_in_place(snapshot, applied)
    }

    fn snapshots_during_transfer() -> bool {
        !is(HostBug::RepairWaitsForTransfer) && Shipped::snapshots_during_transfer()
    }

    fn keeps_log_for_followers() -> bool {
        !is(HostBug::TransferOvertaken) && Shipped::keeps_log_for_followers()
    }

    fn may_raise(ready: usize, members: usize) -> bool {
        (is(HostBug::RaiseOnMajority) && 2 * ready > members) || Shipped::may_raise(ready, members)
    }

    fn raise_counts_learners() -> bool {
        !is(HostBug::RaiseForgetsLearners) && Shipped::raise_counts_learners()
    }

    fn raise_needs_handshake() -> bool {
        !is(HostBug::RaiseWithoutHandshake) && Shipped::raise_needs_handshake()
    }

    fn rechecks_raise() -> bool {
        !is(HostBug::RaiseForwarded) && Shipped::rechecks_raise()
    }

    fn lease_time(elapsed: Duration, election: Duration) -> Duration {
        if is(HostBug::PauseCounted) { elapsed } else { Shipped::lease_time(elapsed, election) }
    }

    fn promotes_while_removing() -> bool {
        !is(HostBug::RemovedBeforePromotion) && Shipped::promotes_while_removing()
    }

    fn spare_must_catch_up() -> bool {
        !is(HostBug::LaggingSparePromoted)
            && !is(HostBug::LaggingSpareChosen)
            && Shipped::spare_must_catch_up()
    }

    fn packet_clears_suspicion() -> bool {
        !is(HostBug::GossipAloneBelieved) && Shipped::packet_clears_suspicion()
    }

    fn suspicion_needs_hint() -> bool {
        !is(HostBug::SilenceAloneBelieved) && Shipped::suspicion_needs_hint()
    }

    fn hint_can_be_withdrawn() -> bool {
        !is(HostBug::WithdrawnHintKept) && Shipped::hint_can_be_withdrawn()
    }

    fn suspects_only_while_leading() -> bool {
        !is(HostBug::FollowerSuspects) && Shipped::suspects_only_while_leading()
    }

    fn own_pause_clears_suspicion() -> bool {
        !is(HostBug::PauseCountedAsSilence) && Shipped::own_pause_clears_suspicion()
    }

    fn cools_down_after_change() -> bool {
        !is(HostBug::ReplacementsInARow) && Shipped::cools_down_after_change()
    }

    fn rechecks_repair() -> bool {
        !is(HostBug::RepairNotRechecked) && Shipped::rechecks_repair()
    }

    fn removal_waits_for_replicas() -> bool {
        !is(HostBug::RemovedWithReplicas) && Shipped::removal_waits_for_replicas()
    }

    fn replacement_keeps_placement() -> bool {
        !is(HostBug::ReplacementIgnoresRegions) && Shipped::replacement_keeps_placement()
    }

    fn may_get_leadership(matched: Index, committed_earlier: Index) -> bool {
        is(HostBug::LeaderMovedToLaggard) || Shipped::may_get_leadership(matched, committed_earlier)
    }

    fn leader_move_cool_down(election: Duration, failures: u32) -> Duration {
        if is(HostBug::LeadershipFlaps) {
            Duration::ZERO
        } else {
            Shipped::leader_move_cool_down(election, failures)
        }
    }

    fn read_lease_start(proposed: Duration, applied: Duration) -> Duration {
        if is(HostBug::ReadLeaseFromCommit) { applied } else { Shipped::read_lease_start(proposed, applied) }
    }

    fn read_lease_use(duration: Duration) -> Duration {
        if is(HostBug::HolderWithoutMargin) { duration } else { Shipped::read_lease_use(duration) }
    }

    fn read_lease_wait(duration: Duration) -> Duration {
        match ACTIVE.get() {
            Some(HostBug::SuccessorWithoutMargin) => duration,
            Some(HostBug::SuccessorDoesNotWait) => Duration::ZERO,
            _ => Shipped::read_lease_wait(duration),
        }
    }

    fn read_lease_clock(now: Duration, previous: Duration) -> Duration {
        if is(HostBug::ClockReadBeforeRequest) { previous } else { Shipped::read_lease_clock(now, previous) }
    }

    fn lease_read_index(committed: Index, applied: Index) -> Index {
        if is(HostBug::LeaseReadSkipsApply) { applied } else { Shipped::lease_read_index(committed, applied) }
    }

    fn store_counts_as_read_lease() -> bool {
        !is(HostBug::RestartForgetsReadLease) && Shipped::store_counts_as_read_lease()
    }

    fn unloaded_snapshot_may_hold_lease() -> bool {
        !is(HostBug::SnapshotHidesReadLease) && Shipped::unloaded_snapshot_may_hold_lease()
    }

    fn release_stops_lease_reads() -> bool {
        !is(HostBug::ReadLeaseUsedAfterRelease) && Shipped::release_stops_lease_reads()
    }

    fn bootstrap_needs_agreement(agreed: usize, seeds: usize) -> bool {
        (is(HostBug::BootstrapOnMajority) && 2 * agreed > seeds)
            || Shipped::bootstrap_needs_agreement(agreed, seeds)
    }

    fn keeps_agreed_list() -> bool {
        !is(HostBug::AgreedListReplaced) && Shipped::keeps_agreed_list()
    }

    fn checks_running_cluster() -> bool {
        !is(HostBug::RunningClusterUnchecked) && Shipped::checks_running_cluster()
    }

    fn is_older_generation(generation: u64, known: u64) -> bool {
        !is(HostBug::GenerationIgnored) && Shipped::is_older_generation(generation, known)
    }

    fn is_behind(position: LogPosition, acknowledged: LogPosition) -> bool {
        !is(HostBug::PositionIgnored) && Shipped::is_behind(position, acknowledged)
    }

    fn records_probes() -> bool {
        is(HostBug::ProbeRecorded) || Shipped::records_probes()
    }

    fn are_strangers(same: usize, different: usize) -> bool {
        !is(HostBug::StrangerAdmitted) && Shipped::are_strangers(same, different)
    }

    fn obeys_unproven_refusal() -> bool {
        is(HostBug::StrangerObeyed) || Shipped::obeys_unproven_refusal()
    }

    fn forgets_withdrawn_start() -> bool {
        !is(HostBug::WithdrawalIgnored) && Shipped::forgets_withdrawn_start()
    }

    fn admits_after_withdrawal() -> bool {
        is(HostBug::AdmittedAfterWithdrawal) || Shipped::admits_after_withdrawal()
    }
}

impl machine::Rules for Injected {
    fn raise_is_current(seen: u32, digest: u32) -> bool {
        is(HostBug::RaiseUnfenced) || machine::Shipped::raise_is_current(seen, digest)
    }

    fn expiry_is_of_leader(decided_in: Term, entry: Term) -> bool {
        is(HostBug::ExpiryOfOldLeader) || machine::Shipped::expiry_is_of_leader(decided_in, entry)
    }

    fn expiry_is_current(seen: Index, renewed: Index) -> bool {
        is(HostBug::ExpiryIgnoresRenewal) || machine::Shipped::expiry_is_current(seen, renewed)
    }

    fn tick_is_current(seen: u64, ticks: u64) -> bool {
        is(HostBug::TickCountedTwice)
            || (!is(HostBug::LeaseClockStopped) && machine::Shipped::tick_is_current(seen, ticks))
    }

    fn starved_watcher_resumes() -> bool {
        !is(HostBug::StarvedWatchSkips) && machine::Shipped::starved_watcher_resumes()
    }

    fn progress_reaches(revision: Revision, next: Revision) -> bool {
        is(HostBug::LaggingMemberReports) || machine::Shipped::progress_reaches(revision, next)
    }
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
