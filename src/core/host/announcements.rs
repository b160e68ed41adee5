//! Decides when a leader tells a follower of a commit.
//!
//! The replica announces each commit to an idle follower with a heartbeat. In a stream of writes, the next append
//! brings the same news a moment later. So the host holds the heartbeat for up to
//! [`Config::commit_delay`](super::Config), and drops it if an append follows. To the protocol, that is a late or a
//! lost packet.
//!
//! A heartbeat is not held if the follower waits for it on behalf of a write, a linearizable read or a membership
//! change. A watcher may wait too, and the leader does not know that. So holding is tried less often whenever no append
//! has followed.
//!
//! An *announcement* is a heartbeat that only tells a follower of a commit.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::{Effect, Host, Output, Packet, ReplicaInput, Rules};
use crate::core::raft::{Envelope, Index, Message, NodeId};
use crate::core::replica::{self, Forward};

/// A failure multiplies the pause by this, and a success halves it. Holding thus goes on if three in four succeed.
const PAUSE_FACTOR: u32 = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Announcements(BTreeMap<NodeId, Follower>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Follower {
    /// The heartbeat that is held, and until when.
    held: Option<(Packet, Duration)>,
    /// The highest commit that the follower was told of.
    told: Index,
    /// The highest entry that it must apply before it can pass an answer on to its client.
    awaited: Index,
    /// How many announcements are sent at once after the next failure.
    pause: u32,
    /// How many are left of the current pause.
    paused: u32,
}

impl Follower {
    /// Sends a packet, after the held heartbeat unless the packet replaces that.
    fn send(&mut self, packet: Packet, out: &mut Output) {
        match &packet {
            Packet::Raft { envelope, .. } => match &envelope.message {
                Message::AppendEntries { prev, entries, leader_commit } => {
                    // A follower commits no further than the end of the append.
                    self.told = self.told.max(prev.index.plus(entries.len() as u64).min(*leader_commit));
                    // The append carries the commit index, so holding has saved a heartbeat.
                    if self.held.take().is_some() {
                        self.pause /= 2;
                    }
                }
                // A newer heartbeat says all that the held one does.
                Message::Heartbeat { commit, .. } => {
                    self.told = self.told.max(*commit);
                    self.held = None;
                }
                // The follower must apply this entry before it can serve its read.
                Message::ReadIndexResponse { index: Some(index), .. } => {
                    self.awaited = self.awaited.max(*index)
                }
                _ => {}
            },
            // The follower passes this answer on only when it has applied the entry.
            Packet::Forward { forward: Forward::Answer { outcome: Ok((id, _)), .. }, .. } => {
                self.awaited = self.awaited.max(id.index);
            }
            Packet::Forward { .. } => {}
        }
        self.release(out);
        out.effects.push(Effect::Send(packet));
    }

    /// Sends the held heartbeat, if there is one.
    fn release(&mut self, out: &mut Output) {
        if let Some((heartbeat, _)) = self.held.take() {
            self.send(heartbeat, out);
        }
    }
}

/// Whether this input can advance a leader's commit index, so that the heartbeats it causes may be announcements.
pub(super) fn may_advance_commit(input: &ReplicaInput) -> bool {
    // A leader's commit index advances when a follower or its own disk confirms entries.
    match input {
        ReplicaInput::Packet(Packet::Raft { envelope, .. }) => {
            matches!(envelope.message, Message::AppendAccepted { .. })
        }
        input => matches!(input, ReplicaInput::Persisted(_)),
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    pub(crate) fn announcement_deadline(&self) -> Option<Duration> {
        self.announcements.0.values().filter_map(|follower| Some(follower.held.as_ref()?.1)).min()
    }

    /// Sends a packet of the replica, or holds it if it is an announcement that can wait. `may_announce` is what
    /// [`may_advance_commit`] says of the input that caused the packet.
    pub(super) fn send_or_hold(&mut self, packet: Packet, may_announce: bool, out: &mut Output) {
        let to = packet.to();
        let delay = self.config.commit_delay;
        let replica = &self.replica;
        if delay.is_zero() || !replica.node().is_leader() {
            return out.effects.push(Effect::Send(packet));
        }

        // A follower begins with the longest pause, because nothing suggests a stream of writes yet.
        let pause = self.config.thresholds.announcement_pause_max;
        let follower = self.announcements.0.entry(to).or_insert(Follower {
            pause,
            paused: pause,
            ..Follower::default()
        });

        // A periodic heartbeat is never held: it keeps the follower from starting an election.
        let is_heartbeat = matches!(
            packet,
            Packet::Raft { envelope: Envelope { message: Message::Heartbeat { .. }, .. }, .. }
        );
        if !may_announce || !is_heartbeat {
            return follower.send(packet, out);
        }

        let (configuration_index, _) = replica.node().log().configuration();
        let (_, open_reads) = replica.node().open_reads();
        let can_wait = follower.paused == 0
        // The follower knows of the commits that its clients wait for, and of the latest configuration's.
        && follower.awaited.max(configuration_index) <= follower.told
        // A heartbeat also carries the round that confirms the open reads.
        && open_reads.is_empty()
        // The commit may be that of a write which this follower has forwarded.
        && replica.waiting().all(|(origin, _)| origin != to);
        if can_wait {
            // It replaces an earlier heartbeat but keeps that one's deadline, so the delay stays bounded.
            let until = follower.held.take().map_or(self.now + delay, |(_, until)| until);
            follower.held = Some((packet, until));
        } else {
            follower.paused = follower.paused.saturating_sub(1);
            follower.send(packet, out);
        }
    }

    /// Sends the announcements that no append has followed in time.
    pub(super) fn release_announcements(&mut self, out: &mut Output) {
        let pause_max = self.config.thresholds.announcement_pause_max;
        self.announcements.0.retain(|id, follower| {
            if follower.held.as_ref().is_some_and(|(_, until)| *until <= self.now) {
                follower.release(out);
                // Holding has only delayed the follower's watchers, so it is tried less often.
                follower.paused = follower.pause;
                follower.pause = (PAUSE_FACTOR * follower.pause).clamp(1, pause_max);
            }
            // A removed member is forgotten once its last heartbeat has gone out.
            follower.held.is_some() || self.replica.node().configuration().contains(*id)
        });
    }
}
