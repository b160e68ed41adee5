//! The actions of the server simulation.

use alloc::{format, vec};
use core::fmt;
use core::time::Duration;

use super::Worker;
use crate::cluster::links::Link;
use crate::codec::to_bytes;
use crate::host::{Request, Ticket};
use crate::kv::{self, Delete, KeyRange, LeaseId, Put};
use crate::machine::{Command, Level, Op, Region, Setting, Txn};
use crate::raft::{Bytes, NodeId};

/// Names a client that watches.
pub type WatchClient = u8;

/// The program that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Release {
    /// A release that knows only level 1. It drops the levels from the initial members' metadata when it starts, and
    /// stops at an entry or snapshot of level 2.
    Old,
    /// This release with `--max-level 1`.
    Held,
    /// This release.
    Latest,
}

impl Release {
    pub(super) fn max_level(self) -> Level {
        if self == Release::Latest { Level::LATEST } else { Level::FIRST }
    }
}

/// The name of the region with this number.
pub(super) fn region_name(number: u64) -> Region {
    format!("region-{number}").parse().expect("the name is valid")
}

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

/// What a client or an operator asks a member for. A lease's id is the ticket of its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Call {
    /// Put a value that no other write has.
    Write,
    /// Put one key, and put or delete others, in one revision.
    Txn,
    /// Grant a lease for this many seconds.
    Grant(u64),
    /// Put a key with a lease.
    Attach(Ticket),
    /// Renew a lease.
    Renew(Ticket),
    /// Revoke a lease. A run does so at most once for each.
    Revoke(Ticket),
    /// Read linearizably.
    Read,
    /// Add a member that becomes a voter.
    AddVoter,
    /// Add a member that stays a learner.
    AddLearner,
    /// Add a learner with the same peer URL as every other such call.
    AddTwin,
    /// Promote a learner.
    Promote(NodeId),
    /// Remove a member.
    Remove(NodeId),
    /// Change a member's peer URL.
    Update(NodeId),
    /// Transfer leadership.
    Transfer(NodeId),
    /// Take a snapshot and purge the log.
    Defragment,
    /// Set `auto-replace`.
    AutoReplace(bool),
    /// Set `dead-after` to this many milliseconds.
    DeadAfter(u64),
    /// Set `leader-region` to the region with this number.
    LeaderRegion(Option<u64>),
    /// Set `read-lease` to this many milliseconds. Time must then advance by [`Action::Pass`].
    ReadLease(u32),
}

impl Call {
    /// Whether the API refuses the call at level 1.
    pub(super) fn needs_history(self) -> bool {
        self != Call::Write && self.is_write()
            || matches!(
                self,
                Call::AutoReplace(_) | Call::DeadAfter(_) | Call::LeaderRegion(_) | Call::ReadLease(_)
            )
    }

    pub(super) fn is_write(self) -> bool {
        matches!(
            self,
            Call::Write | Call::Txn | Call::Grant(_) | Call::Attach(_) | Call::Renew(_) | Call::Revoke(_)
        )
    }

    /// The command of a write. No two tickets have the same one.
    pub(super) fn command(self, ticket: Ticket) -> Bytes {
        let put = |key: u64| Put::new(format!("{key}").as_str(), format!("{ticket}").as_str());
        let lease = |grant: Ticket| LeaseId(grant as i64);
        let command = match self {
            Call::Write => kv::Command::new(kv::Op::Put(put(ticket % 4))).into(),
            Call::Txn => {
                let second = match ticket % 3 {
                    0 => Op::Delete(Delete::new(KeyRange::Between("2".into(), "5".into()))),
                    step => Op::Put(put(1 + step)),
                };
                Command::Txn(Txn {
                    compares: vec![],
                    then: vec![Op::Put(put(ticket % 2)), second],
                    otherwise: vec![],
                })
            }
            Call::Grant(ttl_seconds) => Command::Grant { id: lease(ticket), ttl_seconds },
            Call::Attach(grant) => Command::Put(Put { lease: lease(grant), ..put(3 + ticket % 5) }),
            // The second lease does not exist, and makes the command unique.
            Call::Renew(grant) => Command::Renew(vec![lease(grant), lease(ticket)]),
            Call::Revoke(grant) => Command::Revoke(lease(grant)),
            _ => unreachable!("only a write has a command"),
        };
        Bytes::from(to_bytes(&command))
    }

