//! Checks the effects of each step of a host: its timers, the copies that it starts, and its alerts.

use alloc::format;

use super::properties::{Checked, Property};
use super::server::Process;
use crate::core::host::{
    ApplyWork, CopyWork, Effect, Input, Packet, Rules, SnapshotFault, SnapshotWork, Thread,
};
use crate::core::raft::{Envelope, Message, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine;

/// A fault that a host has reported, and whose end it must report too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Alert {
    Stall(Thread),
    Snapshot(SnapshotFault),
}

/// What the checks need to know of an input.
pub(super) struct Cause {
    is_tick: bool,
    /// Whether it brings no news, and comes before the deadline that the host has asked for.
    is_early: bool,
    /// The copy that the input offers.
    offer: Option<CopyWork>,
    /// The threads that the input reports as stuck.
    are_stuck: [bool; Thread::ALL.len()],
}

impl<E, H: Rules, M: state_machine::Rules> Process<E, H, M> {
    pub(super) fn cause(&self, input: &Input) -> Cause {
        let offer = match input {
            Input::Packet(Packet::Raft {
                envelope: Envelope { from, message: Message::InstallSnapshot { snapshot, .. }, .. },
                ..
            }) => Some(CopyWork::Reach(*from, snapshot.last)),
            _ => None,
        };
        let is_tick = matches!(input, Input::Tick);
        // The samples are also the clock that measures a slow voter and a blocked link.
        let is_idle_sample = matches!(input, Input::Stuck([false, false, false]))
            && self.alerts.is_empty()
            && !self.host.awaits_sample();
        let is_empty = is_tick || is_idle_sample;
        let is_early = is_empty && self.host.deadline().is_none_or(|deadline| self.clock < deadline);
        let are_stuck = if let Input::Stuck(are_stuck) = input { *are_stuck } else { Default::default() };
        Cause { is_tick, is_early, offer, are_stuck }
    }

    /// The host has taken a step with these effects.
    pub(super) fn check_obligations(&mut self, cause: &Cause, effects: &[Effect]) -> Checked {
        let id = self.host.replica().node().id();
        // A tick must move the deadline into the future, or the event loop would spin.
        let is_overdue = cause.is_tick && self.host.deadline().is_some_and(|deadline| deadline <= self.clock);
        Property::Progress.require(!is_overdue, || format!("{id} needs another tick at once"))?;
        Property::CountsMatch
            .require(!self.host.has_leaked(), || format!("{id} counts a request that has ended"))?;

        // A timer that the deadline omits would fire only when another input happens to come. Only the leader's own
        // work may wait for the next heartbeat.
        let needs_timer = |effect: &&Effect| match effect {
            // Any step may repeat a request of the host that was refused at once, and that takes an id.
            Effect::ReserveGeneration(_) => false,
            _ if cause.is_tick => true,
            // The samples are the clock that measures an overload.
            Effect::Reply(_, outcome) => *outcome != Err(Failure::Refused(Refusal::Busy)),
            _ => matches!(effect, Effect::Apply(ApplyWork::Sweep(_))),
        };
        let unscheduled = effects.iter().filter(|_| cause.is_early).find(needs_timer);
        Property::TimersAreSet
            .require(unscheduled.is_none(), || format!("{id} had no timer for {unscheduled:?}"))?;
        effects.iter().try_for_each(|effect| {
            let (property, holds) = match *effect {
                // Another member need not have this checkpoint, so a copy from it may never end.
                Effect::Copy(work @ CopyWork::Reach(..)) => {
                    (Property::TransferCompletes, cause.offer == Some(work))
                }
                Effect::Stalled(thread, true) => {
                    (Property::AlertsMatch, self.alerts.insert(Alert::Stall(thread)))
                }
                Effect::Stalled(thread, false) => {
                    let has_resumed = !cause.are_stuck[thread as usize];
                    (Property::AlertsMatch, has_resumed && self.alerts.remove(&Alert::Stall(thread)))
                }
                Effect::SnapshotRecovered(fault) => {
                    (Property::AlertsMatch, self.alerts.remove(&Alert::Snapshot(fault)))
                }
                Effect::SnapshotFailed(fault, _) if fault != SnapshotFault::Send => {
                    self.alerts.insert(Alert::Snapshot(fault));
                    return Ok(());
                }
                _ => return Ok(()),
            };
            property.require(holds, || format!("{id} has no reason for {effect:?}"))
        })?;
        let sends_damaged = self.alerts.contains(&Alert::Snapshot(SnapshotFault::Read))
            && effects.iter().any(|effect| matches!(effect, Effect::Snapshot(SnapshotWork::Send(_))));
        Property::RetriesBackOff
            .require(!sends_damaged, || format!("{id} reads a file that it knows to be corrupt"))
    }
}
