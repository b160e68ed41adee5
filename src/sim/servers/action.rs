//! The actions of the server simulation.

use core::fmt;
use core::time::Duration;

use super::{Call, Release, Worker};
use crate::core::host::{Delivery, Ticket};
use crate::core::raft::NodeId;
use crate::sim::cluster::links::Link;

/// Names a client that watches.
pub type WatchClient = u8;

/// A span of real time in which each clock is either fast or slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Interval {
    real: Duration,
    drift_percent: u32,
    fast: u64,
}

impl Interval {
    /// A member's clock is fast if `fast` has the bit of its id, modulo 64. The drift is at most 100 percent.
    #[must_use]
    pub fn new(real: Duration, drift_percent: u32, fast: u64) -> Interval {
        Interval { real, drift_percent, fast }
    }

    pub(super) fn on_clock_of(self, id: NodeId) -> Duration {
        let drift = self.real * self.drift_percent / 100;
        if self.fast >> (id.0 % 64) & 1 == 1 { self.real + drift } else { self.real - drift }
    }
}

/// One step of a cluster. An action that finds nothing to act on does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// Deliver the message at this position of a link.
    Deliver(Link, usize),
    /// Deliver all messages of a link in one turn of the receiver's event loop.
    DeliverAll(Link),
    /// Lose the oldest message of a link.
    Drop(Link),
    /// Send the oldest packet of a link again, behind the others.
    Duplicate(Link),
    /// Tell the first member that a connection with the second has been replaced.
    Reconnect(NodeId, NodeId),
    /// Cut a link, or restore it.
    Cut(Link, bool),
    /// Let a member's worker do its next piece of work.
    Work(NodeId, Worker),
    /// Advance a member's clock.
    Elapse(NodeId, Duration),
    /// Advance all clocks. A member notices that at its next input, and its timers fire at its next `Elapse`.
    Pass(Interval),
    /// Send a request to a member. Tickets are unique and below 2⁶¹.
    Call(NodeId, Ticket, Call),
    /// Send requests that reach a member in one turn of its event loop. They get consecutive tickets.
    Turn(NodeId, Ticket, [Call; 3]),
    /// The client of a request goes away.
    Abandon(NodeId, Ticket),
    /// Fill a member's disk, or free it.
    DiskFull(NodeId, bool),
    /// A member can no longer read its latest snapshot file, until it restarts.
    DamageSnapshot(NodeId),
    /// A member's writes of snapshot files begin to fail, or work again.
    FailSnapshotWrites(NodeId, bool),
    /// Kill a member. This many of its unsynced log writes survive.
    Crash(NodeId, usize),
    /// Start a member with this random number. A member that has never run gets an empty directory.
    Start(NodeId, u64),
    /// Copy a member's directory.
    Copy(NodeId),
    /// Try to start a stopped member from the copy of its directory. It is stopped again if no peer refuses it.
    StartFromCopy(NodeId),
    /// Like `StartFromCopy`, but with an empty directory.
    StartEmpty(NodeId),
    /// A member exchanges handshakes with a cluster that has the same ids, as if their addresses were crossed.
    CrossAddresses(NodeId),
    /// A stopped member runs release 0.1.0 for a while, and forwards proposals with ids from this one on.
    RunOldRelease(NodeId, u64),
    /// Choose the release that a member runs from its next start on.
    Install(NodeId, Release),
    /// Choose whether a member's engine is on disk from its next start on.
    Convert(NodeId, bool),
    /// A client starts its watch at a member, or resumes it there.
    Watch(WatchClient, NodeId),
    /// A client reads the messages of its watch. Until then they use up its credit.
    ReadStream(WatchClient),
    /// A client asks for a progress report.
    RequestProgress(WatchClient),
    /// Gossip tells the first member that the second is dead, or takes that back. It need not be true.
    Hint(NodeId, NodeId, bool),
    /// The first member learns that the second holds no replica of a data group, or holds one again.
    Released(NodeId, NodeId, bool),
    /// Kill a member for good, and delete its directory.
    Destroy(NodeId),
    /// A member on disk gets its latest base again, as it does at the end of a rewrite.
    RenewBase(NodeId),
    /// Lose the message at this position of a link.
    Lose(Link, usize),
    /// Tell the first member that the process of the second has ended. It need not be true.
    Gone(NodeId, NodeId),
    /// Tell the first member how its entries get through to the second. It need not be true.
    Delivery(NodeId, NodeId, Delivery),
}

