//! Takes requests to the replicas of their groups, and answers them there. This is the counterpart of
//! `node::shards::local`.

use alloc::format;

use super::Shards;
use super::tasks::{Envelope, Waiter};
use crate::apply::Flushable;
use crate::auth::{Caller, permits};
use crate::host::{self, Ticket};
use crate::machine::{Halt, Tables};
use crate::raft::Refusal;
use crate::replica::Failure;
use crate::shard::{self, Command, Query, Reply, Request, Rules};
use crate::sim::permissions::check_decision;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::group::{Answer, Group};
use crate::sim::servers::run::groups::Groups;
use crate::sim::servers::{Engine, Property, Situation};
use crate::state_machine::{self, Proposal, need_of_query};

const NOT_RUNNING: Reply = Reply::Failed(Failure::Refused(Refusal::NotLeader { hint: None }));

/// A request that a replica has taken.
pub(super) struct Routed {
    group: u16,
    ticket: Ticket,
    /// The query and its caller, if the request is a read.
    query: Option<(Query, Option<Caller>)>,
    waiter: Option<Waiter>,
    is_overdue: bool,
}

impl Routed {
    /// Whether the request has outlasted a turn.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }
}

impl<R: Rules> Shards<R> {
    /// Passes each request that has arrived to any replica of its group.
    pub(super) fn route<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        for Envelope { call: (id, request), caller, waiter } in core::mem::take(&mut self.arrived) {
            let Some(group) = groups.all.get_mut(&id.0) else {
                self.reply(waiter, if self.map.is_removed(id) { Reply::Removed } else { NOT_RUNNING });
                continue;
            };
            self.trace(format_args!("group {id} gets from {waiter:?}: {request:?}"));

            // The quota holds only during the faults, so that every move can end in the recovery.
            let used_bytes = group.cluster.reference().usage().live_bytes;
            if matches!(&request, Request::Propose(command) if command.overfills(used_bytes, self.quota_bytes))
                && self.round.is_some()
            {
                self.count(Situation::TargetFull);
                self.reply(waiter, Reply::Failed(Failure::Refused(Refusal::NoRoom)));
                continue;
            }
            let at = group.pick_member(&mut self.random);
            let (ticket, query) = match request {
                Request::Propose(command) => (group.submit(at, &command, &caller.unwrap_or_default()), None),
                // An encoded entry is either a page of a move or a copy of the accounts.
                Request::Entry(entry) => {
                    match (Command::of_entry(&entry), crate::auth::Command::of_entry(&entry)) {
                        (Ok(page), _) => (group.submit(at, &page, &Caller::Anonymous), None),
                        (_, copy) => {
                            (group.submit(at, &copy.expect("it has accounts"), &Caller::Anonymous), None)
                        }
                    }
                }
                Request::Read(query) => (group.read(at), Some((query, caller))),
                Request::StaleRead(query) => (group.read_stale(at), Some((query, caller))),
            };
            self.routed.push(Routed { group: id.0, ticket, query, waiter, is_overdue: false });
        }
    }

    /// Sends the replies that the replicas have by now.
    pub(super) fn collect_replies<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        for routed in core::mem::take(&mut self.routed) {
            let Some(group) = groups.all.get_mut(&routed.group) else { continue };
            let reply = match (group.take_answer(routed.ticket), &routed.query) {
                (None, _) => {
                    self.routed.push(Routed { is_overdue: true, ..routed });
                    continue;
                }
                (Some(Answer::Failed(failure)), _) => Reply::Failed(failure),
                (Some(Answer::Applied(_, response)), _) => {
                    Command::reply(response).unwrap_or(Reply::Failed(Failure::Unknown))
                }
                (Some(Answer::View(view)), Some((query, caller))) => {
                    self.answer(group, &view, query, caller.as_ref())
                }
                (Some(Answer::View(_)), None) => unreachable!("only a read gets a view"),
            };
            if matches!(reply, Reply::Ran { .. } | Reply::Finished { .. } | Reply::Done)
                && routed.query.is_none()
            {
                group.count(Situation::GroupChanged);
            }
            self.reply(routed.waiter, reply);
        }
    }

    /// Answers a query from a view, and checks the permission against the reference. A member's own query needs none.
    fn answer<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        group: &Group<E, H, M>,
        view: &Engine<E>,
        query: &Query,
        caller: Option<&Caller>,
    ) -> Reply {
        if let Some(caller) = caller {
            let refusal = match permits::<M::Auth>(view, caller, need_of_query(query)) {
                Err(Halt::Refused(crate::machine::Refusal::Auth(error))) => Err(error),
                _ => Ok(()),
            };
            let expected = group.cluster.permissions_of(view).decide_query(view, caller, query);
            if let Err(anomaly) = check_decision(refusal, expected, || format!("{query:?} of {caller:?}")) {
                self.journal.fail(Property::Authorized, anomaly.witness);
            }
            if let Err(error) = refusal {
                return Reply::Refused(crate::machine::Refusal::Auth(error));
            }
        }
        shard::answer::<R>(view, query).expect(IN_MEMORY)
    }
}
