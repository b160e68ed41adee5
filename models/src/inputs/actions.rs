//! The actions of the direct model, with a short text form that can be parsed back.
//!
//! [`crate::direct::environment`] decides when an action is enabled and what it does.

use std::fmt;
use std::str::FromStr;

use dkv::cluster::Worker;
use dkv::raft::{MessageKind, Timer};
use dkv::replica::Forward;

use crate::inputs::commands::Packet;

/// A transition of the direct model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A packet arrives: the oldest on a FIFO link, or any on an unordered link.
    Deliver(PacketRef),
    /// A packet arrives, and a copy stays on the link.
    Duplicate(PacketRef),
    /// A packet is lost.
    Drop(PacketRef),
    /// A member's disk syncs its oldest writes.
    Sync {
        /// The member.
        id: usize,
        /// The number of writes.
        count: u32,
    },
    /// A member's worker runs its next job.
    Work {
        /// The member.
        id: usize,
        /// The worker.
        worker: Worker,
    },
    /// A client sends the next proposal to a member.
    Propose {
        /// The member.
        at: usize,
    },
    /// A client retries a command of its session.
    Retry {
        /// The member that receives the retry.
        at: usize,
        /// The number of the proposal, counted from 1.
        of: u8,
    },
    /// A client asks a member for a linearizable read.
    Read {
        /// The member.
        at: usize,
    },
    /// A client cancels a pending request.
    GiveUp {
        /// The member that has the request.
        at: usize,
        /// The request.
        of: ClientRequest,
    },
    /// A timer fires.
    Fire {
        /// The member.
        id: usize,
        /// The timer.
        timer: Timer,
    },
    /// A member crashes, and its oldest unsynced writes survive.
    Crash {
        /// The member.
        id: usize,
        /// The number of writes that survive.
        keep: usize,
    },
    /// A member that is down restarts from its disk.
    Restart {
        /// The member.
        id: usize,
    },
    /// An operator asks a member for a snapshot.
    Compact {
        /// The member.
        id: usize,
    },
    /// An operator asks a leader for the next membership change.
    Change {
        /// The leader.
        at: usize,
    },
    /// An operator asks a leader to transfer leadership.
    Transfer {
        /// The leader.
        from: usize,
        /// The transfer target.
        to: usize,
    },
    /// A member is cut off from all others, in both directions.
    Partition {
        /// The member.
        id: usize,
    },
    /// One directed link is cut.
    Cut {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
    },
    /// All links are restored.
    Heal,
    /// The staged chunks of an incoming snapshot are corrupted.
    Damage {
        /// The member that receives the snapshot.
        id: usize,
    },
}

/// A client request: its kind and its number, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientRequest {
    /// The first attempt of a proposal.
    Proposal(u8),
    /// A read.
    Read(u8),
    /// A membership change.
    Change(u8),
    /// A leadership transfer.
    Transfer(u8),
}

/// Identifies a packet in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PacketRef {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// The kind of packet.
    pub kind: Kind,
    /// Its position in the link's queue. Always 0 on FIFO links.
    pub position: u8,
}

/// The kind of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A Raft message.
    Raft(MessageKind),
    /// A client's request that is forwarded to the leader.
    Forward,
    /// The answer to a forwarded request.
    Answer,
}

/// The kind of a packet.
#[must_use]
pub fn kind_of(packet: &Packet) -> Kind {
    match packet {
        Packet::Raft { envelope, .. } => Kind::Raft(envelope.message.kind()),
        Packet::Forward { forward: Forward::Propose { .. }, .. } => Kind::Forward,
        Packet::Forward { forward: Forward::Answer { .. }, .. } => Kind::Answer,
    }
}

