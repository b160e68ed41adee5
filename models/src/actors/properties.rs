//! The two headline properties. The model evaluates both after every transition.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dkv::raft::{Entry, Index, Timer};
use dkv::replica::{Rules, StateMachine};
use stateright::actor::{self, Id};

use super::member::{Event, Server};
use super::{Command, Packet};
use crate::cluster::shorthand;
use crate::support::cache::Remembered;
use crate::support::hashed::Hashed;

pub(super) type Servers<R> = [Arc<Hashed<Server<R>>>];
/// The packets in flight on each directed link. No queue is empty.
pub(super) type Links = BTreeMap<(Id, Id), VecDeque<Hashed<Packet>>>;
/// Why a property does not hold.
pub(super) type Verdict = Result<(), Arc<str>>;

/// The log on which a fair run converged, or why it did not.
pub(super) type Converged = Result<Arc<[Entry<Command>]>, Arc<str>>;

/// Committed entries are never lost. `committed` holds every entry that any replica has ever committed.
///
/// - Each of them is on the disks of a majority.
/// - The leader of the latest term has all of them.
/// - No replica commits another entry at the same index.
pub(super) fn committed_never_lost<R: Rules>(servers: &Servers<R>, committed: &[Entry<Command>]) -> Verdict {
    let latest_term = servers.iter().map(|server| server.node().term()).max();
    for entry in committed {
        let index = entry.id.index;
        let lost =
            |how: String| Err(format!("{} was committed, but {how}", shorthand::entries([entry])).into());
        let copies = servers.iter().filter(|server| server.disk.entry(index) == Some(entry)).count();
        if 2 * copies <= servers.len() {
            return lost(format!("is on only {copies} of {} disks", servers.len()));
        }
        for node in servers.iter().map(|server| server.node()) {
            if node.log().entry(index) == Some(entry) {
                continue;
            }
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
/// A checker cannot decide "eventually" on a graph whose paths join, so this follows one fair run. It
/// delivers the packets in flight, and then fires the timers in rounds. Runs from nearby states merge after a
/// packet or two, and `known` has the outcomes of the rest.
pub(super) fn healed_replicas_converge<R: Rules>(
    servers: &Servers<R>,
    links: &Links,
    committed: &[Entry<Command>],
    known: &Remembered<Converged>,
) -> Verdict {
    let log = converge_within(DELIVERIES_MAX, servers, links, known)?;
    if log.starts_with(committed) {
        return Ok(());
    }
    let (log, committed) = (shorthand::entries(&*log), shorthand::entries(committed));
    Err(format!("after a heal, the replicas converge on {log}, but {committed} was committed").into())
}

/// More deliveries than this without a timeout mean that the members answer each other forever.
const DELIVERIES_MAX: usize = 400;
/// The rounds of timers within which the replicas must converge.
const ROUNDS_MAX: usize = 24;
/// The heartbeat intervals in an election timeout.
const ROUNDS_PER_TIMEOUT: usize = 3;

fn converge_within<R: Rules>(
    deliveries: usize,
    servers: &Servers<R>,
    links: &Links,
    known: &Remembered<Converged>,
) -> Converged {
    known.of(&(servers, links), || {
        let mut run = FairRun { servers: servers.to_vec(), links: links.clone() };
        match run.deliver() {
            false => run.pass_time().map(|()| run.servers[0].node().log().entries().cloned().collect()),
            true if deliveries == 0 => Err(endless()),
            true => converge_within(deliveries - 1, &run.servers, &run.links, known),
        }
    })
}

fn endless() -> Arc<str> {
    format!("after a heal, packets are still in flight after {DELIVERIES_MAX} deliveries").into()
}

/// Whether there is a leader, and every replica has applied its whole log and has the leader's snapshot.
pub(super) fn have_converged<R: Rules>(servers: &Servers<R>) -> Result<(), String> {
    let leader = servers.iter().find(|server| server.node().is_leader()).ok_or("there is no leader")?;
    let last = servers.iter().map(|server| server.node().log().last().index).max().unwrap_or(Index::ZERO);
    for server in servers {
        let applied = server.store.applied().index;
        if applied != last {
            return Err(format!("{} has applied {applied} of {last} entries", server.node().id()));
        }
    }
    let expected = leader.snapshot();
    match servers.iter().find(|server| server.snapshot() != expected) {
        Some(other) => {
            Err(format!("the snapshots of {} and {} differ", leader.node().id(), other.node().id()))
        }
        None => Ok(()),
    }
}

/// A healed cluster that runs on without budgets.
struct FairRun<R: Rules> {
    servers: Vec<Arc<Hashed<Server<R>>>>,
    links: Links,
}

impl<R: Rules> FairRun<R> {
    fn step(&mut self, id: usize, event: &Event) {
        let step = Server::step(&self.servers[id], event);
        for command in step.out {
            if let actor::Command::Send(to, packet) = command {
                self.links.entry((id.into(), to)).or_default().push_back(packet);
            }
        }
        self.servers[id] = Arc::new(step.server);
    }

    /// Delivers the first packet of the first busy link. Returns whether there was one.
    fn deliver(&mut self) -> bool {
        let Some(mut link) = self.links.first_entry() else { return false };
        let (to, packet) = (link.key().1, link.get_mut().pop_front().expect("no queue is empty"));
        if link.get().is_empty() {
            link.remove();
        }
        self.step(to.into(), &Event::Packet(packet));
        true
    }

    fn fire(&mut self, id: usize, timer: Timer) {
        if self.servers[id].node().timers().contains(timer) {
            self.step(id, &Event::Timeout(timer));
        }
    }

    /// In each round the leaders send heartbeats. Without a leader, one member after another campaigns.
    fn pass_time(&mut self) -> Verdict {
        let members = self.servers.len();
        for round in 0..ROUNDS_MAX {
            if have_converged(&self.servers).is_ok() {
                return Ok(());
            }
            if self.servers.iter().any(|server| server.node().is_leader()) {
                for id in 0..members {
                    if (round + 1) % ROUNDS_PER_TIMEOUT == 0 {
                        self.fire(id, Timer::CheckQuorum);
                    }
                    self.fire(id, Timer::Heartbeat);
                }
            } else {
                (0..members).for_each(|id| self.fire(id, Timer::LeaderFresh));
                self.fire(round % members, Timer::Election);
            }
            if (0..DELIVERIES_MAX).all(|_| self.deliver()) {
                return Err(endless());
            }
        }
        have_converged(&self.servers)
            .map_err(|detail| format!("after a heal and {ROUNDS_MAX} rounds of timeouts, {detail}").into())
    }
}
