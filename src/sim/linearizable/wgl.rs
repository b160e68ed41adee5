//! Searches for a linearization with the algorithm of Wing and Gong and Lowe's memoisation.
//!
//! A linearization is an order of the operations that a sequential object allows and that respects real time.
//! Wing and Gong ("Testing and verifying concurrent objects", 1993) find one by backtracking. Calls and
//! returns form a linked list in time order, and any call before the first return may come next. The chosen
//! operation is unlinked, and relinked if no order follows from it. Lowe ("Testing for linearizability",
//! 2017) caches each configuration, which is the set of chosen operations and the resulting state, and never
//! expands one twice.
//!
//! # Unknown outcomes
//!
//! An operation that never returned may be chosen at any time after its call, or never. The search succeeds
//! when all completed operations are chosen. Unknown operations are tried last, and only if they change the
//! state. Of several equal ones the earliest is tried first, because it fits wherever a later one does.
//!
//! # Memory
//!
//! The chosen operations are a bit set in call order. It is almost always a run of ones followed by a short
//! mixed part, so a configuration stores only the number of full words and that part. Without backtracking,
//! memory is proportional to the history's length times the number of clients.
//!
//! # Limits
//!
//! The problem is NP-complete, and the worst-case time is exponential in the number of concurrent operations.
//! At its step limit the search returns [`Outcome::Undecided`], which is not a success. A failure reports
//! only the last few operations of the longest order.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

/// The sequential specification of an object.
pub trait Model {
    /// A state of the object.
    type State: Clone + Ord;
    /// An operation with its response. Equal operations are interchangeable.
    type Operation: Ord;

    /// The states that `operation` can lead to from `state`. There are none if the operation is impossible there, and
    /// there may be several if its outcome is unknown.
    fn step(&self, state: &Self::State, operation: &Self::Operation) -> impl Iterator<Item = Self::State>;
}

/// An operation with its logical times. No two times in a history are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timed<O> {
    /// The time of the call.
    pub invoked: u64,
    /// The time of the return, or `None` if the outcome is unknown.
    pub returned: Option<u64>,
    /// The operation.
    pub operation: O,
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<S> {
    /// Some order explains every completed operation.
    Linearizable,
    /// No order explains every completed operation.
    NotLinearizable(Stuck<S>),
    /// The search reached its step limit. The history may or may not be linearizable.
    Undecided,
}

/// The longest valid order found, and the operations that failed to extend it. Operations are indexes into the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck<S> {
    /// The number of completed operations in the order.
    pub linearized: usize,
    /// The last operations of the order, at most [`TAIL`].
    pub last: Vec<usize>,
    /// The state at the end of the order.
    pub state: S,
    /// The completed operations that real time allows to come next. None of them extends the order.
    pub next: Vec<usize>,
}

/// A finished search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search<S> {
    /// The result.
    pub outcome: Outcome<S>,
    /// The number of steps. A step tries one operation in one state.
    pub steps: u64,
}

/// The number of operations kept in [`Stuck::last`].
pub const TAIL: usize = 8;

/// Searches for a linearization of `history` from the state `start`, in at most `steps_max` steps. The history need not
/// be sorted.
pub fn search<M: Model>(
    model: &M,
    start: M::State,
    history: &[Timed<M::Operation>],
    steps_max: u64,
) -> Search<M::State> {
    let mut run = Run::new(model, start, history);
    let outcome = run.search(steps_max);
    Search { outcome, steps: run.steps }
}

/// A bit set of chosen operations, which usually starts with a long run of ones.
struct Chosen {
    words: Vec<u64>,
    /// The number of leading words that have all bits set.
    full: usize,
    /// The number of words up to and including the last nonzero one.
    end: usize,
}

/// The compact form of a [`Chosen`]: the number of full words, and the remaining words up to the last nonzero one.
/// Equal sets have equal forms.
type Choice = (usize, Vec<u64>);

impl Chosen {
    fn new(count: usize) -> Chosen {
        Chosen { words: vec![0; count.div_ceil(64)], full: 0, end: 0 }
    }

    fn insert(&mut self, number: usize) {
        self.words[number / 64] |= 1 << (number % 64);
        self.end = self.end.max(number / 64 + 1);
        while self.words.get(self.full) == Some(&u64::MAX) {
            self.full += 1;
        }
    }

    fn remove(&mut self, number: usize) {
        self.words[number / 64] &= !(1 << (number % 64));
        self.full = self.full.min(number / 64);
        while self.end > 0 && self.words[self.end - 1] == 0 {
            self.end -= 1;
        }
    }

    fn choice(&self) -> Choice {
        (self.full, self.words[self.full..self.end].to_vec())
    }
}

