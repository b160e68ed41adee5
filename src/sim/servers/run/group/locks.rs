//! Clients that compete for one lock with the shipped [`Candidate`], and one that follows its holder with an
//! [`Observer`].

use alloc::format;
use alloc::vec::Vec;

use super::{Answer, Group, Home};
use crate::core::apply::Flushable;
use crate::core::host::{Rules, Ticket};
use crate::core::kv::{KeyRange, KeyValue, LeaseId, Put, Range, Revision, View};
use crate::core::machine::lock::{self, Candidate, Next, Observation, Observer};
use crate::core::machine::watch::{Body, Create, Watchers};
use crate::core::machine::{Command, Event as KeyEvent, Lease, Level, Outcome, Response, Tables, read_at};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::lease_of;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::{Call, Property, Situation};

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

#[derive(Clone, Debug, Default)]
pub(super) struct Locks {
    clients: [Client; CLIENTS],
    /// The deletes of calls that have ended. Each is repeated until it is applied.
    giving_up: Vec<Withdrawal>,
    observer: Option<Observing>,
}

/// The delete of a key whose call has ended.
#[derive(Clone, Debug)]
struct Withdrawal {
    home: Home,
    command: Command,
    /// The ticket of the open proposal, if there is one.
    ticket: Option<Ticket>,
}

/// The client that follows the holder of the lock.
#[derive(Clone, Debug)]
struct Observing {
    home: Home,
    observer: Observer,
    /// The watcher that it waits for. It has none before its first read.
    watcher: Option<Create>,
    /// The mod revision of its last report.
    reported: Revision,
}

#[derive(Clone, Debug, Default)]
struct Client {
    /// The ticket that has granted its lease. A client keeps it after a cancelled call.
    lease: Option<Ticket>,
    call: Option<(Home, Phase)>,
}

#[derive(Clone, Debug)]
enum Phase {
    Granting(Ticket),
    Joining(Ticket),
    Watching(Candidate, Vec<Create>),
    /// The candidate has stopped waiting, and reads the queue. The flag says whether its key existed when it stopped.
    Reading(Candidate, Ticket, bool),
    Holding(Candidate),
}

/// The keys of the lock. The checks must not take this range from the code that they check.
fn queue() -> KeyRange {
    KeyRange::Between("lock/".into(), "lock0".into())
}

/// What a watcher finds first in a view. It is `None` if the watcher must keep waiting, and `Some(None)` if its events
/// are compacted.
fn first_event(view: &impl Tables, create: &Create) -> Option<Option<KeyEvent>> {
    let has_started = create.start.is_some_and(|start| start <= view.position().revision);
    if !has_started {
        return None;
    }

    let mut watchers: Watchers = Watchers::default();
    let mut messages = Vec::new();
    watchers.open(0, usize::MAX >> 1);
    watchers.create(0, create.clone(), view, Revision::FIRST, &mut messages).expect(IN_MEMORY);
    while watchers.advance(view, &mut messages).expect(IN_MEMORY) {}
    messages.into_iter().find_map(|message| match message.body {
        Body::Events { events, .. } => Some(events.first().map(|event| KeyEvent::clone(event))),
        Body::Compacted(_) => Some(None),
        _ => None,
    })
}

