//! Records the inputs of every member in order, so that a checker can repeat them on its own copies.
//!
//! Members are deterministic, so equal inputs give equal steps.
//! [`Options::keep_given`](super::Options::keep_given) enables the record and [`Cluster::take_given`] returns
//! it. It omits the reports of work done within a step, which a copy produces itself. It also omits disk
//! swaps, because no member starts from a swapped disk.

use alloc::vec::Vec;
use core::fmt;

use super::member::InputOf;
use super::trace::Event;
use super::{Cluster, Policies, Worker};
use crate::core::raft::NodeId;
use crate::core::replica::StateMachine;

/// One item of the input trace: an event at a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Given<M: StateMachine> {
    /// The member restarts from its disk.
    Start,
    /// The replica receives an input. Before `Persisted(n)`, the disk has synced `n` writes.
    Input(InputOf<M>),
    /// The worker runs its next job.
    Work(Worker),
    /// The member crashes, and this many of its unsynced writes survive.
    Crash(usize),
}

impl<M: StateMachine> fmt::Display for Given<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Given::Start => Event::Start.fmt(f),
            Given::Input(input) => Event::of(input).fmt(f),
            Given::Work(worker) => write!(f, "{} worker runs", worker.name()),
            Given::Crash(kept) => Event::Crash(*kept).fmt(f),
        }
    }
}

impl<M: StateMachine, P: Policies> Cluster<M, P> {
    /// Takes the input trace since the last call. It is empty unless
    /// [`Options::keep_given`](super::Options::keep_given) is set.
    pub fn take_given(&mut self) -> Vec<(NodeId, Given<M>)> {
        core::mem::take(&mut self.given)
    }

    pub(super) fn note_given(&mut self, id: NodeId, given: impl FnOnce() -> Given<M>) {
        if self.options.keep_given {
            self.given.push((id, given()));
        }
    }
}