/// A call or a return, as a node of a circular doubly linked list whose sentinel is [`HEAD`].
struct Event {
    previous: usize,
    next: usize,
    time: u64,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Head,
    /// A call. Holds the operation's index in `returned`, and the event of its return.
    Call(usize, usize),
    Return,
}

const HEAD: usize = 0;

/// A class of equal operations with unknown outcomes: the range `first..end` of `unknown`. The first `chosen` of them
/// are in the current order.
struct Class {
    first: usize,
    end: usize,
    chosen: usize,
}

/// A cursor over the candidates for the next operation.
#[derive(Clone, Copy)]
enum Cursor {
    /// At an event of the list.
    Event(usize),
    /// At a class of unknown operations, which are tried after the completed ones. `horizon` is the time of the first
    /// return in the list. Only an operation called before it may come next.
    Class { class: usize, horizon: u64 },
}

/// A choice on the backtracking stack.
struct Frame<S> {
    cursor: Cursor,
    /// The index of the chosen state among those that the operation can lead to.
    alternative: usize,
    /// The state before the operation.
    before: S,
}

struct Run<'a, M: Model> {
    model: &'a M,
    history: &'a [Timed<M::Operation>],
    /// The indexes of the completed operations, in call order.
    returned: Vec<usize>,
    /// The indexes of the unknown operations, grouped by class and in call order within each class.
    unknown: Vec<usize>,
    /// The classes, ordered by their first call.
    classes: Vec<Class>,
    events: Vec<Event>,
    chosen_returned: Chosen,
    chosen_unknown: Chosen,
    seen: BTreeSet<(Choice, Choice, M::State)>,
    stack: Vec<Frame<M::State>>,
    /// The number of completed operations on the stack.
    linearized: usize,
    state: M::State,
    longest: Option<Stuck<M::State>>,
    steps: u64,
}

