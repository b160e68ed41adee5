//! The situations that a run counts, to show that its checks had something to check.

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
    EntriesFetched "archive_fetches" "A follower got purged entries from its leader."
    EntriesMissing "archive_misses" "A leader lacked the purged entries that a follower asked for."
    CopyRestarted "copies_restarted" "A copy of a store started over."
    CopyDeclined "copies_declined" "A host declined a complete copy."
    CopyInstalled "copies_installed" "A member began to run on a copy of its leader's store."
    TransferFailed "transfers_failed" "A follower could not store a snapshot or a copy."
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
    MemberCrashed "crashes_of_replicas" "A member crashed."
    GroupCrashed "crashes_of_groups" "All members of a group crashed at once."
    Partition "partitions" "A member was cut off."
    OneWayPartition "one_way_partitions" "One direction of one link was cut."
    MembersChanged "membership_changes" "A configuration was committed."
    ReadsShared "shared_reads" "Several reads of one turn got one reply."
    CommitHeld "held_commits" "A leader waited for an append to tell a follower of a commit."
    KeysCompared "corruption_checks" "A corruption check ended without an alarm."
    CorruptionFound "corruptions_found" "A corruption check found a changed key."
    RenewalRepeated "renewals_repeated" "A batch of keep-alives was proposed again."
    TxnLowered "txns_at_level_1" "A transaction ran as a command of level 1."
    TxnRepeated "txns_repeated" "Such a transaction was aborted, and began again."
    LockAcquired "locks_acquired" "A client got the lock."
    LockGivenUp "locks_given_up" "A waiting client left the queue of the lock."
    LeaderObserved "lock_holders_observed" "An observer was told who holds the lock."
    MembersDrill "membership_drills" "A drill changed the members or a peer URL."
    DiskDrill "disk_drills" "A drill filled, stalled or broke disks."
    LeaderDrill "leader_drills" "A drill replaced the leader, or used its read lease."
    LeaseDrill "lease_drills" "A drill timed leases."
    SpaceDrill "space_drills" "A drill compacted the history or the log."
    WatchDrill "watch_drills" "A drill let several streams catch up."
    SlowDiskDrill "slow_disk_drills" "A drill made syncs take seconds."
    FloodDrill "flood_drills" "A drill made the links thin, and sent more than they carry."
    MemoryDrill "memory_drills" "A drill filled a backlog, or gave a member little memory."
    GroupChanged "shard_commands" "A group of a sharded cluster carried out a command."
    Append "appends" "A transaction appended to lists."
    Transfer "transfers" "A transaction moved money between accounts."
    Audit "audits" "A client read the bank's total."
    CommitAcrossGroups "cross_group_commits" "A write of several groups was acknowledged."
    UnknownOutcome "unknown_outcomes" "A transaction ended with an unknown outcome."
    Conflict "conflicts" "A request met a lock, or a merge met a concurrent write."
    ReaderQueued "queued_readers" "A request waited in the queue of a lock."
    CoordinatorKilled "killed_coordinators" "A coordinator was killed."
    ProcedureKilled "killed_movers_and_recoveries" "Another procedure was killed."
    Recovery "recoveries" "The recovery of a transaction began."
    CommitFound "commits_found_by_asking" "An abort found that its transaction had committed."
    SlotsMoved "moves" "A move of slots was completed."
    MoveCancelled "cancelled_moves" "A change of slots was cancelled."
    TargetFull "full_targets" "The target of a move refused a page for lack of space."
    ControlStep "control_steps" "A walk of the control plane took a step."
    GroupAdded "added_groups" "A data group was added."
    GroupRemoved "removed_groups" "A data group was removed."
    WrongGroupAsked "requests_at_the_wrong_group" "A group did not serve the slots of a request."
    RemovedGroupAsked "requests_to_removed_groups" "A request went to a group that was removed."
    MessageLost "lost_messages" "A request or a reply between groups was lost."
    RequestDuplicated "duplicated_requests" "A request between groups arrived twice."
    ReplicatedWrite "writes" "A replicated key was written."
    Merge "merges" "A batch of a linked cluster was merged."
    BatchHeld "batches_held" "A puller held a batch back."
    LinkCommandRefused "refused_commands" "A command of a link was refused."
    TombstoneCollected "collected_tombstones" "A tombstone was collected."
    ClusterCut "cuts_of_regions" "All links of a cluster were cut."
    LinkCut "cuts_of_links" "One direction of a link between clusters was cut."
    ClockJump "clock_jumps" "The clock of a linked cluster jumped."
    Unlink "unlinks" "An operator ended a link."
    OldCopy "old_copies" "A linked cluster started from an old copy of its directories."
    RaisedWithoutMember "raises_without_a_member" "The level rose although a member had never announced itself."
    OldReleaseKeptOut "old_releases_kept_out" "An old release connected to a leader whose log it could not read."
}
