//! Short text forms of packets, entries and answers, for people who read states.

use std::fmt;

use dkv::raft::{self, Entry, Message, NodeId, Payload, RequestId};
use dkv::replica::{Failure, Forward, Packet, Reply};

use crate::cluster::member::ClientAnswer;
use crate::inputs::commands::{self, Command};
use crate::inputs::requests;

/// A packet on a link.
#[derive(Clone, PartialEq)]
pub(crate) struct Flight<P> {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) packet: P,
}

/// A packet with a short text form.
pub(crate) trait Text: Clone + PartialEq {
    fn text(&self) -> String;
}

impl<A: Clone + PartialEq> Text for Packet<Command, A> {
    fn text(&self) -> String {
        packet(self)
    }
}

impl Text for String {
    fn text(&self) -> String {
        self.clone()
    }
}

/// Writes one line for each link with packets in flight, and one line for the cut links, if there are any.
pub(crate) fn network<P: Text>(
    f: &mut fmt::Formatter<'_>,
    flights: &[Flight<P>],
    cuts: impl Iterator<Item = (usize, usize)>,
) -> fmt::Result {
    for link in flights.chunk_by(|one, next| (one.from, one.to) == (next.from, next.to)) {
        let packets: Vec<String> = link.iter().map(|flight| flight.packet.text()).collect();
        writeln!(f, "n{}→n{}: {}", link[0].from, link[0].to, packets.join(", "))?;
    }
    let cuts: Vec<String> = cuts.map(|(from, to)| format!("n{from}↛n{to}")).collect();
    if cuts.is_empty() { Ok(()) } else { writeln!(f, "cut: {}", cuts.join(" ")) }
}

/// Formats a packet, such as `Append(0@0 +[1@1=a] c0)`.
pub(crate) fn packet<A>(packet: &Packet<Command, A>) -> String {
    packet_by(packet, letter)
}

fn letter(command: &Command) -> String {
    commands::text(*command).to_string()
}

/// Like [`packet`], for commands that `text` formats.
pub(crate) fn packet_by<C: raft::Command, A>(packet: &Packet<C, A>, text: fn(&C) -> String) -> String {
    match packet {
        Packet::Raft { envelope, .. } => message(&envelope.message, text),
        Packet::Forward { forward: Forward::Propose { request, command, .. }, .. } => {
            format!("Forward({request:?} {})", text(command))
        }
        Packet::Forward { forward: Forward::Answer { request, outcome }, .. } => match outcome {
            Ok((id, _)) => format!("Answer({request:?} applied {id})"),
            Err(failure) => format!("Answer({request:?} {failure:?})"),
        },
    }
}

fn message<C: raft::Command>(message: &Message<C>, text: fn(&C) -> String) -> String {
    match message {
        Message::AppendEntries { prev, entries: new, leader_commit } => {
            format!("Append({prev} +{} c{leader_commit})", entries_by(new, text))
        }
        Message::AppendAccepted { matched } => format!("Accepted({matched})"),
        Message::AppendRefused { prev, conflict_index, .. } => {
            format!("Refused({prev} try {conflict_index})")
        }
        Message::Heartbeat { commit, .. } => format!("Heartbeat(c{commit})"),
        Message::HeartbeatResponse { .. } => "HeartbeatResponse".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Formats entries, such as `[1@1=a 2@1=b]`.
pub(crate) fn entries<'a>(entries: impl IntoIterator<Item = &'a Entry<Command>>) -> String {
    entries_by(entries, letter)
}

/// Like [`entries`], for commands that `text` formats.
pub(crate) fn entries_by<'a, C: 'a>(
    entries: impl IntoIterator<Item = &'a Entry<C>>,
    text: fn(&C) -> String,
) -> String {
    let entry = |entry: &Entry<C>| match &entry.payload {
        Payload::Command(command) => format!("{}={}", entry.id, text(command)),
        Payload::Noop => format!("{}=noop", entry.id),
        Payload::Configuration(members) => format!("{}={members}", entry.id),
    };
    let list: Vec<String> = entries.into_iter().map(entry).collect();
    format!("[{}]", list.join(" "))
}

/// Formats an answer, such as `n0 told its client that read 1 was served from the state at 2@2`.
pub(crate) fn told(member: Option<NodeId>, told: &ClientAnswer) -> String {
    let member = member.map_or_else(|| "a member that is down".to_owned(), |id| id.to_string());
    let what = match (&told.answer.outcome, &told.view) {
        (Ok(Reply::Applied { id, response }), _) => format!("took effect at {id}, with {response:?}"),
        (Ok(Reply::Read { .. }), Some((applied, _))) => format!("was served from the state at {applied}"),
        (Ok(Reply::Read { index }), None) => format!("may be served once index {index} is applied"),
        (Ok(Reply::MembersChanged(members)), _) => format!("succeeded: {members}"),
        (Ok(Reply::Transferred), _) => "succeeded".to_owned(),
        (Err(Failure::Refused(_)), _) => "was refused".to_owned(),
        (Err(Failure::Lost), _) => "was lost and will never take effect".to_owned(),
        (Err(Failure::Unknown), _) => "may or may not take effect".to_owned(),
    };
    format!("{member} told its client that {} {what}", request(told.answer.request))
}

fn request(request: RequestId) -> String {
    if let Some(read) = requests::read_of(request) {
        format!("read {}", read + 1)
    } else if let Some(change) = requests::change_of(request) {
        format!("membership change {}", change + 1)
    } else if let Some(to) = requests::transferee_of(request) {
        format!("the transfer to {to}")
    } else {
        format!("proposal {}", requests::proposal_of(request).unwrap_or_default())
    }
}
