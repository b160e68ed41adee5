//! The simulated servers and their network, advanced one [`Action`] at a time.

mod lifecycle;
mod regions;
mod releases;
mod repairs;
mod watches;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use self::watches::Watch;
use super::checker::{Checked, Checker, Property, Violation};
use super::server::{Process, Server, SnapshotJob, Worker, awaits_sweep, content, level_2_command, meta};
use super::{Action, Call, Release, Situation, WatchClient};
use crate::apply::Flushable;
use crate::cluster::disk::FaithfulDisk;
use crate::cluster::links::Link;
use crate::host::admission::LogPosition;
use crate::host::{Effect, Host, Input, Outcome, Packet, Request, Retention, Rules, Ticket, Timeouts};
use crate::kv::LeaseId;
use crate::machine::watch::StreamId;
use crate::machine::{self, Command, Level};
use crate::raft::{
    Bytes, Configuration, Index, Limits, MemberChange, NodeId, Payload, Raft, RequestId, Write,
};
use crate::replica::SnapshotPolicy;

/// What stays fixed during a run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Settings {
    /// The number of initial members. Their ids begin at 1, and member 1 leads the first term.
    pub members: u64,
    /// The timeouts of every host.
    pub timeouts: Timeouts,
    /// The limits of every replica.
    pub limits: Limits,
    /// When replicas take snapshots.
    pub snapshots: SnapshotPolicy,
    /// See [`Config::ids_per_generation`](crate::host::Config::ids_per_generation).
    pub ids_per_generation: u64,
    /// See [`Config::forwards_max`](crate::host::Config::forwards_max).
    pub forwards_max: usize,
    /// The release of a member for which no other is chosen.
    pub release: Release,
    /// The releases of the first members, in the order of their ids.
    pub initial_releases: Vec<Release>,
    /// How much history leaders keep.
    pub retention: Retention,
    /// The members from this id on offer themselves as spares.
    pub first_spare: Option<NodeId>,
    /// See [`Config::is_sharded`](crate::host::Config::is_sharded). Only the meta group is simulated.
    pub is_sharded: bool,
    /// The number of regions, or 0. A member's region is its id modulo this.
    pub regions: u64,
}

impl Settings {
    /// A server's defaults, but at level 1 and without snapshots or compaction.
    #[must_use]
    pub fn new(members: u64) -> Settings {
        Settings {
            members,
            timeouts: Timeouts::default(),
            limits: Limits::default(),
            snapshots: SnapshotPolicy::default(),
            ids_per_generation: crate::host::IDS_PER_GENERATION,
            forwards_max: crate::host::FORWARDS_MAX,
            release: Release::Held,
            initial_releases: Vec::new(),
            retention: Retention::default(),
            first_spare: None,
            is_sharded: false,
            regions: 0,
        }
    }

    fn is_spare(&self, id: NodeId) -> bool {
        self.first_spare.is_some_and(|first| id >= first)
    }
}

/// A host's ticket for a forwarded change has this bit, the sender's id, and the low bits of the sender's request id.
const FORWARDED: Ticket = 1 << 63;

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
}

/// A body, and the run of the member that sent it.
type Message = (u64, Body);

/// Servers, their network, and the checks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster<E, H, M: machine::Rules = machine::Shipped> {
    settings: Arc<Settings>,
    /// An empty engine, cloned at each start.
    engine: E,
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
    watches: BTreeMap<WatchClient, Watch>,
    streams_opened: StreamId,
    checker: Checker<M>,
    /// The replies since the last [`take_replies`](Cluster::take_replies).
    replies: Vec<(Ticket, Outcome)>,
    violation: Option<Violation>,
}

impl<E: Flushable, H: Rules, M: machine::Rules> Cluster<E, H, M> {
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

    /// Records a violation of [`Property::Progress`], which only the caller can recognise.
    pub fn fail_progress(&mut self, detail: String) {
        self.fail(Property::Progress, detail);
    }

    pub(super) fn fail(&mut self, property: Property, detail: String) {
        self.violation.get_or_insert(property.violated(detail));
    }

    /// Carries out an action and checks the properties. Returns whether there was anything to do.
    pub fn perform(&mut self, action: Action) -> bool {
        self.violation.is_none()
            && self.try_perform(action).unwrap_or_else(|violation| {
                self.violation = Some(violation);
                true
            })
    }

