//! How simulated servers start, connect, crash and retire.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Cluster, Settings};
use crate::apply::{ApplyLoop, Flushable, replay};
use crate::cluster::disk::{Disk, FaithfulDisk};
use crate::codec::kv::ApplyError;
use crate::codec::to_bytes;
use crate::host::admission::{Admission, Answer, Claim, Identity, Incarnation, LogPosition, Record, Refusal};
use crate::host::metadata::Metadata;
use crate::host::{Config, Host, Input, Output, Packet, Rules, SavedTimers};
use crate::kv::{Command, Op};
use crate::machine::watch::Watchers;
use crate::machine::{self, Level};
use crate::raft::{Bytes, Configuration, Durable, EntryId, NodeId, RequestId};
use crate::replica::{Forward, Replica};
use crate::sim::servers::action::region_name;
use crate::sim::servers::checker::{Checker, Property, Violation};
use crate::sim::servers::repairs::Observer;
use crate::sim::servers::server::{Directory, Process, Server, Store, level_2_command, load, meta};
use crate::sim::servers::snapshots::SnapshotFaults;
use crate::sim::servers::{Action, Release, Situation};

fn metadata(id: NodeId) -> Metadata {
    let url = format!("http://member-{}", id.0);
    Metadata { name: format!("m{}", id.0), peer_urls: vec![url.clone()], told: url, ..Metadata::default() }
}

fn new_directory(id: NodeId, number: u64, log: Durable<Bytes>) -> Directory {
    let record = Record::new(Identity { cluster: 1, member: id }, number);
    Directory {
        disk: Disk::new(log),
        record,
        positions: BTreeMap::new(),
        timers: SavedTimers::default(),
        applied: EntryId::ZERO,
        runs: 0,
    }
}

impl<E: Flushable, H: Rules, M: machine::Rules> Cluster<E, H, M> {
    /// Starts the initial members. `engine` is empty, and `seed` gives each member its random number.
    #[must_use]
    pub fn new(settings: Settings, engine: E, seed: u64) -> Self {
        let mut cluster = Cluster {
            releases: (1..).map(NodeId).zip(settings.initial_releases.iter().copied()).collect(),
            settings: Arc::new(settings),
            engine,
            servers: BTreeMap::new(),
            retired: BTreeSet::new(),
            dismissed: BTreeSet::new(),
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            forwarded: BTreeMap::new(),
            watches: BTreeMap::new(),
            streams_opened: 0,
            checker: Checker::default(),
            replies: Vec::new(),
            violation: None,
        };
        for id in cluster.initial_members() {
            cluster.perform(Action::Start(id, seed.wrapping_add(id.0 << 40)));
        }
        cluster
    }

    pub(super) fn initial_members(&self) -> impl Iterator<Item = NodeId> + use<E, H, M> {
        (1..=self.settings.members).map(NodeId)
    }

    pub(super) fn start(&mut self, id: NodeId, random: u64) -> Result<bool, Violation> {
        if self.process(id).is_some() || self.retired.contains(&id) {
            return Ok(false);
        }
        let (is_initial, release) = (id.0 <= self.settings.members, self.installed(id));
        let genesis = Durable::genesis(NodeId(1), Configuration::of_voters(self.initial_members()));
        let server = self.servers.entry(id).or_insert_with(|| {
            let directory = new_directory(id, 1, if is_initial { genesis } else { Durable::empty() });
            Arc::new(Server { directory, release, copy: None, met: BTreeMap::new(), process: None })
        });
        let (mut directory, previous) = (server.directory.clone(), server.release);
        let durable = directory.disk.synced();
        let mut store = Store::<E, M>::open(match durable.snapshot.last {
            EntryId::ZERO => self.engine.clone(),
            last => load::<E, M>(&self.engine, &directory.disk, id, last)?,
        });
        let is_old = release == Release::Old;
        if is_old && durable.committed_up_to(directory.applied).any(|entry| level_2_command(entry).is_some())
        {
            return Ok(false);
        }
        let roster = replay(&mut store, durable, directory.applied, |_| Ok::<_, ApplyError>(()))
            .expect("simulated commands are valid");
        if is_old && meta(&store).level > Level::FIRST {
            return Ok(false);
        }
        let report = store.take_report().expect("the engine is in memory");

        let (mut admission, incarnation) =
            Admission::begin(directory.record, directory.positions.clone(), random);
        let position = LogPosition::by(durable);
        if let Some((peer, refusal)) = self.probe_peers(id, incarnation, position).pop() {
            return Err(Property::OwnDirectoryAdmitted.violated(format!("{peer} refuses {id}: {refusal}")));
        }
        admission.confirm();
        directory.record = admission.record().clone();
        let Settings { timeouts, limits, snapshots, ids_per_generation, retention, .. } = *self.settings;
        let replica = if is_initial && directory.runs == 0 {
            Replica::bootstrap(id, limits, snapshots, durable)
        } else {
            Replica::restore(id, limits, snapshots, durable, store.applied().index)
        };
        let initial_members =
            self.initial_members().filter(|_| is_initial).map(|id| (id, metadata(id))).collect();
        let config = Config::new(timeouts, incarnation.generation, random, metadata(id));
        let max_level = release.max_level();
        let (is_spare, is_sharded) = (self.settings.is_spare(id) && !is_old, self.settings.is_sharded);
        let config = Config {
            initial_members,
            ids_per_generation,
            forwards_max: self.settings.forwards_max,
            max_level,
            retention,
            is_spare,
            is_sharded,
            region: self.region(id).filter(|_| !is_old).map(region_name),
            timers: directory.timers.clone(),
            ..config
        };
        let mut output = Output::default();
        let process = Process {
            host: Host::start(Duration::ZERO, config, replica, roster.clone(), &mut output),
            admission,
            incarnation,
            position,
            clock: Duration::ZERO,
            apply: ApplyLoop::new(store, roster, u64::MAX),
            watchers: Watchers::default(),
            has_watch_work: false,
            apply_work: VecDeque::new(),
            snapshots: VecDeque::new(),
            reservation: None,
            is_disk_full: false,
            waiting: BTreeSet::new(),
            snapshot_faults: SnapshotFaults::default(),
            connections: BTreeSet::new(),
            seen: BTreeMap::new(),
            observer: Observer::default(),
        };
        directory.runs += 1;
        let server = self.server_mut(id).expect("it was inserted");
        (server.directory, server.release, server.process) = (directory, release, Some(process));
        if max_level > previous.max_level() {
            self.checker.seen.push(Situation::Upgrade);
        } else if max_level < previous.max_level() {
            self.checker.seen.push(Situation::Rollback);
        }
        if release == Release::Latest {
            self.checker.unready.remove(&id);
        }
        self.execute(id, output.effects)?;
        report.into_iter().try_for_each(|report| self.step(id, Input::Machine(report)))?;
        if is_old && is_initial {
            self.drop_advertisements(id)?;
        }
        Ok(true)
    }

