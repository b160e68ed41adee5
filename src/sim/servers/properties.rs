//! What must hold in a cluster of servers.

use alloc::string::String;
use core::fmt;

/// Something that must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Property {
    /// All members apply the same entries, and their engines give the reference engine's responses and snapshots.
    StateMachineSafety,
    /// A write takes effect at most once, and gets at most one reply.
    ExactlyOnce,
    /// A write that failed with anything but "unknown" never takes effect.
    RefusedHasNoEffect,
    /// A reply names the write's own entry, and a request sees every entry that was applied before it began.
    Linearizable,
    /// A write or read is answered within the request timeout.
    AnsweredInTime,
    /// A leader with a full disk appends no proposal.
    FullDiskRefuses,
    /// A snapshot file exists for as long as it is needed, and no longer.
    SnapshotFiles,
    /// Time passes between the attempts to write a snapshot that keep failing.
    RetriesBackOff,
    /// A transfer that is advancing does not pause, and a leader's new snapshot does not restart it.
    TransferCompletes,
    /// A leader changes the voters only if it has recently heard from a quorum of the new ones.
    QuorumReachable,
    /// A stale directory is refused if a reachable peer has seen something newer.
    StaleDirectoryRefused,
    /// A member's own directory is never refused.
    OwnDirectoryAdmitted,
    /// A member of another cluster is never admitted, and stops no member that can have a quorum.
    StrangerHarmless,
    /// A member at level 1 meets no entry or snapshot of level 2, unless it joined after the leader decided to raise the
    /// level, or had advertised level 2 and was not yet connected to that leader after its rollback.
    /// A member that has only ever run the old release is not even sent one, whenever it starts.
    OldMemberSpared,
    /// The level rises only in an entry at which every member that has ever announced itself advertises it.
    LevelAdvertised,
    /// A lease that is not revoked lasts for its time to live from the sending of its last acknowledged renewal.
    LeaseLastsItsTtl,
    /// The same holds if the pauses of processes do not count, beyond one election timeout each.
    PauseSparesLeases,
    /// An expiry takes effect only if the leader of its entry's term decided it.
    ExpiryByLeader,
    /// Neither a change of leader nor a restart gives a lease its whole time to live back.
    LeaseKeepsItsAge,
    /// A watch gets the reference's events once, in order and in whole revisions. Progress never overtakes an event.
    WatchHistory,
    /// A leader treats a member as dead, or removes it unasked, only with auto-replace on. Gossip must have reported the
    /// member for `dead-after` up to that moment, while this leader led, ran, and got no packet from it.
    DeathConfirmed,
    /// Only an operator lowers the number of voters.
    VotersKept,
    /// The learner that replaces a voter is a spare, and has what was committed before that voter fell silent.
    SpareCaughtUp,
    /// A leader replaces at most one voter per `dead-after`.
    OneReplacementAtATime,
    /// A leader of a sharded cluster removes a dead member only after its replicas have moved.
    ReplicasMovedFirst,
    /// After a replacement the cluster survives the loss of every region whose loss it survived before.
    PlacementKept,
    /// A leader moves leadership only to a voter in the preferred region that has what was committed when it began to look.
    LeaderMoveTarget,
    /// A process makes at most one such move in ten election timeouts.
    LeaderMovesApart,
    /// Two clusters that start from the same seeds share no directory and no id, and the second starts only when no
    /// directory of the first is left. Only the model of the bootstrap checks this.
    OneCluster,
    /// A member whose log names a checkpoint finds a store that the log continues, and no store is beyond the log's end.
    StoreSurvives,
    /// A member reports the leases that it has applied, none with more than its time to live. A sweep ends before its reply.
    /// A response survives its encoding, and the budgets of replies and of the store count what they must.
    RepliesMatchStore,
    /// A bare replica that replays a member's recording takes the same steps.
    RecordingReplays,
    /// A request takes effect, and a watch gets events, exactly if a naive reference of the accounts allows it.
    Authorized,
    /// A corruption check never accuses a healthy member, and detects a changed key if a majority gives evidence.
    CorruptionVerdict,
    /// Candidates get a lock one at a time, in the order of their keys' creation. Their keys do not outlast their calls.
    MutualExclusion,
    /// A protocol of the API gives each client the result that its own request has had.
    ApiProtocol,
    /// Requests across groups are strictly serializable and atomic.
    Serializable,
    /// A [walk](crate::sim::control::walk) of the control plane keeps its properties.
    ControlPlane,
    /// Linked clusters lose no winning write, revive no value, and converge.
    LinksAgree,
    /// A host reports the end of a stall or of a failing snapshot only after it has reported its start. A stall ends only
    /// when its thread makes progress. A host reports each change of the dead members once, and before it removes one.
    AlertsMatch,
    /// Members compact history and take snapshots when their settings or an operator ask for that, and not earlier.
    SpaceReclaimed,
    /// Messages, pages, steps of work and unflushed changes stay within their size limits.
    WorkIsBounded,
    /// While disks are slow, writes succeed within a few syncs, an election takes few rounds, and a lease that is
    /// renewed does not end. A leader whose disk alone hangs is replaced at once.
    ServesWhileSlow,
    /// While writes flood the links, a read, a renewal or a small write waits for a bounded number of bytes. A read
    /// at the leader waits for no large write. The leader stays.
    SmallRequestsPass,
    /// The entries that wait in a log or on a link have a bound in bytes. An overloaded member refuses writes at once,
    /// and serves again when the load ends.
    QueuesAreBounded,
    /// No entry, history or log outgrows the limits of the smallest member.
    FitsSmallestMember,
    /// A host asks for a tick at the time of each timer, so that none depends on another input.
    TimersAreSet,
    /// A timer fires neither early nor late, a retry repeats a bounded amount of work, and an idle cluster does none.
    DelaysAreBounded,
    /// Puts are refused exactly while the live keys fill the smallest quota. History gives way to them in time.
    QuotaHolds,
    /// What a host or a store counts as it goes equals a count from scratch.
    CountsMatch,
    /// Once faults stop, the cluster converges, and requests succeed at every member. The level rises if all members are
    /// upgraded, leases expire, watches catch up, compacted history is swept, and a lost member is replaced.
    Progress,
    /// Writes commit whenever a majority can exchange entries, even if its connections must be replaced, can be opened
    /// in only one direction, or do not include the leader.
    CommitsWithMajority,
    /// A read at a slow voter waits for a bounded number of bytes, and so does a renewal once the quorum needs that voter.
    /// No single voter, and no catch-up, stops large writes.
    LagIsBounded,
    /// A leader whose process has ended is replaced well within an election timeout, and the requests that waited for it
    /// are answered. A false alarm at a minority causes no election.
    FailoverIsPrompt,
    /// A member's verdict is at least `degraded` if the calls of a polite client have failed there for the
    /// [bound](crate::core::health::NOTICE_UNITS), even if the member sees no cause.
    OutageShows,
    /// A symptom ends within its [bound](crate::core::health::RECOVERY_UNITS) after the last failure. A recovered cluster
    /// has only the findings that its state justifies, such as a member that stays down.
    VerdictRecovers,
}