impl Action {
    /// Whether it is a fault of the network, of a disk or of a process.
    pub(super) fn is_fault(self) -> bool {
        use Action::*;
        matches!(
            self,
            Deliver(_, 1..)
                | Drop(_)
                | Lose(..)
                | Duplicate(_)
                | Cut(_, true)
                | DiskFull(_, true)
                | FailSnapshotWrites(_, true)
                | Crash(..)
                | Destroy(_)
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Action::Deliver((from, to), 0) => write!(f, "deliver {from} -> {to}"),
            Action::Deliver((from, to), ahead) => write!(f, "deliver {from} -> {to}, overtaking {ahead}"),
            Action::DeliverAll((from, to)) => write!(f, "deliver all of {from} -> {to} in one turn"),
            Action::Drop((from, to)) => write!(f, "drop {from} -> {to}"),
            Action::Reconnect(at, peer) => write!(f, "reconnect {at} with {peer}"),
            Action::Lose((from, to), ahead) => write!(f, "drop {from} -> {to}, behind {ahead}"),
            Action::Gone(at, peer) => write!(f, "{at} takes {peer} for crashed"),
            Action::Delivery(at, peer, delivery) => write!(f, "the delivery {at} -> {peer} is {delivery:?}"),
            Action::Duplicate((from, to)) => write!(f, "duplicate {from} -> {to}"),
            Action::Cut((from, to), true) => write!(f, "cut {from} -> {to}"),
            Action::Cut((from, to), false) => write!(f, "restore {from} -> {to}"),
            Action::Work(id, worker) => write!(f, "{id} runs its {worker:?} worker"),
            Action::Pass(Interval { real, drift_percent, fast }) => write!(
                f,
                "{real:?} pass; clocks {fast:#b} are {drift_percent} % fast, and the others as slow"
            ),
            Action::Elapse(id, Duration::ZERO) => write!(f, "{id} checks its timers"),
            Action::Elapse(id, duration) => write!(f, "the clock of {id} advances by {duration:?}"),
            Action::Call(id, ticket, call) => write!(f, "request {ticket} at {id}: {call:?}"),
            Action::Turn(id, first, calls) => {
                write!(f, "requests from {first} on at {id}, in one turn: {calls:?}")
            }
            Action::Abandon(id, ticket) => write!(f, "request {ticket} at {id} is abandoned"),
            Action::DiskFull(id, true) => write!(f, "the disk of {id} fills"),
            Action::DiskFull(id, false) => write!(f, "the disk of {id} has space"),
            Action::DamageSnapshot(id) => write!(f, "the snapshot file of {id} is corrupted"),
            Action::FailSnapshotWrites(id, true) => write!(f, "{id} cannot write snapshot files"),
            Action::FailSnapshotWrites(id, false) => write!(f, "{id} can write snapshot files"),
            Action::Crash(id, 0) => write!(f, "{id} crashes and loses its unsynced writes"),
            Action::Crash(id, usize::MAX) => write!(f, "{id} crashes and keeps its unsynced writes"),
            Action::Crash(id, keep) => write!(f, "{id} crashes and keeps {keep} of its unsynced writes"),
            Action::Start(id, _) => write!(f, "{id} starts"),
            Action::Copy(id) => write!(f, "the directory of {id} is copied"),
            Action::StartFromCopy(id) => write!(f, "{id} tries to start from the copy"),
            Action::StartEmpty(id) => write!(f, "{id} tries to start with an empty directory"),
            Action::CrossAddresses(id) => write!(f, "{id} reaches another cluster with the same ids"),
            Action::Install(id, release) => write!(f, "{id} gets the {release:?} release for its next start"),
            Action::Convert(id, true) => write!(f, "{id} gets an engine on disk for its next start"),
            Action::Convert(id, false) => write!(f, "{id} gets an engine in memory for its next start"),
            Action::Watch(client, id) => write!(f, "watch {client} connects to {id}"),
            Action::ReadStream(client) => write!(f, "watch {client} reads its messages"),
            Action::RequestProgress(client) => write!(f, "watch {client} asks for progress"),
            Action::Hint(at, id, true) => write!(f, "gossip tells {at} that {id} is dead"),
            Action::Hint(at, id, false) => write!(f, "gossip tells {at} that {id} is alive"),
            Action::Released(at, id, true) => write!(f, "{at} learns that {id} holds no replica"),
            Action::Released(at, id, false) => write!(f, "{at} learns that {id} holds a replica"),
            Action::RenewBase(id) => write!(f, "{id} gets its base again"),
            Action::Destroy(id) => write!(f, "{id} is destroyed"),
            Action::RunOldRelease(id, first) => {
                write!(f, "{id} runs release 0.1.0, with ids from {first:#x}")
            }
        }
    }
}