    /// The running peers that `id` can exchange a handshake with.
    fn reachable_peers(&self, id: NodeId) -> Vec<NodeId> {
        let is_linked = |peer| !self.cuts.contains(&(id, peer)) && !self.cuts.contains(&(peer, id));
        let is_member = |peer| self.process(peer).is_some_and(|process| !process.apply.roster().has_lost(id));
        self.members().filter(|peer| *peer != id && is_linked(*peer) && is_member(*peer)).collect()
    }

    /// Asks every reachable peer for admission, and returns the refusals.
    fn probe_peers(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Vec<(NodeId, Refusal)> {
        let peers = self.reachable_peers(id);
        let probe = |peer| {
            let server = self.server_mut(peer)?;
            server.make_room_for(id);
            let admission = &mut server.process.as_mut()?.admission;
            let verdict = admission.probe(id, incarnation, position);
            server.directory.record.clone_from(admission.record());
            Some((peer, verdict.err()?))
        };
        peers.into_iter().filter_map(probe).collect()
    }

    pub(super) fn start_stale(&mut self, id: NodeId, from_copy: bool) -> Result<bool, Violation> {
        let Some(server) = self.servers.get(&id).filter(|server| server.process.is_none()) else {
            return Ok(false);
        };
        let stale =
            if from_copy { server.copy.clone() } else { Some(new_directory(id, 2, Durable::empty())) };
        let Some(Directory { disk, record, runs, .. }) = stale else { return Ok(false) };
        let (position, token) = (LogPosition::by(disk.synced()), !server.directory.runs);
        let knows_better = |peer: &NodeId| {
            let Server { met, process, .. } = &*self.servers[peer];
            let acknowledged = process.as_ref().and_then(|process| process.seen.get(&id));
            met.get(&id).is_some_and(|run| *run > runs)
                || acknowledged.is_some_and(|(_, seen)| *seen > position)
        };
        let witness = self.reachable_peers(id).into_iter().find(knows_better);
        let (_, incarnation) = Admission::<H>::begin(record, BTreeMap::new(), token);
        let is_refused = !self.probe_peers(id, incarnation, position).is_empty();
        Property::StaleDirectoryRefused.require(is_refused || witness.is_none(), || {
            format!("{witness:?} admits a stale directory of {id}")
        })?;
        Ok(true)
    }

    /// Lets `id` exchange handshakes with a stranger in the place of each peer in turn. The strangers have met all
    /// members of their own cluster. Each is tried as this release and as 0.1.0, and with `id` removed there.
    pub(super) fn cross_addresses(&mut self, id: NodeId) -> Result<bool, Violation> {
        let Some(Process { admission, incarnation, position, apply, .. }) = self.process(id) else {
            return Ok(false);
        };
        let roster = apply.roster();
        let foreign = Incarnation { directory: 3, generation: 1, token: 1 };
        let (claim, voters) = (admission.claim(*incarnation, *position), &roster.configuration.voters);
        for peer in roster.configuration.members().filter(|peer| *peer != id) {
            let mut record = Record::new(Identity { cluster: 1, member: peer }, foreign.directory);
            record.others.extend(self.members().chain([id]).map(|member| (member, foreign)));
            let mut stranger = Admission::<H>::begin(record, BTreeMap::new(), foreign.token).0;
            let answer = admission.clone().answer(&stranger.claim(foreign, *position), false);
            let mut is_harmless = !matches!(answer, Answer::Accepted(_));
            let has_quorum = !claim.met.is_empty()
                && 2 * voters.iter().filter(|voter| **voter != peer).count() > voters.len();
            let old_claim = Claim { met: BTreeMap::new(), ..claim.clone() };
            for (claim, is_removed) in
                [(&claim, false), (&claim, true), (&old_claim, false), (&old_claim, true)]
            {
                is_harmless &= match stranger.answer(claim, is_removed) {
                    Answer::Accepted(_) => false,
                    Answer::Stranger | Answer::WrongReceiver => true,
                    Answer::Refused { is_proven, .. } | Answer::Removed { is_proven } => {
                        !has_quorum || !admission.clone().hear(peer, is_proven, &roster.configuration)
                    }
                };
            }
            Property::StrangerHarmless
                .require(is_harmless, || format!("{id} mistook a member of another cluster for {peer}"))?;
        }
        Ok(true)
    }

    /// Makes sure that this run of `from` has a connection to `to`. Returns whether it has one.
    pub(super) fn connect(&mut self, from: NodeId, run: u64, to: NodeId) -> Result<bool, Violation> {
        let receiver = self.process(to).expect("it runs");
        if receiver.apply.roster().has_lost(from) {
            self.retire(from);
            return Ok(false);
        }
        if receiver.connections.contains(&(from, run)) {
            return Ok(true);
        }
        // A process that has ended opens no connection.
        let sender = self.servers.get(&from).filter(|sender| sender.directory.runs == run);
        let Some(sender) = sender.and_then(|sender| sender.process.as_ref()) else { return Ok(false) };
        let claim = sender.admission.claim(sender.incarnation, sender.position);
        let level = self.servers[&from].release.max_level();
        let receiver = self.server_mut(to).expect("it runs");
        receiver.make_room_for(from);
        let Server { directory, met, process: Some(process), .. } = receiver else { unreachable!("it runs") };
        let answer = process.admission.answer(&claim, false);
        let is_admitted =
            matches!(answer, Answer::Accepted(permit) if process.admission.enter(&claim, permit));
        Property::OwnDirectoryAdmitted.require(is_admitted, || format!("{to} refuses {from}: {answer:?}"))?;
        directory.record.clone_from(process.admission.record());
        process.connections.insert((from, run));
        met.insert(from, run);
        self.step(to, Input::PeerLevel(from, level)).map(|()| true)
    }

    pub(super) fn crash(&mut self, id: NodeId, keep: usize) -> bool {
        let Some(server) = self.server_mut(id) else { return false };
        let Some(process) = server.process.take() else { return false };
        server.directory.disk.crash::<FaithfulDisk>(keep);
        // The positions and the timers are not synced either, so they share the fate of the log's tail.
        if keep > 0 {
            server.directory.positions.clone_from(process.admission.positions());
            server.directory.timers = process.host.saved_timers();
        }
        self.checker.abandon(id);
        for watch in self.watches.values_mut() {
            watch.stream.take_if(|(at, _)| *at == id);
        }
        self.forwarded.retain(|(at, _), _| *at != id);
        true
    }

    /// Stops a member for good.
    pub(super) fn retire(&mut self, id: NodeId) {
        self.crash(id, 0);
        self.servers.remove(&id);
        self.retired.insert(id);
    }

    pub(super) fn copy(&mut self, id: NodeId) -> bool {
        let Some(server) = self.server_mut(id) else { return false };
        server.copy = Some(Directory { disk: server.directory.disk.backed_up(), ..server.directory.clone() });
        true
    }

    /// Forwards more proposals to the leader than it remembers, as release 0.1.0 numbers them.
    pub(super) fn run_old_release(&mut self, id: NodeId, first_id: u64) -> Result<bool, Violation> {
        let is_stopped = self.servers.get(&id).is_some_and(|server| server.process.is_none());
        let Some(to) = self.leader().filter(|_| is_stopped) else { return Ok(false) };
        let term = self.host(to).expect("it leads").replica().node().term();
        let command = Bytes::from(to_bytes(&Command::new(Op::NoOp)));
        for number in 0..=u64::from(self.settings.limits.remembered_forwards_max) {
            let forward =
                Forward::Propose { request: RequestId(first_id + number), term, command: command.clone() };
            let process = self.process_mut(to).expect("it leads");
            process.seen.entry(id).or_default().0 = process.clock;
            self.step(to, Input::Packet(Packet::Forward { from: id, to, forward }))?;
        }
        Ok(true)
    }
}
