//! What gossip and the steward think of the members, for the tasks that show it or act on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::host::Input;
use crate::node::client::Client;
use crate::node::group::driver::Call;
use crate::raft::NodeId;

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
struct Verdicts {
    of_gossip: BTreeMap<NodeId, Liveness>,
    /// The hints that the host has.
    hinted: BTreeSet<NodeId>,
    /// See [`Effect::Dead`](crate::host::Effect::Dead).
    of_steward: BTreeSet<NodeId>,
}

/// The latest verdicts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedVerdicts(Arc<Mutex<Verdicts>>);

impl SharedVerdicts {
    fn lock(&self) -> MutexGuard<'_, Verdicts> {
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

impl Client {
    /// What gossip says of each current member.
    pub(crate) fn liveness(&self) -> BTreeMap<NodeId, Liveness> {
        let (configuration, verdicts) = (self.roster.latest().value.configuration, self.verdicts.lock());
        let of = |id| verdicts.of_gossip.get(&id).copied().unwrap_or(Liveness::Unknown);
        configuration.members().map(|id| (id, of(id))).collect()
    }

    /// The members that this leader is about to replace or evict.
    pub(crate) fn dead_members(&self) -> BTreeSet<NodeId> {
        self.verdicts.lock().of_steward.clone()
    }

    pub(crate) fn is_spare(&self, id: NodeId) -> bool {
        self.roster.latest().value.is_spare(id)
    }

    /// Takes the verdicts of gossip, and tells the host if the dead have changed. An overloaded host is told next time.
    pub(crate) fn report_liveness(&self, liveness: BTreeMap<NodeId, Liveness>) {
        let dead = liveness.iter().filter(|(_, state)| **state == Liveness::Dead);
        let (dead, mut verdicts): (BTreeSet<NodeId>, _) =
            (dead.map(|(id, _)| *id).collect(), self.verdicts.lock());
        verdicts.of_gossip = liveness;
        if dead != verdicts.hinted && self.calls.push(Call::Input(Input::Hints(dead.clone()))).is_ok() {
            verdicts.hinted = dead;
        }
    }

    /// Tells the host which members hold no replica of a data group. Returns whether it will get that.
    pub(crate) fn release(&self, members: BTreeSet<NodeId>) -> bool {
        self.calls.push(Call::Input(Input::Released(members))).is_ok()
    }
}
