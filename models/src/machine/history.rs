//! The model of history, leases and levels: every short log over an alphabet of commands.
//!
//! Two members apply each entry. The first never sweeps or restores. Between any two entries the second may sweep one
//! change at a time, or load the first one's snapshot. Both must answer, read and watch as the reference does, and
//! write equal snapshots. They apply in lockstep, which loses nothing, because neither depends on how far the other is.

use dkv::kv::{self, KeyRange, Revision, View};
use dkv::machine::{Command, Level, Outcome, ReferenceEngine, Refusal, Sizes, Snapshot, Table, Tables};
use stateright::{Model, Property};

use super::audit::audit;
use super::bugs::{Injected, MachineBug, with_bug};
use super::checks::{sizes, violation_of};
use super::reference::{IN_MEMORY, Reference};
use super::reports::{check_older_sweep, check_reports, check_restore, check_selectors};
use super::script::{self, Member};
use super::subscriber::{Violation, require};
use super::{invariants, witnesses};
use crate::checker::exhaust::{Counters, Exhaustible};

/// The logs to explore, in the notation of [`script`].
#[derive(Debug)]
pub(super) struct Logs {
    /// Every log starts with these commands.
    pub(super) prefix: &'static [&'static str],
    /// A command after the word `invalid` must be refused for its form, and no other may be.
    pub(super) alphabet: &'static [&'static str],
    /// How many commands of the alphabet follow.
    pub(super) length: u8,
    /// The ranges that are read at every revision.
    pub(super) ranges: &'static [&'static str],
    /// Whether they are also watched with each filter.
    pub(super) watches_ranges: bool,
    pub(super) sizes: fn(&mut Sizes),
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    reference: Reference,
    members: [Member; 2],
    commands_left: u8,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Apply(&'static str),
    Sweep,
    Restore,
}

impl State {
    /// Carries out an action, and compares the second member with the reference and with the first.
    fn perform(&mut self, action: Action, logs: &Logs) -> Result<(), Violation> {
        let ranges: Vec<KeyRange> = logs.ranges.iter().copied().map(script::keys).collect();
        let mut before_entry = None;
        match action {
            Action::Apply(text) => {
                let command = text.strip_prefix("invalid ").unwrap_or(text);
                before_entry = Some((self.members[0].clone(), command));
                self.apply(command, text.starts_with("invalid "), &ranges)?;
            }
            Action::Sweep => self.sweep()?,
            Action::Restore => self.members[1] = restored(&self.members[0])?,
        }

        let State { reference, members: [first, second], .. } = &*self;
        audit::<Injected>(second.engine(), reference, &ranges)?;
        // A snapshot must not depend on how far its member has swept.
        require!(
            snapshots_match,
            first == second || first.snapshot() == second.snapshot(),
            "the snapshots differ"
        );
        if logs.watches_ranges {
            check_selectors(second, reference, &ranges)?;
        }

        // Each kind of action has one further check, which runs on copies.
        match (action, before_entry) {
            (_, Some((before, command))) => check_reports(&before, command, reference),
            (Action::Restore, _) => check_older_sweep(first, second, reference),
            _ => check_restore(first, second, &restored(first)?),
        }
    }

