//! The simulated servers and their network, advanced one [`Action`] at a time.

mod lifecycle;
mod network;
mod observations;
mod quota;
mod regions;
mod releases;
mod repairs;
mod requests;
mod watches;
mod writes;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use alloc::vec::Vec;
use core::time::Duration;

use self::watches::Watch;
use self::writes::{appended_change, appended_raise, check_write};
use super::accounts::root;
use super::checker::Checker;
use super::copier::CopyMessage;
use super::engine::{Engine, awaits_sweep, content, meta};
use super::obligations::Alert;
use super::properties::{Checked, Property, Violation};
use super::recount::check_walks;
use super::server::{Process, Server, Worker};
use super::{Action, Release, Settings, Situation, WatchClient};
use crate::core::apply::Flushable;
use crate::core::checkpoint::is_checkpoint;
use crate::core::host::admission::LogPosition;
use crate::core::host::metadata::Roster;
use crate::core::host::turn::drain_effects;
use crate::core::host::{CopyWork, Effect, Host, Input, Outcome, Packet, Rules, SnapshotFault, Ticket};
use crate::core::kv::{LeaseId, View};
use crate::core::machine::watch::StreamId;
use crate::core::machine::{Level, ReferenceEngine};
use crate::core::raft::{Bytes, Entry, EntryId, Index, MemberChange, NodeId, Raft, RequestId, Write};
use crate::core::state_machine;
use crate::sim::cluster::links::Link;
use crate::sim::permissions::Permissions;

/// The ticket of a request that an old release makes by itself has this bit.
const UNCHECKED: Ticket = 1 << 62;

/// What a link carries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Body {
    /// A packet, with the sender's durable position if it leads.
    Packet(Packet, Option<LogPosition>),
    Change(RequestId, Vec<MemberChange>),
    /// The answer to a change, for this run of its sender.
    Changed(u64, RequestId, Outcome),
    Copy(CopyMessage),
}

/// A message on a link.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Message {
    /// The run of the member that sent it.
    run: u64,
    body: Body,
}

