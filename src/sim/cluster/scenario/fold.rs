//! `expect folded`: compares the members' stores and the clients' results with a reference store.
//!
//! The reference applies the whole committed log, so the ledger must keep every entry. It always uses the
//! production rules, except for the session lifetime. The only ordering check is that a read sees everything
//! committed before it began; the simulator checks whole histories.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use super::StoreOf;
use super::run::{Asked, What};
use crate::core::codec::kv::ApplyError;
use crate::core::kv::{self, BTreeEngine, Store};
use crate::core::raft::{Bytes, EntryId, NodeId, Payload, RequestId};
use crate::core::replica::{Failure, StateMachine};
use crate::sim::cluster::{Cluster, Outcome, Policies};

/// How often some bytes were submitted, were told to have no effect, and are committed.
#[derive(Debug, Default)]
pub(super) struct Fate {
    submitted: u64,
    denied: u64,
    committed: u64,
}

/// A difference between the cluster and the reference store.
#[derive(Debug)]
pub(super) enum Divergence {
    Apply(ApplyError),
    AppliedUncommitted { member: NodeId, applied: EntryId, last: EntryId },
    State { member: NodeId, applied: EntryId },
    Read(RequestId),
    Response { request: RequestId, entry: EntryId, found: Box<kv::Response>, expected: Box<kv::Response> },
    CommittedTooOften { command: Bytes, fate: Fate },
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Divergence::Apply(error) => error.fmt(f),
            Divergence::AppliedUncommitted { member, applied, last } => {
                write!(f, "{member} applied {applied}, but the last committed entry is {last}")
            }
            Divergence::State { member, applied } => {
                write!(f, "the state of {member} at {applied} differs from the reference store")
            }
            Divergence::Read(request) => write!(f, "read {request:?} matches no state since it began"),
            Divergence::Response { request, entry, found, expected } => {
                write!(f, "{request:?} at {entry} returned {found:?} instead of {expected:?}")
            }
            Divergence::CommittedTooOften { command, fate: Fate { submitted, denied, committed } } => write!(
                f,
                "{command:?} was submitted {submitted} times, failed definitely {denied} times, but was \
                 committed {committed} times"
            ),
        }
    }
}

impl core::error::Error for Divergence {}

/// Compares everything.
///
/// # Errors
/// The first difference.
pub(super) fn check<P: Policies, K: kv::Rules>(
    cluster: &Cluster<StoreOf<K>, P>,
    asked: &[Asked],
) -> Result<(), Divergence> {
    let mut store: Store = Store::open(BTreeEngine::new(K::session_ttl_entries()));
    let mut fates = fates(cluster, asked);
    // Reads that no state so far explains.
    let mut unexplained: Vec<&Asked> =
        asked.iter().filter(|asked| is_answered_read(cluster, asked)).collect();
    compare_members(cluster, &store)?;
    unexplained.retain(|asked| !explains(&store, cluster, asked));
    for entry in cluster.ledger().entries() {
        match &entry.payload {
            Payload::Command(command) => {
                fates.entry(command.clone()).or_default().committed += 1;
                let response =
                    StateMachine::apply(&mut store, entry.id, command).map_err(Divergence::Apply)?;
                compare_answers(cluster, asked, entry.id, command, &response)?;
            }
            Payload::Noop | Payload::Configuration(_) => {
                StateMachine::skip(&mut store, entry.id).map_err(Divergence::Apply)?;
            }
        }
        compare_members(cluster, &store)?;
        unexplained.retain(|asked| !explains(&store, cluster, asked));
    }
    let last = store.applied();
    if let Some((id, applied)) = positions(cluster).find(|(_, applied)| *applied > last) {
        return Err(Divergence::AppliedUncommitted { member: id, applied, last });
    }
    if let Some(asked) = unexplained.first() {
        return Err(Divergence::Read(asked.request));
    }
    for (command, fate) in fates {
        // Entries that nobody here submitted have other origins, such as a session that was repeated.
        if fate.submitted > 0 && fate.committed + fate.denied > fate.submitted {
            return Err(Divergence::CommittedTooOften { command, fate });
        }
    }
    Ok(())
}

fn fates<P: Policies, K: kv::Rules>(
    cluster: &Cluster<StoreOf<K>, P>,
    asked: &[Asked],
) -> BTreeMap<Bytes, Fate> {
    let mut fates: BTreeMap<Bytes, Fate> = BTreeMap::new();
    for asked in asked {
        let What::Command(command) = &asked.what else { continue };
        let fate = fates.entry(command.clone()).or_default();
        fate.submitted += 1;
        let outcome = cluster.outcome(asked.request);
        let is_denied = matches!(outcome, Some(Outcome::Failed(Failure::Refused(_) | Failure::Lost)));
        fate.denied += u64::from(is_denied);
    }
    fates
}

fn positions<P: Policies, K: kv::Rules>(
    cluster: &Cluster<StoreOf<K>, P>,
) -> impl Iterator<Item = (NodeId, EntryId)> + '_ {
    let up = cluster.members().iter().filter(|(_, member)| member.replica().is_some());
    up.map(|(id, member)| (*id, member.machine().applied()))
}

/// Every member that stands where `store` stands holds what it holds.
fn compare_members<P: Policies, K: kv::Rules>(
    cluster: &Cluster<StoreOf<K>, P>,
    store: &Store,
) -> Result<(), Divergence> {
    for (id, applied) in positions(cluster).filter(|(_, applied)| applied.index == store.applied().index) {
        let found = &cluster.members()[&id];
        if applied != store.applied() || found.machine().engine() != store.engine() {
            return Err(Divergence::State { member: id, applied });
        }
    }
    Ok(())
}

/// Whoever was told that its command is the entry `id` submitted it and was told what it did.
fn compare_answers<P: Policies, K: kv::Rules>(
    cluster: &Cluster<StoreOf<K>, P>,
    asked: &[Asked],
    id: EntryId,
    command: &Bytes,
    expected: &kv::Response,
) -> Result<(), Divergence> {
    for asked in asked {
        let What::Command(submitted) = &asked.what else { continue };
        if let Some(Outcome::Applied { id: told, response }) = cluster.outcome(asked.request)
            && told.index == id.index
            && (*told != id || submitted != command || response != expected)
        {
            let found = Box::new(response.clone());
            let expected = Box::new(expected.clone());
            return Err(Divergence::Response { request: asked.request, entry: *told, found, expected });
        }
    }
    Ok(())
}

fn is_answered_read<P: Policies, K: kv::Rules>(cluster: &Cluster<StoreOf<K>, P>, asked: &Asked) -> bool {
    matches!(asked.what, What::Read(..)) && matches!(cluster.outcome(asked.request), Some(Outcome::Read(_)))
}

/// Whether a read saw this state, and may have.
fn explains<P: Policies, K: kv::Rules>(
    store: &Store,
    cluster: &Cluster<StoreOf<K>, P>,
    asked: &Asked,
) -> bool {
    let What::Read(range, floor) = &asked.what else { return true };
    let Some(Outcome::Read(seen)) = cluster.outcome(asked.request) else { return true };
    store.applied().index >= *floor && store.range(range) == *seen
}
