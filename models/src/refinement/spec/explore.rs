//! Exhausts the abstract cluster alone, with a few replicas and values.
//!
//! The values are finite, so the state space is finite without budgets. A tail may be any arrangement of
//! proposed values, so only the guards of [`Cluster`] limit what a replica accepts. A partition splits the
//! replicas in two, parts may split again, and healing restores all links.
//!
//! Left out: one-way cuts, joining and leaving, changing electorates, and proposing several values at once.
//! `tests/it/refinement/spec.rs` tests their guards, and simulated clusters take all of these steps.

use std::collections::BTreeSet;

use stateright::{Model, Property};

use super::{Action, Cluster, Links, Replica};
use crate::checker::exhaust::{Counters, Exhaustible};

/// The abstract cluster as a stateright model, with bounded replicas and values. The values are 1, 2, … in the order of
/// proposal.
#[derive(Debug)]
pub struct Bounds {
    replicas: usize,
    values: u8,
    counters: Counters,
}

/// A `sometimes` property: its name and its condition.
type Witness = (&'static str, fn(&Bounds, &Cluster<u8>) -> bool);

/// The situations that an exhausted run must reach.
const WITNESSES: [Witness; 6] = [
    ("commits_while_one_is_cut_off", |bounds, cluster| {
        let is_behind = |id: &usize| cluster.replicas[id].prefix < cluster.committed.len();
        cut_off(bounds, cluster).filter(is_behind).count() > 0
    }),
    ("cut_off_replica_has_a_tail", |bounds, cluster| {
        cut_off(bounds, cluster).any(|id| !cluster.replicas[&id].tail.is_empty())
    }),
    ("two_tails_conflict", |_, cluster| {
        let first: BTreeSet<_> =
            cluster.replicas.values().filter_map(|replica| replica.tail.first()).collect();
        first.len() > 1
    }),
    ("proposal_is_lost", |_, cluster| {
        let is_held = |value: &u8| cluster.replicas.values().any(|replica| replica.tail.contains(value));
        !cluster.committed.is_empty() && cluster.open.iter().any(|value| !is_held(value))
    }),
    ("somebody_forgot_what_is_committed", |_, cluster| {
        cluster.replicas.values().any(|replica| replica.prefix == 0) && cluster.committed.len() > 1
    }),
    ("all_is_committed_and_known", |bounds, cluster| {
        let len = usize::from(bounds.values);
        cluster.cuts.is_empty() && cluster.replicas.values().all(|replica| replica.known == len)
    }),
];

impl Bounds {
    /// Replicas `0..replicas` and values `1..=values`.
    #[must_use]
    pub fn new(replicas: usize, values: u8) -> Bounds {
        Bounds { replicas, values, counters: Counters::default() }
    }

    /// The links between the replicas for which `is_inside` holds and all others, in both directions.
    fn between(&self, is_inside: impl Fn(usize) -> bool) -> Links {
        let all = || 0..self.replicas;
        all()
            .flat_map(|from| all().map(move |to| (from, to)))
            .filter(|(from, to)| is_inside(*from) != is_inside(*to))
            .collect()
    }
}

impl<V> Action<V> {
    /// The names of the kinds of actions, for reports.
    pub const KINDS: [&str; 7] = ["lead", "follow", "crash", "cut", "restore", "join", "leave"];

    /// The index of this action's kind in [`Action::KINDS`].
    #[must_use]
    pub fn kind(&self) -> usize {
        match self {
            Action::Lead(..) => 0,
            Action::Follow(..) => 1,
            Action::Crash(..) => 2,
            Action::Cut(..) => 3,
            Action::Restore(..) => 4,
            Action::Join(..) => 5,
            Action::Leave(..) => 6,
        }
    }
}

/// The replicas that are cut off from all others.
fn cut_off(bounds: &Bounds, cluster: &Cluster<u8>) -> impl Iterator<Item = usize> {
    (0..bounds.replicas).filter(|id| bounds.between(|other| other == *id).is_subset(&cluster.cuts))
}

/// Every log that a replica could adopt, in a fixed order.
fn logs(cluster: &Cluster<u8>) -> Vec<Replica<u8>> {
    let mut tails: Vec<Vec<u8>> = vec![Vec::new()];
    let mut grown = 0;
    while let Some(tail) = tails.get(grown).cloned() {
        grown += 1;
        let rest = cluster.open.iter().filter(|value| !tail.contains(value));
        tails.extend(rest.map(|value| [&tail[..], &[*value]].concat()));
    }
    let prefixes = 0..=cluster.committed.len();
    let pairs = prefixes.flat_map(|prefix| (0..=prefix).map(move |known| (prefix, known)));
    pairs
        .flat_map(|(prefix, known)| {
            tails.iter().map(move |tail| Replica { prefix, tail: tail.clone(), known })
        })
        .collect()
}

/// Runs the abstract cluster to convergence. All links are restored. Every replica adopts the longest log that has all
/// committed values. That log is committed, and every replica learns of the commit.
///
/// # Errors
/// One of these steps is not allowed.
pub fn settled(cluster: &Cluster<u8>) -> Result<Cluster<u8>, &'static str> {
    let mut next = cluster.clone();
    next.step(Action::Restore(cluster.cuts.clone()))?;
    let leader = cluster.replicas.iter().max_by_key(|(_, replica)| (replica.prefix, replica.tail.len()));
    let (leader, log) = leader.ok_or("the cluster has no replica")?;
    let tell_all = |next: &mut Cluster<u8>, learned: usize| {
        cluster.replicas.iter().try_for_each(|(id, replica)| {
            let known = replica.known.max(learned);
            next.step(Action::Follow(*id, Replica { known, ..next.replicas[leader].clone() }))
        })
    };
    tell_all(&mut next, 0)?;
    next.step(Action::Lead(*leader, cluster.electorate.clone(), log.tail.len(), Vec::new()))?;
    let all = next.committed.len();
    tell_all(&mut next, all)?;
    Ok(next)
}

