//! The decisions that a checker can replace to inject a bug. The default bodies are what ships.

use core::fmt::Debug;
use core::hash::Hash;

/// The rules of authorization. Implementations have zero size.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Ord + Hash {
    /// Whether a write is checked when it is applied. A revocation may overtake a check at the API.
    fn checks_in_apply() -> bool {
        true
    }

    /// Whether the branch of a transaction for failed compares is checked.
    fn checks_both_branches() -> bool {
        true
    }

    /// Whether nested transactions are checked.
    fn checks_nested() -> bool {
        true
    }

    /// Whether `prev_kv` needs the permission to read.
    fn checks_prev_kv() -> bool {
        true
    }

    /// Whether a use of a lease needs the permission to write all its keys.
    fn checks_lease_keys() -> bool {
        true
    }

    /// Whether a range without an end is checked beyond its first key.
    fn checks_open_end() -> bool {
        true
    }

    /// Whether a token counts, given the versions of the accounts at its issue and at the last change of the password.
    fn token_is_current(issued: u64, password_set: u64) -> bool {
        issued >= password_set
    }

    /// Whether running watchers are checked again when the accounts change.
    fn reviews_watchers() -> bool {
        true
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
