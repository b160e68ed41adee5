//! The interface between the actor model and a member, and the stateright actor that runs a member.
//!
//! A member is one machine of the cluster. [`Process`] is its state and behaviour, and [`Runner`] adapts it to
//! stateright. A packet is a stateright message and a Raft timer is a stateright timer. Clients are not actors: the
//! model offers a proposal as a random choice of the actor, so stateright passes it to `on_random`.

use std::borrow::Cow;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use dkv::raft::{self, Durable, Entry, Index, Node, Timer};
use stateright::actor::{self, Actor, Id, Out, model_timeout};

use crate::support::cache::Cache;
use crate::support::hashed::Hashed;

/// The bounds that stateright requires of every part of a state.
pub trait Value: Clone + Debug + Eq + Hash + Send + Sync + 'static {}

impl<T: Clone + Debug + Eq + Hash + Send + Sync + 'static> Value for T {}

/// The state of one member: a [replica with its store](super::Server), or all of [dkv's server](crate::servers). A step
/// ends when the member has nothing left to do.
pub trait Process: Value {
    /// The rules of its Raft node.
    type Rules: raft::Rules;
    /// The command in a log entry.
    type Command: raft::Command + Value;
    /// The messages between members.
    type Packet: Value + Ord;
    /// A client's proposal.
    type Request: Value + Ord;
    /// The durable state, which survives a crash.
    type Storage: Value;
    /// The settings that all members start with.
    type Setup: Clone + Send + Sync;

    /// The member id of actor 0. Stateright counts its actors from 0, but the ids of dkv's servers start at 1.
    const FIRST_ID: usize;

    /// Starts the actor with index `at`, or restarts it from `saved`.
    fn start(
        setup: &Self::Setup,
        at: usize,
        saved: Option<&Self::Storage>,
        out: &mut Out<Runner<Self>>,
    ) -> Self;

    /// Handles one event, and writes the resulting packets, timers and durable state to `out`.
    fn handle(&mut self, event: &Event<Self>, out: &mut Out<Runner<Self>>);

    /// Returns proposal `number`, counted from 1, if a client may send it to this member now.
    fn request(&self, setup: &Self::Setup, number: u8) -> Option<Self::Request>;

    /// The Raft node.
    fn node(&self) -> &Node<Self::Command, Self::Rules>;

    /// The log on disk.
    fn disk(&self) -> &Durable<Self::Command>;

    /// The index of the last applied entry.
    fn applied(&self) -> Index;

    /// The bytes of the store's snapshot.
    fn snapshot(&self) -> Vec<u8>;

    /// Whether a timer may fire.
    fn has_timer(&self, timer: Timer) -> bool {
        self.node().timers().contains(timer)
    }

    /// The entry at `index`. A member that purges its log also returns the entries that it applied before the purge.
    fn entry(&self, index: Index) -> Option<&Entry<Self::Command>> {
        self.node().log().entry(index)
    }

    /// Whether a restart from the member's disk recovers the effects of the purged entries.
    fn keeps_purged_entries(&self) -> bool {
        false
    }

    /// The snapshot of a new store that has applied `log`. Members that can install snapshots must match it. Other
    /// members only ever apply the log, and return `None`.
    fn snapshot_after(_log: &[Entry<Self::Command>]) -> Option<Vec<u8>> {
        None
    }

    /// Formats a command.
    fn command_text(command: &Self::Command) -> String;

    /// Formats a packet.
    fn packet_text(packet: &Self::Packet) -> String;

    /// Formats a proposal.
    fn request_text(request: &Self::Request) -> String;

    /// Formats the contents of the store.
    fn store_text(&self) -> String;
}

/// An input of a member.
#[derive(Hash)]
pub enum Event<P: Process> {
    /// A packet arrives.
    Packet(Hashed<P::Packet>),
    /// A timer fires.
    Timeout(Timer),
    /// A client proposes.
    Propose(P::Request),
}

/// The result of one event: the member's new state and its output.
pub(super) struct Step<P: Process> {
    pub(super) member: Hashed<P>,
    pub(super) out: Out<Runner<P>>,
}

/// The stateright actor whose state is a [`Process`].
pub struct Runner<P: Process> {
    pub(super) setup: P::Setup,
    pub(super) steps: Cache<Arc<Step<P>>>,
}

impl<P: Process> Runner<P> {
    /// Runs `event` on a copy of the member, or returns the cached result.
    pub(super) fn step(&self, before: &Hashed<P>, event: &Event<P>) -> Arc<Step<P>> {
        self.steps.of(&(before, event), || {
            let mut out = Out::new();
            let member = before.changed(|member| member.handle(event, &mut out));
            Arc::new(Step { member, out })
        })
    }

    /// Takes a step, and passes its new state and output to stateright.
    fn run(&self, state: &mut Cow<Hashed<P>>, event: &Event<P>, out: &mut Out<Self>) {
        let step = self.step(state, event);
        for command in step.out.iter() {
            match command {
                actor::Command::Send(to, packet) => out.send(*to, packet.clone()),
                actor::Command::SetTimer(timer, _) => out.set_timer(*timer, model_timeout()),
                actor::Command::CancelTimer(timer) => out.cancel_timer(*timer),
                actor::Command::Save(disk) => out.save(disk.clone()),
                actor::Command::ChooseRandom(..) => unreachable!("the model offers the proposals"),
            }
        }
        *state = Cow::Owned(step.member.clone());
    }
}

impl<P: Process> Actor for Runner<P> {
    type Msg = Hashed<P::Packet>;
    type Timer = Timer;
    type State = Hashed<P>;
    type Storage = P::Storage;
    type Random = P::Request;

    fn on_start(&self, id: Id, saved: &Option<P::Storage>, out: &mut Out<Self>) -> Self::State {
        P::start(&self.setup, id.into(), saved.as_ref(), out).into()
    }

    fn on_msg(&self, _: Id, state: &mut Cow<Self::State>, _: Id, packet: Self::Msg, out: &mut Out<Self>) {
        self.run(state, &Event::Packet(packet), out);
    }

    fn on_timeout(&self, _: Id, state: &mut Cow<Self::State>, timer: &Timer, out: &mut Out<Self>) {
        self.run(state, &Event::Timeout(*timer), out);
    }

    fn on_random(&self, _: Id, state: &mut Cow<Self::State>, request: &P::Request, out: &mut Out<Self>) {
        self.run(state, &Event::Propose(request.clone()), out);
    }
}
