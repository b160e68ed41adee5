//! The network and the replicas under the shipped [routing] of requests.

use alloc::format;
use alloc::vec::Vec;

use super::Shards;
use super::tasks::Envelope;
use crate::core::apply::Flushable;
use crate::core::auth::{self, Caller};
use crate::core::host::{self, Ticket};
use crate::core::kv::View;
use crate::core::machine::{Refusal, Tables};
use crate::core::raft::{EntryId, NodeId};
use crate::core::replica::Failure;
use crate::core::requests::routing::{self, Condition, Handling, NO_LEADER, Route};
use crate::core::shard::{self, Command, Query, Reply, Request, Rules};
use crate::core::state_machine::{self, Proposal};
use crate::sim::permissions::check_decision;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::group::{Answer, Group};
use crate::sim::servers::run::groups::Groups;
use crate::sim::servers::{Engine, Property, Situation};

/// A member that holds no replica of a data group.
const OUTSIDER: NodeId = NodeId(0);

/// A request that a replica has taken.
pub(super) struct Routed {
    envelope: Envelope,
    /// Its way so far, unless it began at this replica's member.
    route: Option<Route>,
    at: NodeId,
    /// The caller, as the replica has got it.
    caller: Option<Caller>,
    phase: Phase,
    is_overdue: bool,
}

/// What a request waits for at its replica.
enum Phase {
    Proposed(Ticket),
    /// The view for this query.
    Reading(Ticket, Query),
    /// A view after the entry `applied`, which may give a better reply.
    Retrying {
        query: Query,
        reply: Reply,
        applied: EntryId,
        begun_ms: u64,
        wait_ms: u64,
    },
    Done(Reply),
}

impl Routed {
    /// Whether the request has waited for its group for more than a turn.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue && !matches!(self.phase, Phase::Retrying { .. })
    }
}

/// The condition of a replica, if it runs.
fn condition<E: Flushable, H: host::Rules, M: state_machine::Rules>(
    group: &Group<E, H, M>,
    id: NodeId,
) -> Option<Condition> {
    let node = group.cluster.host(id)?.replica().node();
    let is_voter = node.configuration().is_voter(id);
    Some(Condition { is_voter, knows_leader: node.leader().is_some(), is_corrupt: false })
}