impl Action {
    /// The names of the kinds of actions, for reports.
    pub const KINDS: [&str; 23] = [
        "deliver",
        "duplicate",
        "drop",
        "sync",
        "propose",
        "retry",
        "read",
        "give-up",
        "election",
        "leader-fresh",
        "check-quorum",
        "heartbeat",
        "give-up-transfer",
        "crash",
        "restart",
        "compact",
        "change",
        "transfer",
        "partition",
        "cut",
        "heal",
        "work",
        "damage",
    ];

    /// The index of this action's kind in [`Action::KINDS`].
    #[must_use]
    pub fn kind(self) -> usize {
        match self {
            Action::Deliver(_) => 0,
            Action::Duplicate(_) => 1,
            Action::Drop(_) => 2,
            Action::Sync { .. } => 3,
            Action::Propose { .. } => 4,
            Action::Retry { .. } => 5,
            Action::Read { .. } => 6,
            Action::GiveUp { .. } => 7,
            Action::Fire { timer, .. } => 8 + timer as usize,
            Action::Crash { .. } => 13,
            Action::Restart { .. } => 14,
            Action::Compact { .. } => 15,
            Action::Change { .. } => 16,
            Action::Transfer { .. } => 17,
            Action::Partition { .. } => 18,
            Action::Cut { .. } => 19,
            Action::Heal => 20,
            Action::Work { .. } => 21,
            Action::Damage { .. } => 22,
        }
    }

    /// The member at which the action happens, if any.
    #[must_use]
    pub fn member(self) -> Option<usize> {
        match self {
            Action::Deliver(PacketRef { to, .. }) | Action::Duplicate(PacketRef { to, .. }) => Some(to),
            Action::Sync { id, .. }
            | Action::Work { id, .. }
            | Action::Fire { id, .. }
            | Action::Crash { id, .. }
            | Action::Restart { id }
            | Action::Compact { id }
            | Action::Partition { id }
            | Action::Damage { id } => Some(id),
            Action::Propose { at }
            | Action::Retry { at, .. }
            | Action::Read { at }
            | Action::GiveUp { at, .. }
            | Action::Change { at } => Some(at),
            Action::Transfer { from, .. } | Action::Cut { from, .. } => Some(from),
            Action::Drop(_) | Action::Heal => None,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Raft(kind) => write!(f, "{kind:?}"),
            Kind::Forward => f.write_str("Forward"),
            Kind::Answer => f.write_str("Answer"),
        }
    }
}

impl fmt::Display for PacketRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PacketRef { from, to, kind, position } = self;
        write!(f, "{kind} n{from}→n{to}")?;
        if *position > 0 { write!(f, " position {position}") } else { Ok(()) }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Action::Deliver(way) => write!(f, "deliver {way}"),
            Action::Duplicate(way) => write!(f, "duplicate {way}"),
            Action::Drop(way) => write!(f, "drop {way}"),
            Action::Sync { id, count } => write!(f, "sync {count} of n{id}"),
            Action::Work { id, worker } => write!(f, "work of n{id}'s {}", worker.name()),
            Action::Propose { at } => write!(f, "propose at n{at}"),
            Action::Retry { at, of } => write!(f, "retry {of} at n{at}"),
            Action::Read { at } => write!(f, "read at n{at}"),
            Action::GiveUp { at, of: ClientRequest::Proposal(of) } => {
                write!(f, "give up proposal {of} at n{at}")
            }
            Action::GiveUp { at, of: ClientRequest::Read(of) } => write!(f, "give up read {of} at n{at}"),
            Action::GiveUp { at, of: ClientRequest::Change(of) } => write!(f, "give up change {of} at n{at}"),
            Action::GiveUp { at, of: ClientRequest::Transfer(of) } => {
                write!(f, "give up transfer {of} at n{at}")
            }
            Action::Fire { id, timer } => write!(f, "fire {timer:?} of n{id}"),
            Action::Crash { id, keep } => write!(f, "crash n{id} keeping {keep}"),
            Action::Restart { id } => write!(f, "restart n{id}"),
            Action::Compact { id } => write!(f, "compact n{id}"),
            Action::Change { at } => write!(f, "change members at n{at}"),
            Action::Transfer { from, to } => write!(f, "transfer n{from}→n{to}"),
            Action::Partition { id } => write!(f, "partition n{id}"),
            Action::Cut { from, to } => write!(f, "cut n{from}→n{to}"),
            Action::Heal => write!(f, "heal"),
            Action::Damage { id } => write!(f, "damage snapshot at n{id}"),
        }
    }
}

