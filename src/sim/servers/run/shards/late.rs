//! Commands that arrive again long after their move or transaction has ended. The network delays none for that long.

use alloc::format;

use super::Shards;
use crate::core::apply::Flushable;
use crate::core::host;
use crate::core::machine::ReferenceEngine;
use crate::core::raft::{Entry, EntryId, Payload};
use crate::core::shard::{Call, Command, Request, Rules, open_transactions, served_slots, slot_of};
use crate::core::state_machine::{self, StateMachine};
use crate::sim::servers::Property;
use crate::sim::servers::events::live_keys;
use crate::sim::servers::run::groups::Groups;

impl<R: Rules> Shards<R> {
    /// Keeps a command that must have no effect once the cluster is quiescent. The others begin something new.
    pub(super) fn remember(&mut self, call: &Call) {
        use Command::*;
        let (group, request) = call;
        let command = match request {
            Request::Propose(Map(_) | Run { .. } | Prepare { .. } | Enqueue { .. } | Compact(_)) => None,
            Request::Propose(command) => Some(command.clone()),
            Request::Entry(entry) => Command::of_entry(entry).ok(),
            Request::Read(_) | Request::StaleRead(_) => None,
        };
        self.sent.entry(*group).or_default().extend(command);
    }

    /// Applies those commands to a copy of each group, forwards and backwards, so that each follows every other.
    pub(super) fn repeat_late<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        groups: &Groups<E, H, M>,
    ) {
        let summary = |view: &ReferenceEngine| (served_slots(view), open_transactions(view));
        for (id, commands) in self.sent.iter().filter(|_| !self.journal.has_failed()) {
            let Some(group) = groups.all.get(&id.0).filter(|_| id.0 > 0) else { continue };
            let before = group.cluster.reference();
            let expected = summary(before);
            let mut machine = StateMachine::<_, M>::open(before.clone());
            for command in commands.iter().chain(commands.iter().rev()) {
                let last = machine.applied();
                let payload = Payload::Command(command.to_entry().into());
                let entry = Entry { id: EntryId::new(last.term, last.index.next()), payload };
                machine.apply(&entry).expect("simulated commands are valid");
                if summary(machine.engine()) != expected {
                    return self
                        .journal
                        .fail(Property::ExactlyOnce, format!("a late {command:?} changes group {id}"));
                }
            }
            // The target of a cancelled move may begin its copy again, which the control plane then discards.
            let mut keys = live_keys(machine.engine());
            keys.retain(|key, _| self.map.owner(slot_of(key)) == *id);
            if keys != live_keys(before) {
                self.journal
                    .fail(Property::ExactlyOnce, format!("late commands change the keys of group {id}"));
            }
        }
    }
}
