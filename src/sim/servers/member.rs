//! One simulated server by itself, for a model that supplies the network.
//!
//! Its workers finish at once, so each step ends with the server idle. It is connected to its peers from the start, and
//! its answers to clients are dropped.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::commands::kind;
use super::copier::CopyMessage;
use super::engine::{Engine, IN_MEMORY, content};
use super::properties::Violation;
use super::server::{Directory, Process, Server, Worker};
use super::start::{Start, Started};
use super::{Audit, Settings};
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::checkpoint::copy::Fetch;
use crate::core::host::turn::drain_effects;
use crate::core::host::{Effect, Host, Input, Packet, Request, Rules, Ticket};
use crate::core::raft::{Bytes, Durable, NodeId, Raft};
use crate::core::state_machine::{self, Envelope, Proposal};

/// What one [`Member`] sends to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    from: NodeId,
    to: NodeId,
    body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Body {
    Packet(Packet),
    Copy(CopyMessage),
}

impl Message {
    /// The sender and the receiver.
    #[must_use]
    pub fn link(&self) -> (NodeId, NodeId) {
        (self.from, self.to)
    }

    /// A short text. `packet` gives that of a host's packet. The other messages copy a store.
    pub fn text(&self, packet: impl FnOnce(&Packet) -> String) -> String {
        match &self.body {
            Body::Packet(sent) => packet(sent),
            Body::Copy(CopyMessage::Fetch(_, Fetch::Checkpoint(least))) => {
                format!("FetchCheckpoint({least})")
            }
            Body::Copy(CopyMessage::Fetch(_, Fetch::After(_))) => "FetchRows".into(),
            Body::Copy(CopyMessage::Piece(_, Some(_))) => "Rows".into(),
            Body::Copy(CopyMessage::Piece(_, None)) => "NoRows".into(),
            Body::Copy(CopyMessage::FetchEntries(after)) => format!("FetchEntries({after})"),
            Body::Copy(CopyMessage::Entries(after, _)) => format!("Entries({after})"),
        }
    }
}

/// The name that [`COMMANDS`](super::COMMANDS) has for the command of a log entry.
#[must_use]
pub fn command_name(entry: &Bytes) -> &'static str {
    Envelope::open(entry).command().map_or("undecodable", |command| kind(&command))
}

/// The messages of a step, or the check of the simulated server that failed in it.
type Sent = Result<Vec<Message>, Violation>;

