//! The metadata with which a client chooses where its call is served, and what a read sees.
//!
//! | read | sees | costs |
//! |---|---|---|
//! | linearizable (default) | every write acknowledged before it began | a round trip from the leader to a quorum |
//! | `serializable` | this member's state, which may be stale | no round trip |
//! | with a [minimum revision](metadata::MIN_REVISION) | also at least that revision | a wait until this member has it |
//!
//! A client can read its own write from any member with a serializable read that names the write's revision.
//!
//! A leader that holds a read lease serves linearizable reads without the round trip. The host decides that.

use std::str::FromStr;

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use crate::core::kv::Revision;
use crate::core::shard::GroupId;
use crate::server::api::headers::{MIN_REVISION, SHARD};
use crate::server::proto::metadata;

/// The metadata of one call. A value is parsed only where it applies, so other calls ignore an invalid one.
#[derive(Clone)]
pub(crate) struct Routing {
    group: Option<HeaderValue>,
    min_revision: Option<HeaderValue>,
    /// Whether the request accepts a stale read.
    pub(crate) is_serializable: bool,
}

impl Routing {
    pub(crate) fn of(headers: &HeaderMap) -> Routing {
        Routing {
            group: headers.get(&SHARD).cloned(),
            min_revision: headers.get(&MIN_REVISION).cloned(),
            is_serializable: false,
        }
    }

    /// The data group that the call names.
    pub(super) fn group(&self) -> Result<Option<GroupId>, Status> {
        Ok(parse(self.group.as_ref(), metadata::SHARD, "a group's number")?.map(GroupId))
    }

    /// The revision that a read has to see.
    pub(super) fn min_revision(&self) -> Result<Option<Revision>, Status> {
        Ok(parse(self.min_revision.as_ref(), metadata::MIN_REVISION, "a decimal revision")?.map(Revision))
    }
}

fn parse<T: FromStr>(value: Option<&HeaderValue>, name: &str, expected: &str) -> Result<Option<T>, Status> {
    let Some(value) = value else { return Ok(None) };
    let number = value.to_str().ok().and_then(|digits| digits.parse().ok());
    number
        .map(Some)
        .ok_or_else(|| Status::invalid_argument(format!("invalid {name} {value:?}: expected {expected}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_a_number() {
        let of = |value: &'static str| {
            let headers = HeaderMap::from_iter([(
                metadata::MIN_REVISION.parse().expect("it is a name"),
                value.parse().expect("it is text"),
            )]);
            Routing::of(&headers).min_revision().map_err(|status| status.code())
        };
        assert_eq!(Routing::of(&HeaderMap::new()).min_revision().expect("none is named"), None);
        assert_eq!(of("17"), Ok(Some(Revision(17))));
        for wrong in ["", "-1", "x", "99999999999999999999"] {
            assert_eq!(of(wrong), Err(tonic::Code::InvalidArgument), "{wrong:?}");
        }
    }
}
