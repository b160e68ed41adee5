//! Keep-alive streams at one member, whose renewals the shipped [`Renewal`] batches.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Group, Home};
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::host::renewals::{BATCH_LEASES, Next, Renewal, RenewalError, Renewed};
use crate::core::host::{Rules, Ticket};
use crate::core::kv::LeaseId;
use crate::core::machine::Lease;
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::call::lease_of;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::plan::{TIMEOUTS, tiny};
use crate::sim::servers::{Property, Situation};

/// The most groups that wait for an entry.
const WAITING_MAX: usize = 6;

/// The keep-alives of one stream: each lease, with its time to live if it existed when they were sent.
type KeepAlives = Vec<(LeaseId, Option<u64>)>;

#[derive(Clone)]
pub(super) struct Renewals {
    home: Home,
    leases_max: usize,
    waiting: VecDeque<KeepAlives>,
    current: Option<OpenRenewal>,
    /// When the next attempt or renewal may begin.
    resume_at: Duration,
}

/// The renewal under way.
#[derive(Clone)]
struct OpenRenewal {
    renewal: Renewal<KeepAlives>,
    began: Duration,
    /// The ticket of its open attempt. It has none between two attempts.
    ticket: Option<Ticket>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    fn ttl_seconds(&self, id: LeaseId) -> Option<u64> {
        Lease::get(self.cluster.reference(), id).expect(IN_MEMORY).map(|lease| lease.ttl_seconds)
    }

    /// A stream sends keep-alives for some leases. They go to `at` unless another member is still batching.
    pub(super) fn keep_alive(&mut self, at: NodeId) {
        let Some(home) = self.home(at) else { return };
        let ids: Vec<LeaseId> =
            (0..self.random.between(1, 3)).map(|_| lease_of(*self.random.pick(&self.leases))).collect();
        let group = ids.into_iter().map(|id| (id, self.ttl_seconds(id))).collect();
        let leases_max = tiny(&mut self.random, BATCH_LEASES, &[1, 3]);
        let idle =
            Renewals { home, leases_max, waiting: VecDeque::new(), current: None, resume_at: Duration::ZERO };
        let waiting = &mut self.renewals.get_or_insert(idle).waiting;
        if waiting.len() < WAITING_MAX {
            waiting.push_back(group);
        }
    }

    /// Returns whether keep-alives still wait.
    pub(super) fn step_renewals(&mut self) -> bool {
        let Some(mut state) = self.renewals.take().filter(|state| self.view_at(state.home).is_some()) else {
            return false;
        };
        let now = self.cluster.clock(state.home.id);
        if now >= state.resume_at {
            state.current = match state.current.take() {
                Some(open) => self.step_renewal(&mut state, open, now),
                None if state.waiting.is_empty() => return false,
                None => {
                    // The renewal takes as many of the waiting groups as fit into its batch.
                    let groups = core::iter::from_fn(|| state.waiting.pop_front());
                    let groups = groups.map(|group| (group.iter().map(|(id, _)| *id).collect(), group));
                    let renewal = Renewal::new(groups, state.leases_max, now, TIMEOUTS.patience);
                    Some(OpenRenewal { renewal, began: now, ticket: None })
                }
            };
        }
        self.renewals = Some(state);
        true
    }

    /// Proposes the next attempt of a renewal, or takes the outcome of the open one. Returns the renewal unless it is
    /// done.
    fn step_renewal(
        &mut self,
        state: &mut Renewals,
        mut open: OpenRenewal,
        now: Duration,
    ) -> Option<OpenRenewal> {
        let at = state.home.id;
        let term = self.cluster.host(at).expect("it has a view").replica().node().term();
        let Some(ticket) = open.ticket else {
            open.ticket = Some(self.submit(at, &open.renewal.attempt(term), &Caller::Anonymous));
            return Some(open);
        };
        let outcome = match self.take_answer(ticket) {
            Some(answer) => answer.into_response(),
            // The leader of the attempt's term may never answer. A renewal is safe to repeat, so it does not wait.
            None if open.renewal.is_overtaken(term) => Err(Failure::Unknown),
            None => return Some(open),
        };

        let OpenRenewal { renewal, began, .. } = open;
        match renewal.take_outcome(outcome, now) {
            Next::Repeat(renewal, resume_at) => {
                // Attempts must end with the request timeout, and must have a pause between them.
                let is_in_time = now < began + TIMEOUTS.patience;
                self.require(Property::ApiProtocol, is_in_time && resume_at > now, || {
                    format!("a renewal that began at {began:?} is repeated at {resume_at:?}")
                });
                self.count(Situation::RenewalRepeated);
                state.resume_at = resume_at;
                Some(OpenRenewal { renewal, began, ticket: None })
            }
            Next::Done(answers, resume_at) => {
                for (group, renewed) in &answers {
                    self.check_renewed(group, renewed, now - began);
                }
                state.resume_at = resume_at;
                None
            }
        }
    }

    /// A stream gets the times to live of its own leases. The loss of a leader fails it only after the request timeout.
    fn check_renewed(&self, group: &KeepAlives, renewed: &Renewed, waited: Duration) {
        let fits =
            |((id, before), ttl): (&(LeaseId, Option<u64>), &u64)| match (*before, self.ttl_seconds(*id)) {
                (Some(granted), Some(_)) => *ttl == granted,
                // The lease began or ended in the meantime, so the renewal may have missed it and report 0.
                (Some(granted), None) | (None, Some(granted)) => [0, granted].contains(ttl),
                (None, None) => true,
            };
        let is_right = match renewed {
            Ok((_, ttls)) => ttls.len() == group.len() && group.iter().zip(ttls).all(fits),
            Err(RenewalError::Failed(Failure::Unknown | Failure::Lost)) => waited >= TIMEOUTS.patience,
            Err(error) => *error != RenewalError::LevelTooLow,
        };
        self.require(Property::ApiProtocol, is_right, || {
            format!("keep-alives of {group:?} get {renewed:?} after {waited:?}")
        });
    }
}
