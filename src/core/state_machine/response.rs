//! The response to an entry. It is encoded only when a leader answers a command that a follower has forwarded.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::core::codec::{DecodeError, Reader, Wire, from_bytes, to_bytes};
use crate::core::kv::{self, Revision};
use crate::core::machine::{self, Outcome, outcomes_bytes};
use crate::core::{geo, shard};

/// The result of a command, with the store's revision after it. The boxes keep the response to a plain put small.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Response {
    /// Answers a command for the keys, the leases or the accounts, and any command that authorization refuses.
    Machine(machine::Response),
    /// Answers a command of a link, and a write with a clock that has changed a replicated key.
    Geo(Revision, Box<geo::Reply>),
    /// Answers a command of a sharded cluster.
    Shard(Revision, Box<shard::Reply>),
}

impl Response {
    /// The response as level 1 knows it. A result that level 1 lacks becomes `NoOp`.
    #[must_use]
    pub fn into_level_1(self) -> kv::Response {
        match self {
            Response::Machine(response) => response.into_level_1(),
            Response::Geo(revision, _) | Response::Shard(revision, _) => {
                kv::Response { revision, outcome: kv::Outcome::NoOp }
            }
        }
    }

    /// The total size of the keys and values that the response returns to a client, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        match self {
            Response::Machine(response) => response.size_bytes(),
            Response::Geo(_, reply) => match &**reply {
                geo::Reply::Written(_, response) => response.size_bytes(),
                _ => 0,
            },
            Response::Shard(_, reply) => match &**reply {
                shard::Reply::Ran { outcome, .. } => outcomes_bytes(&outcome.outcomes),
                shard::Reply::Finished { outcomes, .. } => outcomes_bytes(outcomes),
                _ => 0,
            },
        }
    }
}

/// The replies of links and shards travel as bytes within a [`machine::Response`].
impl Wire for Response {
    const MIN_BYTES: usize = machine::Response::MIN_BYTES;

    fn encode(&self, out: &mut Vec<u8>) {
        let (revision, outcome) = match self {
            Response::Machine(response) => return response.encode(out),
            Response::Geo(revision, reply) => (*revision, Outcome::Geo(to_bytes(&**reply).into())),
            Response::Shard(revision, reply) => (*revision, Outcome::Shard(to_bytes(&**reply).into())),
        };
        machine::Response { revision, outcome }.encode(out);
    }

    /// A reply that this release cannot read stays encoded. It fails its own request, and not the whole connection.
    fn decode(reader: &mut Reader<'_>) -> Result<Response, DecodeError> {
        let response @ machine::Response { revision, .. } = Wire::decode(reader)?;
        let typed = match &response.outcome {
            Outcome::Geo(bytes) => from_bytes(bytes).map(|reply| Response::Geo(revision, Box::new(reply))),
            Outcome::Shard(bytes) => {
                from_bytes(bytes).map(|reply| Response::Shard(revision, Box::new(reply)))
            }
            _ => return Ok(Response::Machine(response)),
        };
        Ok(typed.unwrap_or(Response::Machine(response)))
    }
}
