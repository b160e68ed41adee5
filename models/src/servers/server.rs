//! A whole server as a member of the actor model.
//!
//! A host holds absolute times, so each server has a clock. The clock advances only when the model fires a timer: by
//! the longest duration of that timer. The host then handles everything that is due, which includes the expiry of
//! leases. The budgets of the timers therefore bound the clocks. The clocks of different servers are independent.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use dkv::host::{self, Timeouts};
use dkv::kv::{KeyRange, View};
use dkv::machine::{self, AuthError, Lease, Meta, Outcome, ReferenceEngine, Refusal};
use dkv::raft::{self, Bytes, Configuration, Durable, Entry, Index, Node, NodeId, Raft, Timer};
use dkv::sim::servers::{Audit, Member, Message, Settings, Situation, Violation, command_name};
use dkv::state_machine::{Response, RuleSet, StateMachine};
use stateright::actor::{Out, model_timeout};

use super::bugs::{Injected, ServerBug, with_bug};
use super::requests::{LEASE, Proposal, Request};
use crate::actors::{Event, Process, Runner};
use crate::cluster::shorthand;
use crate::support::interned::content_hash;

const IN_MEMORY: &str = "a simulated engine does not fail";
const HEARTBEAT: Duration = Duration::from_millis(100);
/// The fair run of the actor model has three heartbeats in an election timeout too.
const ELECTION: Duration = Duration::from_millis(300);

pub(super) fn timeouts() -> Timeouts {
    Timeouts::new(HEARTBEAT, ELECTION)
}

/// A message between servers. Stateright needs an order of messages, which may be any.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Packet(pub(super) Message);

impl Ord for Packet {
    fn cmp(&self, other: &Packet) -> Ordering {
        content_hash(self).cmp(&content_hash(other))
    }
}

impl PartialOrd for Packet {
    fn partial_cmp(&self, other: &Packet) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What a server has done, for the properties and the witnesses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    /// The entries that it has applied. They outlast the log.
    applied: BTreeMap<Index, Entry<Bytes>>,
    /// Whether it has refused an entry for lack of a permission.
    pub(super) has_denied: bool,
    /// Whether it has installed a copy of its leader's store.
    pub(super) has_copied: bool,
}

impl Audit for Record {
    fn apply(
        &mut self,
        _: NodeId,
        entry: &Entry<Bytes>,
        _: &Configuration,
        response: Option<&Response>,
    ) -> Result<(), Violation> {
        self.applied.insert(entry.id.index, entry.clone());
        if let Some(Response::Machine(machine::Response { outcome, .. })) = response {
            self.has_denied |= *outcome == Outcome::Refused(Refusal::Auth(AuthError::PermissionDenied));
        }
        Ok(())
    }

    fn snapshot(&mut self, _: NodeId, _: Index, _: &[u8]) -> Result<(), Violation> {
        Ok(())
    }

    fn see(&mut self, situation: Situation) {
        self.has_copied |= situation == Situation::CopyInstalled;
    }
}

/// The state of one server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    /// Without an active bug, [`Injected`] runs the rules that ship.
    member: Member<ReferenceEngine, host::Shipped, RuleSet<Injected>>,
    pub(super) record: Record,
    /// Whether it has purged entries, and a restart would recover its present state.
    keeps_purged_entries: bool,
    bug: Bug,
}

/// The bug of all servers of a model. It does not distinguish states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bug(Option<ServerBug>);

impl std::hash::Hash for Bug {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

/// The servers at the start of a search, and the proposals that follow.
#[derive(Clone)]
pub struct Setup {
    pub(super) servers: Arc<[Server]>,
    pub(super) requests: &'static [Request],
}

/// Panics if a check of the simulated server has failed, as a failed assertion of the server would.
fn checked<T>(result: Result<T, Violation>) -> T {
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

/// The position of a server among the actors.
pub(super) fn position(id: NodeId) -> usize {
    usize::try_from(id.0).expect("members are few") - Server::FIRST_ID
}

impl Server {
    /// A server of a new cluster, and its first messages.
    pub(super) fn new(id: NodeId, settings: Arc<Settings>, bug: Option<ServerBug>) -> (Server, Vec<Message>) {
        let mut record = Record::default();
        let started = with_bug(bug, || Member::start(id, settings, ReferenceEngine::default(), &mut record));
        let (member, sent) = checked(started);
        (Server { member, record, keeps_purged_entries: false, bug: Bug(bug) }, sent)
    }

    /// Takes one step, and returns its messages.
    pub(super) fn step(&mut self, event: &Event<Server>) -> Vec<Message> {
        let Server { member, record, keeps_purged_entries, bug } = self;
        with_bug(bug.0, || {
            let sent = checked(match event {
                Event::Packet(packet) => member.receive(packet.0.clone(), record),
                Event::Timeout(Timer::Heartbeat) => member.elapse(HEARTBEAT, record),
                // The timeout is random, and at most twice the base. The longest one is sure to fire it.
                Event::Timeout(Timer::Election) => member.elapse(2 * ELECTION, record),
                Event::Timeout(_) => member.elapse(ELECTION, record),
                Event::Propose(request) => {
                    let ticket = content_hash(request);
                    let caller = request.caller();
                    match request.proposal(member.view().position().revision) {
                        Proposal::Machine(command) => member.propose(ticket, &command, &caller, record),
                        Proposal::Auth(command) => member.propose(ticket, &command, &caller, record),
                    }
                }
            });

            // The log no longer has the purged entries, so a restart must recover their effect from elsewhere.
            *keeps_purged_entries = member.log().purged.index > Index::ZERO
                && checked(member.snapshot_after_restart(&mut Record::default())) == member.snapshot();
            sent
        })
    }

    /// The value of a key in its store.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<String> {
        let found = self.member.view().get(key.as_bytes()).expect(IN_MEMORY)?;
        Some(found.record.value.escape_ascii().to_string())
    }

    pub(super) fn meta(&self) -> Meta {
        Meta::of(self.member.view()).expect(IN_MEMORY)
    }

    pub(super) fn has_lease(&self) -> bool {
        Lease::get(self.member.view(), LEASE).expect(IN_MEMORY).is_some()
    }

    /// Whether its store has entries that it did not apply itself: it has loaded a snapshot or a copy.
    pub(super) fn has_skipped_entries(&self) -> bool {
        (self.record.applied.len() as u64) < self.applied().0
    }

    fn set_timers(&self, out: &mut Out<Runner<Server>>) {
        for timer in Timer::ALL {
            if self.has_timer(timer) {
                out.set_timer(timer, model_timeout())
            } else {
                out.cancel_timer(timer)
            }
        }
    }
}

impl Process for Server {
    type Rules = Raft;
    type Command = Bytes;
    type Packet = Packet;
    type Request = Request;
    /// Servers do not crash in this model.
    type Storage = ();
    type Setup = Setup;

