//! Checks that real replicas refine the [abstract cluster](spec): each real step is an abstract step or a
//! stutter.
//!
//! A member's log projects to the prefix that agrees with the committed sequence, the remaining tail, and the
//! commit index. A member that is down is projected from its disk. The difference between two states
//! determines the [`Action`], because only a leader commits or appends new entries and only a crashed member
//! loses any. The abstract cluster runs that action under its own guards and must reach the projected state.
//! It also keeps the set of proposed values as a history variable.
//!
//! Left out: client answers and reads, which the abstract cluster does not have.

pub mod spec;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;

use dkv::cluster::{self, Policies};
use dkv::raft::{Command, Configuration as Members, Durable, Entry, Index, Node, NodeId, Rules};
use dkv::replica::StateMachine;

use crate::refinement::spec::{Action, Cluster, Electorate, Links, Replica};

/// The view of a member's log that the refinement mapping reads.
#[derive(Clone, Debug)]
pub struct LogView<'a, V> {
    /// The number of purged entries. All of them must be committed.
    purged: usize,
    entries: Vec<&'a V>,
    known: usize,
    /// The configuration in which the member counted its quorum, or `None` if it is down.
    configuration: Option<&'a Members>,
}

impl<'a, C: Command> LogView<'a, Entry<C>> {
    /// The view of a member that is up. `before` is the length of its log before its latest step. It counted its quorum
    /// in the configuration at that index, not in one that the step appended.
    pub fn by_node<R: Rules>(node: &'a Node<C, R>, before: usize) -> Self {
        let log = node.log();
        let counted_at = Index(before as u64).max(log.snapshot().last.index);
        LogView {
            purged: position(log.purged().index),
            entries: log.entries().collect(),
            known: position(node.commit_index()),
            configuration: Some(log.configuration_at(counted_at)),
        }
    }

    /// The view of a member that is down.
    pub fn by_disk(disk: &'a Durable<C>) -> Self {
        LogView {
            purged: position(disk.purged.index),
            entries: disk.entries.iter().collect(),
            known: position(disk.snapshot.last.index),
            configuration: None,
        }
    }
}

fn position(index: Index) -> usize {
    usize::try_from(index.0).expect("logs are in memory")
}

fn number(id: NodeId) -> usize {
    usize::try_from(id.0).expect("members are few")
}

fn electorate(configuration: &Members) -> Electorate {
    let sets = [Some(&configuration.voters), configuration.outgoing.as_ref()];
    sets.into_iter().flatten().map(|set| set.iter().map(|id| number(*id)).collect()).collect()
}

/// The refinement mapping: splits a log into a prefix of `committed` and a tail.
///
/// # Errors
/// The member has purged entries that are not committed.
pub fn project<V: Clone + Eq>(shown: &LogView<V>, committed: &[V]) -> Result<Replica<V>, String> {
    let rest = committed.get(shown.purged..).ok_or("the replica compacted uncommitted entries")?;
    let agreeing = shown.entries.iter().zip(rest).take_while(|(own, committed)| *own == committed).count();
    let tail = shown.entries[agreeing..].iter().copied().cloned().collect();
    Ok(Replica { prefix: shown.purged + agreeing, tail, known: shown.known })
}

/// An action, and the abstract cluster after it.
pub type Step<V> = (Action<V>, Cluster<V>);

/// Finds the abstract step that matches the new log of the member `at`. Returns `None` for a stutter.
///
/// # Errors
/// No step of the abstract cluster matches.
pub fn observe<'a, V: Clone + Debug + Ord + Hash>(
    cluster: &'a Cluster<V>,
    at: usize,
    mut shown: LogView<'a, V>,
) -> Result<Option<Step<V>>, String> {
    let before = cluster.replicas.get(&at).ok_or("the replica is not in the abstract cluster")?;
    let len = cluster.committed.len();
    if shown.purged > len {
        // The member committed and purged entries in one step. Recover them from its previous tail.
        let compacted = before.tail.get(..shown.purged - len).filter(|_| before.prefix == len);
        let compacted = compacted.ok_or("the replica compacted entries that it did not hold")?;
        shown.entries.splice(..0, compacted);
        shown.purged = len;
    }

    let shown = &shown;
    let now = project(shown, &cluster.committed)?;

    // Only a leader commits new entries or appends entries that were never proposed before.
    let commits = shown.known.saturating_sub(cluster.committed.len());
    let old = now.tail.iter().rposition(|value| cluster.open.contains(value)).map_or(0, |last| last + 1);
    let action = if commits > 0 || old < now.tail.len() {
        Action::Lead(
            at,
            shown.configuration.map_or_else(Vec::new, electorate),
            commits,
            now.tail[old..].to_vec(),
        )
    } else if now == *before {
        return Ok(None);
    } else if shown.configuration.is_some() {
        Action::Follow(at, now)
    } else {
        Action::Crash(at, now)
    };

    // The abstract cluster must allow the action, and the action must lead to the member's real log.
    let refused = |reason: &str| format!("replica {at} {reason}: {action:?}");
    let mut cluster = cluster.clone();
    cluster.step(action.clone()).map_err(refused)?;
    let now = project(shown, &cluster.committed)?;
    if cluster.replicas[&at] != now {
        return Err(refused(&format!("should have become {:?} but is {now:?}", cluster.replicas[&at])));
    }
    Ok(Some((action, cluster)))
}

/// Cuts and restores links of the abstract cluster until they match `cuts`. Returns the actions.
fn observe_links<V: Clone + Debug + Ord + Hash>(
    cluster: &mut Cluster<V>,
    cuts: &Links,
) -> Result<Vec<Action<V>>, String> {
    let failed: Links = cuts.difference(&cluster.cuts).copied().collect();
    let restored: Links = cluster.cuts.difference(cuts).copied().collect();

    let mut actions = Vec::new();
    if !failed.is_empty() {
        actions.push(Action::Cut(failed));
    }
    if !restored.is_empty() {
        actions.push(Action::Restore(restored));
    }
    actions.iter().try_for_each(|action| cluster.step(action.clone()))?;
    Ok(actions)
}

/// Applies to the abstract cluster all changes of a simulated cluster since the last call. Returns the actions.
///
/// # Errors
/// No step of the abstract cluster matches a change.
pub fn observe_cluster<M: StateMachine, P: Policies>(
    cluster: &mut Cluster<Entry<M::Command>>,
    real: &cluster::Cluster<M, P>,
) -> Result<Vec<Action<Entry<M::Command>>>, String> {
    let mut actions = Vec::new();
    let ids: BTreeSet<usize> = real.members().keys().map(|id| number(*id)).collect();
    let known: BTreeSet<usize> = cluster.replicas.keys().copied().collect();
    actions.extend(known.difference(&ids).map(|id| Action::Leave(*id)));
    actions.extend(ids.difference(&known).map(|id| Action::Join(*id)));
    actions.iter().try_for_each(|action| cluster.step(action.clone()))?;

    let cuts = real.links().cuts().map(|(from, to)| (number(from), number(to))).collect();
    actions.extend(observe_links(cluster, &cuts)?);

    for (id, member) in real.members() {
        let replica = &cluster.replicas[&number(*id)];
        let shown = match member.replica() {
            Some(up) => LogView::by_node(up.node(), replica.prefix + replica.tail.len()),
            None => LogView::by_disk(member.disk().synced()),
        };
        if let Some((action, after)) = observe(cluster, number(*id), shown)? {
            actions.push(action);
            *cluster = after;
        }
    }
    Ok(actions)
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::LogView as Shown;
