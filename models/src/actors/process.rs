//! What the actor model needs of a member, and the stateright actor that runs one.
//!
//! A packet is a message, a timer is a timer, and a client's proposal is a choice of the actor.

use std::borrow::Cow;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use dkv::raft::{self, Durable, Entry, Index, Node, Timer};
use stateright::actor::{self, Actor, Id, Out, model_timeout};

use crate::support::cache::Remembered;
use crate::support::hashed::Hashed;

/// A part of a state.
pub trait Value: Clone + Debug + Eq + Hash + Send + Sync + 'static {}

impl<T: Clone + Debug + Eq + Hash + Send + Sync + 'static> Value for T {}

/// The state of one member: a bare replica, or a whole server. A step ends when the member has nothing left to do.
pub trait Process: Value {
    /// The rules of its Raft node.
    type Rules: raft::Rules;
    /// The command in a log entry.
    type Command: raft::Command + Value;
    /// What members send each other.
    type Packet: Value + Ord;
    /// What a client proposes.
    type Request: Value + Ord;
    /// What a restart reads.
    type Storage: Value;
    /// What all members start from.
    type Setup: Clone + Send + Sync;

    /// The id of the first member. Stateright counts its actors from 0.
    const FIRST_ID: usize;

    /// Starts the member at this position, or restarts it from what it has saved.
    fn start(
        setup: &Self::Setup,
        at: usize,
        saved: Option<&Self::Storage>,
        out: &mut Out<Runner<Self>>,
    ) -> Self;

    /// Takes one step.
    fn handle(&mut self, event: &Event<Self>, out: &mut Out<Runner<Self>>);

    /// The proposal with this number, from 1, if a client may send it to this member now.
    fn request(&self, setup: &Self::Setup, number: u8) -> Option<Self::Request>;

    /// The Raft node.
    fn node(&self) -> &Node<Self::Command, Self::Rules>;

    /// The log on disk.
    fn disk(&self) -> &Durable<Self::Command>;

    /// The index of the last entry in the store.
    fn applied(&self) -> Index;

    /// The bytes of the store's snapshot.
    fn snapshot(&self) -> Vec<u8>;

    /// Whether a timer may fire.
    fn has_timer(&self, timer: Timer) -> bool {
        self.node().timers().contains(timer)
    }

    /// The entry in its log, or the one that it applied before it purged this index.
    fn entry(&self, index: Index) -> Option<&Entry<Self::Command>> {
        self.node().log().entry(index)
    }

    /// Whether its disk has the effects of the entries that it has purged.
    fn keeps_purged_entries(&self) -> bool {
        false
    }

    /// The snapshot of a new store after these entries, if a member can get its state in another way too.
    fn snapshot_after(_log: &[Entry<Self::Command>]) -> Option<Vec<u8>> {
        None
    }

    /// A command as text.
    fn command_text(command: &Self::Command) -> String;

    /// A packet as text.
    fn packet_text(packet: &Self::Packet) -> String;

    /// A proposal as text.
    fn request_text(request: &Self::Request) -> String;

    /// The content of the store as text.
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

/// A member after an event, and its output.
pub(super) struct Step<P: Process> {
    pub(super) server: Hashed<P>,
    pub(super) out: Out<Runner<P>>,
}

/// The stateright actor whose state is a [`Process`].
pub struct Runner<P: Process> {
    pub(super) setup: P::Setup,
    pub(super) steps: Remembered<Arc<Step<P>>>,
}

impl<P: Process> Runner<P> {
    pub(super) fn step(&self, before: &Hashed<P>, event: &Event<P>) -> Arc<Step<P>> {
        self.steps.of(&(before, event), || {
            let mut out = Out::new();
            let server = before.changed(|server| server.handle(event, &mut out));
            Arc::new(Step { server, out })
        })
    }

    fn take(&self, state: &mut Cow<Hashed<P>>, event: &Event<P>, out: &mut Out<Self>) {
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
        *state = Cow::Owned(step.server.clone());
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
        self.take(state, &Event::Packet(packet), out);
    }

    fn on_timeout(&self, _: Id, state: &mut Cow<Self::State>, timer: &Timer, out: &mut Out<Self>) {
        self.take(state, &Event::Timeout(*timer), out);
    }

    fn on_random(&self, _: Id, state: &mut Cow<Self::State>, request: &P::Request, out: &mut Out<Self>) {
        self.take(state, &Event::Propose(request.clone()), out);
    }
}
