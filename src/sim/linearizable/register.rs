//! Projects a history onto one key, as a register for the [search](super::wgl).
//!
//! The register holds a value or is empty. Each call is reduced to its effect on this key:
//!
//! | call | constraint on the key |
//! |---|---|
//! | returned, comparisons held | it had the compared value; gets match it; the last write remains |
//! | returned, a comparison failed | if all comparisons are on this key, it lacked the value; gets and writes as above |
//! | unknown outcome | no effect, or either branch that the comparisons on this key allow |
//!
//! Linearizability is local (Herlihy and Wing, 1990, theorem 1), so the projection is exact for single-key
//! calls. A multi-key call loses its atomicity: every reported violation is real, but some are missed.
//!
//! Values are mapped to numbers. All values that were never read or compared share one number, because no
//! operation can distinguish them. The [revision check](super::revisions) covers revisions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::wgl::{Model, Timed};
use crate::core::raft::Bytes;
use crate::sim::history::{Call, Doing, Found, Operation, Return};

/// The number of the register's value, or `None` if the key is absent.
pub(super) type State = Option<u32>;

/// The number shared by all values that were never read or compared.
const UNSEEN: u32 = 0;

/// A register that may be empty.
pub(super) struct Register;

/// A call's possible effects on one key. A completed call has one branch, and a call with an unknown outcome has up to
/// two. An access without a branch is impossible in every state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Access([Option<Branch>; 2]);

impl Access {
    /// Whether the access may change the register. Deleting a key that is known to be absent does not.
    pub(super) fn may_change(&self) -> bool {
        self.0
            .iter()
            .flatten()
            .any(|branch| branch.sets.is_some_and(|set| branch.precondition != Precondition::Is(set)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Branch {
    precondition: Precondition,
    /// The state after the branch, if the branch writes the key.
    sets: Option<State>,
}

/// A precondition on the register's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precondition {
    Any,
    Is(State),
    IsNot(State),
}

impl Precondition {
    fn holds(self, state: State) -> bool {
        match self {
            Precondition::Any => true,
            Precondition::Is(value) => state == value,
            Precondition::IsNot(value) => state != value,
        }
    }

    /// Adds the condition that the register holds `value`. Returns `None` if the two conditions contradict each other.
    fn and_is(self, value: State) -> Option<Precondition> {
        self.holds(value).then_some(Precondition::Is(value))
    }
}

impl Model for Register {
    type State = State;
    type Operation = Access;

    fn step(&self, state: &State, access: &Access) -> impl Iterator<Item = State> {
        let allowed = access.0.iter().flatten().filter(|branch| branch.precondition.holds(*state));
        allowed.map(|branch| branch.sets.unwrap_or(*state))
    }
}

/// The projection of a history onto one key.
pub(super) struct KeyHistory<'a> {
    /// The operations that observe or may change the key.
    pub(super) accesses: Vec<Timed<Access>>,
    /// The index of each access in the full history.
    pub(super) origins: Vec<usize>,
    /// The register's initial state.
    pub(super) start: State,
    numbers: BTreeMap<&'a Bytes, u32>,
}

impl<'a> KeyHistory<'a> {
    /// Projects `history` onto `key`, whose initial value is `start`. `touching` holds the indexes of the operations
    /// that use the key.
    pub(super) fn new(
        history: &'a [Operation],
        touching: &[usize],
        key: &Bytes,
        start: Option<&'a Bytes>,
    ) -> KeyHistory<'a> {
        let mut numbers = BTreeMap::new();
        for value in touching.iter().flat_map(|at| seen_values(&history[*at], key)) {
            let next = numbers.len() as u32 + 1;
            numbers.entry(value).or_insert(next);
        }
        let mut of_key = KeyHistory { accesses: Vec::new(), origins: Vec::new(), start: None, numbers };
        of_key.start = start.map(|value| of_key.number(value));
        for at in touching {
            if let Some(access) = of_key.access(&history[*at], key) {
                let Operation { invoked, returned, .. } = &history[*at];
                let returned = returned.as_ref().map(|(time, _)| *time);
                of_key.accesses.push(Timed { invoked: *invoked, returned, operation: access });
                of_key.origins.push(*at);
            }
        }
        of_key
    }

    /// The value that a state represents, if it was ever read or compared.
    pub(super) fn value(&self, state: State) -> Option<&'a Bytes> {
        self.numbers.iter().find(|(_, number)| Some(**number) == state).map(|(value, _)| *value)
    }

