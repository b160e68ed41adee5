//! Checks requests and watches against a naive reference of the accounts.

use crate::auth::{Caller, ROOT};

/// The caller of every request that names no other.
pub(super) fn root() -> Caller {
    Caller::Certificate(ROOT.into())
}