    /// Applies a command to the reference and to both members, and compares their responses.
    fn apply(&mut self, text: &str, is_invalid: bool, ranges: &[KeyRange]) -> Result<(), Violation> {
        let State { reference, members: [first, second], .. } = self;
        let (id, command) = script::entry(text, first.applied());
        // A repeated command of a session has the revision of its first response. Only the store of level 1 knows it.
        let level_1_response = match &command {
            Command::Store(command) => reference.store.clone().apply(id, command).ok(),
            _ => None,
        };
        let outcome = reference.apply(id, &command);

        // The reference shares `check_txn` with the members, so the scenario says which commands are malformed.
        let is_malformed =
            matches!(outcome, Outcome::Refused(Refusal::Store(it)) if it != kv::Refusal::KeyNotFound);
        require!(responses_match, is_malformed == is_invalid, "the outcome is {outcome:?}");
        let adds_data = text.contains("put") || text.contains("grant");
        require!(quota_applies, command.may_grow() == adds_data, "the quota applies: {}", !adds_data);

        let revision = match level_1_response {
            Some(response) if !matches!(outcome, Outcome::Refused(_)) => response.revision,
            _ => reference.revision(),
        };
        let expected = (revision, outcome);
        for member in [&mut *first, &mut *second] {
            let response = script::apply(member, text);
            let found = (response.revision, response.outcome);
            require!(responses_match, found == expected, "the response is {found:?}, not {expected:?}");
        }

        // The caller audits the second member, which covers an equal first one.
        if first != second {
            audit::<Injected>(first.engine(), reference, ranges)?;
        }
        Ok(())
    }

    /// The second member sweeps at most one change of its compacted history.
    fn sweep(&mut self) -> Result<(), Violation> {
        let State { reference, members: [first, second], .. } = self;
        let before = events(second);
        let is_complete = second.sweep(reference.compacted.unwrap_or(Revision(0)), 1).expect(IN_MEMORY);
        let swept = before - events(second);
        require!(sweep_frees_history, swept <= 1, "a step of one change sweeps {swept}");

        // A snapshot holds nothing that is compacted, so a restored store shows how much a swept one may keep.
        if is_complete {
            let found = second.engine().usage();
            let needed = restored(first)?.engine().usage();
            require!(sweep_frees_history, found == needed, "a swept store has {found:?}, not {needed:?}");
        }
        Ok(())
    }

    fn events(&self, member: usize) -> usize {
        events(&self.members[member])
    }

    fn refuses(&self, text: &str, refusal: Refusal) -> bool {
        script::apply(&mut self.members[0].clone(), text).outcome == Outcome::Refused(refusal)
    }

    /// How many changes of the latest revision are deletes.
    fn latest_deletes(&self) -> usize {
        let latest = self.reference.revision();
        self.reference
            .events
            .iter()
            .filter(|change| change.revision == latest && change.record.is_none())
            .count()
    }
}

fn events(member: &Member) -> usize {
    member.engine().rows(Table::Events, "".into()).count()
}

/// A new member that has loaded the snapshot of `from`.
fn restored(from: &Member) -> Result<Member, Violation> {
    let snapshot = Snapshot::from_bytes(&from.snapshot().expect(IN_MEMORY));
    let snapshot =
        snapshot.map_err(|error| ("snapshots_match", format!("the snapshot is invalid: {error}")))?;
    let mut member = Member::open(ReferenceEngine::with_sizes(from.engine().sizes()));
    member.restore(snapshot).expect(IN_MEMORY);
    Ok(member)
}

pub(super) struct HistoryModel {
    logs: &'static Logs,
    alphabet: Vec<&'static str>,
    bug: Option<MachineBug>,
    counters: Counters,
}

impl HistoryModel {
    pub(super) fn new(logs: &'static Logs, bug: Option<MachineBug>) -> HistoryModel {
        let alphabet = script::expand(logs.alphabet).into_iter().map(|text| &*text.leak()).collect();
        HistoryModel { logs, alphabet, bug, counters: Counters::default() }
    }

    /// Carries out an action with the bug active. The first violation stays, even if it occurs within the prefix.
    fn perform(&self, state: &mut State, action: Action) {
        if state.violation.is_none() {
            state.violation = with_bug(self.bug, || violation_of(|| state.perform(action, self.logs)));
        }
    }
}

