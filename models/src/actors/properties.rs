//! Two properties: committed entries are never lost, and healed replicas converge. The model evaluates both after every
//! transition.
//!
//! A *fair run* continues from a state on one fixed schedule, without faults: every packet arrives, and the timers fire
//! in rounds. An entry is *purged* once a snapshot has replaced it in the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dkv::raft::{Entry, EntryId, Index, Timer};
use stateright::actor::{self, Id};

use super::process::{Event, Process, Runner};
use crate::cluster::shorthand;
use crate::support::cache::Cache;
use crate::support::hashed::Hashed;

/// The state of each member, by actor index.
pub(super) type Members<P> = [Arc<Hashed<P>>];
/// The packets in flight on each directed link. No queue is empty.
pub(super) type Links<P> = BTreeMap<(Id, Id), VecDeque<Hashed<<P as Process>::Packet>>>;
/// The result of checking a property. The error describes the violation.
pub(super) type Verdict = Result<(), Arc<str>>;

type Log<P> = [Entry<<P as Process>::Command>];
/// The log on which a fair run converged, or the reason why it did not converge.
pub(super) type Converged<P> = Result<Arc<Log<P>>, Arc<str>>;

/// Committed entries are never lost. `committed` holds every entry that any replica has ever committed.
///
/// - Each of them is on the disks of a majority.
/// - The leader of the latest term has all of them.
/// - No replica commits another entry at the same index.
///
/// A purged entry counts as present if the replica's last purged entry is committed. It counts as on disk only if a
/// restart also [recovers its effects](Process::keeps_purged_entries).
pub(super) fn committed_never_lost<P: Process>(members: &Members<P>, committed: &Log<P>) -> Verdict {
    let latest_term = members.iter().map(|member| member.node().term()).max();
    let is_committed = |id: EntryId| committed.iter().any(|entry| entry.id == id);

    for entry in committed {
        let index = entry.id.index;
        let lost = |how: String| {
            Err(format!("{} was committed, but {how}", shorthand::entries_by([entry], P::command_text))
                .into())
        };
        let has_purged = |member: &P, purged: EntryId| {
            index <= purged.index
                && is_committed(purged)
                && member.entry(index).is_none_or(|own| own == entry)
        };
        let is_recoverable =
            |member: &P| member.keeps_purged_entries() && has_purged(member, member.disk().purged);
        let is_on_disk = |member: &P| member.disk().entry(index) == Some(entry) || is_recoverable(member);

        // Without a majority of copies, a quorum that lacks the entry could elect a leader.
        let copies = members.iter().filter(|member| is_on_disk(member)).count();
        if 2 * copies <= members.len() {
            return lost(format!("is on only {copies} of {} disks", members.len()));
        }

        for member in members {
            let node = member.node();
            if node.log().entry(index) == Some(entry) || has_purged(member, node.log().purged()) {
                continue;
            }

            // A deposed leader may lack entries that were committed in a later term.
            if node.is_leader() && Some(node.term()) == latest_term {
                return lost(format!("the leader {} lacks it", node.id()));
            }
            if node.commit_index() >= index {
                return lost(format!("{} has committed that index without it", node.id()));
            }
        }
    }
    Ok(())
}

/// Healed replicas converge: with all links restored, all members up and no further fault, the replicas reach
/// byte-identical snapshots that include every committed entry.
///
/// Stateright's `eventually` is unreliable where paths join, so this is a safety property about one fair run from each
/// state. The run delivers the packets in flight, and then fires the timers in rounds. Runs from nearby states merge
/// after a packet or two, and `cache` holds the outcomes from there.
pub(super) fn healed_replicas_converge<P: Process>(
    actors: &[Runner<P>],
    members: &Members<P>,
    links: &Links<P>,
    committed: &Log<P>,
    cache: &Cache<Converged<P>>,
) -> Verdict {
    let log = converge_within(DELIVERIES_MAX, actors, members, links, cache)?;
    if log.starts_with(committed) {
        return Ok(());
    }
    let log = shorthand::entries_by(&*log, P::command_text);
    let committed = shorthand::entries_by(committed, P::command_text);
    Err(format!("after a heal, the replicas converge on {log}, but {committed} was committed").into())
}

/// More deliveries than this without a timeout count as a livelock: the members answer each other forever.
const DELIVERIES_MAX: usize = 400;
/// The rounds of timers within which the replicas must converge.
const ROUNDS_MAX: usize = 24;
/// The number of heartbeat rounds in one election timeout.
const ROUNDS_PER_TIMEOUT: usize = 3;

