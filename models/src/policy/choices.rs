//! Runs a test once for every sequence of the choices that it makes.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// The message of a violated property.
pub(super) type Checked = Result<(), String>;

/// The number of cases that have passed, or a violation.
pub(super) type Counted = Result<u64, String>;

/// One sequence of choices. The sequences are counted through like the digits of a number.
#[derive(Clone, Default)]
pub(super) struct Choices {
    /// For each choice, the position of the chosen option and the number of options.
    digits: Vec<(usize, usize)>,
    made: usize,
    /// The chosen options as text, while a failure is replayed.
    trace: Option<Vec<String>>,
}

impl Choices {
    pub(super) fn pick<T: Clone + Debug>(&mut self, name: &str, options: &[T]) -> T {
        if self.made == self.digits.len() {
            self.digits.push((0, options.len()));
        }
        let (position, _) = self.digits[self.made];
        self.made += 1;
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{name}: {:?}", options[position]));
        }
        options[position].clone()
    }

    pub(super) fn flip(&mut self, name: &str) -> bool {
        self.pick(name, &[false, true])
    }

    /// Moves on to the next sequence. Returns `false` after the last one.
    fn advance(&mut self) -> bool {
        self.made = 0;
        while self.digits.pop_if(|(position, count)| *position + 1 == *count).is_some() {}
        self.digits.last_mut().map(|(position, _)| *position += 1).is_some()
    }

    /// Repeats the sequence, and returns it as text.
    fn replay(&self, test: impl FnOnce(&mut Choices) -> Checked) -> String {
        let mut traced = Choices { made: 0, trace: Some(Vec::new()), ..self.clone() };
        drop(test(&mut traced));
        traced.trace.unwrap_or_default().join(", ")
    }
}

/// Runs `test` with every sequence of choices.
pub(super) fn for_all(test: impl Fn(&mut Choices) -> Checked) -> Counted {
    explore([()], 1, |(), choices| test(choices))
}

/// Runs a test with each injected bug, and fails unless that violates a property. Returns the number of bugs.
pub(super) fn count_found<B: Copy + Debug>(bugs: &[B], test: impl Fn(Option<B>) -> Counted) -> Counted {
    for bug in bugs {
        ensure!(test(Some(*bug)).is_err(), "the bug {bug:?} violates no property");
    }
    Ok(bugs.len() as u64)
}

/// Runs a procedure whose executor never waits.
pub(super) fn at_once<T>(procedure: impl Future<Output = T>) -> T {
    match pin!(procedure).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => unreachable!("the executor has no I/O"),
    }
}

/// Takes `step` with every sequence of choices, in every state that is less than `depth` steps from an initial one.
pub(super) fn explore<S: Clone + Eq + Hash>(
    initial: impl IntoIterator<Item = S>,
    depth: usize,
    step: impl Fn(&mut S, &mut Choices) -> Checked,
) -> Counted {
    // Each state in the order of its discovery, with the position of its predecessor and the choices from there.
    let mut found = Vec::from_iter(initial.into_iter().map(|state| (state, None::<(usize, Choices)>)));
    let mut seen: HashSet<S> = found.iter().map(|(state, _)| state.clone()).collect();
    let mut count = 0;
    let mut level = 0..found.len();
    for taken in 1..=depth {
        for at in level.clone() {
            let mut choices = Choices::default();
            loop {
                let mut next = found[at].0.clone();
                if let Err(violation) = step(&mut next, &mut choices) {
                    let path = std::iter::successors(Some((at, choices)), |(at, _)| found[*at].1.clone());
                    let lines =
                        path.map(|(at, made)| made.replay(|again| step(&mut found[at].0.clone(), again)));
                    let mut lines = Vec::from_iter(lines);
                    lines.reverse();
                    return Err(format!("{violation}, after:\n{}", lines.join("\n")));
                }
                count += 1;
                if taken < depth && !seen.contains(&next) {
                    seen.insert(next.clone());
                    found.push((next, Some((at, choices.clone()))));
                }
                if !choices.advance() {
                    break;
                }
            }
        }
        level = level.end..found.len();
        if level.is_empty() {
            break;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sequence_runs_once_and_a_violation_has_its_shortest_path() {
        let uneven = |choices: &mut Choices| {
            if choices.flip("deep") {
                choices.pick("leaf", &[1, 2, 3]);
            }
            Ok(())
        };
        assert_eq!(for_all(uneven), Ok(4));

        let add = |sum: &mut u8, choices: &mut Choices| {
            *sum += choices.pick("add", &[1, 3]);
            ensure!(*sum != 7, "it is 7");
            Ok(())
        };
        assert_eq!(explore([0], 2, add), Ok(6));
        assert_eq!(explore([0], 9, add), Err("it is 7, after:\nadd: 1\nadd: 3\nadd: 3".into()));
    }
}
