//! The groups of one run: one cluster, three linked ones, or those of a sharded cluster.

use alloc::collections::BTreeMap;

use super::group::Group;
use super::plan::Plan;
use super::report::Journal;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::state_machine;

/// The groups by their numbers. Each has its own clocks.
pub(super) struct Groups<E, H, M: state_machine::Rules> {
    pub(super) all: BTreeMap<u16, Group<E, H, M>>,
    /// The old copies that an operator has made of linked clusters.
    pub(super) copies: BTreeMap<u16, Group<E, H, M>>,
    pub(super) plan: Plan,
    pub(super) journal: Journal,
    /// An empty engine.
    engine: E,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Groups<E, H, M> {
    pub(super) fn new(plan: Plan, engine: E) -> Self {
        Groups { all: BTreeMap::new(), copies: BTreeMap::new(), plan, journal: Journal::default(), engine }
    }

    /// The group with this number. It starts if it does not run yet.
    pub(super) fn start(&mut self, number: u16) -> &mut Group<E, H, M> {
        let start = || Group::new(number, &self.plan, self.engine.clone(), self.journal.clone());
        self.all.entry(number).or_insert_with(start)
    }

    /// Lets all groups finish their work without faults. With `has_time_passed`, a heartbeat interval passes too.
    pub(super) fn settle(&mut self, has_time_passed: bool) {
        for group in self.all.values_mut() {
            if has_time_passed { group.beat() } else { group.drain() }
        }
    }
}
