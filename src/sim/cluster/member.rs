//! One simulated member: a replica, its state machine, its disk, and the executor that connects them.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::backlog::{Backlog, Work, Worker};
use super::disk::{Disk, SnapshotFile};
use super::{Packet, Policies, ReplicaPacket};
use crate::core::codec::{self, DecodeError, crc32c};
use crate::core::raft::{
    Bytes, Configuration, Entry, EntryId, Index, Limits, Message, NodeId, Payload, Timer,
};
use crate::core::replica::{Effects, Input, Replica, SnapshotPolicy, StateMachine};

pub(super) type InputOf<M> = Input<<M as StateMachine>::Command, <M as StateMachine>::Response>;
type EffectsOf<M> = Effects<<M as StateMachine>::Command, <M as StateMachine>::Response>;

/// The replica type of a cluster with state machine `M` and policies `P`.
pub type ReplicaOf<M, P> =
    Replica<<M as StateMachine>::Command, <M as StateMachine>::Response, <P as Policies>::Rules>;

/// Why a member stopped or cannot restart. `F` is the state machine's [`Fault`](StateMachine::Fault).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberError<F> {
    /// The state machine failed.
    Machine(F),
    /// The disk has no file for the snapshot that ends at this entry.
    SnapshotMissing(EntryId),
    /// The snapshot file cannot be decoded.
    SnapshotMalformed(DecodeError),
    /// The snapshot file holds another snapshot.
    WrongSnapshot {
        /// The last entry according to the file's name.
        expected: EntryId,
        /// The last entry according to its content.
        found: EntryId,
    },
}

impl<F: fmt::Display> fmt::Display for MemberError<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberError::Machine(fault) => fault.fmt(f),
            MemberError::SnapshotMissing(_) => f.write_str("the snapshot's file is missing"),
            MemberError::SnapshotMalformed(error) => error.fmt(f),
            MemberError::WrongSnapshot { expected, found } => {
                write!(f, "the file of snapshot {expected} holds {found}")
            }
        }
    }
}

impl<F: fmt::Debug + fmt::Display> core::error::Error for MemberError<F> {}

/// One member of a simulated cluster: a replica with its state machine and disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member<M: StateMachine, P: Policies> {
    pub(super) replica: Option<ReplicaOf<M, P>>,
    pub(super) machine: M,
    pub(super) disk: Disk<M::Command>,
    /// What waits to be done; nothing where all is done at once.
    backlog: Option<Box<Backlog<M>>>,
    /// When each timer that is set fires, in the order of [`Timer::ALL`].
    pub(super) deadlines_ms: [Option<u64>; Timer::ALL.len()],
    /// Writes stay unsynced until told otherwise.
    pub(super) disk_is_held: bool,
    /// Why it stopped by itself.
    pub(super) fault: Option<String>,
    /// An earlier state of the disk that somebody kept.
    pub(super) backup: Option<Box<Disk<M::Command>>>,
    /// What the member finds in place of its disk when it starts again.
    pub(super) found: Option<Box<Disk<M::Command>>>,
    /// How fast its clock runs.
    pub(super) clock_permille: u64,
    /// The last entry that it had applied when it crashed, if such a mark is kept.
    committed: Option<EntryId>,
}

/// The rate of a clock that is right.
pub(super) const REAL_TIME_PERMILLE: u64 = 1000;

impl<M: StateMachine, P: Policies> Member<M, P> {
    /// Creates a stopped member with this disk. With `late_work`, background jobs wait for
    /// [`work`](Member::work).
    #[must_use]
    pub fn new(disk: Disk<M::Command>, late_work: bool) -> Member<M, P> {
        Member {
            replica: None,
            machine: M::default(),
            disk,
            backlog: late_work.then(Box::default),
            deadlines_ms: [None; Timer::ALL.len()],
            disk_is_held: false,
            fault: None,
            backup: None,
            found: None,
            clock_permille: REAL_TIME_PERMILLE,
            committed: None,
        }
    }

    /// Sets whether the member keeps an applied-index hint across crashes. See
    /// [`Options::keeps_commit`](super::Options::keeps_commit).
    #[must_use]
    pub fn remembering(self, keeps_commit: bool) -> Member<M, P> {
        Member { committed: keeps_commit.then_some(EntryId::ZERO), ..self }
    }

