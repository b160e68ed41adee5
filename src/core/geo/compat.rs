//! Released items that dkv itself does not use.

use super::message::Reply;
use super::stamp::Stamp;
use crate::core::codec::from_bytes;
use crate::core::machine::{Outcome, Response};
pub use crate::core::state_machine::compat::geo_apply_entry as apply_entry;

impl Reply {
    /// The reply in the response to a command. A `Write` that changed no replicated key has none.
    #[must_use]
    pub fn of(response: &Response) -> Option<Reply> {
        if let Outcome::Geo(bytes) = &response.outcome { from_bytes(bytes).ok() } else { None }
    }
}

/// Splits the response to a `Write` into that of its inner command, and the highest stamp that it got.
#[must_use]
pub fn unwrap(response: Response) -> (Response, Option<Stamp>) {
    match Reply::of(&response) {
        Some(Reply::Written(stamp, inner)) => (inner, Some(stamp)),
        _ => (response, None),
    }
}
