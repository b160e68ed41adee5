//! Clients that compete for one lock with the shipped [`Candidate`], and one that follows its holder with an [`Observer`].

use alloc::format;
use alloc::vec::Vec;

use super::{Answer, Group, Home};
use crate::apply::Flushable;
use crate::host::{Rules, Ticket};
use crate::kv::{KeyRange, KeyValue, LeaseId, Put, Range, Revision, View};
use crate::machine::lock::{self, Candidate, Next, Observation, Observer};
use crate::machine::watch::{Body, Create, Watchers};
use crate::machine::{Command, Event as KeyEvent, Lease, Level, Outcome, Tables, read_at};
use crate::raft::NodeId;
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::lease_of;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::{Call, Property, Situation};
use crate::state_machine;

const NAME: &[u8] = b"lock";
const CLIENTS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// An idle client calls, a waiting one cancels its call, and a holder releases the lock.
    Lock,
    Cancel,
    Unlock,
    /// The holder changes its value, as the leader of an election does.
    Proclaim,
    Renew,
    Observe,
}

/// Each event with its highest rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 6] = [
    (Event::Lock, 200),
    (Event::Cancel, 20),
    (Event::Unlock, 60),
    (Event::Proclaim, 20),
    (Event::Renew, 20),
    (Event::Observe, 10),
];

#[derive(Debug, Default)]
pub(super) struct Locks {
    clients: [Client; CLIENTS],
    /// The deletes of calls that have ended. Each is repeated until it is applied.
    giving_up: Vec<(Home, Command, Option<Ticket>)>,
    /// The observer, the watcher that it waits for, and the mod revision of its last report.
    observer: Option<(Home, Observer, Option<Create>, Revision)>,
}

#[derive(Debug, Default)]
struct Client {
    /// The ticket that has granted its lease. A client keeps it after a cancelled call.
    lease: Option<Ticket>,
    call: Option<(Home, Phase)>,
}

#[derive(Debug)]
enum Phase {
    Granting(Ticket),
    Joining(Ticket),
    Watching(Candidate, Vec<Create>),
    /// It has waited. The flag says whether its key existed when its predecessor had gone.
    Reading(Candidate, Ticket, bool),
    Holding(Candidate),
}

/// The keys of the lock. The checks must not take this range from the code that they check.
fn queue() -> KeyRange {
    KeyRange::Between("lock/".into(), "lock0".into())
}

