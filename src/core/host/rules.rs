//! The decisions of a host that a checker can replace to inject a bug. The default bodies are what ships.

use core::fmt::Debug;
use core::hash::Hash;
use core::time::Duration;

use super::admission::LogPosition;
use crate::core::machine::Level;
use crate::core::raft::{Index, Refusal};
use crate::core::replica::Failure;

/// ρ: by how many percent the rate of a member's clock may differ from real time while lease reads are on.
pub const CLOCK_DRIFT_PERCENT: u32 = 10;

/// The rules of a host. Implementations have zero size.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Hash {
    /// The first request id of an incarnation, given the start of the range that ids use, the offset that the
    /// generation has in it, and a random number. Ids must ascend across restarts (decision 0017).
    fn first_request_id(floor: u64, offset: u64, _random: u64) -> u64 {
        floor + offset
    }

    /// Whether another id may be issued when `reserved` ids remain that the durable generation covers.
    fn may_issue_id(reserved: i64) -> bool {
        reserved > 0
    }

    /// Whether a request is tried again after this failure. It must be certain that the attempt had no effect.
    fn may_retry(failure: Failure) -> bool {
        use Refusal::{ChangeInProgress, NotLeader, TermChanged, Transferring};
        matches!(
            failure,
            Failure::Lost
                | Failure::Refused(NotLeader { .. } | TermChanged { .. } | Transferring | ChangeInProgress)
        )
    }

    /// What a request fails with if it times out during an attempt. `earlier` is why it had to wait before.
    fn failure_in_flight(_earlier: Failure) -> Failure {
        Failure::Unknown
    }

    /// Whether a read may use a ReadIndex that began before the read arrived (dissertation §6.4).
    fn read_joins_open_batch() -> bool {
        false
    }

    /// Whether a ReadIndex that another member must answer is repeated. The question or the answer may be lost.
    fn repeats_read() -> bool {
        true
    }

    /// Whether a forward is certainly not a copy of one that the replica took. Only then may a leader with a full
    /// disk answer that it has no effect.
    fn is_unseen_forward(request: u64, highest_taken: Option<u64>) -> bool {
        highest_taken.is_none_or(|highest| request > highest)
    }

    /// Whether a refused forward is remembered, so that a copy is refused too when the disk has space again.
    fn remembers_refused_forwards() -> bool {
        true
    }

    /// Whether a leader counts a follower that has reported a full disk as unable to take entries.
    fn heeds_full_followers() -> bool {
        true
    }

    /// Whether a thread that has been stuck for this long has stalled.
    fn is_stalled(stuck_for: Duration, limit: Duration) -> bool {
        stuck_for >= limit
    }

    /// How much longer a thread may be stuck if the latest sync of the log took this long.
    fn stall_allowance(sync: Duration) -> Duration {
        4 * sync
    }

    /// Whether a stall lasts until its thread makes progress, even if the allowance has grown meanwhile.
    fn only_progress_ends_stall() -> bool {
        true
    }

    /// Whether a voter that takes `delay` for an entry should replace a leader that has been stuck for `stall`.
    fn is_clearly_faster(delay: Duration, stall: Duration) -> bool {
        4 * delay <= stall
    }

    /// Whether the election timer stands still while this member's term or vote is not durable.
    fn election_waits_for_own_sync() -> bool {
        true
    }

    /// The time that an election gets for the syncs of other members, which may have to finish a running sync first.
    fn election_allowance(sync: Duration) -> Duration {
        2 * sync
    }

    /// Whether a candidate allows in its next round for the time that the votes have taken.
    fn learns_from_late_votes() -> bool {
        true
    }

    /// Whether a follower that lags answers a renewal before it has applied the entry.
    fn answers_renewal_unapplied() -> bool {
        true
    }

    /// Whether heartbeats, votes and read confirmations have a connection without entries.
    fn has_control_lane() -> bool {
        true
    }

    /// Whether a member limits the bytes of the writes that it has in flight.
    fn limits_writes_in_flight() -> bool {
        true
    }

    /// Whether small writes wait apart from large ones.
    fn small_writes_pass() -> bool {
        true
    }

    /// Whether renewals of leases pass all waiting writes.
    fn renewals_pass_writes() -> bool {
        true
    }

    /// Whether a member refuses the writes that would wait for too long.
    fn refuses_overload() -> bool {
        true
    }

    /// Whether a leader pauses before it repeats a probe with many bytes.
    fn spaces_large_probes() -> bool {
        true
    }

    /// Whether the entries that wait to be applied have a limit in bytes.
    fn bounds_backlog() -> bool {
        true
    }

    /// Whether the applied entries in the log have a limit that does not grow with the store.
    fn bounds_log() -> bool {
        true
    }

    /// Whether a leader goes by the limits of the smallest member, and not by its own.
    fn heeds_smallest_member() -> bool {
        true
    }

    /// Whether a new member keeps its quota from binding the others until it holds the store.
    fn withholds_quota_while_joining() -> bool {
        true
    }

    /// Whether a peer counts towards a future quorum, given whether it has recently shown that it works.
    fn is_reachable(works: bool) -> bool {
        works
    }

    /// Whether older snapshots must wait until the log record that names a new one is durable. A restart needs
    /// the snapshot that the durable log names.
    fn removal_waits_for_sync() -> bool {
        true
    }

    /// Whether older snapshots can go. Until the store has reached the new one, it may have to load an older one.
    fn may_remove_before(snapshot: Index, applied: Index) -> bool {
        snapshot <= applied
    }

    /// The pause before a snapshot is written, sent or received again, after this many earlier failures. It doubles
    /// from half a unit to 16 units.
    fn retry_pause(unit: Duration, failures: u32) -> Duration {
        unit * (1 << failures.min(5)) / 2
    }

    /// Whether a snapshot that could not be written is tried again. The replica asks for no other meanwhile.
    fn retries_snapshot_write() -> bool {
        true
    }

    /// Whether a damaged snapshot file is replaced without waiting for the next regular snapshot.
    fn replaces_damaged_snapshot() -> bool {
        true
    }

    /// Whether a damaged snapshot is rewritten in place, because there is no later entry to take a new one of.
    fn repairs_in_place(snapshot: Index, applied: Index) -> bool {
        applied <= snapshot
    }

    /// Whether a compaction goes ahead during a transfer, which may never end.
    fn snapshots_during_transfer() -> bool {
        true
    }

    /// Whether a leader keeps its old snapshot and log while a follower is catching up from them.
    fn keeps_log_for_followers() -> bool {
        true
    }

    /// Whether the feature level may rise when `ready` of the members can read it. Any other member would stop.
    fn may_raise(ready: usize, members: usize) -> bool {
        ready == members
    }

    /// Whether learners must be ready too. They apply the same log.
    fn raise_counts_learners() -> bool {
        true
    }

    /// Whether a peer must be reachable, and have named the level in its handshake. Its metadata may predate a
    /// rollback.
    fn raise_needs_handshake() -> bool {
        true
    }

    /// Whether a `Raise` is dropped unless it is still due when it is appended. An older release stops at any `Raise`,
    /// even one that has no effect.
    fn rechecks_raise() -> bool {
        true
    }

    /// Whether the level may rise without a member. One that has never started must not keep features from a quorum.
    /// One that has run may return with an older release.
    fn may_raise_without(is_newcomer: bool) -> bool {
        is_newcomer
    }

    /// Whether a newcomer holds the level from its handshake on. Its announcement takes longer.
    fn raise_heeds_newcomer() -> bool {
        true
    }

    /// The level that a newcomer must read, given the applied level and that of the highest `Raise` in the log.
    fn level_of_log(applied: Level, appended: Level) -> Level {
        applied.max(appended)
    }

    /// Whether a leader drops the proposals of a newcomer that cannot read the log.
    fn bars_proposals_of_kept_out() -> bool {
        true
    }

    /// How much of the time between two steps counts against leases. Clients cannot renew at a paused member.
    fn lease_time(elapsed: Duration, election: Duration) -> Duration {
        elapsed.min(election)
    }

    /// Whether the change that removes a dead voter also promotes the spare.
    fn promotes_while_removing() -> bool {
        true
    }

    /// Whether a spare must have the entries that were committed before the dead voter became a suspect.
    fn spare_must_catch_up() -> bool {
        true
    }

    /// Whether a packet from a suspect restarts its wait. Otherwise gossip alone is believed.
    fn packet_clears_suspicion() -> bool {
        true
    }

    /// Whether gossip must report a suspect as dead. The leader's silence may be only a cut link.
    fn suspicion_needs_hint() -> bool {
        true
    }

    /// Whether a member stops being a suspect when gossip takes its hint back, as after a restart.
    fn hint_can_be_withdrawn() -> bool {
        true
    }

    /// Whether only the current term as leader counts. A follower hears nothing from other followers.
    fn suspects_only_while_leading() -> bool {
        true
    }

    /// Whether all waits start over after this member was paused.
    fn own_pause_clears_suspicion() -> bool {
        true
    }

    /// Whether all waits start over when the voters change, so that replacements come one at a time.
    fn cools_down_after_change() -> bool {
        true
    }

    /// Whether a repair is dropped unless it is still due when it is appended.
    fn rechecks_repair() -> bool {
        true
    }

    /// Whether a member of a sharded cluster stays until its replicas have moved. A data group may need it for a
    /// quorum.
    fn removal_waits_for_replicas() -> bool {
        true
    }

    /// Whether a spare is passed over if its vote would make the quorum depend on another region.
    fn replacement_keeps_placement() -> bool {
        true
    }

    /// Whether a voter in the preferred region keeps up. Writes wait while the target of a transfer catches up.
    fn may_get_leadership(matched: Index, committed_earlier: Index) -> bool {
        matched >= committed_earlier
    }

    /// The pause after a transfer to the preferred region, given how many have failed in this term. It doubles from 10
    /// to 320 election timeouts.
    fn leader_move_cool_down(election: Duration, failures: u32) -> Duration {
        election * (10 << failures.min(5))
    }

    /// From when a leader counts its read lease. A successor may have received the entry right after its proposal.
    fn read_lease_start(proposed_at: Duration, _applied_at: Duration) -> Duration {
        proposed_at
    }

    /// For how long a leader uses a read lease. Its clock may be slow.
    fn read_lease_use(duration: Duration) -> Duration {
        duration * (100 - CLOCK_DRIFT_PERCENT) / 100
    }

    /// For how long after it received a read lease a successor commits nothing. Its clock may be fast.
    fn read_lease_wait(duration: Duration) -> Duration {
        duration * (100 + CLOCK_DRIFT_PERCENT) / 100
    }

    /// The time at which the lease must be valid for a read. The process may have been paused since its previous step.
    fn read_lease_clock(now: Duration, _previous_step: Duration) -> Duration {
        now
    }

    /// The entry that a lease read must see. A follower may have applied more than the leader.
    fn lease_read_index(committed: Index, _applied: Index) -> Index {
        committed
    }

    /// Whether a restart or a snapshot counts as receiving the longest read lease.
    fn store_counts_as_read_lease() -> bool {
        true
    }

    /// Whether a new leader waits while it has yet to load its snapshot, and so does not know the leases in it.
    fn unloaded_snapshot_may_hold_lease() -> bool {
        true
    }

    /// Whether a leader stops using its read lease when it logs the release.
    fn release_stops_lease_reads() -> bool {
        true
    }

    /// Whether a connection is replaced when its peer reads nothing more from it.
    fn ends_stalled_connection() -> bool {
        true
    }

    /// Whether a member whose dials fail asks the peer to open a connection for it.
    fn asks_for_call_back() -> bool {
        true
    }

    /// Whether a leader steps down if its entries reach no quorum, although its heartbeats do.
    fn blocked_leader_steps_down() -> bool {
        true
    }

    /// Whether a follower tells its leader that its forwarded writes do not get through.
    fn complains_of_blocked_forwards() -> bool {
        true
    }

    /// Whether a leader holds back writes while a live voter is too far behind.
    fn bounds_lag() -> bool {
        true
    }

    /// Whether a catch-up pauses while it delays the entries that a quorum can commit without it.
    fn catch_up_yields() -> bool {
        true
    }

    /// Whether a follower campaigns as soon as its leader's process has ended.
    fn fails_over_at_once() -> bool {
        true
    }

    /// Whether that campaign repeats its pre-vote soon. A voter ignores it until it has noticed the crash itself.
    fn repeats_pre_vote_soon() -> bool {
        true
    }

    /// Whether a bootstrap waits until all seeds have recorded the same member list.
    fn bootstrap_needs_agreement(agreed: usize, seeds: usize) -> bool {
        agreed == seeds
    }

    /// Whether a process keeps the member list that it has recorded, whatever the seeds answer later.
    fn keeps_agreed_list() -> bool {
        true
    }

    /// Whether a process starts as an initial member of a running cluster only if it has agreed to that very cluster.
    fn checks_running_cluster() -> bool {
        true
    }

    /// Whether a new incarnation comes from a copy made before the latest known one started.
    fn is_older_generation(generation: u64, known: u64) -> bool {
        generation <= known
    }

    /// Whether a new incarnation lacks a term or entries that the member has acknowledged.
    fn is_behind(position: LogPosition, acknowledged: LogPosition) -> bool {
        position < acknowledged
    }

    /// Whether an incarnation is recorded when it only asks for admission. Another peer may still refuse it.
    fn records_probes() -> bool {
        false
    }

    /// Whether two members belong to different clusters, given for how many members they know the same directory
    /// and different ones.
    fn are_strangers(same: usize, different: usize) -> bool {
        different > same
    }

    /// Whether a refusal that may come from another cluster stops a member that can still have a quorum.
    fn obeys_unproven_refusal() -> bool {
        false
    }

    /// Whether a peer forgets an incarnation that was refused elsewhere.
    fn forgets_withdrawn_start() -> bool {
        true
    }

    /// Whether a connection is admitted although a withdrawal has overtaken it.
    fn admits_after_withdrawal() -> bool {
        false
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
