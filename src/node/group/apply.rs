//! The thread that applies what is committed, and publishes what the store has become, and who takes part.

use std::sync::Arc;

use crate::codec::kv::{apply, read_snapshot};
use crate::handoff::{Publisher, Receiver, Sender, block_on};
use crate::kv::{Engine, Response, SESSION_TTL_ENTRIES, Shipped, Store};
use crate::node::group::driver::Report;
use crate::node::group::snapshot_worker::FileWork;
use crate::node::membership::metadata::Roster;
use crate::node::storage::applied_hint::Mark;
use crate::node::storage::disk::Disk;
use crate::node::storage::engine::SharedEngine;
use crate::node::storage::snapshots::Snapshots;
use crate::raft::{Bytes, Configuration, Durable, Entry, EntryId, Index, Payload, SnapshotMeta};

/// What the store is to do, in this order.
pub(crate) enum Work {
    /// Apply entries, those of consensus too, and have a snapshot written if there is a configuration for it.
    Apply { entries: Vec<Entry<Bytes>>, wants_responses: bool, snapshot: Option<Configuration> },
    /// Become what an installed snapshot says.
    Load(SnapshotMeta),
}

/// The store of a server.
pub(crate) type ServerStore = Store<SharedEngine, Shipped>;

/// The store with which a member starts, and who takes part there: its latest snapshot, and the entries behind it up to one
/// that is known to be committed.
///
/// # Errors
/// The snapshot is missing or damaged, or an entry cannot be applied.
pub(crate) fn begin<D: Disk>(
    snapshots: &Snapshots<D>,
    durable: &Durable<Bytes>,
    committed: EntryId,
) -> Result<(ServerStore, Configuration), String> {
    let mut store: ServerStore = Store::open(SharedEngine::new(SESSION_TTL_ENTRIES));
    if durable.snapshot.last.index > Index::ZERO {
        load(&mut store, snapshots, &durable.snapshot)?;
    }
    for entry in durable.committed_up_to(committed) {
        take(&mut store, entry)?;
    }
    Ok((store, durable.configuration_after(committed).clone()))
}

/// Replaces the content of a store by that of a snapshot.
///
/// # Errors
/// The snapshot is missing or damaged; the store is as it was.
pub(crate) fn load<D: Disk>(
    store: &mut ServerStore,
    snapshots: &Snapshots<D>,
    snapshot: &SnapshotMeta,
) -> Result<(), String> {
    let content = snapshots
        .load(snapshot, |more| read_snapshot(more))
        .map_err(|error| format!("snapshot {}: {error}", snapshot.last))?;
    store.restore(content).map_err(|error| error.to_string())
}

/// Applies the command of an entry and returns the response to it, or passes over an entry of consensus.
///
/// # Errors
/// The entry cannot be applied.
pub(crate) fn take(store: &mut ServerStore, entry: &Entry<Bytes>) -> Result<Option<Response>, String> {
    match &entry.payload {
        Payload::Command(command) => {
            apply(store, entry.id, command).map(Some).map_err(|error| error.to_string())
        }
        Payload::Noop | Payload::Configuration(_) => {
            store.advance(entry.id).map(|()| None).map_err(|error| error.to_string())
        }
    }
}