/// A running server: a host, an apply loop and a state machine over a simulated directory and clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member<E, H, M: state_machine::Rules> {
    id: NodeId,
    settings: Arc<Settings>,
    empty: Engine<E>,
    server: Server<E, H, M>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Member<E, H, M> {
    /// Starts an initial member, and returns it with its first messages. `engine` is empty.
    ///
    /// # Errors
    /// A check of the simulated server fails. The same holds for the other functions.
    pub fn start(
        id: NodeId,
        settings: Arc<Settings>,
        engine: E,
        audit: &mut impl Audit,
    ) -> Result<(Self, Vec<Message>), Violation> {
        let empty = Engine::empty(engine, settings.sizes);
        let server = Server::new(id, &settings, settings.release);
        let mut member = Member { id, settings, empty, server };
        let mut directory = member.server.directory.clone();
        let (mut process, effects, report) = member.start_on(&mut directory, audit)?;
        process.admission.confirm();
        directory.record.clone_from(process.admission.record());
        member.server.directory = directory;
        member.server.process = Some(process);
        let mut sent = Vec::new();
        member.carry_out(effects, &mut sent);
        let level = member.settings.release.max_level();
        let peers = member.settings.initial_members().filter(|peer| *peer != id);
        sent.extend(
            member.run(report.into_iter().chain(peers.map(|peer| Input::PeerLevel(peer, level))), audit)?,
        );
        Ok((member, sent))
    }

    /// The host.
    #[must_use]
    pub fn host(&self) -> &Host<Raft, H> {
        &self.process().host
    }

    /// The state that readers see.
    #[must_use]
    pub fn view(&self) -> &Engine<E> {
        self.process().view()
    }

    /// The log on disk.
    #[must_use]
    pub fn log(&self) -> &Durable<Bytes> {
        self.server.directory.disk.synced()
    }

    /// The time since the start.
    #[must_use]
    pub fn clock(&self) -> Duration {
        self.process().clock
    }

    /// The snapshot of the view. The production rules encode it, so an injected bug cannot hide a part of it.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        content::<state_machine::Shipped>(self.view())
    }

    /// The same for a process that would start from the directory now.
    pub fn snapshot_after_restart(&self, audit: &mut impl Audit) -> Result<Vec<u8>, Violation> {
        let (process, ..) = self.start_on(&mut self.server.directory.clone(), audit)?;
        Ok(content::<state_machine::Shipped>(process.view()))
    }

    /// Takes a message of a peer.
    pub fn receive(&mut self, Message { from, body, .. }: Message, audit: &mut impl Audit) -> Sent {
        let (input, answer) = match body {
            Body::Packet(packet) => (Some(Input::Packet(packet)), None),
            Body::Copy(message) => self.server.take_copy_message(from, message, &self.settings, audit),
        };
        let mut sent = Vec::from_iter(answer.map(|answer| self.message(from, Body::Copy(answer))));
        sent.extend(self.run(input, audit)?);
        Ok(sent)
    }

    /// Proposes a client's command, which the member encodes by its own view.
    pub fn propose(
        &mut self,
        ticket: Ticket,
        command: &impl Proposal,
        caller: &Caller,
        audit: &mut impl Audit,
    ) -> Sent {
        let entry = command.entry(self.view(), caller, || self.clock().as_micros() as u64).expect(IN_MEMORY);
        self.run([Input::Requests([(ticket, Request::Propose(entry.into()))].into())], audit)
    }

    /// Advances the clock, and handles everything that is then due.
    pub fn elapse(&mut self, duration: Duration, audit: &mut impl Audit) -> Sent {
        self.process_mut().clock += duration;
        let sample = self.server.sample();
        let is_due = self.host().deadline().is_some_and(|deadline| deadline <= self.clock());
        self.run([sample].into_iter().chain(is_due.then_some(Input::Tick)), audit)
    }

    fn process(&self) -> &Process<E, H, M> {
        self.server.process.as_ref().expect("a member never stops")
    }

    fn process_mut(&mut self) -> &mut Process<E, H, M> {
        self.server.process.as_mut().expect("a member never stops")
    }

    fn start_on(
        &self,
        directory: &mut Directory,
        audit: &mut impl Audit,
    ) -> Result<Started<E, H, M>, Violation> {
        let Member { id, ref settings, ref empty, .. } = *self;
        let release = settings.release;
        let is_on_disk = settings.on_disk.contains(&id);
        let started =
            Start { id, settings, empty, release, is_on_disk, random: id.0 << 40 }.on(directory, audit)?;
        Ok(started.expect("a release can read its own directory"))
    }

    fn message(&self, to: NodeId, body: Body) -> Message {
        Message { from: self.id, to, body }
    }

    /// Gives the inputs to the host, and then runs the workers until none has work.
    fn run(&mut self, inputs: impl IntoIterator<Item = Input>, audit: &mut impl Audit) -> Sent {
        let mut sent = Vec::new();
        self.turn(inputs, &mut sent);
        while let Some(worker) = Worker::ALL.into_iter().find(|worker| self.server.has_work(*worker)) {
            let worked = self.server.work(worker, &self.empty, audit)?;
            assert!(!worked.is_fatal, "all members run the same release");
            sent.extend(worked.fetch.map(|(donor, fetch)| self.message(donor, Body::Copy(fetch))));
            sent.extend(worked.packet.map(|packet| self.message(packet.to(), Body::Packet(packet))));
            self.turn(worked.inputs, &mut sent);
        }
        Ok(sent)
    }

    /// One turn of the event loop.
    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>, sent: &mut Vec<Message>) {
        let Process { host, clock, .. } = self.process_mut();
        let effects = inputs.into_iter().flat_map(|input| host.step(*clock, input)).collect();
        self.carry_out(effects, sent);
    }

    fn carry_out(&mut self, mut effects: Vec<Effect>, sent: &mut Vec<Message>) {
        for effect in drain_effects(&mut effects, self.host().replica().node().limits()) {
            if let Some(Effect::Send(packet)) = self.server.queue(effect) {
                sent.push(self.message(packet.to(), Body::Packet(packet)));
            }
        }
    }
}
