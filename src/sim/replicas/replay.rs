//! Replays a list of actions on a new cluster, and checks whether the same failure recurs.
//!
//! A safety violation appears at the action that causes it. Linearizability is checked at the end, over one
//! history for all rounds. For a `liveness` failure, the replay continues with recovery phases generated from
//! a given seed. Time does not advance in a replay, because actions fire the timers. No check depends on
//! that.
//!
//! The caller must catch panics. `kept` then holds the executed steps, ending with the one that panicked.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::Run;
use super::action::Action;
use super::plan::Plan;
use super::shrink::{Fingerprint, Settling, Step};
use super::system::{Failure, StoreOf, System};
use crate::core::kv;
use crate::core::raft::{Message, NodeId};
use crate::core::replica::{self, Forward};
use crate::sim::cluster::trace::Fnv;
use crate::sim::cluster::{Cluster, Member, Packet, Policies, Worker};

/// The number of recovery phases that a replay tries before it concludes that liveness holds. Whether a cluster gets
/// stuck may depend on which members stay down.
const RECOVERIES_MAX: u64 = 4;

/// The limit on the passes of [`settle`], for a system that never stops sending messages.
const SETTLING_ROUNDS_MAX: usize = 100;

/// The name of the failure in which a recovery phase does not reach quiescence.
pub const LIVENESS: &str = "liveness";

/// Executes exactly these actions on a new system, and checks the history for linearizability.
#[must_use]
pub fn replay<P: Policies, K: kv::Rules>(plan: &Plan, actions: &[Action]) -> System<P, K> {
    let mut system = System::new(plan.members, plan.clients, plan.options.clone());
    for action in actions {
        system.perform(action);
    }
    system.close_round();
    system
}

/// Replays `steps`, finding each step's message by its fingerprint. Returns the failure if it is called `name`. The
/// steps that have an effect are appended to `kept` as they are executed.
pub fn reproduce<P: Policies, K: kv::Rules>(
    plan: &Plan,
    steps: &[Step],
    name: &str,
    seed: u64,
    kept: &mut Vec<Step>,
) -> Option<Failure> {
    let mut system = System::<P, K>::new(plan.members, plan.clients, plan.options.clone());
    for step in steps {
        let Some(step) = find(system.cluster(), step) else { continue };
        let settles = step.settling == Settling::After;
        if execute(&mut system, step, kept) && settles {
            settle(&mut system, kept);
        }
        if system.failure().is_some() {
            break;
        }
    }

    if name == LIVENESS && system.failure().is_none() {
        let actions: Vec<Action> = kept.iter().map(|step| step.action.clone()).collect();
        return stuck_recovery::<P, K>(plan, &actions, seed)?.system().failure().cloned();
    }
    system.close_round();
    system.failure().filter(|failure| failure.name == name).cloned()
}

/// Tries several recovery phases after these actions, and returns the first that violates liveness.
pub(super) fn stuck_recovery<P: Policies, K: kv::Rules>(
    plan: &Plan,
    actions: &[Action],
    seed: u64,
) -> Option<Run<P, K>> {
    let mut recoveries = (0..RECOVERIES_MAX).map(|number| {
        // A system cannot be cloned, so each recovery phase starts with a new replay.
        let mut system = System::<P, K>::new(plan.members, plan.clients, plan.options.clone());
        for action in actions {
            system.perform(action);
        }
        let mut recovery = Run::continued(plan, system, seed.wrapping_add(number));
        recovery.finish();
        recovery
    });
    recoveries.find(|recovery| recovery.system().failure().is_some_and(|failure| failure.name == LIVENESS))
}

/// Executes a step, and appends it to `kept` if it has an effect. Returns whether it had one.
fn execute<P: Policies, K: kv::Rules>(system: &mut System<P, K>, step: Step, kept: &mut Vec<Step>) -> bool {
    let action = step.action.clone();
    kept.push(step);
    let acted = system.perform(&action);
    if !acted {
        kept.pop();
    }
    acted
}

