//! Background work of a simulated member: applying entries and writing snapshot files.
//!
//! A server does this work on separate threads, each in order and without waiting for the others. With
//! [`Options::late_work`](super::Options::late_work), a simulated member queues the work here until
//! [`Cluster::work`](super::Cluster::work) runs it. A snapshot file exists once its completion is reported;
//! an earlier crash loses it. Chunks are read and staged at once, because the links already delay them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::disk::SnapshotFile;
use super::member::InputOf;
use crate::core::raft::{Configuration, Entry, EntryId};
use crate::core::replica::StateMachine;

/// A background thread of a server, simulated as a queue of jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Worker {
    /// Applies entries, restores the state machine from snapshots, and takes snapshots of it.
    Machine,
    /// Makes snapshot files durable.
    Files,
}

impl Worker {
    /// All workers, in declaration order.
    pub const ALL: [Worker; 2] = [Worker::Machine, Worker::Files];

    /// Returns the variant's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Worker::Machine => "machine",
            Worker::Files => "files",
        }
    }
}

/// Something that concerns the state machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Work<C> {
    /// Apply these entries.
    Apply { entries: Vec<Entry<C>>, wants_responses: bool },
    /// Become what the snapshot that ends here says.
    Load(EntryId),
    /// Take a snapshot, in which this is the configuration.
    Snapshot(Configuration),
}

/// What a member has been asked to do and has not reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Backlog<M: StateMachine> {
    pub(super) machine: VecDeque<Work<M::Command>>,
    /// Files on their way to the disk, and what will be reported of them.
    pub(super) files: VecDeque<(Option<SnapshotFile>, InputOf<M>)>,
}

impl<M: StateMachine> Default for Backlog<M> {
    fn default() -> Backlog<M> {
        Backlog { machine: VecDeque::new(), files: VecDeque::new() }
    }
}
