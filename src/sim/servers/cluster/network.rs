//! Sends messages over the links between simulated servers, and delivers them.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::{Body, Cluster, Message};
use crate::core::apply::Flushable;
use crate::core::host::admission::LogPosition;
use crate::core::host::lanes::{Lane, content_bytes};
use crate::core::host::{Input, Packet, Request, Rules, Ticket};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::cluster::links::Link;
use crate::sim::servers::copier::CopyMessage;
use crate::sim::servers::properties::{Checked, Violation};

/// A host's ticket for a forwarded change has this bit, the sender's id, and the low bits of the sender's request id.
const FORWARDED: Ticket = 1 << 63;

/// What a message takes of a link beside its commands. It is as small as the simulated commands are.
const HEADER_BYTES: u64 = 8;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// Removes the message at this position of a link.
    pub(super) fn take(&mut self, link: Link, position: usize) -> Option<Message> {
        let queue = self.links.get_mut(&link)?;
        let message = queue.remove(position);
        if queue.is_empty() {
            self.links.remove(&link);
        }
        message
    }

    /// The lane and the size of each message on a link, the oldest first.
    pub(in crate::sim::servers) fn queued(&self, link: Link) -> impl Iterator<Item = (Lane, u64)> {
        self.links.get(&link).into_iter().flatten().map(|message| match &message.body {
            Body::Packet(packet, _) => (Lane::of::<H>(packet), HEADER_BYTES + content_bytes(packet)),
            Body::Change(..) | Body::Changed(..) | Body::Copy(_) => (Lane::Bulk, HEADER_BYTES),
        })
    }

    /// Whether the oldest message of a link asks for purged entries.
    pub(in crate::sim::servers) fn fetches_entries(&self, link: Link) -> bool {
        self.links
            .get(&link)
            .is_some_and(|queue| matches!(queue[0].body, Body::Copy(CopyMessage::FetchEntries(_))))
    }

    /// Queues a message. A cut link loses it.
    pub(super) fn send(&mut self, link: Link, body: Body) {
        let (from, _) = link;
        if let Some(sender) = self.servers.get(&from)
            && !self.cuts.contains(&link)
        {
            self.links.entry(link).or_default().push_back(Message { run: sender.directory.runs, body });
        }
    }

    pub(super) fn send_packet(&mut self, packet: Packet) {
        let position =
            self.host(packet.from()).and_then(|host| LogPosition::of_leader(host.replica().node()));
        self.send((packet.from(), packet.to()), Body::Packet(packet, position));
    }

    /// Gives messages to their receiver, and then carries out the effects of all its steps.
    pub(super) fn deliver(&mut self, link: Link, messages: impl IntoIterator<Item = Message>) -> Checked {
        let (_, to) = link;
        let mut effects = Vec::new();
        for message in messages {
            if let Some(input) = self.receive(link, message)? {
                effects.append(&mut self.checked_step(to, input)?);
            }
        }
        if effects.is_empty() { Ok(()) } else { self.execute(to, effects) }
    }

    /// The input that a message gives its receiver's host, if any. It is lost if the receiver is down.
    fn receive(&mut self, link: Link, message: Message) -> Result<Option<Input>, Violation> {
        let (from, to) = link;
        let Message { run, body } = message;
        let Some(receiver) = self.servers.get(&to).filter(|receiver| receiver.process.is_some()) else {
            return Ok(None);
        };

        let input = match body {
            Body::Packet(packet, position) => {
                if !self.connect(from, run, to)? {
                    return Ok(None);
                }
                self.check_readable(&packet)?;
                self.record_position(from, to, &packet, position);
                Input::Packet(packet)
            }
            Body::Change(request, changes) => {
                let ticket = FORWARDED | from.0 << 48 | request.0 & ((1 << 48) - 1);
                self.forwarded.insert((to, ticket), (from, run, request));
                Input::Requests(vec![(ticket, Request::ForwardedChange(changes))])
            }
            // The connection of an RPC ends with the process that opened it.
            Body::Changed(asked_in, ..) if asked_in != receiver.directory.runs => return Ok(None),
            Body::Changed(_, request, outcome) => Input::ChangeAnswered(request, outcome),
            Body::Copy(message) => {
                let server = Arc::make_mut(self.servers.get_mut(&to).expect("it runs"));
                let (input, answer) =
                    server.take_copy_message(from, message, &self.settings, &mut self.checker);
                if let Some(answer) = answer {
                    self.send((to, from), Body::Copy(answer));
                }
                let Some(input) = input else { return Ok(None) };
                input
            }
        };
        Ok(Some(input))
    }

    /// Records how far a packet shows its sender's log to be durable. The receiver's admission needs that to refuse a
    /// stale directory, and the checks keep their own record.
    fn record_position(&mut self, from: NodeId, to: NodeId, packet: &Packet, of_leader: Option<LogPosition>) {
        let acknowledged = match packet {
            Packet::Raft { envelope, .. } => Some(LogPosition::of_sender(envelope)),
            Packet::Forward { .. } => None,
        };
        let position = of_leader.max(acknowledged).unwrap_or_default();

        let process = self.process_mut(to).expect("it runs");
        process.admission.observe(from, position);
        let (heard, highest) = process.seen.entry(from).or_default();
        *heard = process.clock;
        *highest = position.max(*highest);
    }
}
