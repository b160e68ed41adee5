//! Decides which packets share a connection, so that small ones pass large ones.
//!
//! A packet waits only for the earlier packets of its lane. Raft allows any order between the lanes. It is efficient
//! only if the appends stay in order, the empty ones too, so they all share one lane.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;

use super::backoff::Backoff;
use super::compaction::payload_bytes;
use super::{Host, Packet, Rules};
use crate::core::codec::kv::is_note;
use crate::core::machine::is_renewal;
use crate::core::raft::progress::Flow;
use crate::core::raft::{EntryId, Envelope, Message, NodeId};
use crate::core::replica::{self, Forward};

/// A response up to this size takes the control lane. That covers a put without a previous value.
const CONTROL_RESPONSE_BYTES_MAX: u64 = 256;

/// A response beyond this size takes the bulk lane.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Heartbeats, votes, acknowledgements, read confirmations, renewals and small responses.
    Control,
    /// Appends, forwarded writes and their responses.
    Entries,
    /// Chunks of snapshots, and large responses.
    Bulk,
}

/// Whether a command must not wait for other writes. A late renewal loses a lease, and an operator must be able to
/// change the members of an overloaded cluster.
pub(super) fn is_urgent<H: Rules>(command: &[u8]) -> bool {
    (is_renewal(command) && H::renewals_pass_writes()) || is_note(command)
}

/// The bytes of the commands, the response or the chunk in a packet.
pub(crate) fn content_bytes(packet: &Packet) -> u64 {
    match packet {
        Packet::Raft {
            envelope: Envelope { message: Message::AppendEntries { entries, .. }, .. }, ..
        } => entries.iter().map(payload_bytes).sum(),
        Packet::Raft { chunk, .. } => chunk.as_ref().map_or(0, |chunk| chunk.len() as u64),
        Packet::Forward { forward: Forward::Propose { command, .. }, .. } => command.len() as u64,
        Packet::Forward { forward: Forward::Answer { outcome, .. }, .. } => {
            outcome.as_ref().map_or(0, |(_, response)| response.size_bytes())
        }
    }
}

impl Lane {
    pub(crate) fn of<H: Rules>(packet: &Packet) -> Lane {
        let lane =
            match packet {
                Packet::Raft { envelope, .. } => match envelope.message {
                    Message::AppendEntries { .. } => Lane::Entries,
                    Message::InstallSnapshot { .. } => Lane::Bulk,
                    _ => Lane::Control,
                },
                Packet::Forward { forward: Forward::Propose { command, .. }, .. } => {
                    if is_urgent::<H>(command) { Lane::Control } else { Lane::Entries }
                }
                Packet::Forward { forward: Forward::Answer { .. }, .. } => match content_bytes(packet) {
                    ..=CONTROL_RESPONSE_BYTES_MAX => Lane::Control,
                    bytes if bytes <= RESPONSE_BYTES_MAX => Lane::Entries,
                    _ => Lane::Bulk,
                },
            };
        if lane == Lane::Control && !H::has_control_lane() { Lane::Entries } else { lane }
    }
}

/// For each follower whose log the leader is probing with a large append: the entry before that append, and the pause
/// until it may be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Probes(BTreeMap<NodeId, (EntryId, Backoff)>);

impl Probes {
    /// The probe may have been lost, so the next one leaves at once.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether a packet repeats a large probe too early, and should be dropped as a network might.
    ///
    /// The replica repeats a probe whenever a heartbeat is answered. Heartbeats overtake the probe, so on a slow link
    /// the copies would pile up faster than they are sent.
    pub(super) fn is_early_probe(&mut self, packet: &Packet) -> bool {
        let Packet::Raft { envelope: Envelope { to, message, .. }, .. } = packet else { return false };
        let Message::AppendEntries { prev, .. } = message else { return false };
        let progress = self.replica.node().progress().and_then(|followers| followers.get(to));
        let is_probe = progress.is_some_and(|progress| matches!(progress.flow, Flow::Probe { .. }));
        if !is_probe || content_bytes(packet) <= self.config.thresholds.small_write_bytes {
            self.probes.forget(*to);
            return false;
        }

        let (probed, repeats) = self.probes.0.entry(*to).or_default();
        if probed != prev {
            *probed = *prev;
            *repeats = Backoff::default();
        }
        if repeats.pause(self.now).is_some() && H::spaces_large_probes() {
            return true;
        }
        repeats.fail::<H>(self.now, self.config.timeouts.election);
        false
    }
}