    /// The next action of a cluster without faults whose clocks stand still, if there is one.
    #[must_use]
    pub fn next_in_order(&self) -> Option<Action> {
        self.next_unless(|_| false)
    }

    /// The same, while some workers are stalled.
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

    fn try_perform(&mut self, action: Action) -> Result<bool, Violation> {
        match action {
            Action::Deliver(link, position) => {
                let Some(message) = self.take(link, position) else { return Ok(false) };
                self.deliver(link, message)?;
            }
            Action::Drop(link) => return Ok(self.take(link, 0).is_some()),
            Action::Duplicate(link) => {
                // RPCs have a connection each, which does not duplicate them.
                let Some(copy @ (_, Body::Packet(..))) = self.links.get(&link).map(|queue| queue[0].clone())
                else {
                    return Ok(false);
                };
                self.links.entry(link).or_default().push_back(copy);
            }
            Action::Reconnect(at, _) if self.process(at).is_none() => return Ok(false),
            Action::Reconnect(at, peer) => self.step(at, Input::Reconnected(peer))?,
            Action::Cut(link, true) => {
                self.links.remove(&link);
                return Ok(self.cuts.insert(link));
            }
            Action::Cut(link, false) => return Ok(self.cuts.remove(&link)),
            Action::Work(id, worker) => return self.work(id, worker),
            Action::Elapse(id, duration) => return self.elapse(id, duration),
            Action::Pass(interval) => self.pass(interval),
            Action::Call(at, _, call) if call.needs_history() && self.level_at(at) < Some(Level::HISTORY) => {
                return Ok(false);
            }
            Action::Call(at, ticket, call) => {
                let Some(now) = self.process(at).map(|process| process.clock) else { return Ok(false) };
                self.dismissed.extend(if let Call::Remove(id) = call { Some(id) } else { None });
                self.checker.begin(ticket, at, call, now + self.settings.timeouts.patience);
                self.step(at, Input::Requests(vec![(ticket, call.request(ticket))]))?;
            }
            Action::Abandon(at, ticket) => {
                if !self.host(at).is_some_and(|host| host.cancellable().any(|waiting| waiting == ticket)) {
                    return Ok(false);
                }
                self.checker.cancel(ticket)?;
                self.step(at, Input::Cancel(vec![ticket]))?;
            }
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
            Action::Watch(client, at) => return Ok(self.watch(client, at)),
            Action::ReadStream(client) => return self.read_stream(client),
            Action::RequestProgress(client) => return Ok(self.request_progress(client)),
            Action::Hint(at, id, is_dead) => return self.hint(at, id, is_dead),
            Action::Released(at, id, is_released) => return self.release(at, id, is_released),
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

    fn take(&mut self, link: Link, position: usize) -> Option<Message> {
        let queue = self.links.get_mut(&link)?;
        let message = queue.remove(position);
        if queue.is_empty() {
            self.links.remove(&link);
        }
        message
    }

    fn send(&mut self, link @ (from, _): Link, body: Body) {
        if let Some(sender) = self.servers.get(&from).filter(|_| !self.cuts.contains(&link)) {
            self.links.entry(link).or_default().push_back((sender.directory.runs, body));
        }
    }

    fn send_packet(&mut self, packet: Packet) {
        let position =
            self.host(packet.from()).and_then(|host| LogPosition::of_leader(host.replica().node()));
        self.send((packet.from(), packet.to()), Body::Packet(packet, position));
    }

    fn deliver(&mut self, (from, to): Link, (run, body): Message) -> Checked {
        let Some(receiver) = self.servers.get(&to).filter(|receiver| receiver.process.is_some()) else {
            return Ok(());
        };
        let input = match body {
            Body::Packet(packet, position) => {
                if !self.connect(from, run, to)? {
                    return Ok(());
                }
                let acknowledged = match &packet {
                    Packet::Raft { envelope, .. } => Some(LogPosition::of_sender(envelope)),
                    Packet::Forward { .. } => None,
                };
                let position = position.max(acknowledged).unwrap_or_default();
                let process = self.process_mut(to).expect("it runs");
                process.admission.observe(from, position);
                let (heard, highest) = process.seen.entry(from).or_default();
                (*heard, *highest) = (process.clock, position.max(*highest));
                Input::Packet(packet)
            }
            Body::Change(request, changes) => {
                let ticket = FORWARDED | from.0 << 48 | request.0 & ((1 << 48) - 1);
                self.forwarded.insert((to, ticket), (from, run, request));
                Input::Requests(vec![(ticket, Request::ForwardedChange(changes))])
            }
            // The connection of an RPC ends with the process that opened it.
            Body::Changed(asked_in, ..) if asked_in != receiver.directory.runs => return Ok(()),
            Body::Changed(_, request, outcome) => Input::ChangeAnswered(request, outcome),
        };
        self.step(to, input)
    }

    fn work(&mut self, id: NodeId, worker: Worker) -> Result<bool, Violation> {
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.has_work(worker)) else {
            return Ok(false);
        };
        let worked = Arc::make_mut(server).work(worker, &self.engine, &mut self.checker)?;
        if worked.is_fatal {
            return Ok(self.crash(id, usize::MAX));
        }
        self.send_to_watches(id, worked.messages);
        worked.packet.into_iter().for_each(|packet| self.send_packet(packet));
        worked.inputs.into_iter().try_for_each(|input| self.step(id, input))?;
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
        if duration > election {
            process.observer.discount_silence(now, process.host.replica().node());
        }
        self.checker.leases.elapse(id, duration, election);
        Some(now)
    }

    fn elapse(&mut self, id: NodeId, duration: Duration) -> Result<bool, Violation> {
        let Some(now) = self.advance_clock(id, duration) else { return Ok(false) };
        let sample = self.server_mut(id).expect("it runs").sample();
        self.step(id, sample)?;
        if self.host(id).and_then(Host::deadline).is_some_and(|deadline| deadline <= now) {
            self.step(id, Input::Tick)?;
        }
        self.checker.check_deadlines(id, now).map(|()| true)
    }

    fn step(&mut self, id: NodeId, input: Input) -> Checked {
        let process = self.process_mut(id).expect("only a running member steps");
        let protected = process.protected_snapshot(&input);
        process.observer.watch(process.clock, process.host.replica().node(), &input);
        let effects = process.host.step(process.clock, input);
        process.check_transfer(protected)?;
        self.execute(id, effects)
    }

    fn execute(&mut self, id: NodeId, effects: Vec<Effect>) -> Checked {
        for effect in effects {
            let Some(Server { directory, process: Some(process), .. }) =
                self.servers.get_mut(&id).map(Arc::make_mut)
            else {
                unreachable!("only a running member has effects")
            };
            match effect {
                Effect::Write(write) => {
                    check_write(process, &write, self.settings.timeouts.election)?;
                    let raise = appended_raise(&process.host, &write);
                    let change = appended_change(&process.host, &write);
                    directory.disk.write::<FaithfulDisk>(write);
                    raise.into_iter().for_each(|index| self.note_raise(id, index));
                    change.map_or(Ok(()), |(previous, next)| self.check_removals(id, &previous, &next))?;
                }
                Effect::Send(packet) => self.send_packet(packet),
                Effect::Apply(work) => process.apply_work.push_back(work),
                Effect::Snapshot(work) => process.snapshots.push_back(SnapshotJob::Host(work)),
                Effect::Stalled(..) => {}
                Effect::MovingLeader(to) => self.check_leader_move(id, to)?,
                Effect::ReadServed { by_lease } => {
                    self.checker.seen.extend(by_lease.then_some(Situation::LeaseRead))
                }
                Effect::Dead(members) => {
                    for dead in &members {
                        process.observer.check_dead(process.clock, *dead)?;
                    }
                    self.checker.seen.extend(members.first().map(|_| Situation::MemberDeclaredDead));
                }
                Effect::Repaired(repair) => {
                    self.checker
                        .seen
                        .push(repair.spare.map_or(Situation::LearnerEvicted, |_| Situation::VoterReplaced));
                }
                Effect::Copy(_) => unreachable!("simulated members are in memory, and take no checkpoints"),
                Effect::SnapshotFailed(..) | Effect::SnapshotRecovered(_) => {}
                Effect::ReserveGeneration(generation) => process.reservation = Some(generation),
                Effect::ForwardChange { request, leader, changes } => {
                    self.send((id, leader), Body::Change(request, changes))
                }
                Effect::Reply(ticket, outcome) => match self.forwarded.remove(&(id, ticket)) {
                    Some((to, run, request)) => self.send((id, to), Body::Changed(run, request, outcome)),
                    None if ticket & UNCHECKED != 0 => {}
                    None => {
                        self.checker.reply(ticket, &outcome, process.apply.machine().applied().index)?;
                        self.replies.push((ticket, outcome));
                    }
                },
            }
        }
        Ok(())
    }

    /// Says what keeps the cluster from being quiescent: one leader, no request under way, and every running member of
    /// the configuration up to date, swept, and promoted if it is meant to vote. If all are upgraded, the level has risen.
    pub(super) fn unrest(&self) -> Option<String> {
        let Some(leader) = self.leader().and_then(|id| self.host(id)).map(|host| host.replica().node())
        else {
            return Some("there is no leader".into());
        };
        let is_upgraded =
            leader.configuration().members().all(|id| self.release_at(id) == Some(Release::Latest));
        self.configured().find_map(|id| {
            let Process { host, apply, .. } = self.process(id)?;
            let store = apply.machine();
            let (node, applied) = (host.replica().node(), store.applied().index);
            if node.leader() != Some(leader.id()) || applied != leader.log().last().index {
                return Some(format!("{id} is behind: {node}; the leader is {leader}"));
            }
            let level = meta(store).level;
            if is_upgraded && level < Level::LATEST {
                return Some(format!("all members are upgraded, but {id} is at level {level}"));
            } else if level > Level::FIRST && awaits_sweep(store) {
                return Some(format!("{id} has not swept its compacted history"));
            }
            (!host.is_idle()).then(|| format!("a request or procedure is still in progress at {id}"))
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
        let expected = content(self.checker.reference());
        let checked = self.configured().try_for_each(|id| {
            let (disk, store) =
                (&self.servers[&id].directory.disk, self.process(id).expect("it runs").apply.machine());
            Property::StateMachineSafety.require(content(store) == expected, || {
                format!("the store of {id} differs from the reference store")
            })?;
            let obsolete = disk.oldest_snapshot().filter(|oldest| *oldest < disk.synced().snapshot.last);
            Property::SnapshotFiles
                .require(obsolete.is_none(), || format!("{id} still has obsolete snapshot {obsolete:?}"))
        });
        self.violation = self.violation.take().or(checked.err());
        self.checker.trim(self.watches.values().filter_map(|watch| watch.next).min());
    }
}

/// The entry with which a leader proposes to raise the level, if this write has one.
fn appended_raise<H: Rules>(host: &Host<Raft, H>, write: &Write<Bytes>) -> Option<Index> {
    let node = host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.find(|entry| matches!(level_2_command(entry), Some(Command::Raise { .. })))
        .map(|entry| entry.id.index)
}

/// The configurations before and after the change that a leader appends with this write, if it has one.
fn appended_change<H: Rules>(
    host: &Host<Raft, H>,
    write: &Write<Bytes>,
) -> Option<(Configuration, Configuration)> {
    let node = host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.find_map(|entry| {
        let Payload::Configuration(next) = &entry.payload else { return None };
        Some((
            Configuration::clone(node.log().configuration_at(Index(entry.id.index.0 - 1))),
            Configuration::clone(next),
        ))
    })
}

/// Checks the entries that a leader appends of its own accord.
fn check_write<E, H: Rules, M: machine::Rules>(
    process: &Process<E, H, M>,
    write: &Write<Bytes>,
    election: Duration,
) -> Checked {
    let node = process.host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.try_for_each(|entry| match &entry.payload {
        Payload::Noop => Ok(()),
        Payload::Command(_) => Property::FullDiskRefuses
            .require(!process.is_disk_full, || format!("{} appended {} to a full disk", node.id(), entry.id)),
        Payload::Configuration(next) => {
            let is_heard = |id: &&NodeId| {
                **id == node.id()
                    || process.seen.get(id).is_some_and(|(at, _)| process.clock <= *at + 2 * election)
            };
            let has_quorum = 2 * next.voters.iter().filter(is_heard).count() > next.voters.len();
            Property::QuorumReachable.require(!next.is_joint() || has_quorum, || {
                format!(
                    "{} changed the voters to {:?} without recent contact with a quorum of them",
                    node.id(),
                    next.voters
                )
            })
        }
    })
}
