//! What gossip and the steward think of the members, for the tasks that show it or act on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::core::raft::NodeId;

/// What gossip says of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    Alive,
    /// It has missed a probe, and can still refute that.
    Suspect,
    Dead,
    /// It has just been added, this member has just started, or it runs a release without gossip.
    Unknown,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Liveness::Alive => "alive",
            Liveness::Suspect => "suspect",
            Liveness::Dead => "dead",
            Liveness::Unknown => "unknown",
        })
    }
}

#[derive(Default)]
pub(crate) struct Verdicts {
    pub(crate) of_gossip: BTreeMap<NodeId, Liveness>,
    /// The hints that the host has.
    pub(crate) hinted: BTreeSet<NodeId>,
    /// See [`Effect::Dead`](crate::core::host::Effect::Dead).
    pub(crate) of_steward: BTreeSet<NodeId>,
    /// See [`Effect::Successors`](crate::core::host::Effect::Successors).
    pub(crate) successors: BTreeSet<NodeId>,
}

/// The latest verdicts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedVerdicts(Arc<Mutex<Verdicts>>);

impl SharedVerdicts {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Verdicts> {
        self.0.lock().expect("no holder panics")
    }

    /// Takes the steward's verdict, and returns the members that are new in it.
    pub(crate) fn set_dead(&self, dead: BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut verdicts = self.lock();
        let new = dead.difference(&verdicts.of_steward).copied().collect();
        verdicts.of_steward = dead;
        new
    }
}