/// What a watcher finds in a view: nothing yet, its first event, or `Some(None)` if it is compacted.
fn first_event(view: &impl Tables, create: &Create) -> Option<Option<KeyEvent>> {
    create.start.filter(|start| *start <= view.position().revision)?;
    let (mut watchers, mut messages): (Watchers, _) = Default::default();
    watchers.open(0, usize::MAX >> 1);
    watchers.create(0, create.clone(), view, Revision::FIRST, &mut messages).expect(IN_MEMORY);
    while watchers.advance(view, &mut messages).expect(IN_MEMORY) {}
    Vec::into_iter(messages).find_map(|message| match message.body {
        Body::Events { events, .. } => Some(events.first().map(|event| KeyEvent::clone(event))),
        Body::Compacted(_) => Some(None),
        _ => None,
    })
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    pub(super) fn use_lock(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let at = self.pick(&members).filter(|at| self.cluster.level_at(*at) >= Some(Level::HISTORY));
        let Some(home) = at.and_then(|at| self.home(at)) else { return };
        let number = self.random.below(CLIENTS as u64) as usize;
        let mut client = core::mem::take(&mut self.locks.clients[number]);
        client.call = match (event, client.call.take(), client.lease) {
            (Event::Lock, None, Some(lease)) => Some((home, self.join(home, lease))),
            (Event::Lock, None, None) => {
                client.lease = Some(self.next_ticket + 1);
                let grant = Command::Grant {
                    id: lease_of(self.next_ticket + 1),
                    ttl_seconds: *self.random.pick(&[1, 2, 3]),
                };
                Some((home, Phase::Granting(self.submit(home.id, &grant, &root()))))
            }
            (
                Event::Cancel,
                Some((home, Phase::Watching(candidate, _) | Phase::Reading(candidate, ..))),
                _,
            ) => {
                self.give_up(home, &candidate);
                None
            }
            (Event::Unlock, Some((_, Phase::Holding(candidate))), _) => {
                self.unlock(home.id, &candidate, &mut client);
                None
            }
            (Event::Proclaim, Some((own, Phase::Holding(candidate))), Some(lease)) => {
                let put = Put { lease: lease_of(lease), ..Put::new(candidate.key.clone(), "proclaimed") };
                self.send(home.id, &lock::proclaim(put, candidate.created.0.cast_signed()), &root());
                Some((own, Phase::Holding(candidate)))
            }
            (Event::Renew, call, Some(lease)) => {
                self.call(home.id, Call::Renew(lease));
                call
            }
            (Event::Observe, call, _) => {
                self.locks.observer = Some((home, Observer::default(), None, Revision(0)));
                call
            }
            (_, call, _) => call,
        };
        self.locks.clients[number] = client;
    }

    fn join(&mut self, home: Home, lease: Ticket) -> Phase {
        Phase::Joining(self.submit(home.id, &lock::join(NAME, lease_of(lease), "".into()), &root()))
    }

    fn give_up(&mut self, home: Home, candidate: &Candidate) {
        let command = candidate.give_up();
        self.require(Property::MutualExclusion, command.is_some(), || {
            format!("{candidate:?} has waited, and leaves its key")
        });
        self.locks.giving_up.extend(command.map(|command| (home, command, None)));
        self.count(Situation::LockGivenUp);
    }

    /// The release may arrive late, so the client takes a new lease.
    fn unlock(&mut self, at: NodeId, candidate: &Candidate, client: &mut Client) {
        let resign = lock::resign(candidate.key.clone(), candidate.created.0.cast_signed());
        let revoke = Command::Revoke(client.lease.take().map_or(LeaseId::NONE, lease_of));
        let command = if self.random.chance(700) { resign } else { revoke };
        self.send(at, &command, &root());
    }

    /// The candidate's key in the latest state, if it still exists.
    fn key_of(&self, candidate: &Candidate) -> Option<KeyValue> {
        let found = self.cluster.reference().get(&candidate.key).expect(IN_MEMORY);
        found.filter(|kv| kv.record.create_revision == candidate.created)
    }

    /// Returns whether a client still waits or holds the lock. Without faults, a holder releases it at once.
    pub(super) fn step_locks(&mut self) -> bool {
        for number in 0..CLIENTS {
            let mut client = core::mem::take(&mut self.locks.clients[number]);
            if let Some((home, phase)) = client.call.take() {
                client.call = self.step_call(home, phase, &mut client).map(|phase| (home, phase));
            }
            self.locks.clients[number] = client;
        }
        for (home, command, ticket) in core::mem::take(&mut self.locks.giving_up) {
            let ticket = match ticket.map(|ticket| self.take_answer(ticket)) {
                _ if self.view_at(home).is_none() || !self.is_served(home.id) => continue,
                Some(Some(Answer::Applied(..))) => continue,
                Some(None) => ticket,
                Some(Some(_)) => None,
                None => Some(self.submit(home.id, &command, &root())),
            };
            self.locks.giving_up.push((home, command, ticket));
        }
        self.step_observer();
        !self.locks.giving_up.is_empty() || self.locks.clients.iter().any(|client| client.call.is_some())
    }

    /// A member that has left a healthy cluster serves its clients no longer.
    fn is_served(&self, id: NodeId) -> bool {
        self.is_fault_phase || self.cluster.configured().any(|member| member == id)
    }

    fn step_call(&mut self, home: Home, phase: Phase, client: &mut Client) -> Option<Phase> {
        let lease = client.lease.expect("a call has a lease");
        if let Phase::Holding(candidate) = &phase {
            let has_lease = Lease::get(self.cluster.reference(), lease_of(lease)).expect(IN_MEMORY).is_some();
            self.require(Property::MutualExclusion, self.key_of(candidate).is_some() || !has_lease, || {
                format!("the holder {candidate:?} has lost its key, although its lease lives")
            });
            if !self.is_fault_phase {
                self.unlock(self.cluster.leader()?, candidate, client);
                return None;
            }
            return Some(phase);
        }
        // A call that ends with an unknown outcome may still write its key, so its lease is not used again.
        client.lease = None;
        let view = self.view_at(home).filter(|_| self.is_served(home.id))?;
        let next = match phase {
            Phase::Watching(candidate, watchers) => {
                if watchers.iter().all(|create| first_event(view, create).is_none()) {
                    Phase::Watching(candidate, watchers)
                } else {
                    let is_alive = self.key_of(&candidate).is_some();
                    self.look(home, candidate, &view.clone(), is_alive)?
                }
            }
            Phase::Granting(ticket) | Phase::Joining(ticket) | Phase::Reading(_, ticket, _) => {
                match (self.take_answer(ticket), phase) {
                    (None, phase) => phase,
                    (Some(Answer::View(view)), Phase::Reading(candidate, _, is_alive)) => {
                        self.look(home, candidate, &view, is_alive)?
                    }
                    (Some(_), Phase::Reading(candidate, ..)) => {
                        self.give_up(home, &candidate);
                        return None;
                    }
                    (Some(answer), phase) => {
                        let response = answer
                            .into_response()
                            .ok()
                            .filter(|it| !matches!(it.outcome, Outcome::Refused(_)))?;
                        match phase {
                            Phase::Granting(_) => self.join(home, lease),
                            _ => {
                                let view = self
                                    .view_at(home)
                                    .filter(|view| view.position().revision >= response.revision)?
                                    .clone();
                                self.look(
                                    home,
                                    Candidate::joined(NAME, lease_of(lease), response),
                                    &view,
                                    true,
                                )?
                            }
                        }
                    }
                }
            }
            Phase::Holding(_) => unreachable!("a holder has no call"),
        };
        client.lease = Some(lease);
        Some(next)
    }

    /// Steps a candidate. `is_alive` says whether its key existed when it stopped waiting.
    fn look(
        &mut self,
        home: Home,
        mut candidate: Candidate,
        view: &impl View,
        is_alive: bool,
    ) -> Option<Phase> {
        let reads = candidate.reads_candidates(view).expect(IN_MEMORY);
        let next = candidate.step(view).expect(IN_MEMORY);
        let is_first = self
            .cluster
            .reference()
            .range(&queue())
            .flatten()
            .all(|kv| kv.record.create_revision >= candidate.created);
        let is_right = match next {
            Next::Acquired(_) => is_first && is_alive,
            Next::Expired => self.key_of(&candidate).is_none() && candidate.give_up().is_none(),
            Next::Watch(_) | Next::Read => reads,
        };
        self.require(Property::MutualExclusion, is_right, || {
            format!("{candidate:?} at {} decides {next:?}", home.id)
        });
        match next {
            Next::Watch(watchers) => Some(Phase::Watching(candidate, watchers)),
            Next::Read => Some(Phase::Reading(candidate, self.read(home.id), is_alive)),
            Next::Acquired(_) => {
                self.count(Situation::LockAcquired);
                Some(Phase::Holding(candidate))
            }
            Next::Expired => None,
        }
    }

    /// Each report must be newer than the last, and name the key that was the oldest at its revision.
    fn step_observer(&mut self) {
        let Some((home, mut observer, watcher, reported)) = self.locks.observer.take() else { return };
        let (Some(view), candidates) = (self.view_at(home), lock::candidates(NAME)) else { return };
        let observation = match watcher.as_ref().map(|create| first_event(view, create)) {
            Some(None) => return self.locks.observer = Some((home, observer, watcher, reported)),
            Some(Some(Some(event))) => observer.take_event(&event),
            _ => None,
        };
        let Observation { leader, watcher } =
            observation.unwrap_or_else(|| observer.take_view(view, &candidates).expect(IN_MEMORY));
        let reference = self.cluster.reference();
        let last = leader.as_ref().map_or(reported, |(_, kv)| kv.record.mod_revision);
        if let Some((revision, kv)) = leader {
            let is_compacted = Some(revision) < meta(reference).compacted;
            let keys = || read_at(reference, &Range::new(queue()), revision).expect(IN_MEMORY).kvs;
            let is_oldest = is_compacted
                || keys().into_iter().min_by_key(|kv| kv.record.create_revision) == Some(kv.clone());
            self.require(Property::MutualExclusion, is_oldest && last != reported, || {
                format!("an observer that has had revision {} gets {kv:?} at {}", reported.0, revision.0)
            });
            self.count(Situation::LeaderObserved);
        }
        self.locks.observer = Some((home, observer, Some(watcher), last));
    }
}
