//! Tries the order that the revisions suggest, before the full search.
//!
//! The [search](super::wgl) tries operations in call order, and can exhaust its step limit with dozens of
//! concurrent clients. In a correct store, the revisions in the responses give the real order. Each operation
//! is placed at the earliest instant that this order allows:
//!
//! ```text
//! called      [─────── put 7 ───────]  [──── get 8 ────]         moments      ·7  ·8  ·8
//!                  [──────── put 8 ────────]                                  put put get
//! ```
//!
//! Each instant lies between call and return, and each result is compared with the register. An order that
//! passes is therefore a valid linearization even if the revisions are wrong. If it fails, the full search
//! runs.
//!
//! An operation of unknown outcome whose value was read takes effect at the revision that the reader saw. Any
//! other takes effect only where a response needs it. No order is suggested if a response has no revision.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::register::{Access, KeyHistory, Register, State};
use super::wgl::Model;
use crate::core::raft::Bytes;
use crate::sim::history::{Doing, Operation};

/// Whether ordering the accesses of `key` by revision gives a valid linearization.
pub(super) fn explains(history: &[Operation], key: &Bytes, of_key: &KeyHistory<'_>) -> bool {
    let seen = revisions_of_values(history, key, &of_key.origins);
    let mut order = Vec::new();
    let mut unknown = Vec::new();
    for (at, access) in of_key.accesses.iter().enumerate() {
        let operation = &history[of_key.origins[at]];
        let revision = match &operation.returned {
            Some((_, answer)) if answer.revision.is_none() => return false,
            Some((_, answer)) => answer.revision,
            None => operation.call.steps(true).chain(operation.call.steps(false)).find_map(|step| {
                let Doing::Put(to, value) = step else { return None };
                seen.get(value).copied().filter(|_| to == key)
            }),
        };
        match revision {
            // Within a revision, the change sorts before the operations that observed it.
            Some(revision) => order.push((revision, !access.operation.may_change(), access.invoked, at)),
            None => unknown.push(access),
        }
    }
    order.sort_unstable();
    let mut now = 0;
    let mut state = of_key.start;
    order.into_iter().all(|(_, _, invoked, at)| {
        let access = &of_key.accesses[at];
        now = invoked.max(now);
        if access.returned.is_some_and(|returned| returned < now) {
            return false;
        }
        let found = after(state, &access.operation).or_else(|| {
            // The access does not fit, so try a write of unknown outcome before it. The earliest call is best, because
            // it moves `now` forward the least.
            let candidates = unknown.iter().enumerate().filter_map(|(index, unknown)| {
                let between = after(state, &unknown.operation)?;
                Some((unknown.invoked, index, after(between, &access.operation)?))
            });
            let (invoked, index, state) = candidates.min()?;
            unknown.swap_remove(index);
            now = invoked.max(now);
            access.returned.is_none_or(|returned| now < returned).then_some(state)
        });
        state = found.unwrap_or(state);
        found.is_some()
    })
}

/// The register's state after an access, or `None` if the access is impossible in `state`.
fn after(state: State, access: &Access) -> Option<State> {
    Register.step(&state, access).next()
}

/// Maps each value that was read from `key` to the revision of its put.
fn revisions_of_values<'a>(
    history: &'a [Operation],
    key: &Bytes,
    touching: &[usize],
) -> BTreeMap<&'a Bytes, u64> {
    let answers = touching.iter().filter_map(|at| history[*at].returned.as_ref());
    let found = answers.flat_map(|(_, answer)| &answer.found).filter(|(of, _)| of == key);
    found.filter_map(|(_, found)| found.as_ref().map(|found| (&found.value, found.mod_revision))).collect()
}
