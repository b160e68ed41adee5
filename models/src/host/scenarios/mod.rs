//! The scenarios of the host model. Member `A` leads at the start of each. Those in this file stay at level 1.

mod forwards;
mod leases;
mod levels;
mod regions;
mod repairs;

use std::time::Duration;

use dkv::host::{MembershipError, Reply, Ticket};
use dkv::raft::NodeId;
use dkv::replica::Failure;
use dkv::sim::servers::Action::{
    Call, Copy, Crash, Cut, DiskFull, Elapse, FailSnapshotWrites, RunOldRelease, Start, StartEmpty,
    StartFromCopy,
};
use dkv::sim::servers::Call::{AddLearner, AddVoter, Defragment, Read, Remove, Transfer, Write};
use dkv::sim::servers::{self, Action, Release, Settings, Worker};

use self::Step::{Now, WhenIdle};
use super::admission::Situation;
use super::seeds::Bounds;
use super::{Cluster, State, empty_engine};
use crate::configurations::counts::Pinned;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// The random number of the first start. Later starts use lower ones.
const FIRST_SEED: u64 = 1 << 62;

pub(super) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(super) const ELECTION: Duration = Duration::from_secs(1);
/// The longest election timeout.
const TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The choices of fast clocks in a [`Step::Time`]. Each has a bit for the id of every fast member.
pub(super) const FAST_CLOCKS: [u64; 2] = [1 << A.0, 1 << B.0 | 1 << C.0];

/// When an action of a sequence may happen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Now(Action),
    /// Only when no message is in flight and no worker has work.
    WhenIdle(Action),
    /// This much real time passes, at any moment. The clock of `A` is slow and the others are fast, or the reverse.
    Time(Duration),
    /// When idle, the clock of a member advances by the delay that a read lease of this duration may cause.
    FailoverDelay(NodeId, Duration),
}

const TICK_A: Step = WhenIdle(Elapse(A, HEARTBEAT));
const TICK_B: Step = WhenIdle(Elapse(B, HEARTBEAT));

/// The model that a scenario runs. Without hosts, only its name, reason and counts apply.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    Hosts,
    Handshakes(Situation),
    Seeds(Bounds),
}

/// A bounded situation that the model exhausts.
#[derive(Debug)]
#[non_exhaustive]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What it checks.
    pub reason: &'static str,
    /// Its distinct states and transitions. Other counts show that the host or the model has changed.
    pub pinned: Pinned,
    members: u64,
    /// The first release of each member, by id. Any other member is held at level 1.
    releases: &'static [Release],
    /// An initial member that starts only when an action says so.
    late_member: Option<NodeId>,
    first_spare: Option<NodeId>,
    is_sharded: bool,
    regions: u64,
    forwards_max: Option<usize>,
    /// Leads to the initial state. After each action, this many heartbeat intervals pass at the leader.
    setup: &'static [(Action, u8)],
    /// Follows the setup. After each action, everything happens except the work of the slow workers.
    prelude: &'static [Action],
    /// Each sequence happens in order, interleaved with the others in every way.
    pub(super) sequences: &'static [&'static [Step]],
    pub(super) drops: u8,
    pub(super) duplicates: u8,
    /// How often gossip may reverse its verdict on a member, at any moment and whatever the truth is.
    pub(super) hints: u8,
    /// The member that gets a hint, and the member that the hint is about.
    pub(super) hints_about: &'static [(NodeId, NodeId)],
    /// Whether messages arrive in one fixed order, so that only the sequences and the hints interleave with them.
    pub(super) is_in_order: bool,
    pub(super) slow_workers: &'static [(NodeId, Worker)],
    /// The workers that never work after the prelude.
    pub(super) hung_workers: &'static [(NodeId, Worker)],
    /// The requests that must have succeeded when nothing more can happen.
    pub(super) must_succeed: &'static [Ticket],
    /// The requests that must have been refused for lack of space by then.
    pub(super) must_lack_space: &'static [Ticket],
    /// What must have happened by then.
    pub(super) must_see: Option<servers::Situation>,
    /// A situation that must be reached, or the run is vacuous.
    pub(super) witness: (&'static str, fn(&State) -> bool),
    pub(super) subject: Subject,
}

const DEFAULT: Scenario = Scenario {
    name: "",
    reason: "",
    pinned: (0, 0),
    members: 2,
    releases: &[],
    late_member: None,
    first_spare: None,
    is_sharded: false,
    regions: 0,
    forwards_max: None,
    setup: &[],
    prelude: &[],
    sequences: &[],
    drops: 0,
    duplicates: 0,
    hints: 0,
    hints_about: &[],
    is_in_order: false,
    slow_workers: &[],
    hung_workers: &[],
    must_succeed: &[],
    must_lack_space: &[],
    must_see: None,
    witness: ("request_succeeds", |state| state.has_succeeded(1)),
    subject: Subject::Hosts,
};

