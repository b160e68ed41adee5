//! Every state that a member's store can reach with a given log, computed once for the watch model.
//!
//! Watchers only read a store. So a state of the watch model names a store by its number, and copies no store.

use std::fmt;

use dkv::kv::{Revision, View};
use dkv::machine::{Meta, ReferenceEngine, Sizes, Snapshot};

use super::reference::IN_MEMORY;
use super::script::{self, Member};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Apply(&'static str),
    Sweep,
    /// Loads a snapshot that another member took after this entry.
    Load(&'static str),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Apply(text) => write!(f, "applies `{text}`"),
            Step::Sweep => write!(f, "sweeps one change"),
            Step::Load(text) => write!(f, "loads a snapshot that ends with `{text}`"),
        }
    }
}

pub(super) struct Store {
    pub(super) machine: Member,
    pub(super) meta: Meta,
    pub(super) revision: Revision,
    /// What it can do next, and the number of the resulting store.
    pub(super) steps: Vec<(Step, usize)>,
}

/// Lists every store that entries, sweeps and snapshots can lead to, breadth first. The first one has applied
/// `prefix`. The others have gone on with `log`.
pub(super) fn reachable(prefix: &[&str], log: &[&'static str], sizes: Sizes) -> Vec<Store> {
    let mut leader = Member::open(ReferenceEngine::with_sizes(sizes));
    for text in prefix {
        script::apply(&mut leader, text);
    }
    let mut machines = vec![leader.clone()];
    let mut stores = Vec::new();
    let snapshot_after = |text: &&str| {
        script::apply(&mut leader, text);
        Snapshot::from_bytes(&leader.snapshot().expect(IN_MEMORY))
    };
    let snapshots: Vec<_> = log.iter().map(snapshot_after).collect();
    while let Some(machine) = machines.get(stores.len()).cloned() {
        let meta = Meta::of(machine.engine()).expect(IN_MEMORY);
        let mut steps: Vec<(Step, usize)> = Vec::new();
        let mut add = |step: Step, change: &dyn Fn(&mut Member)| {
            let mut next = machine.clone();
            change(&mut next);
            let number = machines.iter().position(|known| *known == next).unwrap_or(machines.len());
            if number == machines.len() {
                machines.push(next);
            }
            // A step that changes nothing, or has the result of another step, would add no state.
            if number != stores.len() && steps.iter().all(|(_, known)| *known != number) {
                steps.push((step, number));
            }
        };
        let applied = machine.applied().index.0 as usize - prefix.len();
        if let Some(text) = log.get(applied) {
            add(Step::Apply(text), &|next| drop(script::apply(next, text)));
        }
        if let Some(compacted) = meta.compacted {
            add(Step::Sweep, &|next| _ = next.sweep(compacted, 1).expect(IN_MEMORY));
        }
        for (text, snapshot) in log.iter().zip(&snapshots).skip(applied) {
            // The history model reports a snapshot that a bug has made invalid.
            if let Ok(snapshot) = snapshot {
                add(Step::Load(text), &|next| next.restore(snapshot.clone()).expect(IN_MEMORY));
            }
        }
        stores.push(Store { revision: machine.engine().position().revision, machine, meta, steps });
    }
    stores
}
