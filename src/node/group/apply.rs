//! The thread that applies committed entries, and publishes views of the store and the roster.

use std::sync::Arc;

use super::pulse::Pulse;
use super::snapshot_worker::Job;
use crate::codec::kv::ApplyError;
use crate::handoff::{Publisher, Receiver, Sender, block_on};
use crate::host::metadata::Roster;
use crate::host::{ApplyWork, Input, ReplicaInput};
use crate::kv::{Engine, SESSION_TTL_ENTRIES, View};
use crate::machine::{Machine, Response, Snapshot};
use crate::node::error::ServerError;
use crate::node::monitor::metrics::Metrics;
use crate::node::storage::applied_hint::AppliedHint;
use crate::node::storage::disk::{Disk, DiskFile};
use crate::node::storage::engine::SharedEngine;
use crate::node::storage::snapshots::Snapshots;
use crate::raft::{Bytes, Configuration, Durable, Entry, EntryId, Index, Payload, SnapshotMeta};

/// The host learns of the store's size whenever that crosses a multiple of this.
const SIZE_STEP_BYTES: u64 = 1 << 20;

/// How many changes one step of the sweep removes. Entries wait meanwhile, for a few milliseconds.
const SWEEP_CHANGES: usize = 4096;

/// The state machine of a server.
pub(crate) type ServerStore = Machine<SharedEngine>;

/// Restores the store from the latest snapshot and the entries up to `committed`. Also returns the configuration there.
///
/// # Errors
/// The snapshot is missing or corrupt, or an entry cannot be applied.
pub(crate) fn restore<D: Disk>(
    files: &Snapshots<D>,
    durable: &Durable<Bytes>,
    committed: EntryId,
) -> Result<(ServerStore, Configuration), ServerError> {
    let mut store: ServerStore = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
    if durable.snapshot.last.index > Index::ZERO {
        load(&mut store, files, &durable.snapshot)?;
    }
    for entry in durable.committed_up_to(committed) {
        store.apply_entry(entry)?;
    }
    Ok((store, durable.configuration_after(committed).clone()))
}

/// Replaces the content of the store by a snapshot. After an error the store is unchanged.
fn load<D: Disk>(
    store: &mut ServerStore,
    files: &Snapshots<D>,
    snapshot: &SnapshotMeta,
) -> Result<(), ServerError> {
    let content = files.load(snapshot, |more| Snapshot::read(more));
    let content = content.map_err(|source| ServerError::Snapshot { last: snapshot.last, source })?;
    Ok(store.restore(content).map_err(ApplyError::Engine)?)
}

/// The state of the apply thread.
pub(super) struct Applier<D: Disk, F> {
    pub(super) store: ServerStore,
    pub(super) hint: AppliedHint<F>,
    pub(super) roster: Roster,
    pub(super) files: Snapshots<Arc<D>>,
    pub(super) views: Publisher<Index, SharedEngine>,
    pub(super) rosters: Publisher<Index, Roster>,
    pub(super) jobs: Sender<Job>,
    pub(super) report: Sender<Input>,
    pub(super) metrics: Arc<Metrics>,
}