/// All scenarios.
pub static SCENARIOS: [Scenario; 59] = [
    Scenario {
        name: "host-restart",
        pinned: (17_231, 34_647),
        reason: "a follower forwards more writes than the leader remembers, restarts, and writes again",
        sequences: &[&[
            Now(Call(B, 1, Write)),
            Now(Call(B, 2, Write)),
            Now(Call(B, 3, Write)),
            Now(Crash(B, 0)),
            Now(Start(B, 7)),
            Now(Call(B, 4, Write)),
            TICK_A,
            TICK_A,
            TICK_A,
        ]],
        slow_workers: &[(B, Worker::Admission)],
        must_succeed: &[4],
        witness: ("all_writes_succeed", |state| (1..=4).all(|ticket| state.has_succeeded(ticket))),
        ..DEFAULT
    },
    Scenario {
        name: "host-upgrade",
        pinned: (27, 32),
        reason: "a follower writes after an upgrade, while the leader remembers the random ids of release 0.1.0",
        setup: &[(Crash(B, 0), 0), (RunOldRelease(B, 0xfff0 << 48), 0)],
        sequences: &[&[Now(Start(B, 7)), Now(Call(B, 1, Write)), TICK_A, TICK_A]],
        must_succeed: &[1],
        ..DEFAULT
    },
    Scenario {
        name: "host-full-disk",
        pinned: (13_036, 33_130),
        reason: "a leader's disk fills and frees while a learner's forwards are duplicated",
        members: 1,
        setup: &[(Call(A, 9, AddLearner), 0), (Start(B, 7), 3)],
        sequences: &[
            &[Now(Call(B, 1, Write)), Now(Call(B, 2, Write))],
            &[Now(DiskFull(A, true)), Now(DiskFull(A, false))],
        ],
        duplicates: 1,
        slow_workers: &[(A, Worker::Apply)],
        witness: ("refused_then_served", |state| state.lacked_space(1) && state.has_succeeded(2)),
        ..DEFAULT
    },
    Scenario {
        name: "host-resign",
        pinned: (1_204, 1_887),
        reason: "a leader whose disk fills resigns while both members write",
        sequences: &[&[Now(DiskFull(A, true))], &[Now(Call(B, 1, Write))], &[Now(Call(A, 2, Write))]],
        witness: ("successor_serves", |state| state.cluster.leader() == Some(B) && state.has_succeeded(1)),
        ..DEFAULT
    },
    Scenario {
        name: "host-followers-full",
        pinned: (36, 43),
        reason: "writes are refused while a quorum lacks disk space, and succeed when it has space again",
        sequences: &[&[
            Now(DiskFull(B, true)),
            TICK_A,
            WhenIdle(Call(A, 2, Write)),
            Now(Call(B, 3, Write)),
            WhenIdle(DiskFull(B, false)),
            Now(Elapse(A, ELECTION)),
            Now(Call(B, 1, Write)),
        ]],
        must_succeed: &[1],
        must_lack_space: &[2, 3],
        ..DEFAULT
    },
    Scenario {
        name: "host-reads",
        pinned: (433, 718),
        reason: "three reads at a follower share batches while the leader writes",
        sequences: &[
            &[Now(Call(B, 1, Read)), Now(Call(B, 2, Read)), Now(Call(B, 3, Read))],
            &[Now(Call(A, 4, Write))],
        ],
        must_succeed: &[1, 2, 3, 4],
        ..DEFAULT
    },
    Scenario {
        name: "host-lost-read",
        pinned: (52, 54),
        reason: "a follower's read succeeds although any one message is lost",
        sequences: &[&[Now(Call(B, 1, Read)), TICK_A, WhenIdle(Elapse(B, ELECTION)), TICK_A]],
        drops: 1,
        must_succeed: &[1],
        ..DEFAULT
    },
    Scenario {
        name: "host-transfer",
        pinned: (1_307, 2_579),
        reason: "a forwarded write is retried across a leadership transfer, with a duplicated message",
        sequences: &[&[Now(Call(B, 1, Write))], &[Now(Call(A, 2, Transfer(B)))]],
        duplicates: 1,
        slow_workers: &[(A, Worker::Apply)],
        witness: (
            "served_by_the_new_leader",
            |state| matches!(state.replies.get(&1), Some(Ok(Reply::Applied(entry, _))) if entry.term.0 == 2),
        ),
        ..DEFAULT
    },
    Scenario {
        name: "host-duplicates",
        pinned: (2_037, 4_022),
        reason: "a duplicate of a forwarded write arrives after the leader has forgotten it, and the real answer may be lost",
        members: 1,
        setup: &[(Call(A, 9, AddLearner), 0), (Start(B, 7), 3)],
        sequences: &[&[Now(Call(B, 1, Write)), Now(Call(B, 2, Write)), TICK_B]],
        drops: 1,
        duplicates: 1,
        witness: ("outcome_unknown", |state| state.replies.get(&1) == Some(&Err(Failure::Unknown))),
        ..DEFAULT
    },
    Scenario {
        name: "host-timeout",
        pinned: (472, 882),
        reason: "a write and a read time out at any moment",
        sequences: &[&[Now(Call(B, 1, Write)), Now(Call(B, 2, Read)), Now(Elapse(B, REQUEST_TIMEOUT))]],
        drops: 1,
        witness: ("outcome_unknown", |state| state.replies.get(&1) == Some(&Err(Failure::Unknown))),
        ..DEFAULT
    },
    Scenario {
        name: "host-add",
        pinned: (718, 949),
        reason: "an added member starts, catches up and promotes itself",
        members: 1,
        sequences: &[
            &[Now(Call(A, 1, AddVoter)), Now(Start(B, 7)), TICK_A, TICK_B, TICK_A, TICK_B],
            &[Now(Call(A, 2, Write))],
        ],
        must_succeed: &[1, 2],
        witness: ("promoted", |state| {
            state.cluster.host(B).is_some_and(|host| host.replica().node().configuration().is_voter(B))
        }),
        ..DEFAULT
    },
    Scenario {
        name: "host-remove",
        pinned: (2_261, 5_012),
        reason: "with one of three members dead, a live one can be removed only after the dead one",
        members: 3,
        setup: &[(Crash(C, 0), 25)],
        sequences: &[&[Now(Call(A, 1, Remove(C)))], &[Now(Call(A, 2, Remove(B))), TICK_A]],
        must_succeed: &[1],
        witness: ("rejected", |state| {
            state.replies.get(&2) == Some(&Ok(Reply::Rejected(MembershipError::TooFewStarted)))
        }),
        ..DEFAULT
    },
    Scenario {
        name: "host-remove-leader",
        pinned: (47, 56),
        reason: "a follower requests the leader's removal, and the leader transfers leadership first",
        sequences: &[&[Now(Call(B, 1, Remove(A))), TICK_B, TICK_B]],
        must_succeed: &[1],
        witness: ("successor_leads", |state| state.has_succeeded(1) && state.cluster.leader() == Some(B)),
        ..DEFAULT
    },
    Scenario {
        name: "host-two-snapshots",
        pinned: (134, 267),
        reason: "a learner installs a second snapshot while its store has yet to load the first",
        members: 1,
        setup: &[(Call(A, 9, AddLearner), 0), (Start(B, 7), 3)],
        prelude: &[
            Cut((A, B), true),
            Call(A, 1, Write),
            Elapse(A, REQUEST_TIMEOUT),
            Call(A, 2, Defragment),
            Cut((A, B), false),
            Elapse(A, HEARTBEAT),
            Elapse(A, HEARTBEAT),
            Elapse(A, HEARTBEAT),
            Cut((A, B), true),
            Call(A, 3, Write),
            Elapse(A, REQUEST_TIMEOUT),
            Call(A, 4, Defragment),
            Cut((A, B), false),
        ],
        sequences: &[&[Now(Elapse(A, HEARTBEAT)), Now(Elapse(A, HEARTBEAT))]],
        slow_workers: &[(B, Worker::Apply)],
        witness: ("second_installed_before_first_is_loaded", |state| {
            let node = |id| state.cluster.host(id).map(|host| host.replica().node());
            node(A).zip(node(B)).is_some_and(|(leader, learner)| {
                let last = leader.log().snapshot().last;
                // One write lies between the two snapshots.
                learner.log().snapshot().last == last && learner.applied_index().next() < last.index
            })
        }),
        ..DEFAULT
    },
    Scenario {
        name: "host-overtaken-snapshot",
        pinned: (73, 101),
        reason: "a learner fails to write a snapshot, installs a later one, and is asked for another at any moment",
        members: 1,
        setup: &[(Call(A, 9, AddLearner), 0), (Start(B, 7), 3)],
        // The clock of the learner stands still, so it never tries the failed write again.
        sequences: &[&[
            Now(FailSnapshotWrites(B, true)),
            WhenIdle(Call(B, 2, Defragment)),
            WhenIdle(FailSnapshotWrites(B, false)),
            WhenIdle(Cut((A, B), true)),
            WhenIdle(Call(A, 3, Write)),
            WhenIdle(Elapse(A, REQUEST_TIMEOUT)),
            WhenIdle(Call(A, 4, Defragment)),
            WhenIdle(Cut((A, B), false)),
            TICK_A,
            TICK_A,
            TICK_A,
            Now(Call(A, 5, Write)),
            Now(Call(B, 1, Defragment)),
        ]],
        slow_workers: &[(B, Worker::Snapshots)],
        must_succeed: &[1, 3, 4, 5],
        must_lack_space: &[2],
        witness: ("own_snapshot_follows", |state| {
            let snapshot =
                |id| state.cluster.host(id).map(|host| host.replica().node().log().snapshot().last);
            let is_done = state.cluster.host(B).is_some_and(|host| !host.is_compacting());
            state.has_succeeded(1) && is_done && snapshot(B) > snapshot(A)
        }),
        ..DEFAULT
    },
    Scenario {
        name: "host-stale-directory",
        pinned: (906, 1_943),
        reason: "a member starts from a copy made at any moment, from an empty directory, and from its own",
        members: 3,
        sequences: &[
            &[Now(Copy(B))],
            &[
                Now(Call(A, 1, Write)),
                Now(Crash(B, 0)),
                Now(StartFromCopy(B)),
                Now(StartEmpty(B)),
                Now(Start(B, 7)),
                TICK_A,
                WhenIdle(Crash(B, 0)),
                Now(StartFromCopy(B)),
            ],
        ],
        must_succeed: &[1],
        ..DEFAULT
    },
    Scenario {
        name: "host-refused-start",
        pinned: (749, 1_353),
        reason: "a member starts from a stale directory that only one peer recognizes, and peers answer in any order",
        subject: Subject::Handshakes(Situation::StaleDirectory),
        ..DEFAULT
    },
    Scenario {
        name: "host-stranger",
        pinned: (360, 699),
        reason: "a member of another cluster with the same ids answers at the address of a peer",
        subject: Subject::Handshakes(Situation::Stranger),
        ..DEFAULT
    },
    Scenario {
        name: "host-seeds",
        pinned: (16_194, 107_172),
        reason: "three seeds bootstrap with late and repeated answers and crashes, and one directory is wiped",
        subject: Subject::Seeds(Bounds { seeds: 3, wipes: 1 }),
        ..DEFAULT
    },
    Scenario {
        name: "host-seeds-wiped",
        pinned: (11_076, 77_670),
        reason: "two seeds lose two directories, so that a second cluster can start",
        subject: Subject::Seeds(Bounds { seeds: 2, wipes: 2 }),
        ..DEFAULT
    },
    forwards::WINDOW,
    forwards::TIMEOUT,
    forwards::NEW_LEADER,
    forwards::RECONNECTION,
    forwards::FALSE_ALARM,
    leases::RENEWAL,
    leases::PAUSE,
    leases::OLD_LEADER,
    leases::TICKS,
    levels::LEARNER,
    levels::ADD,
    levels::ROLLBACK,
    levels::STALE_VIEW,
    levels::OLD_LEADER,
    levels::QUORUM,
    levels::LATE,
    levels::LATE_FAILOVER,
    levels::LATE_ANNOUNCEMENT,
    levels::DOWN,
    repairs::EVICT,
    repairs::EVICT_PAUSE,
    repairs::EVICT_SHARDED,
    repairs::EVICT_NEW_LEADER,
    repairs::REPLACE,
    repairs::FALSE_HINTS,
    repairs::LAGGING_SPARE,
    repairs::HUNG_SPARE,
    repairs::FAILOVER,
    repairs::TWO_DEAD,
    regions::DRIFT,
    regions::WRITES,
    regions::RESTART,
    regions::SNAPSHOT,
    regions::FAILOVER,
    regions::TRANSFER,
    regions::LATE_TRANSFER,
    regions::LEADER,
    regions::LAGGING,
    regions::REPLACE,
];