/// Continues a fair run with at most `deliveries` more packets before the first timeout. It recurses after each
/// delivery, so that every intermediate state is cached.
fn converge_within<P: Process>(
    deliveries: usize,
    actors: &[Runner<P>],
    members: &Members<P>,
    links: &Links<P>,
    cache: &Cache<Converged<P>>,
) -> Converged<P> {
    cache.of(&(members, links), || {
        let mut run = FairRun { actors, members: members.to_vec(), links: links.clone() };
        if !run.deliver() {
            run.run_rounds()?;
            return run.log();
        }
        if deliveries == 0 {
            return Err(livelock());
        }
        converge_within(deliveries - 1, actors, &run.members, &run.links, cache)
    })
}

fn livelock() -> Arc<str> {
    format!("after a heal, packets are still in flight after {DELIVERIES_MAX} deliveries").into()
}

/// Checks that there is a leader, and that every replica has applied the longest log and has the leader's snapshot.
pub(super) fn have_converged<P: Process>(members: &Members<P>) -> Result<(), String> {
    let leader = members.iter().find(|member| member.node().is_leader()).ok_or("there is no leader")?;
    let last = members.iter().map(|member| member.node().log().last().index).max().unwrap_or(Index::ZERO);
    for member in members {
        let applied = member.applied();
        if applied != last {
            return Err(format!("{} has applied {applied} of {last} entries", member.node().id()));
        }
    }

    let expected = leader.snapshot();
    match members.iter().find(|member| member.snapshot() != expected) {
        Some(other) => {
            Err(format!("the snapshots of {} and {} differ", leader.node().id(), other.node().id()))
        }
        None => Ok(()),
    }
}

/// A healed cluster that continues on a fixed, fair schedule, without faults or budgets.
struct FairRun<'a, P: Process> {
    actors: &'a [Runner<P>],
    members: Vec<Arc<Hashed<P>>>,
    links: Links<P>,
}

impl<P: Process> FairRun<'_, P> {
    fn step(&mut self, id: usize, event: &Event<P>) {
        let step = self.actors[id].step(&self.members[id], event);
        for command in step.out.iter() {
            if let actor::Command::Send(to, packet) = command {
                self.links.entry((id.into(), *to)).or_default().push_back(packet.clone());
            }
        }
        self.members[id] = Arc::new(step.member.clone());
    }

    /// Returns the log of converged replicas, including the purged entries. Fails if their snapshot is not the result
    /// of that log, because equal snapshots could all be wrong.
    fn log(&self) -> Converged<P> {
        let entry = |index| self.members.iter().find_map(|member| member.entry(Index(index))).cloned();
        let log: Arc<Log<P>> = (1..=self.members[0].applied().0).map_while(entry).collect();
        if P::snapshot_after(&log).is_some_and(|expected| expected != self.members[0].snapshot()) {
            let log = shorthand::entries_by(&*log, P::command_text);
            return Err(
                format!("after a heal, the replicas converge on another state than that of {log}").into()
            );
        }
        Ok(log)
    }

    /// Delivers the oldest packet of the first link that has any. Returns whether there was one.
    fn deliver(&mut self) -> bool {
        let Some(mut link) = self.links.first_entry() else { return false };
        let to = link.key().1;
        let packet = link.get_mut().pop_front().expect("no queue is empty");
        if link.get().is_empty() {
            link.remove();
        }
        self.step(to.into(), &Event::Packet(packet));
        true
    }

    /// Delivers packets until none is in flight.
    fn deliver_all(&mut self) -> Verdict {
        for _ in 0..DELIVERIES_MAX {
            if !self.deliver() {
                return Ok(());
            }
        }
        Err(livelock())
    }

    /// Fires a timer, if it is set.
    fn fire(&mut self, id: usize, timer: Timer) {
        if self.members[id].has_timer(timer) {
            self.step(id, &Event::Timeout(timer));
        }
    }

    /// Fires timers in rounds until the replicas converge, and delivers all packets after each round.
    fn run_rounds(&mut self) -> Verdict {
        let members = self.members.len();
        for round in 0..ROUNDS_MAX {
            if have_converged(&self.members).is_ok() {
                return Ok(());
            }

            if self.members.iter().any(|member| member.node().is_leader()) {
                for id in 0..members {
                    // A leader that hears from no quorum steps down, once per election timeout.
                    if (round + 1) % ROUNDS_PER_TIMEOUT == 0 {
                        self.fire(id, Timer::CheckQuorum);
                    }
                    self.fire(id, Timer::Heartbeat);
                }
            } else {
                // All members stop trusting the old leader. They campaign in turn, one per round, so no vote is split
                // and the member with the best log gets its turn.
                for id in 0..members {
                    self.fire(id, Timer::LeaderFresh);
                }
                self.fire(round % members, Timer::Election);
            }

            self.deliver_all()?;
        }
        have_converged(&self.members)
            .map_err(|detail| format!("after a heal and {ROUNDS_MAX} rounds of timeouts, {detail}").into())
    }
}