/// Servers, their network, and the checks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster<E, H, M: state_machine::Rules = state_machine::Shipped> {
    settings: Arc<Settings>,
    /// An empty engine, cloned at each start.
    engine: Engine<E>,
    /// Shared, so that a model copies only the servers that a step changes.
    servers: BTreeMap<NodeId, Arc<Server<E, H, M>>>,
    /// The members that have stopped for good: they were destroyed, or have learned of their removal.
    retired: BTreeSet<NodeId>,
    /// The members whose removal an operator has asked for.
    dismissed: BTreeSet<NodeId>,
    /// No queue is empty.
    links: BTreeMap<Link, VecDeque<Message>>,
    cuts: BTreeSet<Link>,
    /// The forwarded changes that a member is serving: the sender, its run and its request id.
    forwarded: BTreeMap<(NodeId, Ticket), (NodeId, u64, RequestId)>,
    /// The release that each member gets at its next start, unless it is that of the settings.
    releases: BTreeMap<NodeId, Release>,
    /// The members whose engine is on disk at their next start.
    on_disk: BTreeSet<NodeId>,
    watches: BTreeMap<WatchClient, Watch>,
    streams_opened: StreamId,
    checker: Checker<M>,
    /// The replies since the last [`take_replies`](Cluster::take_replies).
    replies: Vec<(Ticket, Outcome)>,
    violation: Option<Violation>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The first property that did not hold. After that no action does anything.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// The host of a running member.
    #[must_use]
    pub fn host(&self, id: NodeId) -> Option<&Host<Raft, H>> {
        self.process(id).map(|process| &process.host)
    }

    /// The state that a running member shows to its readers.
    #[must_use]
    pub fn view(&self, id: NodeId) -> Option<&Engine<E>> {
        self.process(id).map(Process::view)
    }

    /// The state after the last entry that any member has applied.
    #[must_use]
    pub fn reference(&self) -> &ReferenceEngine {
        self.checker.reference().engine()
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// A member reads the settings when it starts.
    pub(super) fn settings_mut(&mut self) -> &mut Settings {
        Arc::make_mut(&mut self.settings)
    }

    /// The members, as a running member has applied them.
    pub(super) fn roster(&self, id: NodeId) -> Option<&Roster> {
        self.process(id).map(|process| process.apply.roster())
    }

    pub(super) fn has_alert(&self, id: NodeId, alert: Alert) -> bool {
        self.process(id).is_some_and(|process| process.alerts.contains(&alert))
    }

    /// The oldest snapshot file of a member.
    pub(super) fn oldest_snapshot(&self, id: NodeId) -> Option<EntryId> {
        self.servers.get(&id)?.directory.disk.oldest_snapshot()
    }

    /// How often a running member has started.
    pub(super) fn run_of(&self, id: NodeId) -> Option<u64> {
        self.process(id).map(|_| self.servers[&id].directory.runs)
    }

    /// Whether a member's copy is complete, and its host does not know yet.
    pub(super) fn has_unreported_copy(&self, id: NodeId) -> bool {
        self.process(id).is_some_and(|process| process.copy_channels.has_report())
    }

    /// The time since a member has started.
    pub(super) fn clock(&self, id: NodeId) -> Duration {
        self.process(id).map_or(Duration::ZERO, |process| process.clock)
    }

    /// The accounts that a view of this cluster must have.
    pub(super) fn permissions_of(&self, view: &impl View) -> &Permissions {
        self.checker.accounts.at(view.position().applied.index)
    }

    /// An entry that a member has applied in this round.
    pub(super) fn committed(&self, index: Index) -> Option<&Entry<Bytes>> {
        self.checker.logged(index).map(|(entry, _)| entry)
    }

    /// The running member that leads the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let nodes = self.members().filter_map(|id| Some(self.host(id)?.replica().node()));
        nodes.filter(|node| node.is_leader()).max_by_key(|node| node.term()).map(|node| node.id())
    }

    /// The members that have a directory, running or not.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.servers.keys().copied()
    }

    /// The links that carry messages, with their number.
    pub fn busy_links(&self) -> impl Iterator<Item = (Link, usize)> {
        self.links.iter().map(|(link, messages)| (*link, messages.len()))
    }

    /// The workers that have work.
    pub fn busy_workers(&self) -> impl Iterator<Item = (NodeId, Worker)> {
        self.servers.iter().flat_map(|(id, server)| {
            Worker::ALL.into_iter().filter(|worker| server.has_work(*worker)).map(|worker| (*id, worker))
        })
    }

    /// How many requests have no reply yet.
    #[must_use]
    pub fn open_requests(&self) -> usize {
        self.checker.open_requests()
    }

    /// The replies since the last call.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        core::mem::take(&mut self.replies)
    }

    /// The situations since the last call.
    pub fn take_situations(&mut self) -> Vec<Situation> {
        core::mem::take(&mut self.checker.seen)
    }

    /// The leases that exist, with their times to live.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, Duration)> {
        self.checker.leases.live()
    }

    /// Records a violation of [`Property::Progress`], which only the caller can detect.
    pub fn fail_progress(&mut self, detail: String) {
        self.violation.get_or_insert(Property::Progress.violated(detail));
    }

    /// Carries out an action and checks the properties. Returns whether there was anything to do.
    pub fn perform(&mut self, action: Action) -> bool {
        self.attempt(|cluster| cluster.try_perform(action))
    }

    /// Takes a step unless a property has failed, and records the violation that the step finds.
    fn attempt(&mut self, step: impl FnOnce(&mut Self) -> Result<bool, Violation>) -> bool {
        if self.violation.is_some() {
            return false;
        }
        step(self).unwrap_or_else(|violation| {
            self.violation = Some(violation);
            true
        })
    }

    /// The next action of a cluster without faults whose clocks stand still, if there is one.
    #[must_use]
    pub fn next_in_order(&self) -> Option<Action> {
        self.next_unless(|_| false)
    }

    /// Like [`next_in_order`](Cluster::next_in_order), but skips the stalled workers.
    pub fn next_unless(&self, is_stalled: impl Fn(&(NodeId, Worker)) -> bool) -> Option<Action> {
        let work = self
            .busy_workers()
            .filter(|worker| !is_stalled(worker))
            .map(|(id, worker)| Action::Work(id, worker));
        let deliveries = self.busy_links().map(|(link, _)| Action::Deliver(link, 0));
        work.chain(deliveries).next().filter(|_| self.violation.is_none())
    }

    pub(super) fn cuts(&self) -> impl Iterator<Item = Link> {
        self.cuts.iter().copied()
    }

    /// Executes an action. Returns `false` if it had nothing to act on.
    fn try_perform(&mut self, action: Action) -> Result<bool, Violation> {
        match action {
            Action::Deliver(link, position) => {
                let Some(message) = self.take(link, position) else { return Ok(false) };
                self.deliver(link, [message])?;
            }
            Action::DeliverAll(link) => {
                let Some(messages) = self.links.remove(&link) else { return Ok(false) };
                self.deliver(link, messages)?;
            }
            Action::Drop(link) => return Ok(self.take(link, 0).is_some()),
            Action::Duplicate(link) => {
                // RPCs have a connection each, which does not duplicate them.
                let Some(copy @ Message { body: Body::Packet(..), .. }) =
                    self.links.get(&link).map(|queue| queue[0].clone())
                else {
                    return Ok(false);
                };
                self.links.entry(link).or_default().push_back(copy);
            }
            Action::Lose(link, position) => return Ok(self.take(link, position).is_some()),
            Action::Reconnect(at, _) | Action::Gone(at, _) | Action::Delivery(at, ..)
                if self.process(at).is_none() =>
            {
                return Ok(false);
            }
            Action::Gone(at, peer) => self.step(at, Input::Gone(peer))?,
            Action::Delivery(at, peer, delivery) => self.step(at, Input::Delivery(peer, delivery))?,
            Action::Reconnect(at, peer) => self.step(at, Input::Reconnected(peer))?,
            Action::Cut(link, true) => {
                self.links.remove(&link);
                return Ok(self.cuts.insert(link));
            }
            Action::Cut(link, false) => return Ok(self.cuts.remove(&link)),
            Action::Work(id, worker) => return self.work(id, worker),
            Action::Elapse(id, duration) => return self.elapse(id, duration),
            Action::Pass(interval) => self.pass(interval),
            Action::Call(at, ticket, call) => return self.call(at, ticket, call),
            Action::Turn(at, first, calls) => return self.call_in_one_turn(at, first, calls),
            Action::Abandon(at, ticket) => return self.abandon(at, ticket),
            Action::DiskFull(id, is_full) => {
                let Some(process) = self.process_mut(id) else { return Ok(false) };
                process.is_disk_full = is_full;
                self.step(id, Input::DiskFull(is_full))?;
            }
            Action::DamageSnapshot(id) => {
                return Ok(self.process_mut(id).map(Process::damage_snapshot).is_some());
            }
            Action::FailSnapshotWrites(id, fail) => {
                let Some(process) = self.process_mut(id) else { return Ok(false) };
                process.snapshot_faults.writes_fail = fail;
            }
            Action::Crash(id, keep) => return Ok(self.crash(id, keep)),
            Action::Start(id, random) => return self.start(id, random),
            Action::Copy(id) => return Ok(self.copy(id)),
            Action::StartFromCopy(id) => return self.start_stale(id, true),
            Action::StartEmpty(id) => return self.start_stale(id, false),
            Action::CrossAddresses(id) => return self.cross_addresses(id),
            Action::RunOldRelease(id, first_id) => return self.run_old_release(id, first_id),
            Action::Install(id, release) => _ = self.releases.insert(id, release),
            Action::Convert(id, true) => return Ok(self.on_disk.insert(id)),
            Action::Convert(id, false) => return Ok(self.on_disk.remove(&id)),
            Action::Watch(client, at) => return self.watch(client, at, root()),
            Action::ReadStream(client) => return self.read_stream(client),
            Action::RequestProgress(client) => return self.request_progress(client),
            Action::Hint(at, id, is_dead) => return self.hint(at, id, is_dead),
            Action::Released(at, id, is_released) => return self.release(at, id, is_released),
            Action::RenewBase(id) => return Ok(self.server_mut(id).is_some_and(Server::renew_base)),
            Action::Destroy(id) => self.retire(id),
        }
        Ok(true)
    }

    fn process(&self, id: NodeId) -> Option<&Process<E, H, M>> {
        self.servers.get(&id)?.process.as_ref()
    }

    fn server_mut(&mut self, id: NodeId) -> Option<&mut Server<E, H, M>> {
        self.servers.get_mut(&id).map(Arc::make_mut)
    }

    fn process_mut(&mut self, id: NodeId) -> Option<&mut Process<E, H, M>> {
        self.server_mut(id)?.process.as_mut()
    }

    /// Runs one step of a member's worker, and passes on its messages and reports. Returns `false` if it had no work.
    fn work(&mut self, id: NodeId, worker: Worker) -> Result<bool, Violation> {
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.has_work(worker)) else {
            return Ok(false);
        };
        let worked = Arc::make_mut(server).work(worker, &self.engine, &mut self.checker)?;

        // The process exits by itself, so its unsynced writes still reach the disk.
        if worked.is_fatal {
            return Ok(self.crash(id, usize::MAX));
        }
        self.send_to_watches(id, id, worked.messages)?;
        if worker == Worker::Watch && self.settings.is_data_group {
            self.feed_watchers(id)?;
        }
        if let Some((donor, fetch)) = worked.fetch {
            self.send((id, donor), Body::Copy(fetch));
        }
        if let Some(packet) = worked.packet {
            self.send_packet(packet);
        }
        for input in worked.inputs {
            self.step(id, input)?;
        }

        // A member stops for good once it has applied its own removal.
        if self.process(id).is_some_and(|process| process.apply.roster().has_lost(id)) {
            self.retire(id);
        }
        Ok(true)
    }

    /// Returns the member's new time, if it runs.
    fn advance_clock(&mut self, id: NodeId, duration: Duration) -> Option<Duration> {
        let election = self.settings.timeouts.election;
        let process = self.process_mut(id)?;
        process.clock += duration;
        let now = process.clock;

        // So long a step is a pause of the process, in which it could not hear its peers.
        if duration > election {
            process.observer.discount_silence(now, process.host.replica().node());
        }
        self.checker.leases.elapse(id, duration, election);
        Some(now)
    }

    /// Advances a member's clock, fires its timers, and checks that no request has missed its deadline.
    fn elapse(&mut self, id: NodeId, duration: Duration) -> Result<bool, Violation> {
        let Some(now) = self.advance_clock(id, duration) else { return Ok(false) };
        let sample = self.server_mut(id).expect("it runs").sample();
        self.step(id, sample)?;
        // The runs with the most thorough checks also tick early, which must have no effect.
        let is_due = self.host(id).and_then(Host::deadline).is_some_and(|deadline| deadline <= now);
        if is_due || self.settings.is_recorded {
            self.step(id, Input::Tick)?;
        }
        self.review_quota(id)?;
        self.checker.check_deadlines(id, now).map(|()| true)
    }

    /// Gives a host one input, checks the step, and carries out its effects.
    fn step(&mut self, id: NodeId, input: Input) -> Checked {
        let effects = self.checked_step(id, input)?;
        self.execute(id, effects)
    }

    /// Gives a host one input, checks the step, and returns its effects.
    fn checked_step(&mut self, id: NodeId, input: Input) -> Result<Vec<Effect>, Violation> {
        let process = self.process_mut(id).expect("only a running member steps");
        let protected = process.protected_snapshot(&input);
        process.observer.watch(process.clock, process.host.replica().node(), &input);
        let is_request = matches!(input, Input::Requests(_));
        let transfers = process.transfers();
        let was_holding = process.host.announcement_deadline().is_some();
        let effects = process.step(input)?;
        process.check_transfer(protected)?;
        process.check_next_chunks(&transfers, &effects)?;
        let begins_to_hold = !was_holding && process.host.announcement_deadline().is_some();
        // A lease is valid only if an entry has told the next leader to wait for it.
        let is_lease_read = |effect: &Effect| matches!(effect, Effect::ReadServed { by_lease: true });
        if is_request && effects.iter().any(is_lease_read) {
            let term = process.host.replica().node().term();
            Property::Linearizable.require(self.checker.read_lease == Some(term), || {
                format!("{id} reads from a lease, although its term {term} has committed none")
            })?;
        }
        if begins_to_hold {
            self.checker.seen.push(Situation::CommitHeld);
        }
        Ok(effects)
    }

    /// Checks a host's effects, and passes each to its worker, to the network or to its client.
    fn execute(&mut self, id: NodeId, mut effects: Vec<Effect>) -> Checked {
        let limits = self.host(id).expect("it runs").replica().node().limits();
        for effect in drain_effects(&mut effects, limits) {
            match &effect {
                Effect::Write(write) => self.inspect_write(id, write)?,
                Effect::Copy(CopyWork::Declined) => self.checker.seen.push(Situation::CopyDeclined),
                _ => {}
            }

            let server = self.server_mut(id).expect("it runs");
            let Some(effect) = server.queue(effect) else { continue };
            match effect {
                Effect::Send(packet) => self.send_packet(packet),
                Effect::MovingLeader(to) => self.check_leader_move(id, to)?,
                Effect::ReadServed { by_lease: true } => self.checker.seen.push(Situation::LeaseRead),
                Effect::SnapshotFailed(SnapshotFault::Receive, _) => {
                    self.checker.seen.push(Situation::TransferFailed)
                }
                Effect::Successors(spares) => {
                    self.process_mut(id).expect("it runs").observer.successors = spares
                }
                Effect::CompactingEarly(_) => self.checker.seen.push(Situation::CompactedEarly),
                Effect::SteppedDown => self.checker.seen.push(Situation::SteppedDown),
                Effect::Dead(members) => self.check_reported_dead(id, members)?,
                Effect::Repaired(repair) if repair.spare.is_some() => {
                    self.checker.seen.push(Situation::VoterReplaced)
                }
                Effect::Repaired(_) => self.checker.seen.push(Situation::LearnerEvicted),
                Effect::ForwardChange { request, leader, changes } => {
                    self.send((id, leader), Body::Change(request, changes))
                }
                Effect::Reply(ticket, outcome) => match self.forwarded.remove(&(id, ticket)) {
                    Some((to, run, request)) => self.send((id, to), Body::Changed(run, request, outcome)),
                    // No client waits for the requests of an old release.
                    None if ticket & UNCHECKED != 0 => {}
                    None => self.reply(id, ticket, outcome)?,
                },
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks the entries that a leader appends with this write.
    fn inspect_write(&mut self, id: NodeId, write: &Write<Bytes>) -> Checked {
        let process = self.process(id).expect("only a running member has effects");
        check_write(process, write, self.settings.timeouts.election)?;
        let raise = appended_raise(&process.host, write);
        let change = appended_change(&process.host, write);
        if let Some(index) = raise {
            self.note_raise(id, index)?;
        }
        if let Some((previous, next)) = change {
            self.check_removals(id, &previous, &next)?;
        }
        Ok(())
    }

    /// Says what keeps the cluster from being quiescent: one leader, no request under way, and every running member of
    /// the configuration up to date, swept, and promoted if it is meant to vote. The level is the highest that all
    /// agree to.
    pub(super) fn unrest(&self) -> Option<String> {
        let Some(leader) = self.leader().and_then(|id| self.host(id)).map(|host| host.replica().node())
        else {
            return Some("there is no leader".into());
        };
        let agreed = self.agreed_level(leader.configuration());
        self.configured().find_map(|id| {
            let host = self.host(id)?;
            let store = self.view(id)?;
            let node = host.replica().node();
            let applied = store.position().applied.index;
            if node.leader() != Some(leader.id()) || applied != leader.log().last().index {
                return Some(format!("{id} is behind: {node}; the leader is {leader}"));
            }
            if self.roster(id)?.is_newcomer(id) {
                return Some(format!("{id} has not announced itself"));
            }
            let level = meta(store).level;
            if Some(level) < agreed {
                return Some(format!("all members agree to {agreed:?}, but {id} is at level {level}"));
            } else if level > Level::FIRST && awaits_sweep::<_, M>(store, meta(store).compacted) {
                return Some(format!("{id} has not swept its compacted history"));
            }

            // After a conversion, a member must replace its snapshot by one of the new kind.
            let snapshot = node.log().snapshot();
            let is_on_disk = store.backlog_bytes().is_some();
            let is_other_kind = is_checkpoint(snapshot) != is_on_disk;
            let is_replaceable = (Index(1)..applied).contains(&snapshot.last.index);
            if level > Level::FIRST && is_other_kind && is_replaceable {
                return Some(format!("{id} keeps a snapshot of the kind that its engine does not write"));
            }
            if let Some(alert) = self.process(id)?.alerts.first() {
                return Some(format!("{id} has not reported the end of {alert:?}"));
            }
            let is_idle = host.is_idle() && self.process(id)?.over_quota.is_empty();
            (!is_idle).then(|| format!("a request or procedure is still in progress at {id}"))
        })
    }

    /// The running members of the leader's configuration.
    pub(super) fn configured(&self) -> impl Iterator<Item = NodeId> {
        let leader = self.leader().and_then(|id| self.host(id));
        let members = leader.into_iter().flat_map(|leader| leader.replica().node().configuration().members());
        members.filter(|id| self.process(*id).is_some())
    }

    /// Checks the stores and files of a quiescent cluster, and forgets the history.
    pub(super) fn close_round(&mut self) {
        let expected = content::<M>(self.reference());
        let checked = self.configured().try_for_each(|id| {
            let disk = &self.servers[&id].directory.disk;
            let store = self.view(id).expect("it runs");
            Property::StateMachineSafety.require(content::<M>(store) == expected, || {
                format!("the store of {id} differs from the reference store")
            })?;
            let stores = self.servers[&id].directory.stores.count();
            Property::SpaceReclaimed
                .require(stores == usize::from(store.backlog_bytes().is_some()), || {
                    format!("{id} keeps {stores} stores")
                })?;
            let obsolete = disk.oldest_snapshot().filter(|oldest| *oldest < disk.synced().snapshot.last);
            Property::SnapshotFiles
                .require(obsolete.is_none(), || format!("{id} still has obsolete snapshot {obsolete:?}"))
        });
        let checked = checked.and_then(|()| check_walks(self.reference()));
        self.violation = self.violation.take().or(checked.err());
        self.checker.trim();
    }
}
