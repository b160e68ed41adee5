//! Checks the effects of each step of a host: its timers, the copies that it starts, and its alerts.

use alloc::format;

use super::properties::{Checked, Property};
use super::server::Process;
use crate::host::{CopyWork, Effect, Input, Packet, Rules, SnapshotFault, SnapshotWork, Thread};
use crate::raft::{Envelope, Message};
use crate::state_machine;

/// A fault that a host has reported, and whose end it must report too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Alert {
    Stall(Thread),
    Snapshot(SnapshotFault),
}

/// What the checks need to know of an input.
pub(super) struct Cause {
    is_tick: bool,
    /// The copy that the input offers.
    offer: Option<CopyWork>,
}

impl Cause {
    pub(super) fn of(input: &Input) -> Cause {
        let offer = match input {
            Input::Packet(Packet::Raft {
                envelope: Envelope { from, message: Message::InstallSnapshot { snapshot, .. }, .. },
                ..
            }) => Some(CopyWork::Reach(*from, snapshot.last)),
            _ => None,
        };
        Cause { is_tick: matches!(input, Input::Tick), offer }
    }
}

impl<E, H: Rules, M: state_machine::Rules> Process<E, H, M> {
    /// The host has taken a step with these effects.
    pub(super) fn check_obligations(&mut self, cause: &Cause, effects: &[Effect]) -> Checked {
        let id = self.host.replica().node().id();
        // A tick must move the deadline into the future, or the event loop would spin.
        let is_overdue = cause.is_tick && self.host.deadline().is_some_and(|deadline| deadline <= self.clock);
        Property::Progress.require(!is_overdue, || format!("{id} needs another tick at once"))?;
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
                    (Property::AlertsMatch, self.alerts.remove(&Alert::Stall(thread)))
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