impl Scenario {
    /// A cluster whose members have announced themselves, after the setup.
    pub(super) fn initial_cluster(&self) -> Cluster {
        let mut settings = Settings::new(self.members);

        // With these low limits, a few requests make a leader forget a forward, and a host use up its reserved ids.
        settings.limits.remembered_forwards_max = 1;
        settings.ids_per_generation = 2;
        settings.initial_releases = self.releases.to_vec();
        settings.late_member = self.late_member;
        settings.first_spare = self.first_spare;
        settings.is_sharded = self.is_sharded;
        settings.regions = self.regions;
        settings.forwards_max = self.forwards_max.unwrap_or(settings.forwards_max);
        let mut cluster = Cluster::new(settings, empty_engine(), FIRST_SEED);
        let mut perform = |action, held: &[(NodeId, Worker)]| {
            cluster.perform(action);
            while let Some(next) = cluster.next_unless(|worker| held.contains(worker)) {
                cluster.perform(next);
            }
        };
        perform(Elapse(A, HEARTBEAT), &[]);
        for (action, heartbeats) in self.setup {
            perform(*action, &[]);
            for _ in 0..*heartbeats {
                perform(Elapse(A, HEARTBEAT), &[]);
            }
        }
        for action in self.prelude {
            perform(*action, self.slow_workers);
        }
        cluster.take_replies();
        cluster
    }
}