/// Runs until the server stops.
///
/// # Errors
/// An entry or a snapshot cannot be applied, which none of the others may skip either.
pub(crate) fn run<D: Disk>(
    (mut store, mut mark): (ServerStore, Mark<D::File>),
    mut work: Receiver<Work>,
    snapshots: &Snapshots<Arc<D>>,
    (mut view, mut rosters): (Publisher<Index, SharedEngine>, Publisher<Index, Roster>),
    mut roster: Roster,
    files: &Sender<FileWork>,
    reports: &Sender<Report>,
) -> Result<(), String> {
    let mut batch = Vec::new();
    while block_on(work.take(&mut batch)).is_ok() {
        let (mut done, mut taken, mut configuration) = (Vec::new(), Vec::new(), None);
        for work in batch.drain(..) {
            match work {
                Work::Load(snapshot) => {
                    load(&mut store, snapshots, &snapshot)?;
                    configuration = Some(snapshot.configuration.clone());
                    done.push(Report::Applied { last: snapshot.last.index, responses: Vec::new() });
                }
                Work::Apply { entries, wants_responses, snapshot } => {
                    let mut responses = Vec::new();
                    for entry in &entries {
                        let response = take(&mut store, entry)?;
                        responses.extend(
                            response.filter(|_| wants_responses).map(|response| (entry.id, response)),
                        );
                        if let Payload::Configuration(next) = &entry.payload {
                            configuration = Some(next.clone());
                        }
                    }
                    if let Some(last) = entries.last() {
                        done.push(Report::Applied { last: last.id.index, responses });
                    }
                    if let Some(configuration) = snapshot {
                        taken.push(FileWork::Write(store.engine().view(), configuration));
                    }
                }
            }
        }
        mark.set(store.applied());
        if configuration.is_some() || *store.members() != roster.members {
            let configuration = configuration.map_or(roster.configuration, Arc::unwrap_or_clone);
            roster = Roster { configuration, members: store.members().clone() };
            rosters.publish(store.applied().index, roster.clone());
        }
        // Whoever is told that something is applied finds it in the view; and whoever finds it there, in the roster.
        view.publish(store.applied().index, store.engine().view());
        for report in done {
            if reports.push(report).is_err() {
                return Ok(());
            }
        }
        // Only now: a replica is told of no snapshot with entries that it does not know to be applied.
        taken.into_iter().for_each(|snapshot| drop(files.push(snapshot)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::handoff::{queue, watch};
    use crate::node::storage::disk::simulated::SimulatedDisk;
    use crate::raft::Term;

    fn taken<T>(mut queue: Receiver<T>) -> Vec<T> {
        let mut all = Vec::new();
        let _ = queue.poll_take(&mut Context::from_waker(Waker::noop()), &mut all);
        all
    }

    /// Does this work as one batch. Returns how it ended, how many reports there were, and how many snapshots to write.
    fn outcome(work: Vec<Work>) -> (Result<(), String>, usize, usize) {
        let disk = Arc::new(SimulatedDisk::new());
        let store: ServerStore = Store::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        let ((to_apply, batch), (files, to_files), (reports, reported)) =
            (queue(usize::MAX), queue(usize::MAX), queue(usize::MAX));
        work.into_iter().for_each(|work| assert!(to_apply.push(work).is_ok()));
        drop(to_apply);
        let views = (watch(Index::ZERO, store.engine().clone()).0, watch(Index::ZERO, Roster::default()).0);
        let (mark, _) = Mark::open(&disk, 1).expect("the disk works");
        let ended =
            run((store, mark), batch, &Snapshots::new(disk), views, Roster::default(), &files, &reports);
        (ended, taken(reported).len(), taken(to_files).len())
    }

    /// Otherwise the snapshot could be written, and the replica told, while later work of the batch is still being done.
    #[test]
    fn a_snapshot_is_written_when_its_entries_are_reported() {
        let first = EntryId::new(Term(1), Index(1));
        let with_snapshot = || Work::Apply {
            entries: vec![Entry { id: first, payload: Payload::Noop }],
            wants_responses: false,
            snapshot: Some(Configuration::default()),
        };
        assert_eq!(outcome(vec![with_snapshot()]), (Ok(()), 1, 1));
        let missing = Work::Load(SnapshotMeta { last: first, ..SnapshotMeta::default() });
        let (ended, reports, snapshots) = outcome(vec![with_snapshot(), missing]);
        assert!(ended.is_err());
        assert_eq!((reports, snapshots), (0, 0), "what is not reported is not written");
    }
}