impl<R: Rules> Shards<R> {
    /// Lets each request that has arrived begin at any member.
    pub(super) fn route<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        for envelope in core::mem::take(&mut self.arrived) {
            let (id, request) = &envelope.call;
            let Some(group) = groups.all.get_mut(&id.0) else {
                self.reply(
                    envelope.waiter,
                    routing::holders(Some(&self.map), *id).err().unwrap_or(NO_LEADER),
                );
                continue;
            };
            self.trace(format_args!("group {id} gets from {:?}: {request:?}", envelope.waiter));
            let is_outside = id.0 > 0 && self.random.chance(400);
            let own = if is_outside { OUTSIDER } else { group.pick_member(&mut self.random) };
            if condition(group, own).is_some_and(|condition| condition.keeps(*id, request)) {
                let caller = envelope.caller.clone();
                let phase = self.begin(group, own, request, caller.as_ref());
                self.routed.push(Routed { envelope, route: None, at: own, caller, phase, is_overdue: false });
            } else {
                // The members of a simulated group change without the map.
                let route = Route::new(group.holders(), own, self.preferred.get(id).copied().unwrap_or(0));
                self.forward(group, envelope, route);
            }
        }
    }

    /// Sends a request to the next holder that runs.
    fn forward<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        group: &mut Group<E, H, M>,
        envelope: Envelope,
        mut route: Route,
    ) {
        let (id, request) = &envelope.call;
        let bytes = routing::encode_request(*id, request, envelope.caller.as_ref());
        while let Some(at) = route.next_holder() {
            let Some(condition) = condition(group, at) else { continue };
            self.count(Situation::RequestRouted);
            let (phase, caller) = match routing::accept_request(&bytes, |_| Some(((), condition))) {
                Some(((), request, caller)) => (self.begin(group, at, &request, caller.as_ref()), caller),
                None => (Phase::Done(NO_LEADER), None),
            };
            return self.routed.push(Routed {
                envelope,
                route: Some(route),
                at,
                caller,
                phase,
                is_overdue: false,
            });
        }
        self.reply(envelope.waiter, NO_LEADER);
    }

    /// Gives a request to a replica.
    fn begin<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        group: &mut Group<E, H, M>,
        at: NodeId,
        request: &Request,
        caller: Option<&Caller>,
    ) -> Phase {
        // The quota for pages holds only during the faults, so that every move can end in the recovery.
        let quota_bytes = if self.round.is_some() { self.quota_bytes } else { u64::MAX };
        let quota = || (group.cluster.view(at).expect("it runs").usage().live_bytes, quota_bytes);
        match Handling::of(request, caller, quota) {
            Handling::Refuse(failure) => {
                self.count(Situation::TargetFull);
                Phase::Done(Reply::Failed(failure))
            }
            Handling::Submit(command, caller) => Phase::Proposed(group.submit(at, command, caller)),
            // An encoded entry is either a page of a move or a copy of the accounts.
            Handling::Propose(entry) => Phase::Proposed(match Command::of_entry(entry) {
                Ok(page) => group.submit(at, &page, &Caller::Anonymous),
                Err(_) => {
                    let copy = auth::Command::of_entry(entry).expect("it has accounts");
                    group.submit(at, &copy, &Caller::Anonymous)
                }
            }),
            Handling::Read(query) => Phase::Reading(group.read(at), query.clone()),
            Handling::ReadStale(query) => Phase::Reading(group.read_stale(at), query.clone()),
        }
    }

    /// Sends the replies that the replicas have by now.
    pub(super) fn collect_replies<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        for mut routed in core::mem::take(&mut self.routed) {
            let (id, _) = routed.envelope.call;
            let Some(group) = groups.all.get_mut(&id.0) else { continue };
            if let Some(next) = self.next_phase(group, &routed) {
                routed.phase = next;
            }
            let Phase::Done(reply) = routed.phase else {
                self.routed.push(Routed { is_overdue: true, ..routed });
                continue;
            };
            let Some(route) = routed.route else {
                self.reply(routed.envelope.waiter, reply);
                continue;
            };

            let holder = group.cluster.host(routed.at).filter(|_| !self.random.chance(self.rates.loss));
            let bytes: Option<Vec<u8>> =
                holder.map(|host| routing::encode_reply(host.replica().node().is_leader(), &reply));
            match route.take_reply(bytes.as_deref(), self.preferred.entry(id).or_default()) {
                Some(reply) => self.reply(routed.envelope.waiter, reply),
                None => self.forward(group, routed.envelope, route),
            }
        }
    }

    /// Returns `None` if the request goes on waiting.
    fn next_phase<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        group: &mut Group<E, H, M>,
        routed: &Routed,
    ) -> Option<Phase> {
        Some(match &routed.phase {
            Phase::Proposed(ticket) => Phase::Done(match group.take_answer(*ticket)? {
                Answer::Applied(_, response) => {
                    let reply = Command::reply(response).unwrap_or(Reply::Failed(Failure::Unknown));
                    if matches!(reply, Reply::Ran { .. } | Reply::Finished { .. } | Reply::Done) {
                        group.count(Situation::GroupChanged);
                    }
                    reply
                }
                Answer::Failed(failure) => Reply::Failed(failure),
                Answer::View(_) => unreachable!("only a read gets a view"),
            }),
            Phase::Reading(ticket, query) => match group.take_answer(*ticket)? {
                Answer::View(view) => self.answer(group, &view, query, routed, self.now_ms),
                Answer::Failed(failure) => Phase::Done(Reply::Failed(failure)),
                Answer::Applied(..) => unreachable!("a read has no entry"),
            },
            Phase::Retrying { query, reply, applied, begun_ms, wait_ms } => {
                match group.cluster.view(routed.at).filter(|_| self.now_ms < begun_ms + wait_ms) {
                    Some(view) if view.position().applied.index <= applied.index => return None,
                    Some(view) => self.answer(group, view, query, routed, *begun_ms),
                    None => Phase::Done(reply.clone()),
                }
            }
            Phase::Done(_) => return None,
        })
    }

    /// Answers a query from a view, and checks the permission of the caller that has sent it against the reference.
    fn answer<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        group: &Group<E, H, M>,
        view: &Engine<E>,
        query: &Query,
        routed: &Routed,
        begun_ms: u64,
    ) -> Phase {
        let objection = routing::objection::<M::Auth>(view, query, routed.caller.as_ref());
        if let Some(caller) = &routed.envelope.caller {
            let decision = match objection {
                Some(Reply::Refused(Refusal::Auth(error))) => Err(error),
                _ => Ok(()),
            };
            let expected = group.cluster.permissions_of(view).decide_query(view, caller, query);
            if let Err(anomaly) = check_decision(decision, expected, || format!("{query:?} of {caller:?}")) {
                self.journal.fail(Property::Authorized, anomaly.witness);
            }
        }
        if let Some(reply) = objection {
            return Phase::Done(reply);
        }

        let reply = shard::answer::<R>(view, query).expect(IN_MEMORY);
        let position = view.position();
        let Some((wait, query)) = routing::retry(query, &reply, position.revision) else {
            return Phase::Done(reply);
        };
        Phase::Retrying {
            query,
            reply,
            applied: position.applied,
            begun_ms,
            wait_ms: wait.as_millis() as u64,
        }
    }
}
