//! Bounds how far a live voter falls behind its leader (decision 0059).
//!
//! A quorum commits at the pace of its fastest members, and so do the [windows](super::windows) grow. Another voter
//! could fall behind without limit. A read there would wait for all that it lacks, and so would every renewal once the
//! quorum needs that voter.
//!
//! So a leader holds back a write that would take a voter beyond its *bound*: a floor, plus what it has recently
//! acknowledged. Small and large writes count apart, and urgent ones never wait. The leader's own writes wait in their
//! windows. Forwarded ones wait here, which to the protocol is a slow network.
//!
//! A voter that stops acknowledging, or is far behind, is *exempt* until it is within the bound again. Its
//! catch-up may share a link with the entries that a quorum needs. If those are slow to commit, it yields to them.
//!
//! Nothing is measured until a term's entries exceed the floor.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

mod voter;

use alloc::collections::{BTreeMap, VecDeque};
use core::mem::take;
use core::time::Duration;

use self::voter::Voter;
use super::backlog::ENTRY_OVERHEAD_BYTES;
use super::compaction::payload_bytes;
use super::lanes::{content_bytes, is_urgent};
use super::room::{Kind, PerKind, Room};
use super::{Delivery, Host, Output, Packet, Rules, Thresholds};
use crate::core::raft::progress::{Flow, Progress};
use crate::core::raft::quorum::is_quorum;
use crate::core::raft::{Bytes, Entry, Envelope, Index, Message, NodeId, Payload, RequestId};
use crate::core::replica::{self, Forward};

/// A catch-up yields for at most this many election timeouts at a time. It may be the only way to a commit.
const YIELD_ELECTIONS: u32 = 3;

fn count_bytes<'a, H: Rules>(
    entries: impl Iterator<Item = &'a Entry<Bytes>>,
    thresholds: &Thresholds,
) -> PerKind<u64> {
    let mut bytes = PerKind::default();
    for entry in entries {
        let kind = match &entry.payload {
            Payload::Command(command) => Kind::of::<H>(command, thresholds),
            _ => Kind::Small,
        };
        bytes[kind] += ENTRY_OVERHEAD_BYTES + payload_bytes(entry);
    }
    bytes
}

/// A forwarded write that waits for room.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct HeldForward {
    packet: Packet,
    arrived_at: Duration,
}

impl HeldForward {
    fn size_bytes(&self) -> u64 {
        ENTRY_OVERHEAD_BYTES + content_bytes(&self.packet)
    }

    /// Whether the leader would soon take it for a forgotten duplicate, given this later request of a follower.
    fn is_overtaken(&self, origin: NodeId, later: RequestId, remembered: u32) -> bool {
        let Packet::Forward { from, forward: Forward::Propose { request, .. }, .. } = self.packet else {
            unreachable!("only forwarded writes are held")
        };
        from == origin && later.0.saturating_sub(request.0) >= u64::from(remembered / 2)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Forwards {
    held: VecDeque<HeldForward>,
    /// The leader's own writes have had the room last, so these get it next.
    go_first: bool,
}

/// What a leader knows of its voters' lag. It is empty on any other member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lags {
    voters: BTreeMap<NodeId, Voter>,
    /// The room at the latest measure, if there was one, and what was appended since.
    measured: Option<PerKind<Room>>,
    appended_bytes: PerKind<u64>,
    forwards: PerKind<Forwards>,
    pub(super) held_bytes: u64,
    /// An entry that is not committed, and for how long it has waited.
    awaited: Option<(Index, Duration)>,
}

/// The lag of a voter in one kind of write, as the operator sees it.
#[cfg(feature = "server")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    pub(crate) voter: NodeId,
    pub(crate) is_large: bool,
    pub(crate) lag_bytes: u64,
    /// An exempt voter has none.
    pub(crate) bound_bytes: Option<u64>,
}