impl Model for Bounds {
    type State = Cluster<u8>;
    type Action = Action<u8>;

    fn init_states(&self) -> Vec<Cluster<u8>> {
        vec![Cluster::new(self.replicas)]
    }

    fn actions(&self, cluster: &Cluster<u8>, actions: &mut Vec<Action<u8>>) {
        if !self.counters.expand() {
            return;
        }
        let proposed = cluster.committed.len() + cluster.open.len();
        let logs = logs(cluster);
        for (id, replica) in &cluster.replicas {
            if proposed < usize::from(self.values) {
                let next = u8::try_from(proposed + 1).expect("values are few");
                actions.push(Action::Lead(*id, cluster.electorate.clone(), 0, vec![next]));
            }
            let commits = 1..=replica.tail.len();
            actions.extend(
                commits.map(|count| Action::Lead(*id, cluster.electorate.clone(), count, Vec::new())),
            );
            actions.extend(logs.iter().cloned().map(|log| Action::Follow(*id, log)));
            actions.extend(logs.iter().cloned().map(|log| Action::Crash(*id, log)));
        }
        // Enumerate each partition once, by the side that does not contain replica 0.
        for side in 1..1_u32 << (self.replicas - 1) {
            actions.push(Action::Cut(self.between(|id| id > 0 && side & (1 << (id - 1)) != 0)));
        }
        actions.push(Action::Restore(cluster.cuts.clone()));
    }

    fn next_state(&self, cluster: &Cluster<u8>, action: Action<u8>) -> Option<Cluster<u8>> {
        let kind = action.kind();
        let mut next = cluster.clone();
        next.step(action).ok().filter(|()| next != *cluster)?;
        self.counters.count(kind);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("committed_never_lost", |_, cluster: &Cluster<u8>| cluster.is_safe()),
            Property::always("prefixes_agree", |_, cluster: &Cluster<u8>| {
                cluster.replicas.values().all(|replica| {
                    let next = cluster.committed.get(replica.prefix);
                    replica.known <= replica.prefix && (next.is_none() || next != replica.tail.first())
                })
            }),
            Property::always("healed_replicas_converge", |_, cluster: &Cluster<u8>| {
                settled(cluster).is_ok_and(|settled| {
                    let len = settled.committed.len();
                    let all = Replica { prefix: len, tail: Vec::new(), known: len };
                    settled.committed.starts_with(&cluster.committed)
                        && settled.replicas.values().all(|replica| *replica == all)
                })
            }),
        ];
        properties.extend(WITNESSES.map(|(name, shows)| Property::sometimes(name, shows)));
        properties
    }
}

impl Exhaustible for Bounds {
    const KINDS: &'static [&'static str] = &Action::<u8>::KINDS;

    fn counters(&self) -> &Counters {
        &self.counters
    }
}