/// The response to a command, unless the command has failed or was refused.
fn accepted<E>(answer: Answer<E>) -> Option<Response> {
    answer
        .into_response()
        .ok()
        .filter(|response| !matches!(response.outcome, Outcome::Refused(_) | Outcome::OverQuota(_)))
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Lets a random client act at a random member. An event that does not fit the client's phase does nothing.
    pub(super) fn use_lock(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let at = self.pick(&members).filter(|at| self.cluster.level_at(*at) >= Some(Level::HISTORY));
        let Some(home) = at.and_then(|at| self.home(at)) else { return };
        let number = self.random.below(CLIENTS as u64) as usize;
        let mut client = core::mem::take(&mut self.locks.clients[number]);
        client.call = match (event, client.call.take(), client.lease) {
            (Event::Lock, None, Some(lease)) => Some((home, self.join(home, lease))),
            // The client needs a lease first. A lease's id is the ticket of its grant.
            (Event::Lock, None, None) => {
                client.lease = Some(self.next_ticket + 1);
                let grant = Command::Grant {
                    id: lease_of(self.next_ticket + 1),
                    ttl_seconds: *self.random.pick(&[1, 2, 3]),
                };
                Some((home, Phase::Granting(self.submit(home.id, &grant, &root()))))
            }
            // The connection breaks before the member notices, and the client calls again with the same lease.
            (Event::Lock, Some((_, Phase::Watching(..))), Some(lease)) if self.random.chance(300) => {
                Some((home, self.join(home, lease)))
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
                self.locks.observer = Some(Observing {
                    home,
                    observer: Observer::default(),
                    watcher: None,
                    reported: Revision(0),
                });
                call
            }
            (_, call, _) => call,
        };
        self.locks.clients[number] = client;
    }

    fn join(&mut self, home: Home, lease: Ticket) -> Phase {
        Phase::Joining(self.submit(home.id, &lock::join(NAME, lease_of(lease), "".into()), &root()))
    }

    /// Ends a waiting call. Its key must be deleted, or it would block the candidates behind it.
    fn give_up(&mut self, home: Home, candidate: &Candidate) {
        let command = candidate.give_up();
        self.require(Property::MutualExclusion, command.is_some(), || {
            format!("{candidate:?} has waited, and leaves its key")
        });
        if let Some(command) = command {
            self.locks.giving_up.push(Withdrawal { home, command, ticket: None });
        }
        self.count(Situation::LockGivenUp);
    }

    /// Releases the lock by deleting the key or revoking the lease. That may arrive late, so the client's next call
    /// takes a new lease.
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
        self.step_withdrawals();
        self.step_observer();
        !self.locks.giving_up.is_empty() || self.locks.clients.iter().any(|client| client.call.is_some())
    }

    /// Proposes each withdrawal until it is applied, or its member is gone.
    fn step_withdrawals(&mut self) {
        for Withdrawal { home, command, ticket } in core::mem::take(&mut self.locks.giving_up) {
            let answer = ticket.map(|ticket| self.take_answer(ticket));
            if self.view_at(home).is_none() || !self.is_served(home.id) {
                continue;
            }
            let ticket = match answer {
                None => Some(self.submit(home.id, &command, &root())),
                // The proposal is still open.
                Some(None) => ticket,
                Some(Some(Answer::Applied(..))) => continue,
                // It has failed, and the next step proposes it again.
                Some(Some(_)) => None,
            };
            self.locks.giving_up.push(Withdrawal { home, command, ticket });
        }
    }

    /// Whether a member serves its clients. After the faults, one that has left the cluster does not.
    fn is_served(&self, id: NodeId) -> bool {
        self.is_fault_phase || self.cluster.configured().any(|member| member == id)
    }

    /// Advances a client's call. Returns its next phase, or `None` if the call has ended.
    fn step_call(&mut self, home: Home, phase: Phase, client: &mut Client) -> Option<Phase> {
        let lease = client.lease.expect("a call has a lease");
        if let Phase::Holding(candidate) = phase {
            return self.step_holder(candidate, lease, client);
        }

        // A call that ends with an unknown outcome may still write its key, so its lease is not used again. The client
        // gets the lease back below if the call goes on.
        client.lease = None;
        let view = self.view_at(home).filter(|_| self.is_served(home.id))?;
        let next = match phase {
            Phase::Granting(ticket) => match self.take_answer(ticket) {
                None => phase,
                Some(answer) => {
                    accepted(answer)?;
                    self.join(home, lease)
                }
            },
            Phase::Joining(ticket) => match self.take_answer(ticket) {
                None => phase,
                Some(answer) => self.enter_queue(home, lease, accepted(answer)?)?,
            },
            Phase::Watching(candidate, watchers) => {
                if watchers.iter().all(|create| first_event(view, create).is_none()) {
                    Phase::Watching(candidate, watchers)
                } else {
                    let is_alive = self.key_of(&candidate).is_some();
                    self.step_candidate(home, candidate, &view.clone(), is_alive)?
                }
            }
            Phase::Reading(candidate, ticket, is_alive) => match self.take_answer(ticket) {
                None => Phase::Reading(candidate, ticket, is_alive),
                Some(Answer::View(view)) => self.step_candidate(home, candidate, &view, is_alive)?,
                // The read has failed.
                Some(_) => {
                    self.give_up(home, &candidate);
                    return None;
                }
            },
            Phase::Holding(_) => unreachable!("a holder has no call"),
        };
        client.lease = Some(lease);
        Some(next)
    }

    /// Checks that the holder's key lasts as long as its lease. After the faults the holder releases the lock, so that
    /// the other calls can end.
    fn step_holder(&mut self, candidate: Candidate, lease: Ticket, client: &mut Client) -> Option<Phase> {
        let has_lease = Lease::get(self.cluster.reference(), lease_of(lease)).expect(IN_MEMORY).is_some();
        self.require(Property::MutualExclusion, self.key_of(&candidate).is_some() || !has_lease, || {
            format!("the holder {candidate:?} has lost its key, although its lease lives")
        });
        if self.is_fault_phase {
            return Some(Phase::Holding(candidate));
        }
        self.unlock(self.cluster.leader()?, &candidate, client);
        None
    }

    /// Takes the first step of a candidate whose key is written. The call ends if its member does not show that write.
    fn enter_queue(&mut self, home: Home, lease: Ticket, response: Response) -> Option<Phase> {
        let view = self.view_at(home).filter(|view| view.position().revision >= response.revision)?.clone();
        let candidate = Candidate::joined(NAME, lease_of(lease), response);
        self.step_candidate(home, candidate, &view, true)
    }

    /// Steps a candidate, and checks its decision against the reference. `is_alive` says whether its key existed when
    /// it stopped waiting.
    fn step_candidate(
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
            // Only the oldest key holds the lock.
            Next::Acquired(_) => is_first && is_alive,
            // The key is gone, so nothing is left to delete.
            Next::Expired => self.key_of(&candidate).is_none() && candidate.give_up().is_none(),
            // A candidate has a reason to wait only if it has read the queue.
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
        let Some(Observing { home, mut observer, watcher, reported }) = self.locks.observer.take() else {
            return;
        };
        let Some(view) = self.view_at(home) else { return };
        let candidates = lock::candidates(NAME);
        let observation = match watcher.as_ref().map(|create| first_event(view, create)) {
            // The watcher has no event yet.
            Some(None) => {
                self.locks.observer = Some(Observing { home, observer, watcher, reported });
                return;
            }
            Some(Some(Some(event))) => observer.take_event(&event),
            // The observer is new, or its events are compacted, so it reads the view.
            _ => None,
        };
        let Observation { leader, watcher } =
            observation.unwrap_or_else(|| observer.take_view(view, &candidates).expect(IN_MEMORY));
        let reference = self.cluster.reference();
        let last = leader.as_ref().map_or(reported, |(_, kv)| kv.record.mod_revision);
        if let Some((revision, kv)) = leader {
            // The reference cannot show a compacted revision, so such a report is taken on trust.
            let is_compacted = Some(revision) < meta(reference).compacted;
            let keys = || read_at(reference, &Range::new(queue()), revision).expect(IN_MEMORY).kvs;
            let is_oldest = is_compacted
                || keys().into_iter().min_by_key(|kv| kv.record.create_revision) == Some(kv.clone());
            self.require(Property::MutualExclusion, is_oldest && last != reported, || {
                format!("an observer that has had revision {} gets {kv:?} at {}", reported.0, revision.0)
            });
            self.count(Situation::LeaderObserved);
        }
        self.locks.observer = Some(Observing { home, observer, watcher: Some(watcher), reported: last });
    }
}
