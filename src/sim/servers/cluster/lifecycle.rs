//! How simulated servers start, connect, crash and retire.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::codec::to_bytes;
use crate::core::host::admission::{
    Admission, Answer, Claim, Identity, Incarnation, LogPosition, Record, Refusal,
};
use crate::core::host::{Input, Packet, Rules};
use crate::core::kv::{Command, Op};
use crate::core::raft::{Bytes, Durable, NodeId, RequestId};
use crate::core::replica::Forward;
use crate::core::state_machine;
use crate::sim::cluster::disk::FaithfulDisk;
use crate::sim::servers::checker::Checker;
use crate::sim::servers::properties::{Property, Violation};
use crate::sim::servers::server::{Directory, Process, Server};
use crate::sim::servers::start::Start;
use crate::sim::servers::{Action, Engine, Release, Settings, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// Starts the initial members. `engine` is empty, and `seed` gives each member its random number.
    #[must_use]
    pub fn new(settings: Settings, engine: E, seed: u64) -> Self {
        let mut cluster = Cluster {
            releases: (1..).map(NodeId).zip(settings.initial_releases.iter().copied()).collect(),
            on_disk: settings.on_disk.clone(),
            engine: Engine::empty(engine, settings.sizes),
            checker: Checker::new(settings.sizes),
            settings: Arc::new(settings),
            servers: BTreeMap::new(),
            retired: BTreeSet::new(),
            dismissed: BTreeSet::new(),
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            forwarded: BTreeMap::new(),
            watches: BTreeMap::new(),
            streams_opened: 0,
            replies: Vec::new(),
            violation: None,
        };
        let late_member = cluster.settings.late_member;
        for id in cluster.settings.initial_members().filter(|id| Some(*id) != late_member) {
            cluster.perform(Action::Start(id, seed.wrapping_add(id.0 << 40)));
        }
        cluster
    }

    /// Starts a member from its own directory. Returns `false` if it runs, has retired, or cannot read the directory.
    pub(super) fn start(&mut self, id: NodeId, random: u64) -> Result<bool, Violation> {
        if self.process(id).is_some() || self.retired.contains(&id) {
            return Ok(false);
        }
        let release = self.installed(id);
        let is_on_disk = self.on_disk.contains(&id);
        let server =
            self.servers.entry(id).or_insert_with(|| Arc::new(Server::new(id, &self.settings, release)));

        // The start works on a clone, so that a start that fails leaves the directory as it was.
        let mut directory = server.directory.clone();
        let previous = server.release;
        let start = Start { id, settings: &self.settings, empty: &self.engine, release, is_on_disk, random };
        let Some((mut process, effects, report)) = start.on::<H, M>(&mut directory, &mut self.checker)?
        else {
            return Ok(false);
        };
        if let Some((peer, refusal)) = self.probe_peers(id, process.incarnation, process.position).pop() {
            return Err(Property::OwnDirectoryAdmitted.violated(format!("{peer} refuses {id}: {refusal}")));
        }

        // The only voter has no leader to wait for, so it must lead at once or at its first tick.
        let node = process.host.replica().node();
        let is_sole_voter = !node.configuration().is_joint() && node.configuration().voters.iter().eq([&id]);
        Property::Progress.require(
            !is_sole_voter || node.is_leader() || process.host.deadline() == Some(process.clock),
            || format!("{id} is the only voter, and waits for an election timeout"),
        )?;

        process.admission.confirm();
        directory.record = process.admission.record().clone();
        let server = self.server_mut(id).expect("it was inserted");
        server.directory = directory;
        server.release = release;
        server.process = Some(process);

        let max_level = release.max_level();
        if max_level > previous.max_level() {
            self.checker.seen.push(Situation::Upgrade);
        } else if max_level < previous.max_level() {
            self.checker.seen.push(Situation::Rollback);
            self.checker.has_rolled_back = true;
        }
        if release != Release::Old {
            self.checker.always_old.remove(&id);
        } else if self.run_of(id) == Some(1) {
            self.checker.always_old.insert(id);
        }
        if release == Release::Latest {
            self.checker.unready.remove(&id);
        }
        self.execute(id, effects)?;
        if let Some(report) = report {
            self.step(id, report)?;
        }
        if release == Release::Old && id.0 <= self.settings.members {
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

    /// Lets a stopped member ask for admission with a copy of its directory, or with an empty one. It never runs.
    pub(super) fn start_stale(&mut self, id: NodeId, from_copy: bool) -> Result<bool, Violation> {
        let Some(server) = self.servers.get(&id).filter(|server| server.process.is_none()) else {
            return Ok(false);
        };
        let stale =
            if from_copy { server.copy.clone() } else { Some(Directory::new(id, 2, Durable::empty())) };
        let Some(Directory { disk, record, runs, .. }) = stale else { return Ok(false) };
        let position = LogPosition::by(disk.synced());
        let token = !server.directory.runs;

        // A peer can detect the stale directory only if it has met a later run, or has seen a later log position.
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
        let claim = admission.claim(*incarnation, *position);
        let voters = &roster.configuration.voters;
        for peer in roster.configuration.members().filter(|peer| *peer != id) {
            let mut record = Record::new(Identity { cluster: 1, member: peer }, foreign.directory);
            record.others.extend(self.members().chain([id]).map(|member| (member, foreign)));
            let mut stranger = Admission::<H>::begin(record, BTreeMap::new(), foreign.token).0;

            // The member must not admit the stranger.
            let answer = admission.clone().answer(&stranger.claim(foreign, *position), false);
            let mut is_harmless = !matches!(answer, Answer::Accepted(_));

            // Nor may the stranger admit the member. Its refusal must not stop a member that has met its own peers, and
            // has a quorum without this one.
            let has_quorum = !claim.met.is_empty()
                && 2 * voters.iter().filter(|voter| **voter != peer).count() > voters.len();

            // Release 0.1.0 does not list the peers that it has met.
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

        // The receiver tells a removed member of its removal, and that member stops.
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
        let levels = self.servers[&from].release.levels();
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
        self.step(to, Input::PeerLevels(from, levels))?;
        if self.host(to).is_some_and(|host| host.keeps_out(from)) {
            self.checker.seen.push(Situation::OldReleaseKeptOut);
        }
        Ok(true)
    }

    /// Kills a member. Up to `keep` of its unsynced log writes survive. Returns whether it was running.
    pub(super) fn crash(&mut self, id: NodeId, keep: usize) -> bool {
        let Some(server) = self.server_mut(id) else { return false };
        let Some(process) = server.process.take() else { return false };
        server.directory.fill_segments(keep);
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
