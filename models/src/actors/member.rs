//! One stateright actor: the production replica, the production store and a disk.
//!
//! A packet is a message, a timer is a timer, and a client's proposal is a choice of the actor. Writes are
//! durable at once and committed entries are applied at once, so a step ends when the replica has nothing
//! left to do.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use dkv::kv::Shipped;
use dkv::raft::{Configuration, Durable, Index, Limits, NodeId, Payload, RequestId, Timer};
use dkv::replica::{Effects, Input, Replica, Request, Rules, SnapshotPolicy, StateMachine};
use stateright::actor::{self, Actor, Id, Out, model_timeout};

use super::{Command, Packet, Response};
use crate::inputs::commands::Letters;
use crate::support::cache::Remembered;
use crate::support::hashed::Hashed;

type Disk = Hashed<Durable<Command>>;

/// The state of one member. It dereferences to its replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server<R: Rules> {
    replica: Replica<Command, Response, R>,
    pub(super) store: Letters<Shipped>,
    pub(super) disk: Disk,
}

impl<R: Rules> Deref for Server<R> {
    type Target = Replica<Command, Response, R>;
    fn deref(&self) -> &Self::Target {
        &self.replica
    }
}

/// An input of a member.
#[derive(Hash)]
pub(super) enum Event {
    Packet(Hashed<Packet>),
    Timeout(Timer),
    /// A client proposes a command. The command's number is also the id of the request.
    Propose(Command),
}

/// A member after an event, and its output.
pub(super) struct Step<R: Rules> {
    pub(super) server: Hashed<Server<R>>,
    pub(super) out: Out<Member<R>>,
}

impl<R: Rules> Server<R> {
    /// The bytes of the store's snapshot.
    pub(super) fn snapshot(&self) -> Vec<u8> {
        self.store.snapshot().expect("a store in memory can be encoded")
    }

    pub(super) fn step(before: &Hashed<Server<R>>, event: &Event) -> Step<R> {
        let input = match event {
            Event::Packet(packet) => Input::Packet(Packet::clone(packet)),
            Event::Timeout(timer) => Input::Timeout(*timer),
            Event::Propose(command) => {
                Input::Request(Request::Propose(vec![(RequestId(u64::from(*command)), *command)]))
            }
        };
        let mut out = Out::new();
        let server = before.changed(|server| {
            let effects = server.replica.step(input);
            server.finish(effects, &mut out);
        });
        Step { server, out }
    }

    /// Carries out effects, and those that follow from the reports of the disk and the store.
    fn finish(&mut self, effects: Effects<Command, Response>, out: &mut Out<Member<R>>) {
        let mut reports = VecDeque::new();
        self.carry_out(effects, &mut reports, out);
        while let Some(report) = reports.pop_front() {
            let effects = self.replica.step(report);
            self.carry_out(effects, &mut reports, out);
        }
    }

    fn carry_out(
        &mut self,
        effects: Effects<Command, Response>,
        reports: &mut VecDeque<Input<Command, Response>>,
        out: &mut Out<Member<R>>,
    ) {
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
                        responses.extend(effects.wants_responses.then_some((entry.id, command)));
                        self.store.apply(entry.id, &command).map(drop)
                    }
                    Payload::Noop | Payload::Configuration(_) => self.store.skip(entry.id),
                };
                applied.expect("a store in memory does not fail");
            }
            reports.push_back(Input::Applied { last: effects.apply.to, responses });
        }
        effects.cancelled.iter().for_each(|timer| out.cancel_timer(timer));
        effects.set.iter().for_each(|timer| out.set_timer(timer, model_timeout()));
    }
}

fn id_of(id: NodeId) -> Id {
    usize::try_from(id.0).expect("members are few").into()
}

/// The actor. Its state is a [`Server`], and its storage is that server's disk.
pub struct Member<R: Rules> {
    pub(super) voters: Configuration,
    pub(super) limits: Limits,
    pub(super) steps: Remembered<Arc<Step<R>>>,
}

impl<R: Rules> Member<R> {
    fn take(&self, state: &mut Cow<Hashed<Server<R>>>, event: &Event, out: &mut Out<Self>) {
        let step = self.steps.of(&(&*state, event), || Arc::new(Server::step(state, event)));
        for command in step.out.iter() {
            match command {
                actor::Command::Send(to, packet) => out.send(*to, packet.clone()),
                actor::Command::SetTimer(timer, _) => out.set_timer(*timer, model_timeout()),
                actor::Command::CancelTimer(timer) => out.cancel_timer(*timer),
                actor::Command::Save(disk) => out.save(disk.clone()),
                actor::Command::ChooseRandom(..) => unreachable!("the model offers the proposals"),
            }
        }
        *state = Cow::Owned(step.server.clone());
    }
}

impl<R: Rules> Actor for Member<R> {
    type Msg = Hashed<Packet>;
    type Timer = Timer;
    type State = Hashed<Server<R>>;
    type Storage = Disk;
    type Random = Command;

    /// The cluster bootstraps with member 0 as the leader of term 1. A restart keeps only the disk.
    fn on_start(&self, id: Id, saved: &Option<Disk>, out: &mut Out<Self>) -> Self::State {
        let (id, policy) = (NodeId(usize::from(id) as u64), SnapshotPolicy::default());
        let disk = saved.clone().unwrap_or_else(|| Durable::genesis(NodeId(0), self.voters.clone()).into());
        let (replica, effects) = match saved {
            None => Replica::bootstrap(id, self.limits, policy, &disk),
            Some(_) => Replica::restore(id, self.limits, policy, &disk, Index::ZERO),
        };
        out.save(disk.clone());
        let mut server = Server { replica, store: Letters::default(), disk };
        server.finish(effects, out);
        server.into()
    }

    fn on_msg(&self, _: Id, state: &mut Cow<Self::State>, _: Id, packet: Self::Msg, out: &mut Out<Self>) {
        self.take(state, &Event::Packet(packet), out);
    }

    fn on_timeout(&self, _: Id, state: &mut Cow<Self::State>, timer: &Timer, out: &mut Out<Self>) {
        self.take(state, &Event::Timeout(*timer), out);
    }

    fn on_random(&self, _: Id, state: &mut Cow<Self::State>, command: &Command, out: &mut Out<Self>) {
        self.take(state, &Event::Propose(*command), out);
    }
}