impl Model for HistoryModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut reference = Reference::new();
        let sizes = sizes(self.logs.sizes);
        reference.keys_max = sizes.removed_keys_max as usize;
        let members = [(); 2].map(|()| Member::open(ReferenceEngine::with_sizes(sizes)));
        let mut state = State { reference, members, commands_left: self.logs.length, violation: None };
        state.violation =
            with_bug(self.bug, || audit::<Injected>(state.members[0].engine(), &state.reference, &[])).err();
        for text in self.logs.prefix {
            self.perform(&mut state, Action::Apply(text));
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() && state.violation.is_none() {
            if state.commands_left > 0 {
                actions.extend(self.alphabet.iter().map(|text| Action::Apply(text)));
            }
            actions.extend([Action::Sweep, Action::Restore]);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let is_entry = matches!(action, Action::Apply(_));
        self.counters.count(usize::from(is_entry));
        next.commands_left -= u8::from(is_entry);
        self.perform(&mut next, action);
        Some(next)
    }

    fn format_action(&self, action: &Action) -> String {
        match action {
            Action::Apply(text) => format!("both members apply `{text}`"),
            Action::Sweep => "member 1 sweeps one change".to_owned(),
            Action::Restore => "member 1 loads a snapshot of member 0".to_owned(),
        }
    }

    fn properties(&self) -> Vec<Property<HistoryModel>> {
        let mut properties = invariants! {
            responses_match state_matches reads_match leases_match snapshots_match sweep_frees_history
            level_1_is_the_old_store no_gap atomic events_are_correct everything_is_delivered reports_match
            quota_applies no_panic
        };
        properties.extend(witnesses(all_witnesses(), self.logs.witnesses));
        properties
    }
}

/// The situations that a scenario can require, to show that its search is not vacuous.
fn all_witnesses() -> Vec<Property<HistoryModel>> {
    vec![
        Property::sometimes("partly_swept", |_, state: &State| {
            let kept =
                state.reference.events.iter().filter(|event| event.revision >= state.reference.first_event);
            (kept.count() + 1..state.events(0)).contains(&state.events(1))
        }),
        Property::sometimes("compacted_at_a_delete", |_, state: &State| {
            state.reference.compacted == Some(state.reference.revision()) && state.latest_deletes() > 0
        }),
        Property::sometimes("key_changed_twice_in_a_revision", |_, state: &State| {
            state
                .reference
                .events
                .windows(2)
                .any(|pair| pair[0].revision == pair[1].revision && pair[0].key == pair[1].key)
        }),
        Property::sometimes("lease_ends_with_two_keys", |_, state: &State| {
            state.reference.leases.len() == 1 && state.latest_deletes() == 2
        }),
        Property::sometimes("raised_with_keys", |_, state: &State| {
            let has_older_keys = state.reference.events.len() > state.events(0) && state.events(0) > 0;
            state.reference.level == Level::HISTORY && has_older_keys
        }),
        Property::sometimes("raised_while_empty", |_, state: &State| {
            state.reference.compacted.is_none()
                && state.members[1].engine().position().revision > Revision::FIRST
        }),
        Property::sometimes("key_has_three_old_records", |_, state: &State| {
            state.members[0].engine().rows(Table::Past, "".into()).count() >= 3
        }),
        Property::sometimes("read_lease_is_shortened", |_, state: &State| {
            state.reference.settings.read_lease < state.reference.settings.longest_read_lease
        }),
        Property::sometimes("lease_is_two_ticks_old", |_, state: &State| {
            state.reference.leases.values().any(|(.., tick)| tick + 2 <= state.reference.ticks)
        }),
        Property::sometimes("lease_is_full", |_, state: &State| {
            state.refuses("put z lease 1", Refusal::LeaseFull)
        }),
        Property::sometimes("delete_is_too_large", |_, state: &State| {
            state.refuses("delete *", Refusal::TooManyKeys)
        }),
        Property::sometimes("has_a_session", |_, state: &State| {
            state.reference.level == Level::HISTORY
                && *state.reference.store.sessions() != *Reference::new().store.sessions()
        }),
    ]
}

impl Exhaustible for HistoryModel {
    const KINDS: &'static [&'static str] = &["local", "entry"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
