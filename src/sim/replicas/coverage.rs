//! The coverage counters of a run: faults, messages by the receiver's role, and [`CoveragePoint`]s.

use core::ops::AddAssign;

#[doc(hidden)]
pub use self::CoveragePoint as Shape;
use super::system::StoreOf;
use crate::core::kv;
use crate::core::raft::{MessageKind, Role};
use crate::core::replica::Packet;
use crate::sim::cluster::links::Link;
use crate::sim::cluster::{Cluster, Policies};

/// An injected fault, or a disruptive action of an operator or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// A message is lost.
    Loss,
    /// A message is delayed by at least half an election timeout.
    Delay,
    /// A message is duplicated.
    Duplication,
    /// A message overtakes another.
    Reordering,
    /// The members are partitioned into two groups.
    Partition,
    /// A link is cut in one direction.
    OneWayCut,
    /// The leader is cut off from some or all of the other members.
    IsolatedLeader,
    /// The members are partitioned, except for one that reaches both sides.
    Bridge,
    /// Cut links are restored.
    Heal,
    /// A member crashes.
    Crash,
    /// The leader crashes.
    LeaderCrash,
    /// A crash keeps some unsynced writes and loses others.
    TornCrash,
    /// A member crashes right after a restart.
    CrashDuringRestart,
    /// All members crash at once.
    PowerLoss,
    /// A member restarts.
    Restart,
    /// A member's process is paused.
    Pause,
    /// A sync is slow.
    SlowDisk,
    /// A sync stalls for at least an election timeout.
    StuckDisk,
    /// A background task, such as applying entries or writing a snapshot, is slow.
    SlowWork,
    /// A clock runs fast or slow.
    ClockRate,
    /// A member restarts with an empty data directory.
    EmptyDisk,
    /// A member restarts with a stale copy of its data directory.
    OlderDisk,
    /// A learner joins.
    LearnerAdded,
    /// A learner becomes a voter.
    Promotion,
    /// A voter becomes a learner.
    Demotion,
    /// A member is removed.
    Removal,
    /// The leader is removed.
    LeaderRemoval,
    /// Several members change at once.
    JointChange,
    /// An operator requests a leadership transfer.
    Transfer,
    /// An operator requests a snapshot.
    Compaction,
    /// A client times out.
    ClientTimeout,
    /// A client retries an operation.
    ClientRetry,
    /// A client switches to another member.
    ClientSwitch,
    /// A client exits during an operation.
    ClientEnd,
}

impl Fault {
    /// All faults, in declaration order.
    pub const ALL: [Fault; 34] = [
        Fault::Loss,
        Fault::Delay,
        Fault::Duplication,
        Fault::Reordering,
        Fault::Partition,
        Fault::OneWayCut,
        Fault::IsolatedLeader,
        Fault::Bridge,
        Fault::Heal,
        Fault::Crash,
        Fault::LeaderCrash,
        Fault::TornCrash,
        Fault::CrashDuringRestart,
        Fault::PowerLoss,
        Fault::Restart,
        Fault::Pause,
        Fault::SlowDisk,
        Fault::StuckDisk,
        Fault::SlowWork,
        Fault::ClockRate,
        Fault::EmptyDisk,
        Fault::OlderDisk,
        Fault::LearnerAdded,
        Fault::Promotion,
        Fault::Demotion,
        Fault::Removal,
        Fault::LeaderRemoval,
        Fault::JointChange,
        Fault::Transfer,
        Fault::Compaction,
        Fault::ClientTimeout,
        Fault::ClientRetry,
        Fault::ClientSwitch,
        Fault::ClientEnd,
    ];
}

/// A rare situation that the protocol must handle. Counting them shows whether the simulation reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CoveragePoint {
    /// Another leader's entries overwrote uncommitted ones.
    SuffixOverwritten,
    /// Another leader's entries overwrote an entry that was on a majority (Figure 8 of the Raft paper).
    FigureEight,
    /// A snapshot was installed.
    SnapshotInstalled,
    /// A snapshot was installed over a log that conflicts with it.
    SnapshotOverConflict,
    /// A leader compacted while it was sending a snapshot.
    CompactionDuringTransfer,
    /// A leader entered a joint configuration in which it is not an incoming voter.
    JointLeaderOutside,
    /// A leader stepped down because it was removed.
    LeaderRemoved,
    /// A leader stepped down because no quorum answered.
    QuorumLost,
    /// A read that a leader had accepted was refused because its leadership could not be confirmed.
    StaleReadRefused,
    /// An accepted write was overwritten by another leader's entry.
    WriteLost,
    /// A retry was answered from the session table.
    RetryAnswered,
    /// A write was refused because its session had expired.
    SessionExpired,
    /// A leadership transfer completed.
    TransferCompleted,
    /// A restart with an empty or stale data directory was refused.
    DirectoryRefused,
    /// An entry was committed in a later term than its own.
    CommittedLater,
}

