//! The proposer's side: which wrappers a command gets, and which type its reply has.

use alloc::vec::Vec;

use super::response::Response;
use crate::core::auth::{self, Caller, Summary};
use crate::core::codec::Wire;
use crate::core::geo::{self, Stamp};
use crate::core::kv::{self, EngineError};
use crate::core::machine::{self, Level, Meta, Outcome, Tables};
use crate::core::{shard, takeover};

/// The bytes of a log entry, unless the proposer's store cannot be read.
type Encoded = Result<Vec<u8>, EngineError>;

/// A command that a member can propose.
pub trait Proposal {
    /// The result of the command.
    type Reply;

    /// The log entry that runs the command on behalf of `caller`. `view` is the proposer's state, which may be stale.
    /// `clock` returns its time in microseconds since 1970, and is called only if the entry needs it.
    fn entry(&self, view: &impl Tables, caller: &Caller, clock: impl FnOnce() -> u64) -> Encoded;

    /// Whether a member whose quota is used up must refuse the command.
    fn needs_quota(&self) -> bool {
        false
    }

    /// Takes the reply out of the entry's response. Returns `None` if the response is of another kind.
    fn reply(response: Response) -> Option<Self::Reply>;
}

impl Proposal for machine::Command {
    /// The response, and the highest stamp if the command has changed a replicated key.
    type Reply = (machine::Response, Option<Stamp>);

    fn entry(&self, view: &impl Tables, caller: &Caller, clock: impl FnOnce() -> u64) -> Encoded {
        debug_assert!(
            matches!(self, Self::Store(_) | Self::Raise { .. }) || Meta::of(view)?.level >= Level::HISTORY
        );

        let is_write = match self {
            Self::Store(command) => matches!(command.op, kv::Op::Put(_) | kv::Op::Del(_) | kv::Op::Txn(_)),
            _ => matches!(self, Self::Put(_) | Self::Txn(_)),
        };
        let mut entry = Vec::with_capacity(self.estimated_bytes());
        self.encode(&mut entry);
        // Applying an entry reads no clock, so the time for the stamps of replicated keys travels in the entry.
        if is_write && geo::State::is_replicating(view)? {
            entry = geo::Command::Write { clock: clock(), command: entry.into() }.to_entry();
        }

        let names_caller = match (self, caller) {
            // A compaction without a caller would count as the leader's own.
            (Self::Compact(_), _) => true,
            // A client's command without a wrapper counts as anonymous anyway.
            (_, Caller::Anonymous) => false,
            // A cluster that has never had an account may have members that cannot decode the wrapper.
            _ => Summary::of(view)?.version > 0,
        };
        if names_caller {
            entry = caller.wrap(&entry);
        }
        Ok(entry)
    }

    fn needs_quota(&self) -> bool {
        self.may_grow()
    }

    fn reply(response: Response) -> Option<Self::Reply> {
        if let Response::Machine(response) = response {
            return Some((response, None));
        }
        let geo::Reply::Written(stamp, response) = geo::Command::reply(response)? else { return None };
        Some((response, Some(stamp)))
    }
}

impl Proposal for shard::Command {
    type Reply = shard::Reply;

    /// Only the first step of a transaction names its caller. A revocation must not keep the others from ending it.
    fn entry(&self, _: &impl Tables, caller: &Caller, _: impl FnOnce() -> u64) -> Encoded {
        let names_caller = matches!(self, Self::Run { .. } | Self::Prepare { .. } | Self::Enqueue { .. })
            && *caller != Caller::Anonymous;
        Ok(if names_caller { caller.wrap(&self.to_entry()) } else { self.to_entry() })
    }

    fn needs_quota(&self) -> bool {
        self.may_grow()
    }

    fn reply(response: Response) -> Option<shard::Reply> {
        match response {
            Response::Shard(_, reply) => Some(*reply),
            Response::Machine(machine::Response { outcome: Outcome::Refused(refusal), .. }) => {
                Some(shard::Reply::Refused(refusal))
            }
            _ => None,
        }
    }
}

impl Proposal for geo::Command {
    type Reply = geo::Reply;

    fn entry(&self, _: &impl Tables, _: &Caller, _: impl FnOnce() -> u64) -> Encoded {
        Ok(self.to_entry())
    }

    fn reply(response: Response) -> Option<geo::Reply> {
        if let Response::Geo(_, reply) = response { Some(*reply) } else { None }
    }
}

/// A `Copy` is the exception: it reaches its group as a [`shard::Request::Entry`], and has the reply of a shard.
impl Proposal for auth::Command {
    type Reply = machine::Response;

    fn entry(&self, _: &impl Tables, _: &Caller, _: impl FnOnce() -> u64) -> Encoded {
        Ok(self.to_entry())
    }

    fn reply(response: Response) -> Option<machine::Response> {
        if let Response::Machine(response) = response { Some(response) } else { None }
    }
}

impl Proposal for takeover::Command {
    type Reply = Result<(), machine::Refusal>;

    fn entry(&self, _: &impl Tables, _: &Caller, _: impl FnOnce() -> u64) -> Encoded {
        Ok(self.to_entry())
    }

    fn reply(response: Response) -> Option<Self::Reply> {
        let Response::Machine(response) = response else { return None };
        Some(if let Outcome::Refused(refusal) = response.outcome { Err(refusal) } else { Ok(()) })
    }
}
