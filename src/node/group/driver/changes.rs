//! What an operator asks of whoever leads: to change who takes part, and to hand over.
//!
//! A change that the cluster could not carry is refused, and a leader that is to remove itself hands over first. The replica
//! decides both ([`Replica::objection`], [`Replica::heir`]); here is known who was heard lately.

use std::mem::take;

use super::*;
use crate::handoff::Refused;
use crate::node::membership::{Changed, Denial};
use crate::raft::{MemberChange, NodeId};
use crate::replica::Objection;

/// A change that came before this member, which has just begun to lead, has heard who is there.
pub(super) struct Postponed {
    changes: Vec<MemberChange>,
    is_passed_on: bool,
    responder: Responder<Changed>,
}

/// A change for the member that leads.
pub(crate) struct PassedOn {
    pub(crate) leader: NodeId,
    pub(crate) changes: Vec<MemberChange>,
    pub(crate) responder: Responder<Changed>,
}

impl<R: Rules> Consensus<R> {
    /// Changes who takes part, or passes that on to the leader, unless it was already.
    pub(super) fn change(
        &mut self,
        changes: Vec<MemberChange>,
        is_passed_on: bool,
        responder: Responder<Changed>,
    ) {
        let node = self.replica.node();
        if let Some(leader) = node.leader().filter(|leader| *leader != node.id()) {
            let passed_on = PassedOn { leader, changes, responder };
            let taken = if is_passed_on {
                Err(Refused::Closed(passed_on))
            } else {
                self.ends.passed_on.push(passed_on)
            };
            if let Err(
                Refused::Full(PassedOn { responder, .. }) | Refused::Closed(PassedOn { responder, .. }),
            ) = taken
            {
                responder.answer(Err(Failure::Refused(Refusal::NotLeader { hint: Some(leader) })));
            }
            return;
        }
        if let Some(objection) = self.replica.objection(&changes, |id| self.is_there(id)) {
            let may_pass = matches!(objection, Objection::NotInSync | Objection::TooFewStarted);
            if may_pass && self.has_just_begun_to_lead() {
                return self.postponed.push(Postponed { changes, is_passed_on, responder });
            }
            return responder.answer(Ok(Err(Denial::from(objection))));
        }
        if changes.contains(&MemberChange::Remove(node.id()))
            && self.left_in != Some(node.term())
            && let Some(heir) = self.replica.heir(|id| self.is_there(id))
        {
            // If nobody takes over it is asked again in the same term, and goes without.
            self.left_in = Some(node.term());
            let request = self.request();
            self.step(Input::Request(Request::TransferLeadership(request, heir)));
            return responder.answer(Err(Failure::Refused(Refusal::Transferring)));
        }
        let request = self.request();
        self.changing.insert(request, responder);
        self.step(Input::Request(Request::ChangeMembers(request, changes)));
    }

    /// Looks again at what came too early, if it is time.
    pub(super) fn resume(&mut self) {
        if !self.has_just_begun_to_lead() {
            for Postponed { changes, is_passed_on, responder } in take(&mut self.postponed) {
                self.change(changes, is_passed_on, responder);
            }
        }
    }

    /// Followers hear the leader and nobody else. So who has just taken over knows of nobody until they have answered.
    fn has_just_begun_to_lead(&self) -> bool {
        let (node, (applied, until)) = (self.replica.node(), self.succession);
        node.is_leader() && (applied < node.term() || until.is_some())
    }

    /// Hands leadership to another member.
    pub(super) fn transfer(&mut self, to: NodeId, responder: Responder<Result<(), Failure>>) {
        let request = self.request();
        self.transferring.insert(request, responder);
        self.step(Input::Request(Request::TransferLeadership(request, to)));
    }

    /// Whether another member was heard of lately.
    fn is_there(&self, id: NodeId) -> bool {
        self.heard.get(&id).is_some_and(|at| at.elapsed() < 2 * self.pace.election)
    }
}