    const FIRST_ID: usize = 1;

    fn start(setup: &Setup, at: usize, _: Option<&()>, out: &mut Out<Runner<Server>>) -> Server {
        setup.servers[at].set_timers(out);
        setup.servers[at].clone()
    }

    fn handle(&mut self, event: &Event<Server>, out: &mut Out<Runner<Server>>) {
        for message in self.step(event) {
            let (_, to) = message.link();
            out.send(position(to).into(), Packet(message).into());
        }
        self.set_timers(out);
    }

    /// The user is a client of member 2, which forwards to its leader. All other clients go to a leader.
    fn request(&self, setup: &Setup, number: u8) -> Option<Request> {
        let request = setup.requests.get(usize::from(number) - 1).copied().unwrap_or(Request::Put(number));
        let node = self.node();
        let is_recipient =
            if request == Request::PutAsUser { node.id() == NodeId(2) } else { node.is_leader() };
        is_recipient.then_some(request)
    }

    fn node(&self) -> &Node<Bytes, Raft> {
        self.member.host().replica().node()
    }

    fn disk(&self) -> &Durable<Bytes> {
        self.member.log()
    }

    fn applied(&self) -> Index {
        self.member.view().position().applied.index
    }

    fn snapshot(&self) -> Vec<u8> {
        self.member.snapshot()
    }

    /// A member that copies a store needs short steps of its clock too, to repeat a call.
    fn has_timer(&self, timer: Timer) -> bool {
        self.node().timers().contains(timer)
            || (timer == Timer::Heartbeat && self.node().incoming_snapshot().is_some())
    }

    fn entry(&self, index: Index) -> Option<&Entry<Bytes>> {
        self.node().log().entry(index).or_else(|| self.record.applied.get(&index))
    }

    fn keeps_purged_entries(&self) -> bool {
        self.keeps_purged_entries
    }

    fn snapshot_after(log: &[Entry<Bytes>]) -> Option<Vec<u8>> {
        let mut store = <StateMachine>::default();
        for entry in log {
            store.apply(entry).expect("the commands are valid");
        }
        Some(store.snapshot().expect(IN_MEMORY))
    }

    fn command_text(command: &Bytes) -> String {
        command_name(command).to_owned()
    }

    fn packet_text(packet: &Packet) -> String {
        packet.0.text(|packet| {
            if let host::Packet::Raft { envelope, .. } = packet
                && let raft::Message::InstallSnapshot { snapshot, length, .. } = &envelope.message
            {
                return format!("InstallSnapshot({} {length} bytes)", snapshot.last);
            }
            shorthand::packet_by(packet, Server::command_text)
        })
    }

    fn request_text(request: &Request) -> String {
        request.to_string()
    }

    fn store_text(&self) -> String {
        let view = self.member.view();
        let mut text = String::new();
        for pair in view.range(&KeyRange::all()).map(|pair| pair.expect(IN_MEMORY)) {
            let _ = write!(text, "{}={} ", pair.key.escape_ascii(), pair.record.value.escape_ascii());
        }
        let _ = write!(text, "revision={}", view.position().revision.0);
        if let Some(revision) = self.meta().compacted {
            let _ = write!(text, " compacted={}", revision.0);
        }
        if let Some(remaining) = self.member.host().lease_remaining(LEASE) {
            let _ = write!(text, " lease={remaining:?}");
        }
        if self.record.has_denied {
            text.push_str(" denied");
        }
        if self.record.has_copied {
            text.push_str(" copied");
        }
        format!("{text} clock={:?}", self.member.clock())
    }
}