/// The last entry that a follower has, or that the leader supposes it to have while it probes.
fn reached(progress: &Progress) -> Index {
    match progress.flow {
        Flow::Probe { .. } if progress.match_index == Index::ZERO => progress.next_index.prev(),
        _ => progress.match_index,
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The lag of each other voter as of the latest sample, if this member leads and has measured it.
    #[cfg(feature = "server")]
    pub(crate) fn lags(&self) -> impl Iterator<Item = Lag> {
        let floor_bytes = self.config.thresholds.window_bytes_min;
        self.lags.voters.iter().flat_map(move |(id, voter)| {
            Kind::ALL.map(|kind| Lag {
                voter: *id,
                is_large: kind == Kind::Large,
                lag_bytes: voter.lag_bytes(kind),
                bound_bytes: voter.is_bound.then(|| voter.bound_bytes(kind, floor_bytes)),
            })
        })
    }

    /// Counts the entries that this leader has appended.
    pub(super) fn count_appended(&mut self, entries: &[Entry<Bytes>]) {
        let bytes = count_bytes::<H>(entries.iter(), &self.config.thresholds);
        for kind in Kind::ALL {
            self.lags.appended_bytes[kind] += bytes[kind];
        }
    }

    /// The room that is certainly left. The voters may have acknowledged more since the latest measure.
    fn room(&self, kind: Kind) -> Room {
        if !self.node().is_leader() || !H::bounds_lag() {
            return Room::UNLIMITED;
        }
        let first = Room { free_bytes: self.config.thresholds.window_bytes_min, is_drained: false };
        self.lags.measured.map_or(first, |rooms| rooms[kind]).without(self.lags.appended_bytes[kind])
    }

    /// The room for this member's own writes. They take turns with the forwarded ones, so that neither starve.
    pub(super) fn rooms_for_own_writes(&self) -> PerKind<Room> {
        PerKind(Kind::ALL.map(|kind| {
            let forwards = &self.lags.forwards[kind];
            if forwards.go_first && !forwards.held.is_empty() { Room::NONE } else { self.room(kind) }
        }))
    }

    /// Some of this member's own writes of this kind have taken room.
    pub(super) fn end_turn_of_own_writes(&mut self, kind: Kind) {
        let forwards = &mut self.lags.forwards[kind];
        forwards.go_first = !forwards.held.is_empty();
    }

    /// Keeps a forwarded write that must wait for room. Returns any other packet.
    pub(super) fn hold_forward(&mut self, packet: Packet, out: &mut Output) -> Option<Packet> {
        let Packet::Forward { from, forward: Forward::Propose { request, term, ref command }, .. } = packet
        else {
            return Some(packet);
        };
        if !self.node().is_leader() || term != self.node().term() {
            return Some(packet);
        }
        let kind = Kind::of::<H>(command, &self.config.thresholds);
        let fits = self.room(kind).fits(ENTRY_OVERHEAD_BYTES + command.len() as u64);
        let is_next = self.lags.forwards[kind].held.is_empty() && self.own_waiting_write(kind).is_none();
        // Held writes count as backlog, and one beyond that goes on to be refused.
        let passes = (fits && is_next) || is_urgent::<H>(command) || self.is_backlogged();

        self.release_overtaken(from, request, out);
        if passes {
            return Some(packet);
        }
        let held = HeldForward { packet, arrived_at: self.now };
        self.lags.held_bytes += held.size_bytes();
        self.lags.forwards[kind].held.push_back(held);
        None
    }

    /// Lets the held writes pass that too many later ones of their follower have overtaken. They would fail as unknown.
    fn release_overtaken(&mut self, origin: NodeId, later: RequestId, out: &mut Output) {
        let remembered = self.node().limits().remembered_forwards_max;
        for kind in Kind::ALL {
            let is_overtaken = |held: &HeldForward| held.is_overtaken(origin, later, remembered);
            // The oldest write of each follower is among the first few, and a long search would cost each forward.
            while self.lags.forwards[kind].held.iter().take(16).any(is_overtaken) {
                self.release_forward(kind, out);
            }
        }
    }

    /// Passes the oldest held write on, unless its follower has given it up.
    fn release_forward(&mut self, kind: Kind, out: &mut Output) {
        let held = self.lags.forwards[kind].held.pop_front().expect("a write is held");
        self.lags.held_bytes -= held.size_bytes();
        if self.now < held.arrived_at + self.config.timeouts.patience {
            self.take_packet(held.packet, out);
        }
    }

    /// The size of the oldest own write that waits for nothing but room.
    fn own_waiting_write(&self, kind: Kind) -> Option<u64> {
        let waiting = self.requests.windows.first_admitted::<H>(kind.into(), &self.config.thresholds);
        waiting.map(|(_, size_bytes)| size_bytes).filter(|_| self.ids.is_available::<H>())
    }

    /// Whether a write waits that the room does not fit.
    fn lacks_room(&self, kind: Kind) -> bool {
        let forwarded = self.lags.forwards[kind].held.front().map(HeldForward::size_bytes);
        let size_bytes = forwarded.max(self.own_waiting_write(kind));
        size_bytes.is_some_and(|size_bytes| !self.room(kind).fits(size_bytes))
    }

    pub(super) fn holds_writes_for_lag(&self) -> bool {
        Kind::ALL.into_iter().any(|kind| self.lacks_room(kind))
    }

    /// Finds room for the writes that wait, and passes the forwarded ones on if it is their turn.
    pub(super) fn follow_lags(&mut self, out: &mut Output) {
        if !self.node().is_leader() {
            return self.forget_lags(out);
        }
        if self.lags.held_bytes == 0 && !self.requests.windows.has_waiting() {
            return;
        }
        if self.holds_writes_for_lag() {
            self.measure_lags();
        }

        for kind in Kind::ALL {
            let has_turn = self.lags.forwards[kind].go_first || self.own_waiting_write(kind).is_none();
            while let Some(size_bytes) = self.lags.forwards[kind].held.front().map(HeldForward::size_bytes)
                && has_turn
                && self.room(kind).fits(size_bytes)
            {
                self.release_forward(kind, out);
                self.lags.forwards[kind].go_first = false;
            }
        }
    }

    /// This member does not lead. The replica tells the followers so, for each write that was held.
    fn forget_lags(&mut self, out: &mut Output) {
        if self.lags.held_bytes == 0 && self.lags.measured.is_none() {
            self.lags.appended_bytes = PerKind::default();
            return;
        }
        for forwards in take(&mut self.lags).forwards.0 {
            forwards.held.into_iter().for_each(|held| self.take_packet(held.packet, out));
        }
    }

    /// Measures each voter's lag, and the room that the bound ones leave.
    fn measure_lags(&mut self) {
        let mut voters = take(&mut self.lags.voters);
        let node = self.node();
        let thresholds = &self.config.thresholds;
        let floor_bytes = thresholds.window_bytes_min;
        let is_voter = |id: NodeId| id != node.id() && node.configuration().is_voter(id);
        voters.retain(|id, _| is_voter(*id));

        let mut rooms = PerKind([Room::UNLIMITED; 2]);
        for (&id, progress) in node.progress().into_iter().flatten().filter(|(id, _)| is_voter(**id)) {
            let is_new = !voters.contains_key(&id);
            let voter = voters.entry(id).or_default();
            voter.measure::<H>(node.log(), reached(progress), thresholds);
            if is_new {
                let is_quick = self.is_answering(id) && self.delay_of(id) < self.config.timeouts.election;
                voter.is_bound = is_quick && voter.is_within(floor_bytes, self.lags.appended_bytes);
            }
            // The lag of a voter that needs a snapshot is not in the log.
            if self.failover.gone.contains(&id) || matches!(progress.flow, Flow::Snapshot { .. }) {
                voter.is_bound = false;
            }

            for kind in Kind::ALL.into_iter().filter(|_| voter.is_bound) {
                let free_bytes = voter.bound_bytes(kind, floor_bytes).saturating_sub(voter.lag_bytes(kind));
                rooms[kind].free_bytes = rooms[kind].free_bytes.min(free_bytes);
                rooms[kind].is_drained &= voter.lag_bytes(kind) == 0;
            }
        }
        self.lags.voters = voters;
        self.lags.measured = Some(rooms);
        self.lags.appended_bytes = PerKind::default();
    }

    /// Decides which voters are bound, and times the commits. The previous sample was `gap` ago.
    pub(super) fn sample_lags(&mut self, gap: Duration) {
        let election = self.config.timeouts.election;
        if self.lags.measured.is_none() || !self.node().is_leader() {
            return;
        }
        self.measure_lags();
        let floor_bytes = self.config.thresholds.window_bytes_min;
        let mut voters = take(&mut self.lags.voters);
        for (id, voter) in &mut voters {
            // The bytes for a machine that has vanished wait on the link too.
            let delivery = if self.is_answering(*id) { self.deliveries.of(*id) } else { Delivery::Blocked };
            voter.sample(gap, election, floor_bytes, delivery);
        }
        self.lags.voters = voters;
        self.measure_lags();

        let commit = self.node().commit_index();
        let last = self.node().log().last().index;
        self.lags.awaited = match self.lags.awaited {
            Some((index, waited)) if commit < index => Some((index, waited + gap)),
            _ => (commit < last).then_some((last, Duration::ZERO)),
        };
    }

    /// Whether a packet belongs to a catch-up that yields, and should be dropped as a network might.
    pub(super) fn must_yield(&self, packet: &Packet) -> bool {
        let election = self.config.timeouts.election;
        let is_late =
            |(_, waited): (Index, Duration)| (election / 2..YIELD_ELECTIONS * election).contains(&waited);
        if !self.lags.awaited.is_some_and(is_late) || !H::catch_up_yields() {
            return false;
        }
        let Packet::Raft { envelope: Envelope { to, message, .. }, .. } = packet else { return false };
        let has_entries = matches!(message, Message::AppendEntries { entries, .. } if !entries.is_empty());

        let node = self.node();
        let is_bound = |id: NodeId| self.lags.voters.get(&id).is_some_and(|voter| voter.is_bound);
        let is_slow = |id: NodeId| self.deliveries.of(id) == Delivery::Slow;
        let fills_link = has_entries && !is_bound(*to) && is_slow(*to);
        // If the commit waits for a disk, the catch-up takes nothing from it.
        let awaits_link = self.lags.voters.keys().any(|id| is_bound(*id) && is_slow(*id));
        fills_link
            && awaits_link
            && is_quorum::<R>(node.configuration(), |id| id == node.id() || is_bound(id))
    }
}
