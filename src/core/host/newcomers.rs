//! Keeps the log from a newcomer that cannot read it.
//!
//! A *newcomer* is a member that has [never announced itself](super::metadata::Roster::is_newcomer). The [level](super::levels)
//! rises without it, and it may then turn up with an older release. The transport refuses that release once the level is
//! applied. That is too late for a `Raise` that is only appended, and for a connection that is open already.
//!
//! So a leader sends a newcomer entries and snapshots only after a handshake has shown that it can read them. To the
//! protocol, the others are lost packets. Heartbeats pass, because their answer brings the handshake. A follower drops
//! nothing: the newcomer may be elected by members that lack the `Raise`, and then replaces that entry.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::{Host, Packet, Rules};
use crate::core::machine::{Level, raised_level};
use crate::core::raft::{Bytes, Entry, EntryId, Envelope, Message, NodeId, Payload};
use crate::core::replica::{self, Forward};

/// The `Raise` entries above the applied level that this member has logged. An older release stops even at one that had
/// no effect. Some may have left the log since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Raises(Vec<(EntryId, Level)>);

impl Raises {
    /// Notes the raises among entries that enter the log.
    pub(super) fn receive<'a>(&mut self, applied: Level, entries: impl Iterator<Item = &'a Entry<Bytes>>) {
        if applied == Level::LATEST {
            return;
        }
        for entry in entries {
            if let Payload::Command(command) = &entry.payload
                && let Some(level) = raised_level(command)
                && level > applied
            {
                self.0.push((entry.id, level));
            }
        }
    }

    /// Forgets the raises that the applied level covers.
    pub(super) fn forget_up_to(&mut self, applied: Level) {
        self.0.retain(|(_, level)| *level > applied);
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The level that a peer must be able to read to get this member's log and snapshot.
    fn level_of_log(&self) -> Level {
        let log = self.node().log();
        // The level of a snapshot is unknown until the store has loaded it.
        if self.node().applied_index() < log.snapshot().last.index {
            return Level::LATEST;
        }
        let raises = self.levels.raises.0.iter().filter(|(id, _)| log.term_at(id.index) == Some(id.term));
        let appended = raises.map(|(_, level)| *level).max().unwrap_or(Level::FIRST);
        H::level_of_log(self.levels.current, appended)
    }

    /// Whether this member leads, and `peer` is a newcomer that has not shown that it can read the log.
    pub(crate) fn keeps_out(&self, peer: NodeId) -> bool {
        let readable = self.levels.of_peers.get(&peer).map_or(Level::FIRST, |named| named.readable);
        readable < Level::LATEST
            && self.node().is_leader()
            && readable < self.level_of_log()
            && self.roster.is_newcomer(peer)
    }

    /// Whether a message must be dropped, because its receiver may be unable to read it.
    pub(super) fn is_unreadable(&self, envelope: &Envelope<Bytes>) -> bool {
        matches!(envelope.message, Message::AppendEntries { .. } | Message::InstallSnapshot { .. })
            && self.keeps_out(envelope.to)
    }

    /// Whether a packet is a proposal of a member that is kept out. Its announcement would end its protection.
    pub(super) fn is_barred_proposal(&self, packet: &Packet) -> bool {
        matches!(packet, Packet::Forward { forward: Forward::Propose { .. }, .. })
            && self.keeps_out(packet.from())
            && H::bars_proposals_of_kept_out()
    }
}