    /// Returns the replica, or `None` if the member is down.
    #[must_use]
    pub fn replica(&self) -> Option<&ReplicaOf<M, P>> {
        self.replica.as_ref()
    }

    /// Returns the state machine. It is empty between a crash and the restart.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the disk.
    #[must_use]
    pub fn disk(&self) -> &Disk<M::Command> {
        &self.disk
    }

    /// Returns the error that stopped the member or prevented its restart, if there was one.
    #[must_use]
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Returns the deadline of the next timer to fire, and that timer.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<(u64, Timer)> {
        let set = self.deadlines_ms.iter().zip(Timer::ALL);
        set.filter_map(|(deadline, timer)| Some(((*deadline)?, timer))).min()
    }

    /// Returns whether the member's data directory was replaced by an empty or stale one.
    #[must_use]
    pub fn has_lost_disk(&self) -> bool {
        self.found.is_some()
    }

    /// Bootstraps an initial member, and returns the effects of its start. Its disk must hold a
    /// [genesis](crate::core::raft::Durable::genesis) state.
    pub fn found(&mut self, id: NodeId, limits: Limits, snapshots: SnapshotPolicy) -> EffectsOf<M> {
        let (replica, effects) = Replica::bootstrap(id, limits, snapshots, self.disk.synced());
        self.replica = Some(replica);
        effects
    }

    /// Passes an input to the replica and returns the effects, or `None` if the member is down.
    pub fn step(&mut self, input: InputOf<M>) -> Option<EffectsOf<M>> {
        self.replica.as_mut().map(|replica| replica.step(input))
    }

    /// Syncs up to `count` of the oldest unsynced writes. Returns how many it synced.
    pub fn sync(&mut self, count: usize) -> usize {
        let count = self.disk.sync::<P::Disk>(count);
        self.disk.remove_snapshots(self.machine.applied());
        count
    }

    /// Discards the staged chunks of an incoming snapshot, to simulate their corruption.
    pub fn lose_staged(&mut self) {
        self.disk.lose_staged();
    }