impl CoveragePoint {
    /// All coverage points, in declaration order.
    pub const ALL: [CoveragePoint; 15] = [
        CoveragePoint::SuffixOverwritten,
        CoveragePoint::FigureEight,
        CoveragePoint::SnapshotInstalled,
        CoveragePoint::SnapshotOverConflict,
        CoveragePoint::CompactionDuringTransfer,
        CoveragePoint::JointLeaderOutside,
        CoveragePoint::LeaderRemoved,
        CoveragePoint::QuorumLost,
        CoveragePoint::StaleReadRefused,
        CoveragePoint::WriteLost,
        CoveragePoint::RetryAnswered,
        CoveragePoint::SessionExpired,
        CoveragePoint::TransferCompleted,
        CoveragePoint::DirectoryRefused,
        CoveragePoint::CommittedLater,
    ];
}

/// The names of the Raft roles.
pub const ROLES: [&str; 4] = ["follower", "pre-candidate", "candidate", "leader"];

/// The index of a role in [`ROLES`].
#[must_use]
pub fn role_place(role: &Role) -> usize {
    match role {
        Role::Follower => 0,
        Role::PreCandidate { .. } => 1,
        Role::Candidate { .. } => 2,
        Role::Leader(_) => 3,
    }
}

/// The coverage counters of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    faults: [u64; Fault::ALL.len()],
    points: [u64; CoveragePoint::ALL.len()],
    deliveries: [[u64; ROLES.len()]; MessageKind::ALL.len()],
    /// The delivered forwarded requests and responses to them.
    forwards: u64,
}

impl Default for Coverage {
    fn default() -> Coverage {
        Coverage {
            faults: [0; Fault::ALL.len()],
            points: [0; CoveragePoint::ALL.len()],
            deliveries: [[0; ROLES.len()]; MessageKind::ALL.len()],
            forwards: 0,
        }
    }
}

impl Coverage {
    pub(super) fn fault(&mut self, fault: Fault) {
        self.faults[fault as usize] += 1;
    }

    pub(super) fn point(&mut self, point: CoveragePoint) {
        self.points[point as usize] += 1;
    }

    /// Counts the message that is about to be delivered, unless its receiver is down.
    pub(super) fn count_delivery<P: Policies, K: kv::Rules>(
        &mut self,
        cluster: &Cluster<StoreOf<K>, P>,
        link: Link,
        position: usize,
    ) {
        let Some(receiver) = cluster.replica(link.1) else { return };
        match cluster.links().on(link).nth(position) {
            Some(Packet::Raft { envelope, .. }) => {
                let kind = envelope.message.kind();
                self.deliveries[kind as usize][role_place(receiver.node().role())] += 1;
            }
            Some(Packet::Forward { .. }) => self.forwards += 1,
            None => {}
        }
    }

    /// How often each fault happened.
    pub fn faults(&self) -> impl Iterator<Item = (Fault, u64)> + '_ {
        Fault::ALL.iter().map(|fault| (*fault, self.faults[*fault as usize]))
    }

    /// How often each coverage point was reached.
    pub fn points(&self) -> impl Iterator<Item = (CoveragePoint, u64)> + '_ {
        CoveragePoint::ALL.iter().map(|point| (*point, self.points[*point as usize]))
    }

    /// How many messages of each kind were delivered, by the receiver's role in the order of [`ROLES`].
    pub fn taken(&self) -> impl Iterator<Item = (MessageKind, [u64; ROLES.len()])> + '_ {
        MessageKind::ALL.iter().map(|kind| (*kind, self.deliveries[*kind as usize]))
    }

    /// How many forwarded requests and responses to them were delivered.
    #[must_use]
    pub fn forwards(&self) -> u64 {
        self.forwards
    }
}

impl AddAssign<&Coverage> for Coverage {
    fn add_assign(&mut self, other: &Coverage) {
        let add = |sums: &mut [u64], counts: &[u64]| {
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum += count;
            }
        };
        add(&mut self.faults, &other.faults);
        add(&mut self.points, &other.points);
        for (sums, counts) in self.deliveries.iter_mut().zip(&other.deliveries) {
            add(sums, counts);
        }
        self.forwards += other.forwards;
    }
}