    fn number(&self, value: &Bytes) -> u32 {
        self.numbers.get(value).copied().unwrap_or(UNSEEN)
    }

    /// Reduces an operation to its access of `key`. Returns `None` if it neither observes nor changes the key.
    fn access(&self, operation: &Operation, key: &Bytes) -> Option<Access> {
        let call = &operation.call;
        if let Some((_, answer)) = &operation.returned {
            let branch = self.branch(call, answer.succeeded, Some(answer), key);
            let is_irrelevant = branch == Some(Branch { precondition: Precondition::Any, sets: None });
            return (!is_irrelevant).then_some(Access([branch, None]));
        }
        let branch =
            |succeeded| self.branch(call, succeeded, None, key).filter(|branch| branch.sets.is_some());
        let branches = [branch(true), branch(false)];
        branches.iter().any(Option::is_some).then_some(Access(branches))
    }

    /// Reduces one branch of a call to its precondition and effect on `key`. Returns `None` if the call cannot have
    /// taken this branch.
    fn branch(&self, call: &Call, succeeded: bool, answer: Option<&Return>, key: &Bytes) -> Option<Branch> {
        let mut precondition = self.compared(call, succeeded, key)?;
        let mut sets: Option<State> = None;
        let mut results = answer.map(|answer| answer.found.iter());
        for step in call.steps(succeeded) {
            let found = match (step, &mut results) {
                (Doing::Get(_), Some(results)) => results.next(),
                _ => None,
            };
            match step {
                Doing::Put(to, value) if to == key => sets = Some(Some(self.number(value))),
                Doing::Delete(of) if of == key => sets = Some(None),
                Doing::Get(of) if of == key => {
                    let Some((_, found)) = found else { continue };
                    let found = found.as_ref().map(|found| self.number(&found.value));
                    match sets {
                        Some(own) if own != found => return None,
                        Some(_) => {}
                        None => precondition = precondition.and_is(found)?,
                    }
                }
                Doing::Put(..) | Doing::Delete(_) | Doing::Get(_) => {}
            }
        }
        Some(Branch { precondition, sets })
    }

    /// The precondition on `key` that follows from the result of the comparisons. Returns `None` if that result is
    /// impossible.
    fn compared(&self, call: &Call, succeeded: bool, key: &Bytes) -> Option<Precondition> {
        let compares = call.compares();
        let mut values = compares
            .iter()
            .filter(|(on, _)| on == key)
            .map(|(_, value)| value.as_ref().map(|value| self.number(value)));
        let first = values.next();
        let is_one_value = values.all(|value| Some(value) == first);
        match (succeeded, first) {
            (true, None) => Some(Precondition::Any),
            (true, Some(value)) => is_one_value.then_some(Precondition::Is(value)),
            (false, _) if compares.is_empty() => matches!(call, Call::Read(_)).then_some(Precondition::Any),
            (false, Some(value)) if is_one_value && compares.iter().all(|(on, _)| on == key) => {
                Some(Precondition::IsNot(value))
            }
            (false, _) => Some(Precondition::Any),
        }
    }
}

/// The values that an operation compared `key` with or read from it.
fn seen_values<'a>(operation: &'a Operation, key: &Bytes) -> impl Iterator<Item = &'a Bytes> {
    let compared = operation.call.compares().iter().filter(move |(on, _)| on == key);
    let found: &[(Bytes, Option<Found>)] = match &operation.returned {
        Some((_, answer)) => &answer.found,
        None => &[],
    };
    let found = found.iter().filter(move |(of, _)| of == key);
    compared
        .filter_map(|(_, value)| value.as_ref())
        .chain(found.filter_map(|(_, found)| found.as_ref().map(|found| &found.value)))
}