    pub(super) fn request(self, ticket: Ticket) -> Request {
        let peer_urls = || vec![format!("http://url-{ticket}")];
        let configure = |setting| Request::Propose(Bytes::from(to_bytes(&Command::Configure(setting))));
        match self {
            Call::Write | Call::Txn | Call::Grant(_) | Call::Attach(_) | Call::Renew(_) | Call::Revoke(_) => {
                Request::Propose(self.command(ticket))
            }
            Call::Read => Request::Read,
            Call::AddVoter => Request::AddMember { peer_urls: peer_urls(), is_learner: false },
            Call::AddLearner => Request::AddMember { peer_urls: peer_urls(), is_learner: true },
            Call::AddTwin => Request::AddMember { peer_urls: vec!["http://twin".into()], is_learner: true },
            Call::Promote(id) => Request::PromoteMember(id),
            Call::Remove(id) => Request::RemoveMember(id),
            Call::Update(id) => Request::UpdateMember(id, peer_urls()),
            Call::Transfer(id) => Request::Transfer(id),
            Call::Defragment => Request::Defragment,
            Call::AutoReplace(is_on) => configure(Setting::AutoReplace(is_on)),
            Call::DeadAfter(millis) => configure(Setting::DeadAfterMillis(millis)),
            Call::LeaderRegion(number) => configure(Setting::LeaderRegion(number.map(region_name))),
            Call::ReadLease(millis) => configure(Setting::ReadLeaseMillis(millis)),
        }
    }
}

/// One step of a cluster. An action that finds nothing to act on does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// Deliver the message at this position of a link.
    Deliver(Link, usize),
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
    /// Send a request to a member. Tickets are unique and below 2⁶².
    Call(NodeId, Ticket, Call),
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
    /// The same with an empty directory.
    StartEmpty(NodeId),
    /// A member exchanges handshakes with a cluster that has the same ids, as if their addresses were crossed.
    CrossAddresses(NodeId),
    /// A stopped member runs release 0.1.0 for a while, and forwards proposals with ids from this one on.
    RunOldRelease(NodeId, u64),
    /// Choose the release that a member runs from its next start on.
    Install(NodeId, Release),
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
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Action::Deliver((from, to), 0) => write!(f, "deliver {from} -> {to}"),
            Action::Deliver((from, to), ahead) => write!(f, "deliver {from} -> {to}, overtaking {ahead}"),
            Action::Drop((from, to)) => write!(f, "drop {from} -> {to}"),
            Action::Reconnect(at, peer) => write!(f, "reconnect {at} with {peer}"),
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
            Action::Watch(client, id) => write!(f, "watch {client} connects to {id}"),
            Action::ReadStream(client) => write!(f, "watch {client} reads its messages"),
            Action::RequestProgress(client) => write!(f, "watch {client} asks for progress"),
            Action::Hint(at, id, true) => write!(f, "gossip tells {at} that {id} is dead"),
            Action::Hint(at, id, false) => write!(f, "gossip tells {at} that {id} is alive"),
            Action::Released(at, id, true) => write!(f, "{at} learns that {id} holds no replica"),
            Action::Released(at, id, false) => write!(f, "{at} learns that {id} holds a replica"),
            Action::Destroy(id) => write!(f, "{id} is destroyed"),
            Action::RunOldRelease(id, first) => {
                write!(f, "{id} runs release 0.1.0, with ids from {first:#x}")
            }
        }
    }
}
