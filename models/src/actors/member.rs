//! The smallest member of the actor model: the production replica, the production store and a disk.
//!
//! The replica is a Raft node that also tracks clients' requests. It does no I/O, but returns *effects*, which this
//! file executes. Writes are durable at once, and committed entries are applied at once. The
//! [direct model](crate::direct::model) explores the delays.

use std::collections::VecDeque;
use std::ops::Deref;

use dkv::kv::Shipped;
use dkv::raft::{Configuration, Durable, Index, Limits, Node, NodeId, Payload, RequestId};
use dkv::replica::{Effects, Input, Replica, Request, Rules, SnapshotPolicy, StateMachine};
use stateright::actor::{Id, Out, model_timeout};

use super::process::{Event, Process, Runner, Value};
use super::{Command, Packet, Response};
use crate::cluster::shorthand;
use crate::inputs::commands::{self, Letters};
use crate::support::hashed::Hashed;

type Disk = Hashed<Durable<Command>>;

/// The state of one member. It dereferences to its replica. It has none of the other parts of dkv's server, which
/// [`servers`](crate::servers) adds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server<R: Rules> {
    replica: Replica<Command, Response, R>,
    store: Letters<Shipped>,
    disk: Disk,
}

impl<R: Rules> Deref for Server<R> {
    type Target = Replica<Command, Response, R>;
    fn deref(&self) -> &Self::Target {
        &self.replica
    }
}

impl<R: Rules + Value> Server<R> {
    /// Executes `effects`, and feeds the resulting reports of the disk and the store back to the replica until none is
    /// left. All of this is one transition.
    fn execute_all(&mut self, effects: Effects<Command, Response>, out: &mut Out<Member<R>>) {
        let mut reports = VecDeque::new();
        self.execute(effects, &mut reports, out);
        while let Some(report) = reports.pop_front() {
            let effects = self.replica.step(report);
            self.execute(effects, &mut reports, out);
        }
    }

    /// Executes one batch of effects, and queues the reports of the disk and the store.
    fn execute(
        &mut self,
        effects: Effects<Command, Response>,
        reports: &mut VecDeque<Input<Command, Response>>,
        out: &mut Out<Member<R>>,
    ) {
        // The write is durable at once. The direct model explores unsynced writes.
        if let Some(write) = effects.write {
            self.disk = self.disk.changed(|disk| disk.apply(write));
            out.save(self.disk.clone());
            reports.push_back(Input::Persisted(1));
        }

        let node = self.replica.node();
        for envelope in effects.messages {
            out.send(id_of(envelope.to), Packet::Raft { envelope, chunk: None }.into());
        }
        for (to, forward) in effects.forwards {
            out.send(id_of(to), Packet::Forward { from: node.id(), to, forward }.into());
        }

        if !effects.apply.is_empty() {
            let mut responses = Vec::new();
            for entry in node.log().range(effects.apply.after, effects.apply.to) {
                let applied = match entry.payload {
                    Payload::Command(command) => {
                        // This model does not check answers, so the command stands in for its response.
                        if effects.wants_responses {
                            responses.push((entry.id, command));
                        }
                        self.store.apply(entry.id, &command).map(drop)
                    }
                    Payload::Noop | Payload::Configuration(_) => self.store.skip(entry.id),
                };
                applied.expect("a store in memory does not fail");
            }
            reports.push_back(Input::Applied { last: effects.apply.to, responses });
        }

        for timer in effects.cancelled.iter() {
            out.cancel_timer(timer);
        }
        for timer in effects.set.iter() {
            out.set_timer(timer, model_timeout());
        }
    }
}

fn id_of(id: NodeId) -> Id {
    usize::try_from(id.0).expect("members are few").into()
}

/// The actor. Its state is a [`Server`], and its storage is that server's disk.
pub type Member<R> = Runner<Server<R>>;

impl<R: Rules + Value> Process for Server<R> {
    type Rules = R;
    type Command = Command;
    type Packet = Packet;
    /// The command's number is also the id of the request.
    type Request = Command;
    type Storage = Disk;
    type Setup = (Configuration, Limits);

    const FIRST_ID: usize = 0;

    /// The cluster bootstraps with member 0 as the leader of term 1. A restart keeps only the disk.
    fn start(setup: &Self::Setup, at: usize, saved: Option<&Disk>, out: &mut Out<Member<R>>) -> Self {
        let (voters, limits) = setup;
        let id = NodeId(at as u64);
        let policy = SnapshotPolicy::default();
        let disk = saved.cloned().unwrap_or_else(|| Durable::genesis(NodeId(0), voters.clone()).into());
        let (replica, effects) = match saved {
            None => Replica::bootstrap(id, *limits, policy, &disk),
            Some(_) => Replica::restore(id, *limits, policy, &disk, Index::ZERO),
        };

        out.save(disk.clone());
        let mut member = Server { replica, store: Letters::default(), disk };
        member.execute_all(effects, out);
        member
    }

    fn handle(&mut self, event: &Event<Self>, out: &mut Out<Member<R>>) {
        let effects = self.replica.step(match event {
            Event::Packet(packet) => Input::Packet(Packet::clone(packet)),
            Event::Timeout(timer) => Input::Timeout(*timer),
            Event::Propose(command) => {
                Input::Request(Request::Propose(vec![(RequestId(u64::from(*command)), *command)]))
            }
        });
        self.execute_all(effects, out);
    }

    fn request(&self, _: &Self::Setup, number: u8) -> Option<Command> {
        // Clients propose only at leaders, including a deposed one. The direct model explores forwarding.
        self.node().is_leader().then_some(number)
    }

    fn node(&self) -> &Node<Command, R> {
        self.replica.node()
    }

    fn disk(&self) -> &Durable<Command> {
        &self.disk
    }

    fn applied(&self) -> Index {
        self.store.applied().index
    }

    fn snapshot(&self) -> Vec<u8> {
        self.store.snapshot().expect("a store in memory can be encoded")
    }

    fn command_text(command: &Command) -> String {
        commands::text(*command).to_string()
    }

    fn packet_text(packet: &Packet) -> String {
        shorthand::packet(packet)
    }

    fn request_text(request: &Command) -> String {
        Self::command_text(request)
    }

    fn store_text(&self) -> String {
        let value = self.store.query(&()).ok().and_then(|found| found.kvs.into_iter().next());
        value.map_or("empty".to_owned(), |pair| format!("k={}", pair.record.value.escape_ascii()))
    }
}