/// Parses the `Display` form of an action.
impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Action, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        parse(&words).ok_or_else(|| format!("`{text}` is not an action"))
    }
}

fn parse(words: &[&str]) -> Option<Action> {
    let id = |word: &str| word.strip_prefix('n')?.parse::<usize>().ok();
    let ends = |word: &str| {
        let (from, to) = word.split_once('→')?;
        Some((id(from)?, id(to)?))
    };
    let way = |kind: &str, ends_word: &str, position: &str| {
        let (from, to) = ends(ends_word)?;
        Some(PacketRef { from, to, kind: kind_named(kind)?, position: position.parse().ok()? })
    };
    Some(match *words {
        ["deliver", kind, ends] => Action::Deliver(way(kind, ends, "0")?),
        ["deliver", kind, ends, "position", at] => Action::Deliver(way(kind, ends, at)?),
        ["duplicate", kind, ends] => Action::Duplicate(way(kind, ends, "0")?),
        ["duplicate", kind, ends, "position", at] => Action::Duplicate(way(kind, ends, at)?),
        ["drop", kind, ends] => Action::Drop(way(kind, ends, "0")?),
        ["drop", kind, ends, "position", at] => Action::Drop(way(kind, ends, at)?),
        ["sync", count, "of", of] => Action::Sync { id: id(of)?, count: count.parse().ok()? },
        ["work", "of", whose, name] => Action::Work {
            id: id(whose.strip_suffix("'s")?)?,
            worker: Worker::ALL.into_iter().find(|worker| worker.name() == name)?,
        },
        ["propose", "at", at] => Action::Propose { at: id(at)? },
        ["retry", of, "at", at] => Action::Retry { at: id(at)?, of: of.parse().ok()? },
        ["read", "at", at] => Action::Read { at: id(at)? },
        ["give", "up", what, of, "at", at] => {
            let of = of.parse().ok()?;
            let of = match what {
                "proposal" => ClientRequest::Proposal(of),
                "read" => ClientRequest::Read(of),
                "change" => ClientRequest::Change(of),
                "transfer" => ClientRequest::Transfer(of),
                _ => return None,
            };
            Action::GiveUp { at: id(at)?, of }
        }
        ["fire", timer, "of", of] => Action::Fire {
            id: id(of)?,
            timer: Timer::ALL.into_iter().find(|known| format!("{known:?}") == timer)?,
        },
        ["crash", of, "keeping", keep] => Action::Crash { id: id(of)?, keep: keep.parse().ok()? },
        ["restart", of] => Action::Restart { id: id(of)? },
        ["compact", of] => Action::Compact { id: id(of)? },
        ["change", "members", "at", at] => Action::Change { at: id(at)? },
        ["transfer", way] => ends(way).map(|(from, to)| Action::Transfer { from, to })?,
        ["partition", of] => Action::Partition { id: id(of)? },
        ["cut", way] => ends(way).map(|(from, to)| Action::Cut { from, to })?,
        ["heal"] => Action::Heal,
        ["damage", "snapshot", "at", at] => Action::Damage { id: id(at)? },
        _ => return None,
    })
}

fn kind_named(name: &str) -> Option<Kind> {
    let raft = MessageKind::ALL.into_iter().map(Kind::Raft);
    raft.chain([Kind::Forward, Kind::Answer]).find(|kind| kind.to_string() == name)
}

// The names of release 0.1.0.
#[doc(hidden)]
pub use self::{ClientRequest as Asked, PacketRef as Way};
