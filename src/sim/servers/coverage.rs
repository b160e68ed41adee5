//! The situations above level 1 that a run counts, to show that its checks had something to check.

macro_rules! situations {
    ($($situation:ident $name:literal $summary:literal)*) => {
        /// Something that has happened in a cluster.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Situation {
            $(#[doc = $summary] $situation),*
        }

        impl Situation {
            /// All situations.
            pub const ALL: &[Situation] = &[$(Situation::$situation),*];

            /// Its name in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Situation::$situation => $name),* }
            }
        }
    };
}

situations! {
    Upgrade "upgrades" "A member started with a higher level than before."
    Rollback "rollbacks" "A member started with a lower level than before."
    LevelRaised "levels_raised" "The cluster's level rose."
    RaiseIgnored "raises_ignored" "A `Raise` had no effect."
    OldReleaseStopped "old_releases_stopped" "An old release stopped at an entry or snapshot of level 2."
    LeaseRenewed "leases_renewed" "A lease was renewed."
    LeaseRevoked "leases_revoked" "A client revoked a lease."
    LeaseExpired "leases_expired" "A lease expired."
    ExpiryOvertaken "expiries_overtaken" "An expiry had no effect, because a renewal preceded it."
    ExpiryOfOldLeader "expiries_of_old_leaders" "An expiry was committed in a later term than that of its decision."
    LeaseAgedOverLeaderChange "leases_aged_over_leader_change" "A lease kept its age when the leader changed."
    LeaseAgedOverRestart "leases_aged_over_restart" "A lease kept its age when all members restarted."
    Tick "ticks" "The lease clock advanced."
    TickIgnored "ticks_ignored" "A `Tick` had no effect."
    Compaction "compactions" "The history was compacted."
    Sweep "sweeps" "A member completed a sweep."
    SnapshotCompared "snapshots_compared" "A snapshot of level 2 was compared with another of the same entry."
    WatchEvents "watch_event_messages" "A client received events."
    WatchProgress "watch_progress_reports" "A client received a progress report."
    WatchStarved "watches_starved" "A stream ran out of credit."
    WatchResumed "watches_resumed" "A client resumed its watch on a new stream."
    WatchCompacted "watches_compacted" "A watch ended because its events were compacted."
    WatchDenied "watches_denied" "A watch ended, or was rejected, for lack of a permission."
    Flush "flushes" "A member on disk completed a flush."
    FlushAwaited "flushes_awaited" "An apply loop had to wait for a flush."
    Checkpoint "checkpoints" "A checkpoint became durable."
    CopyRestarted "copies_restarted" "A copy of a store started over."
    CopyDeclined "copies_declined" "A host declined a complete copy."
    CopyInstalled "copies_installed" "A member began to run on a copy of its leader's store."
    EngineConverted "engines_converted" "A member started from a store of the other kind of engine."
    AccountsChanged "account_changes" "Users or roles changed."
    RequestDenied "requests_denied" "An entry was refused for lack of a permission."
    MemberDeclaredDead "members_declared_dead" "A leader's set of dead members changed, and was not empty."
    VoterReplaced "voters_replaced" "A spare took the place of a voter."
    LearnerEvicted "learners_evicted" "A leader evicted a learner."
    RunningMemberRemoved "running_members_removed" "A leader appended the removal of a silent member that was running."
    LostMemberRemoved "lost_members_removed" "A member that was destroyed left the cluster without an operator."
    RegionCut "regions_cut" "A whole region was cut off."
    LeaderMoved "leader_moves" "A leader began a transfer to the preferred region."
    LeaseRead "lease_reads" "A leader served a read from its lease."
    ReadAtDeposedLeader "reads_at_deposed_leaders" "A leader that was replaced during a pause got a read as its first input."
}