impl<D: Disk, F: DiskFile> Applier<D, F> {
    /// Runs until the server stops.
    ///
    /// # Errors
    /// An entry or a snapshot cannot be applied. No member may skip one.
    pub(super) fn run(mut self, mut work: Receiver<ApplyWork>, pulse: &Pulse) -> Result<(), ServerError> {
        let mut batch = Vec::new();
        while block_on(work.take(&mut batch)).is_ok() {
            let _busy = pulse.busy();
            let (mut reports, mut snapshots, mut configuration) = (Vec::new(), Vec::new(), None);
            let size_before = self.store.engine().size_bytes();
            for work in batch.drain(..) {
                match work {
                    ApplyWork::Load(snapshot) => {
                        load(&mut self.store, &self.files, &snapshot)?;
                        configuration = Some(snapshot.configuration.clone());
                        let last = snapshot.last.index;
                        reports.push(Input::Report(ReplicaInput::Applied { last, responses: Vec::new() }));
                    }
                    ApplyWork::Sweep(compacted) => {
                        let is_complete =
                            self.store.sweep(compacted, SWEEP_CHANGES).map_err(ApplyError::Engine)?;
                        reports.push(Input::Swept { is_complete });
                    }
                    ApplyWork::Entries { entries, wants_responses, snapshot } => {
                        let mut responses = Vec::new();
                        for entry in &entries {
                            pulse.beat();
                            let response = self.apply(entry)?.filter(|_| wants_responses);
                            responses.extend(response.map(|response| (entry.id, response)));
                            if let Payload::Configuration(next) = &entry.payload {
                                configuration = Some(next.clone());
                            }
                        }
                        let last = entries.last().map(|last| last.id.index);
                        reports.extend(
                            last.map(|last| Input::Report(ReplicaInput::Applied { last, responses })),
                        );
                        snapshots
                            .extend(snapshot.map(|members| Job::Write(self.store.engine().view(), members)));
                    }
                }
            }
            let size_bytes = self.store.engine().size_bytes();
            if size_bytes / SIZE_STEP_BYTES != size_before / SIZE_STEP_BYTES {
                drop(self.report.push(Input::StoreSize(size_bytes)));
            }
            self.publish(configuration);
            let machine = self.store.take_report().map_err(ApplyError::Engine)?.map(Input::Machine);
            if machine.into_iter().chain(reports).any(|report| self.report.push(report).is_err()) {
                return Ok(());
            }
            // The replica must learn that entries are applied before it learns of a snapshot that holds them.
            snapshots.into_iter().for_each(|snapshot| drop(self.jobs.push(snapshot)));
        }
        Ok(())
    }

    /// Applies an entry, and counts what it does to leases.
    fn apply(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        let before = self.store.engine().lease_count();
        let response = self.store.apply_entry(entry)?;
        if let (Payload::Command(command), Some(response)) = (&entry.payload, &response) {
            self.metrics.leases.add(command, &response.outcome, before, self.store.engine().lease_count());
        }
        Ok(response)
    }

    /// Publishes the roster, then the view. A client that is told of an applied entry finds it in both.
    fn publish(&mut self, configuration: Option<Arc<Configuration>>) {
        let applied = self.store.applied();
        self.hint.set(applied);
        if self.roster.update(configuration.as_deref(), self.store.engine().members()) {
            self.rosters.publish(applied.index, self.roster.clone());
            drop(self.report.push(Input::Roster(self.roster.clone())));
        }
        self.views.publish(applied.index, self.store.engine().view());
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::handoff::{queue, watch};
    use crate::node::storage::disk::simulated::SimulatedDisk;
    use crate::raft::Term;

    fn count<T>(mut queue: Receiver<T>) -> usize {
        let mut all = Vec::new();
        let _ = queue.poll_take(&mut Context::from_waker(Waker::noop()), &mut all);
        all.len()
    }

    /// Does this work as one batch. Returns whether it succeeded, the number of reports, and the number of snapshots.
    fn outcome(work: Vec<ApplyWork>) -> (bool, usize, usize) {
        let disk = Arc::new(SimulatedDisk::new());
        let store: ServerStore = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        let ((apply, batch), (jobs, snapshots), (report, reports)) = (queue(9), queue(9), queue(9));
        work.into_iter().for_each(|work| assert!(apply.push(work).is_ok()));
        drop(apply);
        let (views, rosters) =
            (watch(Index::ZERO, store.engine().clone()).0, watch(Index::ZERO, Roster::default()).0);
        let (hint, _) = AppliedHint::open(&disk, 1).expect("the disk works");
        let (files, roster) = (Snapshots::new(disk), Roster::default());
        let ended =
            Applier { store, hint, roster, files, views, rosters, jobs, report, metrics: Arc::default() }
                .run(batch, &Pulse::default());
        (ended.is_ok(), count(reports), count(snapshots))
    }

    /// Otherwise the replica could learn of the snapshot while later work of the batch is still being done.
    #[test]
    fn a_snapshot_is_written_when_its_entries_are_reported() {
        let first = EntryId::new(Term(1), Index(1));
        let with_snapshot = || ApplyWork::Entries {
            entries: vec![Entry { id: first, payload: Payload::Noop }],
            wants_responses: false,
            snapshot: Some(Configuration::default()),
        };
        assert_eq!(outcome(vec![with_snapshot()]), (true, 1, 1));
        let missing = ApplyWork::Load(SnapshotMeta { last: first, ..SnapshotMeta::default() });
        assert_eq!(
            outcome(vec![with_snapshot(), missing]),
            (false, 0, 0),
            "what is not reported is not written"
        );
    }
}
