//! The rules of the host and of the state machine, with one bug active.

use std::cell::Cell;
use std::time::Duration;

use dkv::host::admission::LogPosition;
use dkv::host::{Rules, Shipped};
use dkv::kv::Revision;
use dkv::machine;
use dkv::raft::{Index, Term};
use dkv::replica::Failure;

use super::HostBug;

thread_local! {
    static ACTIVE: Cell<Option<HostBug>> = const { Cell::new(None) };
}

/// Runs `body` with this bug active in this thread.
pub(in crate::host) fn with_bug<T>(bug: Option<HostBug>, body: impl FnOnce() -> T) -> T {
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
pub(in crate::host) struct Injected;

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

    fn stall_allowance(sync: Duration) -> Duration {
        if is(HostBug::SlowSyncIsStall) { Duration::ZERO } else { Shipped::stall_allowance(sync) }
    }

    fn only_progress_ends_stall() -> bool {
        !is(HostBug::SlowSyncEndsStall) && Shipped::only_progress_ends_stall()
    }

    fn is_clearly_faster(delay: Duration, stall: Duration) -> bool {
        is(HostBug::ResignsToSlowVoter) || Shipped::is_clearly_faster(delay, stall)
    }

    fn election_waits_for_own_sync() -> bool {
        !is(HostBug::ElectionIgnoresOwnSync) && Shipped::election_waits_for_own_sync()
    }

    fn election_allowance(sync: Duration) -> Duration {
        if is(HostBug::ElectionIgnoresVoterSyncs) {
            Duration::ZERO
        } else {
            Shipped::election_allowance(sync)
        }
    }

    fn learns_from_late_votes() -> bool {
        !is(HostBug::LateVotesIgnored) && Shipped::learns_from_late_votes()
    }

    fn answers_renewal_unapplied() -> bool {
        !is(HostBug::LeaseEndsBehindSlowDisk) && Shipped::answers_renewal_unapplied()
    }

    fn has_control_lane() -> bool {
        !is(HostBug::HeartbeatsBehindEntries) && Shipped::has_control_lane()
    }

    fn limits_writes_in_flight() -> bool {
        !is(HostBug::WritesInFlightUnlimited) && Shipped::limits_writes_in_flight()
    }

    fn small_writes_pass() -> bool {
        !is(HostBug::SmallWritesBehindLarge) && Shipped::small_writes_pass()
    }

    fn renewals_pass_writes() -> bool {
        !is(HostBug::RenewalsBehindWrites) && Shipped::renewals_pass_writes()
    }

    fn refuses_overload() -> bool {
        !is(HostBug::OverloadQueued) && Shipped::refuses_overload()
    }

    fn spaces_large_probes() -> bool {
        !is(HostBug::ProbeRepeatedAtOnce) && Shipped::spaces_large_probes()
    }

    fn bounds_backlog() -> bool {
        !is(HostBug::BacklogUnbounded) && Shipped::bounds_backlog()
    }

    fn bounds_log() -> bool {
        !is(HostBug::LogUnbounded) && Shipped::bounds_log()
    }

    fn withholds_quota_while_joining() -> bool {
        !is(HostBug::JoiningQuotaBinds) && Shipped::withholds_quota_while_joining()
    }

    fn heeds_smallest_member() -> bool {
        !is(HostBug::SmallestMemberIgnored) && Shipped::heeds_smallest_member()
    }

    fn ends_stalled_connection() -> bool {
        !is(HostBug::StalledConnectionKept) && Shipped::ends_stalled_connection()
    }

    fn asks_for_call_back() -> bool {
        !is(HostBug::NoCallBack) && Shipped::asks_for_call_back()
    }

    fn blocked_leader_steps_down() -> bool {
        !is(HostBug::BlockedLeaderStays) && Shipped::blocked_leader_steps_down()
    }

    fn complains_of_blocked_forwards() -> bool {
        !is(HostBug::BlockedForwardsUnreported) && Shipped::complains_of_blocked_forwards()
    }

    fn bounds_lag() -> bool {
        !is(HostBug::LagUnbounded) && Shipped::bounds_lag()
    }

    fn catch_up_yields() -> bool {
        !is(HostBug::CatchUpStarvesQuorum) && Shipped::catch_up_yields()
    }

    fn fails_over_at_once() -> bool {
        !is(HostBug::CrashTakesTimeout) && Shipped::fails_over_at_once()
    }

    fn repeats_pre_vote_soon() -> bool {
        !is(HostBug::EarlyPreVoteLost) && Shipped::repeats_pre_vote_soon()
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

    fn may_raise_without(is_newcomer: bool) -> bool {
        !is(HostBug::RaiseAwaitsLateMember)
            && Shipped::may_raise_without(is_newcomer || is(HostBug::RaiseWithoutStoppedMember))
    }

    fn raise_heeds_newcomer() -> bool {
        !is(HostBug::RaiseIgnoresLateMember) && Shipped::raise_heeds_newcomer()
    }

    fn level_of_log(applied: machine::Level, appended: machine::Level) -> machine::Level {
        if is(HostBug::LateMemberGetsRaise) { applied } else { Shipped::level_of_log(applied, appended) }
    }

    fn bars_proposals_of_kept_out() -> bool {
        !is(HostBug::KeptOutMemberAnnounces) && Shipped::bars_proposals_of_kept_out()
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
