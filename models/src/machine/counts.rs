//! The model of bucket counts: any sequence of inserts and removals of a few keys, with buckets of at most four.

use std::collections::BTreeSet;
use std::ops::Bound;

use dkv::kv::{Key, KeyRange};
use dkv::machine::Counts;
use dkv::raft::Bytes;
use stateright::{Model, Property};

use super::bugs::{Injected, MachineBug, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible};

const BUCKET_KEYS_MAX: u32 = 4;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    keys: BTreeSet<Key>,
    counts: Counts<Injected, BUCKET_KEYS_MAX>,
}

/// Inserts or removes the key of one letter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Insert(u8),
    Remove(u8),
}

pub(super) struct CountsModel {
    pub(super) keys: u8,
    pub(super) bug: Option<MachineBug>,
    pub(super) counters: Counters,
}

fn keys_from<'a>(keys: &'a BTreeSet<Key>, from: &[u8]) -> impl Iterator<Item = &'a Key> + use<'a> {
    keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
}

impl CountsModel {
    fn letters(&self) -> impl Iterator<Item = u8> + use<> {
        b'a'..b'a' + self.keys
    }
}

impl Model for CountsModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { keys: BTreeSet::new(), counts: Counts::of([].iter()) }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() {
            // The only action on a key is the one that changes the set.
            let is_present = |letter: u8| state.keys.contains(&[letter][..]);
            let toggle =
                |letter| if is_present(letter) { Action::Remove(letter) } else { Action::Insert(letter) };
            actions.extend(self.letters().map(toggle));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let State { mut keys, mut counts } = state.clone();
        self.counters.count(usize::from(matches!(action, Action::Remove(_))));
        with_bug(self.bug, || match action {
            Action::Insert(letter) => {
                keys.insert([letter][..].into());
                counts.insert(&[letter], |from| keys_from(&keys, from));
            }
            Action::Remove(letter) => {
                keys.remove(&[letter][..]);
                counts.remove(&[letter], |from| keys_from(&keys, from));
            }
        });
        Some(State { keys, counts })
    }

    fn format_action(&self, action: &Action) -> String {
        match *action {
            Action::Insert(letter) => format!("insert {}", char::from(letter)),
            Action::Remove(letter) => format!("remove {}", char::from(letter)),
        }
    }

    fn properties(&self) -> Vec<Property<CountsModel>> {
        vec![
            Property::always("counts_match", |model: &CountsModel, state| model.wrong(state).is_none()),
            Property::sometimes("buckets_are_split", |_, state: &State| {
                state.keys.len() > BUCKET_KEYS_MAX as usize
            }),
        ]
    }
}

impl Exhaustible for CountsModel {
    const KINDS: &'static [&'static str] = &["insert", "remove"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Checks the maintained buckets and newly built ones: their sizes, and their count of every range.
    fn wrong(&self, State { keys, counts }: &State) -> Option<String> {
        let bounds: Vec<Bytes> = self.letters().map(|letter| vec![letter].into()).collect();
        let between = |from: &Bytes, until: &Bytes| KeyRange::Between(from.clone(), until.clone());
        let closed = bounds.iter().flat_map(|from| bounds.iter().map(move |until| between(from, until)));
        // A member on disk stores its buckets, and one that loads a snapshot builds them anew.
        let stored =
            Counts::from_buckets(counts.buckets().map(|(start, size)| (start.clone(), size)).collect());
        if stored.as_ref() != Some(counts) {
            return Some(format!("{counts:?} is read back as {stored:?}"));
        }
        let built = Counts::of(keys.iter());
        // A count walks one bucket and adds up the others, so buckets must be neither too large nor too many.
        let is_balanced =
            |(at, (_, size))| size <= BUCKET_KEYS_MAX && (at == 0 || size >= BUCKET_KEYS_MAX / 4);
        if ![counts, &built].iter().all(|counts| counts.buckets().enumerate().all(is_balanced)) {
            return Some(format!("{counts:?} or {built:?} has a bucket of a wrong size"));
        }
        bounds.iter().cloned().map(KeyRange::From).chain(closed).find_map(|range| {
            let found = [counts, &built].map(|counts| counts.count(&range, |from| keys_from(keys, from)));
            let expected = keys.iter().filter(|key| range.contains(key)).count() as u64;
            (found != [expected; 2]).then(|| format!("{range:?} counts {found:?} keys, not {expected}"))
        })
    }
}
