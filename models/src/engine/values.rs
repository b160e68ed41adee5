//! The model of values that are stored apart: no reference dangles, and no value leaks.
//!
//! It runs every short log over a store of level 2, with sweeps, conversions, flushes, crashes and copies in every
//! order.

use dkv::sim::servers::{Step, ValueStore, Write};
use stateright::{Model, Property};

use super::bugs::{EngineBug, Injected, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};

/// The bounds of a scenario.
#[derive(Debug)]
pub(super) struct Setup {
    /// The writes that the store has from level 2.
    pub(super) prefix: &'static [Write],
    /// Whether the store is [from an older release](ValueStore::of_older_release).
    pub(super) is_older: bool,
    /// The choices for each further entry.
    pub(super) entries: &'static [&'static [Write]],
    /// How many crashes and copies there may be.
    pub(super) restarts: u8,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    store: ValueStore<Injected>,
    entries: usize,
    restarts: u8,
}

pub(super) struct ValuesModel {
    pub(super) setup: &'static Setup,
    pub(super) bug: Option<EngineBug>,
    pub(super) counters: Counters,
}

impl Model for ValuesModel {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let open = if self.setup.is_older { ValueStore::of_older_release } else { ValueStore::after };
        vec![State { store: open(self.setup.prefix), entries: 0, restarts: 0 }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        // Nothing can be read safely behind a broken reference.
        if !self.counters.expand() || (self.bug.is_some() && self.wrong(state).is_some()) {
            return;
        }
        let writes = self.setup.entries.get(state.entries).copied().unwrap_or_default();
        let restarts = [Step::Crash, Step::Copy].into_iter().filter(|_| state.restarts < self.setup.restarts);
        let steps = [Step::Sweep, Step::Convert, Step::Freeze, Step::Flush].into_iter().chain(restarts);
        let steps = writes.iter().copied().map(Step::Apply).chain(steps);
        with_bug(self.bug, || actions.extend(steps.filter(|step| state.store.allows(*step))));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        let is_restart = matches!(step, Step::Crash | Step::Copy);
        with_bug(self.bug, || next.store.step(step));
        next.entries += usize::from(matches!(step, Step::Apply(_)));
        next.restarts += u8::from(is_restart);
        self.counters.count(is_restart.into());
        Some(next)
    }

    fn format_action(&self, step: &Step) -> String {
        let text = match step {
            Step::Apply(write) => return format!("the member applies `{write:?}`"),
            Step::Sweep => "the sweep takes a step",
            Step::Convert => "the conversion takes a step",
            Step::Freeze => "the member freezes its changes",
            Step::Flush => "a flush becomes durable",
            Step::Crash => "the member crashes, and replays its log",
            _ => "the member goes on with a copy of its store",
        };
        text.to_owned()
    }

    fn properties(&self) -> Vec<Property<ValuesModel>> {
        // A broken reference is reported only as `references_match`, not also as a wrong read or a missed corruption.
        let invariants = [
            Property::always("references_match", |_, state: &State| state.store.check_references().is_none()),
            Property::always("reads_match", |model: &ValuesModel, State { store, .. }: &State| {
                with_bug(model.bug, || store.check_references().is_some() || store.check_content().is_none())
            }),
            Property::always("waits_are_kept", |_, state: &State| state.store.check_waits().is_none()),
            Property::always("corruption_is_found", |_, State { store, .. }: &State| {
                store.check_corruptions().is_none() || store.check_references().is_some()
            }),
        ];
        let all = vec![
            Property::sometimes("reference_in_history", |_, state: &State| state.store.has_moved_reference()),
            Property::sometimes("half_converted", |_, state: &State| state.store.is_half_converted()),
            Property::sometimes("conversion_waits", |_, state: &State| state.store.is_conversion_waiting()),
            Property::sometimes("all_values_freed", |_, state: &State| state.store.has_freed_all()),
        ];
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for ValuesModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, State { store, .. }: &State) -> Option<String> {
        with_bug(self.bug, || {
            store
                .check_references()
                .or_else(|| store.check_content())
                .or_else(|| store.check_waits())
                .or_else(|| store.check_corruptions())
        })
    }
}
