//! Applies the shipped [`Quota`](crate::core::requests::quota::Quota) to the puts of a simulated member's clients.

use core::time::Duration;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::host::metadata::Capacity;
use crate::core::host::{Input, MemoryBounds, Request, Rules, Ticket};
use crate::core::kv::View;
use crate::core::machine::Tables;
use crate::core::raft::{NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::requests::quota::Verdict;
use crate::core::state_machine;
use crate::sim::servers::engine::meta;
use crate::sim::servers::properties::Checked;
use crate::sim::servers::{Settings, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// What the quota of a running member says about a put.
    pub(super) fn verdict(&self, at: NodeId) -> Verdict {
        let process = self.process(at).expect("only a running member takes a request");
        let quota = process.quota.within(process.host.capacity());
        let view = process.view();
        quota.decide(view.usage(), view.position().revision, || meta(view).compacted)
    }

    /// Whether a running member has not joined, and its quota leaves the store too little room.
    pub(in crate::sim::servers) fn is_too_small_to_join(&self, id: NodeId) -> bool {
        let Some(process) = self.process(id) else { return false };
        let usage = process.view().usage();
        let is_joining = process.apply.roster().pending_quota_bytes(id).is_some();
        // This bound is independent of the shipped rule, and only a little above it.
        is_joining && process.quota.own_bytes <= usage.total_bytes() + usage.history_bytes / 4 + 1
    }

    /// Changes what a running member advertises, as a change of its memory limit does.
    pub(in crate::sim::servers) fn resize(&mut self, at: NodeId, capacity: Capacity) {
        self.settings_mut().capacities.insert(at, capacity);
        let Settings { retention, thresholds, .. } = *self.settings;
        let bounds = MemoryBounds { retention, capacity: Some(capacity), thresholds };
        if let Err(violation) = self.step(at, Input::MemoryBounds(bounds.into())) {
            self.violation.get_or_insert(violation);
        }
    }

    /// Carries out the verdict on a new request.
    pub(super) fn admit(
        &mut self,
        at: NodeId,
        ticket: Ticket,
        request: Request,
        verdict: Verdict,
    ) -> Checked {
        if verdict == Verdict::Wait {
            self.checker.seen.push(Situation::PutDelayed);
        }
        self.admit_by(self.clock(at) + self.settings.timeouts.patience, at, ticket, request, verdict)
    }

    /// Decides again on the puts that wait at a member.
    pub(super) fn review_quota(&mut self, at: NodeId) -> Checked {
        let waiting = self.process_mut(at).map(|process| core::mem::take(&mut process.over_quota));
        for (ticket, request, deadline) in waiting.unwrap_or_default() {
            self.admit_by(deadline, at, ticket, request, self.verdict(at))?;
        }
        Ok(())
    }

    pub(super) fn awaits_quota(&self, ticket: Ticket) -> bool {
        let processes = self.servers.values().filter_map(|server| server.process.as_ref());
        processes.flat_map(|process| &process.over_quota).any(|(waiting, ..)| *waiting == ticket)
    }

    fn admit_by(
        &mut self,
        deadline: Duration,
        at: NodeId,
        ticket: Ticket,
        request: Request,
        verdict: Verdict,
    ) -> Checked {
        match verdict {
            Verdict::Admit => return self.request(at, ticket, request),
            Verdict::Wait if self.clock(at) < deadline => {
                self.process_mut(at).expect("it runs").over_quota.push((ticket, request, deadline));
            }
            Verdict::Wait | Verdict::Refuse => {
                self.checker.seen.push(Situation::PutRefused);
                self.replies.push((ticket, Err(Failure::Refused(Refusal::NoRoom))));
            }
        }
        Ok(())
    }
}