    /// Returns whether `worker` has a queued job.
    #[must_use]
    pub fn has_work(&self, worker: Worker) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| match worker {
            Worker::Machine => !backlog.machine.is_empty(),
            Worker::Files => !backlog.files.is_empty(),
        })
    }

    /// Runs the next job of `worker`, and appends any resulting input to `reports`. Returns whether there was
    /// a job.
    pub fn work(&mut self, worker: Worker, reports: &mut VecDeque<InputOf<M>>) -> bool {
        let Some(backlog) = &mut self.backlog else { return false };
        match worker {
            Worker::Machine => match backlog.machine.pop_front() {
                Some(work) => self.do_work(work, reports),
                None => return false,
            },
            Worker::Files => match backlog.files.pop_front() {
                Some((file, report)) => {
                    file.into_iter().for_each(|file| self.disk.keep_snapshot(file));
                    reports.push_back(report);
                }
                None => return false,
            },
        }
        true
    }

    /// Carries out the effects on the disk, the network and the state machine, in the order that [`Effects`]
    /// requires.
    ///
    /// Packets go to `send`. Work that completes at once appends its resulting input to `reports`. The caller
    /// handles timers and answers.
    pub fn execute(
        &mut self,
        id: NodeId,
        effects: &mut EffectsOf<M>,
        reports: &mut VecDeque<InputOf<M>>,
        mut send: impl FnMut(Packet<M>),
    ) {
        if let Some(write) = effects.write.take() {
            self.disk.write::<P::Disk>(write);
        }
        for envelope in core::mem::take(&mut effects.messages) {
            let chunk = match &envelope.message {
                Message::InstallSnapshot { snapshot, offset, length } => {
                    // A file that is gone was replaced by a newer one, which the leader will send.
                    let Some(file) = self.disk.snapshot(snapshot.last) else { continue };
                    let start = usize::try_from(*offset).expect("files are in memory");
                    Some(Bytes::from(&file[start..start + *length as usize]))
                }
                _ => None,
            };
            send(ReplicaPacket::Raft { envelope, chunk });
        }
        if !effects.forwards.is_empty() {
            effects
                .forwards
                .drain(..)
                .for_each(|(to, forward)| send(ReplicaPacket::Forward { from: id, to, forward }));
        }
        if let Some((stage, chunk)) = effects.stage.take() {
            self.disk.stage(&stage, &chunk);
        }
        if let Some(snapshot) = effects.install.take() {
            let file = self.disk.verify(&snapshot);
            let last = snapshot.last;
            let report =
                if file.is_some() { Input::SnapshotInstalled(last) } else { Input::SnapshotRejected(last) };
            self.report_file(file, report, reports);
        }
        if let Some(snapshot) = effects.load.take() {
            self.hand_over(Work::Load(snapshot.last), reports);
        }
        if !effects.apply.is_empty() {
            let log = self.replica.as_ref().expect("effects come from a running replica").node().log();
            let entries = log.range(effects.apply.after, effects.apply.to);
            let wants_responses = effects.wants_responses;
            if let Some(backlog) = &mut self.backlog {
                // The log may have dropped them by then.
                let entries = entries.cloned().collect();
                backlog.machine.push_back(Work::Apply { entries, wants_responses });
            } else {
                let applied = apply(&mut self.machine, entries, wants_responses);
                self.report(applied, reports);
            }
        }
        if effects.take_snapshot {
            let node = self.replica.as_ref().expect("effects come from a running replica").node();
            // It is taken when all that was handed out is applied.
            let configuration = node.log().configuration_at(node.handed_index()).clone();
            self.hand_over(Work::Snapshot(configuration), reports);
        }
        self.stop_if_faulty(reports);
    }

    fn hand_over(&mut self, work: Work<M::Command>, reports: &mut VecDeque<InputOf<M>>) {
        match &mut self.backlog {
            Some(backlog) => backlog.machine.push_back(work),
            None => self.do_work(work, reports),
        }
    }

    fn do_work(&mut self, work: Work<M::Command>, reports: &mut VecDeque<InputOf<M>>) {
        match work {
            Work::Apply { entries, wants_responses } => {
                let applied = apply(&mut self.machine, &entries, wants_responses);
                self.report(applied, reports);
            }
            Work::Load(last) => {
                let loaded = self.load(last);
                self.disk.remove_snapshots(self.machine.applied());
                let loaded = loaded.map(|()| Input::Applied { last: last.index, responses: Vec::new() });
                self.report(loaded, reports);
            }
            Work::Snapshot(configuration) => match self.write_snapshot(&configuration) {
                Ok((file, written)) => self.report_file(Some(file), written, reports),
                Err(fault) => self.fault = Some(fault.to_string()),
            },
        }
        self.stop_if_faulty(reports);
    }

    fn report(
        &mut self,
        done: Result<InputOf<M>, MemberError<M::Fault>>,
        reports: &mut VecDeque<InputOf<M>>,
    ) {
        match done {
            Ok(report) => reports.push_back(report),
            Err(fault) => self.fault = Some(fault.to_string()),
        }
    }

    fn report_file(
        &mut self,
        file: Option<SnapshotFile>,
        report: InputOf<M>,
        reports: &mut VecDeque<InputOf<M>>,
    ) {
        if let Some(backlog) = &mut self.backlog {
            return backlog.files.push_back((file, report));
        }
        file.into_iter().for_each(|file| self.disk.keep_snapshot(file));
        reports.push_back(report);
    }

    /// A member whose state machine failed stops, and says nothing more.
    fn stop_if_faulty(&mut self, reports: &mut VecDeque<InputOf<M>>) {
        if self.fault.is_some() {
            self.stop();
            reports.clear();
        }
    }

    fn stop(&mut self) {
        self.replica = None;
        self.deadlines_ms = [None; Timer::ALL.len()];
        self.backlog.iter_mut().for_each(|backlog| **backlog = Backlog::default());
    }

    /// The snapshot file: where it ends, the configuration there, then the state machine.
    fn write_snapshot(
        &mut self,
        configuration: &Configuration,
    ) -> Result<(SnapshotFile, InputOf<M>), MemberError<M::Fault>> {
        let last = self.machine.applied();
        let state = self.machine.snapshot().map_err(MemberError::Machine)?;
        let file = codec::packet::snapshot_file(last, configuration, &state);
        let size_bytes = file.len() as u64;
        let checksum = crc32c(&file);
        Ok(((last, Bytes::from(file)), Input::SnapshotWritten { last, size_bytes, checksum }))
    }

    /// Replaces the state machine by the snapshot that ends at `last`.
    pub(super) fn load(&mut self, last: EntryId) -> Result<(), MemberError<M::Fault>> {
        let file = self.disk.snapshot(last).ok_or(MemberError::SnapshotMissing(last))?;
        let (found, _, state) =
            codec::packet::open_snapshot_file(file).map_err(MemberError::SnapshotMalformed)?;
        if found != last {
            return Err(MemberError::WrongSnapshot { expected: last, found });
        }
        self.machine.restore(state).map_err(MemberError::Machine)?;
        assert_eq!(self.machine.applied(), last, "a snapshot must end at the entry in its name");
        Ok(())
    }

    /// Crashes the member. Its `keep` oldest unsynced writes survive.
    pub fn crash(&mut self, keep: usize) {
        self.stop();
        if let Some(committed) = &mut self.committed {
            // One that is down has applied nothing since.
            *committed = self.machine.applied().max(*committed);
        }
        self.machine = M::default();
        self.disk.crash::<P::Disk>(keep);
    }

    /// Returns the applied index that the member would have after a restart. It covers the snapshot and the
    /// later entries that are known to be committed.
    #[must_use]
    pub fn restored_index(&self) -> Index {
        let synced = self.disk.synced();
        let known = self.committed.into_iter().flat_map(|committed| synced.committed_up_to(committed));
        known.last().map_or(synced.snapshot.last.index, |entry| entry.id.index)
    }

    /// [`Member::try_restart`], with the error as a message.
    ///
    /// # Errors
    /// As for [`Member::try_restart`].
    pub fn restart(
        &mut self,
        id: NodeId,
        limits: Limits,
        snapshots: SnapshotPolicy,
    ) -> Result<EffectsOf<M>, String> {
        self.try_restart(id, limits, snapshots).map_err(|error| error.to_string())
    }

    /// Restarts the member from its disk, and returns the effects of its start.
    ///
    /// The state machine is volatile. It is rebuilt from the snapshot and the later entries that are known to
    /// be committed.
    ///
    /// # Errors
    /// The snapshot file is missing or invalid, or an entry cannot be applied. The member stays down.
    pub fn try_restart(
        &mut self,
        id: NodeId,
        limits: Limits,
        snapshots: SnapshotPolicy,
    ) -> Result<EffectsOf<M>, MemberError<M::Fault>> {
        let last = self.disk.synced().snapshot.last;
        self.machine = M::default();
        if last.index > Index::ZERO {
            self.load(last)?;
        }
        let synced = self.disk.synced();
        if let Some(committed) = self.committed {
            apply(&mut self.machine, synced.committed_up_to(committed), false)?;
        }
        let applied = self.machine.applied().index;
        let (replica, effects) = Replica::restore(id, limits, snapshots, synced, applied);
        self.replica = Some(replica);
        Ok(effects)
    }
}

/// Applies entries in their order, and reports that.
fn apply<'a, M: StateMachine>(
    machine: &mut M,
    entries: impl IntoIterator<Item = &'a Entry<M::Command>>,
    wants_responses: bool,
) -> Result<InputOf<M>, MemberError<M::Fault>>
where
    M::Command: 'a,
{
    let mut responses = Vec::new();
    for entry in entries {
        let applied = match &entry.payload {
            Payload::Command(command) => machine.apply(entry.id, command).map(Some),
            Payload::Noop | Payload::Configuration(_) => machine.skip(entry.id).map(|()| None),
        };
        let response = applied.map_err(MemberError::Machine)?;
        if wants_responses && let Some(response) = response {
            responses.push((entry.id, response));
        }
    }
    Ok(Input::Applied { last: machine.applied().index, responses })
}