/// Delivers all messages, syncs all writes and runs all background tasks, until none are left.
fn settle<P: Policies, K: kv::Rules>(system: &mut System<P, K>, kept: &mut Vec<Step>) {
    for _ in 0..SETTLING_ROUNDS_MAX {
        let messages = system
            .cluster()
            .links()
            .loaded()
            .into_iter()
            .flat_map(|(link, count)| (0..count).map(move |_| Action::Deliver { link, position: 0 }));
        let running = system.cluster().members().iter().filter(|(_, member)| member.replica().is_some());
        let syncs = running.map(|(id, member)| (*id, member.disk().pending() as u32));
        let syncs = syncs.filter(|(_, count)| *count > 0).map(|(id, count)| Action::Sync { id, count });
        let workers = |(id, member): (&NodeId, &Member<StoreOf<K>, P>)| {
            let busy = Worker::ALL.map(|worker| member.has_work(worker).then_some(worker));
            busy.into_iter().flatten().map(|worker| Action::Work { id: *id, worker }).collect::<Vec<_>>()
        };
        let work = system.cluster().members().iter().flat_map(workers);
        let actions: Vec<Action> = messages.chain(syncs).chain(work).collect();
        if actions.is_empty() {
            return;
        }
        for action in actions {
            let step = Step::added(action);
            let Some(step) = find(system.cluster(), &step) else { continue };
            execute(system, Step { settling: Settling::Part, ..step }, kept);
            if system.failure().is_some() {
                return;
            }
        }
    }
}

/// Adapts a step to the current state of the cluster. Returns `None` if no message on its link matches its fingerprint.
fn find<P: Policies, K: kv::Rules>(cluster: &Cluster<StoreOf<K>, P>, step: &Step) -> Option<Step> {
    let pending = |id| cluster.members().get(id).map_or(0, |member| member.disk().pending()) as u32;
    let mut found = step.clone();
    match &mut found.action {
        Action::Deliver { link, position }
        | Action::Drop { link, position }
        | Action::Duplicate { link, position } => {
            let in_flight = || cluster.links().on(*link).map(fingerprint::<K>);
            if let Some(wanted) = step.message {
                let whole = in_flight().position(|message| message.whole == wanted.whole);
                let gist = || in_flight().position(|message| message.gist == wanted.gist);
                // The last resort is the message with the same rank among those of its kind, or else the last of that
                // kind.
                let kind = || {
                    let all = in_flight().enumerate();
                    let same_kind = all.filter(|(_, message)| message.kind == wanted.kind).map(|(at, _)| at);
                    same_kind.take(wanted.rank + 1).last()
                };
                *position = whole.or_else(gist).or_else(kind)? as u32;
            }
            let at = *position as usize;
            found.message = in_flight().nth(at).map(|message| Fingerprint {
                rank: in_flight().take(at).filter(|ahead| ahead.kind == message.kind).count(),
                ..message
            });
        }
        Action::Sync { id, count } => *count = (*count).min(pending(id)),
        Action::Crash { id, keep } => *keep = (*keep).min(pending(id)),
        _ => {}
    }
    Some(found)
}

/// Hashes a packet twice: whole, and as a gist that omits some fields, such as the commit index of an append.
fn fingerprint<K: kv::Rules>(packet: &Packet<StoreOf<K>>) -> Fingerprint {
    let mut gist = Fnv::default();
    let kind = match packet {
        replica::Packet::Raft { envelope, .. } => {
            let kind = envelope.message.kind();
            (envelope.term, kind).hash(&mut gist);
            match &envelope.message {
                Message::AppendEntries { prev, entries, .. } => (prev, entries).hash(&mut gist),
                Message::Heartbeat { commit, .. } => commit.hash(&mut gist),
                Message::HeartbeatResponse { .. }
                | Message::ReadIndex { .. }
                | Message::ReadIndexResponse { .. } => {}
                message => message.hash(&mut gist),
            }
            kind as u8
        }
        replica::Packet::Forward { forward: Forward::Propose { command, .. }, .. } => {
            command.hash(&mut gist);
            u8::MAX
        }
        replica::Packet::Forward { forward: Forward::Answer { outcome, .. }, .. } => {
            outcome.hash(&mut gist);
            u8::MAX - 1
        }
    };
    let mut whole = Fnv::default();
    packet.hash(&mut whole);
    Fingerprint { whole: whole.finish(), gist: gist.finish(), kind, rank: 0 }
}