impl<'a, M: Model> Run<'a, M> {
    fn new(model: &'a M, start: M::State, history: &'a [Timed<M::Operation>]) -> Run<'a, M> {
        let mut order: Vec<usize> = (0..history.len()).collect();
        order.sort_unstable_by_key(|at| history[*at].invoked);
        let (returned, rest): (Vec<usize>, Vec<usize>) =
            order.into_iter().partition(|at| history[*at].returned.is_some());
        let (unknown, classes) = classes(history, &rest);
        Run {
            model,
            history,
            events: events(history, &returned),
            chosen_returned: Chosen::new(returned.len()),
            chosen_unknown: Chosen::new(unknown.len()),
            returned,
            unknown,
            classes,
            seen: BTreeSet::new(),
            stack: Vec::new(),
            linearized: 0,
            state: start,
            longest: None,
            steps: 0,
        }
    }

    /// Searches depth first for an order of all operations that returned. It skips configurations that it has seen, and
    /// gives up after `steps_max` steps.
    fn search(&mut self, steps_max: u64) -> Outcome<M::State> {
        let mut cursor = Cursor::Event(self.events[HEAD].next);
        let mut alternative = 0;
        while self.linearized < self.returned.len() {
            let Some(at) = self.candidate(&mut cursor) else {
                self.record_longest();
                let Some(frame) = self.stack.pop() else { break };
                self.put_back(frame.cursor);
                self.state = frame.before;
                cursor = frame.cursor;
                alternative = frame.alternative + 1;
                continue;
            };
            if self.steps == steps_max {
                return Outcome::Undecided;
            }
            self.steps += 1;
            let timed = &self.history[at];
            let Some(next) = self.model.step(&self.state, &timed.operation).nth(alternative) else {
                cursor = self.after(cursor);
                alternative = 0;
                continue;
            };
            if timed.returned.is_none() && next == self.state {
                alternative += 1;
                continue;
            }
            self.lift(cursor);
            let configuration = (self.chosen_returned.choice(), self.chosen_unknown.choice(), next.clone());
            if self.seen.insert(configuration) {
                let before = core::mem::replace(&mut self.state, next);
                self.stack.push(Frame { cursor, alternative, before });
                cursor = Cursor::Event(self.events[HEAD].next);
                alternative = 0;
            } else {
                self.put_back(cursor);
                alternative += 1;
            }
        }
        match self.longest.take() {
            Some(stuck) if self.linearized < self.returned.len() => Outcome::NotLinearizable(stuck),
            _ => Outcome::Linearizable,
        }
    }

    /// Advances `cursor` to the first candidate at or after it, and returns that candidate's index in the history.
    fn candidate(&self, cursor: &mut Cursor) -> Option<usize> {
        if let Cursor::Event(event) = *cursor {
            if let Kind::Call(operation, _) = self.events[event].kind {
                return Some(self.returned[operation]);
            }
            *cursor = Cursor::Class { class: 0, horizon: self.events[event].time };
        }
        let Cursor::Class { class: from, horizon } = *cursor else { return None };
        for (class, equal) in self.classes.iter().enumerate().skip(from) {
            if self.history[self.unknown[equal.first]].invoked > horizon {
                break;
            }
            let next = equal.first + equal.chosen;
            if next < equal.end && self.history[self.unknown[next]].invoked < horizon {
                *cursor = Cursor::Class { class, horizon };
                return Some(self.unknown[next]);
            }
        }
        None
    }

    fn after(&self, cursor: Cursor) -> Cursor {
        match cursor {
            Cursor::Event(event) => Cursor::Event(self.events[event].next),
            Cursor::Class { class, horizon } => Cursor::Class { class: class + 1, horizon },
        }
    }

    /// Marks the operation at `cursor` as chosen, and removes it from the candidates.
    fn lift(&mut self, cursor: Cursor) {
        match cursor {
            Cursor::Event(call) => {
                let Kind::Call(operation, end) = self.events[call].kind else { return };
                self.chosen_returned.insert(operation);
                self.linearized += 1;
                self.unlink(call);
                self.unlink(end);
            }
            Cursor::Class { class, .. } => {
                let class = &mut self.classes[class];
                self.chosen_unknown.insert(class.first + class.chosen);
                class.chosen += 1;
            }
        }
    }

    /// Undoes the last [`lift`](Self::lift).
    fn put_back(&mut self, cursor: Cursor) {
        match cursor {
            Cursor::Event(call) => {
                let Kind::Call(operation, end) = self.events[call].kind else { return };
                self.chosen_returned.remove(operation);
                self.linearized -= 1;
                self.link(end);
                self.link(call);
            }
            Cursor::Class { class, .. } => {
                let class = &mut self.classes[class];
                class.chosen -= 1;
                self.chosen_unknown.remove(class.first + class.chosen);
            }
        }
    }

    fn unlink(&mut self, event: usize) {
        let Event { previous, next, .. } = self.events[event];
        self.events[previous].next = next;
        self.events[next].previous = previous;
    }

    fn link(&mut self, event: usize) {
        let Event { previous, next, .. } = self.events[event];
        self.events[previous].next = event;
        self.events[next].previous = event;
    }

    /// Keeps the current order for the report, if it is the longest so far.
    fn record_longest(&mut self) {
        if self.longest.as_ref().is_some_and(|longest| longest.linearized >= self.linearized) {
            return;
        }
        // A frame names only its class. A class's operations are chosen in order, so count back from the latest.
        let mut chosen: Vec<usize> = self.classes.iter().map(|class| class.chosen).collect();
        let mut last: Vec<usize> = Vec::new();
        for frame in self.stack.iter().rev().take(TAIL) {
            last.push(match frame.cursor {
                Cursor::Class { class, .. } => {
                    chosen[class] -= 1;
                    self.unknown[self.classes[class].first + chosen[class]]
                }
                Cursor::Event(event) => match self.events[event].kind {
                    Kind::Call(operation, _) => self.returned[operation],
                    Kind::Head | Kind::Return => continue,
                },
            });
        }
        last.reverse();
        let mut next = Vec::new();
        let mut event = self.events[HEAD].next;
        while let Kind::Call(operation, _) = self.events[event].kind {
            next.push(self.returned[operation]);
            event = self.events[event].next;
        }
        let state = self.state.clone();
        self.longest = Some(Stuck { linearized: self.linearized, last, state, next });
    }
}

/// Builds the circular list of calls and returns, in time order.
fn events<O>(history: &[Timed<O>], returned: &[usize]) -> Vec<Event> {
    let mut times: Vec<(u64, usize, bool)> = Vec::with_capacity(2 * returned.len());
    for (operation, at) in returned.iter().enumerate() {
        times.push((history[*at].invoked, operation, false));
        if let Some(time) = history[*at].returned {
            times.push((time, operation, true));
        }
    }
    times.sort_unstable();
    let mut events = vec![Event { previous: times.len(), next: 0, time: 0, kind: Kind::Head }];
    let mut calls = vec![HEAD; returned.len()];
    for (time, operation, is_return) in times {
        let event = events.len();
        events[event - 1].next = event;
        let kind = if is_return { Kind::Return } else { Kind::Call(operation, HEAD) };
        events.push(Event { previous: event - 1, next: HEAD, time, kind });
        if is_return {
            events[calls[operation]].kind = Kind::Call(operation, event);
        } else {
            calls[operation] = event;
        }
    }
    events
}

