//! The model of the ids and the limits of watchers: every order of a few requests on a plain and a fed stream.

use std::collections::BTreeMap;

use dkv::kv::{KeyRange, Revision};
use dkv::machine::watch::{Body, Create, Rejection, StreamId, WatchId, Watchers};
use dkv::machine::{ReferenceEngine, Sizes, Tables};
use stateright::{Model, Property};

use super::checks::{invariants, shown, sizes, violation_of};
use super::reference::IN_MEMORY;
use super::script;
use super::subscriber::{Violation, require};
use crate::checker::exhaust::{Counters, Exhaustible};

const FED: StreamId = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    watchers: Watchers,
    /// The bytes in the keys of each watcher.
    running: BTreeMap<(StreamId, WatchId), usize>,
    /// The least id that each open stream may still assign.
    next_ids: BTreeMap<StreamId, WatchId>,
    steps: u8,
    /// The witness that the last action has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Create(StreamId, Option<WatchId>, &'static str),
    Cancel(StreamId, WatchId),
    Close(StreamId),
}

impl State {
    /// Predicts the answer to a create request: the id of the new watcher, if any, and the body. It also records
    /// that watcher.
    fn admit(
        &mut self,
        stream: StreamId,
        id: Option<WatchId>,
        keys: &str,
        sizes: &Sizes,
    ) -> (Option<WatchId>, Body) {
        let bytes = keys.replace("..", "").len();
        let count_max = if stream == FED { sizes.fed_watchers_max } else { sizes.watchers_max };
        let rejection = if matches!(script::keys(keys), KeyRange::Between(from, until) if from >= until) {
            Rejection::EmptyRange
        } else if id.is_some_and(|id| self.running.contains_key(&(stream, id))) {
            Rejection::DuplicateId
        } else if self.running.len() >= count_max {
            self.shown = Some("too_many_watchers");
            Rejection::TooMany
        } else if self.running.values().sum::<usize>() + bytes > sizes.watched_key_bytes_max {
            self.shown = Some("too_many_bytes");
            Rejection::TooMany
        } else {
            let id = id.unwrap_or_else(|| self.assign_id(stream));
            self.running.insert((stream, id), bytes);
            return (Some(id), Body::Created);
        };
        (None, Body::Rejected(rejection))
    }

    /// A stream assigns ascending ids, and skips those that the client has chosen for running watchers.
    fn assign_id(&mut self, stream: StreamId) -> WatchId {
        let mut id = self.next_ids[&stream];
        while self.running.contains_key(&(stream, id)) {
            id += 1;
        }
        self.next_ids.insert(stream, id + 1);
        id
    }

    /// Sends a request to the production watchers, and compares their answer and their counts with the prediction.
    fn perform(&mut self, action: Action, view: &ReferenceEngine) -> Result<(), Violation> {
        let mut out = Vec::new();
        let mut expected = None;
        match action {
            Action::Create(stream, id, keys) => {
                let mut create = Create::new(script::keys(keys));
                create.id = id;
                if stream == FED {
                    self.watchers.create_fed(stream, create, Ok(Revision::FIRST), &mut out);
                } else {
                    self.watchers.create(stream, create, view, Revision::FIRST, &mut out).expect(IN_MEMORY);
                }

                // A closed stream gets no answer.
                if self.next_ids.contains_key(&stream) {
                    expected = Some(self.admit(stream, id, keys, &view.sizes()));
                }
            }
            Action::Cancel(stream, id) => {
                self.watchers.cancel(stream, id, view, &mut out);
                expected = self.running.remove(&(stream, id)).map(|_| (Some(id), Body::Cancelled));
            }
            Action::Close(stream) => {
                self.watchers.close(stream);
                self.next_ids.remove(&stream);
                self.running.retain(|(other, _), _| *other != stream);
            }
        }
        let found = Vec::from_iter(out.into_iter().map(|message| (message.watch, message.body)));
        require!(answers_match, found == expected.as_slice(), "the answer is {found:?}, not {expected:?}");

        // No fetch is ever answered here, so exactly the fed watchers are behind and have a fetch due.
        let fed = Vec::from_iter(self.running.keys().copied().filter(|(stream, _)| *stream == FED));
        let mut copy = self.watchers.clone();
        let due = Vec::from_iter(std::iter::from_fn(|| copy.next_fetch()).map(|it| (it.stream, it.watch)));
        let counts = (self.watchers.count(), self.watchers.count_behind());
        require!(
            answers_match,
            due == fed && counts == (self.running.len(), fed.len()),
            "{counts:?} run, {due:?} fetch"
        );
        Ok(())
    }
}

pub(super) struct AdmissionModel {
    length: u8,
    view: ReferenceEngine,
    counters: Counters,
}

impl AdmissionModel {
    pub(super) fn new(length: u8) -> AdmissionModel {
        let sizes = sizes(|it| {
            it.watchers_max = 3;
            it.fed_watchers_max = 2;
            it.watched_key_bytes_max = 5;
        });
        AdmissionModel { length, view: ReferenceEngine::with_sizes(sizes), counters: Counters::default() }
    }
}

impl Model for AdmissionModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State { next_ids: [(0, 0), (FED, 0)].into(), ..State::default() };
        state.watchers.open(0, 1 << 20);
        state.watchers.open_fed_with_sizes(FED, 1 << 20, self.view.sizes());
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() && state.violation.is_none() && state.steps < self.length {
            for stream in [0, FED] {
                actions.extend(
                    [(None, "a"), (None, "a..ab"), (Some(1), "a..")]
                        .map(|(id, keys)| Action::Create(stream, id, keys)),
                );
                actions.extend([Action::Cancel(stream, 0), Action::Cancel(stream, 1), Action::Close(stream)]);
            }
            actions.push(Action::Create(0, Some(1), "a..a"));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State { steps: state.steps + 1, shown: None, ..state.clone() };
        next.violation = violation_of(|| next.perform(action, &self.view));
        self.counters.count(0);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<AdmissionModel>> {
        invariants!(answers_match no_panic)
            .into_iter()
            .chain(shown!(too_many_watchers too_many_bytes))
            .collect()
    }
}

impl Exhaustible for AdmissionModel {
    const KINDS: &'static [&'static str] = &["request"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
