//! Checks that a [history](crate::sim::history) is well formed.
//!
//! A malformed history is reported as a violation, so that a broken recorder cannot pass for a correct store.
//! Only [`revisions`](super::revisions) needs unique values, and it checks them itself. Operations do not
//! name their clients, so the limit of one outstanding operation per client is not checked.

use alloc::vec::Vec;

use super::Violation;
use crate::sim::history::{Call, Doing, Operation};

/// Checks that each operation is well formed, and that no two events have the same timestamp.
pub(super) fn check(history: &[Operation]) -> Result<(), Violation> {
    for (at, operation) in history.iter().enumerate() {
        if let Some(detail) = defect(operation) {
            return Err(Violation::new(history, [at], detail));
        }
    }

    let mut times: Vec<(u64, usize)> = Vec::with_capacity(2 * history.len());
    for (at, operation) in history.iter().enumerate() {
        times.push((operation.invoked, at));
        if let Some((time, _)) = &operation.returned {
            times.push((*time, at));
        }
    }
    times.sort_unstable();
    match times.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => Err(Violation::new(
            history,
            [pair[0].1, pair[1].1],
            "malformed history: two events have the same timestamp",
        )),
        None => Ok(()),
    }
}

/// Describes how an operation is malformed, if it is.
fn defect(operation: &Operation) -> Option<&'static str> {
    let Operation { call, invoked, returned } = operation;
    if !is_written_once(call, true) || !is_written_once(call, false) {
        return Some("malformed history: a transaction branch writes a key twice");
    }
    let (time, answer) = returned.as_ref()?;
    if time < invoked {
        return Some("malformed history: a response precedes its call");
    }
    let mut found = answer.found.iter().map(|(key, _)| key);
    let gets = call.steps(answer.succeeded).filter_map(|step| match step {
        Doing::Get(key) => Some(key),
        Doing::Put(..) | Doing::Delete(_) => None,
    });
    if !gets.eq(found.by_ref()) {
        return Some("malformed history: the keys of a response do not match its call");
    }
    match call {
        Call::Read(_) if !answer.succeeded => Some("malformed history: a read reports a failed comparison"),
        Call::Write { .. } if answer.revision.is_none() => {
            Some("malformed history: a write response has no revision")
        }
        Call::Read(_) | Call::Write { .. } => None,
    }
}

fn is_written_once(call: &Call, succeeded: bool) -> bool {
    let keys = |succeeded| {
        call.steps(succeeded).filter_map(|step| match step {
            Doing::Put(key, _) | Doing::Delete(key) => Some(key),
            Doing::Get(_) => None,
        })
    };
    keys(succeeded).enumerate().all(|(nth, key)| !keys(succeeded).take(nth).any(|other| other == key))
}