impl Property {
    /// Its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Property::StateMachineSafety => "state_machine_safety",
            Property::ExactlyOnce => "exactly_once",
            Property::RefusedHasNoEffect => "refused_has_no_effect",
            Property::Linearizable => "linearizable",
            Property::AnsweredInTime => "answered_in_time",
            Property::FullDiskRefuses => "full_disk_refuses",
            Property::SnapshotFiles => "snapshot_files",
            Property::RetriesBackOff => "retries_back_off",
            Property::TransferCompletes => "transfer_completes",
            Property::QuorumReachable => "quorum_reachable",
            Property::StaleDirectoryRefused => "stale_directory_refused",
            Property::OwnDirectoryAdmitted => "own_directory_admitted",
            Property::StrangerHarmless => "stranger_harmless",
            Property::OldMemberSpared => "old_member_spared",
            Property::LevelAdvertised => "level_advertised",
            Property::LeaseLastsItsTtl => "lease_lasts_its_ttl",
            Property::PauseSparesLeases => "pause_spares_leases",
            Property::ExpiryByLeader => "expiry_by_leader",
            Property::LeaseKeepsItsAge => "lease_keeps_its_age",
            Property::WatchHistory => "watch_history",
            Property::DeathConfirmed => "death_confirmed",
            Property::VotersKept => "voters_kept",
            Property::SpareCaughtUp => "spare_caught_up",
            Property::OneReplacementAtATime => "one_replacement_at_a_time",
            Property::ReplicasMovedFirst => "replicas_moved_first",
            Property::PlacementKept => "placement_kept",
            Property::LeaderMoveTarget => "leader_move_target",
            Property::LeaderMovesApart => "leader_moves_apart",
            Property::OneCluster => "one_cluster",
            Property::StoreSurvives => "store_survives",
            Property::RepliesMatchStore => "replies_match_store",
            Property::RecordingReplays => "recording_replays",
            Property::Authorized => "authorized",
            Property::CorruptionVerdict => "corruption_verdict",
            Property::MutualExclusion => "mutual_exclusion",
            Property::ApiProtocol => "api_protocol",
            Property::Serializable => "serializable",
            Property::ControlPlane => "control_plane",
            Property::LinksAgree => "links_agree",
            Property::AlertsMatch => "alerts_match",
            Property::SpaceReclaimed => "space_reclaimed",
            Property::WorkIsBounded => "work_is_bounded",
            Property::ServesWhileSlow => "serves_while_slow",
            Property::SmallRequestsPass => "small_requests_pass",
            Property::QueuesAreBounded => "queues_are_bounded",
            Property::FitsSmallestMember => "fits_smallest_member",
            Property::TimersAreSet => "timers_are_set",
            Property::DelaysAreBounded => "delays_are_bounded",
            Property::QuotaHolds => "quota_holds",
            Property::CountsMatch => "counts_match",
            Property::Progress => "progress",
            Property::CommitsWithMajority => "commits_with_majority",
            Property::LagIsBounded => "lag_is_bounded",
            Property::FailoverIsPrompt => "failover_is_prompt",
            Property::OutageShows => "outage_shows",
            Property::VerdictRecovers => "verdict_recovers",
        }
    }

    pub(super) fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Checked {
        if holds { Ok(()) } else { Err(self.violated(detail())) }
    }

    pub(super) fn violated(self, detail: String) -> Violation {
        Violation { property: self, detail }
    }
}

/// A property that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Violation {
    /// The property.
    pub property: Property,
    /// What happened.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated: {}", self.property.name(), self.detail)
    }
}

impl core::error::Error for Violation {}

pub(super) type Checked = Result<(), Violation>;