/// Groups equal operations into classes. `unknown` must be in call order. Returns the regrouped indexes, and the
/// classes ordered by their first call.
fn classes<O: Ord>(history: &[Timed<O>], unknown: &[usize]) -> (Vec<usize>, Vec<Class>) {
    let mut equal: BTreeMap<&O, Vec<usize>> = BTreeMap::new();
    for at in unknown {
        equal.entry(&history[*at].operation).or_default().push(*at);
    }
    let mut groups: Vec<Vec<usize>> = equal.into_values().collect();
    groups.sort_unstable_by_key(|group| history[group[0]].invoked);
    let mut members = Vec::with_capacity(unknown.len());
    let mut classes = Vec::with_capacity(groups.len());
    for group in groups {
        let first = members.len();
        members.extend(group);
        classes.push(Class { first, end: members.len(), chosen: 0 });
    }
    (members, classes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A register of numbers.
    struct Numbers;

    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Op {
        Read(u64),
        Write(u64),
        /// Writes one of the two values.
        Either(u64, u64),
    }

    impl Model for Numbers {
        type State = u64;
        type Operation = Op;

        fn step(&self, state: &u64, operation: &Op) -> impl Iterator<Item = u64> {
            let (one, other) = match *operation {
                Op::Read(value) => ((*state == value).then_some(value), None),
                Op::Write(value) => (Some(value), None),
                Op::Either(one, other) => (Some(one), Some(other)),
            };
            one.into_iter().chain(other)
        }
    }

    fn outcome(history: &[(u64, Option<u64>, Op)]) -> Outcome<u64> {
        let history: Vec<Timed<Op>> = history
            .iter()
            .cloned()
            .map(|(invoked, returned, operation)| Timed { invoked, returned, operation })
            .collect();
        search(&Numbers, 0, &history, 1000).outcome
    }

    fn is_linearizable(history: &[(u64, Option<u64>, Op)]) -> bool {
        outcome(history) == Outcome::Linearizable
    }

    #[test]
    fn a_history_without_responses_is_linearizable() {
        assert!(is_linearizable(&[]));
        assert!(is_linearizable(&[(1, None, Op::Write(1))]));
    }

    #[test]
    fn a_read_sees_one_side_of_a_write_that_it_overlaps() {
        for seen in 0..3 {
            let history = [(1, Some(4), Op::Write(1)), (2, Some(3), Op::Read(seen))];
            assert_eq!(is_linearizable(&history), seen <= 1, "{seen}");
        }
    }

    #[test]
    fn a_read_after_a_write_sees_it() {
        let history = [(1, Some(2), Op::Write(1)), (3, Some(4), Op::Read(0))];
        let Outcome::NotLinearizable(stuck) = outcome(&history) else { panic!("a stale read") };
        assert_eq!(stuck, Stuck { linearized: 1, last: vec![0], state: 1, next: vec![1] });
    }

    #[test]
    fn an_unknown_write_happens_late_or_never() {
        let reads = |first, second, third| {
            is_linearizable(&[
                (1, None, Op::Write(7)),
                (2, Some(3), Op::Read(first)),
                (4, Some(5), Op::Read(second)),
                (6, Some(7), Op::Read(third)),
            ])
        };
        assert!(reads(0, 0, 0) && reads(0, 0, 7) && reads(0, 7, 7) && reads(7, 7, 7));
        assert!(!reads(7, 0, 0) && !reads(0, 7, 0) && !reads(7, 0, 7));
    }

    #[test]
    fn an_unknown_write_does_not_happen_before_it_was_invoked() {
        assert!(!is_linearizable(&[(3, None, Op::Write(7)), (1, Some(2), Op::Read(7))]));
    }

    #[test]
    fn equal_unknown_writes_happen_as_often_as_they_were_invoked() {
        let history = |unknown: u64| {
            let mut history = vec![];
            for nth in 0..unknown {
                history.push((1 + nth, None, Op::Write(7)));
            }
            for nth in 0..3 {
                history.push((100 + 4 * nth, Some(101 + 4 * nth), Op::Read(7)));
                history.push((102 + 4 * nth, Some(103 + 4 * nth), Op::Write(1)));
            }
            history
        };
        assert!(!is_linearizable(&history(2)));
        assert!(is_linearizable(&history(3)));
    }

    #[test]
    fn an_unknown_outcome_is_one_of_several() {
        let reads = |first, second| {
            is_linearizable(&[
                (1, None, Op::Either(5, 6)),
                (2, Some(3), Op::Read(first)),
                (4, Some(5), Op::Read(second)),
            ])
        };
        assert!(reads(5, 5) && reads(6, 6) && reads(0, 6));
        assert!(!reads(5, 6) && !reads(6, 5));
    }

    #[test]
    fn reaching_the_step_limit_is_undecided() {
        let history = [Timed { invoked: 1, returned: Some(2), operation: Op::Write(1) }];
        assert_eq!(search(&Numbers, 0, &history, 0).outcome, Outcome::Undecided);
        assert_eq!(search(&Numbers, 0, &history, 1), Search { outcome: Outcome::Linearizable, steps: 1 });
    }
}
